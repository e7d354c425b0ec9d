/* SPDX-License-Identifier: Apache-2.0 */
/* See large.h. */
#include "replica/store/log/large.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"

/* A write of this many slabs is mostly transfer time, so adding more slabs gains nothing. */
#define RUN_FULL_SLABS 8u

/* The slabs of the entries in one batch of the WAL. */
struct large_batch {
    struct list link;
    struct large *large;
    struct list runs;
    unsigned pending; /* The writes in flight, and later the flushes. */
};

/* Adjacent slabs of a batch. They are one write. */
struct large_run {
    struct list link;
    struct large_batch *batch;
    struct io_op op, flush;
    uint64_t place, n_blocks;
    unsigned n_pieces;
    struct iovec iov[RUN_FULL_SLABS];
    struct large_piece {
        struct large_write *write;
        uint32_t first, n; /* A range of the entry's slabs. */
    } piece[RUN_FULL_SLABS];
};

struct large_write {
    struct list link;
    struct large *large;
    struct large_value *value; /* NULL if the entry was cut. */
    struct large_value slabs;  /* A copy, because the value may be freed first. */
    struct entry *e;
    struct wal_write *batch;
    uint64_t token;
    uint32_t pending; /* The number of slabs whose write has not ended. */
    uint32_t failed;  /* One bit for each slab. */
    int err;
};

struct large_read {
    struct list link;
    struct large *large;
    struct slab_pin pin;
    struct entry *e;
    void (*fn)(void *user, int err);
    void *user;
    int err;
    unsigned failures, pending;
    struct read_piece {
        struct io_op op;
        struct iovec iov;
        struct large_read *read;
    } piece[REF_SLABS_MAX];
};

void large_init(struct large *l, struct store_env *env, struct wal *wal, uint64_t wal_bytes,
                struct extents *extents, struct prober *prober,
                void (*on_rewritten)(void *user, const struct entry *e), void *user)
{
    *l = (struct large){.env = env,
                        .wal = wal,
                        .wal_bytes = wal_bytes,
                        .extents = extents,
                        .allocator = extents->allocator,
                        .prober = prober,
                        .on_rewritten = on_rewritten,
                        .user = user};
    list_init(&l->writes);
    list_init(&l->batches);
    list_init(&l->reads);
}

static void write_free(struct large_write *w)
{
    if (w->value)
        w->value->write = NULL;
    list_remove(&w->link);
    entry_unref(w->e);
    free(w);
}

static void slabs_free(struct large_batch *b)
{
    list_for_each_safe(n, &b->runs)
        free(container_of(n, struct large_run, link));
    list_remove(&b->link);
    free(b);
}

static void read_free(struct large_read *r)
{
    allocator_unpin(r->large->allocator, &r->pin);
    list_remove(&r->link);
    entry_unref(r->e);
    free(r);
}

void large_free(struct large *l)
{
    list_for_each_safe(n, &l->writes)
        write_free(container_of(n, struct large_write, link));
    list_for_each_safe(n, &l->batches)
        slabs_free(container_of(n, struct large_batch, link));
    list_for_each_safe(n, &l->reads)
        read_free(container_of(n, struct large_read, link));
    free(l->active.slab);
    free(l->frozen.slab);
}

/* Returns the number of adjacent slabs from slab[0] on, at most n. */
static uint32_t count_adjacent(const struct large *l, const uint32_t *slab, uint32_t n)
{
    uint32_t k = 1;
    while (k < n && extents_adjacent(l->extents, (slab[k - 1] + UINT64_C(1)) * SLAB_BLOCKS - 1,
                                     (uint64_t)slab[k] * SLAB_BLOCKS))
        k++;
    return k;
}

/* Returns the part of the payload that belongs in n slabs from the entry's slab `first` on. */
static struct iovec payload_of(const struct entry *e, uint32_t first, uint32_t n)
{
    uint64_t from = first * SLAB_BLOCKS, end = min_u64(from + n * SLAB_BLOCKS, e->nblocks);
    return (struct iovec){e->payload->data + e->payload_off + from * BLOCK_SIZE,
                          (end - from) * BLOCK_SIZE};
}

/* ---- the owners of slabs ---- */

/* Makes the slabs free when the overlay's active generation has been written back. `broken` has one
 * bit for each slab. A broken slab is retired with the next checkpoint header, and not with the
 * checkpoint header of a running checkpoint. Until the record that replaces the reference is
 * durable, a restart may find the reference and the whole value. */
static void release_with_generation(struct large *l, const struct large_value *v, uint32_t broken)
{
    struct loose_list *list = &l->active;
    list->slab = store_reserve(list->slab, &list->cap, list->n + v->n, sizeof *list->slab);
    for (uint32_t i = 0; i < v->n; i++)
        list->slab[list->n++] = (struct loose_slab){v->slab[i], broken >> i & 1};
    env_note_change(l->env);
}

static struct large_value *value_new(struct large *l, const uint32_t *slab, uint32_t nblocks)
{
    struct large_value *v = must_calloc(1, sizeof *v);
    v->n = format_ref_slabs(nblocks);
    memcpy(v->slab, slab, v->n * sizeof *slab);
    for (uint32_t i = 0; i < v->n; i++)
        allocator_keep(l->allocator, slab[i],
                       (uint32_t)min_u64(nblocks - i * SLAB_BLOCKS, SLAB_BLOCKS), v);
    return v;
}

void large_applied(struct large *l, struct large_value *v)
{
    assert(!v->applied && !v->write);
    v->applied = true;
    release_with_generation(l, v, 0);
}

void large_mark_gone(struct large *l, const struct large_value *v)
{
    for (uint32_t i = 0; i < v->n; i++)
        if (allocator_owner(l->allocator, v->slab[i]) == v)
            allocator_forget(l->allocator, v->slab[i]);
}

void large_forget(struct large *l, struct large_value *v)
{
    large_mark_gone(l, v);

    /* A write in flight still owns the slabs, and releases them when it ends. */
    if (v->write)
        v->write->value = NULL;
    else if (!v->applied && l->env->ready) /* Replay has not made its slabs loose. */
        release_with_generation(l, v, 0);
    free(v);
}

bool large_is_intact(const struct large *l, const struct large_value *v)
{
    for (uint32_t i = 0; i < v->n; i++)
        if (allocator_owner(l->allocator, v->slab[i]) != v)
            return false;
    return true;
}

void large_freeze(struct large *l)
{
    struct loose_list empty = l->frozen;
    assert(empty.n == 0);
    l->frozen = l->active;
    l->active = empty;
}

uint64_t large_release_frozen(struct large *l)
{
    uint64_t retired = 0;
    for (uint32_t i = 0; i < l->frozen.n; i++) {
        const struct loose_slab *s = &l->frozen.slab[i];
        allocator_release_slab(l->allocator, s->slab, s->broken);
        retired += s->broken ? SLAB_BLOCKS : 0;
    }
    l->frozen.n = 0;
    return retired;
}

/* ---- failed writes ---- */

/* Stops reporting records as durable until the value is in the WAL. The value is not appended at
 * once, because its batch must confirm the batch with the reference. Otherwise a restart would
 * treat the first batch as torn, and cut both. An entry that was cut needs no value, but its record
 * still lies among other records. */
static void note_failed_write(struct large *l, struct large_write *w)
{
    MARK_IF(w->value, "large: a slab cannot be written, so the value goes to the WAL");
    MARK_IF(!w->value, "large: a slab cannot be written, and its entry is cut");
    if (l->barrier.from == 0) {
        l->barrier.from = l->env->durable_token + 1; /* This covers the whole batch. */
        l->barrier.bytes = 0;
    }
    l->barrier.n_failed++;
}

/* Returns false if the WAL cannot take the value. The failed writes of one barrier may use a
 * sixteenth of the ring beyond its ordinary room, because the WAL's reserve has that much. */
static bool find_room(struct large *l, const struct large_write *w)
{
    uint64_t bytes = w->value ? entry_payload_bytes(w->e) + WAL_ENTRY_OVERHEAD : 0;
    l->barrier.bytes += minus_u64(bytes, wal_room(l->wal));
    return l->barrier.bytes <= l->wal_bytes / 16;
}

/* Appends the value as a refill, as if the first record had lost its value to rot. */
static void rewrite_to_wal(struct large *l, struct large_write *w)
{
    if (!find_room(l, w)) {
        env_fail(l->env, w->err, "cannot write to an extent file");
        return;
    }

    l->barrier.until = env_next_token(l->env);
    l->barrier.confirming = false;
    l->barrier.n_failed--;

    if (w->value) {
        l->on_rewritten(l->user, w->e);
        assert(!w->value);
        wal_append_entry(l->wal, l->barrier.until, w->e, true);
    } else {
        wal_confirm(l->wal, l->barrier.until);
    }

    release_with_generation(l, &w->slabs, w->failed);
    write_free(w);
}

uint64_t large_on_durable(struct large *l, uint64_t token)
{
    if (l->barrier.from == 0)
        return token;

    /* A failed write is repeated in the WAL once the batch with its reference is durable. */
    list_for_each_safe(n, &l->writes) {
        struct large_write *w = container_of(n, struct large_write, link);
        if (w->err && w->pending == 0 && w->token <= token && !l->env->dead)
            rewrite_to_wal(l, w);
    }

    /* The barrier ends when all values are durable in the WAL, and a later batch confirms them. */
    if (l->barrier.n_failed == 0 && l->barrier.until <= token) {
        if (l->barrier.confirming) {
            l->barrier.from = 0;
            return token;
        }
        /* A second batch confirms the first, because one page may rot. */
        l->barrier.confirming = true;
        l->barrier.until = env_next_token(l->env);
        wal_confirm(l->wal, l->barrier.until);
    }

    return min_u64(token, l->barrier.from - 1);
}

/* ---- writing ---- */

/* Called when all slabs of an entry are written and flushed, or have failed. */
static void end_write(struct large_write *w)
{
    struct large *l = w->large;
    struct wal_write *batch = w->batch;
    env_end_operation(l->env);
    if (l->env->dead)
        return;

    if (w->err) {
        note_failed_write(l, w);
    } else {
        MARK_IF(!w->value, "large: an entry is cut while it is written");
        if (!w->value)
            release_with_generation(l, &w->slabs, 0);
        write_free(w);
    }

    /* The entry's batch has waited for the slabs. */
    if (!l->env->dead)
        wal_release(l->wal, batch);
}

/* Passes the result of a run's write to the entries that have slabs in it. */
static void end_run(const struct large_run *run)
{
    const struct io_op *op = &run->op;
    MARK_IF(op->result < 0 && run->n_pieces > 1, "large: one write fails for several entries");

    for (unsigned i = 0; i < run->n_pieces; i++) {
        const struct large_piece *p = &run->piece[i];
        struct large_write *w = p->write;
        if (op->result < 0) {
            w->err = (int)op->result;
            w->failed |= ((UINT32_C(1) << p->n) - 1) << p->first;
        } else {
            w->large->written_bytes += run->iov[i].iov_len;
        }

        w->pending -= p->n;
        if (w->pending == 0)
            end_write(w);
    }
}

static void end_runs(struct large_batch *b)
{
    list_for_each(n, &b->runs)
        end_run(container_of(n, struct large_run, link));
    slabs_free(b);
}

/* A failed flush may concern any earlier write to the file, and reports it only once. Writing these
 * values to the WAL would therefore not be enough. */
static void on_slabs_flushed(struct io_op *op)
{
    struct large_batch *b = container_of(op, struct large_run, flush)->batch;
    b->large->n_flushing--;
    MARK_IF(op->result < 0, "large: the flush of a batch fails");
    if (op->result < 0)
        env_fail(b->large->env, (int)op->result, "cannot flush an extent file");
    if (--b->pending == 0)
        end_runs(b);
}

static struct dev *dev_of(const struct large_run *run)
{
    return extents_dev(run->batch->large->extents, run->place);
}

/* Returns true if no earlier run of the batch is in the same extent file. */
static bool is_first_in_file(const struct large_run *run)
{
    const struct list *n = run->link.prev;
    while (n != &run->batch->runs && dev_of(container_of(n, struct large_run, link)) != dev_of(run))
        n = n->prev;
    return n == &run->batch->runs;
}

/* Flushes each extent file once in which the batch has slabs. */
static void flush_slabs(struct large_batch *b)
{
    list_for_each(n, &b->runs) {
        struct large_run *run = container_of(n, struct large_run, link);
        if (!is_first_in_file(run))
            continue;

        MARK_IF(b->runs.next != b->runs.prev, "large: one flush serves several writes");
        MARK_IF(b->pending > 0, "large: a batch has slabs in several files");
        b->pending++;
        b->large->n_flushing++;
        run->flush.fn = on_slabs_flushed;
        dev_flush(dev_of(run), &run->flush);
    }
}

/* A flush covers only the writes that have completed, so it follows the batch's last write. */
static void on_run(struct io_op *op)
{
    struct large_batch *b = container_of(op, struct large_run, op)->batch;
    if (--b->pending > 0)
        return;
    if (!b->large->env->dead)
        flush_slabs(b);
    else
        end_runs(b);
}

/* Even a single run has a separate flush. The store survives a failed write but not a failed flush,
 * and the error of an IO_DURABLE write does not say which of the two has failed. */
void large_submit(struct large *l)
{
    struct large_batch *b = l->open;
    if (!b)
        return;

    l->open = NULL;
    list_for_each(n, &b->runs) {
        struct large_run *run = container_of(n, struct large_run, link);
        MARK_IF(run->n_pieces > 1, "large: the slabs of several entries are one write");
        b->pending++;
        dev_write(dev_of(run), run->iov, run->n_pieces, extents_offset(l->extents, run->place),
                  IO_FLUSH_FOLLOWS, &run->op);
    }
}

/* Returns the run of the open batch to which the slabs at this place can be added. That is the last
 * run if the place continues it, and otherwise a new run. */
static struct large_run *run_for(struct large *l, uint64_t place)
{
    struct large_batch *b = l->open;
    if (b) {
        struct large_run *last = container_of(b->runs.prev, struct large_run, link);
        if (last->n_blocks < RUN_FULL_SLABS * SLAB_BLOCKS && last->n_pieces < RUN_FULL_SLABS &&
            extents_adjacent(l->extents, last->place + last->n_blocks - 1, place))
            return last;
    } else {
        b = l->open = must_calloc(1, sizeof *b);
        b->large = l;
        list_init(&b->runs);
        list_push_back(&l->batches, &b->link);
    }

    struct large_run *run = must_calloc(1, sizeof *run);
    *run = (struct large_run){.batch = b, .op.fn = on_run, .place = place};
    list_push_back(&b->runs, &run->link);
    return run;
}

/* Adds n adjacent slabs of the entry to the open batch. */
static void add_piece(struct large *l, struct large_write *w, uint32_t first, uint32_t n)
{
    struct large_run *run = run_for(l, large_place(&w->slabs, first * SLAB_BLOCKS));
    run->iov[run->n_pieces] = payload_of(w->e, first, n);
    run->n_blocks += run->iov[run->n_pieces].iov_len / BLOCK_SIZE;
    run->piece[run->n_pieces++] = (struct large_piece){w, first, n};
}

/* The WAL costs a second transfer of each byte, and slabs cost further flushes for each batch. A
 * load beyond one batch needs further flushes in the WAL too. The peak fades only from batch to
 * batch, because a stream that alternates between the two paths pays both costs. */
bool large_is_cheaper(struct large *l, uint64_t waiting_bytes)
{
    /* The recent peak of the load loses an eighth with each new batch. */
    if (l->load_lsn != wal_head_lsn(l->wal))
        l->load_bytes -= l->load_bytes / 8;
    l->load_lsn = wal_head_lsn(l->wal);
    l->load_bytes = max_u64(l->load_bytes, waiting_bytes);
    bool is_cheaper = l->load_bytes > min_u64(wal_flush_bytes(l->wal), WAL_BATCH_MAX_BYTES);
    MARK_IF(!is_cheaper, "large: the WAL is cheaper");
    l->wal_was_cheaper = !is_cheaper;
    return is_cheaper;
}

struct large_value *large_append(struct large *l, struct entry *e, uint64_t token)
{
    uint32_t slab[REF_SLABS_MAX], n_slabs = format_ref_slabs(e->nblocks);
    assert(e->kind == ENTRY_WRITE && e->nblocks >= SLAB_BLOCKS && !l->env->dead);
    bool is_coded = e->flags & ENTRY_CODED;

    if (!(is_coded ? allocator_take_halves : allocator_take_slabs)(l->allocator, n_slabs, slab))
        return NULL;

    MARK("large: written once");
    MARK_IF(e->nblocks % SLAB_BLOCKS, "large: the last slab is partly used");
    l->taken_blocks += n_slabs * SLAB_BLOCKS;
    struct large_value *v = value_new(l, slab, e->nblocks);
    wal_append_ref(l->wal, token, e, slab, false);

    struct large_write *w = v->write = must_calloc(1, sizeof *w);
    *w = (struct large_write){.large = l,
                              .value = v,
                              .slabs = *v,
                              .e = entry_ref(e),
                              .batch = wal_barrier(l->wal, entry_payload_bytes(e)),
                              .token = token,
                              .pending = n_slabs};
    list_push_back(&l->writes, &w->link);
    env_begin_operation(l->env);

    for (uint32_t i = 0, n; i < n_slabs; i += n) {
        n = count_adjacent(l, slab + i, n_slabs - i);
        add_piece(l, w, i, n);
    }
    return v;
}

/* ---- reading ---- */

static void on_piece(struct io_op *op);

static void submit_read(void *read)
{
    struct large_read *r = read;
    const struct extents *extents = r->large->extents;

    r->err = 0;
    for (uint32_t i = 0, n; i < r->pin.n; i += n) {
        uint64_t place = (uint64_t)r->pin.slab[i] * SLAB_BLOCKS;
        struct read_piece *p = &r->piece[r->pending++];
        n = count_adjacent(r->large, r->pin.slab + i, r->pin.n - i);
        *p = (struct read_piece){.op.fn = on_piece, .iov = payload_of(r->e, i, n), .read = r};
        dev_read(extents_dev(extents, place), &p->iov, 1, extents_offset(extents, place), &p->op);
    }
}

/* Ends the read of a value. A medium error is permanent here, because a disk probe has shown that
 * other pages are readable. Other errors may pass. */
static void end_read(struct large_read *r)
{
    struct store_env *env = r->large->env;
    bool gone = io_is_medium_error(r->err) || (!r->err && entry_verify(r->e) >= 0);
    int err = env->dead ? -EIO : gone ? -ESTALE : r->err;

    void (*fn)(void *user, int err) = r->fn;
    void *user = r->user;
    read_free(r);
    env_end_operation(env);
    env_note_room(env); /* Write-back may be waiting for the pinned slabs. */
    fn(user, err);
}

static void on_piece(struct io_op *op)
{
    struct large_read *r = container_of(op, struct read_piece, op)->read;
    if (op->result < 0)
        r->err = (int)op->result;
    if (--r->pending > 0)
        return;

    r->failures += r->err != 0;

    /* The first error may be transient. After a second medium error, a disk probe shows whether the
     * whole disk has failed, and then a last read follows. */
    if (r->err && r->failures == 1) {
        MARK("large: a value is read once more");
        submit_read(r);
    } else if (io_is_medium_error(r->err) && r->failures == 2) {
        prober_start(r->large->prober, submit_read, r);
    } else {
        end_read(r);
    }
}

void large_read(struct large *l, const struct large_value *v, struct entry *e,
                void (*fn)(void *user, int err), void *user)
{
    assert(!v->write && v->n == format_ref_slabs(e->nblocks));

    struct large_read *r = must_calloc(1, sizeof *r);
    *r = (struct large_read){.large = l, .pin.n = v->n, .e = entry_ref(e), .fn = fn, .user = user};
    memcpy(r->pin.slab, v->slab, sizeof v->slab);
    allocator_pin(l->allocator, &r->pin);
    list_push_back(&l->reads, &r->link);
    env_begin_operation(l->env);
    submit_read(r);
}

/* ---- replay ---- */

struct large_value *large_recover(struct large *l, const struct entry *e, const uint32_t *slab,
                                  bool applied)
{
    for (uint32_t i = 0; i < format_ref_slabs(e->nblocks); i++)
        if ((uint64_t)slab[i] * SLAB_BLOCKS >= l->extents->n * l->extents->extent_blocks)
            return NULL;
    struct large_value *v = value_new(l, slab, e->nblocks);
    v->applied = applied;
    return v;
}

bool large_adopt(struct large *l, const struct large_value *v)
{
    for (uint32_t i = 0; i < v->n; i++)
        if (!allocator_adopt_slab(l->allocator, v->slab[i]))
            return false;
    return true;
}

bool large_adopt_applied(struct large *l)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < l->active.n; i++) {
        struct loose_slab s = l->active.slab[i];
        /* If the newest checkpoint header has rotted, a slab that it freed may belong to a later
         * entry. */
        if (allocator_is_loose(l->allocator, (uint64_t)s.slab * SLAB_BLOCKS))
            continue;
        if (!allocator_adopt_slab(l->allocator, s.slab))
            return false;
        l->active.slab[n++] = s;
    }
    l->active.n = n;
    return true;
}
