/* SPDX-License-Identifier: Apache-2.0 */
/* The beginning and the end of a resync (docs/internals/resync.md#3-beginning-a-resync). This
 * replica's log does not reach the entries that the peers' logs still hold. It therefore takes over
 * a peer's position C, and every chunk that may have changed in between becomes stale.
 *
 * A drain comes first: the group's overlay is written back, and no more blocks are installed. Then,
 * while no checkpoint is running, the store sets the stale marks, the position and the log. The
 * next checkpoint makes them durable, and all groups that begin in the same iteration share it.
 *
 * Invariants:
 *  - No COMMIT record of the group is written before both checkpoint headers have the new position.
 *  - Until then the store receives no entry above C, because a log must not have a gap.
 *  - After a crash before the first checkpoint header, the group has its old position and log, and
 *    needs a resync. If the log was emptied, the old log is cut above C. */
#include "base/util/mark.h"
#include "replica/store/repair/resync.h"

void resyncs_init(struct resyncs *r, struct checkpoint *checkpoint, struct repairs *repairs)
{
    *r = (struct resyncs){.blocks = checkpoint->blocks,
                          .budget = checkpoint->budget,
                          .checkpoint = checkpoint,
                          .repairs = repairs};
    list_init(&r->draining);
    list_init(&r->exchanges);
}

static struct map_group *regions_of(const struct resyncs *r, const struct group *g)
{
    return &r->blocks->map->group[g->page];
}

/* ---- the drain ---- */

/* Write-back is not throttled while a group waits for a drain or for its two checkpoint headers. */
static void set_waiting(struct resyncs *r, struct group *g, void (*on_drained)(void *user),
                        enum resync_start_state starting)
{
    struct group_resync *resync = &g->resync;
    r->checkpoint->n_urgent -= resync->on_drained || resync->starting != RESYNC_START_NONE;
    resync->on_drained = on_drained;
    resync->starting = starting;
    r->checkpoint->n_urgent += resync->on_drained || resync->starting != RESYNC_START_NONE;

    list_remove(&resync->drain_link);
    if (on_drained)
        list_push_back(&r->draining, &resync->drain_link);
}

void resyncs_drain(struct resyncs *r, struct group *g, void (*fn)(void *user), void *user)
{
    g->resync.paused = true;
    g->resync.user = user;
    set_waiting(r, g, fn, RESYNC_START_NONE);
    env_kick(r->blocks->env);
}

static void unpause(struct resyncs *r, struct group *g)
{
    set_waiting(r, g, NULL, RESYNC_START_NONE);
    g->resync.paused = false;

    if (r->blocks->env->dead)
        return;
    repairs_resume(r->repairs, g);
    resyncs_resume_exchanges(r, g);
}

void resyncs_start_cancel(struct resyncs *r, struct group *g)
{
    unpause(r, g);
}

void resyncs_poll(struct resyncs *r)
{
    struct store_env *env = r->blocks->env;
    struct list drained; /* A separate list, because a callback may begin another drain. */
    list_init(&drained);

    list_for_each_safe(n, &r->draining) {
        const struct group *g = container_of(n, struct group, resync.drain_link);
        if (overlay_has_group(r->blocks->overlay, g->page)) {
            env->checkpoint_requested = true;
            continue;
        }
        list_remove(n);
        list_push_back(&drained, n);
    }

    for (struct list *n; (n = list_pop_front(&drained));) {
        struct group *g = container_of(n, struct group, resync.drain_link);
        void (*fn)(void *user) = g->resync.on_drained;
        set_waiting(r, g, NULL, RESYNC_START_NONE);
        if (!env->dead)
            fn(g->resync.user);
    }
}

/* ---- moving the position ---- */

/* Returns the slot through which the member needs no blocks, apart from an earlier resync. */
static uint64_t needs_none_through(const struct group *g, const struct store_resync_start *start)
{
    return max_u64(g->applied, group_is_witness(g) ? start->stable : 0);
}

static bool may_have_changed(const struct group *g, const struct store_resync_start *start,
                             const struct listed_region *listed)
{
    return start->anew || listed->changed_at > needs_none_through(g, start);
}

/* A member of a coded group also needs the temporary fragments above its stable slot (E11). */
static bool needs_temporary_region(const struct group *g, const struct store_resync_start *start,
                                   const struct listed_region *listed)
{
    return group_is_coded(g) && may_have_changed(g, start, listed) &&
           listed->changed_at > start->stable;
}

/* Validates the source's listing, and checks that the regions which it adds fit into the table. */
static int check_listing(const struct resyncs *r, const struct group *g,
                         const struct store_resync_start *start)
{
    uint64_t new_rows = 0;
    for (uint32_t i = 0; i < start->n; i++) {
        const struct listed_region *listed = &start->listing[i];
        uint64_t regions_max =
            GROUP_BLOCKS_MAX / label_unit_blocks(&g->committed.label) / REGION_BLOCKS;
        bool is_ascending = i == 0 || listed->region > listed[-1].region;
        if (!is_ascending || listed->region >= regions_max || listed->changed_at > start->to.slot)
            return -EINVAL;

        new_rows += may_have_changed(g, start, listed) &&
                    !map_find_region(r->blocks->map, g->page, listed->region);
        new_rows += needs_temporary_region(g, start, listed) &&
                    !map_find_region(r->blocks->map, g->page, TEMPORARY_REGION + listed->region);
    }

    bool fits = budget_has_rows(r->budget, new_rows);
    MARK_IF(!fits, "resync start: the region table is too small");
    return fits ? 0 : -ENOSPC;
}

int resyncs_start_check(const struct resyncs *r, const struct group *g,
                        const struct store_resync_start *start)
{
    const struct store_env *env = r->blocks->env;
    struct ballot e;
    if (!g)
        return -EINVAL;

    bool is_draining =
        g->resync.needed && g->resync.paused && g->resync.starting == RESYNC_START_NONE;
    bool has_valid_position = start->to.slot > g->applied && start->to.slot <= BIRTH_MAX &&
                              start->stable <= start->to.slot;
    if (!is_draining || !has_valid_position)
        return -EINVAL;

    /* The position moves only between checkpoints, when all changes of the group are in the map. */
    bool is_between_checkpoints =
        !env->dead && !env->closing && r->checkpoint->state == CHECKPOINT_IDLE;
    if (!is_between_checkpoints || overlay_has_group(r->blocks->overlay, g->page))
        return -EAGAIN;

    /* The log can be kept only if it contains the new position. */
    if (start->keep_log &&
        !(slot_index_ballot(&g->log, start->to.slot, &e) && ballot_equal(&e, &start->to.e)))
        return -EINVAL;

    if (TABLE_COPIES * table_pages_count(start->table) > budget_spare(r->budget, RESERVE_FREEING))
        return -ENOSPC;
    return check_listing(r, g, start);
}

/* Marks the chunks that exist here or at the source. `present` may be NULL. */
static void mark_region(struct map *map, struct region *region, const uint64_t *present,
                        uint64_t changed_at)
{
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        if (bit_get(region->row.present, i) || (present && bit_get(present, i)))
            map_set_stale(map, region, i, true);
    region->changed_at = region->row.changed_at = max_u64(region->changed_at, changed_at);
    map_mark_dirty(map, region);
}

/* Marks the regions that the source changed since the local applied slot, and the regions that the
 * source does not have. Such a region means nothing if either side is a witness. */
static void mark_stale_chunks(struct resyncs *r, const struct group *g,
                              const struct store_resync_start *start)
{
    struct map *map = r->blocks->map;
    const struct map_group *own = regions_of(r, g);

    /* Both lists are sorted, so one pass finds the regions that only this replica has. */
    for (uint32_t i = 0, k = 0; i < own->n && !start->is_partial && !group_is_witness(g); i++) {
        if (group_is_temporary(g, own->ref[i].number) && !start->anew)
            break;
        while (k < start->n && start->listing[k].region < own->ref[i].number)
            k++;
        if (k < start->n && start->listing[k].region == own->ref[i].number)
            continue;
        MARK("resync start: a region that the source does not have");
        mark_region(map, own->ref[i].region, NULL, start->to.slot);
    }

    for (uint32_t i = 0; i < start->n; i++) {
        const struct listed_region *listed = &start->listing[i];
        if (may_have_changed(g, start, listed))
            mark_region(map, map_make_region(map, g->page, listed->region), listed->present,
                        listed->changed_at);
        if (needs_temporary_region(g, start, listed))
            mark_region(map, map_make_region(map, g->page, TEMPORARY_REGION + listed->region),
                        listed->present, listed->changed_at);
    }
}

/* Makes the source's position the applied slot and the floor of the log. */
static void move_log(struct resyncs *r, struct group *g, const struct store_resync_start *start)
{
    struct groups *groups = r->blocks->groups;
    g->applied = g->logged_commit = start->to.slot;
    if (start->anew)
        memset(&g->history, 0, sizeof g->history);
    log_history_add(&g->history, &start->to);

    MARK_IF(start->keep_log, "resync start: the log's tail stays");
    MARK_IF(!start->keep_log, "resync start: the log is emptied");
    /* A log that does not contain the position may have entries that were never chosen. */
    if (!start->keep_log) {
        wal_append_cut(r->checkpoint->wal, env_next_token(r->blocks->env), g->id,
                       start->to.slot + 1);
        groups_cut(groups, g, g->log.base.slot + 1);
    }

    groups_set_floor(groups, g, &start->to);
    if (g->uncommitted && g->uncommitted->slot <= start->to.slot)
        groups_set_uncommitted(g, NULL, 0);
    groups_set_committed(g, &start->membership);
}

void resyncs_start(struct resyncs *r, struct group *g, const struct store_resync_start *start,
                   void (*fn)(void *user), void *user)
{
    struct group_resync *resync = &g->resync;
    mark_stale_chunks(r, g, start);
    damage_move_to(r->blocks->damage, g->page, start->to.slot);

    /* `since` keeps its lowest value, because stale marks of an earlier beginning remain. */
    resync->anew |= start->anew;
    g->stable = max_u64(g->stable, start->stable);
    resync->since = start->anew ? 0 : min_u64(resync->since, g->applied);
    resync->since = max_u64(resync->since, group_omits_through(g, 0));
    resync->start = start->to.slot;

    move_log(r, g, start);

    /* All frozen versions belong to another history. */
    if (start->anew && snapshots_have_histories(&g->snapshots))
        groups_reclaim(r->blocks->groups, g, 1);
    groups_set_table(r->blocks->groups, g, table_copy(start->table));

    resync->on_started = fn;
    resync->user = user;
    set_waiting(r, g, NULL, RESYNC_START_FIRST_CHECKPOINT);
    groups_touch(r->blocks->groups, g);
    env_note_change(r->blocks->env);
    env_request_checkpoint(r->blocks->env);

    /* The work that waits refers to the old position. */
    resyncs_cancel_completion(g);
    repairs_cancel(r->repairs, g);
    resyncs_cancel_exchanges(r, g);
}

/* ---- completion ---- */

void resyncs_complete(struct resyncs *r, struct group *g, struct callback done)
{
    struct group_resync *resync = &g->resync;
    resync->completing = COMPLETE_WANTED;
    resync->on_complete = done;
    groups_touch(r->blocks->groups, g);
    env_note_change(r->blocks->env);
    env_request_checkpoint(r->blocks->env);
}

static void end_completion(struct group *g, int err)
{
    g->resync.completing = COMPLETE_NONE;
    if (g->resync.on_complete.fn)
        g->resync.on_complete.fn(g->resync.on_complete.user, err);
}

void resyncs_cancel_completion(struct group *g)
{
    if (g->resync.completing != COMPLETE_NONE)
        end_completion(g, -ECANCELED);
}

void resyncs_on_checkpoint(struct resyncs *r, struct group *g)
{
    struct group_resync *resync = &g->resync;
    /* The new position must be in both checkpoint headers, because the newer one may rot. */
    if (resync->starting == RESYNC_START_FIRST_CHECKPOINT) {
        set_waiting(r, g, NULL, RESYNC_START_SECOND_CHECKPOINT);
        env_request_checkpoint(r->blocks->env);
    } else if (resync->starting == RESYNC_START_SECOND_CHECKPOINT) {
        MARK("resync start: durable in both checkpoint headers");
        unpause(r, g);
        if (resync->on_started)
            resync->on_started(resync->user);
    } else if (resync->completing == COMPLETE_IN_IMAGE) {
        MARK("resync: complete");
        groups_set_needs_resync(r->blocks->groups, g, false);
        resync->since = GROUP_SINCE_NONE;
        resync->anew = false;
        end_completion(g, 0);
    }
}

void resyncs_forget_group(struct resyncs *r, struct group *g)
{
    set_waiting(r, g, NULL, RESYNC_START_NONE);
    g->resync.paused = true;
    g->resync.on_marked.fn = NULL;
    resyncs_cancel_completion(g);
    repairs_cancel(r->repairs, g);
    resyncs_cancel_exchanges(r, g);
}

void resyncs_get_state(const struct resyncs *r, const struct group *g,
                       struct store_resync_state *ret)
{
    const struct group_resync *resync = &g->resync;
    const struct map_group *regions = regions_of(r, g);
    uint64_t blocks = minus_u64(regions->stale_chunks, regions->settled_chunks) * CHUNK_BLOCKS;
    *ret = (struct store_resync_state){
        .needs_resync = resync->needed,
        .resyncing = resync->needed && resync->since != GROUP_SINCE_NONE,
        .resync_start = resync->start,
        .exact_through = min_u64(resync->since, g->applied),
        .stale_chunks = regions->stale_chunks,
        .stale_bytes = min_u64(blocks, membership_size(&g->committed, g->size_blocks)) * BLOCK_SIZE,
        .resynced_bytes = resync->resynced_blocks * BLOCK_SIZE,
        .unchanged_bytes = resync->unchanged_blocks * BLOCK_SIZE,
    };
}
