/* SPDX-License-Identifier: Apache-2.0 */
/* The answers to INVENTORY, FIND and BOOK, and the catalog on a full disk. */
#include "tests/lib/replica/replica_harness.h"
#include "base/proto/symptom.h"
#include "replica/server/accept_backlog.h"

static struct rr *rr;
static struct rr_probe *manager;
static struct inventory_request position;

static void begin(uint64_t seed)
{
    rr = rr_new(seed);
    rr->group_pages = 512;
    rr_start_ok(rr);
    manager = rr_greet(rr, ROLE_MANAGER);
    position = (struct inventory_request){0};
}

static void create(uint64_t group, struct label label)
{
    struct membership m = rr_founders(rr);
    m.label = label;
    manager->group = group;
    rr_create_with(manager, &m);
}

static void order(uint64_t group, enum member_verb verb)
{
    manager->group = group;
    rr_command(manager, verb);
    assert_int_equal(rr_take(manager, MSG_DONE)->m.u.done.error, 0);
}

static const struct inventory_reply *changes(void)
{
    rr_say(manager, (struct msg){.type = MSG_INVENTORY, .u.inventory = &position});
    const struct inventory_reply *reply =
        rr_take(manager, MSG_INVENTORY_REPLY)->m.u.inventory_reply;
    position.epoch = reply->epoch;
    position.cursor = reply->cursor;
    return reply;
}

static const struct member_row *only_change(void)
{
    const struct inventory_reply *reply = changes();
    assert_int_equal(reply->n, 1);
    assert_int_equal(reply->row[0].group, RR_GROUP);
    return &reply->row[0];
}

static struct rr_probe *open_stream(uint64_t group)
{
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    p->group = group;
    rr_prepare(p, 3, NS_PER_S);
    rr_open(p, 3, (struct log_pos){0});
    return p;
}

TEST(only_changed_rows_follow_the_first_listing)
{
    begin(1);
    for (uint64_t group = 1; group <= 2 * ROWS_PER_MESSAGE + 9; group++)
        create(group, (struct label){0});
    rr_run(rr, 20 * NS_PER_S);
    assert_true(changes()->more);
    assert_true(changes()->more);
    assert_int_equal(changes()->n, 9);
    assert_int_equal(changes()->n, 0);
    assert_true(list_empty(&rr->replica->inventory->watched));

    struct rr_probe *p = open_stream(RR_GROUP);
    const struct member_row *row = only_change();
    assert_int_equal(row->flags, MEMBER_COMPLETE | MEMBER_IN_STREAM | MEMBER_UNUSED);
    assert_int_equal(row->membership.size_blocks, RR_BLOCKS);
    assert_true(row->leased && uuid_equal(&row->identity, &rr->member[0]));
    rr_run(rr, 2 * NS_PER_S);
    row = only_change();
    assert_false(row->leased);
    assert_string_equal(row->holder, "frontend-1");

    rr_accept(p, 3, rr_entry(rr, 1, 3, 0, 4, 1), 1);
    rr_applied(rr, 1);
    assert_int_equal(only_change()->commit, 1);
    rr_run(rr, 20 * NS_PER_S);
    assert_int_equal(only_change()->used_bytes, 4 * BLOCK_SIZE);
    rr_say(p, (struct msg){.type = MSG_RELEASE, .ballot = rr_ballot(3)});
    rr_run(rr, NS_PER_S);
    assert_string_equal(only_change()->holder, "");
    order(RR_GROUP, MEMBER_QUARANTINE);
    assert_int_equal(only_change()->flags, MEMBER_COMPLETE | MEMBER_QUARANTINED);
    order(RR_GROUP, MEMBER_DROP);
    assert_int_equal(only_change()->flags, MEMBER_DROPPED);
    rr_free(rr);
}

/* No peer can supply an uncommitted entry, so the manager must have the group opened. */
TEST(a_member_with_a_lost_value_is_behind)
{
    begin(1);
    create(RR_GROUP, (struct label){0});
    struct rr_probe *p = open_stream(RR_GROUP);
    for (uint64_t slot = 1; slot <= 3; slot++) {
        rr_accept(p, 3, rr_entry(rr, slot, 3, 0, 2, (uint8_t)(0xa0 + slot)), 0);
        rr_run(rr, NS_PER_S / 10);
    }
    rr_crash(rr, SIM_POWER);
    rr_rot_log(rr, 0xa1);
    rr_start_ok(rr);
    rr_run(rr, 20 * NS_PER_S);
    manager = rr_greet(rr, ROLE_MANAGER);
    assert_true(only_change()->flags & MEMBER_BEHIND);

    p = rr_greet(rr, ROLE_FRONTEND);
    rr_open(p, 3, (struct log_pos){0});
    rr_accept(p, 3, rr_entry(rr, 1, 3, 0, 2, 0xa1), 1);
    rr_applied(rr, 1);
    assert_false(only_change()->flags & MEMBER_BEHIND);
    rr_free(rr);
}

/* Overwrites the first blocks, and keeps the lease for this time. */
static void write_and_wait(struct rr_probe *p, uint64_t slot, uint32_t nblocks, unsigned seconds)
{
    rr_accept(p, 3, rr_entry(rr, slot, 3, 0, nblocks, 1), slot);
    rr_applied(rr, slot);
    for (unsigned i = 0; i < 2 * seconds; i++) {
        rr_say(p, (struct msg){.type = MSG_BEAT,
                               .ballot = rr_ballot(3),
                               .u.beat = {.lease_ns = NS_PER_S, .commit = {slot, rr_ballot(3)}}});
        rr_run(rr, NS_PER_S / 2);
    }
}

TEST(a_routine_poll_delays_only_the_figures_of_a_busy_member)
{
    begin(1);
    create(RR_GROUP, (struct label){0});
    struct rr_probe *p = open_stream(RR_GROUP);
    position.is_routine = true;
    write_and_wait(p, 1, 4, 20);
    assert_true(only_change()->leased);
    write_and_wait(p, 2, 4, 20);
    assert_int_equal(changes()->n, 0);
    /* The listing of another manager has the present figures, and causes no further report. */
    position.cursor = 0;
    assert_int_equal(only_change()->commit, 2);
    assert_int_equal(changes()->n, 0);
    write_and_wait(p, 3, 4, 11);
    assert_int_equal(only_change()->commit, 3);

    write_and_wait(p, 4, 4, 1);
    position.is_routine = false;
    assert_int_equal(only_change()->commit, 4);
    position.is_routine = true;
    write_and_wait(p, 5, 8, 20);
    assert_int_equal(only_change()->used_bytes, 8 * BLOCK_SIZE);
    struct report report = {.role = REPORT_SERVING, .n_clients = 2, .t_ns = sim_now(rr->world)};
    rr_say(p, (struct msg){.type = MSG_REPORT, .u.report = &report});
    write_and_wait(p, 6, 8, 1);
    assert_int_equal(only_change()->n_clients, 2);
    rr_free(rr);
}

TEST(a_restart_or_many_drops_begin_a_new_listing)
{
    begin(2);
    create(RR_GROUP, (struct label){0});
    uint64_t epoch = changes()->epoch;
    for (unsigned i = 0; i <= INVENTORY_DROPS_MAX; i++)
        changes_note_drop(rr->replica, 100 + i);
    only_change();
    assert_int_not_equal(position.epoch, epoch);
    rr_stop(rr);
    rr_start_ok(rr);
    manager = rr_greet(rr, ROLE_MANAGER);
    only_change();
    rr_free(rr);
}

static void send_reports(struct rr_probe *p, struct report *r, unsigned seconds)
{
    for (unsigned i = 0; i < seconds; i++) {
        r->t_ns = sim_now(rr->world);
        rr_say(p, (struct msg){.type = MSG_REPORT, .u.report = r});
        rr_run(rr, NS_PER_S);
    }
}

TEST(a_row_summarizes_the_reports_of_front_ends)
{
    begin(3);
    create(RR_GROUP, (struct label){0});
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    struct report r = {.role = REPORT_SERVING, .n_clients = 2};
    send_reports(p, &r, 2);
    const struct member_row *row = only_change();
    assert_true(row->n_clients == 2 && row->voters_heard == 0 &&
                !(row->flags & MEMBER_HAS_PROBLEM));
    r.stall[r.n_stalls++].replica = rr->member[1];
    send_reports(p, &r, 12);
    row = only_change();
    assert_true(row->voters_heard == 5 && (row->flags & MEMBER_HAS_PROBLEM));
    rr_run(rr, REPORT_FRESH_NS);
    row = only_change();
    assert_true(row->n_clients == 0 && row->voters_heard == 0 &&
                (row->flags & MEMBER_FRONTEND_SILENT));
    rr_free(rr);
}

TEST(uncommitted_entries_without_a_holder_are_reported)
{
    begin(4);
    create(RR_GROUP, (struct label){0});
    struct rr_probe *p = open_stream(RR_GROUP);
    for (uint64_t slot = 1; slot <= 66; slot++)
        rr_accept(p, 3, rr_entry(rr, slot, 3, 0, 8, 1), 0);
    rr_run(rr, NS_PER_S / 2);
    assert_int_equal(changes()->shard.flags, 0);
    rr_run(rr, NS_PER_S);
    assert_int_equal(changes()->shard.flags, SHARD_LOG_ABANDONED);
    order(RR_GROUP, MEMBER_DROP);
    assert_int_equal(changes()->shard.flags, 0);
    rr_free(rr);
}

static uint32_t count_found(struct find_request find)
{
    rr_say(manager, (struct msg){.type = MSG_FIND, .u.find = &find});
    return rr_take(manager, MSG_FOUND)->m.u.found->n;
}

TEST(names_find_only_live_volumes)
{
    begin(5);
    create(1, (struct label){.name = "a"});
    create(2, (struct label){.name = "a", .state = LABEL_DELETED});
    create(3, (struct label){.name = "b"});
    create(4, (struct label){.name = ".catalog", .flags = LABEL_CATALOG});
    assert_int_equal(count_found((struct find_request){0}), 2);
    assert_int_equal(count_found((struct find_request){.name = "a"}), 1);
    assert_int_equal(count_found((struct find_request){.name = ".catalog"}), 0);
    assert_int_equal(count_found((struct find_request){.group = 2}), 1);
    order(1, MEMBER_QUARANTINE);
    assert_int_equal(count_found((struct find_request){.name = "a"}), 0);
    assert_int_equal(count_found((struct find_request){.group = 1}), 0);
    rr_say(manager, (struct msg){.type = MSG_BOOK, .u.book = &(struct book_request){.first = 0}});
    rr_take(manager, MSG_BOOK_REPLY);
    rr_free(rr);
}

TEST(the_catalog_is_written_and_volumes_are_dropped_on_a_full_disk)
{
    begin(6);
    create(1, (struct label){.name = ".catalog", .flags = LABEL_CATALOG});
    create(RR_GROUP, (struct label){0});
    struct rr_probe *p = open_stream(RR_GROUP), *catalog = open_stream(1);
    for (uint64_t slot = 1; list_empty(&rr->replica->backlogs->connections); slot++) {
        rr_accept(p, 3, rr_entry(rr, slot, 3, 8 * slot, 8, 1), slot - 1);
        rr_run(rr, 100 * NS_PER_MS);
    }
    struct shard_summary full = changes()->shard;
    assert_true((full.flags & SHARD_FULL) && full.used_bytes == full.capacity_bytes);
    for (uint64_t slot = 1; slot <= 200; slot++) {
        rr_accept(catalog, 3, rr_entry(rr, slot, 3, slot, 1, 1), slot - 1);
        while (rr_take(catalog, MSG_ACCEPTED)->m.u.accepted.through < slot)
            continue;
    }
    order(RR_GROUP, MEMBER_DROP);
    rr_run(rr, 20 * NS_PER_S);
    assert_in_range(changes()->shard.used_bytes, 1, full.capacity_bytes / 8);
    rr_free(rr);
}

/* Polls like a manager while each write of meta takes so long, and returns the last symptoms. */
static uint32_t symptoms_after(unsigned seconds, uint64_t write_ms)
{
    sim_disk_timing(rr->meta)->write_ns =
        (struct sim_range){write_ms * NS_PER_MS, write_ms * NS_PER_MS};
    for (; seconds > 0; seconds--) {
        changes();
        rr_run(rr, NS_PER_S);
    }
    return changes()->shard.flags & SYMPTOM_MASK;
}

TEST(an_idle_disk_reports_slow_and_hung_writes)
{
    begin(7);
    assert_int_equal(symptoms_after(40, 30), 0);
    assert_int_equal(symptoms_after(30, 150), SYMPTOM_DELAYED);
    assert_int_equal(symptoms_after(10, 900), SYMPTOM_DELAYED);
    assert_int_equal(symptoms_after(10, 900), SYMPTOM_DELAYED | SYMPTOM_SLOW);
    assert_int_equal(symptoms_after(30, 150), SYMPTOM_DELAYED | SYMPTOM_SLOW);
    assert_int_equal(symptoms_after(30, 1), 0);
    rr->replica->reactor->queue_depth = 64; /* A busy hard disk. */
    assert_int_equal(symptoms_after(40, 700), 0);
    assert_int_equal(symptoms_after(10, 12000), SYMPTOM_HUNG);
    symptoms_after(10, 1);
    rr_free(rr);
}

TEST(only_a_crash_is_reported_after_a_restart)
{
    begin(8);
    assert_int_equal(symptoms_after(1, 1), 0);
    for (unsigned crashes = 0; crashes < 2; crashes++) {
        if (crashes)
            rr_crash(rr, SIM_KILL);
        else
            rr_stop(rr);
        rr_start_ok(rr);
        manager = rr_greet(rr, ROLE_MANAGER);
        assert_int_equal(symptoms_after(1, 1), crashes ? SYMPTOM_CRASHED : 0);
    }
    assert_int_equal(symptoms_after(10, 1), 0);
    rr_free(rr);
}

/* The error is counted for the drive, which is an incident of the disk. */
TEST(a_failed_write_of_the_write_probe_is_a_symptom)
{
    begin(10);
    sim_disk_fail(rr->meta, SIM_WRITE, 0, UINT32_MAX, EIO);
    assert_int_equal(symptoms_after(2, 1), SYMPTOM_DAMAGED);
    assert_int_equal(rr->fatal, 0);

    sim_disk_fail(rr->meta, SIM_WRITE, 0, 0, EIO);
    assert_int_equal(symptoms_after(12, 1), 0);
    rr_free(rr);
}

/* The flush may have lost pages that a checkpoint has written to the same file. */
TEST(a_failed_flush_of_the_write_probe_is_fatal)
{
    begin(11);
    sim_disk_fail(rr->meta, SIM_FLUSH, 0, 1, EIO);
    symptoms_after(1, 1);
    assert_int_equal(rr->fatal, -EIO);
    assert_string_equal(rr->fatal_what, "cannot flush meta");
    rr_free(rr);
}

TEST(a_new_member_is_complete_only_when_it_is_durable)
{
    begin(9);
    struct membership m = rr_founders(rr);
    sim_disk_timing(rr->wal)->write_ns = (struct sim_range){NS_PER_S, NS_PER_S};
    rr_say(manager, (struct msg){.type = MSG_CREATE,
                                 .u.create = {.size_blocks = RR_BLOCKS, .membership = &m}});
    assert_false(only_change()->flags & MEMBER_COMPLETE);
    rr_take(manager, MSG_CREATED);
    assert_true(only_change()->flags & MEMBER_COMPLETE);
    rr_free(rr);
}
