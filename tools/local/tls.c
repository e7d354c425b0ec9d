/* SPDX-License-Identifier: Apache-2.0 */
/* qbd local start --tls: the certificates of a local cluster. */
#include "tools/local/local.h"
#include "tools/admin/pki.h"
#include "tools/admin/stream.h"

#include <stdio.h>

/* The subdirectory in which qbd looks for its own credentials (tools/admin/stream.h). */
#define OPERATOR "qbd"
#define CLIENT "client"

/* Adds the loopback names, and the host of the front end's address if it uses TCP. */
static void add_hosts(struct pki_request *r, const struct local_frontend *f,
                      char host[CONFIG_ADDRESS_MAX])
{
    r->host[r->n_hosts++] = "localhost";
    r->host[r->n_hosts++] = "127.0.0.1";
    r->host[r->n_hosts++] = "::1";
    const char *colon = f ? strrchr(f->listen, ':') : NULL;
    if (!colon || strncmp(f->listen, "unix:", 5) == 0)
        return;
    bool v6 = f->listen[0] == '[';
    snprintf(host, CONFIG_ADDRESS_MAX, "%.*s", (int)(colon - f->listen) - (v6 ? 2 : 0),
             f->listen + v6);
    r->host[r->n_hosts++] = host;
}

int local_tls_add(const struct cluster_dir *d, const char *unit, const char *name, struct why *why)
{
    char host[CONFIG_ADDRESS_MAX];
    struct pki_request r = {.kind = pki_find_kind(unit), .name = name, .days = PKI_DAYS};
    if (strcmp(unit, "frontend") == 0)
        add_hosts(&r, cluster_find_frontend((struct cluster_dir *)d, name), host);
    return pki_issue(d->conf.tls, &r, why);
}

int local_tls_found(struct cluster_dir *d, struct why *why)
{
    struct cluster_path pki = cluster_path(d, "pki", "", "");
    if (snprintf(d->conf.tls, sizeof d->conf.tls, "%s", pki.s) >= (int)sizeof d->conf.tls)
        return because(why, "the path %.100s... is too long for TLS (%d bytes at most)", d->dir,
                       CONFIG_TLS_MAX_BYTES - 5);
    /* Remove the files of a start that was interrupted before the cluster existed. */
    int err = file_remove_tree(pki.s);
    if (err)
        return because(why, "cannot remove %s: %s", pki.s, strerror(-err));
    err = pki_init(pki.s, PKI_CA_DAYS, why);
    for (uint32_t i = 0; i < d->conf.n_replicas && !err; i++)
        err = local_tls_add(d, "replica", d->conf.replicas[i].name, why);
    for (uint32_t i = 0; i < d->n_frontends && !err; i++)
        err = local_tls_add(d, "frontend", d->frontends[i].name, why);
    if (!err)
        err = local_tls_add(d, "operator", OPERATOR, why);
    if (!err)
        err = local_tls_add(d, "client", CLIENT, why);
    stream_use_tls(d->conf.tls);
    return err;
}

const char *local_tls_client(const struct cluster_dir *d, struct cluster_path *ret)
{
    *ret = cluster_path(d, "pki", CLIENT, "");
    return d->conf.tls[0] ? ret->s : NULL;
}
