/* SPDX-License-Identifier: Apache-2.0 */
/* The pages of meta: commits are atomic across crashes, and damage is refused. A page holds only a
 * version number, or nothing for version 0. */
#include "tests/lib/store/module_rig.h"

#include "base/util/crc32c.h"
#include "replica/store/disk/meta.h"

#define PAGES_MAX 2048u

struct versions {
    uint32_t page[PAGES_MAX];
};

static struct rig rig;
static struct meta meta;
static struct versions current, loaded;
static struct {
    bool done;
    int err;
    int64_t last_page;
    const char *problem; /* The answer of load_page. */
} load_state;

/* The sectors of a page differ from those of every other version, so a torn page is neither. */
static void fill(uint32_t page, uint32_t version, uint32_t *words)
{
    for (uint32_t i = 0; version > 0 && i < BLOCK_SIZE / 4; i += 64)
        words[i + 1] = version, words[i + 2] = page;
}

static void fill_page(void *user, uint32_t page, void *to)
{
    fill(page, current.page[page % PAGES_MAX], to);
}

static const char *load_page(void *user, uint32_t page, const void *bytes)
{
    uint32_t expected[BLOCK_SIZE / 4] = {0}, version = ((const uint32_t *)bytes)[1];
    fill(page, version, expected);
    assert_true(version > 0 && memcmp(bytes, expected, BLOCK_SIZE) == 0);
    assert_true(page > load_state.last_page);
    load_state.last_page = page;
    loaded.page[page % PAGES_MAX] = version;
    return load_state.problem;
}

static void on_loaded(void *user, int err, const char *why)
{
    assert_false(load_state.done);
    assert_int_equal(err != 0, why != NULL);
    load_state.done = true;
    load_state.err = err;
}

static void on_stop(struct rig *r)
{
    meta_free(&meta);
}

static int load_as(const struct superblock *sb, unsigned shard)
{
    meta_init(&meta, &rig.env, rig.meta_dev, sb, shard,
              &(struct meta_callbacks){load_page, NULL, on_loaded, fill_page, NULL});
    memset(&loaded, 0, sizeof loaded);
    load_state.done = false;
    load_state.last_page = -1;
    meta_load(&meta);
    RIG_STEPS_UNTIL(&rig, load_state.done);
    return load_state.err;
}

static void new_process(enum sim_crash how)
{
    if (rig.sim)
        rig_crash(&rig, how);
    rig_start(&rig);
}

static int reload(void)
{
    new_process(SIM_POWER);
    return load_as(&rig.sb, 0);
}

static void assert_loads(const struct versions *expected)
{
    assert_int_equal(reload(), 0);
    assert_memory_equal(&loaded, expected, sizeof loaded);
}

static void begin(uint64_t seed, uint32_t region_pages)
{
    rig_init(&rig,
             &(struct rig_config){
                 .seed = seed, .extent_mib = 1, .capacity_mib = 1, .region_pages = region_pages});
    rig.on_stop = on_stop;
    memset(&current, 0, sizeof current);
    load_state.problem = NULL;
    assert_int_equal(load_as(&rig.sb, 0), 0);
}

static void change(uint32_t page, uint32_t version)
{
    current.page[page % PAGES_MAX] = version;
    meta_mark_dirty(&meta, page);
}

/* Returns false if the process has crashed or the store is dead. */
static bool commit(void)
{
    meta_commit_begin(&meta);
    RIG_KICKS_UNTIL(&rig, !rig.sim || rig.env.dead || meta_commit_advance(&meta));
    return rig.sim && !rig.env.dead;
}

/* ---- crashes ---- */

static void crash_later(void *user, struct sim_disk *d, const struct sim_io_info *io)
{
    /* The flush and the checkpoint header are few among the operations, but matter most. */
    bool late = io->kind == SIM_FLUSH || io->flags & IO_DURABLE;
    if (rig_random(&rig, late ? 6 : 300) == 0)
        sim_reactor_crash(rig.sim, rig_random(&rig, 2) ? SIM_POWER : SIM_KILL);
}

TEST(a_commit_is_atomic)
{
    unsigned kept_old = 0, got_new = 0;
    for (uint64_t seed = 1; seed <= 6; seed++) {
        begin(seed, seed % 2 ? 16 : 2000);
        for (uint32_t version = 1; version <= 40; version++) {
            struct versions before = current;
            uint64_t checkpoint = meta.header->checkpoint;
            for (uint64_t n = rig_random(&rig, 50); n > 0; n--)
                change((uint32_t)rig_random(&rig, meta_pages(&meta.geometry)),
                       rig_random(&rig, 3) ? version : 0);
            sim_disk_set_hook(rig.meta_disk, crash_later, NULL);
            bool committed = commit();
            sim_disk_set_hook(rig.meta_disk, NULL, NULL);
            if (committed && rig_random(&rig, 4))
                continue;
            assert_int_equal(reload(), 0);
            assert_in_range(meta.header->checkpoint, checkpoint + committed, checkpoint + 1);
            kept_old += meta.header->checkpoint == checkpoint;
            got_new += !committed && meta.header->checkpoint > checkpoint;
            if (meta.header->checkpoint == checkpoint)
                current = before;
            assert_memory_equal(&loaded, &current, sizeof loaded);
            assert_loads(&current); /* Loading has made the checkpoint header durable. */
        }
        rig_free(&rig);
    }
    assert_true(kept_old > 10 && got_new > 10);
}

/* ---- damage ---- */

/* Commits twice, so that both places of each page are written. Returns the older versions. */
static struct versions begin_with_two_commits(void)
{
    struct versions older;
    begin(1, 1000);
    for (uint32_t version = 1; version <= 2; version++) {
        older = current;
        change(0, version);
        change(1, version);
        change(900, version);
        assert_true(commit());
    }
    return older;
}

TEST(the_older_header_replaces_a_damaged_header)
{
    struct versions older = begin_with_two_commits();
    sim_disk_flip(rig.meta_disk, meta_header_offset(meta.header->checkpoint) + 100, 0);
    assert_loads(&older);
    sim_disk_flip(rig.meta_disk, meta_header_offset(meta.header->checkpoint) + 100, 0);
    assert_int_equal(reload(), -EBADMSG);
    assert_non_null(strstr(meta.why.text, "both checkpoint roots are damaged"));
    rig_free(&rig);
}

TEST(each_refusal_gives_its_reason)
{
    begin_with_two_commits();
    new_process(SIM_KILL);
    assert_int_equal(load_as(&rig.sb, 1), -EBADMSG);
    assert_non_null(strstr(meta.why.text, "another shard"));

    new_process(SIM_KILL);
    struct superblock other = rig.sb;
    other.identity.b[5] ^= 1;
    assert_int_equal(load_as(&other, 0), -EBADMSG);
    assert_non_null(strstr(meta.why.text, "another replica"));

    load_state.problem = "is not welcome";
    assert_int_equal(reload(), -EBADMSG);
    assert_string_equal(meta.why.text, "meta: page 0 of checkpoint 3 is not welcome");
    load_state.problem = NULL;

    sim_disk_fail(rig.meta_disk, SIM_FLUSH, 0, 1, EIO);
    assert_int_equal(reload(), -EIO);
    for (uint32_t after = 0; after < 3; after++) {
        sim_disk_fail(rig.meta_disk, SIM_READ, after, UINT32_MAX, ENODEV);
        assert_int_equal(reload(), -ENODEV);
    }
    sim_disk_fail(rig.meta_disk, SIM_READ, 0, 0, EIO);

    assert_loads(&current);
    meta_commit_begin(&meta)->tail_lsn = BLOCK_SIZE;
    RIG_KICKS_UNTIL(&rig, meta_commit_advance(&meta));
    assert_int_equal(reload(), -EBADMSG);
    assert_non_null(strstr(meta.why.text, "WAL positions are invalid"));
    rig_free(&rig);
}
