/* SPDX-License-Identifier: Apache-2.0 */
/* The replica d3 gets the entries that it has missed from the logs of its peers. */
#include "base/log/log.h"
#include "tests/lib/replica/scenario.h"

EACH_TEST(WITH(scenario_setup, rig_teardown));

/* The writes are more than the front end retains (256 KiB), and less than a WAL keeps (512 KiB). */
static void miss_writes(void)
{
    power_off("d3");
    for (uint64_t at = 0; at < 384 * SIM_KIB; at += 32 * SIM_KIB)
        write_data(at, 32 * SIM_KIB);
    pass_s(1);
}

static void ask_for_less(struct msg *m)
{
    m->u.catchup.max_bytes = CHUNK / 4;
}

TEST(the_log_is_fetched_in_pieces_and_is_durable)
{
    miss_writes();
    power_off("fe1");
    const unsigned *requests = tamper("d3", PEERS, MSG_CATCHUP, ask_for_less);
    const unsigned *listings = count_messages("d3", PEERS, MSG_REGIONS);
    start("d3");
    expect_complete_copy();
    pass_s(10);
    assert_in_range(*requests, 3, 5); /* The last answer says that there is no more. */
    assert_int_equal(*listings, 0);
    power_off("d1 d2 d3");
    start("d3");
    expect_complete_copy();
}

TEST(the_peers_are_no_longer_asked_when_the_stream_has_brought_the_entries)
{
    power_off("d3");
    write_data(0, BLOCK_SIZE);
    cut("d3", PEERS);
    hold("fe1", "d3", MSG_OPEN);
    start("d3");
    await_member_status("\"behind\"");
    release_messages();
    expect_complete_copy();
    pass_s(10);
    const unsigned *requests = count_messages("d3", PEERS, MSG_CATCHUP);
    repair_network();
    pass_s(10);
    assert_int_equal(*requests, 0);
}

static void skip_a_slot(struct msg *m)
{
    m->u.catchup_entry.entry->slot++;
}

static void name_another_group(struct msg *m)
{
    m->u.catchup_entry.entry->group = ++m->group;
}

static void end_too_early(struct msg *m)
{
    m->u.catchup_end.through.slot--;
}

static void say_unmatched(struct msg *m)
{
    m->u.catchup_end.status = CATCHUP_UNMATCHED;
}

static void say_too_old(struct msg *m)
{
    m->u.catchup_end.status = CATCHUP_TOO_OLD;
}

static void refuse_listing(struct msg *m)
{
    memset(&m->u, 0, sizeof m->u);
    m->u.regions_reply.status = SOURCE_INCOMPLETE;
}

TEST(wrong_answers_only_cost_time)
{
    static const struct {
        uint16_t type;
        void (*edit)(struct msg *m);
    } rows[] = {{MSG_CATCHUP_ENTRY, skip_a_slot}, {MSG_CATCHUP_ENTRY, name_another_group},
                {MSG_CATCHUP_END, end_too_early}, {MSG_CATCHUP_END, say_unmatched},
                {MSG_CATCHUP_END, say_too_old},   {MSG_CATCHUP_END, say_unknown}};
    for (unsigned i = 0; i < ARRAY_LEN(rows); i++, scenario_restart()) {
        miss_writes();
        tamper(PEERS, "d3", MSG_REGIONS_REPLY, refuse_listing);
        start("d3");
        await_message(tamper(PEERS, "d3", rows[i].type, rows[i].edit));
        pass_s(1);
        release_messages();
        tamper("d1", "d3", rows[i].type, rows[i].edit);
        expect_complete_copy();
    }
}

TEST(a_resync_is_canceled_if_a_log_reaches_back_after_all)
{
    power_off("d3");
    write_data(0, BLOCK_SIZE);
    pass_s(1);
    drop("fe1", "d3", MSG_OPEN);
    drop("d1", "d3", MSG_CATCHUP_ENTRY);
    cut("d3", "d2");
    const unsigned *answers = tamper("d1", "d3", MSG_CATCHUP_END, say_too_old);
    tamper(PEERS, "d3", MSG_REGIONS_REPLY, refuse_listing);
    start("d3");
    await_member_status("resync_stalled");
    await_member_status("it also needs a resync");
    unsigned before = *answers;
    pass_s(20);
    assert_in_range(*answers - before, 2, 15);
    repair_network();
    expect_complete_copy();
    assert_false(member_status_has("_stalled"));
}

static void claim_another_identity(struct msg *m)
{
    m->u.hello.identity.b[5] ^= 1;
}

static unsigned warnings;

static void count_warnings(void *user, enum log_level level, const char *text)
{
    warnings += level == LOG_WARNING && strncmp(text, "peer d1", 7) == 0 &&
                strcmp(sim_running_host(cluster->world), "d3") == 0;
}

/* d2 is down, and the caller has given d1 a fault. */
static void expect_stall(const char *cause, unsigned n_warnings)
{
    power_off("d2");
    warnings = 0;
    log_set_sink(count_warnings, NULL);
    start("d3");
    pass_s(5);
    assert_false(member_status_has("_stalled")); /* A peer that only restarts is no problem. */
    pass_s(100);
    await_member_status(cause);
    assert_true(member_status_has("catchup_stalled"));
    assert_true(member_status_has("d1 (r1:7000)") && member_status_has("d2 (r2:7000)"));
    assert_int_equal(warnings, n_warnings);
    release_messages();
    repair_network();
    expect_complete_copy();
    assert_false(member_status_has("_stalled"));
}

TEST(a_stall_names_an_unreachable_peer)
{
    miss_writes();
    cut("d3", "d1");
    expect_stall("r1:7000): cannot connect: the connection attempt timed out", 1);
}

TEST(a_stall_names_a_peer_with_another_identity)
{
    miss_writes();
    select_messages_of(0);
    tamper("d1", "d3", MSG_HELLO, claim_another_identity);
    expect_stall("another disk answers at its address", 1);
}

TEST(a_stall_names_a_silent_peer)
{
    miss_writes();
    select_messages_of(0);
    drop("d3", "d1", MSG_CATCHUP);
    drop("d3", "d1", MSG_HISTORY);
    expect_stall("it is connected but does not answer requests", 1);
}

TEST(a_stall_names_a_peer_without_the_volume)
{
    miss_writes();
    tamper("d1", "d3", ANY_MESSAGE, say_unknown);
    expect_stall("it does not have this volume", 0);
}
