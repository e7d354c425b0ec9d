/* SPDX-License-Identifier: Apache-2.0 */
/* The checkpoint with the modules below it, but without the rest of the store: the order of its
 * steps, the contents of its checkpoint header and pages, and its costs. The tests of the whole
 * store cover the recovery from a checkpoint. */
#include "tests/lib/store/module_rig.h"

#include "base/util/crc32c.h"
#include "replica/store/write/checkpoint.h"

#define WAL_BYTES (16 * MIB)

static struct rig rig;
static struct {
    struct sim_disk *wal_disk;
    struct wal *wal;
    struct meta meta;
    struct map map;
    struct overlay overlay;
    struct damage damage;
    struct large large;
    struct groups groups;
    struct blocks blocks;
    struct budget budget;
    struct log_space log_space;
    struct write_back write_back;
    struct checkpoint checkpoint;
    unsigned n_started; /* Counts meta and the WAL. */
    uint64_t n_headers, reported_floor;
} s;

/* ---- the modules ---- */

static void on_started(void *user, int err, const char *why)
{
    assert_int_equal(err, 0);
    s.n_started++;
}

static void on_durable(void *user, uint64_t token)
{
    rig.env.durable_token = token;
    env_kick(&rig.env);
}

static void on_placed(void *user, const struct entry *e, struct wal_place place)
{
    slot_at(&groups_find(&s.groups, e->group)->log, e->slot)->place = place;
}

static void on_zone_dirty(struct rig *r, uint32_t zone)
{
    meta_mark_dirty(&s.meta, meta_bitmap_page0(&r->sb.meta) + zone);
}

static void on_rows_dirty(void *user, uint32_t page)
{
    meta_mark_dirty(&s.meta, meta_regions_page0(&rig.sb.meta) + page);
}

static void fill_page(void *user, uint32_t page, void *to)
{
    const struct meta_geometry *g = &rig.sb.meta;
    if (page < meta_bitmap_page0(g))
        memcpy(to, s.groups.by_page[page]->checkpoint.image, BLOCK_SIZE);
    else if (page < meta_regions_page0(g))
        allocator_fill_page(&rig.allocator, page - meta_bitmap_page0(g), to);
    else if (page < meta_clients_page0(g))
        map_fill_page(&s.map, page - meta_regions_page0(g), to);
}

static void on_floor(void *user, struct group *g)
{
    s.reported_floor = g->log.base.slot;
}

static void on_checkpoint(void *user)
{
    s.n_headers++;
}

static void on_stop(struct rig *r)
{
    write_back_free(&s.write_back);
    groups_free(&s.groups);
    large_free(&s.large);
    damage_free(&s.damage);
    overlay_free(&s.overlay);
    map_free(&s.map);
    wal_free(s.wal);
    meta_free(&s.meta);
}

static void start_disk(void)
{
    meta_init(&s.meta, &rig.env, rig.meta_dev, &rig.sb, 0,
              &(struct meta_callbacks){.on_loaded = on_started, .fill_page = fill_page});
    meta_load(&s.meta);
    RIG_STEPS_UNTIL(&rig, s.n_started == 1);
    s.wal_disk = sim_disk_new(rig.world, NULL, "wal", WAL_BYTES);
    s.wal = wal_new(rig.env.reactor, rig_open(&rig, s.wal_disk), rig.sb.salt,
                    &(struct wal_callbacks){.on_durable = on_durable, .on_placed = on_placed});
    wal_recover(s.wal, s.meta.header, &(struct wal_replay){.on_done = on_started});
    RIG_STEPS_UNTIL(&rig, s.n_started == 2);
}

static int begin(void **state)
{
    struct store_env *env = &rig.env;
    memset(&s, 0, sizeof s);
    rig_init(&rig, &(struct rig_config){1, 64, 64, GROUPS_MAX, 16});
    rig.on_stop = on_stop;
    rig.on_zone_dirty = on_zone_dirty;
    rig_provision(&rig);
    start_disk();
    map_init(&s.map, env, &rig.extents, &rig.prober, &rig.sb.meta,
             &(struct map_callbacks){.on_dirty = on_rows_dirty});
    overlay_init(&s.overlay);
    large_init(&s.large, env, s.wal, WAL_BYTES, &rig.extents, &rig.prober, NULL, NULL);
    groups_init(&s.groups, &s.large, GROUPS_MAX);
    s.blocks = (struct blocks){
        .env = env, .groups = &s.groups, .map = &s.map, .overlay = &s.overlay, .damage = &s.damage};
    s.budget = (struct budget){.env = env,
                               .extents = &rig.extents,
                               .overlay = &s.overlay,
                               .groups = &s.groups,
                               .map = &s.map,
                               .large = &s.large};
    s.log_space =
        (struct log_space){.env = env, .wal = s.wal, .groups = &s.groups, .ring_bytes = WAL_BYTES};
    write_back_init(&s.write_back, env, &s.overlay, &s.map, &rig.extents);
    s.checkpoint = (struct checkpoint){.env = env,
                                       .wal = s.wal,
                                       .meta = &s.meta,
                                       .extents = &rig.extents,
                                       .large = &s.large,
                                       .blocks = &s.blocks,
                                       .budget = &s.budget,
                                       .log_space = &s.log_space,
                                       .write_back = &s.write_back,
                                       .on_floor = on_floor,
                                       .on_checkpoint = on_checkpoint};
    return 0;
}

static int end(void **state)
{
    rig_free(&rig);
    return 0;
}

/* ---- entries and checkpoints ---- */

static struct group *create(uint64_t id)
{
    struct wal_group created = {
        id, 1000, {.n_voters = 1, .voter = {rig.sb.identity}}, rig.sb.identity};
    env_note_change(&rig.env);
    return groups_create(&s.groups, &created, wal_head_lsn(s.wal));
}

static void append(struct group *g, enum entry_kind kind, uint64_t block, uint32_t n)
{
    struct arena *a = rig.env.reactor->arena;
    struct buf *payload = kind == ENTRY_WRITE ? buf_alloc_must(a, n * BLOCK_SIZE) : NULL;
    struct entry *e = entry_new(a, kind, block, n, payload, 0);
    e->group = g->id;
    e->slot = g->log.last + 1;
    e->e = (struct ballot){1, {{1}}};
    for (uint32_t i = 0; payload && i < n; i++)
        entry_crcs(e)[i] =
            crc32c(memset(payload->data + i * BLOCK_SIZE, 1, BLOCK_SIZE), BLOCK_SIZE);
    slot_index_extend(&g->log, e->slot);
    slot_index_add_ballot(&g->log, e->slot, &e->e);
    *slot_at(&g->log, e->slot) = (struct slot_info){.state = SLOT_VALUE, .entry = e};
    wal_append_entry(s.wal, env_next_token(&rig.env), e, false);
    groups_touch(&s.groups, g);
    env_note_change(&rig.env);
    RIG_KICKS_UNTIL(&rig, rig.env.durable_token == rig.env.token);
}

static void append_and_apply(struct group *g, enum entry_kind kind, uint64_t block, uint32_t n)
{
    append(g, kind, block, n);
    struct slot_info *i = slot_at(&g->log, ++g->applied);
    blocks_apply(&s.blocks, g, i->entry, NULL);
    entry_unref(i->entry);
    i->entry = NULL;
}

static void advance_to(enum checkpoint_state state)
{
    RIG_KICKS_UNTIL(&rig, rig.env.dead ||
                              (checkpoint_advance(&s.checkpoint), s.checkpoint.state == state));
}

/* Returns the number of pages that the checkpoint has written to meta. */
static uint64_t run_checkpoint(void)
{
    uint64_t writes = sim_disk_count(rig.meta_disk, SIM_WRITE);
    checkpoint_start(&s.checkpoint);
    advance_to(CHECKPOINT_IDLE);
    return sim_disk_count(rig.meta_disk, SIM_WRITE) - writes;
}

/* Returns the durable contents of a logical page, or NULL if the page is absent. */
static const void *stored_page(uint32_t page)
{
    struct meta_stored p;
    bool found = meta_next_stored(&s.meta, 1 + meta_index_pages(&rig.sb.meta) + page, &p);
    return found && p.page == page ? sim_disk_page(rig.meta_disk, p.offset, true) : NULL;
}

static const struct group_page *page_of(const struct group *g)
{
    return stored_page(g->page);
}

/* ---- the order of the steps ---- */

static void assert_stays_in(enum checkpoint_state state)
{
    do
        checkpoint_advance(&s.checkpoint);
    while (rig_await_kick(&rig, NS_PER_S));
    assert_int_equal(s.checkpoint.state, state);
}

TEST(write_back_waits_for_a_durable_commit)
{
    append_and_apply(create(1), ENTRY_WRITE, 0, 1);
    sim_disk_timing(s.wal_disk)->durable_ns = (struct sim_range){9 * NS_PER_S, 9 * NS_PER_S};
    checkpoint_start(&s.checkpoint);
    assert_stays_in(CHECKPOINT_COMMIT);
    assert_int_equal(rig_count(&rig, SIM_WRITE), 0);
    advance_to(CHECKPOINT_IDLE);
    assert_int_equal(s.n_headers, 1);
}

TEST(write_back_waits_only_for_earlier_reads)
{
    append_and_apply(create(1), ENTRY_WRITE, 0, 1);
    uint64_t earlier = env_begin_read(&rig.env);
    checkpoint_start(&s.checkpoint);
    env_begin_read(&rig.env);
    assert_stays_in(CHECKPOINT_COMMIT);
    env_end_read(&rig.env, earlier);
    assert_true(rig.env.kicked);
    advance_to(CHECKPOINT_IDLE);
}

static void check_extent_is_durable(void *user, struct sim_disk *d, const struct sim_io_info *io)
{
    struct sim_disk *extent = rig_disk_of(&rig, 0);
    for (uint64_t off = 0; io->flags & IO_DURABLE && off < MIB; off += BLOCK_SIZE)
        assert(!memcmp(sim_disk_page(extent, off, true), sim_disk_page(extent, off, false), 4096));
}

TEST(the_extents_are_durable_before_the_header)
{
    append_and_apply(create(1), ENTRY_WRITE, 0, 20);
    sim_disk_timing(rig_disk_of(&rig, 0))->flush_ns = (struct sim_range){NS_PER_S, NS_PER_S};
    sim_disk_set_hook(rig.meta_disk, check_extent_is_durable, NULL);
    run_checkpoint();
    assert_false(sim_disk_is_blank(rig_disk_of(&rig, 0), 0));
}

TEST(a_failed_flush_leaves_the_old_header)
{
    append_and_apply(create(1), ENTRY_WRITE, 0, 1);
    sim_disk_fail(rig_disk_of(&rig, 0), SIM_FLUSH, 0, 1, EIO);
    assert_int_equal(run_checkpoint(), 0);
    assert_true(rig.fatal == -EIO && s.n_headers == 0);
}

TEST(released_blocks_are_free_only_after_the_header)
{
    struct group *g = create(1);
    append_and_apply(g, ENTRY_WRITE, 0, 100);
    run_checkpoint();
    append_and_apply(g, ENTRY_TRIM, 0, CHUNK_BLOCKS);
    checkpoint_start(&s.checkpoint);
    advance_to(CHECKPOINT_META);
    assert_int_equal(allocator_used(&rig.allocator), 100 + 2 + 1);
    advance_to(CHECKPOINT_IDLE);
    assert_int_equal(allocator_used(&rig.allocator), 1);
    assert_int_equal(bits_count(stored_page(meta_bitmap_page0(&rig.sb.meta)), ZONE_BLOCKS), 1);
}

/* ---- the contents ---- */

TEST(the_pages_describe_the_state_at_the_start)
{
    struct group *g = create(1);
    append_and_apply(g, ENTRY_WRITE, 0, 1);
    checkpoint_start(&s.checkpoint);
    append_and_apply(g, ENTRY_WRITE, REGION_BLOCKS, 1);
    struct group *later = create(2);
    advance_to(CHECKPOINT_IDLE);
    assert_true(page_of(g)->applied.slot == 1 && !page_of(later));
    assert_true(s.meta.header->redo_lsn <= slot_at(&g->log, 2)->place.desc_lsn);
    const struct regions_page *rows = stored_page(meta_regions_page0(&rig.sb.meta));
    assert_true(rows->row[0].present[0] == 1 && rows->row[1].present[0] == 0);

    assert_true(checkpoint_is_useful(&s.checkpoint));
    run_checkpoint();
    assert_true(page_of(g)->applied.slot == 2 && page_of(later));
    assert_false(checkpoint_is_useful(&s.checkpoint));
}

/* The WAL goes round twice while one entry stays uncommitted. */
TEST(redo_never_passes_an_uncommitted_entry)
{
    struct group *waiting = create(1), *busy = create(2);
    append(waiting, ENTRY_WRITE, 0, 1);
    while (wal_head_lsn(s.wal) < 2 * WAL_BYTES) {
        assert_true(log_space_has_room(&s.log_space));
        append_and_apply(busy, ENTRY_WRITE, 0, 100);
        if (!checkpoint_is_wanted(&s.checkpoint))
            continue;
        run_checkpoint();
        const struct root *header = s.meta.header;
        assert_in_range(header->redo_lsn, header->tail_lsn,
                        slot_at(&waiting->log, 1)->place.desc_lsn);
        assert_true(slot_at(&busy->log, busy->log.base.slot + 1)->place.desc_lsn >=
                    header->tail_lsn);
        assert_int_equal(page_of(busy)->floor.slot, busy->log.base.slot);
        assert_int_equal(s.reported_floor, busy->log.base.slot);
    }
    assert_true(s.meta.header->tail_lsn > WAL_BYTES && s.reported_floor > 0);
    assert_true(page_of(waiting)->n_tail == 1 && page_of(waiting)->applied.slot == 0);
}

TEST(a_divergent_block_restarts_the_stored_scrub)
{
    struct group *a = create(1), *b = create(2);
    a->scrub.next = b->scrub.next = 5;
    damage_mark_divergent(&s.damage, a->page, 0, 0, 1);
    run_checkpoint();
    assert_true(page_of(a)->scrub_next == 0 && page_of(b)->scrub_next == 5 && a->scrub.next == 5);
}

/* ---- when it starts, and what it costs ---- */

TEST(a_half_full_overlay_wants_a_checkpoint)
{
    struct group *g = create(1);
    unsigned n = 0;
    rig.env.options.overlay_bytes = MIB;
    for (; !checkpoint_is_wanted(&s.checkpoint); n++)
        append_and_apply(g, ENTRY_WRITE, n, 1);
    assert_in_range(n, MIB_BLOCKS / 2 - 8, MIB_BLOCKS / 2);
    run_checkpoint();
    assert_false(checkpoint_is_wanted(&s.checkpoint));
}

TEST(idle_groups_cost_nothing)
{
    struct group *g = create(1);
    append_and_apply(g, ENTRY_WRITE, 0, 1);
    uint64_t alone = run_checkpoint();
    for (uint64_t id = 2; id <= GROUPS_MAX; id++)
        create(id);
    assert_true(run_checkpoint() >= GROUPS_MAX - 1);
    assert_true(s.groups.active.next == &g->active_link && s.groups.active.prev == &g->active_link);
    append_and_apply(g, ENTRY_WRITE, 0, 1);
    uint64_t token = rig.env.token;
    assert_int_equal(run_checkpoint(), alone);
    assert_int_equal(rig.env.token, token + 1); /* One COMMIT record. */
}

/* ---- dropped groups ---- */

static unsigned run_wanted_checkpoints(void)
{
    unsigned n = 0;
    for (; checkpoint_is_wanted(&s.checkpoint); n++) {
        assert_true(n < 100);
        run_checkpoint();
    }
    return n;
}

/* The group has regions that are stored, only in the overlay, only stale, and empty. */
TEST(a_dropped_group_leaves_nothing)
{
    struct group *g = create(1);
    for (uint64_t region = 0; region < 150; region++)
        append_and_apply(g, ENTRY_WRITE, region * REGION_BLOCKS, 1);
    map_set_stale(&s.map, map_make_region(&s.map, g->page, 200), 3, true);
    run_checkpoint();
    append_and_apply(g, ENTRY_WRITE, 300 * REGION_BLOCKS, 1);
    map_make_region(&s.map, g->page, 400);
    groups_drop(&s.groups, g);
    run_checkpoint();
    assert_true(page_of(g)->flags & GROUP_FLAG_DROPPED);
    assert_true(allocator_used(&rig.allocator) > 0); /* One checkpoint frees only a part. */
    assert_in_range(run_wanted_checkpoints(), 2, 4);
    assert_true(allocator_used(&rig.allocator) == 0 && s.map.n_used == 0 && s.groups.n_used == 0);
    for (uint32_t page = 0; page < meta_pages(&rig.sb.meta); page += page ? 1 : GROUPS_MAX)
        assert_null(stored_page(page));
}

TEST(a_dropped_group_stays_while_it_has_users)
{
    struct group *g = create(1);
    g->users = 1;
    groups_drop(&s.groups, g);
    assert_false(checkpoint_is_wanted(&s.checkpoint));
    run_checkpoint();
    assert_non_null(page_of(g));
    g->users = 0;
    assert_int_equal(run_wanted_checkpoints(), 1);
    assert_int_equal(s.groups.n_used, 0);
}

TEST(a_group_may_be_dropped_in_any_step)
{
    for (enum checkpoint_state step = CHECKPOINT_COMMIT; step <= CHECKPOINT_META; step++) {
        struct group *g = create(1);
        append_and_apply(g, ENTRY_WRITE, 0, 3);
        append(g, ENTRY_WRITE, 0, 1);
        checkpoint_start(&s.checkpoint);
        advance_to(step);
        groups_drop(&s.groups, g);
        advance_to(CHECKPOINT_IDLE);
        assert_true(page_of(g)->flags == 0 && page_of(g)->applied.slot == 1);
        run_wanted_checkpoints();
        assert_true(allocator_used(&rig.allocator) == 0 && !stored_page(0));
    }
}

EACH_TEST(WITH(begin, end));
