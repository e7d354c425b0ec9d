/* SPDX-License-Identifier: Apache-2.0 */
/* Connects the store's modules, and runs their background work at the end of each iteration in
 * which one of them called env_kick(). */
#include <stdlib.h>

#include "base/util/must.h"
#include "replica/store/store_internal.h"

/* ---- the end of an iteration ---- */

static void on_again_timer(struct timer *t)
{
    /* The hook runs after the timers. */
}

/* A trickle of changes must not put off the checkpoint for ever, because only a checkpoint frees
 * the blocks that were trimmed or replaced. */
#define BUSY_PERIODS_MAX 6u

/* Requests a checkpoint if nothing has changed for a whole period, or after too many busy periods.
 */
static void on_idle_timer(struct timer *t)
{
    struct store *s = container_of(t, struct store, idle_timer);
    bool due = s->idle_changes == s->env.changes || ++s->busy_periods >= BUSY_PERIODS_MAX;
    if (due && checkpoint_is_useful(&s->checkpoint))
        s->env.checkpoint_requested = true;
    env_kick(&s->env);
}

static void start_checkpoint_if_wanted(struct store *s)
{
    struct store_env *env = &s->env;
    struct checkpoint *c = &s->checkpoint;
    if (!env->closing)
        resyncs_poll(&s->resyncs);
    if (env->dead)
        return;

    /* A closing store saves all its changes. Otherwise small changes wait for the idle timer. */
    bool is_wanted = env->closing ? checkpoint_is_useful(c)
                                  : env->checkpoint_requested || checkpoint_is_wanted(c);
    if (is_wanted) {
        s->busy_periods = 0;
        checkpoint_start(c);
        env_kick(env); /* It may have nothing to wait for. */
    } else if (checkpoint_is_useful(c) && s->idle_timer.heap_index == 0) {
        s->idle_changes = env->changes;
        timer_set(env->reactor, &s->idle_timer,
                  io_now(env->reactor) + env->options.checkpoint_idle_ns);
    }
}

static void adjust_space(struct store *s)
{
    if (!s->env.dead)
        extents_adjust(&s->extents, budget_surplus(&s->budget), budget_wants_slabs(&s->budget));
}

/* Advances the checkpoint, wakes the callers that wait for room, and starts new work. */
static void run_background_work(struct store *s)
{
    struct store_env *env = &s->env;
    checkpoint_advance(&s->checkpoint);
    log_space_recount(&s->log_space);

    bool retry = env->caller_waits && env->room_changed && !env->dead;
    env->room_changed = false;
    if (retry) {
        env->caller_waits = false;
        if (s->cb.on_room)
            s->cb.on_room(s->cb.user);
    }

    /* The rest of this function sees all changes up to here. Only a running checkpoint and the
     * waiting callers need another iteration for them. */
    bool again = env->kicked && s->checkpoint.state != CHECKPOINT_IDLE;
    env->kicked = again || env->room_changed;

    adjust_space(s);
    if (s->checkpoint.state == CHECKPOINT_IDLE)
        start_checkpoint_if_wanted(s);
    wal_kick(s->wal); /* The WAL's own hook ran before this hook. */
}

/* Ends a requested close when no I/O is left. */
static void try_close(struct store *s)
{
    /* A paused write-back has no I/O in flight, and the WAL has its changes once they are durable.
     */
    bool paused = write_back_is_paused(&s->write_back) && s->env.durable_token >= s->env.token;
    bool is_running = s->env.ready && !s->env.dead;
    bool is_checkpointing = is_running && s->checkpoint.state != CHECKPOINT_IDLE && !paused;
    bool has_io = s->env.n_operations > 0 || extents_are_busy(&s->extents);
    if (!s->on_closed || is_checkpointing || has_io)
        return;

    void (*done)(void *user) = s->on_closed;
    s->on_closed = NULL;
    s->env.ready = false;
    done(s->closed_user);
}

static void on_iteration(struct iteration_hook *h)
{
    struct store *s = container_of(h, struct store, hook);
    struct store_env *env = &s->env;
    if (!env->kicked)
        return;
    env->kicked = false;

    if (s->opening.provisioning) {
        /* Recovery ends only when the free space is provisioned again. */
        adjust_space(s);
        if (!env->dead && !extents_are_busy(&s->extents))
            replay_finish(s);
    } else if (env->ready && !env->dead) {
        run_background_work(s);
    }

    /* The open batch of a dead store may never be closed, and closing waits for its slabs. */
    if (env->dead)
        large_submit(&s->large);

    blocks_resume(&s->blocks);

    /* A kick during this function needs another iteration, even if no event arrives. */
    if (env->kicked)
        timer_set(env->reactor, &s->again_timer, io_now(env->reactor));

    try_close(s);
}

/* ---- the modules' callbacks ---- */

static void on_zone_dirty(void *user, uint32_t zone)
{
    struct store *s = user;
    meta_mark_dirty(&s->meta, meta_bitmap_page0(&s->meta.geometry) + zone);
}

static void on_rows_dirty(void *user, uint32_t page)
{
    struct store *s = user;
    meta_mark_dirty(&s->meta, meta_regions_page0(&s->meta.geometry) + page);
}

static void on_chunk_rotten(void *user, uint32_t group_page, uint64_t chunk)
{
    struct store *s = user;
    blocks_on_rotten(&s->blocks, group_page, chunk);
}

static bool may_be_last_copy(void *user, uint32_t group_page)
{
    const struct store *s = user;
    const struct group *g = s->groups.by_page[group_page];
    if (g->dropped)
        return false;
    bool is_only_copy = membership_count_copies(&g->committed) == 1 &&
                        membership_stores_data(&g->committed, &g->identity);
    return is_only_copy || (s->cb.awaits_peers && s->cb.awaits_peers(s->cb.user, g->id));
}

static void fill_meta_page(void *user, uint32_t page, void *to)
{
    struct store *s = user;
    const struct meta_geometry *g = &s->meta.geometry;
    if (page < meta_bitmap_page0(g))
        memcpy(to, s->groups.by_page[page]->checkpoint.image, BLOCK_SIZE);
    else if (page < meta_regions_page0(g))
        allocator_fill_page(&s->allocator, page - meta_bitmap_page0(g), to);
    else if (page < meta_clients_page0(g))
        map_fill_page(&s->map, page - meta_regions_page0(g), to);
    else if (s->groups.by_page[page - meta_clients_page0(g)]->checkpoint.clients)
        memcpy(to, s->groups.by_page[page - meta_clients_page0(g)]->checkpoint.clients, BLOCK_SIZE);
}

static void on_floor(void *user, struct group *g)
{
    struct store *s = user;
    if (s->cb.on_trimmed && !s->env.dead)
        s->cb.on_trimmed(s->cb.user, g->id, g->log.base.slot);
}

/* A checkpoint is durable. That advances the start or the end of each resync, and makes room for
 * more of its blocks. The callbacks may change the list or drop a group, so the walk uses a copy. A
 * dropped group stays allocated, and needs no resync. */
static void on_checkpoint(void *user)
{
    struct store *s = user;
    struct group **resyncing = NULL;
    uint32_t n = 0, cap = 0;
    list_for_each(link, &s->groups.resyncing) {
        resyncing = store_reserve(resyncing, &cap, n + 1, sizeof(struct group *));
        resyncing[n++] = container_of(link, struct group, resync.link);
    }

    for (uint32_t i = 0; i < n && !s->env.dead; i++) {
        struct group *g = resyncing[i];
        if (!g->dropped)
            resyncs_on_checkpoint(&s->resyncs, g);
        if (g->resync.needed && s->cb.on_resync_room)
            s->cb.on_resync_room(s->cb.user, g->id);
    }
    free(resyncing);
}

/* ---- opening and closing ---- */

static struct store_options with_defaults(struct store_options o)
{
    o.overlay_bytes = o.overlay_bytes ? o.overlay_bytes : UINT64_C(256) << 20;
    o.map_cache_bytes = o.map_cache_bytes ? o.map_cache_bytes : UINT64_C(512) << 20;
    o.checkpoint_idle_ns = o.checkpoint_idle_ns ? o.checkpoint_idle_ns : 5 * NS_PER_S;
    o.map_wait_ns = o.map_wait_ns ? o.map_wait_ns : 300 * NS_PER_S;
    o.write_back_depth = o.write_back_depth ? o.write_back_depth : 16;
    o.write_back_depth = (unsigned)min_u64(o.write_back_depth, WRITE_BACK_DEPTH_MAX);
    return o;
}

/* `sb` comes from superblock_of_shard(). */
static void init_disk(struct store *s, const struct store_devices *d, const struct superblock *sb)
{
    s->starts.origin = d->origin;
    meta_init(&s->meta, &s->env, d->meta, sb, d->shard,
              &(struct meta_callbacks){.load_page = opening_load_page,
                                       .skip_pages = opening_skip_pages,
                                       .on_loaded = opening_on_loaded,
                                       .fill_page = fill_meta_page,
                                       .user = s});

    prober_init(&s->prober, &s->env, d->meta);
    s->wal_dev = d->wal;
    s->wal = wal_new(s->env.reactor, d->wal, sb->salt,
                     &(struct wal_callbacks){.on_durable = store_on_wal_durable,
                                             .on_placed = store_on_wal_placed,
                                             .on_error = store_on_wal_error,
                                             .count_competitors = store_count_wal_competitors,
                                             .user = s});
    if (s->env.options.wal_small_in_flight)
        wal_set_small_in_flight(s->wal, s->env.options.wal_small_in_flight);
    wal_set_drive_rate(s->wal, s->env.options.drive_bytes_per_us);

    allocator_init(&s->allocator, (uint32_t)(sb->extent_bytes / UNIT_BYTES), on_zone_dirty, s);
    extents_init(&s->extents, &s->env, &s->allocator,
                 &(struct extents_setup){.dir = d->dir,
                                         .folder = d->folder[0] ? d->folder : "extents",
                                         .shard = d->shard,
                                         .sb = sb,
                                         .superblock_writer = s->superblock_writer,
                                         .devs = d->extents});
}

static void init_contents(struct store *s, const struct superblock *sb)
{
    map_init(&s->map, &s->env, &s->extents, &s->prober, &sb->meta,
             &(struct map_callbacks){.on_dirty = on_rows_dirty,
                                     .on_rotten = on_chunk_rotten,
                                     .may_be_last_copy = may_be_last_copy,
                                     .user = s});

    overlay_init(&s->overlay);
    large_init(&s->large, &s->env, s->wal, s->wal_dev->size_bytes, &s->extents, &s->prober,
               store_on_large_rewritten, s);
    groups_init(&s->groups, &s->large, sb->meta.group_pages);

    s->blocks = (struct blocks){.env = &s->env,
                                .groups = &s->groups,
                                .map = &s->map,
                                .overlay = &s->overlay,
                                .damage = &s->damage,
                                .extents = &s->extents,
                                .on_bad = s->cb.on_bad,
                                .on_bad_history = s->cb.on_bad_history,
                                .user = s->cb.user};

    list_init(&s->blocks.ops);
    list_init(&s->blocks.paused);
    list_init(&s->blocks.scattered);
}

static void init_background_work(struct store *s)
{
    s->budget = (struct budget){.env = &s->env,
                                .extents = &s->extents,
                                .overlay = &s->overlay,
                                .groups = &s->groups,
                                .map = &s->map,
                                .large = &s->large};

    s->log_space = (struct log_space){
        .env = &s->env, .wal = s->wal, .groups = &s->groups, .ring_bytes = s->wal_dev->size_bytes};
    write_back_init(&s->write_back, &s->env, &s->overlay, &s->map, &s->extents);
    s->checkpoint = (struct checkpoint){.env = &s->env,
                                        .wal = s->wal,
                                        .meta = &s->meta,
                                        .extents = &s->extents,
                                        .large = &s->large,
                                        .blocks = &s->blocks,
                                        .budget = &s->budget,
                                        .log_space = &s->log_space,
                                        .write_back = &s->write_back,
                                        .on_floor = on_floor,
                                        .on_checkpoint = on_checkpoint,
                                        .user = s};

    repairs_init(&s->repairs, &s->blocks, &s->budget);
    resyncs_init(&s->resyncs, &s->checkpoint, &s->repairs);
    s->meta_scrub.checkpoint = &s->checkpoint;
    s->meta_scrub.superblock_writer = s->superblock_writer;
    s->meta_scrub.is_first_shard = s->superblock_writer == &s->own_superblock_writer;

    s->again_timer.fn = on_again_timer;
    s->idle_timer.fn = on_idle_timer;
    s->hook.fn = on_iteration;
    reactor_add_hook(s->env.reactor, &s->hook);
}

int store_open(struct reactor *r, const struct store_devices *d, const struct superblock *sb,
               const struct store_options *o, const struct store_callbacks *cb, struct store **ret)
{
    struct superblock own;
    assert(cb->on_ready && (d->superblock || d->superblock_writer));
    superblock_of_shard(sb, d->shard, &own);

    if (!superblock_geometry_is_valid(&own) || d->n_extents < own.n_extents ||
        d->meta->size_bytes < meta_file_bytes(&own.meta))
        return -EINVAL;

    struct store *s = must_calloc(1, sizeof *s);
    s->cb = *cb;
    s->env = (struct store_env){
        .reactor = r, .options = with_defaults(*o), .on_fatal = cb->on_fatal, .user = cb->user};
    background_init(&s->env.background, r); /* Its hook must precede that of the WAL. */

    s->superblock_writer = d->superblock ? &s->own_superblock_writer : d->superblock_writer;
    if (d->superblock)
        superblock_writer_init(s->superblock_writer, d->superblock, sb);

    init_disk(s, d, &own);
    init_contents(s, &own);
    init_background_work(s);

    *ret = s;
    opening_begin(s);
    return 0;
}

void store_close(struct store *s, void (*done)(void *user), void *user)
{
    assert(done);
    s->env.closing = true;
    s->on_closed = done;
    s->closed_user = user;
    env_kick(&s->env);
}

/* The modules are freed from the top down. */
void store_free(struct store *s)
{
    if (!s)
        return;

    struct reactor *r = s->env.reactor;
    reactor_remove_hook(r, &s->hook);
    timer_cancel(r, &s->again_timer);
    timer_cancel(r, &s->idle_timer);
    s->env.ready = false;

    replay_free(s);
    table_reader_free(&s->opening.tables);
    scrub_meta_free(&s->meta_scrub);
    resyncs_free(&s->resyncs);
    repairs_free(&s->repairs);
    write_back_free(&s->write_back);
    background_free(&s->env.background);
    blocks_free(&s->blocks);
    groups_free(&s->groups);
    large_free(&s->large);
    damage_free(&s->damage);
    overlay_free(&s->overlay);
    map_free(&s->map);
    extents_free(&s->extents);
    allocator_free(&s->allocator);
    wal_free(s->wal);
    prober_free(&s->prober);
    starts_free(&s->starts);
    meta_free(&s->meta);
    free(s->awaited.record);
    free(s);
}

struct superblock_writer *store_superblock_writer(struct store *s)
{
    return s->superblock_writer;
}

struct dev **store_list_devs(const struct store *s, uint32_t *ret_n)
{
    struct dev **devs = must_calloc(s->extents.n + 3, sizeof(struct dev *));
    uint32_t n = 0;

    if (s->superblock_writer == &s->own_superblock_writer)
        devs[n++] = s->superblock_writer->dev;
    devs[n++] = s->meta.dev;
    devs[n++] = s->wal_dev;
    for (uint32_t i = 0; i < s->extents.n; i++)
        devs[n++] = s->extents.extent[i]->dev;

    *ret_n = n;
    return devs;
}

/* ---- state ---- */

void store_checkpoint(struct store *s)
{
    env_request_checkpoint(&s->env);
}

const struct stamp *store_stamp(const struct store *s)
{
    return &s->starts.now;
}

bool store_check_stamp(const struct store *s, const struct stamp *stamp)
{
    return starts_check(&s->starts, stamp);
}

bool store_is_unproven(const struct store *s)
{
    return starts_is_unproven(&s->starts);
}

static void on_proof_saved(struct starts *starts, int err)
{
    env_end_operation(&container_of(starts, struct store, starts)->env);
}

void store_set_proven(struct store *s)
{
    env_begin_operation(&s->env);
    starts_set_proven(&s->starts, on_proof_saved);
}

void store_note_client(struct store *s)
{
    s->env.clients_until_ns = io_iteration_now(s->env.reactor) + CLIENTS_NS;
}

bool store_has_clients(const struct store *s)
{
    return env_has_clients(&s->env);
}

bool store_is_appending(const struct store *s)
{
    return s->env.durable_token < s->env.token;
}

struct background *store_background(struct store *s)
{
    return &s->env.background;
}

void store_probe_disk(struct store *s)
{
    if (s->env.ready && !s->env.dead && !s->env.closing)
        prober_watch(&s->prober);
}

void store_begin_write_probe(struct store *s)
{
    s->meta.n_probes++;
    env_begin_operation(&s->env);
}

void store_end_write_probe(struct store *s, int flush_err)
{
    if (flush_err)
        env_fail(&s->env, flush_err, "cannot flush meta");

    assert(s->meta.n_probes > 0);
    s->meta.n_probes--;
    env_end_operation(&s->env);
    env_kick(&s->env);
}

uint64_t store_disk_wait_ns(const struct store *s)
{
    uint64_t since = wal_oldest_write_ns(s->wal);
    if (s->prober.watching && (since == 0 || s->prober.watched_ns < since))
        since = s->prober.watched_ns;
    return since == 0 ? 0 : io_now(s->env.reactor) - since;
}

const char *store_grow_error(const struct store *s)
{
    return s->extents.error[0] ? s->extents.error : NULL;
}

void store_get_stats(const struct store *s, struct store_stats *ret)
{
    const struct allocator *a = &s->allocator;
    uint64_t provisioned = (uint64_t)a->units[UNIT_PROVISIONED] * UNIT_BYTES;
    *ret = (struct store_stats){
        .capacity_bytes = s->extents.n_max * s->extents.extent_blocks * BLOCK_SIZE,
        .provisioned_bytes = provisioned,
        .held_back_bytes = budget_reserve(&s->budget) * BLOCK_SIZE,
        .free_bytes = provisioned - allocator_used(a) * BLOCK_SIZE,
        .reserved_bytes = budget_reserved(&s->budget) * BLOCK_SIZE,
        .pending_bytes = a->pending_blocks * BLOCK_SIZE,
        .retired_bytes = s->meta.header->retired_blocks * BLOCK_SIZE,
        .replaced_pages = s->meta.header->replaced_pages,
        .groups = s->groups.by_id.n,
        .dropped_groups = s->groups.n_used - s->groups.by_id.n,
        .groups_max = s->groups.n_pages,
        .regions = s->map.n_used,
        .regions_max = s->map.n_rows,
        .overlay_bytes = overlay_bytes(&s->overlay),
        .overlay_peak_bytes = s->overlay.peak_bytes,
        .map_cache_bytes = s->map.cache.n_pages * CACHED_PAGE_BYTES,
        .checkpoint = s->meta.header->checkpoint,
        .checkpoints_done = s->checkpoint.n_done,
        .write_back_bytes = s->write_back.written_bytes,
        .map_written_bytes = s->write_back.map_bytes,
        .large_bytes = s->large.written_bytes,
        .discarded_bytes = s->extents.discarded_bytes,
        .bad_blocks = s->damage.found_blocks,
        .repaired_blocks = s->repairs.repaired_blocks,
        .checkpointing = s->checkpoint.state != CHECKPOINT_IDLE,
        .can_grow = extents_can_grow(&s->extents),
    };
    wal_get_stats(s->wal, &ret->wal);
}
