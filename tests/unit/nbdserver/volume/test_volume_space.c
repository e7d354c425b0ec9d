/* SPDX-License-Identifier: Apache-2.0 */
/* The volume session when the replicas run out of space (docs/internals/full-volume.md). Virtual
 * time. */
#include <stdlib.h>

#include <errno.h>

#include "nbdserver/volume/volume_internal.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

#define KIB 1024u

/* Returns a volume without credit. Only its first MiB holds data, which is all ones. */
static struct rig *rig_full(uint64_t seed, uint32_t emergency_blocks)
{
    struct rig *rig = rig_attached(seed);
    write_value(rig, 0, MIB, 1);
    offer(rig, 0, emergency_blocks, false);
    return rig;
}

static struct request *start(struct rig *rig, enum export_op op, uint64_t offset, uint32_t length)
{
    return submit(&rig->frontend[0], op, offset, length, NULL, 2, 0);
}

static int try_write(struct rig *rig, uint64_t offset, uint32_t length)
{
    return await(rig, start(rig, EXPORT_WRITE, offset, length));
}

/* ---- credits ---- */

TEST(a_write_without_credit_fails_and_changes_nothing)
{
    struct rig *rig = rig_attached(140);
    struct rig_frontend *f = &rig->frontend[0];
    write_value(rig, 0, MIB, 1);
    for (unsigned i = 0; i < 2; i++)
        fake_replica_set_credits(&rig->replica[i], 0, false);
    sim_run_for(rig->world, 2 * NS_PER_S);
    struct request *w = submit(f, EXPORT_WRITE, MIB, 3 * 1048576, NULL, 2, 0);
    struct request *s = submit(f, EXPORT_WRITE, 2 * MIB + 5, 100, NULL, 2, 0);
    assert_int_equal(await(rig, w), ENOSPC);
    assert_int_equal(await(rig, s), ENOSPC);
    check_value(rig, MIB, 3 * 1048576, 0); /* no entry of them got a slot */
    check_value(rig, 0, MIB, 1);
    for (unsigned i = 0; i < 2; i++)
        fake_replica_set_credits(&rig->replica[i], 1000, false);
    sim_run_for(rig->world, 2 * NS_PER_S);
    write_value(rig, MIB, 3 * 1048576, 3);
    check_value(rig, MIB, 3 * 1048576, 3);
    rig_free(rig);
}

TEST(writes_ignore_one_full_replica_and_wait_for_growing_ones)
{
    struct rig *rig = rig_attached(141);
    fake_replica_set_credits(&rig->replica[0], 0, false);
    sim_run_for(rig->world, 2 * NS_PER_S);
    write_value(rig, 0, MIB, 1);
    for (unsigned i = 0; i < REPLICAS; i++)
        fake_replica_set_credits(&rig->replica[i], 0, true);
    sim_run_for(rig->world, 2 * NS_PER_S);
    struct request *w = submit(&rig->frontend[0], EXPORT_WRITE, MIB, MIB, NULL, 2, 0);
    sim_run_for(rig->world, 5 * NS_PER_S);
    assert_false(w->done);
    for (unsigned i = 0; i < REPLICAS; i++)
        fake_replica_set_credits(&rig->replica[i], 1000, false);
    assert_int_equal(await(rig, w), 0);
    rig_free(rig);
}

/* The test imitates a replica that has lagged: its lease has ended, and its link is reset. */
TEST(a_refusal_waits_for_a_voter_whose_link_was_reset)
{
    struct rig *rig = rig_attached(156);
    struct group_session *g = rig->frontend[0].volume->lead;
    fake_replica_set_credits(&rig->replica[0], 0, false);
    sim_run_for(rig->world, NS_PER_S);
    uint32_t i = members_find_link(g, &rig->replica[2].acceptor->identity);
    g->proposer->replica[i].lease_until_ns = 0;
    g->link[i].up_ns = io_now(g->reactor);
    g->link[i].backoff_ns = BACKOFF_MAX_NS;
    replica_link_reset(&g->link[i], "it fell too far behind");
    write_value(rig, 0, MIB, 1);
    rig_free(rig);
}

TEST(only_credit_ends_the_full_state)
{
    struct rig *rig = rig_full(142, 0);
    const struct session_space *s = &rig->frontend[0].volume->lead->space;
    assert_int_equal(try_write(rig, MIB, MIB), ENOSPC);
    assert_int_equal(try_write(rig, 0, MIB), 0);
    assert_true(s->is_full);
    offer(rig, 1000, 0, false);
    assert_false(s->is_full);
    rig_free(rig);
}

/* A replica learns that a write was an overwrite only after it has applied the write. */
TEST(a_refusal_waits_until_earlier_writes_are_applied)
{
    struct rig *rig = rig_attached(154);
    struct request *w = start(rig, EXPORT_WRITE, 0, MIB);
    for (unsigned i = 0; i < REPLICAS; i++) {
        fake_replica_set_credits(&rig->replica[i], 0, false);
        rig->replica[i].applying_gives_credit = true;
    }
    assert_int_equal(await(rig, w), 0);
    assert_int_equal(try_write(rig, MIB, 512 * KIB), 0);
    rig_free(rig);
}

/* ---- trims ---- */

TEST(trims_pass_a_write_that_waits)
{
    struct rig *rig = rig_full(143, 0);
    offer(rig, 0, 0, true);
    struct request *w = start(rig, EXPORT_WRITE, MIB, MIB);
    struct request *overlapping = start(rig, EXPORT_TRIM, MIB, 4 * KIB);
    assert_int_equal(await(rig, start(rig, EXPORT_TRIM, 0, 64 * KIB)), 0);
    assert_int_equal(await(rig, start(rig, EXPORT_ZERO, 64 * KIB, 64 * KIB)), 0);
    check_value(rig, 0, 128 * KIB, 0);
    assert_false(w->done || overlapping->done);
    offer(rig, 1000, 0, false);
    await_all(rig);
    check_value(rig, MIB, 4 * KIB, 0);
    check_value(rig, MIB + 4 * KIB, 4 * KIB, 2);
    rig_free(rig);
}

/* The merged block contains old bytes. They must not come back after the block was zeroed. */
TEST(zero_does_not_pass_a_merged_block)
{
    struct rig *rig = rig_full(144, 0);
    offer(rig, 0, 0, true);
    start(rig, EXPORT_WRITE, 100, 100);
    sim_run_for(rig->world, NS_PER_S);
    start(rig, EXPORT_ZERO, 0, 4 * KIB);
    offer(rig, 1000, 0, false);
    await_all(rig);
    check_value(rig, 0, 100, 0);
    rig_free(rig);
}

TEST(a_write_after_a_trim_gets_the_freed_space)
{
    struct rig *rig = rig_full(145, 0);
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].applying_gives_credit = true;
    assert_int_equal(await(rig, start(rig, EXPORT_TRIM, 0, MIB)), 0);
    assert_int_equal(try_write(rig, MIB, 512 * KIB), 0);
    rig_free(rig);
}

TEST(futile_trims_do_not_put_off_the_refusal)
{
    struct rig *rig = rig_full(146, 0);
    struct request *trim = start(rig, EXPORT_TRIM, 3 * MIB, MIB);
    struct request *w = start(rig, EXPORT_WRITE, MIB, MIB);
    for (unsigned k = 0; k < 2000 && !w->done; k++) {
        struct request *next = start(rig, EXPORT_TRIM, 3 * MIB, MIB);
        assert_int_equal(await(rig, trim), 0);
        trim = next;
    }
    assert_true(w->done);
    assert_int_equal(w->error, ENOSPC);
    await_all(rig);
    rig_free(rig);
}

/* ---- overwrites ---- */

TEST(overwrites_go_on)
{
    struct rig *rig = rig_full(147, 0);
    assert_int_equal(try_write(rig, 100, 5000), 0);
    check_value(rig, 100, 5000, 2);
    struct request *w[16];
    for (unsigned k = 0; k < ARRAY_LEN(w); k++)
        w[k] = start(rig, EXPORT_WRITE, k % 2 * 512 * KIB, 512 * KIB);
    for (unsigned k = 0; k < ARRAY_LEN(w); k++)
        assert_int_equal(await(rig, w[k]), 0);
    check_value(rig, 0, MIB, 2);
    const struct fake_replica *f = &rig->replica[0];
    compare_replicas(rig);
    assert_int_equal(f->entry[f->applied]->flags, ENTRY_FROM_RESERVE);
    rig_free(rig);
}

/* A snapshot could share its blocks during the wait. It would then keep space of the reserve. */
TEST(an_overwrite_that_waits_for_the_log_has_no_right_to_the_reserve)
{
    struct rig *rig = rig_full(155, 0);
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].acceptor->credits.slot_limit = rig->replica[i].applied;
    sim_run_for(rig->world, NS_PER_S);
    struct request *w = start(rig, EXPORT_WRITE, 0, 8 * KIB);
    sim_run_for(rig->world, NS_PER_S);
    const struct list *queue = &rig->frontend[0].volume->lead->writes.queue;
    assert_false(list_empty(queue));
    assert_int_equal(write_of(queue->next)->entry->flags, 0);
    offer(rig, 0, 0, false);
    assert_int_equal(await(rig, w), 0);
    rig_free(rig);
}

TEST(one_block_without_data_makes_a_write_fail)
{
    struct rig *rig = rig_full(148, 0);
    assert_int_equal(await(rig, start(rig, EXPORT_TRIM, 128 * KIB, 4 * KIB)), 0);
    assert_int_equal(try_write(rig, 0, 132 * KIB), ENOSPC);
    assert_int_equal(try_write(rig, 128 * KIB, 8 * KIB), ENOSPC);
    check_value(rig, 0, 128 * KIB, 1);
    assert_int_equal(try_write(rig, 0, 128 * KIB), 0);
    rig_free(rig);
}

TEST(a_trim_in_flight_makes_a_write_fail)
{
    struct rig *rig = rig_full(149, 0);
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].durable_ns = (struct sim_range){50 * NS_PER_MS, 50 * NS_PER_MS};
    start(rig, EXPORT_TRIM, 0, 4 * KIB);
    assert_int_equal(try_write(rig, 0, 8 * KIB), ENOSPC);
    rig_free(rig);
}

TEST(no_trim_slips_between_status_and_slot)
{
    struct rig *rig = rig_full(150, 0);
    set_read_time(rig, 100 * NS_PER_MS);
    struct request *w = start(rig, EXPORT_WRITE, 0, 8 * KIB);
    sim_run_for(rig->world, 20 * NS_PER_MS);
    assert_false(w->done);
    assert_int_equal(await(rig, start(rig, EXPORT_TRIM, 0, 4 * KIB)), 0);
    assert_int_equal(await(rig, w), 0);
    check_value(rig, 0, 4 * KIB, 0);
    rig_free(rig);
}

TEST(credit_arrives_before_the_status)
{
    struct rig *rig = rig_full(151, 0);
    set_read_time(rig, 3 * NS_PER_S);
    struct request *w = start(rig, EXPORT_WRITE, MIB, MIB);
    offer(rig, 1000, 0, false);
    assert_true(w->done);
    assert_int_equal(w->error, 0);
    sim_run_for(rig->world, 5 * NS_PER_S);
    rig_free(rig);
}

/* ---- emergency space ---- */

TEST(only_small_writes_use_emergency_space)
{
    struct rig *rig = rig_full(152, 128);
    assert_int_equal(try_write(rig, MIB, 68 * KIB), ENOSPC);
    /* The first entry of this write is small, but the write is not. */
    assert_int_equal(try_write(rig, 2 * MIB - 4 * KIB, 128 * KIB), ENOSPC);
    check_value(rig, MIB, 2 * MIB, 0);
    assert_int_equal(try_write(rig, MIB, 64 * KIB), 0);
    compare_replicas(rig);
    const struct fake_replica *f = &rig->replica[0];
    assert_int_equal(f->entry[f->applied]->flags, ENTRY_FROM_RESERVE);
    offer(rig, 0, 2, false);
    assert_int_equal(try_write(rig, 2 * MIB, 4 * KIB), ENOSPC);
    rig_free(rig);
}

TEST(the_allowance_returns_only_after_a_pause)
{
    struct rig *rig = rig_full(153, 128);
    /* The writer sees an error before the allowance grows. The credit then covers seven writes. */
    for (unsigned k = 0; k < 12; k++) {
        assert_int_equal(try_write(rig, MIB + k * 64 * KIB, 64 * KIB),
                         k == 4 || k > 7 ? ENOSPC : 0);
        sim_run_for(rig->world, NS_PER_S);
    }
    /* Overwrites and large writes cannot use the allowance, so they do not interrupt the pause. */
    assert_int_equal(try_write(rig, 0, 4 * KIB), 0);
    assert_int_equal(try_write(rig, 3 * MIB, MIB), ENOSPC);
    sim_run_for(rig->world, NS_PER_S + NS_PER_S / 10);
    for (unsigned k = 0; k < 8; k++)
        assert_int_equal(try_write(rig, 2 * MIB + k * 64 * KIB, 64 * KIB), k < 7 ? 0 : ENOSPC);
    rig_free(rig);
}
