/* SPDX-License-Identifier: Apache-2.0 */
/* See launch.h. */
#include "tools/qbd/local/launch.h"

#include <errno.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>

#include "base/daemon/node_dir.h"
#include "base/util/json.h"
#include "base/util/log.h"

static struct local_path log_of(const struct launch *l, const struct local_component *c)
{
    return local_path(l->d, "logs", c->node.name, ".log");
}

/* ---- disks ---- */

/*
 * Formats into a temporary directory, which end_format renames. An existing data directory is
 * therefore complete. The disk always gets a new identity. The promises of a lost disk were made
 * under the old one, so no disk may ever answer under it again
 * (docs/internals/protocol.md#known-mistakes-what-looks-right-and-is-wrong, item 18).
 */
static int begin_format(struct launch *l, struct local_component *c, struct launch_child *ret,
                        struct why *why)
{
    const struct local_shape *shape = &l->d->shape;
    char program[PATH_MAX], cluster[37], identity[37], wal[48], extent[48], shards[48], limit[48];
    char *name = c->node.name;
    struct local_path new = local_path(l->d, "data", name, ".new"), log = log_of(l, c);
    if (find_program(l->a->bin_dir, "qbd-replica", program, why) < 0)
        return -1;
    int err = file_remove_tree(new.s);
    if (err)
        return because(why, "cannot remove %s: %s", new.s, strerror(-err));
    /* A wiped mount point is formatted in place. */
    if (access(local_path(l->d, "data", name, "").s, F_OK) == 0)
        new = local_path(l->d, "data", name, "");
    random_uuid(&c->node.identity);
    uuid_format(&c->node.identity, identity);
    uuid_format(book_cluster(l->d->cluster.book), cluster);
    snprintf(wal, sizeof wal, "--wal-size=%" PRIu64, shape->wal_size_bytes);
    snprintf(extent, sizeof extent, "--extent-size=%" PRIu64, shape->extent_size_bytes);
    snprintf(shards, sizeof shards, "--shards=%" PRIu64, shape->threads);
    snprintf(limit, sizeof limit, "--capacity=%" PRIu64, shape->capacity_bytes);
    const char *argv[] = {program, "format",     "--dir",  new.s,    "--cluster",
                          cluster, "--identity", identity, "--name", name,
                          wal,     extent,       shards,   limit,    NULL};
    struct process_start s = {
        .cwd = l->d->dir, .log = log.s, .discard_stdout = true, .argv = (char *const *)argv};
    /* Otherwise the child could still write when an interrupted command is repeated. */
    s.dies_with_us = true;
    ret->log_start = process_log_size(log.s);
    ret->pid = process_start(&s, why);
    return ret->pid < 0 ? -1 : 0;
}

static int publish_disk(struct local_dir *d, const struct node *disk, struct why *why)
{
    struct node former;
    if (book_find_name(d->cluster.book, disk->name, &former))
        fprintf(stderr,
                "qbd: %s has a new, empty disk. To restore the copies of the old disk at once, run "
                "`qbd rebuild --lost %s%s`\n",
                disk->name, disk->name, d->cluster.option);
    book_publish(d->cluster.book, disk);
    return d->created && book_save(d->dir, d->cluster.book, why->text) < 0 ? -1 : 0;
}

static int end_format(struct launch *l, const struct local_component *c,
                      const struct launch_child *format, struct why *why)
{
    const char *name = c->node.name;
    int status;
    if (!process_reap(format->pid, l->a->timeout_ms, &status)) {
        kill(format->pid, SIGKILL);
        process_reap(format->pid, LAUNCH_KILL_TIMEOUT_MS, &status);
        return because(why, "formatting %s timed out after %" PRIu32 " s; use a larger --timeout",
                       name, l->a->timeout_ms / 1000);
    }
    if (status != 0)
        return process_explain_exit(name, status, log_of(l, c).s, format->log_start, why);
    process_print_warnings(log_of(l, c).s, format->log_start);
    struct local_path new = local_path(l->d, "data", name, ".new"),
                      data = local_path(l->d, "data", name, ""),
                      wiped = local_path(l->d, "data", name, ".wiped");
    /* The state directory names the former disk. launch_start() writes it again. */
    unlink(local_path(l->d, "nodes", name, "/node.json").s);
    if (access(new.s, F_OK) == 0 && rename(new.s, data.s) < 0)
        return because(why, "cannot rename %s: %s", new.s, strerror(errno));
    int err = file_remove_tree(wiped.s);
    if (err)
        return because(why, "cannot remove %s: %s", wiped.s, strerror(-err));
    err = file_sync_dir(local_path(l->d, "data", "", "").s);
    if (err)
        return because(why, "cannot sync %s/data: %s", l->d->dir, strerror(-err));
    return publish_disk(l->d, &c->node, why);
}

int launch_format(struct launch *l, struct local_component *first, uint32_t n, struct why *why)
{
    struct launch_child format[LOCAL_COMPONENTS_MAX] = {0};
    struct why ignored;
    int err = 0;
    for (uint32_t i = 0; i < n && !err; i++)
        if (first[i].kind == &local_replica && !local_replica_formatted(l->d, first[i].node.name))
            err = begin_format(l, &first[i], &format[i], why);
    for (uint32_t i = 0; i < n; i++)
        if (format[i].pid > 0 && end_format(l, &first[i], &format[i], err ? &ignored : why) < 0)
            err = -1;
    return err;
}

/* ---- daemons ---- */

int launch_start(struct launch *l, struct local_component *c, struct why *why)
{
    char name[NAME_MAX_BYTES], program[PATH_MAX];
    struct local_path state = local_path(l->d, "nodes", c->node.name, ""), log = log_of(l, c),
                      pid_file = local_path(l->d, "run", c->node.name, ".pid");
    snprintf(name, sizeof name, "qbd-%s", c->kind->name);
    if (find_program(l->a->bin_dir, name, program, why) < 0 || local_ensure_state(l->d, c, why) < 0)
        return -1;
    const char *argv[7] = {program, "--state", state.s}, **next = argv + 3;
    if (l->a->given & GIVEN_NO_POLLING && c->kind != &local_manager)
        *next++ = "--no-polling";
    if (l->a->log_level) {
        next[0] = "--log-level";
        next[1] = l->a->log_level;
    }
    struct process_start s = {
        .cwd = l->d->dir, .log = log.s, .pid_file = pid_file.s, .argv = (char *const *)argv};
    struct launch_child child = {.log_start = process_log_size(log.s)};
    child.pid = process_start(&s, why);
    if (child.pid < 0)
        return -1;
    l->daemon[c - l->d->component] = child;
    return 0;
}

static int check_alive(struct launch *l, const struct local_component *c, struct why *why)
{
    struct launch_child *child = &l->daemon[c - l->d->component];
    int status;
    if (!child->pid || !process_reap(child->pid, 0, &status))
        return 0;
    child->pid = 0;
    return process_explain_exit(c->node.name, status, log_of(l, c).s, child->log_start, why);
}

int launch_check_alive(struct launch *l, struct why *why)
{
    local_for_each(c, l->d)
        if (check_alive(l, c, why) < 0)
            return -1;
    return 0;
}

/* A replica that has failed stays up to report the reason. Takes the reference to `status`. */
static int check_not_failed(const struct launch *l, const struct local_component *c, json_t *status,
                            struct why *why)
{
    const char *reason = json_text_or(status, "reason", NULL);
    int err = 0;
    if (reason && strcmp(json_text_or(status, "state", ""), "failed") == 0)
        err = because(why, "%s has failed and runs only to report an error: %s (log: %s)",
                      c->node.name, reason, log_of(l, c).s);
    json_decref(status);
    return err;
}

int launch_wait(struct launch *l, const struct local_component *c, struct why *why)
{
    const struct launch_child *child = &l->daemon[c - l->d->component];
    struct why last = {""};
    if (!child->pid)
        return 0;
    for (;;) {
        json_t *status = local_ask(l->d, c, &last);
        if (status)
            return check_not_failed(l, c, status, why);
        if (check_alive(l, c, why) < 0)
            return -1;
        if (now_ms() > l->until_ms)
            break;
        sleep_ms(LAUNCH_POLL_MS);
    }
    because(why, "%s did not answer within %" PRIu32 " s: %s", c->node.name,
            l->a->timeout_ms / 1000, last.text);
    process_quote_error(log_of(l, c).s, child->log_start, why);
    /* If the cluster was never created, the caller stops its daemons. */
    return l->d->created ? why_append(why, "it keeps running and may still become ready") : -1;
}
