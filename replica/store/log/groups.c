/* SPDX-License-Identifier: Apache-2.0 */
/* See groups.h. */
#include "replica/store/log/groups.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"

void groups_init(struct groups *all, struct large *large, uint32_t n_pages)
{
    *all = (struct groups){.large = large, .n_pages = n_pages};
    all->by_page = must_calloc(n_pages, sizeof(struct group *));
    list_init(&all->active);
    list_init(&all->resyncing);
    list_init(&all->reclaiming);
    list_init(&all->dropped);
}

static void free_group(struct groups *all, struct group *g)
{
    for (uint64_t slot = g->log.base.slot + 1; slot <= g->log.last; slot++)
        groups_clear_slot(all, g, slot);

    slot_index_free(&g->log);
    snapshots_free(&g->snapshots);
    free(g->uncommitted);
    free(g->checkpoint.image);
    free(g->checkpoint.clients);
    free(g);
}

void groups_free(struct groups *all)
{
    for (uint32_t page = 0; page < all->n_pages; page++)
        if (all->by_page[page])
            free_group(all, all->by_page[page]);
    free(all->by_page);
    hash_free(&all->by_id);
}

/* ---- creating and dropping ---- */

static struct group *add(struct groups *all, uint32_t page, uint64_t id)
{
    assert(id != 0 && !all->by_page[page]);
    struct group *g = all->by_page[page] = must_calloc(1, sizeof *g);
    g->id = id;
    g->page = page;
    list_init(&g->active_link);
    list_init(&g->durable_link);
    list_init(&g->dropped_link);
    list_init(&g->reclaim_link);
    list_init(&g->resync.link);
    list_init(&g->resync.drain_link);
    all->n_used++;
    return g;
}

struct group *groups_create(struct groups *all, const struct wal_group *created, uint64_t lsn)
{
    assert(!groups_find(all, created->group));
    if (all->n_used == all->n_pages)
        return NULL;

    while (all->by_page[all->first_free])
        all->first_free++;
    struct group *g = add(all, all->first_free, created->group);
    hash_put(&all->by_id, g->id, g);

    g->size_blocks = created->size_blocks;
    g->created_lsn = lsn;
    g->committed = created->membership;
    g->resync.since = GROUP_SINCE_NONE;
    g->identity = created->identity;

    /* A learner begins without data. */
    groups_set_needs_resync(all, g, membership_has_learner(&g->committed, &g->identity));
    groups_touch(all, g);
    return g;
}

/* Keeps the group in the list of groups with a reclaim pass. */
static void note_reclaiming(struct groups *all, struct group *g)
{
    if (g->dropped) /* All its blocks are freed anyway. */
        list_remove(&g->reclaim_link);
    else if (snapshots_are_reclaiming(&g->snapshots) && list_empty(&g->reclaim_link))
        list_push_back(&all->reclaiming, &g->reclaim_link);
}

static bool page_is_valid(const struct group_page *p)
{
    struct membership committed = membership_from_head(&p->committed);
    if (p->group == 0 || !membership_is_valid(&committed))
        return false;

    uint64_t applied = p->applied.slot;
    bool slots_are_applied =
        p->floor.slot <= applied && p->resync_start <= applied && p->stable <= applied;
    bool counts_fit = p->n_tail <= GROUP_TAIL_RUNS && p->divergence.n_peers <= MEMBERS_MAX;
    return applied <= BIRTH_MAX && slots_are_applied && counts_fit &&
           log_history_is_valid(&p->history);
}

struct group *groups_load(struct groups *all, uint32_t page, const struct group_page *p)
{
    bool dropped = p->flags & GROUP_FLAG_DROPPED;

    /* Only a dropped group may share its id with another page. */
    if (!page_is_valid(p) || (!dropped && groups_find(all, p->group)))
        return NULL;

    struct group *g = add(all, page, p->group);
    g->size_blocks = p->size_blocks;
    g->created_lsn = p->created_lsn;
    g->promised = p->promised;
    g->max_lease_ns = p->max_lease_ns;
    g->log = (struct slot_index){.base = p->floor, .last = p->floor.slot};
    g->applied = p->applied.slot;
    g->stable = g->checkpoint.stable = p->stable;
    g->committed = membership_from_head(&p->committed);
    g->retired = p->flags & GROUP_FLAG_RETIRED;
    g->quarantined = p->flags & GROUP_FLAG_QUARANTINED;
    g->identity = p->identity;
    g->history = p->history;
    log_history_add(&g->history, &p->applied);
    g->divergence = p->divergence;
    g->stamps = p->stamps;
    g->scrub = (struct store_scrub_place){
        .next = p->scrub_next, .passes = p->scrub_passes, .done_at = p->scrub_done_at};

    g->snapshots.reclaim = p->reclaim;
    memcpy(g->snapshots.stored.first, p->table, sizeof p->table);

    if (p->table_version > 0) { /* The rows are read later, if there are any. */
        g->snapshots.table = must_calloc(1, sizeof *g->snapshots.table);
        g->snapshots.table->version = p->table_version;
    }

    g->resync.anew = p->flags & GROUP_FLAG_ANEW;
    g->resync.lacks_blocks = p->flags & GROUP_FLAG_LEFT_BLOCKS;
    g->resync.since = p->since;
    g->resync.start = p->resync_start;

    g->dropped = dropped;
    note_reclaiming(all, g);
    if (dropped) {
        slot_index_set_base(&g->log, &p->applied);
        list_push_back(&all->dropped, &g->dropped_link);
    } else {
        hash_put(&all->by_id, g->id, g);
        groups_set_needs_resync(all, g, p->flags & GROUP_FLAG_NEEDS_RESYNC);
    }
    return g;
}

void groups_drop(struct groups *all, struct group *g)
{
    assert(!g->dropped);
    hash_remove(&all->by_id, g->id);
    g->dropped = true;
    list_push_back(&all->dropped, &g->dropped_link);
    groups_set_needs_resync(all, g, false);

    groups_cut(all, g, g->log.base.slot + 1);
    /* The ballot does not matter, because nothing reads this log again. */
    slot_index_set_base(&g->log, &(struct log_pos){.slot = g->applied});

    memset(&g->history, 0, sizeof g->history);
    g->replayed_commit = 0;
    groups_set_table(all, g, NULL);
}

void groups_release(struct groups *all, struct group *g)
{
    assert(g->dropped && g->users == 0 && list_empty(&g->durable_link));

    list_remove(&g->active_link);
    list_remove(&g->dropped_link);
    all->by_page[g->page] = NULL;
    all->n_used--;
    all->first_free = (uint32_t)min_u64(all->first_free, g->page);
    free_group(all, g);
}

/* ---- one group ---- */

void groups_set_table(struct groups *all, struct group *g, struct group_table *table)
{
    snapshots_replace(&g->snapshots, table);

    /* The next checkpoint writes the table to new pages, which must be reserved. */
    all->reserved_blocks -= g->table_reserved;
    g->table_reserved = TABLE_COPIES * table_pages_count(table);
    all->reserved_blocks += g->table_reserved;

    note_reclaiming(all, g);
    groups_touch(all, g);
}

void groups_reclaim(struct groups *all, struct group *g, uint64_t slot)
{
    snapshots_request_reclaim(&g->snapshots, slot);
    note_reclaiming(all, g);
    groups_touch(all, g);
}

/* Derives `retired` from the memberships, as the acceptor does. The store keeps the flag so that it
 * outlives those memberships. */
void groups_set_committed(struct group *g, const struct membership *m)
{
    if (membership_is_later(&g->committed, m))
        return;
    bool was_voter = membership_has_voter(&g->committed, &g->identity);
    g->committed = *m;
    g->retired = !membership_has_voter(m, &g->identity) && (was_voter || g->retired);
}

void groups_set_needs_resync(struct groups *all, struct group *g, bool needed)
{
    if (needed && !g->resync.needed)
        list_push_back(&all->resyncing, &g->resync.link);
    else if (!needed)
        list_remove(&g->resync.link);
    g->resync.needed = needed;
}

void groups_reserve(struct groups *all, struct slot_info *i, uint32_t blocks)
{
    assert(blocks <= UINT16_MAX && all->reserved_blocks >= i->reserved);
    all->reserved_blocks = all->reserved_blocks - i->reserved + blocks;
    i->reserved = (uint16_t)blocks;
}

void groups_clear_slot(struct groups *all, struct group *g, uint64_t slot)
{
    struct slot_info *i = slot_at(&g->log, slot);
    if (i->large)
        large_forget(all->large, i->large);
    g->n_lost -= i->state == SLOT_LOST;
    groups_reserve(all, i, 0);
    entry_unref(i->entry);
    *i = (struct slot_info){.state = SLOT_NONE};
}

void groups_cut(struct groups *all, struct group *g, uint64_t slot)
{
    slot = max_u64(slot, g->log.base.slot + 1); /* Replay meets cuts below the floor. */
    for (uint64_t s = slot; s <= g->log.last; s++)
        groups_clear_slot(all, g, s);
    slot_index_cut(&g->log, slot);

    /* A cut goes below the commit only when a lost entry is discarded. */
    g->replayed_commit = min_u64(g->replayed_commit, slot - 1);
    if (g->uncommitted && g->uncommitted->slot >= slot)
        groups_set_uncommitted(g, NULL, 0);
}

void groups_set_floor(struct groups *all, struct group *g, const struct log_pos *base)
{
    assert(base->slot <= g->applied);
    for (uint64_t s = g->log.base.slot + 1; s <= base->slot && s <= g->log.last; s++)
        groups_clear_slot(all, g, s);
    slot_index_set_base(&g->log, base);
}

/* Records the ballots of the slots above `applied` in the page. Recovery can then tell that such
 * a slot existed, even if the WAL has lost it. */
static void record_tail(const struct group *g, struct group_page *p)
{
    for (uint32_t i = 0; i < g->log.n_runs && p->n_tail < GROUP_TAIL_RUNS; i++) {
        struct run r = g->log.run[i];
        if (r.last <= g->applied)
            continue;
        MARK("checkpoint: names a tail");
        r.first = max_u64(r.first, g->applied + 1);
        p->tail[p->n_tail++] = r;
    }
}

void groups_set_uncommitted(struct group *g, const struct membership *m, uint64_t slot)
{
    free(g->uncommitted);
    g->uncommitted = NULL;
    if (!m)
        return;
    g->uncommitted = must_calloc(1, sizeof *m);
    *g->uncommitted = *m;
    g->uncommitted->slot = slot;
}

void groups_fill_page(const struct group *g, struct group_page *ret)
{
    bool resyncing = g->resync.needed && g->resync.completing != COMPLETE_IN_IMAGE;
    /* The next start would refuse a page that breaks these conditions. */
    assert(g->applied <= BIRTH_MAX && g->stable <= g->applied && g->resync.start <= g->applied);

    ret->group = g->id;
    ret->identity = g->identity;
    ret->size_blocks = g->size_blocks;

    ret->flags = (g->retired ? GROUP_FLAG_RETIRED : 0) | (g->dropped ? GROUP_FLAG_DROPPED : 0) |
                 (g->quarantined ? GROUP_FLAG_QUARANTINED : 0) |
                 (g->resync.lacks_blocks ? GROUP_FLAG_LEFT_BLOCKS : 0) |
                 (resyncing ? GROUP_FLAG_NEEDS_RESYNC : 0) |
                 (resyncing && g->resync.anew ? GROUP_FLAG_ANEW : 0);

    ret->created_lsn = g->created_lsn;
    ret->promised = g->promised;
    ret->max_lease_ns = g->max_lease_ns;
    ret->applied = slot_index_pos(&g->log, g->applied);
    ret->floor = g->log.base;
    ret->stable = g->stable;

    ret->committed = membership_to_head(&g->committed);
    if (g->uncommitted)
        ret->uncommitted = membership_to_head(g->uncommitted);
    record_tail(g, ret);

    ret->history = g->history;
    ret->divergence = g->divergence;
    ret->stamps = g->stamps;
    ret->since = resyncing ? g->resync.since : GROUP_SINCE_NONE;
    ret->resync_start = g->resync.start;
    ret->scrub_next = g->scrub.next;
    ret->scrub_passes = g->scrub.passes;
    ret->scrub_done_at = g->scrub.done_at;
    ret->reclaim = g->snapshots.reclaim;
    ret->table_version = table_version(g->snapshots.table);
}
