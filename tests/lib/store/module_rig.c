/* SPDX-License-Identifier: Apache-2.0 */
/* See module_rig.h. */
#include "tests/lib/store/module_rig.h"

#include <stdio.h>

#include "base/util/crc32c.h"
#include "base/util/must.h"
#include "replica/store/disk/meta.h"

static void format(struct rig *r, const struct rig_config *c)
{
    r->sb = (struct superblock){
        .generation = 1,
        .cluster = {{1}},
        .identity = {{2}},
        .shard_count = 1,
        .n_extents = 1,
        .wal_bytes = 16 * MIB,
        .extent_bytes = c->extent_mib * MIB,
        .capacity_bytes = c->capacity_mib * MIB,
        .meta = {.group_pages = c->group_pages ? c->group_pages : 8,
                 .bitmap_pages = (uint32_t)(c->capacity_mib * MIB_BLOCKS / ZONE_BLOCKS + 1),
                 .region_pages = c->region_pages ? c->region_pages : 16},
        .complete = 1};
    superblock_seal(&r->sb);
    r->superblock_disk = sim_disk_new(r->world, NULL, "superblock", SUPERBLOCK_BYTES);
    for (unsigned i = 0; i < SUPERBLOCK_COPIES; i++)
        sim_disk_poke(r->superblock_disk, i * SUPERBLOCK_STRIDE, &r->sb, sizeof r->sb);

    struct root header = {
        .checkpoint = 1, .tail_seq = 1, .redo_seq = 1, .identity = r->sb.identity};
    meta_seal_header(&header);
    r->meta_disk = sim_disk_new(r->world, NULL, "meta", meta_file_bytes(&r->sb.meta));
    sim_disk_poke(r->meta_disk, meta_header_offset(1), &header, sizeof header);
    sim_disk_new_sparse(r->world, r->dir, "extents/00000", r->sb.extent_bytes);
}

void rig_init(struct rig *r, const struct rig_config *c)
{
    *r = (struct rig){
        .world = sim_world_new(c->seed),
        .options = {.overlay_bytes = 8 * MIB, .map_cache_bytes = 8 * MIB, .write_back_depth = 16}};
    r->dir = sim_dir_new(r->world, "data", UINT64_MAX);
    format(r, c);
    rig_start(r);
}

void rig_free(struct rig *r)
{
    if (r->sim)
        rig_crash(r, SIM_KILL);
    sim_world_free(r->world);
}

/* ---- the process ---- */

static void on_crash(void *user)
{
    struct rig *r = user;
    if (r->on_stop)
        r->on_stop(r);
    extents_free(&r->extents);
    allocator_free(&r->allocator);
    prober_free(&r->prober);
    r->sim = NULL;
}

void rig_crash(struct rig *r, enum sim_crash how)
{
    sim_reactor_crash(r->sim, how);
    assert_null(r->sim);
}

static void on_fatal(void *user, int err, const char *what)
{
    struct rig *r = user;
    assert_true(err < 0 && r->fatal == 0);
    r->fatal = err;
}

static void on_zone_dirty(void *user, uint32_t zone)
{
    /* The rig stores no bitmap. */
}

static struct dev *open_disk(struct rig *r, struct sim_disk *d)
{
    struct dev *dev;
    assert_non_null(d);
    assert_int_equal(sim_dev_open(r->sim, d, &dev), 0);
    return dev;
}

static void start_extents(struct rig *r)
{
    struct dev **devs = must_calloc(r->sb.n_extents, sizeof(struct dev *));
    for (uint32_t i = 0; i < r->sb.n_extents; i++) {
        char name[32];
        snprintf(name, sizeof name, "extents/%05u", i);
        devs[i] = open_disk(r, sim_dir_find(r->dir, name));
    }
    allocator_init(&r->allocator, (uint32_t)(r->sb.extent_bytes / UNIT_BYTES), on_zone_dirty, r);
    extents_init(&r->extents, &r->env, &r->allocator,
                 &(struct extents_setup){.dir = sim_dir_open(r->sim, r->dir),
                                         .folder = "extents",
                                         .sb = &r->sb,
                                         .superblock_writer = &r->superblock_writer,
                                         .devs = devs});
    free(devs);
}

void rig_start(struct rig *r)
{
    static uint8_t image[SUPERBLOCK_BYTES];
    assert_null(r->sim);
    r->sim = sim_reactor_new(r->world, "host", 1024 * MIB);
    sim_on_crash(r->sim, on_crash, r);
    r->fatal = 0;
    r->env = (struct store_env){.reactor = sim_reactor_io(r->sim),
                                .options = r->options,
                                .ready = true,
                                .on_fatal = on_fatal,
                                .user = r};
    struct dev *superblock = open_disk(r, r->superblock_disk);
    sim_disk_peek(r->superblock_disk, 0, image, sizeof image);
    assert_null(superblock_pick(image, &r->sb));
    superblock_writer_init(&r->superblock_writer, superblock, &r->sb);
    r->meta_dev = open_disk(r, r->meta_disk);
    prober_init(&r->prober, &r->env, r->meta_dev);
    start_extents(r);
}

static bool is_kicked(void *user)
{
    const struct rig *r = user;
    return !r->sim || r->env.kicked;
}

bool rig_await_kick(struct rig *r, uint64_t max_ns)
{
    bool kicked = sim_run_until(r->world, is_kicked, r, max_ns);
    r->env.kicked = false;
    return kicked;
}

void rig_sleep(struct rig *r, uint64_t ns)
{
    sim_run_for(r->world, ns);
    sim_run_for(r->world, 20000); /* This is longer than an iteration. */
}

void rig_provision(struct rig *r)
{
    RIG_KICKS_UNTIL(r, (extents_adjust(&r->extents, -1, false), !extents_are_busy(&r->extents)));
    assert_int_equal(r->allocator.units[UNIT_PROVISIONED], r->sb.capacity_bytes / UNIT_BYTES);
}

/* ---- blocks ---- */

struct sim_disk *rig_disk_of(struct rig *r, uint64_t place)
{
    return sim_dev_disk(extents_dev(&r->extents, place));
}

struct pointer rig_put_block(struct rig *r, const void *bytes, uint64_t birth)
{
    uint64_t place;
    assert_int_equal(allocator_take(&r->allocator, STREAM_MAP, 1, &place), 1);
    sim_disk_poke(rig_disk_of(r, place), extents_offset(&r->extents, place), bytes, BLOCK_SIZE);
    return (struct pointer){
        .place = place, .state = POINTER_DATA, .birth = birth, .crc = crc32c(bytes, BLOCK_SIZE)};
}

void rig_flip(struct rig *r, uint64_t place)
{
    sim_disk_flip(rig_disk_of(r, place), extents_offset(&r->extents, place) + 1001, 3);
}

uint64_t rig_count(struct rig *r, enum sim_io kind)
{
    uint64_t n = 0;
    for (struct sim_disk *d = NULL; (d = sim_dir_next(r->dir, d));)
        n += sim_disk_count(d, kind);
    return n;
}

uint64_t rig_host_bytes(struct rig *r)
{
    return sim_dir_used(r->dir);
}
