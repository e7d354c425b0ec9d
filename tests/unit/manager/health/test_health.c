/* SPDX-License-Identifier: Apache-2.0 */
/* The health of a cluster in states that are hard to provoke with daemons. */
#include "tests/lib/manager/health_rig.h"

#include "base/rpc/principal.h"
#include "base/util/text.h"

#define ID(n) "'6400000" #n "-0000-0000-0000-000000000000'"
#define REPORT(name, role, rest) "{'name':'" name "','role':'" role "'," rest "}"
#define LIVE "'connected':true,'age_ms':300"
#define SERVING REPORT("fe-1", "serving", LIVE ",'round':5")

static char message[2048]; /* That of the first problem in the last status. */

/* `codes` lists the codes of all problems in order, separated by spaces. */
static void expect(const char *health, int may_fail, const char *codes)
{
    json_t *status = health_status(&rig.in), *p;
    char found[512] = "";
    size_t i, used = 0;
    bool has_error = false;
    json_array_foreach(json_object_get(status, "problems"), i, p) {
        used += (size_t)snprintf(found + used, sizeof found - used, "%s%s", i ? " " : "",
                                 json_text_or(p, "code", ""));
        assert_true(used < sizeof found && *json_text_or(p, "advice", ""));

        /* The message is that of the first error, or else of the first problem. */
        bool is_error = json_text_is(p, "level", "error");
        if (i == 0 || (is_error && !has_error))
            TEXT_SET(message, json_text_or(p, "message", ""));
        has_error |= is_error;
    }
    assert_string_equal(found, codes);
    assert_string_equal(json_text_or(status, "health", ""), health);
    assert_int_equal(json_number_or(json_object_get(status, "volumes"), "may_fail", 9), may_fail);
    assert_true(json_dumpb(status, NULL, 0, 0) < 6000);
    json_decref(status);
}

static void set_flags(unsigned disk, uint32_t flags)
{
    struct member_row row = rig_row(disk);
    row.flags = flags;
    rig_report(disk, &row);
}

static void set_detail(unsigned disk, const char *key, const char *items)
{
    char text[2000];
    set_flags(disk, MEMBER_COMPLETE | MEMBER_HAS_PROBLEM);
    snprintf(text, sizeof text, "{'groups':[{'group':7,'%s':[%s]}]}", key, items);
    rig_status(rig_disk(disk), text);
}

static void start_with_reports(const char *reports)
{
    rig_start(3);
    for (unsigned i = 0; i < 3; i++)
        set_detail(i, "frontends", reports);
}

static void set_used(unsigned disk, uint64_t gib, uint32_t flags)
{
    rig.summary[disk].used_bytes = gib * GIB;
    rig.summary[disk].flags = flags;
    rig_report(disk, NULL);
}

static bool may_stop(const char *host)
{
    json_t *answer = health_ok_to_stop(&rig.in, host);
    bool ok = json_is_true(json_object_get(answer, "ok"));
    json_decref(answer);
    return ok;
}

TEST(closed_and_served_volumes_are_healthy)
{
    rig_start(3);
    expect("ok", 1, "");
    start_with_reports(SERVING "," REPORT("fe-2", "standby", LIVE));
    expect("ok", 1, "");
}

TEST(a_dead_disk_is_one_problem_among_100000_volumes)
{
    rig_start(RIG_DISKS_MAX);
    for (unsigned i = 0; i < 100000; i++)
        rig_add_volume(10 + i, i % (RIG_DISKS_MAX - 2));
    rig_fail(500);
    expect("warning", 0, "disk_down");
    assert_non_null(strstr(message, "and 295 more)"));
    rig_fail(502);
    expect("error", -1, "disk_down no_majority disk_down");
    assert_non_null(strstr(message, "and 95 more)"));
}

TEST(full_disks)
{
    rig_start(3);
    rig_add_volume(8, 0);
    set_used(0, 100, SHARD_FULL);
    expect("warning", 0, "disk_full");
    set_used(0, 10, SHARD_FULL);
    assert_true(health_disk_fill_percent(rig_disk(0)) == 100);
    set_used(1, 100, SHARD_FULL);
    expect("error", -1, "no_space disk_full disk_full");
}

static void expect_advice(const char *words)
{
    json_t *status = health_status(&rig.in);
    json_t *first = json_array_get(json_object_get(status, "problems"), 0);
    assert_non_null(strstr(json_text_or(first, "advice", ""), words));
    json_decref(status);
}

TEST(the_short_resource_and_its_user_are_named)
{
    rig_start(3);
    rig_add_volume(8, 0);
    rig.summary[0].groups_max = 4096;
    rig.summary[0].groups = 3072;
    set_used(0, 71, 0);
    expect("warning", 1, "space_low");
    assert_non_null(strstr(message, "75 % of its places for parts"));
    expect_advice("parts of 2 volumes");
    rig.summary[0].regions_max = 32768;
    rig.summary[0].regions = 32204; /* A shard gives no credit from here on. */
    set_used(0, 1, 0);
    expect("warning", 1, "space_low");
    assert_non_null(strstr(message, "rows of its region table"));
    set_used(0, 1, SHARD_FULL);
    rig_status(rig_disk(0), "{'groups':[],'store':{'regions_by_volume':{'8':30000}}}");
    expect("warning", 0, "disk_full");
    expect_advice("vol8 uses the most: 30000");
}

static bool has_note(const char *code)
{
    json_t *status = health_status(&rig.in), *note;
    bool found = false;
    size_t i;
    json_array_foreach(json_object_get(status, "notes"), i, note)
        found |= strcmp(json_text_or(note, "code", ""), code) == 0;
    json_decref(status);
    return found;
}

/* `count` is -1 if it must be unknown. The JSON of the answer must have the words. */
static void expect_remote_clients(int count, const char *words)
{
    json_auto_t *answer = health_ok_to_stop(&rig.in, "host-1");
    char text[4000] = "";
    json_dumpb(answer, text, sizeof text - 1, 0);

    assert_true(json_flag(answer, "ok"));
    assert_int_equal(json_number_or(answer, "remote_client_count", -1), count);
    assert_non_null(strstr(text, words));
    assert_true((strstr(text, "may stop:") != NULL) == (count == 0));
}

TEST(remote_clients_qualify_the_consent_to_a_stop)
{
    rig_start(3);
    rig_status(rig.frontend, "{'clients':2,'n_remote_clients':0}");
    expect_remote_clients(0, "may stop:");

    rig_status(rig.frontend, "{'n_remote_clients':20,'remote_readers':["
                             "{'volume':'vol7@s','address':'192.0.2.8','writes':false}]}");
    expect_remote_clients(20, "further remote clients: 19");
    assert_false(has_note("remote_writers"));

    rig_status(rig.frontend,
               "{'n_remote_clients':1,'remote_writers':["
               "{'volume':'vol7','address':'192.0.2.7','name':'app','writes':true}]}");
    expect_remote_clients(1, "disconnected its remote client app at 192.0.2.7 from volume vol7");
    assert_true(has_note("remote_writers"));
    expect("ok", 1, "");
}

TEST(local_clients_are_listed_only_if_they_are_known)
{
    rig_start(3);
    rig_status(rig.frontend, "{'clients':1,'n_remote_clients':0}");
    json_auto_t *answer = health_ok_to_stop(&rig.in, "host-1");
    assert_null(json_object_get(answer, "local_clients"));

    rig_status(rig.frontend, "{'n_remote_clients':0,'n_local_clients':20,'local_writers':["
                             "{'volume':'vol7','kind':'attachment','writes':true}]}");
    expect_remote_clients(0, "\"kind\": \"attachment\"");
    expect_remote_clients(0, "volume vol7: the client of the attachment's socket gets I/O errors");
    expect_remote_clients(0, "further local clients: 19");
}

TEST(unreported_remote_clients_are_unknown)
{
    rig_start(3);
    rig_status(rig.frontend, "{'clients':2,'n_remote_clients':null}");
    expect_remote_clients(-1, "incomplete status");
    rig_status(rig.frontend, "{'clients':0}");
    expect_remote_clients(0, "may stop:");

    rig_status(rig.frontend, "{'n_remote_clients':0,'missing_threads':[1]}");
    expect_remote_clients(-1, "incomplete status");
    inventory_take_failure(rig.inventory, rig.frontend, 0, -ETIMEDOUT, "it is silent");
    expect_remote_clients(-1, "does not answer");
}

TEST(the_health_counts_hosts)
{
    rig_start(3);
    TEXT_SET(rig_disk(2)->node.host, "host-1");
    expect("warning", 1, "no_placement");
    assert_non_null(strstr(message, "host-1: this host has 2 of the 3 replicas"));
    rig.marks[2].lost = true; /* Its successor may be on the same host. */
    rig_fail(2);
    expect("warning", 0, "disk_lost");

    rig_start(4);
    TEXT_SET(rig_disk(2)->node.host, "host-1");
    expect("warning", 1, "too_few_replicas");
    for (unsigned i = 0; i < 4; i++)
        TEXT_SET(rig_disk(i)->node.host, "host-1");
    expect("ok", 1, "");
}

TEST(the_health_counts_racks_if_there_are_three)
{
    rig_start(4);
    rig.marks[0].rack = rig.marks[1].rack = "a";
    rig.marks[2].rack = rig.marks[3].rack = "b";
    expect("ok", 1, "");
    rig.marks[3].rack = "c";
    expect("warning", 1, "too_few_replicas");
    assert_non_null(strstr(message, "rack a: this rack has 2 of the 3 replicas"));
    rig.marks[1].rack = "d";
    expect("ok", 1, "");
}

static void expect_upgrade(const char *versions, const char *note)
{
    json_auto_t *status = health_status(&rig.in);
    char text[2000] = "";
    json_dumpb(json_object_get(status, "versions"), text, sizeof text - 1, 0);
    assert_string_equal(text, versions);
    json_dumpb(json_object_get(status, "notes"), text, sizeof text - 1, 0);
    assert_int_equal(has_note("upgrade_unfinished"), note != NULL);
    assert_true(!note || strstr(text, note));
}

static void report_version(const char *host, const char *version)
{
    json_auto_t *body = json_pack("{ss}", "version", version);
    host_reports_put(&rig.in.host_reports, host, body, 0);
}

TEST(an_unfinished_upgrade_is_noted)
{
    rig_start(3);
    report_version("host-1", "0.10.0");
    report_version("host-2", "0.9.0");
    expect_upgrade("[\"0.9.0\", \"0.10.0\"]", "host-2 runs 0.9.0");
    report_version("host-2", "0.10.0-dev");
    expect_upgrade("[\"0.10.0-dev\", \"0.10.0\"]", "host-2 runs 0.10.0-dev");
    json_auto_t *host = health_host(&rig.in, "host-2");
    assert_string_equal(json_text(host, "version"), "0.10.0-dev");
    report_version("host-2", "0.1\033");
    expect_upgrade("[\"0.10.0\"]", NULL);

    rig.frontend->node.level_max = rig.inventory->managers.at[0]->node.level_max = 3;
    rig_disk(0)->node.level_max = rig_disk(1)->node.level_max = 3;
    expect_upgrade("[\"0.10.0\"]", "disk-2 does not support format level 3");
    rig_disk(2)->node.level_max = 3;
    expect_upgrade("[\"0.10.0\"]", "`qbd cluster upgrade`");
    host_reports_clear(&rig.in.host_reports);
}

TEST(more_used_space_than_full_volumes_is_explained)
{
    rig_start(3);
    for (unsigned i = 0; i < 3; i++)
        set_used(i, 1, 0);
    assert_false(has_note("overhead"));
    set_used(0, 2, 0);
    assert_true(has_note("overhead"));
}

TEST(a_cluster_that_fills_up_warns_early)
{
    rig_start(4);
    for (unsigned i = 0; i < 4; i++)
        set_used(i, 67, 0);
    expect("ok", 1, "");
    set_used(0, 69, 0);
    set_used(1, 69, 0);
    expect("warning", 1, "no_room_to_heal");

    rig_start(3);
    rig.summary[0].regions = 700;
    set_used(0, 0, 0);
    expect("warning", 1, "space_low");

    rig_start(3);
    rig.in.now_ns += NS_PER_S * 86400;
    set_used(0, 10, 0);
    rig.summary[1].resynced_bytes = 50 * GIB;
    set_used(1, 50, 0);
    expect("ok", 1, "");
    set_used(2, 20, 0);
    expect("warning", 1, "full_soon");
}

TEST(members_that_do_not_count)
{
    static const struct {
        uint32_t flags;
        const char *code;
    } cases[] = {
        {0, "replica_not_up_to_date"},
        {MEMBER_COMPLETE | MEMBER_BEHIND, "replica_not_up_to_date"},
        {MEMBER_COMPLETE | MEMBER_QUARANTINED, "replica_lost"},
        {MEMBER_DROPPED, "replica_lost"},
    };
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        rig_start(3);
        set_flags(1, cases[i].flags);
        expect("warning", 0, cases[i].code);
    }
    rig_fail(2);
    expect("error", -1, "disk_down no_majority replica_lost");
    rig.marks[2].lost = true;
    expect("error", -1, "majority_lost disk_lost replica_lost");
}

TEST(a_member_of_a_closed_volume_may_be_behind_without_knowing_it)
{
    rig_start(3);
    struct member_row row = rig_row(1);
    row.last = row.commit = 999;
    rig_report(1, &row);
    expect("warning", 0, "replica_not_up_to_date");
    row.flags |= MEMBER_IN_STREAM;
    rig_report(1, &row);
    expect("warning", 0, "replica_not_up_to_date");
    row.leased = 1;
    rig_report(1, &row);
    expect("ok", 1, "");
}

TEST(a_disk_describes_its_own_fault)
{
    start_with_reports(REPORT("fe-1", "serving", LIVE ",'stalled':[{'replica':" ID(1) "}]"));
    expect("warning", 0, "replica_stalled");
    set_used(1, 0, SHARD_HAS_PROBLEM | SYMPTOM_HUNG);
    rig_status(rig_disk(1), "{'problems':[]}"); /* It is older than the flags. */
    expect("warning", 0, "disk_hung");
    rig_status(rig_disk(1), "{'problems':[{'code':'disk_hung'},{'code':'disk_hung'}]}");
    expect("warning", 0, "disk_hung");
}

static void expect_plan(unsigned disk, enum plan_disk_state state,
                        enum plan_disk_condition condition)
{
    struct judgment j =
        judgment_of_disk(rig.inventory, rig_disk(disk), rig.marks[disk], rig.in.wall_clock_s);
    assert_int_equal(j.plan, state);
    assert_int_equal(j.condition, condition);
}

TEST(a_disk_is_slow_only_among_fast_ones)
{
    rig_start(3);
    set_used(0, 0, SYMPTOM_DELAYED);
    expect("ok", 1, "");
    set_used(0, 0, SYMPTOM_DELAYED | SYMPTOM_SLOW);
    expect("warning", 0, "disk_slow");
    assert_true(may_stop("host-0") && !may_stop("host-1"));
    expect_plan(0, PLAN_DISK_UP, PLAN_DISK_SUSPECT);
    rig.marks[0].overdue = true;
    expect_plan(0, PLAN_DISK_UP, PLAN_DISK_FAILING);
    rig_fail(1);
    expect("warning", 0, "disk_slow disk_down");
    set_used(1, 0, SYMPTOM_DELAYED);
    expect("ok", 1, "");
    expect_plan(0, PLAN_DISK_UP, PLAN_DISK_SOUND);
}

TEST(a_disk_is_unreliable_after_more_incidents_than_the_others)
{
    struct incidents past = {0};
    for (uint64_t now_s = 0; now_s <= 240; now_s++)
        past = incidents_add(past, now_s);
    assert_int_equal(incidents_count(past, 86400), INCIDENTS_UNRELIABLE);
    assert_int_equal(incidents_add(past, 240 + 86400).n, 1);
    rig_start(3);
    rig.marks[0] = (struct health_disk){.n_incidents = past.n - 1, .incident = "it hung"};
    expect("ok", 1, "");
    rig.marks[0].n_incidents++;
    expect("warning", 0, "disk_unreliable");
    rig.marks[0].usual_incidents = 3;
    expect("ok", 1, "");
}

TEST(a_disk_with_an_expired_certificate_does_not_count)
{
    struct node host = principal_make("host-0", PRINCIPAL_STORAGE, &(struct pki_digest){{1}});
    rig_start(3);
    TEXT_SET(host.host, "host-0");
    host.principal.life_s = host.principal.expires_s = 1000;
    assert_true(book_merge(rig.book, &host));
    inventory_take_book(rig.inventory, rig.in.now_ns);
    expect("ok", 1, "");
    rig.in.wall_clock_s = 1001;
    expect("warning", 0, "certificate_expired");
    assert_false(may_stop("host-1"));
    expect_plan(0, PLAN_DISK_AWAY, PLAN_DISK_SUSPECT);
}

TEST(a_change_of_voters_needs_both_majorities)
{
    rig_start(3);
    set_detail(0, "uncommitted_voters", ID(0) "," ID(1) "," ID(4));
    expect("ok", 0, "");
    assert_false(may_stop("host-1"));
    assert_true(may_stop("host-2"));
}

TEST(a_host_may_stop_if_all_majorities_remain)
{
    rig_start(4);
    assert_true(may_stop("host-0"));
    rig_fail(1);
    assert_false(may_stop("host-0"));
    assert_true(may_stop("host-1"));
    assert_true(may_stop("host-3"));
}

TEST(only_the_restarting_host_may_stop)
{
    rig_start(4);
    rig.in.restarting = "host-3";
    assert_false(may_stop("host-0"));
    assert_true(may_stop("host-3"));
}

static void expect_lag(const char *host, const char *words)
{
    struct advice lag = health_host_lag(&rig.in, host, "");
    assert_true(words ? strstr(lag.s, words) != NULL : !*lag.s);
}

TEST(a_restart_ends_when_the_host_has_caught_up)
{
    rig_start(3);
    expect_lag("host-0", NULL);
    set_flags(0, MEMBER_COMPLETE | MEMBER_BEHIND);
    expect_lag("host-0", "1 replica on host-0 is catching up");
    expect_lag("host-1", NULL);
    set_flags(0, 0);
    expect_lag("host-0", "catching up");
    rig_fail(1);
    expect_lag("host-1", "is not up");
}

TEST(requests_wait_or_fail)
{
    start_with_reports(
        SERVING "," REPORT("fe-2", "standby", LIVE ",'waiting_ms':7000,'cause':'fe-1 is away'"));
    expect("error", 1, "requests_wait");
    assert_string_equal(message, "fe-2: requests have waited for 7 s: fe-1 is away (volume vol7)");
    start_with_reports(REPORT("fe-1", "serving", LIVE ",'error':5,'cause':'a block is lost'"));
    expect("error", 1, "requests_fail");
    rig_start(3);
    rig_status(rig.frontend, "{'accept_error':24,'lookups':[{'volume':'x','waiting_ms':6000}]}");
    expect("error", 1, "clients_refused requests_wait");
}

static void set_holder(const char *name)
{
    for (unsigned i = 0; i < 3; i++) {
        struct member_row row = rig_row(i);
        row.leased = 1;
        TEXT_SET(row.holder, name);
        rig_report(i, &row);
    }
}

#define OUTAGE(rest) "{'outages':[{'volume':'vol7','group':7,'cause':'no path'," rest "}]}"

TEST(a_front_end_lists_outages_that_no_replica_knows)
{
    rig_start(3);
    rig_status(rig.frontend, OUTAGE("'waiting_ms':7000"));
    expect("error", 1, "requests_wait");
    assert_string_equal(message, "fe-1: requests for vol7 have waited for 7 s: no path");
    rig_status(rig.frontend, OUTAGE("'error':5"));
    expect("error", 1, "requests_fail");
    rig_status(rig.frontend, OUTAGE("'unserved_ms':6000,'standby':true"));
    expect("error", 1, "frontend_waiting");
    set_holder("fe-1"); /* A lease does not prove that its holder serves. */
    expect("error", 1, "frontend_waiting");
}

TEST(a_front_end_that_is_opening_a_volume_is_no_outage)
{
    start_with_reports(REPORT("fe-1", "waiting", LIVE ",'role_is_new':true"));
    expect("ok", 1, "");
}

TEST(a_reconnection_to_one_member_does_not_hide_a_long_wait)
{
    start_with_reports(REPORT("fe-1", "waiting", LIVE ",'role_is_new':true"));
    set_detail(2, "frontends", REPORT("fe-1", "waiting", "'connected':true,'age_ms':900"));
    expect("error", 1, "frontend_waiting");
}

TEST(only_a_stalled_majority_shows_that_an_opening_has_lasted)
{
    start_with_reports(
        REPORT("fe-1", "waiting", LIVE ",'role_is_new':true,'stalled':[{'replica':" ID(1) "}]"));
    expect("warning", 1, "replica_stalled");

    start_with_reports(
        REPORT("fe-1", "waiting",
               LIVE ",'role_is_new':true,'stalled':[{'replica':" ID(1) "},{'replica':" ID(2) "}]"));
    expect("error", 1, "frontend_waiting replica_stalled replica_stalled");
}

TEST(a_front_end_that_keeps_waiting_is_an_outage)
{
    start_with_reports(REPORT("fe-1", "waiting", LIVE));
    expect("error", 1, "frontend_waiting");
}

TEST(a_lost_report_of_a_release_is_no_outage)
{
    start_with_reports(REPORT("fe-1", "serving", "'age_ms':30000,'clients':1"));
    rig_status(rig.frontend, "{'volumes_open':1,'outages':[],'missing_threads':[1]}");
    expect("error", 1, "no_frontend frontend_silent");
    rig_status(rig.frontend, "{'volumes_open':1,'outages':[]}");
    expect("ok", 1, "");
}

TEST(an_outage_without_requests_is_no_error_while_another_front_end_serves)
{
    struct node other = {.identity = {{'f', 2}}, .role = ROLE_FRONTEND, .name = "fe-2"};
    start_with_reports(REPORT("fe-1", "serving", "'age_ms':9000,'clients':1"));
    assert_true(book_merge(rig.book, &other));
    inventory_take_book(rig.inventory, rig.in.now_ns);
    struct inventory_node *holder = inventory_find_node(rig.inventory, &other.identity);
    inventory_take_answer(rig.inventory, holder, rig.in.now_ns);
    set_holder("fe-2");
    expect("warning", 1, "frontend_silent");
    rig_status(rig.frontend, "{'outages':[]}"); /* Its clients have left. */
    expect("ok", 1, "");
    rig_status(rig.frontend, OUTAGE("'unserved_ms':6000"));
    expect("warning", 1, "frontend_waiting");
    rig_status(rig.frontend, OUTAGE("'unserved_ms':6000,'standby':true"));
    expect("ok", 1, "");
    inventory_take_failure(rig.inventory, holder, 0, -ETIMEDOUT, "it does not answer");
    expect("error", 1, "frontend_waiting frontend_silent");
}

TEST(a_stopped_front_end_matters_if_it_had_clients)
{
    start_with_reports(REPORT("fe-2", "stopped", "'age_ms':90000,'round':5,'clients':0"));
    expect("ok", 1, "");
    start_with_reports(REPORT("fe-2", "stopped", "'age_ms':90000,'round':5,'clients':1"));
    expect("error", 1, "no_frontend");
    /* An orderly stop of an earlier holder does not hide the crash of a later one. */
    start_with_reports(REPORT("fe-2", "stopped", "'age_ms':10,'round':4") "," REPORT(
        "fe-1", "serving",
        "'age_ms':9000,'round':5,'clients':1,'stalled':[{'replica':" ID(1) "}]"));
    expect("error", 1, "no_frontend replica_stalled frontend_silent");
    /* After a restart, the front end opens the volume when a client returns. */
    rig_status(rig.frontend, "{'uptime_ms':2000}");
    expect("ok", 1, "");
}

TEST(the_outage_of_a_dead_holder_does_not_end_with_time)
{
    start_with_reports(REPORT("fe-1", "serving", "'age_ms':3600000,'clients':1"));
    rig.in.now_ns += 3600 * NS_PER_S;
    inventory_take_failure(rig.inventory, rig.frontend, 0, -ETIMEDOUT, "it does not answer");
    static const uint32_t flags[] = {MEMBER_FRONTEND_SILENT, 0}; /* With the report and without. */
    for (size_t k = 0; k < ARRAY_LEN(flags); k++) {
        for (unsigned i = 0; i < 3; i++) {
            struct member_row row = rig_row(i);
            row.flags |= flags[k];
            TEXT_SET(row.holder, "fe-1");
            rig_report(i, &row);
        }
        expect("error", 1, "no_frontend frontend_silent");
    }
    inventory_take_answer(rig.inventory, rig.frontend, rig.in.now_ns);
    expect("ok", 1, "");
}

TEST(a_disconnected_holder_without_clients_is_no_outage)
{
    start_with_reports(REPORT("fe-1", "serving", "'age_ms':9000,'clients':0"));
    inventory_take_failure(rig.inventory, rig.frontend, 0, -ECONNREFUSED, "it has ended");
    expect("warning", 1, "frontend_silent");
}

TEST(diverged_logs_are_an_error_although_the_volume_serves)
{
    rig_start(3);
    set_flags(1, MEMBER_COMPLETE | MEMBER_DIVERGED);
    expect("error", 0, "log_diverged");
    assert_int_equal(health_volume_level(&rig.in, inventory_find_group(rig.inventory, 7)),
                     HEALTH_WARNING);
    rig_start(3);
    set_detail(0, "problems", "{'code':'log_diverged','message':'at slot 9','advice':'Decide.'}");
    expect("error", 1, "log_diverged");
    assert_non_null(strstr(message, "at slot 9"));
}

TEST(an_old_report_is_forgotten)
{
    start_with_reports(SERVING "," REPORT("fe-2", "standby", "'age_ms':60000"));
    expect("warning", 1, "frontend_silent");
    start_with_reports(SERVING "," REPORT("fe-2", "standby", "'age_ms':3600000"));
    expect("ok", 1, "");
}

TEST(two_front_ends_of_one_name)
{
    start_with_reports(SERVING "," REPORT("fe-1", "standby", LIVE ",'process':2"));
    expect("ok", 1, "");
    start_with_reports(SERVING "," REPORT("fe-1", "serving", "'age_ms':9000,'process':2"));
    expect("ok", 1, "");
}

TEST(a_problem_is_reported_even_without_its_detail)
{
    rig_start(3);
    set_flags(0, MEMBER_COMPLETE | MEMBER_HAS_PROBLEM);
    expect("warning", 1, "status_unreadable");
    set_flags(0, MEMBER_COMPLETE | MEMBER_HAS_PROBLEM | MEMBER_CLIENTS_WAIT);
    expect("error", 1, "requests_wait");
}

/* Sends the node's status again without each key of `part`, which is an object in that status. */
static void expect_all_keys_required(struct inventory_node *n, json_t *part)
{
    json_t *status = json_incref(n->status.json), *all = json_copy(part), *value;
    const char *key;
    assert_true(json_object_size(all) > 0);
    json_object_foreach(all, key, value) {
        json_object_del(part, key);
        inventory_take_status(rig.inventory, n, json_deep_copy(status), rig.in.now_ns);
        expect("warning", 1, "status_unreadable");
        assert_non_null(strstr(message, key));
        json_object_set(part, key, value);
    }
    inventory_take_status(rig.inventory, n, status, rig.in.now_ns);
    expect("ok", 1, "");
    json_decref(all);
}

TEST(a_status_that_lacks_a_key_is_not_healthy)
{
    rig_start(3);
    rig_status(rig.frontend, "{}");
    expect_all_keys_required(rig.frontend, rig.frontend->status.json);
    rig_status(rig_disk(0), "{}");
    expect_all_keys_required(rig_disk(0), rig_disk(0)->status.json);
    start_with_reports(SERVING);
    set_holder("fe-1");
    json_t *detail = json_array_get(json_object_get(rig_disk(0)->status.json, "groups"), 0);
    expect_all_keys_required(rig_disk(0), json_array_get(json_object_get(detail, "frontends"), 0));
}

TEST(a_shortened_status_still_shows_damaged_blocks)
{
    rig_start(3);
    rig_status(rig_disk(0), "{'scrub':{'last':{'unrepaired_blocks':2,'undecided_blocks':0}}}");
    expect("warning", 1, "blocks_damaged");
}

TEST(the_manager_adds_its_knowledge)
{
    rig_start(3);
    rig_fail(0);
    rig.marks[0].gone = true;
    rig.in.heal_pause = PLAN_PAUSE_RACK_AWAY;
    rig.in.unplaced = &(struct health_unplaced){.id = RIG_GROUP};
    rig.in.missing = &(struct health_missing){9, "away"};
    rig.in.n_unplaced = rig.in.n_orphans = rig.in.n_missing = 1;
    expect("error", -1, "volume_missing disk_gone healing_paused no_placement orphans");
    rig.in = (struct health_input){.inventory = rig.inventory, .now_ns = rig.in.now_ns};
    expect("warning", 0, "disk_down no_manager");
}

static void expect_selection(struct volume_selection s, const char *first, unsigned total)
{
    uint32_t n;
    s.search = s.search ? s.search : "";
    s.health = s.health ? s.health : "";
    s.disk = s.disk ? s.disk : "";
    s.limit = 1;
    json_t *list = health_volumes(&rig.in, &s, &n);
    assert_int_equal(n, total);
    assert_int_equal(json_array_size(list), *first != 0);
    assert_string_equal(json_text_or(json_array_get(list, 0), "name", ""), first);
    json_decref(list);
}

TEST(a_cloned_host_is_named_until_one_machine_stops)
{
    rig_start(3);
    struct node twin = rig.frontend->node;
    for (unsigned i = 0; i < 4; i++) {
        expect("ok", 1, "");
        TEXT_SET(twin.address, i % 2 ? "192.0.2.1:7402" : "192.0.2.2:7402");
        book_publish(rig.book, &twin);
        inventory_take_book(rig.inventory, rig.in.now_ns);
    }
    expect("warning", 1, "host_cloned");
    assert_non_null(strstr(message, "at 192.0.2.1:7402 and at 192.0.2.2:7402"));
    rig.in.now_ns += INVENTORY_RETURN_NS;
    expect("ok", 1, "");
}

TEST(a_list_has_the_selected_volumes)
{
    rig_start(6);
    rig_add_volume(10, 3);
    rig_add_volume(11, 2);
    rig.in.missing = &(struct health_missing){12, "vol12"};
    rig.in.n_missing = 1;
    rig_fail(5);
    expect_selection((struct volume_selection){.offset = 2}, "vol12", 4);
    expect_selection((struct volume_selection){.offset = 4}, "", 4);
    expect_selection((struct volume_selection){.search = "L1", .health = "healthy"}, "vol11", 1);
    expect_selection((struct volume_selection){.health = "degraded"}, "vol10", 1);
    expect_selection((struct volume_selection){.health = "unavailable"}, "vol12", 1);
    expect_selection((struct volume_selection){.disk = "disk-2"}, "vol11", 2);
    expect_selection((struct volume_selection){.resyncing = true}, "", 0);
    expect_selection((struct volume_selection){.base = RIG_GROUP}, "", 0);
}

ALL_TESTS(WITH(NULL, rig_teardown));
