/* SPDX-License-Identifier: Apache-2.0 */
/* Commands that change the table of snapshots (docs/internals/snapshots.md#commands). */

#include "nbdserver/volume/volume_internal.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

static int relabel(struct rig *rig, enum label_state state, uint8_t flags)
{
    struct group_command o = command_draft(rig);
    o.membership.label.state = state;
    o.membership.label.flags = flags;
    return command_run(rig, &o);
}

TEST(the_table_is_fetched_once_and_only_for_a_command)
{
    struct rig *rig = rig_attached(1);
    take_snapshot(rig, "a");
    take_snapshot(rig, "b");
    assert_int_equal(change_table(rig, TABLE_SNAPSHOT, "a", 0), EEXIST);
    reopen(rig);
    struct group_command o = command_draft(rig);
    o.membership.label.table_version = 77;
    assert_int_equal(command_run(rig, &o), 0);
    assert_int_equal(command_draft(rig).membership.label.table_version, 2);
    assert_int_equal(rig->replica[0].n_tables, 0);

    assert_int_equal(change_table(rig, TABLE_SNAPSHOT, "b", 0), EEXIST);
    assert_int_equal(change_table(rig, TABLE_DELETE, "a", 0), 0);
    assert_int_equal(change_table(rig, TABLE_DELETE, "a", 0), ENOENT);
    take_snapshot(rig, "c");
    sim_run_for(rig->world, NS_PER_S);
    assert_int_equal(rig->replica[0].n_tables, 1);
    const struct group_table *table = rig->replica[0].table;
    assert_memory_equal(rig->frontend[0].volume->lead->snapshot_table.copy, table,
                        table_bytes(table));
    rig_free(rig);
}

TEST(an_outdated_table_is_not_used)
{
    struct rig *rig = rig_attached(2);
    take_snapshot(rig, "a");
    struct fake_replica *stale = &rig->replica[2];
    sim_run_for(rig->world, NS_PER_S);
    stale->absent = true;
    take_snapshot(rig, "b");
    write_value(rig, 0, BLOCK_SIZE, 1);
    reopen(rig);
    stale->n_peers = 0; /* It cannot catch up. */
    rig->replica[0].mute_reads = rig->replica[1].mute_reads = true;
    stale->absent = false;
    assert_int_equal(change_table(rig, TABLE_SNAPSHOT, "b", 0), EAGAIN);
    assert_true(stale->n_tables > 0 && stale->table->version == 1);
    rig->replica[1].mute_reads = false;
    assert_int_equal(change_table(rig, TABLE_SNAPSHOT, "b", 0), EEXIST);
    rig_free(rig);
}

TEST(pins_keep_the_snapshot_and_the_volume)
{
    struct rig *rig = rig_attached(3);
    take_snapshot(rig, "a");
    assert_int_equal(change_table(rig, TABLE_PIN, "a", 9), 0);
    assert_int_equal(change_table(rig, TABLE_DELETE, "a", 0), EMLINK);
    reopen(rig);
    assert_int_equal(relabel(rig, LABEL_DELETED, 0), EMLINK);
    assert_int_equal(relabel(rig, LABEL_LIVE, LABEL_CLONE), EINVAL);
    rig->frontend[0].has_writers = true;
    assert_int_equal(relabel(rig, LABEL_LIVE, LABEL_SMALL_SECTORS), EUSERS);
    assert_int_equal(relabel(rig, LABEL_LIVE, LABEL_HIDDEN), EUSERS);
    rig->frontend[0].has_writers = false;
    assert_int_equal(relabel(rig, LABEL_LIVE, LABEL_HIDDEN), 0);
    assert_int_equal(relabel(rig, LABEL_LIVE, 0), EIDRM);
    assert_int_equal(change_table(rig, TABLE_PIN, "a", 10), EIDRM);
    assert_int_equal(change_table(rig, TABLE_SNAPSHOT, "b", 0), EIDRM);
    assert_int_equal(change_table(rig, TABLE_UNPIN, "", 9), 0);
    assert_int_equal(relabel(rig, LABEL_DELETED, LABEL_HIDDEN), 0);
    rig_free(rig);
}

TEST(a_snapshot_delays_writes_by_about_one_round)
{
    struct rig *rig = rig_attached(4);
    struct group_command o = table_command(rig, TABLE_SNAPSHOT, "a", 0);
    struct rig_command answer;
    for (unsigned i = 0; i < 200; i++) {
        if (i == 100)
            command_begin(rig, &o, &answer);
        submit(&rig->frontend[0], EXPORT_WRITE, (uint64_t)i * BLOCK_SIZE, BLOCK_SIZE, NULL, 1, 0);
        sim_run_for(rig->world, 100000);
    }
    await_all(rig);
    assert_true(answer.answers == 1 && answer.reply.error == 0);
    for (const struct request *q = rig->requests; q; q = q->next)
        assert_true(q->error == 0 && q->answered_ns - q->submitted_ns < 8 * NS_PER_MS);
    rig_free(rig);
}

TEST(a_snapshot_outlasts_slow_writes)
{
    struct rig *rig = rig_attached(5);
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].durable_ns = (struct sim_range){1500 * NS_PER_MS, 1500 * NS_PER_MS};
    struct request *w = submit(&rig->frontend[0], EXPORT_WRITE, 0, BLOCK_SIZE, NULL, 1, 0);
    take_snapshot(rig, "a");
    assert_true(w->done && w->error == 0);
    rig_free(rig);
}

static bool has_asked_for_status(void *user)
{
    const struct rig *rig = user;
    return rig->frontend[0].volume->lead->reads.count > 0;
}

TEST(a_full_volume_does_not_overwrite_what_a_snapshot_holds)
{
    struct rig *rig = rig_attached(6);
    write_value(rig, 0, MIB, 1);
    for (unsigned i = 0; i < REPLICAS; i++) {
        fake_replica_set_credits(&rig->replica[i], 0, false);
        rig->replica[i].read_ns = (struct sim_range){0, 0};
    }
    sim_run_for(rig->world, NS_PER_S);
    /* The snapshot gets its slot after the question, and before the answer is used. The write has
     * one entry, because a second one would ask after the snapshot. */
    uint32_t length = EXPORT_PIECE_BLOCKS * BLOCK_SIZE;
    struct request *w = submit(&rig->frontend[0], EXPORT_WRITE, 0, length, NULL, 2, 0);
    assert_true(has_asked_for_status(rig));
    take_snapshot(rig, "a");
    assert_int_equal(await(rig, w), ENOSPC);
    assert_int_equal(change_table(rig, TABLE_DELETE, "a", 0), 0);
    write_value(rig, 0, MIB, 3);
    rig_free(rig);
}
