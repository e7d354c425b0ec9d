/* SPDX-License-Identifier: Apache-2.0 */
/* What a member answers about its snapshots and its table. */
#include "tests/lib/replica/replica_harness.h"
#include "replica/admin/inventory.h"
#include "replica/resync/behind.h"

#define COUNTER 3u

static struct rr *rr;
static struct rr_probe *holder;
static struct membership members;
static uint64_t last;

static void begin(uint64_t seed, uint8_t label_flags)
{
    rr = rr_begin(seed);
    holder = rr_greet(rr, ROLE_FRONTEND);
    members = rr_founders(rr);
    members.size_blocks = RR_BLOCKS;
    members.label = (struct label){.name = "vol0", .n_replicas = 3, .flags = label_flags};
    rr_create_with(holder, &members);
    rr_prepare(holder, COUNTER, 0);
    rr_open(holder, COUNTER, (struct log_pos){0});
    last = 0;
}

static void append(struct entry *e, bool committed)
{
    e->group = RR_GROUP;
    e->slot = ++last;
    e->e = rr_ballot(COUNTER);
    rr_accept(holder, COUNTER, e, last - !committed);
    if (committed)
        rr_applied(rr, last);
    else
        rr_run(rr, NS_PER_S / 10);
}

static void write_block(uint64_t block, uint8_t fill)
{
    append(rr_entry(rr, 0, COUNTER, block, 1, fill), true);
}

static struct entry *new_entry(enum entry_kind kind, uint64_t block, uint32_t nblocks)
{
    return entry_new(sim_reactor_io(rr->others)->arena, kind, block, nblocks, NULL, 0);
}

static void change(const struct table_change *c, bool committed)
{
    struct entry *e = new_entry(ENTRY_MEMBER, 0, 0);
    members.slot = last + 1;
    members.label.table_version += c->verb != TABLE_KEEP;
    e->u[0].membership = members;
    e->u[0].table_change = *c;
    append(e, committed);
}

static struct snapshot_ref take(bool committed)
{
    struct table_change c = {.verb = TABLE_SNAPSHOT, .id = {{1, (uint8_t)last}}};
    snprintf(c.name, sizeof c.name, "s%u", (unsigned)last);
    change(&c, committed);
    return (struct snapshot_ref){c.id, {last, rr_ballot(COUNTER)}};
}

/* The reader has a connection of its own, and no ballot. */
static struct rr_got *ask(enum msg_type type, struct snapshot_ref ref, uint64_t born_after)
{
    struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
    bool status = type == MSG_BLOCK_STATUS;
    rr_say(p, (struct msg){.type = type,
                           .u.read = {.nblocks = 4,
                                      .most = status ? 4 : 0,
                                      .snapshot = ref,
                                      .born_after = born_after,
                                      .born_through = born_after ? ref.at.slot : 0}});
    return rr_take(p, status ? MSG_BLOCK_STATUS_REPLY : MSG_DATA);
}

static void expect_refusal(struct snapshot_ref ref, enum data_status status)
{
    assert_int_equal(ask(MSG_READ, ref, 0)->m.u.data.status, status);
    assert_int_equal(ask(MSG_CACHE, ref, 0)->m.u.data.status, status);
    assert_int_equal(ask(MSG_BLOCK_STATUS, ref, 0)->m.u.block_status.status, status);
}

static void expect_first_block(struct snapshot_ref ref, uint8_t fill)
{
    struct rr_got *got = ask(MSG_READ, ref, 0);
    assert_int_equal(got->m.u.data.status, DATA_OK);
    assert_int_equal(got->data[0], fill);
}

static const struct table_reply *ask_table(struct log_pos at, bool wants_space)
{
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_say(p, (struct msg){.type = MSG_TABLE, .u.table = {.at = at, .wants_space = wants_space}});
    return rr_take(p, MSG_TABLE_REPLY)->m.u.table_reply;
}

TEST(a_snapshot_is_read_until_it_is_deleted)
{
    begin(1, 0);
    write_block(0, 0xa1);
    struct snapshot_ref first = take(true);
    write_block(0, 0xa2);
    struct snapshot_ref second = take(true), other = second;
    write_block(0, 0xa3);
    expect_first_block(first, 0xa1);
    expect_first_block(second, 0xa2);
    assert_int_equal(ask(MSG_CACHE, first, 0)->m.u.data.status, DATA_CACHED);
    other.id.b[5]++;
    expect_refusal(other, DATA_GONE);
    change(&(struct table_change){.verb = TABLE_DELETE, .id = first.id}, true);
    expect_refusal(first, DATA_GONE);
    change(&(struct table_change){.verb = TABLE_BOOKMARK, .id = second.id}, true);
    expect_refusal(second, DATA_GONE);
    rr_free(rr);
}

TEST(a_reader_raises_the_commit_when_no_holder_does)
{
    for (unsigned by_table = 0; by_table < 2; by_table++) {
        begin(2, 0);
        write_block(0, 0xa1);
        struct snapshot_ref ref = take(false);
        rr_crash(rr, SIM_POWER);
        rr_start_ok(rr);
        assert_int_equal(table_reply_table(ask_table((struct log_pos){0}, false))->n_rows, 0);
        if (by_table)
            ask_table(ref.at, false);
        else
            expect_first_block(ref, 0xa1);
        rr_applied(rr, ref.at.slot);
        assert_int_equal(table_reply_table(ask_table(ref.at, false))->n_rows, 1);
        rr_free(rr);
    }
}

TEST(a_member_without_the_slot_is_behind_and_asks_its_peers)
{
    begin(3, 0);
    write_block(0, 0xa1);
    wire_peer_close(&holder->peer);
    rr_source(rr, 1, NULL);
    struct snapshot_ref ref = {{{1}}, {9, rr_ballot(COUNTER)}};
    expect_refusal(ref, DATA_BEHIND);
    assert_int_equal(ask_table(ref.at, false)->status, SOURCE_BEHIND);
    assert_int_not_equal(behind_state(rr_group(rr))->catchup, CATCHUP_IDLE);
    rr_free(rr);
}

/* After a recovery, the slot of a discarded snapshot may be beyond the log, or in use again. */
TEST(only_the_newer_history_calls_a_snapshot_gone)
{
    begin(4, 0);
    write_block(0, 0xa1);
    expect_refusal((struct snapshot_ref){{{1}}, {9, rr_ballot(COUNTER - 1)}}, DATA_GONE);
    expect_refusal((struct snapshot_ref){{{1}}, {1, rr_ballot(COUNTER - 1)}}, DATA_GONE);
    expect_refusal((struct snapshot_ref){{{1}}, {1, rr_ballot(COUNTER + 1)}}, DATA_BEHIND);
    rr_free(rr);
}

TEST(an_incomplete_or_quarantined_member_serves_nothing)
{
    begin(5, 0);
    write_block(0, 0xa1);
    struct snapshot_ref ref = take(true);
    acceptor_set_needs_resync(&rr_group(rr)->acceptor, true);
    expect_refusal(ref, DATA_BEHIND);
    assert_int_equal(ask_table(ref.at, true)->status, SOURCE_INCOMPLETE);
    struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
    rr_command(p, MEMBER_QUARANTINE);
    rr_take(p, MSG_DONE);
    rr_say(p, (struct msg){.type = MSG_READ, .u.read = {.nblocks = 1, .snapshot = ref}});
    assert_true(rr_take(p, MSG_NACK)->m.u.holder.unknown);
    rr_free(rr);
}

TEST(no_table_is_served_while_the_voters_change)
{
    begin(6, 0);
    take(true);
    members.voter[2].b[15]++;
    change(&(struct table_change){0}, false);
    assert_int_equal(ask_table((struct log_pos){0}, false)->status, SOURCE_BEHIND);
    rr_free(rr);
}

TEST(no_table_is_served_until_a_lost_commit_is_back)
{
    begin(12, 0);
    append(rr_entry(rr, 0, COUNTER, 0, 2, 0xa1), true);
    take(true);
    write_block(0, 0xa2);
    rr_crash(rr, SIM_POWER);
    rr_rot_log(rr, 0xa1);
    rr_start_ok(rr);
    assert_int_equal(rr_group(rr)->acceptor.n_lost, 1);
    assert_int_equal(ask_table((struct log_pos){0}, false)->status, SOURCE_BEHIND);

    holder = rr_greet(rr, ROLE_FRONTEND);
    rr_open(holder, COUNTER, (struct log_pos){0});
    rr_accept(holder, COUNTER, rr_entry(rr, 1, COUNTER, 0, 2, 0xa1), 1);
    rr_applied(rr, 1);
    assert_int_equal(ask_table((struct log_pos){0}, false)->status, SOURCE_BEHIND);

    ask_table((struct log_pos){2, rr_ballot(COUNTER)}, false);
    const struct table_reply *r = ask_table((struct log_pos){0}, false);
    assert_int_equal(r->status, SOURCE_OK);
    assert_int_equal(table_reply_table(r)->n_rows, 1);
    rr_free(rr);
}

TEST(a_clone_tells_unwritten_trimmed_and_changed_blocks_apart)
{
    begin(7, LABEL_CLONE);
    write_block(0, 0xa1);
    append(new_entry(ENTRY_TRIM, 1, 1), true);
    struct snapshot_ref ref = take(true);
    write_block(2, 0xa2);
    struct rr_got *got = ask(MSG_READ, ref, 0);
    assert_int_equal(got->zero[0], 0xe);
    assert_int_equal(got->never[0], 0xc);
    got = ask(MSG_BLOCK_STATUS, ref, 0);
    assert_int_equal(got->m.u.block_status.n, 3);
    assert_true(got->extent[2].flags & STATUS_EXTENT_NEVER);
    got = ask(MSG_BLOCK_STATUS, ref, 1);
    const struct status_extent changes[] = {{1, 0}, {1, STATUS_EXTENT_CHANGED}, {2, 0}};
    assert_memory_equal(got->extent, changes, sizeof changes);
    rr_free(rr);
}

TEST(the_table_and_the_inventory_give_the_space_of_snapshots)
{
    begin(8, 0);
    write_block(0, 0xa1);
    write_block(1, 0xa1);
    struct snapshot_ref ref = take(true);
    write_block(0, 0xa2);
    take(true);
    write_block(1, 0xa2);
    change(&(struct table_change){.verb = TABLE_PIN, .id = ref.id, .clone = 9}, true);
    rr_stop(rr);
    rr_start_ok(rr);
    const uint64_t *frees = table_reply_space(ask_table(ref.at, true));
    assert_int_equal(frees[0], BLOCK_SIZE);
    assert_int_equal(frees[1], 0);
    struct member_row row;
    inventory_peek(rr->replica, RR_GROUP, &row);
    assert_int_equal(row.used_bytes, 2 * BLOCK_SIZE);
    assert_int_equal(row.snapshot_bytes, 2 * BLOCK_SIZE);
    assert_int_equal(row.n_snapshots, 2);
    assert_int_equal(row.n_pins, 1);
    rr_free(rr);
}

TEST(a_recovery_keeps_the_snapshots_of_the_log)
{
    begin(9, 0);
    write_block(0, 0xa1);
    struct snapshot_ref ref = take(false);
    struct rr_probe *p = rr_greet(rr, ROLE_TOOL);
    rr_say(p, (struct msg){.type = MSG_RECOVER, .ballot = rr_ballot(1), .u.recover.recoveries = 1});
    assert_int_equal(rr_take(p, MSG_DONE)->m.u.done.error, 0);
    rr_applied(rr, last + 1);
    const struct table_reply *r = ask_table((struct log_pos){0}, false);
    assert_int_equal(r->membership.label.recoveries, 1);
    assert_int_equal(table_reply_table(r)->n_rows, 1);
    expect_first_block(ref, 0xa1);
    rr_free(rr);
}
