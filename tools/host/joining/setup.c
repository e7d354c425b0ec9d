/* SPDX-License-Identifier: Apache-2.0 */
/* See setup.h. host.json is written when the credentials are complete. From then on, a repeated
 * command uses the choices in that file. */
#include "tools/host/joining/setup.h"

#include <pwd.h>
#include <unistd.h>

#include "base/process/shell.h"
#include "base/util/json.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "base/util/version.h"
#include "base/util/units.h"
#include "tools/host/joining/repeat.h"
#include "tools/lib/common/outcome.h"
#include "tools/host/setup/address.h"
#include "tools/host/setup/credentials.h"
#include "tools/host/setup/data_dir.h"
#include "tools/host/setup/operator_key.h"
#include "tools/host/setup/replica_calls.h"
#include "tools/host/setup/service.h"
#include "tools/host/joining/system_check.h"

#define DISK_WAIT_MS 60000u
#define DISK_POLL_MS 100u

void setup_choose_users(struct host *h)
{
    char own[2 * NAME_MAX_BYTES];
    if (h->systemd)
        TEXT_SET(h->user, "qbd");
    if (!h->user[0])
        return;

    snprintf(own, sizeof own, "%s-manager", h->user);
    bool has_own = h->systemd || (geteuid() == 0 && getpwnam(own));
    TEXT_SET(h->manager_user, has_own ? own : h->user);
    if (!has_own && !host_is(h, "client"))
        printf(
            "Without the user %s, a manager on this host shares its user with the other daemons.\n",
            own);
}

int setup_complete_host(struct host *h, const char *peer, struct why *why)
{
    char name[256] = "";
    if (!h->name[0] && gethostname(name, sizeof name - 1) == 0) {
        name[strcspn(name, ".")] = 0;
        TEXT_SET(h->name, name);
    }

    if (!parse_is_valid_name(h->name) || strlen(h->name) > HOST_NAME_LEN_MAX ||
        strcasecmp(h->name, PKI_MANAGER_NAME) == 0)
        return why_set(
            why, "'%s' cannot be the name of a host; give another --name of at most %d characters",
            h->name, HOST_NAME_LEN_MAX);

    setup_choose_users(h);
    return host_is(h, "client") ? 0 : address_choose_ip(h, peer, why);
}

/* Loads the host that an earlier command has set up, and refuses options that contradict it. */
static int load_earlier_host(struct host *h, const struct new_disks *disks, struct why *why)
{
    struct host wanted = *h;
    if (host_load(h, why) < 0)
        return -1;

    if (wanted.witness && !h->witness)
        return why_set(why,
                       "%s has joined without --witness; leave that option out, and run qbd disk "
                       "set DISK class witness for each of its disks",
                       h->name);

    if (!wanted.name[0] || strcmp(wanted.name, h->name) == 0)
        return disks->is_strict ? repeat_check_host(h, &wanted, why) : 0;

    /* Another name may mean that the host was removed, which needs different advice. */
    if (host_check_not_removed(h, why) < 0)
        return -1;
    return why_set(why,
                   "%s already belongs to the host %s; leave out --name, or use another --root. On "
                   "a copy of that host, run qbd cluster stop and empty that directory first",
                   h->dir, h->name);
}

int setup_begin(const struct host *h, bool joined, struct new_disks *disks, struct why *why)
{
    if (disks->n && host_is(h, "client"))
        return why_set(why,
                       "%s is a client host, so it cannot have disks; to make it a storage host, "
                       "detach its volumes, run qbd cluster stop, move %s away, and join with the "
                       "drives and a token from %s",
                       h->name, h->dir, shell_command("qbd cluster token --name %s", h->name).s);
    if (h->witness && disks->format.disk_class[0])
        return why_set(
            why, "%s is a witness host, whose disks have the class witness; leave out --class",
            h->name);

    if (nodes_check_disks(h, disks, why) < 0 || service_prepare(h, why) < 0)
        return -1;
    if (disks->is_strict && repeat_check_disks(h, disks, why) < 0)
        return -1;

    /* The warnings come before the question and before any change. */
    if (!joined && !h->local)
        system_check_software(system_print_warning);
    if (!joined || disks->n)
        system_check_firewall(h, disks->n_unknown, system_print_warning);

    if (drive_confirm(disks->drive, disks->n, disks->confirmed, why) < 0 || host_lock(h, why) < 0)
        return -1;

    /* The checks above ran without the lock. */
    if (host_has_joined(h) != joined)
        return why_set(why, "another qbd command has changed %s meanwhile; run this command again",
                       h->dir);

    outcome_if_interrupted(SETUP_REPEAT);
    return 0;
}

/* A host that was stopped learns of a removal only after it has started the disk's daemon. */
static int check_disk_not_removed(const struct host *h, const struct node *disk, struct why *why)
{
    struct book *book = host_book(h);
    bool is_removed = book_is_removed(book, &disk->identity);
    book_free(book);

    if (!is_removed)
        return 0;
    return why_set(why,
                   "the disk %s was removed from the cluster; to use it here again, run "
                   "qbd disk adopt with its drive or directory",
                   disk->name);
}

/* Waits until the leader has reached a new disk on this host. A later command may rely on the disk,
 * and the wait reveals a firewall. */
static int wait_for_disk(const struct host *h, const struct node *disk, struct why *why)
{
    char path[sizeof "/v1/disks/" + NAME_MAX_BYTES];
    snprintf(path, sizeof path, "/v1/disks/%s", disk->name);
    for (uint64_t until = clock_now_ms() + DISK_WAIT_MS; clock_now_ms() < until;
         clock_sleep_ms(DISK_POLL_MS)) {
        if (check_disk_not_removed(h, disk, why) < 0)
            return -1;

        json_auto_t *reply = host_call(h, "GET", path, NULL, why);
        const char *state = json_text_or(reply, "state", "");
        bool has_reported = json_number_or(reply, "capacity_bytes", 0) > 0;
        bool is_here = strcmp(json_text_or(reply, "host", ""), h->name) == 0;
        bool is_up = strcmp(state, "down") != 0 && strcmp(state, "gone") != 0;
        bool reached = has_reported && is_here && is_up;

        if (reached && strcmp(state, "lost") == 0)
            printf("%s was declared lost. To keep it, run: %s\n", disk->name,
                   shell_command("qbd rebuild %s --cancel", disk->name).s);
        if (reply)
            why_set(why, "the leading manager cannot reach %s", disk->address);
        if (reached)
            return 0;
    }
    return why_append(why,
                      "the disk %s runs, but is not in use yet. Check the firewall and qbd status",
                      disk->name);
}

static int wait_for_disks(const struct host *h, const struct new_disks *disks, struct why *why)
{
    for (unsigned i = 0; i < disks->n; i++)
        if (wait_for_disk(h, &disks->node[i], why) < 0)
            return -1;
    return 0;
}

int setup_bring_up(const struct host *h, struct new_disks *disks, struct why *why)
{
    if (host_save(h, why) < 0 || host_check_level(h, why) < 0 || nodes_add_daemons(h, why) < 0 ||
        nodes_add_disks(h, disks, why) < 0)
        return -1;

    struct book *book = host_book(h);
    int err = node_book_save(h->dir, book, why);
    book_free(book);

    /* A dead drive that the command does not name must not block a promotion or a recovery. */
    json_auto_t *down = json_object();
    if (err || service_start_all(h, down, why) < 0)
        return -1;

    for (unsigned i = 0; i < disks->n; i++)
        if (json_object_get(down, disks->node[i].name))
            return why_set(why, "%s", json_text(down, disks->node[i].name));

    service_warn_of_disks(down);
    return 0;
}

static void print_next_command(const struct host *h)
{
    struct why why;
    json_auto_t *reply = host_call(h, "POST", "/v1/tokens", json_object(), &why);
    if (!reply) {
        printf("To add a host, create a token with qbd cluster token.\n");
        return;
    }

    struct shell_command join = shell_command("qbd cluster join %s", json_text(reply, "token"));
    if (!h->systemd)
        shell_append(&join, " --no-systemd");
    if (!h->systemd && h->user[0])
        shell_append(&join, " --user %s", h->user);

    printf("To add a host, run this command on it within an hour, with its drives or "
           "directories:\n\n  %s DRIVE...\n",
           join.s);
}

static void print_page(const struct host *h)
{
    struct why ignored;
    json_auto_t *status = host_call(h, "GET", "/v1/status", NULL, &ignored);
    if (json_object_get(status, "page"))
        printf("Its web page is at %s. To create a login, run qbd user add NAME.\n",
               json_text_or(status, "page", ""));
}

static int found_catalog(const struct host *h, struct why *why)
{
    struct why ignored;
    json_auto_t *reply = host_call(h, "POST", "/v1/catalog", json_object(), why);
    /* An interrupted command may have founded it. Only a leader has settings. */
    if (!reply)
        reply = host_call(h, "GET", "/v1/settings", NULL, &ignored);
    return reply ? 0 : -1;
}

/* A new cluster starts at the highest format level. Its daemons learn that from the address book. A
 * new catalog does not raise the level, because it may be that of an existing cluster. */
static int write_first_book(const struct host *h, struct why *why)
{
    struct book *book = host_book(h);
    book_merge_settings(book, &(struct cluster_settings){.level = LEVEL_MAX});
    int err = node_book_save(h->dir, book, why);
    book_free(book);
    return err ? -1 : 0;
}

/* A repeated qbd cluster init adds no disk, because the user may have meant a new cluster. */
static int init_again(struct host *h, struct new_disks *disks, struct why *why)
{
    if (host_check_not_removed(h, why) < 0 || nodes_check_disks(h, disks, why) < 0)
        return -1;
    for (unsigned i = 0; i < disks->n; i++)
        if (!disks->node[i].name[0])
            return why_set(why, "%s already belongs to a cluster; to add a disk, run qbd disk add",
                           h->dir);

    if (setup_begin(h, true, disks, why) < 0)
        return -1;
    bool is_complete = repeat_is_complete(h, disks);
    if (setup_bring_up(h, disks, why) < 0 || wait_for_disks(h, disks, why) < 0)
        return -1;

    printf("%s is already in a cluster; %s.\n", h->name,
           is_complete && !disks->has_changed ? REPEAT_UNCHANGED : "its daemons now run");
    return 0;
}

int setup_init(struct host *h, struct new_disks *disks, int64_t certificate_life_s, struct why *why)
{
    bool joined = host_has_joined(h);

    /* For a host that has joined, host.json replaces these choices. */
    h->founding = true;
    TEXT_SET(h->role, "manager");
    command_random_uuid(&h->cluster);

    if ((joined ? load_earlier_host(h, disks, why) : setup_complete_host(h, NULL, why)) < 0)
        return -1;
    if (joined && certificate_life_s &&
        repeat_check_certificate_life(h, (uint64_t)certificate_life_s, why) < 0)
        return -1;
    if (!h->founding)
        return init_again(h, disks, why);

    if (setup_begin(h, joined, disks, why) < 0)
        return -1;

    int64_t life_s = certificate_life_s ? certificate_life_s : PKI_HOST_DAYS * PKI_DAY_S;
    if (credentials_found(h, life_s, why) < 0 || (!joined && write_first_book(h, why) < 0))
        return why_append(why, SETUP_REPEAT);
    if (setup_bring_up(h, disks, why) < 0 || found_catalog(h, why) < 0 ||
        wait_for_disks(h, disks, why) < 0)
        return why_append(why, SETUP_REPEAT);

    /* The renewal reveals now what would otherwise fail only months later. */
    if (credentials_renew(h, why) < 0)
        return why_append(why, SETUP_REPEAT);

    h->founding = false;
    if (host_save(h, why) < 0)
        return why_append(why, SETUP_REPEAT);

    outcome_if_interrupted(
        "the cluster is ready; qbd cluster token creates a token for the next host");
    printf("Created a cluster with the host %s at %s.\n", h->name, h->ip);

    /* Many people can read the log of a pod, and the pods get their tokens in another way. */
    if (!h->kubernetes_node[0]) {
        print_page(h);
        print_next_command(h);
    }
    return 0;
}

int setup_join(struct host *h, const char *token, struct new_disks *disks, struct why *why)
{
    struct join_token t;
    const char *wrong = join_token_parse(token, &t);
    if (wrong)
        return why_set(
            why, "the token is not valid: %s; copy the whole output of qbd cluster token", wrong);
    if (t.n_keys == 0)
        return why_set(
            why, "the token names no key of a manager; create another one with qbd cluster token");
    if (disks->n && !t.storage)
        return why_set(why, "this is a token for a client, which has no disks; create one with qbd "
                            "cluster token --role storage");

    bool joined = host_has_joined(h), had_dir = access(h->dir, F_OK) == 0;
    bool has_disks = disks->n > 0;
    TEXT_SET(h->role, has_disks || t.reinstalls ? "storage" : "client");
    h->cluster = t.cluster;
    if ((joined ? load_earlier_host(h, disks, why) : setup_complete_host(h, t.manager[0], why)) < 0)
        return -1;

    if (!uuid_equal(&h->cluster, &t.cluster))
        return why_set(why,
                       "%s already belongs to another cluster; to leave that cluster, see "
                       "docs/guide/maintenance.md#remove-a-host",
                       h->dir);

    /* A tool may repeat the first command of a host forever. That must not undo a removal. */
    disks->skips_removed = joined;
    if (joined && disks->n)
        service_await_removals(h);
    if (setup_begin(h, joined, disks, why) < 0)
        return -1;

    /* A repeated command needs no token if the earlier one has got working credentials. */
    bool has_credentials = joined && credentials_work(h);
    bool is_complete = has_credentials && repeat_is_complete(h, disks);
    if (!has_credentials && credentials_join(h, &t, why) < 0) {
        if (!had_dir && unlink(host_path(h, "lock").s) == 0)
            rmdir(h->dir);
        return -1;
    }

    if (setup_bring_up(h, disks, why) < 0 || wait_for_disks(h, disks, why) < 0 ||
        operator_key_renew(h, why) < 0)
        return why_append(why, SETUP_REPEAT);

    if (is_complete && !disks->has_changed) {
        printf("%s has joined the cluster earlier; " REPEAT_UNCHANGED ".\n", h->name);
        return 0;
    }

    const char *storage_kind = h->witness ? "witness" : "storage";
    printf("%s has joined the cluster as a %s host%s.\n", h->name,
           host_is(h, "client") ? "client" : storage_kind,
           host_is(h, "manager") ? ", and runs a manager" : "");

    if (t.reinstalls && !has_disks)
        printf("To use its disks again, run qbd disk adopt with their drives or directories.\n");
    else if (t.storage && host_is(h, "client"))
        printf("It cannot have disks, because no drive was given. To change that, see "
               "docs/guide/maintenance.md#add-a-host.\n");
    else if (!host_is(h, "client"))
        printf("To add a host, create a token with qbd cluster token.\n");
    return 0;
}

int setup_add_disks(struct host *h, struct new_disks *disks, struct why *why)
{
    if (host_load(h, why) < 0)
        return -1;

    /* The checks need to know whether one of these disks was removed a moment ago. */
    service_await_removals(h);
    if (setup_begin(h, true, disks, why) < 0 || host_check_not_removed(h, why) < 0 ||
        host_check_level(h, why) < 0)
        return -1;

    bool is_complete = repeat_has_disks(h, disks) && !disks->trusts_copies;
    int err = nodes_add_disks(h, disks, why);
    for (unsigned i = 0; i < disks->n && !err; i++)
        err = service_start_node(h, &disks->node[i], why);

    /* No manager may be able to lead until these disks vote. */
    for (unsigned i = 0; disks->trusts_copies && i < disks->n && !err; i++)
        err = replica_calls_trust(h, &disks->node[i], why);
    if (err)
        return why_append(why, SETUP_REPEAT);

    if (wait_for_disks(h, disks, why) < 0)
        return -1;

    for (unsigned i = 0; i < disks->n; i++)
        printf("The disk %s is in the cluster%s.\n", disks->node[i].name,
               is_complete && !disks->has_changed ? " already; " REPEAT_UNCHANGED : "");
    return 0;
}

static int check_may_stop(const struct host *h, struct why *why)
{
    char path[2 * NAME_MAX_BYTES];
    snprintf(path, sizeof path, "/v1/hosts/%s/ok-to-stop", h->name);
    json_auto_t *reply = host_call(h, "GET", path, NULL, why);
    if (json_is_true(json_object_get(reply, "ok")))
        return 0;

    const char *message = json_text_or(reply, "message", "");
    if (reply)
        why_set(why, "%.*s", (int)strcspn(message, ";"), message);
    return why_append(why, "the disk stops while it grows, so add --force to accept a pause");
}

int setup_grow_disk(struct host *h, const char *name, uint64_t capacity_bytes, bool force,
                    struct why *why)
{
    struct node_config c;
    struct data_dir_label label;
    struct why cause;
    if (host_load(h, why) < 0 || setup_begin(h, true, &(struct new_disks){0}, why) < 0 ||
        host_check_level(h, why) < 0)
        return -1;

    if (!parse_is_valid_name(name) ||
        node_config_load(host_path(h, "nodes/%s", name).s, &c, why) < 0 ||
        c.node.role != ROLE_REPLICA)
        return why_set(why,
                       "%s has no disk %.64s; run the command on the host that qbd disk list shows",
                       h->name, name);

    /* A daemon whose files were deleted has their only copy, and must not stop. */
    if (data_dir_read(h, c.data, &label, why) < 0 || (!force && check_may_stop(h, why) < 0) ||
        service_stop_node(h, &c.node, false, why) < 0)
        return -1;

    /* The replica starts again even if the disk could not grow. The first failure is reported. */
    int err = data_dir_change(h, c.data, "grow", capacity_bytes, why);
    if (service_start_node(h, &c.node, err ? &cause : why) < 0 || err ||
        data_dir_read(h, c.data, &label, why) < 0)
        return -1;

    printf("%s can now use up to %s, as far as its file system has room.\n", name,
           units_size(label.limit_bytes).s);
    return 0;
}

/* Only a join delivers the key of the CA, so the host joins again with a token of its own. */
static int join_again(struct host *h, struct why *why)
{
    struct join_token t;
    json_auto_t *reply = host_call(h, "POST", "/v1/tokens", json_object(), why);
    if (!reply)
        return -1;

    const char *wrong = join_token_parse(json_text_or(reply, "token", ""), &t);
    return wrong ? why_set(why, "the manager has sent an invalid token: %s", wrong)
                 : credentials_join(h, &t, why);
}

int setup_promote(struct host *h, struct why *why)
{
    static const struct node renewer = {.role = ROLE_TOOL, .name = HOST_RENEWER};
    struct new_disks none = {0};
    if (host_load(h, why) < 0)
        return -1;

    if (host_is(h, "client"))
        return why_set(why, "%s is a client host, and only a storage host can run a manager",
                       h->name);

    if (setup_begin(h, true, &none, why) < 0 || host_check_level(h, why) < 0 ||
        (!host_is(h, "manager") && join_again(h, why) < 0))
        return -1;

    /* The join sets the role, which stays "storage" if the cluster needs no further manager. */
    if (!host_is(h, "manager"))
        return why_set(why,
                       "%s stays a storage host, because the cluster already has three managers; "
                       "if the host of one is lost or has not finished its join (see qbd status), "
                       "run qbd host remove first, or else run qbd "
                       "host demote there",
                       h->name);

    /* The renewer reads the host's role only when it starts. */
    if (setup_bring_up(h, &none, why) < 0 || service_restart_node(h, &renewer, why) < 0)
        return why_append(why, SETUP_REPEAT);

    printf("%s runs a manager.\n", h->name);
    system_check_firewall(h, 0, system_print_warning);
    return 0;
}
