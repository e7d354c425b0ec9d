/* SPDX-License-Identifier: Apache-2.0 */
/* Passes the requests for reads, repairs, resyncs and scrubs to the store's modules. store.h
 * describes the functions.
 *
 * Every request passes through this file, which asserts the caller's side of the contract. A value
 * that a peer or a client can choose is never asserted. The modules answer it with an error. */
#include "replica/store/store_internal.h"

/* ---- reads and repairs ---- */

void store_read(struct store *s, struct store_read *r)
{
    assert(r->fn);
    blocks_read(&s->blocks, r);
}

void store_block_status(struct store *s, struct store_block_status *x)
{
    assert(x->fn && (x->extent || x->most == 0));
    blocks_status(&s->blocks, x);
}

void store_repair(struct store *s, const struct store_repair *r)
{
    repairs_submit(&s->repairs, r);
}

bool store_mark_divergent(struct store *s, uint64_t group, uint64_t block, uint32_t crc)
{
    return repairs_mark_divergent(&s->repairs, group, block, crc);
}

bool store_lose(struct store *s, uint64_t group, uint64_t block, uint64_t blocks_slot)
{
    return repairs_lose(&s->repairs, group, block, blocks_slot);
}

/* ---- snapshots ---- */

const struct group_table *store_table(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    return g ? g->snapshots.table : NULL;
}

uint64_t store_snapshot_bytes(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    return g ? s->map.group[g->page].snapshot_blocks * BLOCK_SIZE : 0;
}

void store_snapshot_space(struct store *s, struct store_snapshot_space *q)
{
    assert(q->fn);
    blocks_snapshot_space(&s->blocks, q);
}

/* ---- resync ---- */

uint32_t store_list_regions(const struct store *s, uint64_t group, uint32_t from,
                            struct listed_region *array, uint32_t cap)
{
    const struct group *g = groups_find(&s->groups, group);
    return g ? resyncs_list_regions(&s->blocks, g, from, array, cap) : 0;
}

void store_find_view(struct store *s, struct store_find_view *q)
{
    assert(q->fn);
    resyncs_find_view(&s->blocks, q);
}

void store_get_deltas(struct store *s, struct store_chunks *c)
{
    assert(c->fn);
    resyncs_get_deltas(&s->blocks, c);
}

void store_drain(struct store *s, uint64_t group, void (*fn)(void *user), void *user)
{
    struct group *g = store_existing_group(s, group);
    assert(fn && g->resync.starting == RESYNC_START_NONE);
    resyncs_drain(&s->resyncs, g, fn, user);
}

void store_resync_start_cancel(struct store *s, uint64_t group)
{
    struct group *g = store_existing_group(s, group);
    assert(g->resync.starting == RESYNC_START_NONE);
    resyncs_start_cancel(&s->resyncs, g);
}

int store_resync_start_check(const struct store *s, uint64_t group,
                             const struct store_resync_start *start)
{
    return resyncs_start_check(&s->resyncs, groups_find(&s->groups, group), start);
}

void store_resync_start(struct store *s, uint64_t group, const struct store_resync_start *start,
                        void (*fn)(void *user), void *user)
{
    assert(store_resync_start_check(s, group, start) == 0);
    resyncs_start(&s->resyncs, store_existing_group(s, group), start, fn, user);
}

void store_resync_state(const struct store *s, uint64_t group, struct store_resync_state *ret)
{
    const struct group *g = groups_find(&s->groups, group);
    *ret = (struct store_resync_state){0};
    if (g)
        resyncs_get_state(&s->resyncs, g, ret);
}

void store_set_lacks_blocks(struct store *s, uint64_t group, bool lacks)
{
    struct group *g = store_existing_group(s, group);
    if (g->resync.lacks_blocks == lacks)
        return;

    g->resync.lacks_blocks = lacks;
    groups_touch(&s->groups, g);
    env_note_change(&s->env);
}

bool store_lacks_blocks(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    return g && g->resync.lacks_blocks;
}

void store_take_deltas(struct store *s, struct store_chunks *c)
{
    assert(c->fn);
    resyncs_take_deltas(&s->resyncs, c);
}

void store_stale_next(struct store *s, struct store_stale *u)
{
    assert(u->fn);
    resyncs_stale_next(&s->resyncs, u);
}

bool store_resync_begin(struct store *s, struct store_resync *c)
{
    assert(c->block % CHUNK_BLOCKS == 0 && c->most <= CHUNK_BLOCKS);
    return resyncs_exchange_begin(&s->resyncs, c);
}

void store_resync_install(struct store *s, struct store_resync *c)
{
    assert(c->fn && c->pending);
    resyncs_exchange_install(c);
}

void store_resync_abandon(struct store *s, struct store_resync *c)
{
    assert(c->pending);
    resyncs_exchange_abandon(c);
}

void store_set_resync_share(struct store *s, bool is_urgent, uint64_t floor_bytes_per_s)
{
    s->checkpoint.resync_is_urgent = is_urgent;
    s->checkpoint.resync_floor_bytes_per_s = floor_bytes_per_s;
}

void store_resync_complete(struct store *s, uint64_t group, void (*fn)(void *user, int err),
                           void *user)
{
    struct group *g = store_existing_group(s, group);
    assert(g->resync.needed && g->resync.since != GROUP_SINCE_NONE); /* A resync has begun. */
    assert(g->resync.starting == RESYNC_START_NONE && g->resync.completing == COMPLETE_NONE);
    assert(s->map.group[g->page].stale_chunks == 0);
    resyncs_complete(&s->resyncs, g, (struct callback){fn, user});
}

void store_resync_give_up(struct store *s, uint64_t group, void (*fn)(void *user, int err),
                          void *user)
{
    struct map_group *regions = &s->map.group[store_existing_group(s, group)->page];
    for (uint32_t k = 0; k < regions->n; k++)
        for (unsigned i = 0; i < REGION_CHUNKS; i++)
            map_set_stale(&s->map, regions->ref[k].region, i, false);
    regions->settled_chunks = 0;
    store_resync_complete(s, group, fn, user);
}

uint64_t store_find_stale(const struct store *s, uint64_t group, uint64_t chunk)
{
    return map_next_stale(&s->map, store_existing_group(s, group)->page, chunk);
}

/* ---- scrub ---- */

void store_scrub_place(const struct store *s, uint64_t group, struct store_scrub_place *ret)
{
    const struct group *g = groups_find(&s->groups, group);
    *ret = g ? g->scrub : (struct store_scrub_place){0};
}

void store_rewrite_table(struct store *s, uint64_t group)
{
    struct group *g = store_existing_group(s, group);
    uint32_t blocks = TABLE_COPIES * table_pages_count(g->snapshots.table);
    if (blocks == 0 || blocks > budget_spare(&s->budget, RESERVE_OVERWRITE))
        return;

    groups_set_table(&s->groups, g, table_copy(g->snapshots.table));
    groups_touch(&s->groups, g);
}

void store_scrub_set_place(struct store *s, uint64_t group, const struct store_scrub_place *place,
                           bool soon)
{
    struct group *g = groups_find(&s->groups, group);
    if (!g)
        return;

    if (place->passes != g->scrub.passes)
        store_rewrite_table(s, group);

    g->scrub = *place;
    groups_touch(&s->groups, g);
    if (soon)
        env_note_change(&s->env);
}

uint64_t store_temporary_bytes(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    return g ? s->map.group[g->page].temporary_blocks * BLOCK_SIZE : 0;
}

uint64_t store_used_bytes(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    return g ? s->map.group[g->page].used_blocks * BLOCK_SIZE : 0;
}

bool store_has_changed_after(const struct store *s, uint64_t group, uint64_t slot)
{
    const struct map_group *regions = &s->map.group[groups_find(&s->groups, group)->page];
    for (uint32_t i = 0; i < regions->n; i++)
        if (regions->ref[i].region->changed_at > slot)
            return true;
    return false;
}

uint64_t store_last_write(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    for (uint64_t slot = g->log.last; slot > max_u64(g->applied, g->log.base.slot); slot--) {
        const struct entry *e = slot_at(&g->log, slot)->entry;

        /* A lost entry may have been a write. */
        if (!e || e->kind == ENTRY_WRITE || e->kind == ENTRY_TRIM || e->kind == ENTRY_ZERO)
            return slot;
    }

    /* Among the applied entries, the regions know the last change. */
    const struct map_group *regions = &s->map.group[g->page];
    uint64_t last = 0;
    for (uint32_t i = 0; i < regions->n; i++)
        last = max_u64(last, regions->ref[i].region->changed_at);
    return last;
}

uint32_t store_count_regions(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    return g ? s->map.group[g->page].n : 0;
}

uint64_t store_next_view(const struct store *s, uint64_t group, uint32_t region, uint64_t after)
{
    const struct group *g = groups_find(&s->groups, group);
    return g ? scrub_next_view(&s->blocks, g, region, after) : 0;
}

uint32_t store_next_region(const struct store *s, uint64_t group, uint32_t from)
{
    const struct group *g = groups_find(&s->groups, group);
    return g ? scrub_next_region(&s->blocks, g, from) : UINT32_MAX;
}

void store_scrub_next(struct store *s, struct store_scrub *c)
{
    assert(c->fn && c->block % CHUNK_BLOCKS == 0);
    scrub_next(&s->blocks, c);
}

void store_scrub_meta_next(struct store *s, struct store_scrub_meta *m)
{
    assert(m->fn);
    scrub_meta_next(&s->meta_scrub, m);
}

void store_digest(struct store *s, struct store_digest *d)
{
    assert(d->fn);
    scrub_digest(&s->blocks, d);
}

void store_crcs(struct store *s, struct store_crcs *c)
{
    assert(c->fn && c->block % CHUNK_BLOCKS == 0);
    scrub_crcs(&s->blocks, c);
}
