/* SPDX-License-Identifier: Apache-2.0 */
/* The holder counts nothing from a disk that went back in time (docs/internals/stamps.md). */

#include "base/log/log.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

#define WATCH_NS (10 * NS_PER_S)

/* The volume needs both of the first two replicas. */
static struct rig *begin(uint64_t seed)
{
    struct rig *rig = rig_new(seed);
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].stamp = (struct stamp){.incarnation = 1, .nonce = i, .batch = 10};
    rig->replica[2].refuses = "it is away";
    rig_start_frontend(rig, 0, 0);
    return rig;
}

TEST(a_new_connection_must_pass_the_stamp_of_the_last_write)
{
    struct rig *rig = begin(1);
    rig_attach(rig, 0);
    rig->replica[0].stamp.batch++;
    write_value(rig, 0, BLOCK_SIZE, 1);
    rig->replica[0].stamp.batch--;
    fake_replica_drop_connections(&rig->replica[0]);
    struct request *q = submit(&rig->frontend[0], EXPORT_WRITE, 0, BLOCK_SIZE, NULL, 2, 0);
    sim_run_for(rig->world, WATCH_NS);
    assert_false(q->done);
    rig->replica[2].refuses = NULL;
    assert_int_equal(await(rig, q), 0);
    rig_free(rig);
}

/* The suspect's promise comes first. No session start may follow from it, not even at the other
 * replica. */
TEST(a_promise_does_not_count_before_the_stamp_in_another_has_passed)
{
    for (uint64_t seed = 1; seed <= 10; seed++) {
        struct rig *rig = begin(seed);
        struct fake_replica *suspect = &rig->replica[0], *witness = &rig->replica[1];
        witness->durable_ns = (struct sim_range){50 * NS_PER_MS, 50 * NS_PER_MS};
        witness->saved.peer[0] = (struct peer_stamp){rig->members.voter[0], suspect->stamp};
        witness->saved.peer[0].stamp.batch++;
        sim_run_for(rig->world, WATCH_NS);
        assert_null(witness->entry[1]);
        rig->replica[2].refuses = NULL;
        rig_attach(rig, 0);
        rig_free(rig);
    }
}

TEST(a_release_passes_on_the_stamp_of_the_last_write)
{
    struct rig *rig = begin(1);
    rig_attach(rig, 0);
    rig->replica[0].stamp.batch = 99;
    write_value(rig, 0, BLOCK_SIZE, 1);
    rig_stop_frontend(rig, 0);
    sim_run_for(rig->world, NS_PER_S);
    assert_int_equal(rig->replica[1].saved.peer[0].stamp.batch, 99);
    rig_free(rig);
}

TEST(a_label_above_the_level_of_the_build_is_not_opened)
{
    struct rig *rig = begin(1);
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].acceptor->committed.label.level = (uint8_t)(LEVEL_MAX + 1);
    sim_run_for(rig->world, WATCH_NS);
    assert_int_equal(rig->replica[0].acceptor->promised.counter, 0);
    rig_free(rig);
}

int main(int argc, char **argv)
{
    log_open("test", LOG_ERROR);
    return tests_run(argv[1]);
}
