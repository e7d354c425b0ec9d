/* SPDX-License-Identifier: Apache-2.0 */
/* Sets up and starts the components of a local cluster, with the steps that a real host uses. */
#include "tools/qbd/local/dir.h"

#include <stdio.h>
#include <unistd.h>

#include "base/proto/disk_class.h"
#include "base/util/json.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/host/setup/address.h"
#include "tools/host/setup/credentials.h"

#define ASK_INTERVAL_MS 50
#define STORAGE_TLS "pki/storage"

static int ensure_host(const struct local_dir *d, const char *unit, const char *name,
                       const char *dir, struct why *why)
{
    struct pki_request r = {.kind = pki_find_kind(unit), .name = name, .days = PKI_UNLIMITED_DAYS};
    return credentials_ensure(&d->host, dir, &r, why);
}

int local_ensure_credentials(const struct local_dir *d, struct why *why)
{
    struct host_port listen;
    struct pki_request own = {.kind = pki_find_kind("manager"),
                              .name = LOCAL_HOST,
                              .host = {d->host.ip, "localhost", "127.0.0.1", "::1"},
                              .n_hosts = 4,
                              .days = PKI_UNLIMITED_DAYS};
    if (parse_host_port(d->listen, &listen) == 0)
        own.host[own.n_hosts++] = listen.host;

    /* All daemons share these keys, so removing one of the hosts host-N revokes none. */
    if (ensure_host(d, "storage", LOCAL_HOST, STORAGE_TLS, why) < 0 ||
        ensure_host(d, "client", "client", LOCAL_CLIENT_TLS, why) < 0)
        return -1;
    return credentials_ensure(&d->host, "tls", &own, why);
}

int local_share_book(const struct local_dir *d, struct why *why)
{
    local_for_each(c, d) {
        bool is_stopped = c->has_state && local_process(d, c).state == PROCESS_GONE;
        if (!is_stopped)
            continue;

        struct host_path dir = host_path(&d->host, "nodes/%s", c->node.name);
        if (node_book_save(dir.s, d->cluster.book, why) < 0)
            return -1;
    }
    return 0;
}

/* Gets the client address that the options ask for. address_complete() chooses what they omit. */
static void wanted_client_address(struct local_dir *d, const struct local_component *c,
                                  char ret[ADDRESS_MAX_BYTES])
{
    char socket[PATH_MAX];
    const char *address = "";
    snprintf(socket, sizeof socket, "unix:%s/%s.nbd", d->run, c->node.name);

    if (c == local_first_frontend(d) && d->listen[0])
        address = d->listen;
    else if (c->kind != &local_replica && d->tls)
        address = "127.0.0.1:0";
    else if (c->kind == &local_frontend)
        address = socket;
    text_set(ret, address, ADDRESS_MAX_BYTES);
}

/* A new disk gets a new identity, because the lost disk made its promises under the old one. */
static int create_disk(struct local_dir *d, struct local_component *c, struct node_config *config,
                       struct why *why)
{
    const struct host *h = &d->host;
    const char *name = c->node.name;
    struct node former;
    bool replaces = book_find_name(d->cluster.book, name, &former);
    if (c->has_state && nodes_retire(h, &c->node, why) < 0)
        return -1;
    c->has_state = false;

    TEXT_SET(config->node.address, c->node.address);
    TEXT_SET(config->tls, host_path(h, STORAGE_TLS).s);
    if (d->shape.has_witness && strcmp(name, "replica-3") == 0)
        TEXT_SET(config->disk_class, DISK_CLASS_WITNESS);

    /* Unless a format was interrupted, a disk with data has lost only its state directory. */
    struct host_path data = host_path(h, "data/%s", name);
    if (replaces && local_replica_formatted(d, name) &&
        access(host_path(h, "new-disk").s, F_OK) < 0) {
        config->node = former;
        TEXT_SET(config->data, data.s);
        return nodes_create_daemon(h, d->cluster.book, config, why);
    }

    if (nodes_create_disk(h, d->cluster.book, config, data.s, &d->shape.disk, why) < 0)
        return -1;
    if (replaces)
        fprintf(stderr,
                "qbd: %s has a new, empty disk. To restore the copies of the old disk at once, run "
                "`%s`\n",
                name, cluster_command(&d->cluster, "qbd rebuild %s", name).s);

    struct host_path wiped = host_path(h, "data/%s.wiped", name);
    int err = command_remove_tree(wiped.s);
    return err ? why_set(why, "cannot remove %s: %s", wiped.s, strerror(-err)) : 0;
}

static int create_node(struct local_dir *d, struct local_component *c, struct why *why)
{
    struct node_config config = nodes_new_config(&d->host, c->kind->role);
    TEXT_SET(config.node.name, c->node.name);
    TEXT_SET(config.node.host, c->node.host);
    wanted_client_address(d, c, config.node.client_address);
    config.threads = (uint32_t)d->shape.disk.shards;
    config.loopback_page = c->kind == &local_manager && !d->tls;
    config.admits_local = c->kind == &local_frontend;
    if (c == local_first_frontend(d))
        snprintf(config.sockets, sizeof config.sockets, "%s/volumes", d->run);

    int err = c->kind == &local_replica
                  ? create_disk(d, c, &config, why)
                  : nodes_create_daemon(&d->host, d->cluster.book, &config, why);
    if (err < 0)
        return -1;

    c->node = config.node;
    c->has_state = true;
    return node_book_save(d->host.dir, d->cluster.book, why) < 0 ? -1 : 0;
}

/* Returns true if `present` is an address that was chosen for `wanted`, and is still free. */
static bool can_keep(const char *present, const char *wanted)
{
    struct host_port has, wants;
    bool wants_any_port = wanted[0] && parse_host_port(wanted, &wants) == 0 && wants.port == 0;
    bool fits = !wanted[0] || (wants_any_port && parse_host_port(present, &has) == 0 &&
                               strcmp(has.host, wants.host) == 0);
    return fits && !address_is_taken(present);
}

/* Gives a stopped daemon new addresses if other programs have taken its ports, or if the options
 * have changed, and publishes them. */
static int update_addresses(struct local_dir *d, struct local_component *c, struct why *why)
{
    struct host_path dir = host_path(&d->host, "nodes/%s", c->node.name);
    struct node_config config;
    struct node *n = &config.node, published;
    char wanted[ADDRESS_MAX_BYTES];
    if (node_config_load(dir.s, &config, why) < 0)
        return -1;

    wanted_client_address(d, c, wanted);
    if (address_is_taken(n->address))
        TEXT_SET(n->address, "");
    if (!can_keep(n->client_address, wanted))
        TEXT_SET(n->client_address, wanted);
    if (strcmp(n->address, c->node.address) == 0 &&
        strcmp(n->client_address, c->node.client_address) == 0)
        return 0;

    if (address_complete(&d->host, d->cluster.book, n, why) < 0 ||
        node_config_save(dir.s, &config, why) < 0)
        return -1;
    c->node = *n;

    /* A restored disk has another identity than its state directory. */
    if (book_find_name(d->cluster.book, n->name, &published))
        n->identity = published.identity;
    book_publish(d->cluster.book, n);
    return local_share_book(d, why);
}

int local_provision(struct local_dir *d, struct local_component *c, struct why *why)
{
    bool exists =
        c->has_state && (c->kind != &local_replica || local_replica_formatted(d, c->node.name));
    return !exists && create_node(d, c, why) < 0 ? -1 : update_addresses(d, c, why);
}

/* A replica that has failed stays up to report the reason. */
static int check_not_failed(const struct local_dir *d, const struct local_component *c,
                            struct why *why)
{
    struct host_path log = host_path(&d->host, "logs/%s.log", c->node.name);
    struct why cause;
    json_t *status;
    for (uint64_t until_ms = clock_now_ms() + d->host.launch.timeout_ms;
         !(status = local_ask(d, c, &cause)); clock_sleep_ms(ASK_INTERVAL_MS))
        if (clock_now_ms() > until_ms || local_process(d, c).state == PROCESS_GONE)
            return why_set(why, "%s was started, but does not answer: %s (log: %s)", c->node.name,
                           cause.text, log.s);

    const char *reason = json_text_or(status, "reason", NULL);
    int err = 0;
    if (reason && strcmp(json_text_or(status, "state", ""), "failed") == 0)
        err = why_set(why, "%s has failed and runs only to report an error: %s (log: %s)",
                      c->node.name, reason, log.s);

    json_decref(status);
    return err;
}

int local_launch(struct local_dir *d, struct local_component *c, struct why *why)
{
    if (local_provision(d, c, why) < 0 || service_start_node(&d->host, &c->node, why) < 0)
        return -1;
    return c->kind == &local_replica ? check_not_failed(d, c, why) : 0;
}
