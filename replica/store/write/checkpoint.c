/* SPDX-License-Identifier: Apache-2.0 */
/* See checkpoint.h. */
#include "replica/store/write/checkpoint.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/store/write/reclaim.h"
#include "replica/store/write/stable.h"

/* A checkpoint starts when resyncs have filled this fraction of the overlay. */
#define RESYNC_FRACTION 8u
#define LOOSE_BLOCKS_MAX (512 * MIB_BLOCKS)
/* One checkpoint frees this many regions of dropped groups, which is up to 16 GiB. */
#define DROP_REGIONS_MAX 64u
/* A region with histories has many more leaves, and counts as this many regions. */
#define DROP_HISTORIES_WEIGHT 16u
/* A read may look at each layer of a chunk in the overlay. */
#define LAYERS_MAX 8u

static struct groups *groups_of(const struct checkpoint *c)
{
    return c->blocks->groups;
}

/* ---- when a checkpoint starts ---- */

bool checkpoint_is_useful(const struct checkpoint *c)
{
    return c->env->changes != c->saved_changes || c->blocks->overlay->active.n_chunks > 0;
}

/* Returns how many blocks of large writes may wait for a checkpoint. The blocks that large writes
 * replace are free only after a checkpoint header. */
static uint64_t loose_limit(const struct checkpoint *c)
{
    uint64_t limit = min_u64(LOOSE_BLOCKS_MAX, c->log_space->ring_bytes / 2 / BLOCK_SIZE);
    if (extents_can_grow(c->extents))
        return limit;
    uint64_t spare = budget_spare(c->budget, RESERVE_CREDIT) + c->extents->allocator->loose_blocks;
    return min_u64(limit, spare / 4);
}

/* Other users of the arena may have most of the memory. */
static bool is_short_of_memory(const struct checkpoint *c)
{
    const struct arena *a = c->env->reactor->arena;
    return arena_used_bytes(a) > arena_limit_bytes(a) / 4 * 3;
}

static bool has_dropped_group_to_free(const struct checkpoint *c)
{
    list_for_each(n, &groups_of(c)->dropped)
        if (container_of(n, struct group, dropped_link)->users == 0)
            return true;
    return false;
}

bool checkpoint_is_wanted(struct checkpoint *c)
{
    const struct overlay_generation *active = &c->blocks->overlay->active;
    uint64_t limit = c->env->options.overlay_bytes;
    bool by_resync = active->resynced_bytes > limit / RESYNC_FRACTION;
    bool by_overlay = active->bytes > limit / 2;
    bool by_layers = active->most_layers >= LAYERS_MAX;
    bool by_large = (uint64_t)c->large->active.n * SLAB_BLOCKS > loose_limit(c);
    bool by_space = budget_wants_checkpoint(c->budget);
    bool by_memory =
        active->bytes > (c->env->caller_waits ? 0 : limit / 16) && is_short_of_memory(c);

    MARK_IF(by_resync, "checkpoint: wanted by a resync");
    MARK_IF(by_overlay, "checkpoint: wanted by the overlay");
    MARK_IF(by_layers, "checkpoint: wanted by many snapshots");
    MARK_IF(by_large, "checkpoint: wanted by large writes");
    MARK_IF(by_space, "checkpoint: wanted by a full disk");
    MARK_IF(by_memory, "checkpoint: wanted by memory");

    return by_resync || by_overlay || by_layers || by_large || by_space || by_memory ||
           has_dropped_group_to_free(c) || reclaim_is_wanted(c->blocks, c->budget) ||
           log_space_wants_checkpoint(c->log_space, checkpoint_is_useful(c));
}

/* ---- dropped groups ---- */

/* Lets write-back free the region's blocks. That takes at most two blocks, for the region's pages
 * between two batches. Returns the amount of work, which is 0 if the region was empty and is
 * removed. */
static uint32_t erase_region(struct checkpoint *c, struct region *r)
{
    struct overlay *overlay = c->blocks->overlay;
    const struct overlay_region *changes =
        overlay_find_region(&overlay->active, r->row.group_page, r->row.region);
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        map_set_stale(c->blocks->map, r, i, false);

    if (!changes && map_region_is_empty(r)) {
        map_remove_region(c->blocks->map, r);
        return 0;
    }

    /* Each chunk is set to NEVER, so that write-back releases all its blocks. */
    bool histories = r->row.histories.state == POINTER_DATA;
    for (unsigned i = 0; i < REGION_CHUNKS; i++) {
        if (!bit_get(r->row.present, i) && !(changes && changes->chunk[i]))
            continue;
        uint64_t number = (uint64_t)r->row.region * REGION_CHUNKS + i;
        struct overlay_chunk *chunk = overlay_change(overlay, r->row.group_page, number);
        chunk->essential = true;
        overlay_set_range(overlay, chunk, 0, CHUNK_BLOCKS, &(struct pointer){0});
        if (chunk->facts) /* They are applied after the layers. */
            overlay_drop_facts(overlay, chunk);
        if (histories)
            overlay_reserve_history(overlay, r->row.group_page, number, 0);
    }

    return histories ? DROP_HISTORIES_WEIGHT : 1;
}

/* A group's page is freed by the checkpoint after the one that has erased its last region. */
static void erase_dropped_groups(struct checkpoint *c)
{
    uint64_t spare = max_u64(budget_spare(c->budget, RESERVE_FREEING), 1);
    uint64_t erased = 0, most = min_u64(spare, DROP_REGIONS_MAX);
    list_for_each(n, &groups_of(c)->dropped) {
        struct group *g = container_of(n, struct group, dropped_link);
        const struct map_group *regions = &c->blocks->map->group[g->page];
        for (uint32_t i = regions->n; i-- > 0 && erased < most;)
            erased += erase_region(c, regions->ref[i].region);

        g->checkpoint.releasing = regions->n == 0 && g->users == 0;
        if (g->checkpoint.releasing)
            groups_touch(groups_of(c), g);
    }
}

/* ---- the start ---- */

/* Records the commit of each group that the checkpoint saves or that has unapplied entries. */
static void append_commits(struct checkpoint *c)
{
    groups_for_each_active(g, groups_of(c)) {
        /* With an older checkpoint header, the commit of a group whose resync is beginning would
         * apply local entries that were never chosen. */
        if (g->dropped || g->resync.starting != RESYNC_START_NONE)
            continue;

        if ((g->dirty || g->applied < g->log.last) && group_commit(g) > 0)
            wal_append_commit(c->wal, env_next_token(c->env), g->id, group_commit(g));
    }
}

/* Copies the state of a dirty group into its "image", which is the page that this checkpoint will
 * write. The group itself continues to change meanwhile. */
static void take_image(struct checkpoint *c, struct group *g)
{
    g->checkpoint.frozen_applied = g->applied;
    if (!g->dirty)
        return;

    g->dirty = false;
    g->checkpoint.image = must_calloc(1, sizeof *g->checkpoint.image);

    /* A page of zeroes is absent from meta, which frees it. */
    if (g->checkpoint.releasing)
        return;

    /* The checkpoints that begin a resync must not also complete it. */
    if (g->resync.completing == COMPLETE_WANTED && g->resync.starting == RESYNC_START_NONE) {
        assert(g->resync.needed && c->blocks->map->group[g->page].stale_chunks == 0);
        g->resync.completing = COMPLETE_IN_IMAGE;
    }

    groups_fill_page(g, g->checkpoint.image);

    /* The group's page has no room for the end of a long list of clients, or for the writer's
     * lock. */
    if (!bytes_are_zero(membership_end(&g->committed), CLIENTS_END_BYTES) || g->uncommitted) {
        struct clients_page *p = g->checkpoint.clients = must_calloc(1, sizeof *p);
        memcpy(p->committed, membership_end(&g->committed), sizeof p->committed);
        if (g->uncommitted)
            memcpy(p->uncommitted, membership_end(g->uncommitted), sizeof p->uncommitted);
    }

    /* Only memory knows divergent blocks, so a restart must scrub from the beginning. */
    if (g->scrub.next > 0 && damage_has_divergent(c->blocks->damage, g->page))
        g->checkpoint.image->scrub_next = 0;
}

static void freeze_table(struct checkpoint *c, struct group *g)
{
    if (!snapshots_freeze(&g->snapshots))
        return;
    list_push_back(&c->write_back->tables, &g->snapshots.stored.link);
    g->frozen_table_reserved = g->table_reserved;
    g->table_reserved = 0;
}

/* Freezes the overlay, and gives write-back the facts about each group as they are now. */
static void freeze_overlay(struct checkpoint *c)
{
    struct write_back *w = c->write_back;
    write_back_begin(w);

    /* A drive with slow flushes may seek for each write, so adjacent blocks are merged even beside
     * clients. A write that takes a sixteenth of a flush does not delay them noticeably. */
    w->least_merged_blocks =
        (uint32_t)min_u64(wal_flush_bytes(c->wal) / 16 / BLOCK_SIZE, WRITE_BACK_MERGE_BLOCKS);

    groups_for_each_active(g, groups_of(c))
        freeze_table(c, g);
    for (uint32_t i = 0; i < w->n_regions; i++) {
        const struct group *g = groups_of(c)->by_page[w->region[i]->group_page];
        w->region[i]->views = g->snapshots.frozen_views;
        w->region[i]->anew = g->resync.anew;
        w->region[i]->omits_through = group_omits_through(g, w->region[i]->number);
    }
}

void checkpoint_start(struct checkpoint *c)
{
    assert(c->state == CHECKPOINT_IDLE && c->env->ready && !c->env->dead);
    c->state = CHECKPOINT_COMMIT;
    c->env->checkpoint_requested = false;

    /* These steps add work to the overlay, so they precede the freeze. */
    erase_dropped_groups(c);
    groups_for_each_active(g, groups_of(c))
        stable_begin_checkpoint(c->blocks, g);
    reclaim_step(c->blocks, c->budget);

    /* Fix the position in the WAL, and the state of the groups at that position. */
    append_commits(c);
    log_space_cut(c->log_space);
    groups_for_each_active(g, groups_of(c))
        take_image(c, g);
    c->saved_changes = c->env->changes;
    c->token = c->env->token;

    /* Write-back waits for the reads that have begun until now. */
    c->env->read_phase++;
    assert(c->env->n_reads[c->env->read_phase & 1] == 0); /* Only two phases have reads. */

    /* These limits set the pace of write-back. */
    c->wal_room = min_u64(log_space_checkpoint_bytes(c->log_space), wal_room(c->wal) / 2);
    c->slabs_taken = c->large->taken_blocks;
    c->slab_room = loose_limit(c) / 2;

    large_freeze(c->large);
    freeze_overlay(c);
}

/* ---- write-back ---- */

/* Returns true if a slow write-back would make requests wait. */
static bool is_short_of_room(const struct checkpoint *c)
{
    if (c->env->caller_waits || log_space_is_short(c->log_space) || is_short_of_memory(c))
        return true;

    bool overlay_is_nearly_full =
        overlay_bytes(c->blocks->overlay) > c->env->options.overlay_bytes / 4 * 3;
    bool has_used_slab_room = c->large->taken_blocks - c->slabs_taken > c->slab_room;
    return overlay_is_nearly_full || budget_is_low(c->budget) || has_used_slab_room;
}

static struct throttle_input throttle_input_of(const struct checkpoint *c)
{
    const struct overlay *o = c->blocks->overlay;
    uint64_t appended = wal_head_lsn(c->wal) - c->log_space->started_lsn;
    uint64_t applied = minus_u64(o->active.bytes, o->active.resynced_bytes);
    bool has_resynced = o->frozen.resynced_bytes > 0;
    bool has_clients =
        env_has_clients(c->env) || (has_resynced && background_has_clients(&c->env->background));

    /* Peers keep their logs for the beginning of a resync only for a limited time. */
    bool must_hurry = c->env->closing || c->n_urgent > 0;

    return (struct throttle_input){
        .gentle = has_clients && !must_hurry && !is_short_of_room(c),
        .resync_waits = !list_empty(&groups_of(c)->resyncing),
        .resync_is_urgent = c->resync_is_urgent,
        .resync_floor_bytes_per_s = has_resynced ? c->resync_floor_bytes_per_s : 0,
        .room_used =
            (uint32_t)max_u64(throttle_fraction(appended, c->wal_room),
                              throttle_fraction(applied, c->env->options.overlay_bytes / 2)),
    };
}

/* ---- the checkpoint header ---- */

/* Begins the commit of meta. It fills in the checkpoint header, and completes the groups' pages
 * with their new floors and the places of their tables. */
static void begin_header(struct checkpoint *c)
{
    struct batch *batch = &c->write_back->batch;
    /* Everything that the header will refer to has been written and flushed. */
    assert(c->blocks->overlay->frozen.regions.n == 0 && list_empty(&c->write_back->tables));
    assert(c->write_back->in_flight == 0 && c->extents->n_flushing == 0);

    struct root *header = meta_commit_begin(c->meta);
    header->retired_blocks += batch->retired_blocks + large_release_frozen(c->large);
    header->replaced_pages += batch->replaced_pages;
    batch->retired_blocks = batch->replaced_pages = 0;
    log_space_fill_header(c->log_space, header);

    groups_for_each_active(g, groups_of(c)) {
        g->checkpoint.next_floor = log_space_next_floor(c->log_space, g);
        if (g->checkpoint.image && !g->dropped)
            g->checkpoint.image->floor = slot_index_pos(&g->log, g->checkpoint.next_floor);

        /* The table is written, so its reservation ends. */
        groups_of(c)->reserved_blocks -= g->frozen_table_reserved;
        g->frozen_table_reserved = 0;

        if (!g->checkpoint.image)
            continue;
        assert(g->checkpoint.image->floor.slot <= g->checkpoint.image->applied.slot);
        memcpy(g->checkpoint.image->table, g->snapshots.stored.first,
               sizeof g->checkpoint.image->table);
        meta_mark_dirty(c->meta, g->page);
        meta_mark_dirty(c->meta, meta_clients_page0(&c->meta->geometry) + g->page);
    }
}

/* Frees the group's image, and raises its floor now that the checkpoint header is durable. */
static void finish_group(struct checkpoint *c, struct group *g)
{
    free(g->checkpoint.image);
    free(g->checkpoint.clients);
    g->checkpoint.image = NULL;
    g->checkpoint.clients = NULL;

    log_space_end_copies(g);
    stable_end_checkpoint(c->blocks, g);

    if (g->checkpoint.next_floor <= g->log.base.slot)
        return;
    struct log_pos floor = slot_index_pos(&g->log, g->checkpoint.next_floor);
    groups_set_floor(groups_of(c), g, &floor);
    c->on_floor(c->user, g);
}

/* The checkpoint header is durable, so the space that only its predecessor needed becomes free. */
static void finish(struct checkpoint *c)
{
    struct groups *groups = groups_of(c);
    allocator_promote(c->extents->allocator);
    budget_on_checkpoint(c->budget);
    overlay_end_frozen(c->blocks->overlay);
    log_space_trim(c->log_space);

    c->state = CHECKPOINT_IDLE;
    c->n_done++;
    groups_for_each_active(g, groups)
        finish_group(c, g);

    /* A group that is clean and has an empty log costs later checkpoints no time. */
    list_for_each_safe(n, &groups->active) {
        struct group *g = container_of(n, struct group, active_link);
        log_space_note_group(c->log_space, g);
        MARK_IF(g->checkpoint.releasing, "checkpoint: the page of a dropped group is freed");
        if (g->checkpoint.releasing)
            groups_release(groups, g);
        else if (!g->dirty && slot_index_length(&g->log) == 0)
            list_remove(n);
    }

    env_note_room(c->env);
    c->on_checkpoint(c->user);
}

/* The checkpoint header frees the slabs of entries that were cut, and their batches may have been
 * in flight when the checkpoint began. Once those slabs are reused, recovery takes such a batch for
 * torn unless it is confirmed. The checkpoint header confirms it, but the checkpoint header may
 * rot, so a later batch confirms it too. */
static void confirm_large_writes(struct checkpoint *c)
{
    if (c->large->frozen.n == 0)
        return;
    c->token = env_next_token(c->env);
    wal_confirm(c->wal, c->token);
}

/* The flush of a batch's slabs may be the one that reports a failure of write-back. Such a flush
 * has succeeded when its records are durable. */
static void await_flushes_of_slabs(struct checkpoint *c)
{
    if (c->large->n_flushing == 0)
        return;
    MARK("checkpoint: waits for a flush of slabs");
    c->token = c->env->token;
}

void checkpoint_advance(struct checkpoint *c)
{
    const struct store_env *env = c->env;

    /* Write-back needs durable COMMIT records, and must not change a place that an earlier read
     * uses. */
    if (c->state == CHECKPOINT_COMMIT && env->durable_token >= c->token &&
        env->n_reads[(env->read_phase - 1) & 1] == 0) {
        confirm_large_writes(c);
        c->state = CHECKPOINT_WRITE_BACK;
    }

    if (c->state == CHECKPOINT_WRITE_BACK) {
        struct throttle_input input = throttle_input_of(c);
        if (write_back_advance(c->write_back, &input))
            c->state = CHECKPOINT_FLUSH;
    }

    if (c->state == CHECKPOINT_FLUSH && extents_flush(c->extents)) {
        await_flushes_of_slabs(c);
        c->state = CHECKPOINT_CONFIRM;
    }

    if (c->state == CHECKPOINT_CONFIRM && env->durable_token >= c->token) {
        begin_header(c);
        c->state = CHECKPOINT_META;
    }

    if (c->state == CHECKPOINT_META && meta_commit_advance(c->meta))
        finish(c);
}
