/* SPDX-License-Identifier: Apache-2.0 */
/* qbd local start --tls: the certificates of a local cluster. */
#include "tools/qbd/local/dir.h"

#include <errno.h>
#include <stdio.h>
#include <sys/stat.h>

#include "base/tls/pki.h"

#define CLIENT "client"

static int issue(const struct local_dir *d, const char *unit, const char *name, struct why *why)
{
    struct pki_request r = {.kind = pki_find_kind(unit), .name = name, .days = PKI_DAYS};
    return pki_issue_to(local_path(d, "ca", "", "").s, local_path(d, "pki", name, "").s, &r, why);
}

int local_tls_issue_storage(const struct local_dir *d, const char *host, struct why *why)
{
    return d->tls ? issue(d, "storage", host, why) : 0;
}

int local_tls_issue_own(const struct local_dir *d, struct why *why)
{
    char hosts[PKI_HOSTS_MAX][ADDRESS_MAX_BYTES];
    struct pki_request r = {.kind = pki_find_kind("manager"),
                            .name = LOCAL_HOST,
                            .host = {"localhost", "127.0.0.1", "::1"},
                            .n_hosts = 3,
                            .days = PKI_DAYS};
    if (!d->tls)
        return 0;
    local_for_each(c, d) {
        const char *address = c->node.client_address, *colon = strrchr(address, ':');
        if (c->kind != &local_frontend || !colon || strncmp(address, "unix:", 5) == 0)
            continue;
        bool v6 = address[0] == '[';
        snprintf(hosts[r.n_hosts], ADDRESS_MAX_BYTES, "%.*s", (int)(colon - address) - (v6 ? 2 : 0),
                 address + v6);
        r.host[r.n_hosts] = hosts[r.n_hosts];
        r.n_hosts++;
    }
    return pki_issue_to(local_path(d, "ca", "", "").s, local_path(d, "tls", "", "").s, &r, why);
}

int local_tls_found(const struct local_dir *d, struct why *why)
{
    struct local_path pki = local_path(d, "pki", "", "");
    if (!d->tls)
        return 0;
    if (mkdir(pki.s, 0755) < 0)
        return because(why, "cannot create %s: %s", pki.s, strerror(errno));
    if (pki_init(local_path(d, "ca", "", "").s, PKI_CA_DAYS, why) < 0 ||
        local_tls_issue_own(d, why) < 0)
        return -1;
    return issue(d, "client", CLIENT, why);
}

const char *local_tls_client(const struct local_dir *d, struct local_path *ret)
{
    *ret = local_path(d, "pki", CLIENT, "");
    return d->tls ? ret->s : NULL;
}
