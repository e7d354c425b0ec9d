/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the blocks that a round needs, and fetches them (docs/internals/mirror.md#the-transfer).
 * The lists of changes are read page by page, so the memory does not grow with the volume. */
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>

#include "base/api/site_steps.h"
#include "base/util/must.h"
#include "base/util/uuid.h"
#include "tools/mirror/run_internal.h"

#define BATCHES_PER_S 16u /* Under a rate limit, smaller batches keep the bursts short. */
#define LOST_RANGES_UNMERGED_MAX 4096u
#define TRIMS_MAX (1u << 21) /* The ranges of a volume that wait for their trim take 32 MiB. */
#define NO_BLOCK UINT64_MAX

static int fail_for_site(const struct run *r, const char *cause, struct why *why)
{
    return why_set(why, "site %s: %s", json_text(r->record, "site"), cause);
}

static void *ask_site(struct run *r, unsigned thread, const char *step, json_t *body,
                      size_t *ret_bytes, struct why *why)
{
    struct why cause;
    json_put_text(body, "step", step);
    json_object_set_new(body, "volumes", json_deep_copy(r->names));
    void *reply = r->io->ask(r->io, thread, body, ret_bytes, &cause);
    if (!reply)
        fail_for_site(r, cause.text, why);
    return reply;
}

json_t *run_send(struct run *r, enum side side, unsigned thread, const char *step, json_t *body,
                 struct why *why)
{
    json_auto_t *own = body;
    size_t len;
    if (side == HERE) {
        json_put_text(own, "step", step);
        json_put_text(own, "run", r->id);
        return r->io->call(r->io, thread, "POST", "/v1/run-steps", own, why);
    }

    char *text = ask_site(r, thread, step, own, &len, why);
    if (!text)
        return NULL;
    json_auto_t *reply = json_loadb(text, len, 0, NULL);
    free(text);

    struct why cause;
    if (site_steps_accept_answer(step, reply, &cause) < 0) {
        fail_for_site(r, cause.text, why);
        return NULL;
    }
    return json_incref(reply);
}

/* ---- the changed blocks of one side ---- */

struct cursor {
    enum side side;
    const char *snapshot, *since;
    json_t *page;
    size_t index;        /* Of the page's next extent. */
    uint64_t next_page;  /* The block at which the next page begins. */
    uint64_t block, end; /* The rest of the present extent. `block` is NO_BLOCK after the last. */
};

/* Fetches the next page of the list. The other site is not trusted, so the pages must advance. */
static int fetch_page(struct run *r, const struct run_volume *v, struct cursor *c, unsigned thread,
                      struct why *why)
{
    uint64_t first = c->next_page;
    json_decref(c->page);
    c->index = 0;
    c->page = run_send(r, c->side, thread, "changes",
                       json_pack("{ss ss ss* sI}", "volume", v->name, "snapshot", c->snapshot,
                                 "since", *c->since ? c->since : NULL, "block", (json_int_t)first),
                       why);
    if (!c->page)
        return -1;

    bool is_last = json_is_null(json_object_get(c->page, "next_offset"));
    c->next_page = is_last ? NO_BLOCK : json_count(c->page, "next_offset") / BLOCK_SIZE;
    if (c->next_page <= first)
        return fail_for_site(r, "its list of changes is not valid", why);
    return 0;
}

/* Moves to the next extent if the present one is used up. It asks for no page beyond end_block. */
static int advance(struct run *r, const struct run_volume *v, struct cursor *c, uint64_t end_block,
                   unsigned thread, struct why *why)
{
    while (c->block == c->end) {
        json_t *extent = json_array_get(json_object_get(c->page, "extents"), c->index++);

        /* The extents must be in ascending order. */
        if (extent && json_count(extent, "offset") / BLOCK_SIZE < c->end)
            return fail_for_site(r, "its list of changes is not valid", why);

        if (extent) {
            c->block = json_count(extent, "offset") / BLOCK_SIZE;
            c->end = c->block + json_count(extent, "length") / BLOCK_SIZE;
        } else if (c->next_page >= end_block || !*c->snapshot) {
            c->block = NO_BLOCK;
        } else if (fetch_page(r, v, c, thread, why) < 0) {
            return -1;
        }
    }
    return 0;
}

int transfer_has_changes(struct run *r, const struct run_volume *v, const char *older,
                         const char *newer, struct why *why)
{
    struct cursor c = {.side = HERE, .snapshot = newer, .since = older};
    int err = advance(r, v, &c, NO_BLOCK, 0, why);
    json_decref(c.page);
    return err < 0 ? -1 : c.block != NO_BLOCK;
}

/* Visits the next range in which no list begins or ends. Returns 0 if there is none. */
static int visit_next_range(struct cursor *cursors, unsigned n, uint64_t end_block,
                            block_visitor_fn *visit, void *user)
{
    uint64_t block = NO_BLOCK, end = end_block;
    for (unsigned i = 0; i < n; i++)
        block = min_u64(block, cursors[i].block);
    if (block >= end_block)
        return 0;

    for (unsigned i = 0; i < n; i++)
        end = min_u64(end, cursors[i].block == block ? cursors[i].end : cursors[i].block);
    unsigned lists = 0;
    for (unsigned i = 0; i < n; i++) {
        if (cursors[i].block != block)
            continue;
        lists |= 1u << i;
        cursors[i].block = end;
    }
    visit(user, lists, block, end);
    return 1;
}

int transfer_visit_lists(struct run *r, const struct run_volume *v, const struct block_list *lists,
                         unsigned n, uint64_t end_block, block_visitor_fn *visit, void *user,
                         struct why *why)
{
    struct cursor cursors[BLOCK_LISTS_MAX];
    assert(n <= BLOCK_LISTS_MAX);
    for (unsigned i = 0; i < n; i++)
        cursors[i] = (struct cursor){lists[i].side, lists[i].snapshot, .since = lists[i].since};

    int result = 1;
    while (result > 0) {
        for (unsigned i = 0; i < n && result > 0; i++)
            result = advance(r, v, &cursors[i], end_block, 0, why) < 0 ? -1 : 1;
        if (result > 0)
            result = visit_next_range(cursors, n, end_block, visit, user);
    }

    for (unsigned i = 0; i < n; i++)
        json_decref(cursors[i].page);
    return result;
}

/* ---- batches ---- */

struct work {
    struct run *run;
    struct run_volume *volume;
    struct transfer *transfer;
    struct uuid cluster;
    pthread_mutex_t lock; /* For the following fields. */
    struct cursor cursor[2], retried;
    bool has_failed, is_done;
};

/* Fills the batch with the next blocks that have changed at either site (Y3), or that an earlier
 * round has lost. Returns 1 if the batch has a local change, 0 if not, or -1. */
static int fill_batch(struct work *w, struct mirror_batch *b, bool *has_changed, unsigned thread,
                      struct why *why)
{
    struct cursor *here = &w->cursor[HERE], *there = &w->cursor[THERE], *retried = &w->retried;
    uint64_t end = w->transfer->end_block;
    uint64_t rate_bytes = w->run->rate_bytes;
    uint64_t max_blocks = min_u64(
        rate_bytes ? rate_bytes / BATCHES_PER_S / BLOCK_SIZE + 16 : UINT64_MAX, BATCH_BLOCKS_MAX);
    bool has_local_change = false;

    for (*b = (struct mirror_batch){0}; !w->has_failed && b->n < max_blocks;) {
        if (advance(w->run, w->volume, here, end, thread, why) < 0 ||
            advance(w->run, w->volume, there, end, thread, why) < 0 ||
            advance(w->run, w->volume, retried, end, thread, why) < 0)
            return -1;

        uint64_t block = min_u64(min_u64(here->block, there->block), retried->block);
        w->is_done = block >= end;
        if (w->is_done || !w->run->has_turn)
            break;

        /* Take the lowest block of the three lists, and advance each list that has it. */
        has_changed[b->n] = here->block == block || there->block == block;
        b->block[b->n++] = block;
        has_local_change |= here->block == block;
        here->block += here->block == block;
        there->block += there->block == block;
        retried->block += retried->block == block;
    }
    return has_local_change;
}

static void note_lost(struct work *w, uint64_t block)
{
    struct ranges *lost = &w->transfer->lost;
    pthread_mutex_lock(&w->lock);
    ranges_add(lost, block * BLOCK_SIZE, BLOCK_SIZE);

    /* Only the first ranges are recorded, so the list need not grow without a limit. */
    if (lost->n == LOST_RANGES_UNMERGED_MAX) {
        ranges_merge(lost);
        lost->n = min_u64(lost->n, MIRROR_LOST_RANGES_MAX);
    }
    pthread_mutex_unlock(&w->lock);
}

/* Handles the blocks that the other site cannot read. A block that keeps the state BATCH_LOST is
 * overwritten with a mark that makes its reads fail (Y16). */
static void review_lost(struct work *w, struct mirror_batch *b, const bool *has_changed,
                        const char *own_hashes)
{
    struct transfer *t = w->transfer;
    bool has_hashes = strlen(own_hashes) == (size_t)b->n * BATCH_HASH_DIGITS;
    for (size_t i = 0; i < b->n; i++) {
        if (b->state[i] != BATCH_LOST)
            continue;

        /* A repair or a verification ignores the base, so it cannot tell whether the block has
         * changed. It keeps a readable local block, and counts it. A repair then decides in a
         * second pass with the base (fetch_changes()). */
        bool is_lost_here = has_hashes && own_hashes[i * BATCH_HASH_DIGITS] == BATCH_LOST_DIGIT;
        bool is_undecided = t->ignores_base && !is_lost_here;
        if (is_undecided)
            t->n_undecided++;
        else
            note_lost(w, b->block[i]);

        /* A block that is only retried has not changed, and already has its data or its mark.
         * Without the base, any block may be unchanged. */
        if (t->ignores_base || !has_changed[i])
            b->state[i] = BATCH_EQUAL;
    }
}

/* Fetches the blocks of the batch into `data`. With `compares`, the request has the hashes of the
 * local blocks, and the reply leaves out the equal ones. Otherwise all blocks are replaced. */
static int fetch_batch(struct work *w, struct mirror_batch *b, const bool *has_changed,
                       bool compares, uint8_t *data, unsigned thread, struct why *why)
{
    const struct transfer *t = w->transfer;
    json_auto_t *body = json_pack("{ss ss so}", "volume", w->volume->name, "snapshot", t->local,
                                  "blocks", mirror_batch_to_json(b));
    json_auto_t *own =
        compares ? run_send(w->run, HERE, thread, "hashes", json_copy(body), why) : NULL;
    size_t len;

    if (!own && t->only_compares)
        return -1;

    json_put_text(body, "snapshot", t->source);
    json_object_set(body, "hashes", json_object_get(own, "hashes"));
    void *reply = ask_site(w->run, thread, "blocks", body, &len, why);
    if (!reply)
        return -1;

    w->run->bytes += len + strlen(json_text(own, "hashes"));
    bool is_valid = mirror_batch_decode(b, reply, len, data);
    free(reply);

    /* The other site can call a block equal only if it has received the hashes. */
    if (!is_valid || (!*json_text(own, "hashes") && memchr(b->state, BATCH_EQUAL, b->n)))
        return fail_for_site(w->run, "its blocks are not valid", why);

    review_lost(w, b, has_changed, json_text(own, "hashes"));
    mirror_batch_mark_lost(b, data, &w->cluster);
    return 0;
}

/* Has the leader admit the space for the data of the batch. The other site decides how much data
 * arrives, so it could otherwise fill this site. */
static int admit_batch(struct work *w, const struct mirror_batch *b, unsigned thread,
                       uint64_t *ret_bytes, struct why *why)
{
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < b->n; i++)
        bytes += b->state[i] != BATCH_EQUAL && b->state[i] != BATCH_ZERO ? BLOCK_SIZE : 0;

    pthread_mutex_lock(&w->lock);
    int err = space_admit_blocks(w->run, w->volume, bytes, thread, why);
    w->has_failed |= err < 0;
    pthread_mutex_unlock(&w->lock);
    if (err == 0)
        *ret_bytes = bytes;
    return err;
}

/* Sends a step whose reply says how this run may use the link. Returns 1 if it has the turn. */
static int ask_leader(struct run *r, unsigned thread, const char *step, json_t *body,
                      struct why *why)
{
    json_auto_t *reply = run_send(r, HERE, thread, step, body, why);
    if (!reply)
        return -1;
    r->rate_bytes = json_count(reply, "rate_bytes");
    if (!json_flag(reply, "has_turn"))
        r->has_turn = false;
    if (json_count(reply, "wait_ms"))
        r->io->sleep(r->io, (unsigned)json_count(reply, "wait_ms"));
    return json_flag(reply, "has_turn");
}

static struct mirror_target target_of(const struct run_volume *v)
{
    return (struct mirror_target){v->name, json_text(v->at[HERE], "id"), v->token,
                                  v->size_blocks * BLOCK_SIZE};
}

/* Returns false if the list is full. Several batches are under way, so the range before this one
 * may be any of the last few. */
static bool postpone_trim(struct ranges *trims, uint64_t offset, uint64_t length)
{
    for (size_t i = trims->n; i-- > trims->n - min_u64(trims->n, BATCHES_PER_TURN);) {
        if (trims->range[i].offset + trims->range[i].length == offset) {
            trims->range[i].length += length;
            return true;
        }
    }

    if (trims->n == TRIMS_MAX)
        return false;
    ranges_add(trims, offset, length);
    return true;
}

/* Writes the data of the batch. Its zeroes wait in t->trims for the end of the round, unless that
 * list is full. */
static int write_batch(struct work *w, struct mirror_batch *b, const uint8_t *data, struct why *why)
{
    struct transfer *t = w->transfer;
    pthread_mutex_lock(&w->lock);
    for (uint32_t i = 0, n; i < b->n; i += n) {
        n = mirror_batch_run(b, i);
        if (b->state[i] == BATCH_DATA)
            t->n_written += n;
        if (b->state[i] != BATCH_ZERO)
            continue;
        if (postpone_trim(t->trims, b->block[i] * BLOCK_SIZE, (uint64_t)n * BLOCK_SIZE))
            memset(&b->state[i], BATCH_EQUAL, n);
        else
            t->n_trimmed += n;
    }
    pthread_mutex_unlock(&w->lock);

    struct mirror_target target = target_of(w->volume);
    return w->run->io->write(w->run->io, &target, b, data, why);
}

/* Returns 1 after a batch, and 0 if none is left or the turn is over. */
static int transfer_batch(struct work *w, uint8_t *data, unsigned thread, struct why *why)
{
    struct run *r = w->run;
    struct transfer *t = w->transfer;
    struct mirror_batch b;
    bool has_changed[BATCH_BLOCKS_MAX];

    pthread_mutex_lock(&w->lock);
    int has_local_change = fill_batch(w, &b, has_changed, thread, why);
    w->has_failed |= has_local_change < 0;
    pthread_mutex_unlock(&w->lock);
    if (has_local_change < 0 || b.n == 0)
        return has_local_change;

    bool compares = has_local_change || t->only_compares;
    if (fetch_batch(w, &b, has_changed, compares, data, thread, why) < 0)
        return -1;

    uint64_t data_bytes = 0;
    if (!t->only_compares && admit_batch(w, &b, thread, &data_bytes, why) < 0)
        return -1;

    for (uint32_t i = 0; i < b.n; i++)
        t->n_different += b.state[i] != BATCH_EQUAL;
    if (!t->only_compares && write_batch(w, &b, data, why) < 0)
        return -1;
    w->volume->space.pending_bytes -= data_bytes;

    /* The leader's answer keeps the site's rate limit, and may end the turn. */
    json_t *body =
        json_pack("{sI sb}", "bytes", (json_int_t)r->bytes, "only_compares", t->only_compares);
    return ask_leader(r, thread, "progress", body, why) < 0 ? -1 : 1;
}

static int transfer_batches(void *user, unsigned thread, struct why *why)
{
    uint8_t *data = must_realloc(NULL, BATCH_BUFFER_BYTES);
    int result = 1;
    while (result > 0)
        result = transfer_batch(user, data, thread, why);
    free(data);
    return result;
}

static int await_turn(struct run *r, struct why *why)
{
    int result = 0;
    while (result == 0)
        result = ask_leader(r, 0, "turn", json_object(), why);
    r->has_turn = result > 0;
    return result < 0 ? -1 : 0;
}

/* A range without changes needs no turn. The run keeps its turn for the next volume. */
int transfer_range(struct run *r, struct run_volume *v, struct transfer *t, struct why *why)
{
    struct work w = {r, v, t, .lock = PTHREAD_MUTEX_INITIALIZER};
    if (uuid_parse(json_text(r->listing[HERE], "cluster"), &w.cluster) < 0)
        return why_set(why, "the leader has not sent the id of its cluster");

    w.retried = (struct cursor){.snapshot = "",
                                .page = json_pack("{so*}", "extents", json_deep_copy(t->retried))};
    w.cursor[HERE] = (struct cursor){HERE, t->local, t->base, .next_page = t->first_block};
    w.cursor[THERE] = (struct cursor){THERE, t->source, t->base, .next_page = t->first_block};

    /* The workers stop when the range is done, or when the run has no turn. */
    int err = r->io->work(r->io, transfer_batches, &w, why);
    while (!err && !w.is_done)
        err = await_turn(r, why) < 0 ? -1 : r->io->work(r->io, transfer_batches, &w, why);

    json_decref(w.cursor[HERE].page);
    json_decref(w.cursor[THERE].page);
    json_decref(w.retried.page);
    return err;
}

/* ---- postponed trims ---- */

struct trimming {
    struct run *run;
    const struct run_volume *volume;
    const struct ranges *_Atomic ranges; /* NULL after a worker has taken them. */
};

/* Adds the blocks of the range to the batch, and writes it when it is full or at the very end. */
static int trim_range(const struct trimming *t, const struct byte_range *range,
                      struct mirror_batch *b, bool is_last, struct why *why)
{
    struct mirror_io *io = t->run->io;
    struct mirror_target target = target_of(t->volume);
    uint64_t end = (range->offset + range->length) / BLOCK_SIZE;
    for (uint64_t block = range->offset / BLOCK_SIZE; block < end; block++) {
        b->block[b->n] = block;
        b->state[b->n++] = BATCH_ZERO;
        if (b->n < BATCH_BLOCKS_MAX && !(is_last && block + 1 == end))
            continue;
        if (io->write(io, &target, b, (const uint8_t *)"", why) < 0)
            return -1;
        b->n = 0;
    }
    return 0;
}

/* All workers write through one link, so one of them does all the work. */
static int trim_ranges(void *user, unsigned thread, struct why *why)
{
    struct trimming *t = user;
    const struct ranges *ranges = atomic_exchange(&t->ranges, NULL);
    struct mirror_batch b = {0};
    for (size_t i = 0; ranges && i < ranges->n; i++)
        if (trim_range(t, &ranges->range[i], &b, i + 1 == ranges->n, why) < 0)
            return -1;
    return 0;
}

int transfer_trim(struct run *r, const struct run_volume *v, struct ranges *ranges, struct why *why)
{
    ranges_merge(ranges);
    return ranges->n > 0 ? r->io->work(r->io, trim_ranges, &(struct trimming){r, v, ranges}, why)
                         : 0;
}
