/* SPDX-License-Identifier: Apache-2.0 */
/* See salvage.h. The replay of such a store ends without a check of the logs, so a slot above the
 * applied slot may have no entry, and even no ballot. */
#include "replica/store/salvage.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "replica/store/store_internal.h"

struct salvage_report salvage_get_report(const struct store *s)
{
    struct wal_stats wal;
    wal_get_stats(s->wal, &wal);
    return (struct salvage_report){s->opening.n_skipped + wal.rotten_batches, wal.torn_batches > 0};
}

/* ---- logs ---- */

static bool has_ballot(const struct group *g, uint64_t slot)
{
    return slot_at(&g->log, slot)->state != SLOT_NONE;
}

bool salvage_next_member(struct store *s, uint32_t *cursor, struct salvage_member *ret)
{
    struct group *g = NULL;
    while (*cursor < s->groups.n_pages && (!g || g->dropped))
        g = s->groups.by_page[(*cursor)++];
    if (!g || g->dropped)
        return false;

    *ret = (struct salvage_member){
        .store = s,
        .state = g,
        .group = group_of_key(g->id),
        .identity = g->identity,
        .created_blocks = g->size_blocks,
        .is_quarantined = g->quarantined,
        .is_outvoted = g->divergence.outvoted,
        .lacks_end = g->salvage.lacks_end,
        .lacks_table = g->salvage.lacks_table,
        .recoveries = g->committed.label.recoveries,
        .commit = max_u64(g->applied, min_u64(g->replayed_commit, g->log.last)),
        .applied.slot = g->applied,
        .history = &g->history,
        .membership = &g->committed,
        .table = g->snapshots.table};

    if (g->history.n > 0)
        ret->applied.e = g->history.run[g->history.n - 1].e;
    ret->last = ret->applied;

    /* The unapplied entries give the end of the log, and may include a later recovery. */
    for (uint64_t slot = g->applied + 1; slot <= g->log.last; slot++) {
        const struct entry *e = slot_at(&g->log, slot)->entry;
        if (has_ballot(g, slot))
            ret->last = replay_position(g, slot);
        if (e && e->kind == ENTRY_MEMBER && e->u[0].membership.label.recoveries > ret->recoveries)
            ret->recoveries = e->u[0].membership.label.recoveries;
    }
    return true;
}

void salvage_free_member(struct salvage_member *m)
{
    free(m->gap);
}

/* A ballot proposes only one log, so its entry in the same or a later slot is the proof. */
bool salvage_log_contains(const struct salvage_member *m, const struct log_pos *pos)
{
    const struct group *g = m->state;

    /* The history covers the applied entries. In the rest of the log, the first known ballot
     * decides. */
    for (const struct run *r = g->history.run; r < g->history.run + g->history.n; r++)
        if (ballot_equal(&r->e, &pos->e) && r->last >= pos->slot)
            return true;
    for (uint64_t slot = max_u64(pos->slot, g->applied + 1); slot <= g->log.last; slot++) {
        if (has_ballot(g, slot)) {
            struct log_pos own = replay_position(g, slot);
            return ballot_equal(&own.e, &pos->e);
        }
    }
    return false;
}

/* Returns the last slot through which the member's log is a part of the chosen log. */
static uint64_t find_match(const struct salvage_member *m, const struct salvage_member *chosen)
{
    for (uint64_t slot = m->last.slot; slot > m->commit; slot--) {
        if (!has_ballot(m->state, slot))
            continue;
        struct log_pos pos = replay_position(m->state, slot);
        if (salvage_log_contains(chosen, &pos))
            return slot;
    }

    return m->recoveries == chosen->recoveries ? m->commit : m->applied.slot;
}

/* Passes over the next slot, whose entry is lost, and records it as a gap. */
static void pass_gap(struct salvage_member *m)
{
    uint64_t slot = ++m->state->applied;
    m->state->salvage.lacks_writes = true; /* Trims of unwritten chunks count from now on (X7). */

    if (m->n_gaps == 0 || m->gap[m->n_gaps - 1].last + 1 < slot) {
        m->gap = store_reserve(m->gap, &m->cap_gaps, m->n_gaps + 1, sizeof *m->gap);
        m->gap[m->n_gaps++].first = slot;
    }
    m->gap[m->n_gaps - 1].last = slot;
}

/* A recovery needs no votes, so its membership is committed as soon as it is in the log. */
static void note_former_voters(struct salvage_member *m, const struct entry *e)
{
    const struct membership *old = m->membership;
    bool is_committed =
        e->slot <= m->commit || e->u[0].membership.label.recoveries != old->label.recoveries;
    m->n_former = is_committed ? 0 : old->n_voters;
    memcpy(m->former, old->voter, sizeof m->former);
}

void salvage_advance(struct salvage_member *m, const struct salvage_member *chosen)
{
    struct group *g = m->state;
    for (uint64_t through = find_match(m, chosen); g->applied < through && !m->store->env.dead;) {
        const struct entry *e = slot_at(&g->log, g->applied + 1)->entry;
        if (e && e->kind == ENTRY_MEMBER)
            note_former_voters(m, e);
        if (e)
            store_apply(m->store, g, g->applied + 1);
        else
            pass_gap(m);
    }
    m->table = g->snapshots.table;
}

/* ---- blocks ---- */

static const struct salvage_block unknown_block = {.unchanged_from = UINT64_MAX};

/* Weakens the result for a block where the member's map and overlay may lack changes of it. */
static struct salvage_block limit_knowledge(const struct salvage_read *r, struct salvage_block b)
{
    const struct store *s = r->member->store;
    const struct group *g = r->member->state;
    uint64_t number = r->block / REGION_BLOCKS, unknown_through = group_omits_through(g, number);

    /* The region's row may have been in a damaged page of the region table. */
    if (s->opening.lacks_rows) {
        const struct region *region = map_find_region(&s->map, g->page, number);
        if (!region || map_region_is_empty(region))
            unknown_through = max_u64(unknown_through, g->salvage.checkpointed);
    }

    if (!b.is_intact && b.birth == 0) /* Otherwise the birth is an upper bound. */
        return unknown_block;

    /* A resync has skipped the entries up to its start for a stale block. */
    b.unchanged_from = max_u64(b.birth, max_u64(unknown_through, b.is_stale ? g->resync.start : 0));
    bool may_be_missing = unknown_through > 0 && b.birth <= unknown_through;
    bool is_of_other_history = b.is_stale && g->resync.anew;
    if (may_be_missing || is_of_other_history)
        b.is_intact = false;
    return b;
}

static void end_uniform(struct salvage_read *r, struct salvage_block b)
{
    r->is_uniform = true;
    r->result[0] = b;
    r->fn(r);
}

static void describe_blocks(struct store_read *read)
{
    struct salvage_read *r = container_of(read, struct salvage_read, read);
    if (!read->buf) {
        end_uniform(r, unknown_block);
        return;
    }

    for (uint32_t i = 0; i < r->nblocks; i++) {
        struct salvage_block b = {.is_intact = !bit_get(read->bad, i) && !bit_get(read->lost, i),
                                  .is_stale = bit_get(r->filter.stale, i),
                                  .crc = read->crc[i],
                                  .birth = r->filter.birth[i]};
        if (b.is_intact && !bit_get(read->zero, i)) {
            b.data = read->buf->data + (size_t)i * BLOCK_SIZE;
            /* The overlay may have it from a damaged batch. */
            b.is_intact = crc32c(b.data, BLOCK_SIZE) == b.crc;
        }
        r->result[i] = limit_knowledge(r, b);
    }

    r->is_uniform = false;
    r->fn(r);
}

static bool is_unwritten(const struct store *s, const struct group *g, uint64_t chunk)
{
    const struct region *region = map_find_region(&s->map, g->page, chunk / REGION_CHUNKS);
    if (s->env.dead)
        return false;
    if (!region)
        return true;

    return !bit_get(region->row.present, chunk % REGION_CHUNKS) &&
           !bit_get(region->row.stale, chunk % REGION_CHUNKS) &&
           !overlay_find_chunk(&s->overlay.active, g->page, chunk);
}

void salvage_read(struct salvage_read *r)
{
    const struct group *g = r->member->state;
    assert(!r->read.buf && r->block % CHUNK_BLOCKS + r->nblocks <= CHUNK_BLOCKS);
    if (is_unwritten(r->member->store, g, r->block / CHUNK_BLOCKS)) {
        end_uniform(r, limit_knowledge(r, (struct salvage_block){.is_intact = true}));
        return;
    }

    r->filter = (struct store_read_filter){.most = CHUNK_BLOCKS};
    memset(r->filter.want, 0xff, sizeof r->filter.want);
    r->read = (struct store_read){
        .group = g->id,
        .block = r->block,
        .nblocks = r->nblocks,
        .view = views_next(g->snapshots.views, r->view) == r->view ? r->view : 0,
        .filter = &r->filter,
        .fn = describe_blocks};
    store_read(r->member->store, &r->read);
}

void salvage_end_read(struct salvage_read *r)
{
    buf_unref(r->read.buf);
    r->read.buf = NULL;
}

uint64_t salvage_prove_unchanged(const struct salvage_member *m, const struct salvage_block *b,
                                 uint64_t slot)
{
    const struct group *g = m->state;
    /* A stale block was exact when the member fell behind. */
    if (b->is_stale && b->is_intact && slot >= b->birth && slot < g->resync.since)
        return g->resync.since;

    if (slot < b->unchanged_from)
        return slot;

    /* The proof ends before the next gap, whose entry may have changed the block. */
    for (uint32_t i = 0; i < m->n_gaps; i++)
        if (m->gap[i].last > slot)
            return max_u64(slot, m->gap[i].first - 1);
    return max_u64(slot, g->applied);
}
