/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshots of several volumes show one instant (docs/internals/snapshots.md#several-volumes).
 * fe2 holds the wide volume db, and fe3 holds the wide volume wal. */
#include "tests/lib/manager/dependent_writes.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "manager/routes/routes.h"
#include "nbdserver/volume/volume.h"

#define PAUSE_AND_WRITE_NS (COMMAND_PAUSE_NS + 200 * NS_PER_MS)
#define TEXT(...) json_string_value(json_sprintf(__VA_ARGS__))

static uint64_t wal;
static unsigned n_sent[COMMAND_RESUME + 1]; /* The commands to fe3, by their verb. */
static bool done;

static void count_verb(struct msg *m)
{
    n_sent[m->u.command->verb]++;
}

static int set_up(void **state)
{
    rig_setup_wide(state);
    wal = id_of(ask("POST /v1/volumes {'name':'wal','size_bytes':4194304}"));
    pass_s(15); /* The front end that has created the volumes releases them. */
    return 0;
}

static bool is_set(void *flag)
{
    return *(bool *)flag;
}

static void pass_ms(uint64_t ms)
{
    sim_run_until(cluster->world, is_set, &(bool){false}, ms * NS_PER_MS);
}

static void await(bool *flag)
{
    assert_true(sim_run_until(cluster->world, is_set, flag, 60 * NS_PER_S));
}

static const char *request(const char *name, uint64_t first, uint64_t second)
{
    return TEXT("POST /v1/snapshots {'name':'%s','volume_ids':['%" PRIu64 "','%" PRIu64
                "'],'request_id':'0123456789abcdef0123456789abcdef'}",
                name, first, second);
}

static struct api_request *submit(const char *text, bool *is_done)
{
    ask("GET /v1/settings");
    struct api_request *rq = parse_request(text, is_done);
    router_submit(daemon_named(leader())->frontend->manager, rq);
    return rq;
}

/* Returns when the first command with this verb is on its way to fe3. */
static struct api_request *begin(const char *name, enum command_verb verb)
{
    memset(n_sent, 0, sizeof n_sent);
    tamper(NULL, "fe3", MSG_COMMAND, count_verb);
    struct api_request *rq = submit(request(name, db, wal), &done);
    await_message(&n_sent[verb]);
    return rq;
}

static const char *snapshot_id(uint64_t volume, const char *name)
{
    return json_text(ask("GET /v1/volumes/%" PRIu64 "/snapshots/%s", volume, name), "id");
}

static size_t count_snapshots(void)
{
    return json_array_size(ask("GET /v1/snapshots"));
}

/* Repeats the request until it succeeds, and checks the snapshots. */
static uint64_t finish(const char *name)
{
    for (unsigned i = 0, status = 0; status / 100 != 2; i++) {
        static bool is_done;
        const struct api_request *rq = submit(request(name, db, wal), &is_done);
        await(&is_done);
        status = rq->response.status;
        if (status / 100 == 4 || i == 5)
            fail_msg("%s", json_dumps(rq->response.json, 0));
    }
    assert_string_equal(snapshot_id(db, name), snapshot_id(wal, name));
    return dependent_writes_check(TEXT("db@%s", name), TEXT("wal@%s", name));
}

static void delay(const char *from, const char *to, uint64_t ms)
{
    sim_link(cluster->world, from, to)->latency_ns =
        (struct sim_range){ms * NS_PER_MS, ms * NS_PER_MS};
}

/* ---- one instant ---- */

static void take_with_late_commands(const char *script)
{
    dependent_writes_start(script);
    delay("m1", "fe3", 200);
    uint64_t n_before = dependent_writes_count();
    assert_true(finish("s") >= n_before);
    assert_true(dependent_writes_longest_ns() < COMMAND_PAUSE_NS);
}

TEST(lead_groups_show_one_instant)
{
    take_with_late_commands("DW");
}

TEST(further_groups_show_one_instant)
{
    take_with_late_commands("dw");
}

TEST(the_pause_lasts_until_the_snapshot_has_its_slot)
{
    static char block[BLOCK_SIZE];
    turn_lock_off(); /* The second client is on another machine. */
    dependent_writes_start("dW");
    finish("first");
    connect_client("fe2", "db");
    select_messages_of(db);
    const unsigned *n_held = hold(NULL, "fe2", MSG_ACCEPTED);
    assert_int_equal(transfer(NBD_CMD_WRITE, 512 * SIM_KIB, block, BLOCK_SIZE, 0), -1);
    await_message(n_held);
    const struct api_request *rq = submit(request("s", db, wal), &done);
    pass_ms(1200);
    assert_false(done);
    release_messages();
    await(&done);
    assert_int_equal(rq->response.status, 201);
    finish("s");
}

TEST(an_order_after_the_pause_begins_a_new_attempt)
{
    dependent_writes_start("DWdw");
    begin("s", COMMAND_PAUSE);
    hold(NULL, "fe3", MSG_COMMAND);
    pass_s(2);
    const char *first_id = snapshot_id(db, "s");
    release_messages();
    await(&done);
    finish("s");
    assert_string_not_equal(snapshot_id(db, "s"), first_id);
    assert_int_equal(count_snapshots(), 2);
    assert_true(dependent_writes_longest_ns() < PAUSE_AND_WRITE_NS);
}

TEST(opposite_lists_do_not_block_each_other)
{
    bool other_is_done;
    dependent_writes_start("DWdw");
    const struct api_request *a = submit(request("a", db, wal), &done);
    const struct api_request *b = submit(request("b", wal, db), &other_is_done);
    await(&done);
    await(&other_is_done);
    assert_true(a->response.status == 201 && b->response.status == 201);
    finish("a");
    finish("b");
}

TEST(a_refusal_pauses_and_changes_no_volume)
{
    dependent_writes_start("DW");
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", db);
    const struct api_request *rq = begin("s", COMMAND_OPEN);
    await(&done);
    assert_int_equal(rq->response.status, 409);
    assert_int_equal(n_sent[COMMAND_PAUSE], 0);
    assert_int_equal(submit(request("t", db, db), &done)->response.status, 400);
    assert_int_equal(count_snapshots(), 1);
}

/* ---- a daemon dies in a pause ---- */

TEST(writes_continue_if_the_manager_dies_in_a_pause)
{
    dependent_writes_start("DWdw");
    begin("s", COMMAND_PAUSE);
    hold(NULL, NULL, MSG_COMMAND);
    pass_ms(100);
    power_off("m1 m2 m3");
    assert_in_range(dependent_writes_longest_ns(), COMMAND_PAUSE_NS / 2, PAUSE_AND_WRITE_NS);
}

TEST(the_other_volume_continues_if_a_holder_dies_in_a_pause)
{
    dependent_writes_start("Dd");
    connect_client("fe3", "wal");
    begin("s", COMMAND_PAUSE);
    power_off("fe3");
    await(&done);
    assert_in_range(dependent_writes_longest_ns(), COMMAND_PAUSE_NS / 2, PAUSE_AND_WRITE_NS);
}

TEST(a_repetition_replaces_what_a_dead_leader_has_left)
{
    dependent_writes_start("DWdw");
    begin("s", COMMAND_PAUSE);
    drop("m1", "fe3", MSG_COMMAND);
    pass_ms(500);
    power_off("m1");
    assert_int_equal(count_snapshots(), 1);
    finish("s");
    assert_int_equal(count_snapshots(), 2);
}

/* QBD_ROUNDS selects a longer run. */
TEST(random_faults_at_each_step_leave_one_instant)
{
    unsigned n_rounds =
        getenv("QBD_ROUNDS") ? (unsigned)strtoul(getenv("QBD_ROUNDS"), NULL, 10) : 12;
    dependent_writes_start("DwdW");
    tamper(NULL, NULL, MSG_COMMAND, count_verb);
    for (unsigned round = 0; round < n_rounds; round++) {
        const char *name = TEXT("round-%u", round);
        uint64_t n_before = dependent_writes_count();
        memset(n_sent, 0, sizeof n_sent);
        submit(request(name, db, wal), &done);
        await_message(&n_sent[COMMAND_CHECK + round % 3]);
        const char *const victims[] = {leader(), "fe2", "fe3", "d1"}, *victim = victims[round % 4];
        sim_run_until(cluster->world, is_set, &done,
                      sim_draw(cluster->world, (struct sim_range){0, NS_PER_MS}));
        bool dies = sim_draw(cluster->world, (struct sim_range){0, 1});
        if (dies && daemon_named(victim)->frontend)
            cluster_crash_frontend(daemon_named(victim)->frontend, SIM_KILL);
        else if (dies)
            power_off(victim);
        else
            cut(victim, NULL);
        pass_ms(sim_draw(cluster->world, (struct sim_range){100, 4000}));
        if (dies)
            start(victim);
        repair_network();
        assert_true(finish(name) >= n_before);
        assert_int_equal(count_snapshots(), 2);
        ask("DELETE /v1/volumes/%" PRIu64 "/snapshots/%s", db, name);
        ask("DELETE /v1/volumes/%" PRIu64 "/snapshots/%s", wal, name);
    }
}

/* ---- schedules ---- */

TEST(a_schedule_covers_its_list_and_follows_its_deleted_volumes)
{
    const char *path = TEXT("/v1/volumes/%" PRIu64 "/schedule", wal);
    ask("PUT /v1/volumes/%" PRIu64 "/schedule {'every':'5s','keep':2,'volume_ids':['%" PRIu64
        "','%" PRIu64 "']}",
        db, db, wal);
    pass_s(18);
    const char *name = json_text(ask("GET %s", path), "last_snapshot");
    assert_string_equal(snapshot_id(db, name), snapshot_id(wal, name));
    assert_int_equal(count_snapshots(), 4);
    assert_int_equal(submit(TEXT("PUT %s {'every':'1h','keep':1}", path), &done)->response.status,
                     400);

    /* The volume in the trash pauses, even if the schedule is set again without it. */
    ask("DELETE /v1/volumes/%" PRIu64, db);
    pass_s(20);
    expect_healthy();
    assert_string_not_equal(json_text(ask("GET %s", path), "last_snapshot"), name);
    json_t *shown = ask("PUT %s {'every':'5s','keep':2,'volume_ids':['%" PRIu64 "']}", path, wal);
    assert_string_equal(json_dumps(json_object_get(shown, "paused_volumes"), 0), "[\"db\"]");
    assert_string_equal(json_dumps(json_object_get(shown, "volumes"), 0), "[\"wal\"]");

    ask("POST /v1/volumes/%" PRIu64 "/undelete {}", db);
    pass_s(20);
    name = json_text(ask("GET %s", path), "last_snapshot");
    assert_string_equal(snapshot_id(db, name), snapshot_id(wal, name));
    expect_healthy();

    /* The schedule outlasts the volume in its key while the other one is in the trash. */
    ask("DELETE /v1/volumes/%" PRIu64, db);
    pass_s(3);
    ask("DELETE /v1/volumes/%" PRIu64 "?now", wal);
    pass_s(5);
    ask("POST /v1/volumes/%" PRIu64 "/undelete {}", db);
    pass_s(10);
    shown = ask("GET /v1/volumes/%" PRIu64 "/schedule", db);
    assert_null(json_object_get(shown, "volume_ids"));
    assert_string_not_equal(json_text(shown, "last_snapshot"), name);
    expect_healthy();
}

/* ---- rollbacks ---- */

#define ROLLBACK "/v1/volumes/%" PRIu64 "/rollback"

static unsigned check_room(uint64_t first, uint64_t second)
{
    struct api_request *rq = submit(
        TEXT("POST " ROLLBACK " {'snapshot':'old','dry_run':true,'volume_ids':['%" PRIu64 "'%s]}",
             first, first, second ? TEXT(",'%" PRIu64 "'", second) : ""),
        &done);
    await(&done);
    return rq->response.status;
}

/* The disks have room for the rollback of either volume, but not for both. */
TEST(trials_change_nothing_and_their_needs_add_up, WITH(rig_setup, rig_teardown))
{
    const uint64_t data_bytes = 11 * SIM_MIB;
    uint64_t id[2];
    for (unsigned i = 0; i < 2; i++) {
        const char *name = TEXT("v%u", i);
        id[i] = id_of(ask("POST /v1/volumes {'name':'%s','size_bytes':16777216}", name));
        connect_client("fe1", name);
        write_data(0, data_bytes);
        ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'old'}", id[i]);
        write_data(0, data_bytes);
        ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'new'}", id[i]);
        disconnect_client();
        pass_s(5);
        ask("POST " ROLLBACK " {'snapshot':'old','trial':true}", id[i]);
        pass_s(10);
        json_t *job = ask("GET " ROLLBACK, id[i]);
        assert_string_equal(json_text(job, "trial"), "passed");
        assert_false(json_flag(job, "done"));
    }
    assert_int_equal(check_room(id[0], 0), 200);
    assert_int_equal(check_room(id[1], 0), 200);
    assert_int_equal(check_room(id[0], id[1]), 507);
    expect_data("v0");
    expect_data("v1");
    disconnect_client();
    pass_s(1);

    /* A real rollback does not join a trial. */
    drop("fe1 fe2 fe3", NULL, MSG_BLOCK_STATUS);
    ask("POST " ROLLBACK " {'snapshot':'old','trial':true}", id[0]);
    assert_null(json_object_get(ask("POST " ROLLBACK " {'snapshot':'old'}", id[0]), "trial"));
    release_messages();
    pass_s(60);
    assert_true(json_flag(ask("GET " ROLLBACK, id[0]), "done"));
}

/* ---- the rules of the holder ---- */

static struct volume *held_db(void)
{
    return service_find_group(daemon_named("fe2")->frontend->service, db);
}

static void on_command_reply(void *user, const struct command_reply *reply)
{
    *(struct command_reply *)user = *reply;
    done = true;
}

static struct command_reply command(enum command_verb verb, uint64_t ticket, bool with_snapshot)
{
    struct group_command c = {.verb = verb, .membership = *volume_membership(held_db())};
    struct command_reply reply;
    if (with_snapshot)
        c.table_change = (struct table_change){.verb = TABLE_SNAPSHOT, .id = {{1}}, .name = "s"};
    c.table_change.clone = ticket;
    done = false;
    volume_command(held_db(), &c, on_command_reply, &reply);
    await(&done);
    return reply;
}

static uint64_t pause_db(void)
{
    struct command_reply reply = command(COMMAND_PAUSE, 0, true);
    assert_int_equal(reply.error, 0);
    return reply.job_total_bytes;
}

TEST(a_repeated_pause_does_not_revive_a_ticket)
{
    dependent_writes_start("Dd");
    uint64_t first = pause_db();
    command(COMMAND_RESUME, first, false);
    assert_true(dependent_writes_longest_ns() < COMMAND_PAUSE_NS / 2);
    uint64_t second = pause_db();
    assert_int_equal(command(COMMAND_RESUME, first, true).error, ECANCELED);
    assert_int_equal(command(COMMAND_RESUME, second, true).error, 0);
}

TEST(a_pause_ends_with_its_session)
{
    dependent_writes_start("Dd");
    uint64_t ticket = pause_db();
    volume_end_session(held_db());
    command(COMMAND_CHECK, 0, true);
    assert_int_equal(command(COMMAND_RESUME, ticket, true).error, ECANCELED);
}

TEST(further_requests_do_not_extend_a_pause_and_reads_continue)
{
    char block[BLOCK_SIZE];
    turn_lock_off(); /* The second client is on another machine. */
    dependent_writes_start("Dd");
    connect_client("fe2", "db");
    pause_db();
    uint64_t paused_ns = sim_now(cluster->world);
    assert_int_equal(transfer(NBD_CMD_READ, 0, block, BLOCK_SIZE, 5), 0);
    assert_true(sim_now(cluster->world) - paused_ns < COMMAND_PAUSE_NS / 2);
    for (unsigned i = 0; i < 10; i++, pass_ms(700))
        assert_int_equal(command(COMMAND_PAUSE, 0, true).error, EAGAIN);
    assert_true(dependent_writes_longest_ns() < PAUSE_AND_WRITE_NS);
}

EACH_TEST(WITH(set_up, rig_teardown));
