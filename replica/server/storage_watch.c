/* SPDX-License-Identifier: Apache-2.0 */
/* See storage_watch.h. */
#include "replica/server/storage_watch.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/server/connection.h"
#include "replica/shard/problem.h"

#define MESSAGE_BYTES 640
#define ADVICE_BYTES 1400

/* Returns the advice for a fault. Each text ends with the replacement of the disk, because advise()
 * appends those steps. */
static const char *advice_for_fault(enum dir_fault fault)
{
    switch (fault) {
    case DIR_DELETED:
        return "If a majority of the replicas is up to date, replace the disk instead";
    case DIR_TRUNCATED:
        return "Replace the disk";
    case DIR_MOVED:
    case DIR_REPLACED:
        return "Undo the rename, mount or unmount: the replica then resumes by itself. Do not put "
               "a copy there. If the original is lost, replace the disk";
    default:
        return "Look for the cause in the kernel log. Stop this daemon, repair and mount the file "
               "system, and start the daemon again. If the disk has failed, replace it";
    }
}

static void advise(const struct replica *r, char advice[ADVICE_BYTES])
{
    char rescue[400] = "";
    if (r->storage->finding.fault == DIR_DELETED)
        snprintf(rescue, sizeof rescue,
                 "Do not stop or restart this daemon or its host yet: that destroys the data. To "
                 "rescue the data, run `kill -STOP %d`, copy each deleted file from /proc/%d/fd "
                 "back to its name, run `kill -KILL %d`, and start the daemon again "
                 "(docs/guide/recovery.md, \"Rescue deleted files\"). ",
                 r->pid, r->pid, r->pid);

    snprintf(advice, ADVICE_BYTES,
             "%s%s: " DO_ADD_DISK ", and " DO_REBUILD_DISK " (docs/guide/maintenance.md).", rescue,
             advice_for_fault(r->storage->finding.fault), r->superblock.name);
}

static void describe(const struct replica *r, char message[MESSAGE_BYTES])
{
    static const char *const fault_text[] = {
        [DIR_MOVED] =
            "no longer exists under this name (it was renamed, or its file system was unmounted)",
        [DIR_REPLACED] = "is no longer the directory that this replica opened (it was replaced, or "
                         "a file system was unmounted or mounted there)",
        [DIR_READ_ONLY] = "is on a file system that has become read-only",
        [DIR_FAILED] = "is on a file system that has failed or was shut down: ",
        [DIR_DELETED] = "was deleted or replaced, and its data now exists only in the running "
                        "daemon's open files",
        [DIR_TRUNCATED] = "was truncated, which destroyed data",
    };

    const struct dir_finding *f = &r->storage->finding;
    snprintf(message, MESSAGE_BYTES, "%s%s%s %s%s; the replica does not vote or acknowledge writes",
             r->storage->dir->path, f->name[0] ? "/" : "", f->name, fault_text[f->fault],
             f->err ? strerror(f->err) : "");
}

/* A fault of the directory is found by every shard, and is reported by the first of them alone. */
static bool reports_finding(const struct replica *r)
{
    if (r->storage->finding.fault == DIR_INTACT)
        return false;
    for (unsigned i = 0; r->shards && i < r->shard; i++)
        if (r->shards->storage_fault[i] == r->storage->finding.fault)
            return false;
    return true;
}

void storage_watch_add_problem(const struct replica *r, json_t *problems)
{
    char message[MESSAGE_BYTES], advice[ADVICE_BYTES];
    if (reports_finding(r)) {
        describe(r, message);
        advise(r, advice);
        problem_add(problems, "storage_lost", advice, "%s", message);
    } else if (r->storage->check_err && r->shard == 0) {
        problem_add(problems, "storage_unchecked",
                    "Check the permissions of the data directory, and the daemon's limits of "
                    "memory, threads and open files.",
                    "cannot check that the files in %s still exist: %s", r->storage->dir->path,
                    error_text_thread(r->storage->check_err));
    }
}

static void take_finding(struct replica *r, const struct dir_finding *found)
{
    struct storage_watch *w = r->storage;
    char message[MESSAGE_BYTES], advice[ADVICE_BYTES];

    /* A truncated file may grow to its old size again, but its data does not return. */
    if (w->finding.fault == DIR_TRUNCATED ||
        (found->fault == w->finding.fault && strcmp(found->name, w->finding.name) == 0))
        return;

    w->finding = *found;
    if (r->shards)
        r->shards->storage_fault[r->shard] = found->fault;

    if (reports_finding(r)) {
        describe(r, message);
        advise(r, advice);
        log_error("storage lost: %s. %s", message, remedy_long_commands(advice).s);
    }
}

/* A restart needs the files of all shards, so all of them stop when one file is lost. */
static bool any_shard_has_fault(const struct replica *r)
{
    for (unsigned i = 0; r->shards && i < r->shards->n; i++)
        if (r->shards->storage_fault[i] != DIR_INTACT)
            return true;
    return r->storage->finding.fault != DIR_INTACT;
}

static void update_voting(struct replica *r)
{
    bool lost = any_shard_has_fault(r);
    if (lost == r->storage_lost)
        return;

    r->storage_lost = lost;
    MARK_IF(lost, "replica: its storage is lost");
    MARK_IF(!lost, "replica: its storage is back");

    if (lost)
        connection_close_frontends(r);
    else if (r->shard == 0)
        log_info("the files in %s are back in place: the replica votes again",
                 r->storage->dir->path);
}

static void finish_check(struct replica *r, int err)
{
    struct storage_watch *w = r->storage;
    free(w->check.devs);
    w->check.devs = NULL;
    assert(w->checking);
    w->checking = false;

    /* Ending the operation may complete the close, after which `r` must not be used. */
    bool closing = r->closing;
    replica_end_operation(r);
    if (closing)
        return;

    if (err && err != w->check_err)
        log_warning("cannot check that the files in %s still exist: %s; trying again every second",
                    w->dir->path, error_text_thread(err));
    w->check_err = err;
    w->free_bytes = w->check.free_bytes;

    /* An incomplete check can prove a fault, but not the absence of one. */
    if (!err || w->check.finding.fault > w->finding.fault)
        take_finding(r, &w->check.finding);

    update_voting(r);
    timer_set(r->reactor, &w->timer, io_now(r->reactor) + STORAGE_CHECK_NS);
}

static void on_checked(struct io_op *op)
{
    finish_check(container_of(op, struct storage_watch, check.op)->replica, (int)op->result);
}

static void on_timer(struct timer *t)
{
    struct replica *r = container_of(t, struct storage_watch, timer)->replica;
    struct storage_watch *w = r->storage;
    w->check = (struct dir_check_op){.op.fn = on_checked, .free_bytes = w->free_bytes};
    w->check.devs = store_list_devs(r->store, &w->check.n_devs);

    assert(!w->checking);
    w->checking = true;
    replica_begin_operation(r);
    w->started_ns = io_now(r->reactor);

    int err = dir_check(w->dir, &w->check);
    if (err)
        finish_check(r, err);
}

uint64_t storage_watch_wait_ns(const struct replica *r)
{
    return r->storage->checking ? io_now(r->reactor) - r->storage->started_ns : 0;
}

void storage_watch_init(struct replica *r, struct dir *dir, struct dev *meta)
{
    r->storage = must_calloc(1, sizeof *r->storage);
    *r->storage = (struct storage_watch){
        .replica = r, .dir = dir, .timer.fn = on_timer, .free_bytes = UINT64_MAX};
    r->storage->symptoms = symptoms_new(r, meta);
}

void storage_watch_free(struct replica *r)
{
    free(r->storage->check.devs);
    symptoms_free(r->storage->symptoms);
    free(r->storage);
}

void storage_watch_start(struct replica *r)
{
    /* The first check also measures the free space, which placement needs. */
    timer_set(r->reactor, &r->storage->timer, io_now(r->reactor));
}

void storage_watch_stop(struct replica *r)
{
    timer_cancel(r->reactor, &r->storage->timer);
    symptoms_stop(r->storage->symptoms);
}
