/* SPDX-License-Identifier: Apache-2.0 */
/* The manager's work on volumes with several groups (W11 and W14 to W17), and their holder's (W5
 * and W23). The volume db begins with four parts of 2 MiB. */
#include <inttypes.h>

#include "manager/routes/routes.h"
#include "nbdserver/volume/volume_internal.h"
#include "tests/lib/manager/cluster_rig.h"

#define VOLUME "/v1/volumes/%" PRIu64
#define assert_has(text, part) assert_string_equal(strstr(text, part) ? (part) : (text), part)

static struct manager *manager(void)
{
    return daemon_named(leader())->frontend->manager;
}

static json_t *show(void)
{
    return ask("GET " VOLUME, db);
}

static json_t *part(unsigned index)
{
    return json_array_get(json_object_get(show(), "parts"), index);
}

static const struct acceptor *member_on(const char *disk, uint64_t group)
{
    return peek_acceptor(daemon_named(disk)->machine, group);
}

static void ignore_reply(void *user, const struct rpc_result *result)
{
}

static void restart_managers(void)
{
    power_off("m1 m2 m3");
    start("m1 m2 m3");
    pass_s(15);
}

static void drop_member(const char *disk, uint64_t group)
{
    struct member_command command = {.verb = MEMBER_DROP,
                                     .identity = member_on(disk, group)->identity};
    struct msg m = {.type = MSG_MEMBER_COMMAND, .group = group, .u.member_command = &command};
    rpc_call(manager()->rpc, &daemon_named(disk)->node.identity, &m, NS_PER_S, ignore_reply, NULL);
}

static void lose(uint64_t group)
{
    drop_member("d1", group);
    drop_member("d2", group);
    drop_member("d3", group);
    pass_s(2);
}

static void recover(const char *disk, uint64_t group)
{
    struct msg m = {
        .type = MSG_RECOVER, .group = group, .ballot.proposer = {{1}}, .u.recover.recoveries = 1};
    rpc_call(rig_rpc(), &member_on(disk, group)->identity, &m, NS_PER_S, ignore_reply, NULL);
    pass_s(1);
}

/* Creates a further group on d1, as the growth of a former leader would. Returns its id. */
static uint64_t leave_unlisted(struct label lead)
{
    uint64_t id = manager_draw_group_id(manager());
    lead.span[1] = (struct span){.first_group = id, .group_chunks = 8, .n_rows = 1, .width = 1};
    struct membership m = layout_found_further(&lead, 4);
    m.voter[m.n_voters++] = daemon_named("d1")->node.identity;
    member_send_create(manager(), id, &m, &m.voter[0], ignore_reply, NULL);
    pass_s(10);
    return id;
}

/* Returns the message of a request that must fail. */
static const char *refusal(const char *method, const char *rest)
{
    char text[200];
    snprintf(text, sizeof text, "%s " VOLUME "%s", method, db, rest);
    return json_text(json_object_get(ask_manager(leader(), text), "error"), "message");
}

/* ---- growth ---- */

TEST(a_volume_grows_and_sums_its_space)
{
    assert_int_equal(json_count(ask("PATCH " VOLUME " {'size_bytes':12582912}", db), "part_count"),
                     8);
    assert_int_equal(json_count(part(5), "offset_bytes"), 8 * SIM_MIB);
    connect_client("fe1", "db");
    assert_int_equal(write_bytes(7 * SIM_MIB, 2 * SIM_MIB), 0);
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    assert_int_equal(write_bytes(7 * SIM_MIB, 2 * SIM_MIB), 0);
    pass_s(35);
    assert_int_equal(json_count(show(), "used_bytes"), 2 * SIM_MIB);
    assert_int_equal(json_count(ask("GET " VOLUME "/snapshots/s?space", db), "frees_bytes"),
                     2 * SIM_MIB);
    assert_int_equal(json_array_size(json_object_get(show(), "members")), 3);
    assert_int_equal(json_array_size(ask("GET /v1/volumes")), 1);
    assert_int_equal(json_count(ask("GET /v1/disks/d1"), "volumes"), 1);
}

TEST(an_unlisted_group_stays_while_a_command_could_list_it)
{
    struct label lead = member_on("d1", db)->committed.label;
    power_off("fe1 fe2 fe3");
    uint64_t unlisted = leave_unlisted(lead);
    lead.recoveries++; /* The disks that answer may not know of a recovery. */
    uint64_t after_recovery = leave_unlisted(lead);
    assert_non_null(member_on("d1", unlisted));
    start("fe1 fe2 fe3");
    pass_s(20);
    assert_null(member_on("d1", unlisted));
    assert_non_null(member_on("d1", after_recovery));
    assert_int_equal(member_on("d1", db)->committed.label.table_version, 1);
    expect_healthy();
}

TEST(a_span_is_listed_only_at_its_version)
{
    struct operation op = {.manager = manager(), .volume = managed_peek(manager(), db)};
    struct membership wanted = op.volume->first.membership;
    wanted.size_blocks *= 2;
    assert_int_equal(allocation_plan(&op, &wanted), 0);
    op.allocation->is_created = true;
    struct membership later = wanted;
    later.label.table_version++;
    assert_int_equal(allocation_cover(&op, &wanted), 0);
    assert_int_equal(allocation_cover(&op, &later), -EAGAIN);
    /* The first command takes effect after all, so the second span is not created. */
    assert_int_equal(allocation_cover(&op, &wanted), 0);
    pass_s(5);
    assert_int_equal(manager()->inventory->n_groups, 1 + 4);
}

/* ---- moves ---- */

TEST(the_parts_move_through_the_holder_of_the_volume)
{
    add_disk("h4", RIG_DISK_BYTES);
    pass_s(15);
    connect_client("fe2", "db");
    ask("POST " VOLUME "/move {'from':'d3'}", db);
    pass_s(10);
    for (unsigned i = 0; i < 4; i++) {
        assert_null(member_on("d3", db + i));
        assert_non_null(member_on("d4", db + i));
    }
    assert_int_equal(write_bytes(SIM_MIB, BLOCK_SIZE), 0);
    assert_string_equal(json_text(show(), "holder"), "fe2");
    assert_false(managed_peek(manager(), db)->record.move.exists);
}

TEST(all_parts_get_the_replicas_and_the_class_of_the_lead)
{
    for (unsigned i = 1; i <= 3; i++)
        ask("PATCH /v1/disks/d%u {'class':'%s'}", i, i == 2 ? "fast" : "slow");
    ask("PATCH " VOLUME " {'replicas':1,'class':'fast'}", db);
    pass_s(20);
    assert_string_equal(json_dumps(json_object_get(show(), "disks"), 0), "[\"d2\"]");
    expect_healthy();
}

/* ---- lost parts ---- */

TEST(the_weakest_part_decides)
{
    power_off("fe1 fe2 fe3");
    drop_member("d1", db + 1);
    drop_member("d1", db + 3);
    assert_has(json_text(expect_problem("replica_lost", "d1", ""), "message"),
               "(volume db in 2 of 4 parts)");
    assert_has(json_text(expect_problem("replica_lost", "d1", ""), "summary"),
               " (in 2 of 4 parts)");
    assert_has(json_text(show(), "redundancy"), "2 of 4 parts have 2 of 3 replicas");
    assert_string_equal(json_text(part(1), "health"), "degraded");
    assert_string_equal(json_text(part(2), "health"), "healthy");
    assert_false(json_flag(ask("GET /v1/hosts/h2/ok-to-stop"), "ok"));
    assert_true(json_flag(ask("GET /v1/hosts/h1/ok-to-stop"), "ok"));
    start("fe1 fe2 fe3");
    expect_healthy();
}

TEST(a_part_that_no_disk_reports_is_missing)
{
    ask("POST " VOLUME "/snapshots {'name':'old'}", db);
    lose(db + 2);
    restart_managers();
    assert_string_equal(json_text(show(), "health"), "unavailable");
    assert_has(json_text(expect_problem("volume_missing", "", "--force"), "message"),
               "1 of 4 parts");
    assert_has(refusal("POST", "/snapshots {'name':'new'}"), "cannot take snapshot");
    assert_true(json_is_null(
        json_object_get(ask("GET " VOLUME "/snapshots/old?space", db), "frees_bytes")));
    ask("DELETE " VOLUME "/snapshots/old", db);
    ask("DELETE " VOLUME "?force", db);
    pass_s(10);
    assert_int_equal(manager()->inventory->n_groups, 1);
    assert_int_equal(groups_count(manager()), 1);
}

TEST(the_last_member_of_an_unused_part_is_recovered)
{
    uint64_t token = member_on("d3", db)->committed.label.token;
    drop_member("d1", db + 1);
    drop_member("d2", db + 1);
    pass_s(20);
    assert_non_null(member_on("d3", db + 1));
    expect_problem("majority_lost", "", "`qbd recover --volume db`");
    recover("d3", db + 1);
    expect_healthy();
    assert_int_not_equal(member_on("d3", db)->committed.label.token, token);
}

TEST(a_recovered_lead_regains_its_spans)
{
    power_off("d3");
    pass_s(3);
    ask("PATCH " VOLUME " {'size_bytes':12582912}", db);
    ask("PATCH " VOLUME " {'size_bytes':20971520}", db);
    uint64_t unused = id_of(part(4)), last = id_of(part(8));
    add_disk("h4", RIG_DISK_BYTES);
    connect_client("fe1", "db");
    assert_int_equal(write_bytes(16 * SIM_MIB, BLOCK_SIZE), 0);
    power_off("fe1 fe2 fe3");
    drop_member("d1", db);
    drop_member("d2", db);
    pass_s(1);
    start("d3");
    pass_s(5);
    recover("d3", db);
    pass_s(10);
    assert_int_equal(json_count(show(), "part_count"), 4);
    start("fe1 fe2 fe3");
    pass_s(10);
    assert_int_equal(id_of(part(4)), unused);
    assert_int_equal(id_of(part(8)), last);
    assert_int_equal(json_count(show(), "size_bytes"), 32 * SIM_MIB);
    expect_healthy();
}

TEST(further_groups_without_their_lead_are_one_orphan)
{
    connect_client("fe1", "db");
    assert_int_equal(write_bytes(SIM_MIB, BLOCK_SIZE), 0);
    power_off("fe1");
    lose(db);
    managed_delete_record(managed_peek(manager(), db));
    pass_s(2);
    restart_managers();
    json_t *orphans = ask("GET /v1/orphans");
    assert_int_equal(json_array_size(orphans), 1);
    assert_string_equal(json_text(json_array_get(orphans, 0), "name"), "db");
    assert_int_equal(manager()->inventory->n_groups, 1 + 3);
    power_off("d3"); /* The tombstone must outlast the members on this disk. */
    ask("DELETE /v1/orphans/%" PRIu64, db);
    pass_s(5);
    start("d3");
    pass_s(10);
    assert_int_equal(groups_count(manager()), 1);
}

/* ---- pending snapshots ---- */

static bool lead_has_proposal(void *user)
{
    return member_on("d1", db)->has_uncommitted && member_on("d2", db)->has_uncommitted;
}

static void ignore_answer(struct api_request *rq)
{
}

TEST(the_manager_has_an_unsettled_volume_opened)
{
    char path[64];
    snprintf(path, sizeof path, VOLUME "/snapshots", db);
    struct api_request rq = {.method = "POST",
                             .path = path,
                             .body = json_pack("{ss}", "name", "s"),
                             .role = API_OPERATOR,
                             .done = ignore_answer};
    router_submit(manager(), &rq);
    assert_true(sim_run_until(cluster->world, lead_has_proposal, NULL, 5 * NS_PER_S));
    power_off("fe1");
    drop_member("d1", db + 1);
    drop_member("d2", db + 1);
    pass_s(1);
    restart_managers();
    power_off("fe2 fe3");
    start("fe1 fe2 fe3");
    pass_s(20);
    assert_string_equal(json_text(ask("GET " VOLUME "/snapshots/s", db), "state"), "pending");
    assert_has(json_dumps(json_object_get(status(), "notes"), 0), "snapshots_pending");
    assert_true(json_is_string(json_object_get(show(), "holder")));
    assert_has(refusal("POST", "/snapshots {'name':'s'}"), "every part"); /* It is not "taken". */
    power_off("fe1 fe2 fe3");
    pass_s(5);
    recover("d3", db + 1);
    start("fe1 fe2 fe3");
    expect_healthy();
    assert_int_equal(json_array_size(ask("GET " VOLUME "/snapshots", db)), 0);
}

/* ---- broken paths ---- */

#define FAR_BYTES (8 * SIM_MIB)

static struct volume *volume_at(const char *frontend)
{
    return peek_volume(daemon_named(frontend)->frontend, db);
}

static bool holds(const char *frontend)
{
    return volume_at(frontend) && volume_has_lease(volume_at(frontend));
}

static uint64_t lead_counter(void)
{
    return member_on("d1", db)->promised.counter;
}

/* Adds a span whose groups avoid this disk. */
static void grow_without(const char *disk, uint64_t size_bytes)
{
    cut("m1 m2 m3", disk);
    pass_s(8);
    ask("PATCH " VOLUME " {'size_bytes':%" PRIu64 "}", db, size_bytes);
    repair_network();
    expect_healthy();
}

/* The lead group stays on d1, d2 and d3. The parts from FAR_BYTES on are on d1, d2 and d4. */
static void spread_and_attach(void)
{
    add_disk("h4", RIG_DISK_BYTES);
    grow_without("d3", 2 * FAR_BYTES);
    assert_non_null(member_on("d4", id_of(part(4))));
    attach_client("fe1");
    assert_int_equal(write_bytes(FAR_BYTES, BLOCK_SIZE), 0);
    assert_true(holds("fe1"));
}

TEST(a_holder_hands_over_to_a_front_end_that_reaches_the_part)
{
    spread_and_attach();
    power_off("m1 m2 m3");
    cut("fe1 fe2", "d2 d4");
    assert_int_equal(write_bytes(FAR_BYTES, BLOCK_SIZE), -1);
    assert_int_equal(await_reply(20), 0);
    uint64_t counter = lead_counter();
    pass_s(60);
    assert_true(holds("fe3"));
    assert_int_equal(lead_counter(), counter);
    repair_network();
    pass_s(15);
    assert_true(holds("fe1"));
    assert_int_equal(write_bytes(FAR_BYTES, BLOCK_SIZE), 0);
}

TEST(a_part_that_no_front_end_reaches_moves_nothing)
{
    spread_and_attach();
    uint64_t counter = lead_counter();
    power_off("d2 d4");
    assert_int_equal(write_bytes(FAR_BYTES, BLOCK_SIZE), -1);
    assert_int_equal(await_reply(90), -1);
    expect_problem("no_majority", "", "");
    assert_int_equal(lead_counter(), counter);
    cut("fe1", "d4");
    start("d4");
    assert_int_equal(await_reply(30), 0);
}

TEST(two_front_ends_that_each_lack_a_part_do_not_alternate)
{
    spread_and_attach();
    grow_without("d2", 4 * FAR_BYTES);
    power_off("m1 m2 m3 fe3");
    cut("fe1", "d2 d4");
    cut("fe2", "d3 d4");
    assert_int_equal(write_bytes(FAR_BYTES, BLOCK_SIZE), -1);
    assert_int_equal(await_reply(25), 0);
    uint64_t counter = lead_counter();
    assert_int_equal(write_bytes(2 * FAR_BYTES, BLOCK_SIZE), -1);
    assert_int_equal(await_reply(60), -1);
    assert_int_equal(lead_counter(), counter);
    start("fe3");
    assert_int_equal(await_reply(60), 0);
    assert_true(holds("fe3"));
}

TEST(a_tool_that_is_cut_off_believes_the_holder)
{
    cluster->sizes.further_idle_ns = 5 * NS_PER_S;
    power_off("fe1");
    start("fe1");
    spread_and_attach();
    power_off("m1 m2 m3");
    sim_cut(cluster->world, RIG_TOOL, "d2");
    sim_cut(cluster->world, RIG_TOOL, "d3");
    sim_cut(cluster->world, RIG_TOOL, "d4");
    for (unsigned i = 0; i < 20; i++, pass_s(1))
        assert_int_equal(write_bytes(FAR_BYTES, BLOCK_SIZE), 0);
    assert_int_equal(volume_at("fe1")->further_groups.n_open, 1);
    assert_null(strstr(json_dumps(status(), 0), "no_majority"));
    power_off("d2"); /* The far parts now need d4, of which the lead group's reports say nothing. */
    for (unsigned i = 0; i < 20; i++, pass_s(1))
        assert_int_equal(write_bytes(FAR_BYTES, BLOCK_SIZE), 0);
    assert_null(strstr(json_dumps(status(), 0), "no_majority"));
    power_off("d4");
    expect_problem("no_majority", "", "");
}

/* ---- closed further groups ---- */

static void note_went_back(void *user, struct machine *n)
{
    n->went_back = true;
}

TEST(a_closed_further_group_keeps_the_stamps_of_its_members)
{
    cluster->sizes.further_idle_ns = NS_PER_S;
    power_off("fe1");
    start("fe1");
    connect_client("fe1", "db");
    power_off("m1 m2 m3");
    assert_int_equal(write_bytes(SIM_MIB, BLOCK_SIZE), 0);
    pass_s(10);
    struct further_group *f = further_at(volume_at("fe1"), 1);
    struct peer_stamp *kept = f->stamps.peer;
    assert_null(f->session);
    while (!uuid_equal(&kept->member, &member_on("d3", f->group)->identity))
        assert_true(++kept < f->stamps.peer + MEMBERS_MAX);
    assert_int_not_equal(kept->stamp.batch, 0);
    kept->stamp.batch += 1000; /* Only the holder knows that d3 has gone back in time. */
    cluster->on_went_back = note_went_back;
    assert_int_equal(write_bytes(SIM_MIB, BLOCK_SIZE), 0);
    pass_s(2);
    assert_true(daemon_named("d3")->machine->went_back);
}

/* ---- the trace ---- */

static void note_answer(struct api_request *rq)
{
    *(json_t **)rq->user = rq->response.json;
}

TEST(the_trace_has_the_parts_that_are_written)
{
    char path[64];
    json_t *reply = NULL;
    snprintf(path, sizeof path, VOLUME "/trace", db);
    struct api_request rq = {
        .method = "GET", .path = path, .role = API_OPERATOR, .done = note_answer, .user = &reply};
    connect_client("fe1", "db");
    for (unsigned i = 0; !reply; i++) {
        assert_int_equal(write_bytes(2 * SIM_MIB, BLOCK_SIZE), 0);
        sim_run_for(cluster->world, 10 * NS_PER_MS);
        if (i == 300)
            router_submit(manager(), &rq);
    }
    json_t *written = json_array_get(json_object_get(reply, "volumes"), 1);
    json_t *replica = json_array_get(json_object_get(written, "replicas"), 0);
    assert_string_equal(json_text(written, "name"), "db (part 2)");
    assert_true(json_number_value(json_object_get(replica, "disk_us")) > 0);
}

EACH_TEST(WITH(rig_setup_wide, rig_teardown));
