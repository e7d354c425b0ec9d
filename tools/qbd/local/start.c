/* SPDX-License-Identifier: Apache-2.0 */
/* The subcommands of qbd local that start daemons. They start only the daemons that the user asks
 * for, and need a manager only to create a cluster or to change its lease. */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <unistd.h>

#include "base/proto/client_list.h"
#include "base/util/json.h"
#include "base/util/text.h"
#include "tools/lib/admin/client_nbd.h"
#include "tools/lib/common/outcome.h"
#include "tools/qbd/local/local.h"

#define PROBE_TIMEOUT_MS 2000
#define PROBE_INTERVAL_MS 50

/* ---- the options for an existing cluster ---- */

void local_numbers(const struct local_dir *d, struct local_args *a,
                   struct local_number ret[LOCAL_NUMBERS])
{
    static const char omit[] = "omit the option, or use another --dir";
    const struct local_shape *has = &d->shape;
    struct local_shape *s = &a->shape;
    const struct local_number numbers[LOCAL_NUMBERS] = {
        {GIVEN_SIZE, "size", &s->size_bytes, has->size_bytes,
         "omit the option, and use qbd volume resize to change the size"},
        {GIVEN_REPLICAS, "replicas", &a->n_replicas,
         local_count(d, &local_replica) - has->has_witness, "use qbd local add replica to add one"},
        {GIVEN_NBDSERVERS, "nbdservers", &a->n_nbdservers, local_count(d, &local_frontend),
         "use qbd local add nbdserver to add one"},
        {GIVEN_MANAGERS, "managers", &a->n_managers, local_count(d, &local_manager),
         "use qbd local add manager to add one"},
        {GIVEN_WAL_SIZE, "wal-size", &s->disk.wal_bytes, has->disk.wal_bytes, omit},
        {GIVEN_EXTENT_SIZE, "extent-size", &s->disk.extent_bytes, has->disk.extent_bytes, omit},
        {GIVEN_CAPACITY, "capacity", &s->disk.capacity_bytes, has->disk.capacity_bytes, omit},
        {GIVEN_THREADS, "threads", &s->disk.shards, has->disk.shards, omit},
    };
    memcpy(ret, numbers, sizeof numbers);
}

/* Refuses options that differ from the existing cluster, because they cannot change it. */
static int check_same(const struct local_dir *d, struct local_args a, struct why *why)
{
    struct local_number numbers[LOCAL_NUMBERS];
    if (a.given & GIVEN_TLS && !d->tls)
        return why_set(
            why,
            "%s already contains a cluster without --tls; omit the option, or use another --dir",
            d->host.dir);
    if (a.given & GIVEN_VOLUME && strcmp(a.volume, d->volume) != 0)
        return why_set(why,
                       "%s already contains a cluster with the volume %s; omit --volume, and use "
                       "qbd volume create to add a volume",
                       d->host.dir, d->volume);

    local_numbers(d, &a, numbers);
    for (const struct local_number *n = numbers; n < numbers + LOCAL_NUMBERS; n++)
        if (a.given & n->bit && *n->wanted != n->present)
            return why_set(why, "%s already contains a cluster with --%s %" PRIu64 "; %s",
                           d->host.dir, n->option, n->present, n->advice);
    return 0;
}

static int change_listen(struct local_dir *d, const struct local_args *a, struct why *why)
{
    struct local_component *c = local_first_frontend(d);
    if (!a->listen || strcmp(a->listen, d->listen) == 0 ||
        strcmp(a->listen, c->node.client_address) == 0)
        return 0;

    if (local_process(d, c).state != PROCESS_GONE)
        return why_set(why, "%s is running and listens on %s; stop it before you change --listen",
                       c->node.name, c->node.client_address);
    TEXT_SET(d->listen, a->listen);
    return local_dir_save(d, why);
}

static int change_lease(struct local_dir *d, const struct local_args *a, struct why *why)
{
    struct why cause;
    if (!(a->given & GIVEN_LEASE) || a->shape.lease_ms == book_settings(d->cluster.book).lease_ms)
        return 0;

    json_t *body = json_pack("{s:o}", "lease", json_sprintf("%" PRIu64 "ms", a->shape.lease_ms));
    json_auto_t *reply = cluster_call(&d->cluster, "PATCH", body, &cause, "/v1/settings");
    if (!reply)
        return why_set(why, "the daemons are running, but --lease-ms failed: %s", cause.text);
    return 0;
}

/* ---- starting daemons ---- */

static int check_not_removed(const struct local_dir *d, const struct local_component *c,
                             struct why *why)
{
    const char *name = c->node.name;
    struct node n;
    if (c->kind != &local_replica || !local_replica_formatted(d, name) ||
        book_find_name(d->cluster.book, name, &n))
        return 0;

    /* A name that the book has only as a removed entry belongs to a removed disk. */
    for (uint32_t i = 0; book_get(d->cluster.book, i, &n); i++)
        if (!node_is_principal(&n) && strcmp(n.name, name) == 0)
            return why_set(why,
                           "%s was not started, because its disk was removed from the cluster. To "
                           "erase the disk and use it again, run `%s`, then `%s`",
                           name, cluster_command(&d->cluster, "qbd local wipe %s", name).s,
                           cluster_command(&d->cluster, "qbd local restart %s", name).s);
    return 0;
}

/* Returns true if the component should be started. It tells the user about one that stays paused or
 * stopped. */
static bool needs_start(const struct local_dir *d, const struct local_component *c)
{
    const char *name = c->node.name;
    struct why why;
    enum process_state state = local_process(d, c).state;
    if (state == PROCESS_PAUSED)
        fprintf(stderr, "qbd: %s is paused: run `%s`\n", name,
                cluster_command(&d->cluster, "qbd local resume %s", name).s);

    if (state == PROCESS_GONE && check_not_removed(d, c, &why) < 0) {
        fprintf(stderr, "qbd: %s\n", why.text);
        return false;
    }
    return state == PROCESS_GONE;
}

/* Starts the stopped daemons of one kind, and continues if one fails. `why` then has the reason for
 * the first failure. */
static int start_kind(struct local_dir *d, const struct local_kind *kind, struct why *why)
{
    struct why cause;
    int err = 0;
    local_for_each(c, d)
        if (c->kind == kind && needs_start(d, c) && local_launch(d, c, &cause) < 0 && !err)
            err = why_set(why, "%s", cause.text);
    return err;
}

/* The volumes may serve without a replica or a manager, so such a failure only sets `trouble`. */
static int start_stopped(struct local_dir *d, struct why *trouble, struct why *why)
{
    struct why cause;
    if (start_kind(d, &local_replica, &cause) < 0)
        why_set(trouble, "not all of its replicas have started: %s", cause.text);
    int err = start_kind(d, &local_frontend, why);
    if (start_kind(d, &local_manager, &cause) < 0 && !trouble->text[0])
        why_set(trouble, "not all managers have started: %s", cause.text);
    return err;
}

static int load_or_create(struct local_dir *d, const struct local_args *a, struct why *why)
{
    bool exists = access(host_path(&d->host, "local.json").s, F_OK) == 0 || errno != ENOENT;
    if (exists && local_dir_load(d, why) < 0)
        return -1;

    if (!d->created)
        return local_create(d, a, why);
    if (check_same(d, *a, why) < 0 || local_check_data(d, why) < 0 || local_dir_prepare(d, why) < 0)
        return -1;
    return change_listen(d, a, why) < 0 ? -1 : local_ensure_credentials(d, why);
}

/* ---- waiting for the volume ---- */

/* Opens the volume on the first front end that can hold it. Reading is allowed even while the
 * volume is attached exclusively. */
static const struct local_component *find_holder(const struct local_dir *d, const char *volume,
                                                 struct why *why)
{
    char export[NBD_EXPORT_BYTES];
    snprintf(export, sizeof export, "%s+ro", volume);
    why_set(why, "no front end is running");

    local_for_each(c, d)
        if (c->kind == &local_frontend && local_process(d, c).state == PROCESS_RUNNING &&
            client_nbd_probe(c->node.client_address, export, PROBE_TIMEOUT_MS, why) == 0)
            return c;
    return NULL;
}

static void format_uri(struct local_dir *d, const struct local_component *frontend,
                       const char *export, char uri[LOCAL_URI_MAX])
{
    struct host_path client = host_path(&d->host, LOCAL_CLIENT_TLS);

    local_for_each(c, d)
        if (!frontend && c->kind == &local_frontend && local_process(d, c).state == PROCESS_RUNNING)
            frontend = c;
    client_nbd_uri((frontend ? frontend : local_first_frontend(d))->node.client_address, export,
                   d->tls ? client.s : NULL, uri, LOCAL_URI_MAX);
}

int local_uri(struct local_dir *d, const char *export, char uri[LOCAL_URI_MAX], struct why *why)
{
    char volume[NAME_MAX_BYTES];
    struct found_group found;
    snprintf(volume, sizeof volume, "%.*s", (int)strcspn(export, "@+"), export);
    /* The URI of the first volume is known even while the cluster is stopped. */
    if (strcmp(volume, d->volume) != 0 && cluster_find_volume(&d->cluster, volume, &found, why) < 0)
        return -1;

    format_uri(d, local_count(d, &local_frontend) > 1 ? find_holder(d, volume, why) : NULL, export,
               uri);
    return 0;
}

/* Returns the leader's list of the volumes with the first volume's name, or NULL. */
static json_t *ask_leader(struct local_dir *d, unsigned wait_ms, struct why *why)
{
    bool running = false;
    local_for_each(c, d)
        running |= c->kind == &local_manager && local_process(d, c).state == PROCESS_RUNNING;

    why_set(why, "no manager is running");
    d->cluster.api.wait_ms = wait_ms;
    return running ? cluster_call(&d->cluster, "GET", NULL, why, "/v1/volumes?name=%s", d->volume)
                   : NULL;
}

/* The volume cannot be probed if the user has removed it, or has limited it to other clients. */
static bool cannot_be_probed(struct local_dir *d)
{
    struct found_group found;
    struct why ignored;
    if (cluster_find_volume_briefly(&d->cluster, d->volume, &found, &ignored) == 0)
        return *label_clients(&found.membership.label);

    json_auto_t *list = ask_leader(d, 0, &ignored);
    bool gone = list && json_array_size(list) == 0;
    if (gone)
        fprintf(stderr, "qbd: %s no longer exists; get another URI with qbd local uri --volume\n",
                d->volume);
    return gone;
}

/* Waits until a front end serves the first volume, and gets its URI. */
static int wait_ready(struct local_dir *d, char uri[LOCAL_URI_MAX], struct why *why)
{
    const struct local_component *holder;
    struct why last;
    uint64_t until_ms = clock_now_ms() + d->host.launch.timeout_ms;
    while (!(holder = find_holder(d, d->volume, &last)) && !cannot_be_probed(d)) {
        if (clock_now_ms() > until_ms)
            return why_set(why,
                           "%s did not become available within %" PRIu32
                           " s: %s; the daemons keep running, so it may still become available. It "
                           "is safe to run the same command again",
                           d->volume, d->host.launch.timeout_ms / 1000, last.text);
        clock_sleep_ms(PROBE_INTERVAL_MS);
    }

    /* The volume works without a leader, so its absence is only a warning. */
    json_auto_t *list =
        ask_leader(d, (unsigned)min_u64(API_CLIENT_WAIT_MS, d->host.launch.timeout_ms), &last);
    if (!list)
        fprintf(stderr, "qbd: warning: volumes cannot be changed at the moment: %s\n", last.text);

    format_uri(d, holder, d->volume, uri);
    return 0;
}

static void print_page(struct local_dir *d)
{
    struct why ignored;
    d->cluster.api.wait_ms = 0;
    json_auto_t *status = cluster_call(&d->cluster, "GET", NULL, &ignored, "/v1/status");
    if (json_object_get(status, "page"))
        printf("page %s (to create a login, run %s)\n", json_text_or(status, "page", ""),
               cluster_command(&d->cluster, "qbd user add NAME").s);
}

/* ---- the subcommands ---- */

int local_start(struct local_dir *d, bool exists, const struct local_args *a, struct why *why)
{
    char uri[LOCAL_URI_MAX];
    struct why trouble = {""};
    if (service_prepare(&d->host, why) < 0)
        return -1;
    outcome_if_interrupted("daemons that were started keep running. Run the same command again to "
                           "finish, or use qbd local stop");

    if (!exists && (local_dir_check_vacant(d, why) < 0 || local_dir_prepare(d, why) < 0))
        return -1;

    int lock = local_dir_lock(d, why);
    if (lock < 0)
        return -1;
    int err = load_or_create(d, a, why) < 0 ? -1 : start_stopped(d, &trouble, why);

    /* The rest only waits, so other commands may kill and restart components meanwhile. */
    close(lock);
    if (err || change_lease(d, a, why) < 0 || wait_ready(d, uri, why) < 0) {
        struct why consequence = *why;
        return trouble.text[0]
                   ? why_set(why, "%s: %s; %s", d->volume, trouble.text, consequence.text)
                   : -1;
    }

    print_page(d);
    printf("ready %s\n", uri);
    return trouble.text[0] ? why_set(why, "%s is available, but %s", d->volume, trouble.text) : 0;
}

static int prepare_for(struct local_dir *d, const struct local_kind *kind, struct why *why)
{
    if (!d->created)
        return why_set(why, "the cluster in %s was never created; run qbd local start first",
                       d->host.dir);
    return kind == &local_replica && local_check_data(d, why) < 0 ? -1 : local_dir_prepare(d, why);
}

int local_restart(struct local_dir *d, const struct local_args *a, struct why *why)
{
    struct local_component *c = local_find(d, a->name, why);
    if (!c)
        return -1;

    struct process p = local_process(d, c);
    if (p.state != PROCESS_GONE)
        return why_set(why, "%s is already running (pid %d)", a->name, (int)p.pid);
    if (check_not_removed(d, c, why) < 0 || prepare_for(d, c->kind, why) < 0)
        return -1;

    outcome_if_interrupted("%s may have been started. It is safe to run the same command again",
                           a->name);
    return local_ensure_credentials(d, why) < 0 ? -1 : local_launch(d, c, why);
}

/* Takes the component that was added last out of the list again, and appends the outcome to `why`.
 * Returns -1. */
static int undo_add(struct local_dir *d, const char *name, struct why *why)
{
    struct why failure;
    d->n--;
    if (local_dir_save(d, &failure) < 0)
        return why_append(why,
                          "%s may remain in the cluster (%s); check qbd local status before "
                          "you add it again",
                          name, failure.text);
    return why_append(why, "%s was not added", name);
}

int local_add(struct local_dir *d, const struct local_args *a, struct why *why)
{
    const struct local_kind *kind = local_find_kind(a->name);
    struct local_component *c = prepare_for(d, kind, why) < 0 ? NULL : local_append(d, kind, why);
    struct why advice;
    if (!c)
        return -1;

    const char *name = c->node.name;
    why_set(&advice,
            "another qbd local add would add one more. If it is not running, start it with: %s",
            cluster_command(&d->cluster, "qbd local restart %s", name).s);
    outcome_if_interrupted("%s may have been added (qbd local status shows it), and then %s", name,
                           advice.text);

    /* A component without a state directory can still be taken back. With one, it stays. */
    if (local_dir_save(d, why) < 0 || local_ensure_credentials(d, why) < 0 ||
        (local_provision(d, c, why) < 0 && !c->has_state))
        return undo_add(d, name, why);

    if (local_launch(d, c, why) < 0)
        return why_append(why, "%s was added, so %s", name, advice.text);
    printf("%s\n", name);
    return 0;
}
