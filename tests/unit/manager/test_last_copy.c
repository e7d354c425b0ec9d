/* SPDX-License-Identifier: Apache-2.0 */
/* A former member stays until the copies can read its data (docs/internals/verification.md). */
#include <inttypes.h>

#include "replica/group/group.h"
#include "tests/lib/manager/cluster_rig.h"

#define N_BLOCKS 4u
#define ALL_BLOCKS ((1u << N_BLOCKS) - 1)

static void write_blocks(void)
{
    connect_client("fe1", "db");
    assert_int_equal(write_bytes(0, N_BLOCKS * BLOCK_SIZE), 0);
    pass_s(10);
}

/* Damages some of the first written blocks in the disk's extents. */
static void damage(const char *disk, unsigned mask)
{
    for (struct sim_disk *f = NULL; (f = sim_dir_next(daemon_named(disk)->machine->dir, f));) {
        for (uint64_t off = 0; strchr(sim_disk_name(f), '/') && off < sim_disk_size(f);
             off += BLOCK_SIZE) {
            if (memcmp(sim_disk_page(f, off, true), "xxxx", 4) != 0)
                continue;
            if (mask & 1)
                sim_disk_flip(f, off + 100, 0);
            mask >>= 1;
        }
    }
    assert_int_equal(mask, 0);
}

/* A new member must then read the extents. */
static void wrap_logs(void)
{
    for (uint64_t n = 0; n < 2 * cluster->sizes.wal_bytes; n += 32 * SIM_KIB)
        assert_int_equal(write_bytes(SIM_MIB / 2, 32 * SIM_KIB), 0);
}

static bool has_member(const char *disk)
{
    return peek_member(daemon_named(disk)->machine, db) != NULL;
}

static void on_read(struct store_read *r)
{
    *(int *)r->user = r->err;
    buf_unref(r->buf);
}

static bool can_read(const char *disk)
{
    int err = 1;
    struct store_read r = {.group = db, .nblocks = N_BLOCKS, .fn = on_read, .user = &err};
    store_read(peek_store(main_shard(daemon_named(disk)->machine)), &r);
    pass_s(2);
    assert_true(err <= 0);
    return err == 0;
}

static bool refuses_removal_of_d3(void)
{
    json_t *error = json_object_get(ask_manager(leader(), "DELETE /v1/disks/d3"), "error");
    return strstr(json_text_or(error, "message", ""), "may have blocks of volume db") != NULL;
}

/* Only d3 has the blocks intact, and d4 replaces it during its absence. */
static void replace_the_intact_copy(void)
{
    write_blocks();
    power_off("d3");
    damage("d1", ALL_BLOCKS);
    damage("d2", ALL_BLOCKS);
    wrap_logs();
    add_disk("h4", RIG_DISK_BYTES);
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    pass_s(90);
    assert_true(acceptor_is_voter(peek_acceptor(daemon_named("d4")->machine, db)));
}

static void a_resync_keeps_blocks_that_its_sources_cannot_read(void **state)
{
    power_off("d2");
    write_blocks();
    damage("d1", ALL_BLOCKS);
    wrap_logs();
    power_off("d3");
    start("d2");
    pass_s(30);
    wrap_logs();
    assert_false(can_read("d2"));
    power_off("d1");
    start("d3");
    pass_s(30);
    assert_true(can_read("d3"));
}

static void a_new_copy_takes_blocks_from_the_witness(void **state)
{
    ask("PATCH /v1/disks/d3 {'class':'witness'}");
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':2}", db);
    pass_s(30);
    power_off("d2");
    pass_s(10);
    write_blocks();
    wrap_logs();
    damage("d1", ALL_BLOCKS);
    add_disk("h4", RIG_DISK_BYTES);
    cut("d3", "d1 d4");
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    pass_s(60);
    assert_true(peek_acceptor(daemon_named("d4")->machine, db)->needs_resync);
    repair_network();
    pass_s(30);
    assert_true(can_read("d4"));
}

/* Advice: blocks_missing */
static void a_replaced_disk_repairs_the_copies_when_it_returns(void **state)
{
    replace_the_intact_copy();
    expect_problem("blocks_missing", "d4", "also those that were replaced");
    assert_true(refuses_removal_of_d3());
    power_off("m1 m2 m3 d4");
    start("m1 m2 m3 d4");
    pass_s(20);
    assert_true(refuses_removal_of_d3());
    start("d3");
    expect_healthy();
    pass_s(5);
    assert_false(has_member("d3"));
    assert_true(can_read("d1") && can_read("d2") && can_read("d4"));
    ask("DELETE /v1/disks/d3");
}

/* Advice: former_replica_kept */
static void only_an_operator_gives_up_a_member_that_may_be_needed(void **state)
{
    replace_the_intact_copy();
    cut("d3", "d1 d2 d4");
    start("d3");
    expect_problem("former_replica_kept", "d3", "qbd orphan delete");
    pass_s(600);
    assert_true(has_member("d3") && refuses_removal_of_d3());
    json_t *kept = json_array_get(ask("GET /v1/orphans"), 0);
    assert_string_equal(json_text_or(kept, "former_replica_of", ""), "db");
    ask("DELETE /v1/orphans/%s", json_text_or(kept, "id", ""));
    pass_s(3);
    assert_false(has_member("d3"));
    repair_network();
    write_blocks();
    scrub("d1 d2 d4");
    expect_healthy();
}

static void blocks_that_the_former_member_lacks_too_do_not_keep_it(void **state)
{
    replace_the_intact_copy();
    damage("d3", ALL_BLOCKS);
    start("d3");
    pass_s(30);
    assert_false(has_member("d3"));
    expect_problem("blocks_missing", "d4", "Overwrite them");
}

static void the_only_remaining_copy_is_repaired_first(void **state)
{
    static const char *const disks[] = {"d1", "d2", "d3"};
    unsigned n_copies = 0;
    write_blocks();
    for (unsigned i = 0; i < ARRAY_LEN(disks); i++)
        damage(disks[i], ALL_BLOCKS & ~(9u << i));
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':1}", db);
    pass_s(30);
    for (unsigned i = 0; i < ARRAY_LEN(disks); i++) {
        n_copies += has_member(disks[i]);
        assert_true(!has_member(disks[i]) || can_read(disks[i]));
    }
    assert_int_equal(n_copies, 1);
}

static void a_former_copy_repairs_from_beside_the_new_witness(void **state)
{
    write_blocks();
    damage("d1", ALL_BLOCKS);
    damage("d2", ALL_BLOCKS);
    ask("PATCH /v1/disks/d3 {'class':'witness'}");
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':2}", db);
    pass_s(30);
    assert_null(peek_by_key(daemon_named("d3")->machine, db));
    assert_true(has_member("d3") && can_read("d1") && can_read("d2"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_resync_keeps_blocks_that_its_sources_cannot_read),
        TEST(a_new_copy_takes_blocks_from_the_witness),
        TEST(a_replaced_disk_repairs_the_copies_when_it_returns),
        TEST(only_an_operator_gives_up_a_member_that_may_be_needed),
        TEST(blocks_that_the_former_member_lacks_too_do_not_keep_it),
        TEST(the_only_remaining_copy_is_repaired_first),
        TEST(a_former_copy_repairs_from_beside_the_new_witness),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
