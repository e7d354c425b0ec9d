/* SPDX-License-Identifier: Apache-2.0 */
/* The choice among the superblock's copies, the reasons for refusing them, and torn writes. */
#include <stdlib.h>

#include <errno.h>

#include "base/util/crc32c.h"
#include "replica/store/disk/superblock.h"
#include "tests/lib/test.h"
#include "tests/sim/world/simio.h"

#define SECTOR 512u
#define SECTORS (BLOCK_SIZE / SECTOR)

static struct superblock make(uint64_t generation)
{
    struct superblock s;
    memset(&s, 0, sizeof s);
    s.generation = generation;
    s.cluster.b[0] = 1;
    s.identity.b[0] = 2;
    strcpy(s.name, "replica-1");
    s.shard_count = 1;
    s.n_extents = (uint32_t)generation;
    s.wal_bytes = 64u << 20;
    s.extent_bytes = 1u << 30;
    s.meta = (struct meta_geometry){.group_pages = 8, .bitmap_pages = 512, .region_pages = 16};
    s.complete = 1;
    /* Generations differ in every sector, so that a torn page is neither. */
    for (size_t i = 0; i < sizeof s.pad; i++)
        s.pad[i] = (uint8_t)(generation * 31 + i / 100);
    superblock_seal(&s);
    return s;
}

static uint8_t *image_of(const struct superblock *a, const struct superblock *b,
                         const struct superblock *c, const struct superblock *d)
{
    const struct superblock *copy[SUPERBLOCK_COPIES] = {a, b, c, d};
    uint8_t *image = calloc(1, SUPERBLOCK_BYTES);
    assert_non_null(image);
    for (unsigned i = 0; i < SUPERBLOCK_COPIES; i++)
        if (copy[i])
            memcpy(image + i * SUPERBLOCK_STRIDE, copy[i], sizeof *copy[i]);
    return image;
}

static void refused(const struct superblock *s, const char *says)
{
    uint8_t *image = image_of(s, s, NULL, s);
    struct superblock got;
    memset(&got, 0xaa, sizeof got);
    struct superblock untouched = got;
    const char *why = superblock_pick(image, &got);
    assert_non_null(why);
    if (!strstr(why, says))
        fail_msg("\"%s\" instead of \"%s\"", why, says);
    assert_memory_equal(&got, &untouched, sizeof got);
    free(image);
}

TEST(refusals_are_sentences)
{
    refused(NULL, "not a qbd data directory");
    struct superblock s = make(1);
    s.magic ^= 1;
    refused(&s, "not a qbd data directory");

    s = make(1);
    s.wal_bytes++;
    refused(&s, "damaged");

    s = make(1);
    s.complete = 0;
    superblock_seal(&s);
    refused(&s, "formatting was interrupted; format it again");

    s = make(1);
    s.features_incompat = 0x18;
    superblock_seal(&s);
    refused(&s, "unknown incompatible features 0x18");

    s = make(1);
    s.features_ro_compat = 0x8;
    superblock_seal(&s);
    refused(&s, "0x8");

    s = make(1);
    s.features_compat = 0xff;
    superblock_seal(&s);
    uint8_t *image = image_of(&s, NULL, NULL, NULL);
    assert_null(superblock_pick(image, &s));
    free(image);
}

TEST(invalid_values_are_refused)
{
    static struct superblock s[20];
    for (unsigned i = 0; i < ARRAY_LEN(s); i++)
        s[i] = make(1);
    s[0].shard_count = 0;
    s[1].shard_count = SHARDS_MAX + 1;
    s[2].shard_count = 2; /* The second shard has no extent. */
    s[3].more_extents[0] = 1;
    s[4].wal_bytes = 0;
    s[5].wal_bytes = BLOCK_SIZE + 512;
    s[6].extent_bytes = 0;
    s[7].extent_bytes = UNIT_BYTES + SLAB_BYTES;
    memset(s[8].name, 'x', sizeof s[8].name);
    s[9].identity = (struct uuid){0};
    s[10].cluster = (struct uuid){0};
    s[11].meta.group_pages = 0;
    s[12].meta.group_pages = GROUPS_MAX + 1;
    s[13].meta.bitmap_pages = 0;
    s[14].meta.region_pages = 0;
    s[15].meta.region_pages = META_PAGES_MAX;
    s[16].meta.region_pages = UINT32_MAX; /* The sum of the pages overflows 32 bits. */
    /* The bitmap covers 64 extents of 1 GiB. */
    s[17].extent_bytes = UINT64_C(65) << 30;
    s[18].n_extents = 65;
    s[19].shard_count = 2;
    s[19].more_extents[0] = 65;
    for (unsigned i = 0; i < ARRAY_LEN(s); i++) {
        superblock_seal(&s[i]);
        refused(&s[i], "invalid values");
    }
}

TEST(each_shard_has_its_own_salt_extents_and_share)
{
    struct superblock s = make(5), shard[2];
    s.shard_count = 2;
    s.more_extents[0] = 64;
    s.capacity_bytes = 1000;
    for (unsigned i = 0; i < 2; i++) {
        superblock_of_shard(&s, i, &shard[i]);
        assert_true(superblock_geometry_is_valid(&shard[i]));
        assert_int_equal(shard[i].n_extents, i ? 64 : 5);
        assert_int_equal(shard[i].capacity_bytes, 500);
    }
    assert_memory_not_equal(shard[0].salt, shard[1].salt, sizeof s.salt);
}

/* If the newest copy has an unknown version, an older copy must not be used instead. */
TEST(an_unknown_version_is_named)
{
    struct superblock old = make(3), s = make(4), got;
    s.version = 77;
    s.crc = 0;
    uint32_t crc = crc32c(&s, sizeof s);
    s.crc = crc;
    refused(&s, "format version 77 is not supported");
    uint8_t *image = image_of(&old, &s, &old, &old);
    assert_non_null(superblock_pick(image, &got));
    free(image);
}

/* ---- writing ---- */

static void note_done(void *user, int err)
{
    *(int *)user = err;
}

static bool is_done(void *user)
{
    return *(int *)user != 1;
}

static int write_it(struct sim_world *w, struct dev *dev, const struct superblock *s)
{
    int err = 1;
    superblock_write(dev, s, note_done, &err);
    assert_true(sim_run_until(w, is_done, &err, NS_PER_S));
    return err;
}

TEST(all_copies_are_written_durably)
{
    struct sim_world *w = sim_world_new(1);
    struct sim_disk *d = sim_disk_new(w, NULL, "superblock", SUPERBLOCK_BYTES);
    struct sim_reactor *r = sim_reactor_new(w, "host", 1u << 20);
    struct dev *dev;
    assert_int_equal(sim_dev_open(r, d, &dev), 0);
    for (uint64_t g = 1; g <= 4; g++) {
        struct superblock s = make(g), got;
        assert_int_equal(write_it(w, dev, &s), 0);
        uint8_t *image = malloc(SUPERBLOCK_BYTES);
        assert_non_null(image);
        sim_disk_peek_durable(d, 0, image, SUPERBLOCK_BYTES);
        for (unsigned i = 0; i < SUPERBLOCK_COPIES; i++)
            assert_memory_equal(image + i * SUPERBLOCK_STRIDE, &s, sizeof s);
        assert_null(superblock_pick(image, &got));
        free(image);
    }
    for (uint32_t nth = 0; nth < SUPERBLOCK_COPIES; nth++) {
        uint64_t before = sim_disk_count(d, SIM_WRITE);
        struct superblock s = make(5);
        sim_disk_fail(d, SIM_WRITE, nth, 1, EIO);
        assert_int_equal(write_it(w, dev, &s), -EIO);
        assert_int_equal(sim_disk_count(d, SIM_WRITE) - before,
                         nth + 1); /* no further copy is touched */
    }
    sim_dev_close(dev);
    sim_reactor_free(r);
    sim_world_free(w);
}

struct order {
    unsigned n, copy[SUPERBLOCK_COPIES];
};

static void note_command(void *user, struct sim_disk *d, const struct sim_io_info *io)
{
    struct order *o = user;
    if (io->complete || io->kind != SIM_WRITE)
        return;
    assert_true(o->n < SUPERBLOCK_COPIES);
    o->copy[o->n++] = (unsigned)(io->off / SUPERBLOCK_STRIDE);
}

/* Returns the order in which `s` is written to a disk with these contents. */
static struct order order_over(const uint8_t *image, const struct superblock *s)
{
    struct sim_world *w = sim_world_new(2);
    struct sim_disk *d = sim_disk_new(w, NULL, "superblock", SUPERBLOCK_BYTES);
    struct sim_reactor *r = sim_reactor_new(w, "host", 1u << 20);
    struct order order = {0};
    struct dev *dev;
    sim_disk_poke(d, 0, image, SUPERBLOCK_BYTES);
    assert_int_equal(sim_dev_open(r, d, &dev), 0);
    sim_disk_set_hook(d, note_command, &order);
    assert_int_equal(write_it(w, dev, s), 0);
    assert_int_equal(order.n, SUPERBLOCK_COPIES);
    sim_dev_close(dev);
    sim_reactor_free(r);
    sim_world_free(w);
    return order;
}

/* A scrub writes the same generation again. */
TEST(the_only_current_copy_is_overwritten_last)
{
    struct superblock current = make(8), others[] = {make(7), make(8)}, next = make(9);
    others[1].crc++;
    for (unsigned good = 0; good < SUPERBLOCK_COPIES; good++) {
        for (const struct superblock *o = others; o < others + ARRAY_LEN(others); o++) {
            uint8_t *image = image_of(o, o, o, o);
            memcpy(image + good * SUPERBLOCK_STRIDE, &current, sizeof current);
            assert_int_equal(order_over(image, &current).copy[SUPERBLOCK_COPIES - 1], good);
            assert_int_equal(order_over(image, &next).copy[SUPERBLOCK_COPIES - 1], good);
            free(image);
        }
    }
}

/* Power cuts in two writes, one after the other, each torn at every sector of every copy: the
 * current superblock stays or is replaced by the next, and an older one never returns. */
TEST(no_torn_write_loses_the_current_superblock)
{
    for (unsigned parity = 0; parity < 2; parity++) {
        uint64_t g = 20 + parity;
        struct superblock s0 = make(g), s1 = make(g + 1), got;
        uint8_t *one = malloc(SUPERBLOCK_BYTES), *two = malloc(SUPERBLOCK_BYTES);
        assert_true(one && two);
        /* copies done, then sectors of the next one, from the front or from the back */
        for (unsigned cut1 = 0; cut1 < 2 * SUPERBLOCK_COPIES * SECTORS; cut1++) {
            uint8_t *image = image_of(&s0, &s0, &s0, &s0);
            memcpy(one, image, SUPERBLOCK_BYTES);
            free(image);
            struct order order = order_over(one, &s1);
            unsigned copies = cut1 / 2 / SECTORS, sectors = cut1 / 2 % SECTORS;
            for (unsigned i = 0; i <= copies; i++) {
                unsigned bytes = i < copies ? BLOCK_SIZE : sectors * SECTOR,
                         off = cut1 & 1 ? BLOCK_SIZE - bytes : 0;
                memcpy(one + order.copy[i] * SUPERBLOCK_STRIDE + off, (uint8_t *)&s1 + off, bytes);
            }
            assert_null(superblock_pick(one, &got));
            assert_int_equal(got.generation, copies > 0 ? g + 1 : g);
            struct superblock s2 =
                make(got.generation + 1); /* maybe s1's number, but other contents */
            for (size_t i = 0; i < sizeof s2.pad; i++)
                s2.pad[i] ^= 0x80;
            superblock_seal(&s2);
            uint64_t in_force = got.generation;
            order = order_over(one, &s2);
            for (unsigned cut2 = 0; cut2 < 2 * SECTORS; cut2++) { /* the next write's first copy */
                memcpy(two, one, SUPERBLOCK_BYTES);
                unsigned bytes = cut2 / 2 * SECTOR, off = cut2 & 1 ? BLOCK_SIZE - bytes : 0;
                memcpy(two + order.copy[0] * SUPERBLOCK_STRIDE + off, (uint8_t *)&s2 + off, bytes);
                assert_null(superblock_pick(two, &got));
                assert_int_equal(got.generation, in_force);
            }
        }
        free(one);
        free(two);
    }
}
