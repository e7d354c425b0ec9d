/* SPDX-License-Identifier: Apache-2.0 */
/* See managers.h. The daemons of a host merge its book.json, and so spread what a command writes
 * there. */
#include "tools/host/managers.h"

#include <unistd.h>

#include "base/daemon/host_address.h"
#include "base/process/shell.h"
#include "base/rpc/book_json.h"
#include "base/rpc/principal.h"
#include "base/util/json.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/lib/admin/api_client.h"
#include "tools/lib/admin/book_refresh.h"
#include "tools/lib/admin/stream.h"
#include "tools/host/setup/address.h"
#include "tools/host/setup/credentials.h"
#include "tools/host/setup/data_dir.h"
#include "tools/host/setup/service.h"
#include "tools/host/joining/setup.h"

#define SPREAD_WAIT_MS 60000u
#define POLL_MS 200u
#define PROBE_MS 5000u
#define CLIENT_HOSTS_MS 15000u /* A client host asks the managers every ten seconds. */
/* This file exists while a recovery is incomplete. It is not empty if the host had not joined. */
#define RECOVERY_FILE "recovering"

/* ---- qbd host demote ---- */

/* Removes this host's manager from the saved address book. It changes nothing unless another
 * manager answers and has the CA. */
static int remove_from_book(const struct host *h, struct why *why)
{
    struct why cause;
    struct node n;
    struct host_path tls = host_path(h, "tls");

    struct book *book = host_book(h);
    for (uint32_t cursor = 0; book_next(book, ROLE_MANAGER, &cursor, &n);)
        if (strcmp(n.host, h->name) == 0)
            book_remove(book, &n.identity);

    /* The book in memory now lacks this host's manager, so only another one can answer. */
    struct api_client api = {.book = book, .tls_dir = tls.s, .wait_ms = PROBE_MS};
    json_auto_t *reply = api_client_call(&api, "GET", "/v1/authority", NULL, &cause);
    int err = reply ? node_book_save(h->dir, book, why)
                    : why_set(why,
                              "no other manager can take over from %s (%s); start one, or run qbd "
                              "host promote on another host first",
                              h->name, cause.text);

    book_free(book);
    return err ? -1 : 0;
}

static bool removal_has_spread(const struct host *h, const struct node *manager, struct why *why)
{
    struct book *theirs = book_new(&h->cluster);
    json_auto_t *reply = host_call(h, "GET", "/v1/book", NULL, why);
    bool known = !book_merge_json(theirs, reply) && book_is_removed(theirs, &manager->identity);
    book_free(theirs);
    return known;
}

/* Rule R4 of docs/internals/trust.md: a client host takes a new book only if half of the managers
 * that it knows answer. It would lose them if several left between two of its requests. */
static void wait_for_client_hosts(const struct host *h)
{
    struct book *book = host_book(h);
    struct node n;
    bool found = false;
    for (uint32_t cursor = 0; !found && principal_next(book, &cursor, &n);)
        found = n.principal.role == PRINCIPAL_CLIENT;
    book_free(book);

    if (!found)
        return;

    printf("Waiting %u s, so that the client hosts learn of the change.\n", CLIENT_HOSTS_MS / 1000);
    clock_sleep_ms(CLIENT_HOSTS_MS);
}

/* Stops the manager for good, but only after its removal has spread or the wait has timed out. The
 * manager itself tells the others of its removal. The other daemons do so only now and then. */
static int retire_manager(void *user, const struct node_config *c, struct why *why)
{
    const struct host *h = user;
    if (c->node.role != ROLE_MANAGER)
        return 0;

    for (uint64_t until = clock_now_ms() + SPREAD_WAIT_MS;
         clock_now_ms() < until && !removal_has_spread(h, &c->node, why);)
        clock_sleep_ms(POLL_MS);

    wait_for_client_hosts(h);
    return nodes_retire(h, &c->node, why);
}

int managers_demote(struct host *h, struct why *why)
{
    if (host_load(h, why) < 0 || setup_begin(h, true, &(struct new_disks){0}, why) < 0)
        return -1;

    if (host_is(h, "manager")) {
        if (remove_from_book(h, why) < 0)
            return -1;
        if (host_each_node(h, retire_manager, h, why) < 0)
            return why_append(why, SETUP_REPEAT);

        int err = command_remove_tree(host_path(h, "ca").s);
        if (err)
            return why_set(why, "cannot remove %s/ca: %s; " SETUP_REPEAT, h->dir, strerror(-err));

        TEXT_SET(h->role, "storage");
        if (host_save(h, why) < 0)
            return why_append(why, SETUP_REPEAT);
    }

    printf("%s runs no manager. To run one elsewhere, use qbd host promote there.\n", h->name);
    return 0;
}

/* ---- qbd cluster reconnect ---- */

/* Writes the host's new address into a daemon's node.json. It edits the JSON, because struct
 * node_config has lost the relative paths. */
static int move_node(void *user, const struct node_config *c, struct why *why)
{
    const struct host *h = user;
    struct host_path dir = host_path(h, "nodes/%s", c->node.name);
    struct node n = c->node;
    json_auto_t *json = NULL;

    host_address_set(&n, h->ip);
    if (node_json_load(dir.s, "node.json", &json, why) < 0)
        return -1;

    json_object_set_new(json, "node", book_node_to_json(&n));
    return node_json_save(dir.s, "node.json", json, why);
}

static int change_address(struct host *h, const char *ip, struct why *why)
{
    json_auto_t *down = json_object();
    TEXT_SET(h->ip, ip);
    if (address_choose_ip(h, NULL, why) < 0)
        return -1;

    if (service_stop_all(h, why) < 0 || host_each_node(h, move_node, h, why) < 0 ||
        host_save(h, why) < 0 || service_start_all(h, down, why) < 0)
        return why_append(why, SETUP_REPEAT);

    service_warn_of_disks(down);
    return 0;
}

int managers_reconnect(struct host *h, const char *address, const struct pki_digest *key,
                       struct why *why)
{
    struct host wanted = *h; /* host_load() overwrites the address from the command line. */
    char manager[ADDRESS_MAX_BYTES];
    if (parse_host_port(address, &(struct host_port){0}) == 0)
        TEXT_SET(manager, address);
    else
        parse_join_host_port(manager, address, ADDRESS_PORT_API);

    if (host_load(h, why) < 0 || host_lock(h, why) < 0)
        return -1;
    if (wanted.ip[0] && change_address(h, wanted.ip, why) < 0)
        return -1;
    if (credentials_reconnect(h, manager, key, why) < 0)
        return -1;

    printf("%s has the cluster's addresses%s from %s. Its daemons connect within seconds, once "
           "half of the storage hosts can reach each other.\n",
           h->name, key ? ", keys and certificate authority" : "", manager);
    return 0;
}

/* ---- qbd cluster recover-manager ---- */

/* Fails if the manager of another host answers. Any answer counts, even a refusal, because this
 * host's certificate may have expired. */
static int check_all_lost(const struct host *h, struct why *why)
{
    struct book *book = host_book(h);
    struct node n;
    int err = 0;

    for (uint32_t cursor = 0; !err && book_next(book, ROLE_MANAGER, &cursor, &n);) {
        struct api_client api = {
            .book = book, .unverified = true, .renews = true, .answer_ms = PROBE_MS};
        if (strcmp(n.host, h->name) == 0)
            continue;

        TEXT_SET(api.manager, n.client_address);
        json_decref(api_client_call(&api, "GET", "/v1/authority", NULL, why));
        if (api.status)
            err = why_set(why,
                          "the manager at %s answers, so nothing was changed; see qbd status, and "
                          "use qbd host promote to add a manager",
                          n.client_address);
        else
            printf("%s: %s\n", n.host, why->text);
    }

    book_free(book);
    return err;
}

/* Finds a manager whose promotion or demotion is missing from this host's files. */
static bool find_missed_change(const struct host *h, const struct book *latest, struct node *ret)
{
    struct book *saved = host_book(h);
    struct node n;
    bool found = false;
    for (uint32_t i = 0; !found && book_get(latest, i, ret); i++)
        found = ret->role == ROLE_MANAGER &&
                (!book_find(saved, &ret->identity, &n) || (ret->flags & ~n.flags & NODE_REMOVED));
    book_free(saved);
    return found;
}

/* Waits until this host has saved each promotion and demotion that the other hosts know, because
 * its book decides which hosts are revoked for good. The answers are not saved here, because only
 * the daemons may take records from other hosts (R4). */
static int await_latest_managers(const struct host *h, struct why *why)
{
    struct book *latest = host_book(h);
    struct node n;

    stream_use_tls(host_path(h, "tls").s);
    book_refresh_from_hosts(latest, h->name, true, why);

    bool is_late = find_missed_change(h, latest, &n);
    if (is_late)
        printf("Waiting until %s has learned of a change of the manager on %s.\n", h->name, n.host);
    for (uint64_t until = clock_now_ms() + SPREAD_WAIT_MS; is_late && clock_now_ms() < until;
         clock_sleep_ms(POLL_MS))
        is_late = find_missed_change(h, latest, &n);
    book_free(latest);

    if (is_late)
        return why_set(
            why,
            "%s has missed the promotion or demotion of %s, so nothing was changed; run qbd "
            "cluster start here, with --minority if most hosts are lost, and try again",
            h->name, n.host);
    return 0;
}

static bool is_own_daemon(const struct host *h, const struct node *n)
{
    struct node_config c;
    struct why ignored;
    return node_config_load(host_path(h, "nodes/%s", n->name).s, &c, &ignored) == 0 &&
           uuid_equal(&c.node.identity, &n->identity);
}

/* Revokes the keys of all other hosts that ran a manager, and removes their daemons. Their disks
 * stay, so that they can be adopted. */
static int revoke_lost(const struct host *h, const struct pki_digest *own, struct why *why)
{
    struct book *book = host_book(h);
    struct node lost, n;
    for (uint32_t cursor = 0; principal_next(book, &cursor, &lost);) {
        if (memcmp(lost.principal.key, own, sizeof *own) == 0)
            continue;

        /* A lost host may also have had the name of this one. */
        if (!principal_runs_manager(book, &lost) && strcmp(lost.name, h->name) != 0)
            continue;

        printf("Revoked the key of the lost host %s.\n", lost.name);
        book_remove(book, &lost.identity);
        for (uint32_t i = 0; book_get(book, i, &n); i++)
            if (principal_owns_daemon(&lost, &n) && !is_own_daemon(h, &n))
                book_remove(book, &n.identity);
    }

    int err = node_book_save(h->dir, book, why);
    book_free(book);
    return err ? -1 : 0;
}

/* A host that had no address book learns of the lost hosts only from the catalog. */
static int revoke_from_catalog(const struct host *h, const struct pki_digest *own, struct why *why)
{
    json_auto_t *settings = host_call(h, "GET", "/v1/settings", NULL, why);
    if (!settings)
        return why_append(why, "adopt further disks with qbd disk adopt, or follow its advice");

    if (host_refresh_book(h, why) < 0 || check_all_lost(h, why) < 0)
        return -1;
    return revoke_lost(h, own, why);
}

/* Loads the host, or prepares a new one for the cluster that the first disk belongs to. */
static int take_host(struct host *h, const struct new_disks *disks, struct why *why)
{
    struct data_dir_label label;
    if (host_has_joined(h))
        return host_load(h, why);

    if (!disks->n)
        return why_set(why, "this host is in no cluster; run the command on a storage host, or "
                            "give the drives or directories of the disks if no such host is left");

    if (data_dir_read(h, disks->dir[0], &label, why) < 0)
        return -1;
    h->cluster = label.cluster;
    return setup_complete_host(h, NULL, why);
}

/* Makes sure that all managers are lost, asks the operator, and writes RECOVERY_FILE. */
static int begin_recovery(const struct host *h, bool confirmed, struct why *why)
{
    if (host_is(h, "client"))
        return why_set(why, "%s is a client host; run the command on a storage host", h->name);
    if (host_is(h, "manager") && access(host_path(h, "ca/ca-key.pem").s, F_OK) == 0)
        return why_set(why, "%s has a manager and the key of the CA; run qbd cluster start",
                       h->name);

    if (await_latest_managers(h, why) < 0 || check_all_lost(h, why) < 0)
        return -1;

    const char *effect = "revokes the hosts of all other managers for good, and creates a "
                         "certificate authority that every host and NBD client must accept";
    if (!confirmed && command_confirm(effect, why) < 0)
        return -1;

    /* A manager may have returned while the question was open. */
    if (!confirmed && (await_latest_managers(h, why) < 0 || check_all_lost(h, why) < 0))
        return -1;

    int err = file_replace(h->dir, RECOVERY_FILE, 0644, "%s", host_has_joined(h) ? "" : "new\n");
    return err ? why_set(why, "cannot write to %s: %s", h->dir, strerror(-err)) : 0;
}

/* A manager that has run without the CA reads it only when it starts. */
static int stop_manager(void *user, const struct node_config *c, struct why *why)
{
    return c->node.role == ROLE_MANAGER ? service_stop_node(user, &c->node, false, why) : 0;
}

static void print_next_steps(const struct host *h, const struct pki_digest *key)
{
    char name[2 * NAME_MAX_BYTES], text[PKI_DIGEST_TEXT_BYTES];
    struct node manager = {0};
    struct book *book = host_book(h);
    snprintf(name, sizeof name, "%s-manager", h->name);
    book_find_name(book, name, &manager);
    book_free(book);

    printf("%s runs a manager. Now run this command as root on every other host:\n\n  %s\n\nThen "
           "copy %s/tls/ca-cert.pem to each NBD client that has not joined, and follow qbd "
           "status.\nA site that mirrors this cluster needs qbd site add with a new token.\nThe "
           "tokens of the lost hosts are revoked. qbd events names the users, hosts and clients "
           "that they have admitted.\n",
           h->name,
           shell_command("qbd cluster reconnect %s --manager-key %s", manager.client_address,
                         pki_digest_text(key, text))
               .s,
           h->dir);
}

int managers_recover(struct host *h, struct new_disks *disks, bool confirmed, struct why *why)
{
    struct host_path marker = host_path(h, RECOVERY_FILE);
    struct pki_digest key;
    char text[8];
    bool joined = host_has_joined(h);
    if (take_host(h, disks, why) < 0 || setup_begin(h, joined, disks, why) < 0)
        return -1;

    /* A recovery that was interrupted has been confirmed already. */
    bool is_resumed = access(marker.s, F_OK) == 0;
    if ((is_resumed ? check_all_lost(h, why) : begin_recovery(h, confirmed, why)) < 0)
        return -1;

    TEXT_SET(h->role, "manager");
    if (host_each_node(h, stop_manager, h, why) < 0 || credentials_refound(h, &key, why) < 0 ||
        revoke_lost(h, &key, why) < 0)
        return why_append(why, SETUP_REPEAT);

    /* The hosts that are left may be fewer than half. */
    if (host_allow_minority(h, why) < 0 || setup_bring_up(h, disks, why) < 0)
        return why_append(why, SETUP_REPEAT);

    bool is_new_host = file_read_text(text, sizeof text, "%s", marker.s);
    if (is_new_host && revoke_from_catalog(h, &key, why) < 0)
        return why_append(why, SETUP_REPEAT);

    print_next_steps(h, &key);
    unlink(marker.s);
    return 0;
}
