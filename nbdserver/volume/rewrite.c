/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The rewrite in a volume's label: a flatten or a rollback (docs/internals/snapshots.md#rewrites).
 *
 * Both copy from a snapshot, the *source*, with ordinary entries. A scan finds the chunks that may
 * need work. A worker takes one such chunk, asks which of its blocks are wanted, reads those from
 * the source and writes them. At the end the holder commits a label without the rewrite.
 *
 * A rollback makes two such passes. The first one, the *check*, writes nothing. It shows that the
 * source is readable, and counts the space that the second pass needs.
 *
 * Invariants:
 * - A rollback writes only under a committed label with ROLLBACK_COPYING.
 * - A rollback ends by itself only if the volume equals the snapshot, or has not changed.
 * - A finished block is no longer wanted. So a rewrite has no durable state besides the label, and
 * can be stopped and begun again at any time.
 * - No entry of a rewrite gets a slot after a label that ends or replaces the rewrite.
 * - A worker waits for memory before it reads. An entry's buffer is less than twice its payload.
 * - Callbacks only record results, and rewrite_pump() acts on them.
 */
#include "nbdserver/volume/control_internal.h"

#include <stdlib.h>

#include "base/proto/rollback_trial.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "nbdserver/volume/read/answer.h"

#define WORKERS_MAX 8u /* Each holds at most one chunk in memory. */
#define SCAN_EXTENTS 256u
/* For this long after a client's request, one worker runs, and only for half of the time. */
#define BESIDE_CLIENTS_NS (200 * NS_PER_MS)
#define PAUSE_MAX_NS (100 * NS_PER_MS)
#define CHUNK_MAP_BLOCKS 2u /* A chunk with new data may need a leaf and a page of its history. */
#define RETRY_NS NS_PER_S
#define MEMORY_RETRY_NS (10 * NS_PER_MS)
/* A chunk, and the replies of three voters that are asked for it. */
#define WORKER_BYTES (4 * (uint64_t)CHUNK_BLOCKS * BLOCK_SIZE)

struct worker {
    struct volume_rewrite *rewrite;
    enum {
        WORKER_IDLE,
        WORKER_DUE,     /* It must try its chunk again. */
        WORKER_ASKING,  /* It asks the volume which blocks are wanted. */
        WORKER_SIZING,  /* For the check: it asks which blocks can be overwritten in place. */
        WORKER_READING, /* It reads the wanted blocks from the source. */
        WORKER_WRITING
    } state;
    bool waits;        /* The request of its state is not done. */
    int error;         /* The result of that request. */
    int last_failure;  /* The reason why the chunk is tried again, or 0. */
    uint64_t begin_ns; /* The earliest time for a next attempt, or the start of the current one. */
    struct block_range chunk;
    uint32_t n_asked; /* `wanted` is known for this many blocks. */
    uint64_t wanted[CHUNK_BLOCKS / 64];
    /* For the check: the blocks whose overwrite takes no space, which is known for n_sized. */
    uint32_t n_sized;
    uint64_t has_place[CHUNK_BLOCKS / 64];
    struct volume_read status;
    struct snapshot_read source;
    struct export_request write;
};

struct scan {
    uint64_t next, end; /* The blocks that no worker has been given. */
    /* The last answer, from extent[i] on, which begins at the block `begin`. */
    struct status_extent extent[SCAN_EXTENTS];
    uint32_t i, n;
    uint64_t begin;
    bool waits;
    int last_failure;
    uint64_t retry_at_ns;
    struct volume_read own;      /* A rollback scans the volume's changes. */
    struct snapshot_read source; /* A flatten scans the base's data. */
};

struct volume_rewrite {
    struct volume *volume;
    bool flattens;
    struct snapshot_reader *source;
    bool checks;                   /* This pass is the check of a rollback. */
    uint64_t need_bytes;           /* The space that the check has counted so far. */
    struct block_range unreadable; /* A chunk that has failed the check, or empty. */
    struct scan scan;
    struct worker worker[WORKERS_MAX];
    uint64_t command_at_ns; /* The earliest time to propose the next label. */
    struct timer timer;
    struct error_filter log_filter;
};

static const char *rewrite_name(const struct volume_rewrite *job)
{
    return job->flattens ? "flattening" : "the rollback";
}

/* Runs the pump at this time, unless it is already due earlier. */
static void wake_at(struct volume_rewrite *job, uint64_t at_ns)
{
    if (!job->timer.heap_index || at_ns < job->timer.at_ns)
        timer_set(job->volume->reactor, &job->timer, at_ns);
}

static void note_failure(struct volume_rewrite *job, int error)
{
    const char *why = error == ENOSPC ? "the replicas have no space; delete snapshots or add disks"
                      : error == ENOENT ? "the snapshot from which it copies no longer exists"
                                        : "blocks cannot be read or written; see qbd status";
    MARK("rewrite: waits after a failure");
    if (error_filter_admits(&job->log_filter, io_now(job->volume->reactor), why))
        log_warning("volume %s: %s waits, because %s", job->volume->env.name, rewrite_name(job),
                    why);
}

/* Asks the volume itself for the status of blocks, or for their changes since the snapshot. */
static void ask_volume(struct volume_rewrite *job, struct volume_read *read, uint64_t block,
                       uint64_t end, bool changes, void (*done)(struct volume_read *, int))
{
    struct read_query q = {.block = block,
                           .nblocks = (uint32_t)min_u64(end - block, UINT32_MAX),
                           .most = SCAN_EXTENTS,
                           .for_rollback = changes};
    volume_read_own_status(job->volume, read, q, done);
}

/* ---- the scan ---- */

static void scan_done(struct volume_rewrite *job, const struct status_extent *extent, uint32_t n,
                      int error)
{
    struct scan *s = &job->scan;
    s->waits = false;
    s->last_failure = error;
    s->begin = s->next;
    s->i = 0;
    s->n = error ? 0 : n;

    if (error) {
        s->retry_at_ns = io_now(job->volume->reactor) + RETRY_NS;
        note_failure(job, error);
    } else {
        memcpy(s->extent, extent, n * sizeof *extent);
    }
}

static void on_volume_scanned(struct volume_read *read, int error)
{
    scan_done(container_of(read, struct volume_rewrite, scan.own), read->part.extent,
              read->part.n_status_extents, error);
}

static void on_base_scanned(struct snapshot_read *read, int error)
{
    struct volume_rewrite *job = read->user;
    scan_done(job, read->contents.extent, read->contents.n_extents, error);
    contents_free(&read->contents);
    volume_wake(job->volume);
}

/* Asks for the status of the blocks that are left to scan. */
static void scan_ask(struct volume_rewrite *job)
{
    struct scan *s = &job->scan;
    s->waits = true;
    if (!job->flattens) {
        ask_volume(job, &s->own, s->next, s->end, true, on_volume_scanned);
        return;
    }

    uint32_t nblocks = (uint32_t)min_u64(s->end - s->next, UINT32_MAX);
    s->source = (struct snapshot_read){
        .contents = contents_new(MSG_BLOCK_STATUS, s->next, nblocks, SCAN_EXTENTS),
        .done = on_base_scanned,
        .user = job};
    snapshot_read_start(job->source, &s->source);
}

/* Moves scan.next to a block that may need work. Returns false if none is known now. */
static bool scan_advance(struct volume_rewrite *job, uint64_t now)
{
    struct scan *s = &job->scan;
    for (; s->i < s->n; s->begin += s->extent[s->i++].nblocks) {
        uint32_t flags = s->extent[s->i].flags;
        uint64_t end = s->begin + s->extent[s->i].nblocks;

        /* A flatten copies the base's data, and a rollback the blocks that have changed. */
        bool needs_work =
            job->flattens ? !(flags & STATUS_EXTENT_ZERO) : flags & STATUS_EXTENT_CHANGED;
        if (end > s->next && needs_work)
            return true;
        s->next = max_u64(s->next, end);
    }

    /* The last answer is used up. */
    if (now < s->retry_at_ns)
        wake_at(job, s->retry_at_ns);
    else if (!s->waits && s->next < s->end)
        scan_ask(job);
    return false;
}

/* ---- workers ---- */

static void worker_done(struct worker *w, int error)
{
    w->waits = false;
    w->error = error;
    w->rewrite->volume->env.pump_again = true;
}

/* A flatten wants the blocks that the clone has never written, and a rollback the changed ones. */
static void on_status(struct volume_read *read, int error)
{
    struct worker *w = container_of(read, struct worker, status);
    uint32_t flag = w->rewrite->flattens ? STATUS_EXTENT_NEVER : STATUS_EXTENT_CHANGED;
    for (uint32_t i = 0; !error && i < read->part.n_status_extents; i++)
        for (uint32_t k = 0; k < read->part.extent[i].nblocks; k++)
            bit_assign(w->wanted, w->n_asked++, read->part.extent[i].flags & flag);
    worker_done(w, error);
}

/* A damaged map is a reason for a rollback, so blocks without a status only count as new data. */
static void on_sized(struct volume_read *read, int error)
{
    struct worker *w = container_of(read, struct worker, status);
    for (uint32_t i = 0; !error && i < read->part.n_status_extents; i++)
        for (uint32_t k = 0; k < read->part.extent[i].nblocks; k++)
            bit_assign(w->has_place, w->n_sized++, read->part.extent[i].flags == 0);
    while (error && w->n_sized < w->chunk.nblocks)
        bit_assign(w->has_place, w->n_sized++, false);
    worker_done(w, 0);
}

static void on_source(struct snapshot_read *read, int error)
{
    struct worker *w = read->user;
    worker_done(w, error);
    volume_wake(w->rewrite->volume);
}

static void on_written(struct export_request *r)
{
    worker_done(r->user, r->error);
}

static void worker_ask(struct worker *w)
{
    w->state = WORKER_ASKING;
    w->waits = true;
    ask_volume(w->rewrite, &w->status, w->chunk.block + w->n_asked,
               w->chunk.block + w->chunk.nblocks, !w->rewrite->flattens, on_status);
}

static void worker_size(struct worker *w)
{
    w->state = WORKER_SIZING;
    w->waits = true;
    ask_volume(w->rewrite, &w->status, w->chunk.block + w->n_sized,
               w->chunk.block + w->chunk.nblocks, false, on_sized);
}

/*
 * Returns a zeroed buffer for the chunk, or NULL. The rewrites of a thread leave half of the arena
 * to the clients. Each rewrite may have one chunk beyond that, so that stuck rewrites do not stop
 * the others.
 */
static struct buf *alloc_chunk(const struct worker *w)
{
    const struct volume_rewrite *job = w->rewrite;
    struct arena *arena = job->volume->reactor->arena;
    size_t bytes = (size_t)w->chunk.nblocks * BLOCK_SIZE;

    bool has_chunk = false;
    for (const struct worker *other = job->worker; other < job->worker + WORKERS_MAX; other++)
        has_chunk |= other->state == WORKER_READING || other->state == WORKER_WRITING;

    uint64_t limit = has_chunk ? arena_limit_bytes(arena) / 2 : arena_limit_bytes(arena);
    struct buf *buf =
        arena_used_bytes(arena) + WORKER_BYTES <= limit ? buf_alloc(arena, bytes) : NULL;
    if (buf)
        memset(buf->data, 0, bytes);
    return buf;
}

static void worker_read(struct worker *w, uint64_t now)
{
    struct buf *buf = alloc_chunk(w);
    if (!buf) {
        MARK("rewrite: waits for memory");
        wake_at(w->rewrite, now + MEMORY_RETRY_NS);
        return;
    }

    w->state = WORKER_READING;
    w->waits = true;
    w->source = (struct snapshot_read){
        .contents = contents_new(MSG_READ, w->chunk.block, w->chunk.nblocks, 0),
        .done = on_source,
        .user = w};
    w->source.contents.buf = buf;

    /* The reader fetches only the missing blocks. */
    memcpy(w->source.contents.missing, w->wanted, sizeof w->wanted);
    snapshot_read_start(w->rewrite->source, &w->source);
}

/* Returns the entry that block i of the chunk needs, or 0. The blocks of a stripe need the same. */
static enum entry_kind needed_entry(const struct worker *w, uint32_t i)
{
    const struct buf *buf = w->source.contents.buf;
    size_t unit = volume_unit_blocks(w->rewrite->volume);
    if (!bit_get(w->wanted, i))
        return 0;
    if (buf && !bytes_are_zero(buf->data + (i - i % unit) * BLOCK_SIZE, unit * BLOCK_SIZE))
        return ENTRY_WRITE;
    return w->rewrite->flattens ? 0 : ENTRY_TRIM; /* Without a base, NEVER reads as zeroes. */
}

/* Writes n blocks of the chunk from block i on. The proposer limits the entries that it retains by
 * their payloads, so a short entry must not keep the whole chunk in memory. */
static void write_blocks(struct worker *w, enum entry_kind kind, uint32_t i, uint32_t n)
{
    struct volume *v = w->rewrite->volume;
    struct buf *buf = kind == ENTRY_WRITE ? w->source.contents.buf : NULL, *copy = NULL;
    uint32_t off = i * BLOCK_SIZE, bytes = n * BLOCK_SIZE;
    if (buf && bytes <= buf->cap / 2) {
        copy = buf_alloc_must(v->reactor->arena, bytes);
        memcpy(copy->data, buf->data + off, bytes);
    }
    volume_write_copy(v, &w->write, (struct block_range){w->chunk.block + i, n}, copy ? copy : buf,
                      copy ? 0 : off, w->rewrite->flattens);
    buf_unref(copy);
}

static void worker_write(struct worker *w)
{
    struct volume *v = w->rewrite->volume;
    /* Several entries must fit into the limit for the bytes in flight. */
    uint64_t most =
        min_u64(v->lead->proposer->params.inflight_bytes / 8 / BLOCK_SIZE, EXPORT_PIECE_BLOCKS);
    uint32_t unit = volume_unit_blocks(v);

    w->state = WORKER_WRITING;
    w->waits = true;
    w->write = (struct export_request){.op = EXPORT_WRITE,
                                       .offset = w->chunk.block * BLOCK_SIZE,
                                       .length = (uint64_t)w->chunk.nblocks * BLOCK_SIZE,
                                       .done = on_written,
                                       .user = w};
    request_begin(v, &w->write);
    request_state(&w->write)->is_rewrite = true;

    /* Each run of blocks that need the same kind of entry becomes one entry of whole units. */
    for (uint32_t i = 0, n; i < w->chunk.nblocks; i += n) {
        enum entry_kind kind = needed_entry(w, i);
        for (n = 1; i + n < w->chunk.nblocks && (n < most || n % unit != 0) &&
                    needed_entry(w, i + n) == kind;)
            n++;
        if (kind != 0)
            write_blocks(w, kind, i, n);
    }

    contents_free(&w->source.contents);
    request_put(v, &w->write);
}

static bool has_clients(const struct volume_rewrite *job, uint64_t now)
{
    return job->flattens && job->volume->client_request_ns != 0 &&
           now < job->volume->client_request_ns + BESIDE_CLIENTS_NS;
}

/* EAGAIN means that a client has written one of the blocks, so fewer are wanted now. */
static void worker_end_attempt(struct worker *w, uint64_t now)
{
    uint64_t pause_ns = has_clients(w->rewrite, now) ? min_u64(now - w->begin_ns, PAUSE_MAX_NS) : 0;

    contents_free(&w->source.contents);
    w->state = w->error ? WORKER_DUE : WORKER_IDLE;
    w->last_failure = w->error == EAGAIN ? 0 : w->error;
    w->error = 0;
    w->begin_ns = now + (w->last_failure ? RETRY_NS : pause_ns);
    w->rewrite->volume->env.pump_again = true;
    if (w->last_failure)
        note_failure(w->rewrite, w->last_failure);
}

/* Ends a chunk of the check, and adds the space that its copy will need. The space that trims
 * return does not count, because they may come last. */
static void worker_check(struct worker *w, uint64_t now)
{
    struct volume_rewrite *job = w->rewrite;
    uint64_t n = 0;
    for (uint32_t i = 0; !w->error && i < w->chunk.nblocks; i++)
        n += needed_entry(w, i) == ENTRY_WRITE && !bit_get(w->has_place, i);
    if (n > 0)
        job->need_bytes += (n + CHUNK_MAP_BLOCKS) * BLOCK_SIZE;

    /* An unreadable chunk fails a first check. The check keeps trying if an earlier rollback has
     * partly restored the volume, or if a job has decided to roll back its whole list. */
    const struct label *label = &job->volume->lead->membership.label;
    bool is_decided = label->closed_by_job && !rollback_trial_is_running(label);
    if (w->error && label->rollback_state == ROLLBACK_CHECKING && !is_decided) {
        job->unreadable = w->chunk;
        w->error = 0;
    }

    worker_end_attempt(w, now);
}

/* Begins an attempt, for the next chunk of the scan or again for a chunk that has failed. */
static void worker_begin(struct worker *w, uint64_t now)
{
    struct volume_rewrite *job = w->rewrite;
    struct scan *s = &job->scan;
    if (now < w->begin_ns) {
        wake_at(job, w->begin_ns);
        return;
    }

    if (w->state == WORKER_IDLE) {
        /* While clients use the volume, only the first worker takes chunks. */
        if ((w != job->worker && has_clients(job, now)) || !scan_advance(job, now))
            return;

        s->next -= s->next % volume_unit_blocks(job->volume); /* The base may not be coded. */
        uint64_t n = min_u64(CHUNK_BLOCKS - s->next % CHUNK_BLOCKS, s->end - s->next);
        w->chunk = (struct block_range){s->next, (uint32_t)n};
        s->next += n;
    }

    w->begin_ns = now;
    w->n_asked = w->n_sized = 0;
    worker_ask(w);
}

/* Takes the next step of a worker that does not wait. A chunk passes through ASKING, SIZING (only
 * in a check), READING and WRITING (not in a check). An error ends the attempt. */
static void worker_step(struct worker *w, uint64_t now)
{
    if (w->state == WORKER_IDLE || w->state == WORKER_DUE)
        worker_begin(w, now);
    else if (w->state == WORKER_READING && w->rewrite->checks)
        worker_check(w, now);
    else if (w->error || w->state == WORKER_WRITING)
        worker_end_attempt(w, now);
    else if (w->state == WORKER_READING)
        worker_write(w);
    else if (w->n_asked < w->chunk.nblocks)
        worker_ask(w);
    else if (w->rewrite->checks && w->n_sized < w->chunk.nblocks)
        worker_size(w);
    else
        worker_read(w, now);
}

/* ---- the rewrite ---- */

static void on_timer(struct timer *t)
{
    volume_wake(container_of(t, struct volume_rewrite, timer)->volume);
}

/* Returns the end of the blocks to copy. A flatten ends with the base's last unit. */
static uint64_t rewrite_end_block(const struct membership *m)
{
    uint64_t base_end = m->label.base.size_blocks;
    base_end += base_end % label_unit_blocks(&m->label);
    return m->label.rewrite == LABEL_REWRITE_FLATTEN ? min_u64(m->size_blocks, base_end)
                                                     : m->size_blocks;
}

static bool is_checking(const struct label *l)
{
    return l->rewrite == LABEL_REWRITE_ROLLBACK && l->rollback_state != ROLLBACK_COPYING;
}

/* Leaves v->rewrite NULL while the source is not known. */
static void rewrite_begin(struct volume *v)
{
    const struct label *label = &v->lead->membership.label;
    struct clone_base source = label->base;
    bool flattens = label->rewrite == LABEL_REWRITE_FLATTEN;

    /* The source of a rollback is one of the volume's own snapshots. */
    if (!flattens) {
        if (!snapshot_table_fetch(v->lead))
            return;
        const struct snapshot_row *row =
            table_find_slot(v->lead->snapshot_table.copy, label->rollback_to);
        if (!row)
            return; /* Only a recovery can lose this snapshot. rewrite_progress() reports it. */
        source = (struct clone_base){v->lead->id, row->ref, row->size_blocks};
    }

    struct volume_rewrite *job = v->rewrite = must_calloc(1, sizeof *job);
    job->volume = v;
    job->flattens = flattens;
    job->source = volume_open_snapshot(v, &source);
    job->checks = is_checking(label);
    v->rollback_blocks = source.size_blocks;

    /* The volume grows to the size of the snapshot only after the check. */
    job->scan.end =
        max_u64(rewrite_end_block(&v->lead->membership), flattens ? 0 : source.size_blocks);

    job->timer.fn = on_timer;
    for (unsigned i = 0; i < WORKERS_MAX; i++)
        job->worker[i].rewrite = job;
    log_info("volume %s: this front end works on %s%s", v->env.name,
             job->checks ? "the check for " : "", rewrite_name(job));
}

void rewrite_stop(struct volume *v)
{
    struct volume_rewrite *job = v->rewrite;
    if (!job)
        return;

    for (struct worker *w = job->worker; w < job->worker + WORKERS_MAX; w++) {
        volume_read_cancel(&w->status);
        snapshot_read_cancel(&w->source);
        contents_free(&w->source.contents);
        if (w->state == WORKER_WRITING && w->waits)
            request_fail(v, &w->write, ESHUTDOWN);
    }

    volume_read_cancel(&job->scan.own);
    snapshot_read_cancel(&job->scan.source);
    contents_free(&job->scan.source.contents);

    snapshot_reader_close(job->source);
    timer_cancel(v->reactor, &job->timer);
    free(job);
    v->rewrite = NULL;
}

static bool has_rewrite(const struct label *l)
{
    return l->rewrite != LABEL_REWRITE_NONE && l->state == LABEL_LIVE;
}

static bool keeps_rewrite(const struct label *from, const struct label *to)
{
    return has_rewrite(to) && to->rewrite == from->rewrite &&
           to->rollback_from == from->rollback_from;
}

/* A write of a replaced rollback would be born above the new rewrite's range, and would stay. */
static bool rewrite_may_run(const struct volume *v)
{
    const struct label *label = &v->lead->membership.label;
    const struct proposer *p = v->lead->proposer;
    if (!has_rewrite(label) || !v->export.attached || v->closing || change_has_evicted(v))
        return false;
    if (!p->has_uncommitted)
        return true;

    /* A label is on its way. It must keep the rewrite, or be the rewrite's own next phase. */
    return keeps_rewrite(label, &p->uncommitted.label) ||
           (v->lead->change.state == CHANGE_PROPOSED && v->change.from_rewrite);
}

/* Returns the first block that may still need work. */
static uint64_t rewrite_position(const struct volume_rewrite *job)
{
    uint64_t block = job->scan.next;
    for (const struct worker *w = job->worker; w < job->worker + WORKERS_MAX; w++)
        if (w->state != WORKER_IDLE)
            block = min_u64(block, w->chunk.block);
    return block;
}

static bool lacks_room(const struct volume_rewrite *job)
{
    uint64_t room_bytes = job->volume->lead->membership.label.rollback_room_bytes;
    return job->checks && room_bytes != 0 && job->need_bytes > room_bytes;
}

/* Clients must not find a partly restored volume unless an operator has canceled the rollback. */
static bool pass_is_over(const struct volume_rewrite *job)
{
    if (lacks_room(job) &&
        job->volume->lead->membership.label.rollback_state == ROLLBACK_RECHECKING)
        return false;
    return job->unreadable.nblocks > 0 || rewrite_position(job) == job->scan.end;
}

/* Writes the outcome of a rollback's check into the next membership. */
static void conclude_check(const struct volume_rewrite *job, struct membership *next)
{
    struct label *l = &next->label;
    if (job->unreadable.nblocks > 0) {
        l->rollback_state = ROLLBACK_UNREADABLE;
        l->rollback_bad_offset = job->unreadable.block * BLOCK_SIZE;
    } else if (lacks_room(job)) {
        l->rollback_state = ROLLBACK_NO_SPACE;
        l->rollback_need_bytes = job->need_bytes;
    } else if (rollback_trial_is_running(l)) {
        /* A trial ends after its check, and only reports the space that it has counted. */
        l->rollback_state = ROLLBACK_CANCELED;
        l->rollback_need_bytes = ROLLBACK_TRIAL_PASSED + job->need_bytes;
        l->rewrite = LABEL_REWRITE_NONE;
        return;
    } else {
        /* The copy may begin. The volume grows if the snapshot is larger. */
        l->rollback_state = ROLLBACK_COPYING;
        next->size_blocks = job->scan.end;
        return;
    }

    MARK("rewrite: a rollback fails its check");
    log_warning("volume %s: the rollback ends without a change, because %s; see qbd volume show",
                job->volume->env.name,
                job->unreadable.nblocks > 0 ? "its snapshot cannot be read"
                                            : "the disks lack room");
    l->rewrite = LABEL_REWRITE_NONE;
}

static void conclude_copy(const struct volume_rewrite *job, struct label *next)
{
    MARK_IF(job->flattens, "rewrite: a flatten ends");
    MARK_IF(!job->flattens, "rewrite: a rollback ends");
    log_info("volume %s: %s has copied all blocks", job->volume->env.name, rewrite_name(job));

    if (job->flattens) {
        next->base = (struct clone_base){0};
    } else {
        next->rollback_state = ROLLBACK_DONE;
        next->left_incomplete = false;
    }
    next->rewrite = LABEL_REWRITE_NONE;
}

void rewrite_pump(struct volume *v)
{
    bool may_run = rewrite_may_run(v);

    /* When the check is over, the copy begins as a new pass. */
    if (!may_run || (v->rewrite && v->rewrite->checks != is_checking(&v->lead->membership.label)))
        rewrite_stop(v);
    if (may_run && !v->rewrite)
        rewrite_begin(v);

    struct volume_rewrite *job = v->rewrite;
    if (!job)
        return;

    uint64_t now = io_now(v->reactor);

    /* The source of a rollback lies on the volume's own members, which may have moved. */
    if (!job->flattens)
        snapshot_reader_hint(job->source, &v->lead->membership);

    for (struct worker *w = job->worker; w < job->worker + WORKERS_MAX; w++)
        if (!w->waits)
            worker_step(w, now);

    /* The next label begins the copy, or ends the rewrite. */
    if (pass_is_over(job) && v->lead->change.state == CHANGE_NONE && now >= job->command_at_ns) {
        struct membership next = v->lead->membership;
        if (job->checks)
            conclude_check(job, &next);
        else
            conclude_copy(job, &next.label);
        job->command_at_ns = now + RETRY_NS;
        change_advance_rewrite(v, &next);
    }
}

void rewrite_progress(const struct volume *v, struct command_reply *reply)
{
    const struct volume_rewrite *job = v->rewrite;
    const struct label *label = &v->lead->membership.label;
    if (!has_rewrite(label))
        return;

    reply->job_total_bytes = rewrite_end_block(&v->lead->membership) * BLOCK_SIZE;
    if (!job) {
        /* A rollback never begins if a recovery has lost its snapshot. */
        if (label->rewrite == LABEL_REWRITE_ROLLBACK &&
            table_version(v->lead->snapshot_table.copy) == label->table_version &&
            !table_find_slot(v->lead->snapshot_table.copy, label->rollback_to))
            reply->job_error = ENOENT;
        return;
    }

    reply->job_total_bytes = job->scan.end * BLOCK_SIZE;
    reply->job_done_bytes = min_u64(rewrite_position(job) * BLOCK_SIZE, reply->job_total_bytes);
    if (!job->flattens) /* Each of the two passes counts as one half. */
        reply->job_done_bytes = (reply->job_done_bytes + !job->checks * reply->job_total_bytes) / 2;

    /* Report the first obstacle that the scan or a worker has. */
    reply->job_error =
        snapshot_read_is_stuck(&job->scan.source) ? ENOTCONN : job->scan.last_failure;
    for (const struct worker *w = job->worker; w < job->worker + WORKERS_MAX && !reply->job_error;
         w++)
        reply->job_error = snapshot_read_is_stuck(&w->source) ? ENOTCONN : w->last_failure;
    if (lacks_room(job) && label->rollback_state == ROLLBACK_RECHECKING)
        reply->job_error = EDQUOT;
}

bool volume_has_own_work(const struct volume *v)
{
    const struct label *l = &v->lead->membership.label;
    bool is_settling = l->unsettled_from != 0 && l->state == LABEL_LIVE;
    bool has_work = has_rewrite(l) || v->shrink.state == SHRINK_TRIMMING || is_settling;

    return v->lead->state.served && has_work;
}
