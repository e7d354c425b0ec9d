/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Starts the components of a local cluster: formats the replicas, starts the daemons, creates the
 * volume and waits until it is served.
 *
 * Invariants:
 * - Only the components that the caller asked for are started.
 * - If a component dies while the command waits for it, the wait ends with the last error that the
 *   component logged.
 */
#include "tools/admin/client.h"
#include "tools/local/local.h"
#include "tools/common/outcome.h"
#include "tools/admin/view.h"

#include "base/util/log.h"

#include <errno.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#define PROBE_TIMEOUT_MS 2000
#define POLL_MS 20
#define DISCARD_TIMEOUT_MS 10000
#define ARGUMENTS_MAX 20
#define COMPONENTS_MAX (CONFIG_REPLICAS_MAX + FRONTENDS_MAX)

/* A component that this command started. */
struct started {
    char name[NAME_MAX_BYTES];
    pid_t pid;
    off_t log_start; /* the size of its log before this start */
    bool gone;       /* it has exited, and the exit was reported */
};

struct bring_up {
    struct cluster_dir *d;
    const struct local_args *a;
    uint64_t until_ms;
    uint32_t n;
    struct started started[COMPONENTS_MAX];
};

static int died(const struct bring_up *b, const struct started *s, int status, struct why *why)
{
    return process_explain_exit(s->name, status, cluster_path(b->d, "logs", s->name, ".log").s,
                                s->log_start, why);
}

/*
 * Returns -1 if a component that this command started has exited, otherwise 0. Checks the component
 * `name`, or all components if `name` is NULL. Each exit is reported once.
 */
static int check_alive(struct bring_up *b, const char *name, struct why *why)
{
    for (uint32_t i = 0; i < b->n; i++) {
        struct started *s = &b->started[i];
        int status;
        if (s->gone || (name && strcmp(name, s->name) != 0) || !process_reap(s->pid, 0, &status))
            continue;
        s->gone = true;
        return died(b, s, status, why);
    }
    return 0;
}

/* `value` is NULL for an option that takes no value. */
static void add_option(const char *argv[ARGUMENTS_MAX], const char *option, const char *value)
{
    unsigned n = 0;
    while (argv[n])
        n++;
    assert(n + 2 < ARGUMENTS_MAX);
    argv[n] = option;
    argv[n + 1] = value;
}

/*
 * `argv` has the daemon's own arguments, followed by NULLs. The options that both daemons take are
 * added to it.
 */
static int start_component(struct bring_up *b, const char *name, const char *argv[ARGUMENTS_MAX],
                           struct why *why)
{
    if (b->a->given & GIVEN_NO_POLLING)
        add_option(argv, "--no-polling", NULL);
    if (b->a->log_level)
        add_option(argv, "--log-level", b->a->log_level);
    struct cluster_path log = cluster_path(b->d, "logs", name, ".log"),
                        pid_file = cluster_path(b->d, "run", name, ".pid");
    struct process_start s = {
        .cwd = b->d->dir, .log = log.s, .pid_file = pid_file.s, .argv = (char *const *)argv};
    assert(b->n < COMPONENTS_MAX);
    struct started *st = &b->started[b->n];
    st->log_start = process_log_size(log.s);
    st->pid = process_start(&s, why);
    if (st->pid < 0)
        return -1;
    snprintf(st->name, sizeof st->name, "%s", name);
    b->n++;
    return 0;
}

static int start_replica(struct bring_up *b, const struct replica_config *r, struct why *why)
{
    char program[PATH_MAX];
    if (find_program(b->a->bin_dir, "qbd-replica", program, why) < 0)
        return -1;
    struct cluster_path conf = cluster_path(b->d, "", "cluster.conf", ""),
                        data = cluster_path(b->d, "data", r->name, "");
    char threads[12];
    snprintf(threads, sizeof threads, "%" PRIu32, b->d->threads);
    const char *argv[ARGUMENTS_MAX] = {program,    "--config",  conf.s,  "--dir",
                                       data.s,     "--name",    r->name, "--listen",
                                       r->address, "--threads", threads};
    return start_component(b, r->name, argv, why);
}

static int start_frontend(struct bring_up *b, const struct local_frontend *f, struct why *why)
{
    char program[PATH_MAX], status[CONFIG_ADDRESS_MAX];
    if (find_program(b->a->bin_dir, "qbd-nbdserver", program, why) < 0)
        return -1;
    struct cluster_path conf = cluster_path(b->d, "", "cluster.conf", "");
    cluster_socket_address(b->d, f->name, "status", status);
    const char *tls = b->d->conf.tls[0] ? "required" : "off";
    const char *argv[ARGUMENTS_MAX] = {program,  "--config", conf.s,     "--volume", f->volume,
                                       "--name", f->name,    "--listen", f->listen,  "--status",
                                       status,   "--tls",    tls};
    return start_component(b, f->name, argv, why);
}

/*
 * Formats into a temporary directory, which end_format renames. An existing data directory is
 * therefore complete.
 */
static int begin_format(struct bring_up *b, const struct replica_config *r, struct started *ret,
                        struct why *why)
{
    char program[PATH_MAX], cluster[37], identity[37], wal[24], extent[24], shards[12];
    struct cluster_path new = cluster_path(b->d, "data", r->name, ".new"),
                        log = cluster_path(b->d, "logs", r->name, ".log");
    if (find_program(b->a->bin_dir, "qbd-replica", program, why) < 0)
        return -1;
    int err = file_remove_tree(new.s);
    if (err)
        return because(why, "cannot remove %s: %s", new.s, strerror(-err));
    /* A wiped mount point is formatted in place. */
    if (access(cluster_path(b->d, "data", r->name, "").s, F_OK) == 0)
        new = cluster_path(b->d, "data", r->name, "");
    snprintf(wal, sizeof wal, "%" PRIu64, b->d->wal_size_bytes);
    snprintf(extent, sizeof extent, "%" PRIu64, b->d->extent_size_bytes);
    snprintf(shards, sizeof shards, "%" PRIu32, b->d->threads);
    const char *argv[] = {program,
                          "format",
                          "--dir",
                          new.s,
                          "--cluster",
                          uuid_format(&b->d->conf.id, cluster),
                          "--identity",
                          uuid_format(&r->identity, identity),
                          "--name",
                          r->name,
                          "--wal-size",
                          wal,
                          "--extent-size",
                          extent,
                          "--shards",
                          shards,
                          NULL};
    struct process_start s = {
        .cwd = b->d->dir, .log = log.s, .discard_stdout = true, .argv = (char *const *)argv};
    /*
     * Otherwise the child could still write to the directory when an interrupted command is
     * repeated.
     */
    s.dies_with_us = true;
    snprintf(ret->name, sizeof ret->name, "%s", r->name);
    ret->log_start = process_log_size(log.s);
    ret->pid = process_start(&s, why);
    return ret->pid < 0 ? -1 : 0;
}

static int end_format(struct bring_up *b, const struct started *format, struct why *why)
{
    const char *name = format->name;
    int status;
    if (!process_reap(format->pid, b->a->timeout_ms, &status)) {
        kill(format->pid, SIGKILL);
        process_reap(format->pid, DISCARD_TIMEOUT_MS, &status);
        return because(why, "formatting %s timed out after %" PRIu32 " s; use a larger --timeout",
                       name, b->a->timeout_ms / 1000);
    }
    if (status != 0)
        return died(b, format, status, why);
    process_print_warnings(cluster_path(b->d, "logs", name, ".log").s, format->log_start);
    struct cluster_path new = cluster_path(b->d, "data", name, ".new"),
                        data = cluster_path(b->d, "data", name, "");
    if (access(new.s, F_OK) == 0 && rename(new.s, data.s) < 0)
        return because(why, "cannot rename %s: %s", new.s, strerror(errno));
    struct cluster_path wiped = cluster_path(b->d, "data", name, ".wiped");
    int err = file_remove_tree(wiped.s);
    if (err)
        return because(why, "cannot remove %s: %s", wiped.s, strerror(-err));
    err = file_sync_dir(cluster_path(b->d, "data", "", "").s);
    return err ? because(why, "cannot sync %s/data: %s", b->d->dir, strerror(-err)) : 0;
}

static bool has_founder(const struct cluster_dir *d, const struct uuid *identity)
{
    for (uint32_t i = 0; i < d->founding.n_voters; i++)
        if (uuid_equal(&d->founding.voter[i], identity))
            return true;
    return false;
}

/*
 * Formats the replicas that have no data. A replica that had data before gets a new identity. Its
 * lost promises were made under the old identity, so no disk may ever answer under it again
 * (docs/internals/protocol.md#known-mistakes-what-looks-right-and-is-wrong, item 18).
 */
static int format_missing(struct bring_up *b, struct replica_config *const replicas[], uint32_t n,
                          struct why *why)
{
    struct cluster_dir *d = b->d;
    bool changed = false;
    struct started format[CONFIG_REPLICAS_MAX] = {0};
    for (uint32_t i = 0; i < n; i++) {
        if (cluster_replica_formatted(d, replicas[i]->name) || !d->created)
            continue;
        bool member = has_founder(d, &replicas[i]->identity);
        random_uuid(&replicas[i]->identity);
        changed = true;
        if (member)
            fprintf(
                stderr,
                "qbd: %s has a new, empty disk, so it is not a member until you run qbd rebuild\n",
                replicas[i]->name);
    }
    if (changed && cluster_dir_save(d, why) < 0)
        return -1;
    int err = 0;
    for (uint32_t i = 0; i < n && !err; i++) {
        if (cluster_replica_formatted(d, replicas[i]->name))
            continue;
        err = begin_format(b, replicas[i], &format[i], why);
    }
    for (uint32_t i = 0; i < n; i++) {
        struct why ignored;
        if (format[i].pid > 0 && end_format(b, &format[i], err ? &ignored : why) < 0)
            err = -1;
    }
    return err;
}

/* Appends the last error of a component, if this command started it. Returns -1. */
static int quote_error(const struct bring_up *b, const char *name, struct why *why)
{
    for (uint32_t i = 0; i < b->n; i++)
        if (strcmp(b->started[i].name, name) == 0)
            return process_quote_error(cluster_path(b->d, "logs", name, ".log").s,
                                       b->started[i].log_start, why);
    return -1;
}

/* A replica that has failed stays up to report the reason. Takes the reference to `status`. */
static int check_not_failed(const struct bring_up *b, const char *name, json_t *status,
                            struct why *why)
{
    const char *state = json_string_value(json_object_get(status, "state")),
               *reason = json_string_value(json_object_get(status, "reason"));
    int err = 0;
    if (state && reason && strcmp(state, "failed") == 0)
        err = because(why, "%s has failed and runs only to report an error: %s (log: %s)", name,
                      reason, cluster_path(b->d, "logs", name, ".log").s);
    json_decref(status);
    return err;
}

static int wait_component(struct bring_up *b, const char *name, const char *address,
                          const struct uuid *identity, struct why *why)
{
    struct why last = {""};
    for (;;) {
        json_t *status =
            client_status(address, &b->d->conf.id, identity, 0, PROBE_TIMEOUT_MS, &last);
        if (status)
            return check_not_failed(b, name, status, why);
        if (check_alive(b, name, why) < 0)
            return -1;
        if (now_ms() > b->until_ms)
            break;
        sleep_ms(POLL_MS);
    }
    because(why, "%s did not answer within %" PRIu32 " s: %s", name, b->a->timeout_ms / 1000,
            last.text);
    quote_error(b, name, why);
    /* If the cluster was never created, the caller stops its daemons. */
    return b->d->created ? why_append(why, "it keeps running and may still become ready") : -1;
}

static int wait_replica(struct bring_up *b, const struct replica_config *r, struct why *why)
{
    return wait_component(b, r->name, r->address, &r->identity, why);
}

static int wait_frontend(struct bring_up *b, const struct local_frontend *f, struct why *why)
{
    static const struct uuid any;
    char status[CONFIG_ADDRESS_MAX];
    cluster_socket_address(b->d, f->name, "status", status);
    return wait_component(b, f->name, status, &any, why);
}

/*
 * Creates the volume's group on every founding member. The request is idempotent, so an interrupted
 * creation can be repeated.
 */
static int create_group(struct bring_up *b, struct why *why)
{
    struct cluster_dir *d = b->d;
    const struct volume_config *v = &d->conf.volumes[0];
    for (uint32_t i = 0; i < v->n_replicas; i++) {
        const struct replica_config *r = &d->conf.replicas[v->replica[i]];
        struct why reason;
        struct client c;
        if (client_open(&c, r->address, &d->conf.id, &r->identity, b->a->timeout_ms, &reason) < 0)
            return because(why, "cannot create %s on %s: %s", v->name, r->name, reason.text);
        struct msg m = {.type = MSG_CREATE, .cookie = 1, .group = v->group, .target = r->identity},
                   answer;
        m.u.create.size_blocks = v->size_bytes / BLOCK_SIZE;
        m.u.create.membership = d->founding;
        int err = client_call(&c, &m, MSG_CREATED, &answer, &reason);
        client_close(&c);
        if (err) {
            because(why, "cannot create %s on %s: %s", v->name, r->name, reason.text);
            return quote_error(b, r->name, why);
        }
        if (answer.u.created.error)
            return because(why, "cannot create %s on %s: %s", v->name, r->name,
                           strerror(abs(answer.u.created.error)));
    }
    d->created = true;
    return cluster_dir_save(d, why);
}

static int wait_serving(struct bring_up *b, const char *volume, const struct local_frontend **ret,
                        struct why *why)
{
    struct why last = {"no front end is configured for it"};
    for (;;) {
        for (uint32_t i = 0; i < b->d->n_frontends; i++) {
            const struct local_frontend *f = &b->d->frontends[i];
            if (strcmp(f->volume, volume) != 0)
                continue;
            if (nbd_probe(f->listen, volume, PROBE_TIMEOUT_MS, &last) == 0) {
                *ret = f;
                return 0;
            }
        }
        if (check_alive(b, NULL, why) < 0)
            return -1;
        if (now_ms() > b->until_ms)
            return because(why,
                           "%s did not become available within %" PRIu32
                           " s: %s; the daemons keep running, so it may still become available. It "
                           "is safe to run the same command again",
                           volume, b->a->timeout_ms / 1000, last.text);
        sleep_ms(POLL_MS);
    }
}

/* Validates the options for a new cluster before anything is created. */
/* Builds the description of a new cluster in memory. With --tls, also creates its credentials. */
static int found_cluster(struct cluster_dir *d, const struct local_args *a, struct why *why)
{
    random_uuid(&d->conf.id);
    d->conf.lease_ms = a->lease_ms;
    d->wal_size_bytes = a->wal_size_bytes;
    d->extent_size_bytes = a->extent_size_bytes;
    d->threads = a->threads;
    struct volume_config *v = &d->conf.volumes[d->conf.n_volumes++];
    snprintf(v->name, sizeof v->name, "%s", a->volume);
    v->group = LOCAL_VOLUME_GROUP;
    v->size_bytes = a->size_bytes;
    for (uint32_t i = 0; i < a->n_replicas; i++) {
        struct replica_config *r;
        if (cluster_add_replica(d, &r, why) < 0)
            return -1;
        v->replica[v->n_replicas++] = i;
        d->founding.voter[d->founding.n_voters++] = r->identity;
    }
    for (uint32_t i = 0; i < a->n_nbdservers; i++) {
        struct local_frontend *f;
        if (cluster_add_frontend(d, a->volume, a->given & GIVEN_TLS, &f, why) < 0)
            return -1;
    }
    return a->given & GIVEN_TLS ? local_tls_found(d, why) : 0;
}

/* Refuses options that differ from the existing cluster, because they cannot change it. */
static int check_same(const struct cluster_dir *d, const struct local_args *a, struct why *why)
{
    const struct volume_config *v = &d->conf.volumes[0];
    if (a->given & GIVEN_TLS && !d->conf.tls[0])
        return because(
            why, "%s already contains a cluster without TLS; omit --tls, or use another --dir",
            d->dir);
    if (a->given & GIVEN_VOLUME && strcmp(a->volume, v->name) != 0)
        return because(
            why,
            "%s already contains a cluster with the volume %s; omit --volume, or use another --dir",
            d->dir, v->name);
    if (a->given & GIVEN_SIZE && a->size_bytes != v->size_bytes)
        return because(why,
                       "%s already contains a cluster whose volume %s has %" PRIu64
                       " bytes; use qbd volume resize to change the size",
                       d->dir, v->name, v->size_bytes);
    if (a->given & GIVEN_REPLICAS && a->n_replicas != d->conf.n_replicas)
        return because(why,
                       "%s already contains a cluster with %" PRIu32
                       " replicas; use qbd local add replica to add one",
                       d->dir, d->conf.n_replicas);
    if (a->given & GIVEN_NBDSERVERS && a->n_nbdservers != d->n_frontends)
        return because(why,
                       "%s already contains a cluster with %" PRIu32
                       " front ends; use qbd local add nbdserver to add one",
                       d->dir, d->n_frontends);
    if (a->given & GIVEN_WAL_SIZE && a->wal_size_bytes != d->wal_size_bytes)
        return because(why,
                       "%s already contains a cluster whose write-ahead logs have %" PRIu64
                       " bytes; omit --wal-size, or use another --dir",
                       d->dir, d->wal_size_bytes);
    if (a->given & GIVEN_EXTENT_SIZE && a->extent_size_bytes != d->extent_size_bytes)
        return because(why,
                       "%s already contains a cluster whose extents have %" PRIu64
                       " bytes; omit --extent-size, or use another --dir",
                       d->dir, d->extent_size_bytes);
    if (a->given & GIVEN_THREADS && a->threads != d->threads)
        return because(why,
                       "%s already contains a cluster whose daemons have %" PRIu32
                       " threads; omit --threads, or use another --dir",
                       d->dir, d->threads);
    return 0;
}

/*
 * Applies a new address or lease duration. This is allowed only while the first front end is
 * stopped.
 */
static int take_changes(struct cluster_dir *d, const struct local_args *a, bool exists,
                        struct why *why)
{
    struct local_frontend *f = &d->frontends[0];
    bool running = cluster_process(d, f->name).state != PROCESS_GONE;
    if (a->given & GIVEN_LISTEN && strcmp(a->listen, f->listen) != 0) {
        if (running)
            return because(why,
                           "%s is running and listens on %s; stop it before you change --listen",
                           f->name, f->listen);
        if (snprintf(f->listen, sizeof f->listen, "%s", a->listen) >= (int)sizeof f->listen)
            return because(why, "--listen %.64s... is too long", a->listen);
        if (nbd_choose_port(f->listen, sizeof f->listen, why) < 0)
            return -1;
        /* Clients check the host name in the front end's certificate. */
        if (d->conf.tls[0] && local_tls_add(d, "frontend", f->name, why) < 0)
            return -1;
        exists = false;
    }
    if (a->given & GIVEN_LEASE && a->lease_ms != d->conf.lease_ms) {
        if (running)
            return because(why,
                           "%s is running with leases of %" PRIu32
                           " ms; stop it before you change --lease-ms",
                           f->name, d->conf.lease_ms);
        d->conf.lease_ms = a->lease_ms;
        exists = false;
    }
    return exists ? 0 : cluster_dir_save(d, why);
}

static int found_replicas(struct bring_up *b, struct why *why)
{
    struct cluster_dir *d = b->d;
    struct replica_config *all[CONFIG_REPLICAS_MAX];
    for (uint32_t i = 0; i < d->conf.n_replicas; i++)
        all[i] = &d->conf.replicas[i];
    if (format_missing(b, all, d->conf.n_replicas, why) < 0)
        return -1;
    for (uint32_t i = 0; i < d->conf.n_replicas; i++)
        if (start_replica(b, all[i], why) < 0)
            return -1;
    for (uint32_t i = 0; i < d->conf.n_replicas; i++)
        if (wait_replica(b, all[i], why) < 0)
            return -1;
    return create_group(b, why);
}

/*
 * Refuses a disk that qbd recover has retired. Such disks could form a majority of the old voters.
 */
static int check_not_retired(const struct cluster_dir *d, const struct replica_config *r,
                             struct why *why)
{
    if (!cluster_replica_formatted(d, r->name) ||
        (access(cluster_retired_path(d, &r->identity).s, F_OK) < 0 && errno == ENOENT))
        return 0;
    because(why,
            "%s was not started, because qbd recover retired its disk. To erase the disk and use "
            "it again, run ",
            r->name);
    advise_command(why, d, "local wipe %s", r->name);
    advise_command(why, d, "local restart %s", r->name);
    advise_command(why, d, "rebuild --add %s", r->name);
    return -1;
}

/* A paused component is left paused, and the user is told. */
static bool needs_start(const struct cluster_dir *d, const char *name)
{
    enum process_state state = cluster_process(d, name).state;
    if (state == PROCESS_PAUSED)
        fprintf(stderr, "qbd: %s is paused: run `qbd local resume %s --dir %s`\n", name, name,
                shell_word(d->dir).s);
    return state == PROCESS_GONE;
}

/*
 * Starts the stopped replicas, and continues if a replica fails to start. Returns 0, or -1 with the
 * first failure.
 */
static int start_replicas(struct bring_up *b, struct why *why)
{
    struct cluster_dir *d = b->d;
    struct why cause;
    bool begun[CONFIG_REPLICAS_MAX] = {false};
    int err = 0;
    for (uint32_t i = 0; i < d->conf.n_replicas; i++) {
        struct replica_config *r = &d->conf.replicas[i];
        if (!needs_start(d, r->name))
            continue;
        if (check_not_retired(d, r, &cause) < 0) {
            fprintf(stderr, "qbd: %s\n", cause.text);
            continue;
        }
        begun[i] = format_missing(b, &r, 1, &cause) == 0 && start_replica(b, r, &cause) == 0;
        if (!begun[i] && !err)
            err = because(why, "%s", cause.text);
    }
    for (uint32_t i = 0; i < d->conf.n_replicas; i++)
        if (begun[i] && wait_replica(b, &d->conf.replicas[i], &cause) < 0 && !err)
            err = because(why, "%s", cause.text);
    return err;
}

static int start_frontends(struct bring_up *b, struct why *why)
{
    struct cluster_dir *d = b->d;
    for (uint32_t i = 0; i < d->n_frontends; i++)
        if (needs_start(d, d->frontends[i].name) && start_frontend(b, &d->frontends[i], why) < 0)
            return -1;
    return 0;
}

/* Keeps DIR/data itself, because a disk may be mounted there. */
static int remove_data(const struct cluster_dir *d)
{
    static const char *const suffix[] = {".new", ".wiped", ""};
    int err = 0;
    for (uint32_t i = 0; i < d->conf.n_replicas; i++)
        for (size_t k = 0; k < ARRAY_LEN(suffix) && !err; k++)
            err = file_remove_tree(cluster_path(d, "data", d->conf.replicas[i].name, suffix[k]).s);
    return err;
}

/*
 * Removes a cluster whose volume was never created, and which therefore has no user data. Kills the
 * replicas and keeps only the logs, which explain the failure. local.json is removed after the
 * data, so that an interrupted removal is repeated.
 */
static int discard(struct cluster_dir *d, struct why *why)
{
    for (uint32_t i = 0; i < d->n_frontends; i++)
        if (cluster_process(d, d->frontends[i].name).state != PROCESS_GONE)
            return because(why, "%s is running, although %s was never created; stop it first",
                           d->frontends[i].name, d->conf.volumes[0].name);
    for (uint32_t i = 0; i < d->conf.n_replicas; i++) {
        struct process p = cluster_process(d, d->conf.replicas[i].name);
        int e = process_signal(&p, SIGKILL);
        if (e && e != -ESRCH)
            return because(why, "cannot kill %s (pid %d) of an interrupted start: %s",
                           d->conf.replicas[i].name, (int)p.pid, strerror(-e));
        if (!process_wait_gone(&p, DISCARD_TIMEOUT_MS))
            return because(why, "cannot stop %s (pid %d), which an interrupted start left running",
                           d->conf.replicas[i].name, (int)p.pid);
    }
    int err = remove_data(d);
    if (!err)
        err = file_remove_tree(cluster_path(d, "pki", "", "").s);
    if (!err && unlink(cluster_path(d, "", "local.json", "").s) < 0 && errno != ENOENT)
        err = -errno;
    if (!err && unlink(cluster_path(d, "", "cluster.conf", "").s) < 0 && errno != ENOENT)
        err = -errno;
    if (err)
        return because(why, "cannot remove the files that an interrupted start left in %s: %s",
                       d->dir, strerror(-err));
    cluster_dir_unlink_run(d);
    return 0;
}

/* Takes the options of an interrupted first start as defaults for this start. */
static void take_over(struct local_args *a, const struct cluster_dir *d)
{
    const struct volume_config *v = &d->conf.volumes[0];
    if (!(a->given & GIVEN_VOLUME))
        a->volume = v->name;
    if (!(a->given & GIVEN_SIZE))
        a->size_bytes = v->size_bytes;
    if (!(a->given & GIVEN_REPLICAS))
        a->n_replicas = v->n_replicas;
    if (!(a->given & GIVEN_NBDSERVERS))
        a->n_nbdservers = d->n_frontends;
    if (!(a->given & GIVEN_WAL_SIZE))
        a->wal_size_bytes = d->wal_size_bytes;
    if (!(a->given & GIVEN_EXTENT_SIZE))
        a->extent_size_bytes = d->extent_size_bytes;
    if (!(a->given & GIVEN_THREADS))
        a->threads = d->threads;
    if (!(a->given & GIVEN_LEASE))
        a->lease_ms = d->conf.lease_ms;
    char usual[CONFIG_ADDRESS_MAX];
    cluster_socket_address(d, d->frontends[0].name, "nbd", usual);
    if (!(a->given & GIVEN_LISTEN) && strcmp(d->frontends[0].listen, usual) != 0) {
        a->listen = d->frontends[0].listen;
        a->given |= GIVEN_LISTEN;
    }
    if (d->conf.tls[0])
        a->given |= GIVEN_TLS;
}

/*
 * Loads the existing cluster. Sets up a new cluster if there is none, or if its volume was never
 * created.
 */
static int load_or_found(struct cluster_dir *d, bool exists, const struct local_args *a,
                         struct why *why)
{
    static struct cluster_dir old;
    struct local_args args = *a;
    if (exists) {
        if (cluster_dir_load(d, why) < 0 || cluster_check_processes(d, why) < 0)
            return -1;
        if (d->created)
            return check_same(d, a, why) < 0 || cluster_check_data(d, why) < 0 ||
                           cluster_dir_prepare(d, why) < 0
                       ? -1
                       : take_changes(d, a, true, why);
        old = *d;
        take_over(&args, &old);
        if (discard(d, why) < 0)
            return -1;
        memset(d, 0, sizeof *d);
        memcpy(d->dir, old.dir, sizeof d->dir);
        if (cluster_dir_prepare(d, why) < 0)
            return -1;
    }
    if (found_cluster(d, &args, why) < 0)
        return -1;
    int err = take_changes(d, &args, false, why);
    struct why cleanup;
    if (err && discard(d, &cleanup) < 0)
        why_append(why, "%s", cleanup.text);
    return err;
}

int local_start(struct cluster_dir *d, bool exists, const struct local_args *a, struct why *why)
{
    struct bring_up b = {.d = d, .a = a, .until_ms = now_ms() + a->timeout_ms};
    char program[PATH_MAX];
    if (find_program(a->bin_dir, "qbd-replica", program, why) < 0 ||
        find_program(a->bin_dir, "qbd-nbdserver", program, why) < 0)
        return -1;
    outcome_if_interrupted("daemons that were started keep running. Run the same command again to "
                           "finish, or use qbd local stop");
    if (!exists && (cluster_dir_check_vacant(d, why) < 0 || cluster_dir_prepare(d, why) < 0))
        return -1;
    int lock = cluster_dir_lock(d, why);
    if (lock < 0)
        return -1;
    /* Another start may have created the cluster while this one waited for the lock. */
    exists = exists || access(cluster_path(d, "", "local.json", "").s, F_OK) == 0;
    int err = load_or_found(d, exists, a, why);
    struct why cleanup, trouble = {""};
    if (!err && d->created && start_replicas(&b, &trouble) < 0) {
        /* The other replicas may serve without the failed one. */
        b.until_ms = now_ms() + a->timeout_ms;
    } else if (!err && !d->created) {
        err = found_replicas(&b, why);
        if (err)
            why_append(why, "%s",
                       discard(d, &cleanup) < 0 ? cleanup.text : "the cluster was not created");
    }
    if (!err)
        err = start_frontends(&b, why);
    /* The rest only waits, so other commands may kill and restart components meanwhile. */
    close(lock);
    const struct local_frontend *f = NULL;
    const char *volume = d->conf.volumes[0].name;
    if (err || wait_serving(&b, volume, &f, why) < 0) {
        struct why consequence = *why;
        return trouble.text[0] ? because(why, "%s; %s", trouble.text, consequence.text) : -1;
    }
    char uri[LOCAL_URI_MAX];
    struct cluster_path client;
    nbd_uri(f->listen, volume, local_tls_client(d, &client), uri, sizeof uri);
    printf("ready %s\n", uri);
    return trouble.text[0]
               ? because(why, "%s is available, but not all of its replicas have started: %s",
                         volume, trouble.text)
               : 0;
}

int local_restart(struct cluster_dir *d, const struct local_args *a, struct why *why)
{
    struct bring_up b = {.d = d, .a = a, .until_ms = now_ms() + a->timeout_ms};
    struct replica_config *r = (struct replica_config *)config_find_replica(&d->conf, a->name);
    struct local_frontend *f = cluster_find_frontend(d, a->name);
    if (!r && !f)
        return because(why, "there is no component %s in %s; qbd local status lists the components",
                       a->name, d->dir);
    if (!d->created)
        return because(why, "the cluster in %s was never created; run qbd local start first",
                       d->dir);
    struct process p = cluster_process(d, a->name);
    if (p.state != PROCESS_GONE)
        return because(why, "%s is already running (pid %d)", a->name, (int)p.pid);
    if ((r && (check_not_retired(d, r, why) < 0 || cluster_check_data(d, why) < 0)) ||
        cluster_dir_prepare(d, why) < 0)
        return -1;
    outcome_if_interrupted("%s may have been started. It is safe to run the same command again",
                           a->name);
    if (f)
        return start_frontend(&b, f, why) < 0 ? -1 : wait_frontend(&b, f, why);
    return format_missing(&b, &r, 1, why) < 0 || start_replica(&b, r, why) < 0
               ? -1
               : wait_replica(&b, r, why);
}

/* Takes the component that was added last out of the configuration again, and appends the outcome
 * to `why`. Returns -1. */
static int undo_add(struct cluster_dir *d, bool is_replica, const char *name, struct why *why)
{
    struct why failure;
    if (is_replica)
        d->conf.n_replicas--;
    else
        d->n_frontends--;
    if (cluster_dir_save(d, &failure) < 0)
        return why_append(why,
                          "%s may remain in the configuration (%s); check qbd local status before "
                          "you add it again",
                          name, failure.text);
    return why_append(why, "%s was not added", name);
}

int local_add(struct cluster_dir *d, const struct local_args *a, struct why *why)
{
    struct bring_up b = {.d = d, .a = a, .until_ms = now_ms() + a->timeout_ms};
    struct replica_config *r = NULL;
    struct local_frontend *f = NULL;
    int err;
    if (!d->created)
        return because(why, "the cluster in %s was never created; run qbd local start first",
                       d->dir);
    if (strcmp(a->name, "replica") == 0)
        err = cluster_check_data(d, why) < 0 ? -1 : cluster_add_replica(d, &r, why);
    else
        err = cluster_add_frontend(d, d->conf.volumes[0].name, d->conf.tls[0], &f, why);
    if (err || cluster_dir_prepare(d, why) < 0)
        return -1;
    const char *name = r ? r->name : f->name;
    if (d->conf.tls[0] && local_tls_add(d, r ? "replica" : "frontend", name, why) < 0)
        return why_append(why, "%s was not added", name);
    struct why advice;
    because(&advice,
            "another qbd local add would add one more. If it is not running, start it with: qbd "
            "local restart %s --dir %s",
            name, shell_word(d->dir).s);
    outcome_if_interrupted("%s may have been added (qbd local status shows it), and then %s", name,
                           advice.text);
    if (cluster_dir_save(d, why) < 0 || (r && format_missing(&b, &r, 1, why) < 0))
        return undo_add(d, r != NULL, name, why);
    if (r)
        err = start_replica(&b, r, why) < 0 ? -1 : wait_replica(&b, r, why);
    else
        err = start_frontend(&b, f, why) < 0 ? -1 : wait_frontend(&b, f, why);
    if (err)
        return why_append(why, "%s was added, so %s", name, advice.text);
    printf("%s\n", name);
    return 0;
}

bool local_uri(struct cluster_dir *d, const char *volume, char *buf, size_t cap)
{
    const struct local_frontend *found = NULL;
    for (uint32_t i = 0; i < d->n_frontends; i++) {
        const struct local_frontend *f = &d->frontends[i];
        struct why ignored;
        if (strcmp(f->volume, volume) != 0)
            continue;
        if (!found)
            found = f;
        if (d->n_frontends > 1 && cluster_process(d, f->name).state == PROCESS_RUNNING &&
            nbd_probe(f->listen, volume, PROBE_TIMEOUT_MS, &ignored) == 0) {
            found = f;
            break;
        }
    }
    struct cluster_path client;
    if (found)
        nbd_uri(found->listen, volume, local_tls_client(d, &client), buf, cap);
    return found;
}
