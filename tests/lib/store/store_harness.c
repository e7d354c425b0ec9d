/* SPDX-License-Identifier: Apache-2.0 */
/* The process that has the store, and the operations on it. See store_harness.h. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

#include "base/util/must.h"
#include "replica/store/disk/superblock.h"

/* ---- the store's callbacks ---- */

/* No callback may name a dropped group. */
static struct t_group *find(struct store_test *t, uint64_t id)
{
    for (struct t_group *g = t->group; g < t->group + t->n_groups; g++)
        if (g->id == id && !g->dropped)
            return g;
    fail_msg("the store names group %d, which does not exist (seed %d)", (int)id, (int)t->seed);
    abort();
}

static void on_group(void *user, const struct store_group_state *s)
{
    struct store_test *t = user;
    struct t_group *g = t->group;
    if (s->group >= T_UNMODELLED_ID) {
        t->unmodelled_found++;
        return;
    }
    while (g->id != s->group || g->size_blocks != s->size_blocks)
        assert_true(++g < t->group + t->n_groups);
    assert_false(g->found || g->drop_is_durable);
    g->found = true;
    g->found_log = (struct paxos_log){.cap = RUNS_MAX, .run = g->found_runs};
    paxos_log_copy(&g->found_log, s->log);
    g->found_promised = s->promised.counter;
    struct ballot promised = t_ballot(s->promised.counter);
    assert_true(ballot_equal(&promised, &s->promised));
    g->found_commit = s->commit;
    g->found_needs_resync = s->needs_resync;
    g->found_committed = s->committed;
    g->found_uncommitted = s->uncommitted;
    g->n_lost = s->n_lost;
    free(g->lost);
    g->lost = must_calloc(s->n_lost + 1, sizeof *g->lost);
    for (uint32_t i = 0; i < s->n_lost; i++)
        g->lost[i] = s->lost[i];
    g->floor = s->log->base.slot;
}

/* A group may be missing only if it was dropped, or if its creation was not durable. */
static void on_ready(void *user, int err, const char *why)
{
    struct store_test *t = user;
    t->ready = true;
    t->ready_err = err;
    snprintf(t->why, sizeof t->why, "%s", why ? why : "");
    for (struct t_group *g = t->group; !err && g < t->group + t->n_groups; g++) {
        if (!g->found && !g->dropped && g->durable_seq > 0)
            fail_msg("recovery has lost group %d (seed %d)", (int)g->id, (int)t->seed);
        g->dropped = g->drop_is_durable = !g->found;
    }
}

static void on_durable(void *user, uint64_t group, uint64_t seq)
{
    if (group >= T_UNMODELLED_ID)
        return;
    struct t_group *g = find(user, group);
    assert_true(seq > g->durable_seq && seq <= g->seq);
    g->durable_seq = seq;
}

static void on_trimmed(void *user, uint64_t group, uint64_t floor)
{
    struct store_test *t = user;
    if (group >= T_UNMODELLED_ID)
        return;
    struct t_group *g = find(t, group);
    assert_true(floor > g->floor && floor <= store_applied(t->store, group));
    g->floor = floor;
}

static void on_room(void *user)
{
    ((struct store_test *)user)->room = true;
}

static void on_bad(void *user, uint64_t group, uint64_t block, uint32_t nblocks)
{
    struct store_test *t = user;
    /* The store does not know a volume's size, so a rotten leaf affects its whole chunk. */
    assert_true((block + nblocks - 1) / CHUNK_BLOCKS <=
                (find(t, group)->size_blocks - 1) / CHUNK_BLOCKS);
    t->bad_reported += nblocks;
}

static void on_fatal(void *user, int err, const char *what)
{
    struct store_test *t = user;
    t->fatal = err;
    snprintf(t->why, sizeof t->why, "%s", what);
}

/* ---- starting ---- */

void t_init(struct store_test *t, uint64_t seed)
{
    *t = (struct store_test){
        .seed = seed,
        .wal_bytes = 4 * MIB,
        .memory_bytes = 256 * MIB,
        .geometry = {.group_pages = 16, .bitmap_pages = 16, .region_pages = 128},
        .options = {.overlay_bytes = 8 * MIB, .map_cache_bytes = 16u << 10},
        .crash_how = SIM_POWER,
        .world = sim_world_new(seed)};
    t_set_extents(t, 2, 16 * MIB);
    list_init(&t->readings);
}

void t_set_extents(struct store_test *t, uint32_t n, uint64_t extent_bytes)
{
    t->n_extents = n;
    t->extent_bytes = extent_bytes;
    t->capacity_bytes = n * extent_bytes;
}

static void on_io(void *user, struct sim_disk *d, const struct sim_io_info *io)
{
    struct store_test *t = user;
    if (io->kind == SIM_READ && !t->count_reads)
        return;
    if (++t->events == t->crash_at && !t->crashed)
        sim_reactor_crash(t->sim, t->crash_how);
}

static void on_crash(void *user)
{
    struct store_test *t = user;
    t->crashed = true;
    t->overdrawn_blocks += t->store ? t->store->write_back.batch.overdrawn_blocks : 0;
    store_free(t->store);
    t->store = NULL;
    t->sim = NULL;
    t_forget_reads(t);
}

static struct dev *open_disk(struct store_test *t, struct sim_disk *d)
{
    struct dev *dev;
    assert_int_equal(sim_dev_open(t->sim, d, &dev), 0);
    return dev;
}

/* Starts a process and opens its devices. The result is valid until the next call. */
static struct store_devices boot(struct store_test *t)
{
    static struct dev *extents[T_EXTENTS];
    t->sim = sim_reactor_new(t->world, "r1", t->memory_bytes);
    t->r = sim_reactor_io(t->sim);
    t->crashed = t->ready = t->closed = false;
    t->fatal = 0;
    sim_on_crash(t->sim, on_crash, t);
    sim_dir_set_hook(t->dir, on_io, t);
    struct store_devices d = {
        .dir = sim_dir_open(t->sim, t->dir), .extents = extents, .n_extents = t->sb.n_extents};
    d.superblock = open_disk(t, t->superblock);
    d.wal = open_disk(t, t->wal);
    d.meta = open_disk(t, t->meta);
    assert_true(d.n_extents <= T_EXTENTS);
    for (uint32_t i = 0; i < d.n_extents; i++)
        extents[i] = open_disk(t, t_extent(t, i));
    return d;
}

static void end_process(struct store_test *t)
{
    sim_on_crash(t->sim, NULL, NULL);
    sim_reactor_free(t->sim);
    t->sim = NULL;
}

static void on_formatted(void *user, int err)
{
    assert_int_equal(err, 0);
    ((struct store_test *)user)->formatted = true;
}

static bool is_formatted(void *user)
{
    return ((struct store_test *)user)->formatted;
}

void t_format(struct store_test *t)
{
    t->dir = sim_dir_new(t->world, "data", UINT64_C(1) << 40);
    t->superblock = sim_disk_new(t->world, t->dir, "superblock", SUPERBLOCK_BYTES);
    t->wal = sim_disk_new(t->world, t->dir, "wal", t->wal_bytes);
    t->meta = sim_disk_new(t->world, t->dir, "meta", meta_file_bytes(&t->geometry));
    t->sb = (struct superblock){.name = "r1",
                                .shard_count = 1,
                                .n_extents = t->n_extents,
                                .wal_bytes = t->wal_bytes,
                                .extent_bytes = t->extent_bytes,
                                .capacity_bytes = t->capacity_bytes,
                                .meta = t->geometry,
                                .generation = 1};
    memset(t->sb.cluster.b, 1, 16);
    memset(t->sb.identity.b, 2, 16);
    memset(t->sb.salt, 3, 16);
    for (uint32_t i = 0; i < t->n_extents; i++) {
        char name[32];
        snprintf(name, sizeof name, "extents/%05u", i);
        sim_disk_new_sparse(t->world, t->dir, name, t->extent_bytes);
    }
    struct store_devices d = boot(t);
    store_format(t->r, &d, &t->sb, on_formatted, t);
    assert_true(sim_run_until(t->world, is_formatted, t, 60 * NS_PER_S));
    end_process(t);
}

static bool is_ready(void *user)
{
    struct store_test *t = user;
    return t->ready || t->crashed;
}

int t_start(struct store_test *t)
{
    static uint8_t image[SUPERBLOCK_BYTES];
    sim_disk_peek(t->superblock, 0, image, sizeof image);
    const char *why = superblock_pick(image, &t->sb);
    if (why)
        fail_msg("superblock: %s", why);
    struct store_devices d = boot(t);
    struct store_callbacks cb = {.on_group = on_group,
                                 .on_ready = on_ready,
                                 .on_durable = on_durable,
                                 .on_trimmed = on_trimmed,
                                 .on_room = on_room,
                                 .on_bad = on_bad,
                                 .on_fatal = on_fatal,
                                 .user = t};
    for (unsigned i = 0; i < t->n_groups; i++)
        t->group[i].found = false;
    t->unmodelled_found = 0;
    int err = store_open(t->r, &d, &t->sb, &t->options, &cb, &t->store);
    if (err)
        return err;
    assert_true(sim_run_until(t->world, is_ready, t, 600 * NS_PER_S));
    return t->crashed ? -ECANCELED : t->ready_err;
}

static void check_recovered(struct store_test *t, unsigned index)
{
    struct t_group *g = &t->group[index];
    t_model_recover(g);
    assert_true(g->found_commit <= g->committed && g->committed <= g->last);
    assert_int_equal(store_applied(t->store, g->id), g->found_commit);
    t_check_values(t, index);
    t_check_image(t, index);
    if (t->may_lose)
        return;
    assert_int_equal(g->n_lost, 0);
    assert_true(g->found_commit >= g->saved_applied);
    if (g->committed > g->found_commit) {
        store_commit(t->store, g->id, g->committed);
        t_check_image(t, index);
    }
}

void t_start_ok(struct store_test *t)
{
    int err = t_start(t);
    if (err)
        fail_msg("the store does not start: error %d, %s (seed %d)", err, t->why, (int)t->seed);
    allocator_check(&t->store->allocator);
    for (unsigned i = 0; i < t->n_groups; i++)
        if (!t->group[i].dropped)
            check_recovered(t, i);
}

void t_begin(struct store_test *t, uint64_t seed)
{
    t_init(t, seed);
    t_format(t);
    t_start_ok(t);
}

/* ---- stopping ---- */

static bool is_closed(void *user)
{
    struct store_test *t = user;
    return t->closed || t->crashed;
}

void t_stop(struct store_test *t)
{
    if (t->sim)
        t_settle(t);
    if (t->sim)
        t_close(t);
}

void t_close(struct store_test *t)
{
    store_close(t->store, t_set_flag, &t->closed);
    assert_true(sim_run_until(t->world, is_closed, t, 600 * NS_PER_S));
    if (t->crashed)
        return;
    if (t->ready_err == 0 && t->fatal == 0) {
        allocator_check(&t->store->allocator);
        assert_int_equal(t->overdrawn_blocks + t->store->write_back.batch.overdrawn_blocks, 0);
        for (unsigned i = 0; i < t->n_groups; i++)
            t->group[i].saved_applied = store_applied(t->store, t->group[i].id);
    }
    store_free(t->store);
    t->store = NULL;
    end_process(t);
}

void t_crash(struct store_test *t, enum sim_crash how)
{
    if (t->sim)
        sim_reactor_crash(t->sim, how);
    sim_run_for(t->world, 1); /* The simulator finishes a crash between two events. */
}

void t_free(struct store_test *t)
{
    if (t->sim)
        t_crash(t, SIM_KILL);
    for (unsigned i = 0; i < t->n_groups; i++)
        t_model_free(&t->group[i]);
    sim_world_free(t->world);
}

void t_end(struct store_test *t)
{
    for (unsigned g = 0; g < t->n_groups; g++)
        if (!t->group[g].dropped)
            t_check_image(t, g);
    t_stop(t);
    assert_int_equal(t->fatal, 0);
    t_audit_clean(t);
    t_start_ok(t);
    t_free(t);
}

/* ---- waiting ---- */

static bool is_gone(const struct store_test *t)
{
    return t->crashed || t->fatal;
}

void t_run(struct store_test *t, uint64_t ns)
{
    sim_run_for(t->world, ns);
}

static bool is_settled(void *user)
{
    struct store_test *t = user;
    for (struct t_group *g = t->group; g < t->group + t->n_groups && !is_gone(t); g++)
        if (g->dropped ? !g->drop_is_durable : g->durable_seq < g->seq)
            return false;
    return true;
}

void t_settle(struct store_test *t)
{
    if (t->crashed)
        return;
    sim_wake(t->sim);
    assert_true(sim_run_until(t->world, is_settled, t, 60 * NS_PER_S));
    for (unsigned i = 0; i < t->n_groups && !t->crashed; i++)
        t->group[i].durable_last = t->group[i].last;
}

struct checkpoint_wait {
    struct store_test *t;
    uint64_t n_done;
};

static bool has_checkpoints(void *user)
{
    const struct checkpoint_wait *w = user;
    return is_gone(w->t) || w->t->store->checkpoint.n_done >= w->n_done;
}

void t_checkpoint(struct store_test *t)
{
    if (is_gone(t))
        return;
    struct store_stats before = t_stats(t);
    struct checkpoint_wait w = {t, before.checkpoints_done + before.checkpointing + 1};
    store_checkpoint(t->store);
    sim_wake(t->sim);
    assert_true(sim_run_until(t->world, has_checkpoints, &w, 600 * NS_PER_S));
    for (unsigned i = 0; i < t->n_groups && !is_gone(t); i++)
        if (!t->group[i].dropped)
            t->group[i].saved_applied = store_applied(t->store, t->group[i].id);
}

/* ---- state ---- */

struct store_stats t_stats(const struct store_test *t)
{
    struct store_stats stats;
    store_get_stats(t->store, &stats);
    return stats;
}

struct credits t_credits(struct store_test *t, unsigned g)
{
    struct credits credits;
    store_credits(t->store, t->group[g].id, &credits);
    return credits;
}

uint64_t t_count_io(const struct store_test *t, enum sim_io kind)
{
    uint64_t n = 0;
    for (struct sim_disk *d = NULL; (d = sim_dir_next(t->dir, d));)
        n += sim_disk_count(d, kind);
    return n;
}

void t_set_meta_write_ns(struct store_test *t, uint64_t ns)
{
    sim_disk_timing(t->meta)->write_ns = (struct sim_range){ns, ns};
}

struct group *t_store_group(const struct store_test *t, unsigned g)
{
    return groups_find(&t->store->groups, t->group[g].id);
}

const struct slot_info *t_slot(const struct store_test *t, unsigned g, uint64_t slot)
{
    return slot_at(&t_store_group(t, g)->log, slot);
}

/* ---- groups ---- */

static unsigned create(struct store_test *t, uint64_t id, uint64_t size_blocks, bool clone)
{
    assert_true(t->n_groups < T_GROUPS);
    struct t_group *g = &t->group[t->n_groups];
    *g = (struct t_group){.id = id, .size_blocks = size_blocks, .clone = clone, .e = 1};
    uint64_t seq = t_model_add_op(g, (struct t_op){.type = T_CREATE});
    struct wal_group created = {.group = id,
                                .size_blocks = size_blocks,
                                .membership = t_membership(id),
                                .identity = t->sb.identity};
    if (!t->has_no_peer)
        created.membership.voter[created.membership.n_voters++] = (struct uuid){{0xee}};
    created.membership.label.flags = clone ? LABEL_CLONE : 0;
    if (!t->crashed) {
        assert_true(store_can_create(t->store, id));
        store_create_group(t->store, &created, seq);
        assert_false(store_can_create(t->store, id) || store_can_create(t->store, 0));
    }
    return t->n_groups++;
}

unsigned t_create(struct store_test *t, uint64_t size_blocks)
{
    return create(t, t->n_groups + 1, size_blocks, false);
}

unsigned t_create_clone(struct store_test *t, uint64_t size_blocks)
{
    return create(t, t->n_groups + 1, size_blocks, true);
}

unsigned t_create_again(struct store_test *t, unsigned dropped, uint64_t size_blocks)
{
    assert_true(size_blocks != t->group[dropped].size_blocks);
    return create(t, t->group[dropped].id, size_blocks, false);
}

static void on_dropped(void *user, int err)
{
    assert_int_equal(err, 0);
    ((struct t_group *)user)->drop_is_durable = true;
}

void t_drop(struct store_test *t, unsigned index)
{
    struct t_group *g = &t->group[index];
    if (t->crashed)
        return;
    assert_true(store_can_promise(t->store) && !g->dropped);
    g->dropped = true;
    store_drop_group(t->store, g->id, on_dropped, g);
}

/* ---- entries ---- */

static struct t_spec next_spec(const struct t_group *g, enum entry_kind kind, uint64_t block,
                               uint32_t nblocks)
{
    return (struct t_spec){
        .slot = g->last + 1, .e = g->e, .kind = kind, .block = block, .nblocks = nblocks};
}

bool t_fits(struct store_test *t, unsigned g, enum entry_kind kind, uint64_t block,
            uint32_t nblocks)
{
    struct entry *e = must_calloc(1, sizeof *e + sizeof e->u[0]);
    *e = (struct entry){.group = t->group[g].id,
                        .slot = t->group[g].last + 1,
                        .kind = kind,
                        .flags = t->entry_flags,
                        .block = block,
                        .nblocks = nblocks};
    e->u[0].table_change.verb = t->table_change.verb;
    bool fits = store_has_room(t->store) && store_can_take(t->store, &e, 1) == 1;
    free(e);
    return fits;
}

static bool has_news_of_room(void *user)
{
    struct store_test *t = user;
    return is_gone(t) || t->room;
}

void t_append(struct store_test *t, unsigned g, enum entry_kind kind, uint64_t block,
              uint32_t nblocks)
{
    bool may_commit = !t->room_comes_by_itself;
    uint64_t began_ns = sim_now(t->world);
    while (!is_gone(t) && !t_fits(t, g, kind, block, nblocks)) {
        t->room = false;
        sim_wake(t->sim);
        uint64_t left_ns = minus_u64(began_ns + 20 * NS_PER_S, sim_now(t->world));
        if (left_ns > 0 && sim_run_until(t->world, has_news_of_room, t, left_ns))
            continue;
        if (t_fits(t, g, kind, block, nblocks))
            fail_msg("there is room, but the store did not call on_room (seed %d)", (int)t->seed);
        if (!may_commit)
            fail_msg("an entry waits for room forever (seed %d)", (int)t->seed);
        may_commit = false;
        t_commit_all(t); /* Uncommitted entries can fill the WAL. */
        began_ns = sim_now(t->world);
    }
    t_append_anyway(t, g, kind, block, nblocks);
}

void t_append_anyway(struct store_test *t, unsigned g, enum entry_kind kind, uint64_t block,
                     uint32_t nblocks)
{
    struct t_spec s = next_spec(&t->group[g], kind, block, nblocks);
    s.id = ++t->next_id;
    if (kind == ENTRY_MEMBER && t->table_change.verb != TABLE_KEEP)
        s.table_change = t->table_change;
    else if (kind == ENTRY_MEMBER)
        s.table_change.version = t_model_table_version(&t->group[g]);
    t_append_spec(t, g, &s);
}

void t_append_spec(struct store_test *t, unsigned index, const struct t_spec *s)
{
    struct t_group *g = &t->group[index];
    if (is_gone(t))
        return;
    struct t_op op = {.type = T_APPEND, .slot = s->slot, .spec = t_model_add_spec(g, s)};
    struct entry *e = t_make_entry(t, g, s);
    e->flags = s->kind == ENTRY_WRITE ? t->entry_flags : 0;
    /* A store without spare space writes the data to the WAL. */
    uint64_t withheld = t->write_twice ? UINT32_MAX : 0;
    t->store->budget.resync_reserved += withheld;
    store_append(t->store, e, t_model_add_op(g, op));
    if (t->store)
        t->store->budget.resync_reserved -= withheld;
    entry_unref(e);
}

void t_note_resync_start(struct store_test *t, unsigned index, uint64_t slot,
                         const struct t_spec *missed, uint32_t n)
{
    struct t_group *g = &t->group[index];
    /* The store empties the log with a CUT record, and a crash may leave only that record. */
    if (n > 0 && g->last > slot)
        t_model_add_op(g, (struct t_op){.type = T_CUT, .slot = slot + 1});
    struct t_op op = {
        .type = T_RESYNC_START, .slot = slot, .counter = g->committed, .spec = g->n_specs, .n = n};
    for (uint32_t i = 0; i < n; i++)
        t_model_add_spec(g, &missed[i]);
    t_model_add_op(g, op);
    g->committed = g->floor = slot;
    if (n > 0 || g->durable_last < slot)
        g->durable_last = slot;
}

void t_resync_start_is_durable(struct store_test *t, unsigned g)
{
    t->group[g].durable_seq = t->group[g].seq;
}

void t_cut(struct store_test *t, unsigned index, uint64_t slot)
{
    struct t_group *g = &t->group[index];
    if (t->crashed)
        return;
    assert_true(slot > g->committed);
    g->e++; /* The entries of another proposer follow. */
    g->durable_last = min_u64(g->durable_last, slot - 1);
    store_cut(t->store, g->id, slot, t_model_add_op(g, (struct t_op){.type = T_CUT, .slot = slot}));
}

void t_promise(struct store_test *t, unsigned index, uint64_t counter)
{
    struct t_group *g = &t->group[index];
    if (t->crashed)
        return;
    struct ballot b = t_ballot(counter);
    uint64_t seq = t_model_add_op(g, (struct t_op){.type = T_PROMISE, .counter = counter});
    store_promise(t->store, g->id, &b, counter, seq);
}

void t_refill(struct store_test *t, unsigned index, uint64_t slot)
{
    struct t_group *g = &t->group[index];
    struct entry *e = t_make_entry(t, g, &g->spec[g->log[slot]]);
    store_refill(t->store, e, t_model_add_op(g, (struct t_op){.type = T_REFILL}));
    entry_unref(e);
}

void t_commit(struct store_test *t, unsigned index, uint64_t slot)
{
    struct t_group *g = &t->group[index];
    slot = min_u64(slot, g->durable_last);
    if (t->crashed || g->dropped || slot <= g->committed)
        return;
    g->committed = slot;
    store_commit(t->store, g->id, slot);
}

void t_commit_all(struct store_test *t)
{
    t_settle(t);
    for (unsigned i = 0; i < t->n_groups; i++)
        t_commit(t, i, t->group[i].last);
}

void t_repair(struct store_test *t, unsigned index, uint64_t block, uint64_t slot, int *ret_err)
{
    struct t_group *g = &t->group[index];
    uint8_t data[BLOCK_SIZE];
    t_model_move(g, slot);
    struct t_block b = t_model_block(g, block);
    t_pattern(b.content, data);
    *ret_err = 1;
    store_repair(t->store, &(struct store_repair){.group = g->id,
                                                  .block = block,
                                                  .blocks_slot = slot,
                                                  .birth = b.birth,
                                                  .data = b.content ? data : NULL,
                                                  .crc = crc32c(data, sizeof data),
                                                  .done = t_note_error,
                                                  .user = ret_err});
}
