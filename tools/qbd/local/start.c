/* SPDX-License-Identifier: Apache-2.0 */
/* The subcommands of qbd local that start daemons. They start only the daemons that the user asks
 * for, and need a manager only to create a cluster or to change its lease. */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <unistd.h>

#include "base/util/json.h"
#include "tools/qbd/common/outcome.h"
#include "tools/qbd/local/launch.h"

#define PROBE_TIMEOUT_MS 2000
#define PROBE_INTERVAL_MS 50

struct local_component *local_first_frontend(struct local_dir *d)
{
    struct why unused;
    return local_find(d, "nbdserver-1", &unused);
}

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
        {GIVEN_REPLICAS, "replicas", &a->n_replicas, local_count(d, &local_replica),
         "use qbd local add replica to add one"},
        {GIVEN_NBDSERVERS, "nbdservers", &a->n_nbdservers, local_count(d, &local_frontend),
         "use qbd local add nbdserver to add one"},
        {GIVEN_MANAGERS, "managers", &a->n_managers, local_count(d, &local_manager),
         "use qbd local add manager to add one"},
        {GIVEN_WAL_SIZE, "wal-size", &s->wal_size_bytes, has->wal_size_bytes, omit},
        {GIVEN_EXTENT_SIZE, "extent-size", &s->extent_size_bytes, has->extent_size_bytes, omit},
        {GIVEN_CAPACITY, "capacity", &s->capacity_bytes, has->capacity_bytes, omit},
        {GIVEN_THREADS, "threads", &s->threads, has->threads, omit},
    };
    memcpy(ret, numbers, sizeof numbers);
}

/* Refuses options that differ from the existing cluster, because they cannot change it. */
static int check_same(const struct local_dir *d, struct local_args a, struct why *why)
{
    struct local_number numbers[LOCAL_NUMBERS];
    if (a.given & GIVEN_TLS && !d->tls)
        return because(
            why, "%s already contains a cluster without TLS; omit --tls, or use another --dir",
            d->dir);
    if (a.given & GIVEN_VOLUME && strcmp(a.volume, d->volume) != 0)
        return because(why,
                       "%s already contains a cluster with the volume %s; omit --volume, and use "
                       "qbd volume create to add a volume",
                       d->dir, d->volume);
    local_numbers(d, &a, numbers);
    for (const struct local_number *n = numbers; n < numbers + LOCAL_NUMBERS; n++)
        if (a.given & n->bit && *n->wanted != n->present)
            return because(why, "%s already contains a cluster with --%s %" PRIu64 "; %s", d->dir,
                           n->option, n->present, n->advice);
    return 0;
}

static int change_listen(struct local_dir *d, const struct local_args *a, struct why *why)
{
    struct local_component *c = local_first_frontend(d);
    if (!a->listen || strcmp(a->listen, c->node.client_address) == 0)
        return 0;
    if (local_process(d, c->node.name).state != PROCESS_GONE)
        return because(why, "%s is running and listens on %s; stop it before you change --listen",
                       c->node.name, c->node.client_address);
    return local_set_listen(d, c, a->listen, why) < 0 ? -1 : local_dir_save(d, why);
}

static int change_lease(struct local_dir *d, const struct local_args *a, struct why *why)
{
    struct why cause;
    if (!(a->given & GIVEN_LEASE) || a->shape.lease_ms == book_settings(d->cluster.book).lease_ms)
        return 0;
    json_t *body = json_pack("{s:o}", "lease", json_sprintf("%" PRIu64 "ms", a->shape.lease_ms));
    json_t *reply = cluster_call(&d->cluster, "PATCH", body, &cause, "/v1/settings");
    if (!reply)
        return because(why, "the daemons are running, but --lease-ms failed: %s", cause.text);
    json_decref(reply);
    return 0;
}

/* ---- starting daemons ---- */

static int check_not_removed(const struct local_dir *d, const struct local_component *c,
                             struct why *why)
{
    const char *name = c->node.name, *option = d->cluster.option;
    struct node n;
    if (c->kind != &local_replica || !local_replica_formatted(d, name) ||
        book_find_name(d->cluster.book, name, &n))
        return 0;
    for (uint32_t i = 0; book_get(d->cluster.book, i, &n); i++)
        if (strcmp(n.name, name) == 0)
            return because(why,
                           "%s was not started, because its disk was removed from the cluster. To "
                           "erase the disk and use it again, run `qbd local wipe %s%s`, then `qbd "
                           "local restart %s%s`",
                           name, name, option, name, option);
    return 0;
}

/* Tells the user about a component that stays paused or stopped. */
static bool needs_start(const struct local_dir *d, const struct local_component *c)
{
    const char *name = c->node.name;
    struct why why;
    enum process_state state = local_process(d, name).state;
    if (state == PROCESS_PAUSED)
        fprintf(stderr, "qbd: %s is paused: run `qbd local resume %s%s`\n", name, name,
                d->cluster.option);
    if (state == PROCESS_GONE && check_not_removed(d, c, &why) < 0) {
        fprintf(stderr, "qbd: %s\n", why.text);
        return false;
    }
    return state == PROCESS_GONE;
}

/* Starts the stopped daemons of one kind, and continues if one fails. `why` has the first failure.
 */
static int start_kind(struct launch *l, const struct local_kind *kind, struct why *why)
{
    struct why cause;
    int err = 0;
    l->until_ms = now_ms() + l->a->timeout_ms;
    local_for_each(c, l->d)
        if (c->kind == kind && needs_start(l->d, c) &&
            (launch_format(l, c, 1, &cause) < 0 || launch_start(l, c, &cause) < 0) && !err)
            err = because(why, "%s", cause.text);
    local_for_each(c, l->d)
        if (c->kind == kind && launch_wait(l, c, &cause) < 0 && !err)
            err = because(why, "%s", cause.text);
    return err;
}

/* The volumes may serve without a replica or a manager, so such a failure only sets `trouble`. */
static int start_stopped(struct launch *l, struct why *trouble, struct why *why)
{
    struct why cause;
    if (start_kind(l, &local_replica, &cause) < 0)
        because(trouble, "not all of its replicas have started: %s", cause.text);
    int err = start_kind(l, &local_frontend, why);
    if (start_kind(l, &local_manager, &cause) < 0 && !trouble->text[0])
        because(trouble, "not all managers have started: %s", cause.text);
    return err;
}

static int load_or_create(struct launch *l, struct why *why)
{
    struct local_dir *d = l->d;
    bool exists = access(local_path(d, "", "local.json", "").s, F_OK) == 0 || errno != ENOENT;
    if (exists && (local_dir_load(d, why) < 0 || local_check_processes(d, why) < 0))
        return -1;
    if (!d->created)
        return local_create(l, why);
    if (check_same(d, *l->a, why) < 0 || local_check_data(d, why) < 0 ||
        local_dir_prepare(d, why) < 0)
        return -1;
    return change_listen(d, l->a, why);
}

/* ---- waiting for the volume ---- */

/* Opens the volume on the first front end that can hold it. Reading is allowed even while the
 * volume is attached exclusively. */
static const struct local_component *find_holder(const struct local_dir *d, const char *volume,
                                                 struct why *why)
{
    char export[NBD_EXPORT_BYTES];
    snprintf(export, sizeof export, "%s+ro", volume);
    because(why, "no front end is running");
    local_for_each(c, d)
        if (c->kind == &local_frontend && local_process(d, c->node.name).state == PROCESS_RUNNING &&
            nbd_probe(c->node.client_address, export, PROBE_TIMEOUT_MS, why) == 0)
            return c;
    return NULL;
}

static void format_uri(struct local_dir *d, const struct local_component *frontend,
                       const char *export, char uri[LOCAL_URI_MAX])
{
    struct local_path client;
    local_for_each(c, d)
        if (!frontend && c->kind == &local_frontend &&
            local_process(d, c->node.name).state == PROCESS_RUNNING)
            frontend = c;
    nbd_uri((frontend ? frontend : local_first_frontend(d))->node.client_address, export,
            local_tls_client(d, &client), uri, LOCAL_URI_MAX);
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
        running |=
            c->kind == &local_manager && local_process(d, c->node.name).state == PROCESS_RUNNING;
    because(why, "no manager is running");
    d->cluster.api.wait_ms = wait_ms;
    return running ? cluster_call(&d->cluster, "GET", NULL, why, "/v1/volumes?name=%s", d->volume)
                   : NULL;
}

/* The volume cannot be probed if the user has removed it, or has limited it to other clients. */
static bool cannot_be_probed(struct local_dir *d)
{
    struct found_group found;
    struct why ignored;
    if (cluster_find_volume(&d->cluster, d->volume, &found, &ignored) == 0)
        return found.membership.label.clients[0];
    json_t *list = ask_leader(d, 0, &ignored);
    bool gone = list && json_array_size(list) == 0;
    json_decref(list);
    if (gone)
        fprintf(stderr, "qbd: %s no longer exists; get another URI with qbd local uri --volume\n",
                d->volume);
    return gone;
}

static int wait_ready(struct launch *l, char uri[LOCAL_URI_MAX], struct why *why)
{
    struct local_dir *d = l->d;
    const struct local_component *holder;
    struct why last;
    while (!(holder = find_holder(d, d->volume, &last)) && !cannot_be_probed(d)) {
        if (launch_check_alive(l, why) < 0)
            return -1;
        if (now_ms() > l->until_ms)
            return because(why,
                           "%s did not become available within %" PRIu32
                           " s: %s; the daemons keep running, so it may still become available. It "
                           "is safe to run the same command again",
                           d->volume, l->a->timeout_ms / 1000, last.text);
        sleep_ms(PROBE_INTERVAL_MS);
    }
    json_t *list = ask_leader(d, (unsigned)min_u64(API_CLIENT_WAIT_MS, l->a->timeout_ms), &last);
    if (!list)
        fprintf(stderr, "qbd: warning: volumes cannot be changed at the moment: %s\n", last.text);
    json_decref(list);
    format_uri(d, holder, d->volume, uri);
    return 0;
}

static void print_page(struct local_dir *d)
{
    struct why ignored;
    d->cluster.api.wait_ms = 0;
    json_t *status = cluster_call(&d->cluster, "GET", NULL, &ignored, "/v1/status");
    if (json_object_get(status, "page"))
        printf("page %s (to create a login, run qbd user add NAME%s)\n",
               json_text_or(status, "page", ""), d->cluster.option);
    json_decref(status);
}

/* ---- the subcommands ---- */

int local_start(struct local_dir *d, bool exists, const struct local_args *a, struct why *why)
{
    static const char *const programs[] = {"qbd-replica", "qbd-nbdserver", "qbd-manager"};
    struct launch l = {.d = d, .a = a, .until_ms = now_ms() + a->timeout_ms};
    char program[PATH_MAX], uri[LOCAL_URI_MAX];
    struct why trouble = {""};
    for (size_t i = 0; i < ARRAY_LEN(programs); i++)
        if (find_program(a->bin_dir, programs[i], program, why) < 0)
            return -1;
    outcome_if_interrupted("daemons that were started keep running. Run the same command again to "
                           "finish, or use qbd local stop");
    if (!exists && (local_dir_check_vacant(d, why) < 0 || local_dir_prepare(d, why) < 0))
        return -1;
    int lock = local_dir_lock(d, why);
    if (lock < 0)
        return -1;
    int err = load_or_create(&l, why) < 0 ? -1 : start_stopped(&l, &trouble, why);
    /* The rest only waits, so other commands may kill and restart components meanwhile. */
    close(lock);
    if (err || change_lease(d, a, why) < 0 || wait_ready(&l, uri, why) < 0) {
        struct why consequence = *why;
        return trouble.text[0]
                   ? because(why, "%s: %s; %s", d->volume, trouble.text, consequence.text)
                   : -1;
    }
    print_page(d);
    printf("ready %s\n", uri);
    return trouble.text[0] ? because(why, "%s is available, but %s", d->volume, trouble.text) : 0;
}

static int prepare_for(struct local_dir *d, const struct local_kind *kind, struct why *why)
{
    if (!d->created)
        return because(why, "the cluster in %s was never created; run qbd local start first",
                       d->dir);
    return kind == &local_replica && local_check_data(d, why) < 0 ? -1 : local_dir_prepare(d, why);
}

int local_restart(struct local_dir *d, const struct local_args *a, struct why *why)
{
    struct launch l = {.d = d, .a = a, .until_ms = now_ms() + a->timeout_ms};
    struct local_component *c = local_find(d, a->name, why);
    if (!c)
        return -1;
    struct process p = local_process(d, a->name);
    if (p.state != PROCESS_GONE)
        return because(why, "%s is already running (pid %d)", a->name, (int)p.pid);
    if (check_not_removed(d, c, why) < 0 || prepare_for(d, c->kind, why) < 0)
        return -1;
    outcome_if_interrupted("%s may have been started. It is safe to run the same command again",
                           a->name);
    if (launch_format(&l, c, 1, why) < 0 || launch_start(&l, c, why) < 0)
        return -1;
    return launch_wait(&l, c, why);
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
    struct launch l = {.d = d, .a = a, .until_ms = now_ms() + a->timeout_ms};
    const struct local_kind *kind = local_find_kind(a->name);
    struct local_component *c = prepare_for(d, kind, why) < 0 ? NULL : local_append(d, kind, why);
    struct why advice;
    if (!c)
        return -1;
    const char *name = c->node.name;
    because(&advice,
            "another qbd local add would add one more. If it is not running, start it with: qbd "
            "local restart %s%s",
            name, d->cluster.option);
    outcome_if_interrupted("%s may have been added (qbd local status shows it), and then %s", name,
                           advice.text);
    if (local_dir_save(d, why) < 0 || launch_format(&l, c, 1, why) < 0)
        return undo_add(d, name, why);
    if (launch_start(&l, c, why) < 0 || launch_wait(&l, c, why) < 0)
        return why_append(why, "%s was added, so %s", name, advice.text);
    printf("%s\n", name);
    return 0;
}
