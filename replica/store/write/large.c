/* SPDX-License-Identifier: Apache-2.0 */
/* Large writes go to disk once (docs/internals/large-writes.md): the whole slabs of a WRITE are
 * written to fresh slabs beside its batch of the WAL, which holds a reference only, and counts as
 * durable when they are.
 *
 * What always holds:
 *  - a slab that is written here was free in the root in force, is in use from now on, and is
 * nobody's in the bitmap on disk (`loose`) until a leaf that maps it is written: what a crash
 * leaves unreferred is free again.
 *  - its batch is held until the write is over, whether it came to anything or not; a value that
 * could not be written goes to the WAL after all, and nothing from its first record on is reported
 * durable before that.
 *  - slabs of an entry that is cut are given back when their write is over, and are free with the
 * next root.
 *  - the run that is not yet submitted holds slabs of the open batch alone: it is submitted when
 * that is closed, at the latest. */
#include "replica/store/store_internal.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"

#define RUN_FULL_SLABS \
    8u /* a write of so many is mostly transfer: nothing is gained by waiting for more */

/* Neighbours on disk, of one entry or of several in a batch: one durable write. */
struct large_run {
    struct list link; /* in store.large_runs */
    struct io_op op;
    uint32_t slab, n_slabs;
    unsigned n_pieces;
    struct iovec iov[RUN_FULL_SLABS];
    struct large_piece {
        struct large_write *write;
        uint32_t first, n; /* slabs of the entry */
    } piece[RUN_FULL_SLABS];
};

struct large_write {
    struct list link; /* in store.large_writes */
    struct store *store;
    struct group *group;
    struct entry *e;
    struct wal_write *batch;
    uint64_t token;
    struct slot_ref ref; /* the slabs: the slot's own may be gone */
    uint32_t failed;     /* of the slabs, as bits */
    int err;
    bool cut;
    uint32_t pending; /* slabs whose write is not over */
};

/* ---- slabs that are nobody's any more ---- */

void large_drop_slab(struct store *s, uint32_t slab)
{
    unsigned gen = s->gen;
    if (!s->ready) /* replay: nothing is in use but what the root says and what is left at the end
                    */
        return;
    slab_is_for_another(s, slab);
    if (s->n_dropped[gen] == s->cap_dropped[gen]) {
        s->cap_dropped[gen] = s->cap_dropped[gen] ? 2 * s->cap_dropped[gen] : 64;
        s->dropped[gen] =
            store_realloc(s->dropped[gen], s->cap_dropped[gen] * sizeof *s->dropped[gen]);
    }
    s->dropped[gen][s->n_dropped[gen]++] = slab;
}

void large_release_dropped(struct store *s, unsigned gen)
{
    for (uint32_t i = 0; i < s->n_dropped[gen]; i++) {
        bool broken = bit_get(s->more, s->dropped[gen][i]);
        slab_settle(s, s->dropped[gen][i]);
        if (!broken)
            slab_release(s, s->dropped[gen][i]);
    }
    MARK_IF(s->n_dropped[gen] > 0, "large: slabs that no leaf ever mapped are given back");
    s->n_dropped[gen] = 0;
}

/* Under way, or failed and not yet in the WAL. NULL: the WAL was dead before it could begin. */
static struct large_write *find_write(struct store *s, const struct group *g, const struct entry *e)
{
    list_for_each(n, &s->large_writes) {
        struct large_write *w = container_of(n, struct large_write, link);
        if (w->group == g && !w->cut && w->e == e)
            return w;
    }
    return NULL;
}

/* The slot's reference is no more. */
void large_forget(struct group *g, uint64_t slot, struct slot_info *i)
{
    struct store *s = g->store;
    struct slot_ref *ref = i->ref;
    if (!ref)
        return;
    i->ref = NULL;
    kept_remove(s, g, slot, ref);
    struct large_write *w = ref->written ? NULL : find_write(s, g, i->entry);
    if (w) {
        MARK("large: cut while it is written");
        w->cut = true;
    } else if (ref->owned) {
        for (uint32_t k = 0; k < ref->n; k++)
            large_drop_slab(s, ref->slab[k]);
    }
    free(ref);
}

/* ---- writing ---- */

/* Nothing is written to it again, and no root gives it back. But it is in use for good with the
 * next cycle's root, not with that of one under way: until what came in its place is durable (the
 * value again, or the cut), a restart may find the record that refers to it, and all of the value
 * in it. */
static void leak_slab(struct store *s, uint32_t slab)
{
    large_drop_slab(s, slab);
    slab_is_more(s, slab);
}

static void give_back(struct store *s, const struct large_write *w)
{
    for (uint32_t i = 0; i < w->ref.n; i++)
        if (w->failed >> i & 1)
            leak_slab(s, w->ref.slab[i]);
        else
            large_drop_slab(s, w->ref.slab[i]);
}

/* It came to nothing: its value is to go to the WAL after all. Not at once: the record that is
 * there already must be vouched for by the batch that brings the value again, or a restart would
 * take the batch of the first for torn, and cut both. An entry that was cut meanwhile needs no
 * value, but its record stands there all the same, beside others'. */
static void fail(struct store *s, struct large_write *w)
{
    MARK_IF(!w->cut, "large: a slab can't be written, the value goes to the WAL");
    MARK_IF(w->cut, "large: a slab can't be written, and its entry is cut");
    if (s->barrier_from == 0)
        s->barrier_bytes = 0;
    if (!w->cut)
        s->barrier_bytes += entry_payload_bytes(w->e) + WAL_ENTRY_OVERHEAD;
    if (s->barrier_bytes >
        s->wal_dev->size_bytes / 16) { /* of what wal_room() leaves out for such */
        store_fatal(s, w->err, "cannot write to an extent file");
        return;
    }
    if (s->barrier_from == 0)
        s->barrier_from =
            s->durable_token +
            1; /* all of its batch: a restart would cut it, as long as nobody vouches for it */
    s->n_failed++;
}

static void write_free(struct large_write *w)
{
    list_remove(&w->link);
    entry_unref(w->e);
    free(w);
}

/* As if it had been refilled: its first record has lost its value as rot would have it. */
static void write_again(struct store *s, struct large_write *w)
{
    struct group *g = w->group;
    s->barrier_until = store_next_token(s);
    s->barrier_ends = false;
    if (w->cut) {
        wal_confirm(s->wal, s->barrier_until);
    } else {
        struct slot_info *i = log_slot(g, w->e->slot);
        assert(i->entry == w->e && i->ref && i->ref->owned);
        kept_remove(s, g, w->e->slot, i->ref);
        free(i->ref);
        i->ref = NULL;
        wal_append_entry(s->wal, s->barrier_until, w->e, true);
        slabs_reserve_entry(s, g, w->e, NULL);
    }
    give_back(s, w);
    s->n_failed--;
    write_free(w);
    if (s->closing)
        store_schedule_kick(s);
}

uint64_t large_on_durable(struct store *s, uint64_t token)
{
    if (s->barrier_from == 0)
        return token;
    list_for_each_safe(n, &s->large_writes) {
        struct large_write *w = container_of(n, struct large_write, link);
        if (w->err && w->pending == 0 && w->token <= token)
            write_again(s, w);
    }
    if (s->n_failed > 0 || s->barrier_until > token)
        return token < s->barrier_from ? token : s->barrier_from - 1;
    if (!s->barrier_ends) { /* one page may rot */
        s->barrier_ends = true;
        s->barrier_until = store_next_token(s);
        wal_confirm(s->wal, s->barrier_until);
        return token < s->barrier_from ? token : s->barrier_from - 1;
    }
    s->barrier_from = s->barrier_until = 0;
    return token;
}

static void write_over(struct large_write *w)
{
    struct store *s = w->store;
    struct wal_write *batch = w->batch;
    if (!s->dead && w->err) {
        fail(s, w);
    } else {
        if (!s->dead && w->cut)
            give_back(s, w);
        else if (!s->dead)
            log_slot(w->group, w->e->slot)->ref->written = true;
        write_free(w);
    }
    if (!s->dead)
        wal_release(s->wal, batch);
    if (s->closing)
        store_schedule_kick(s);
}

static void on_run(struct io_op *op)
{
    struct large_run *run = container_of(op, struct large_run, op);
    list_remove(&run->link);
    MARK_IF(op->result < 0 && run->n_pieces > 1, "large: one write fails for several entries");
    for (const struct large_piece *p = run->piece; p < run->piece + run->n_pieces; p++) {
        struct large_write *w = p->write;
        if (op->result < 0) {
            w->err = (int)op->result;
            w->failed |= ((UINT32_C(1) << p->n) - 1) << p->first;
        } else {
            w->store->large_bytes += (uint64_t)p->n * SLAB_BYTES;
        }
        w->pending -= p->n;
        if (w->pending == 0)
            write_over(w);
    }
    free(run);
}

void large_submit(struct store *s)
{
    struct large_run *run = s->open_run;
    if (!run)
        return;
    MARK_IF(run->n_pieces > 1, "large: the slabs of several entries are one write");
    s->open_run = NULL;
    dev_write(slab_dev(s, run->slab), run->iov, run->n_pieces, slab_offset(s, run->slab),
              IO_DURABLE, &run->op);
}

/* n neighbours among the entry's slabs, from its first-th on. */
static void add_piece(struct store *s, struct large_write *w, uint32_t first, uint32_t n)
{
    uint32_t slab = w->ref.slab[first];
    if (s->open_run && !slab_follows(s, s->open_run->slab + s->open_run->n_slabs - 1, slab))
        large_submit(s);
    if (!s->open_run) {
        s->open_run = store_calloc(1, sizeof *s->open_run);
        *s->open_run = (struct large_run){.op.fn = on_run, .slab = slab};
        list_push_back(&s->large_runs, &s->open_run->link);
    }
    struct large_run *run = s->open_run;
    size_t block = ref_head(w->e->block) + first * SLAB_BLOCKS;
    run->iov[run->n_pieces] = (struct iovec){
        w->e->payload->data + w->e->payload_off + block * BLOCK_SIZE, (size_t)n * SLAB_BYTES};
    run->piece[run->n_pieces++] = (struct large_piece){w, first, n};
    run->n_slabs += n;
    if (run->n_slabs >= RUN_FULL_SLABS)
        large_submit(s);
}

static void begin(struct store *s, struct group *g, struct entry *e, const struct slot_ref *ref,
                  uint64_t token)
{
    struct wal_write *batch = wal_barrier(s->wal);
    if (!batch)
        return; /* the WAL is dead */
    struct large_write *w = store_calloc(1, sizeof *w);
    *w = (struct large_write){.store = s,
                              .group = g,
                              .e = entry_ref(e),
                              .batch = batch,
                              .token = token,
                              .ref = *ref,
                              .pending = ref->n};
    list_push_back(&s->large_writes, &w->link);
    for (uint32_t i = 0, n; i < ref->n; i += n) {
        n = slabs_neighbours(s, ref->slab + i, ref->n - i);
        add_piece(s, w, i, n);
    }
}

/* Of the entry's whole ones, among the group's. */
static uint64_t first_slab(const struct entry *e)
{
    return (e->block + SLAB_BLOCKS - 1) / SLAB_BLOCKS;
}

static bool region_has_slab(struct store *s, const struct group *g, uint64_t slab)
{
    const struct region *r = region_find(s, g, slab / REGION_SLABS);
    return r && bit_get(r->entry->mapped, slab % REGION_SLABS);
}

/* It takes slabs even where the address has some, until the next root: never those that credits
 * promise to others. */
static bool can_afford(const struct store *s, uint32_t n)
{
    uint64_t keep = (UINT64_C(32) << 20) / SLAB_BYTES;
    if (keep > s->slabs_total / 8)
        keep = s->slabs_total / 8;
    return slabs_to_spare(s) >= keep + n;
}

bool large_append(struct store *s, struct group *g, struct entry *e, uint64_t token)
{
    uint32_t n = e->kind == ENTRY_WRITE ? ref_slabs(e->block, e->nblocks) : 0;
    if (n == 0 || !(s->sb.features_incompat & FEATURE_INCOMPAT_WRITE_REF))
        return false;
    struct slot_ref ref = {.n = n, .owned = true};
    bool can = can_afford(s, n) && slabs_take_fresh(s, n, ref.slab);
    if (!can) {
        MARK("large: no slabs to spare, written twice");
        s->fresh_wanted = true;
        store_schedule_kick(s); /* a checkpoint gives back what others replaced */
        return false;
    }
    MARK("large: written once");
    MARK_IF(n * SLAB_BLOCKS < e->nblocks, "large: the ends of an entry are in its batch");
    struct slot_info *i = log_slot(g, e->slot);
    i->ref = store_calloc(1, sizeof *i->ref);
    *i->ref = ref;
    for (uint32_t k = 0; k < n; k++)
        if (!region_has_slab(s, g, first_slab(e) + k))
            slab_is_more(s, ref.slab[k]);
    kept_add(s, g, e->slot, i->ref);
    wal_append_ref(s->wal, token, e, ref.slab, false, false);
    s->unconfirmed = true;
    begin(s, g, e, &ref, token);
    if (large_wants_checkpoint(s))
        store_schedule_kick(s);
    return true;
}

/* The map's, from now on. */
void large_applied(struct store *s, struct group *g, const struct entry *e, struct slot_ref *ref)
{
    ref->owned = false;
    s->refs_applied++;
    for (uint32_t k = 0; k < ref->n && s->ready; k++)
        if (region_has_slab(s, g, first_slab(e) + k))
            slab_is_for_another(s, ref->slab[k]);
}

void large_note_waiting(struct store *s)
{
    for (unsigned p = 0; p < GROUPS_MAX; p++) {
        struct group *g = s->groups[p];
        for (uint64_t slot = g ? g->applied + 1 : 1; g && slot <= g->last; slot++) {
            const struct slot_info *i = log_slot(g, slot);
            bool waits =
                i->ref && i->place.desc_lsn > 0 && i->place.desc_lsn < s->checkpoint.cut.lsn;
            for (uint32_t k = 0; waits && k < i->ref->n; k++)
                slab_is_more(s, i->ref->slab[k]);
        }
    }
}

/* Written, and mapped by no leaf yet: so many are worth a checkpoint. When others need what they
 * replace, few are. */
bool large_wants_checkpoint(const struct store *s)
{
    if ((s->refs_applied != s->checkpoint.refs_applied || s->n_dropped[s->gen] > 0) &&
        slabs_are_low(s))
        return true;
    uint64_t most = (UINT64_C(1) << 30) / SLAB_BYTES;
    if (most > s->slabs_total / 8)
        most = s->slabs_total / 8;
    uint64_t spare = (slabs_to_spare(s) + s->n_loose + s->n_pending) /
                     4; /* while it is made there is to be room for more */
    if (most > spare)
        most = spare;
    return s->n_loose >
           s->checkpoint.loose_left + most; /* what waits for its commit no cycle helps */
}

void large_free(struct store *s)
{
    struct list *n;
    while ((n = list_pop_front(&s->large_writes))) {
        struct large_write *w = container_of(n, struct large_write, link);
        entry_unref(w->e);
        free(w);
    }
    while ((n = list_pop_front(&s->large_runs)))
        free(container_of(n, struct large_run, link));
    large_values_free(s);
    free(s->dropped[0]);
    free(s->dropped[1]);
    free(s->kept_table);
}
