/* SPDX-License-Identifier: Apache-2.0 */
/* No client uses a list that is half rolled back or half cloned, whenever the leader and the caller
 * die (docs/internals/jobs.md). The list consists of the wide volumes db and wal, and of log. */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>

#include "base/proto/draft.h"
#include "base/proto/nbd.h"
#include "base/proto/rollback_trial.h"
#include "manager/jobs/job.h"
#include "manager/routes/routes.h"

#define TEXT(...) json_string_value(json_sprintf(__VA_ARGS__))
#define N 3u
#define DATA_BYTES (64 * SIM_KIB)
#define ROLLBACK "/v1/volumes/%" PRIu64 "/rollback"

static const char *const names[N] = {"db", "wal", "log"};
static uint64_t id[N];
static const char *ids;
static unsigned n_commands, round_number;
static bool done;

static void count_command(struct msg *m)
{
    n_commands += m->u.command->verb != COMMAND_OPEN;
}

static void add_volumes(uint64_t wal_bytes, uint64_t log_bytes)
{
    id[0] = db;
    id[1] = id_of(ask("POST /v1/volumes {'name':'wal','size_bytes':%" PRIu64 "}", wal_bytes));
    id[2] = id_of(ask("POST /v1/volumes {'name':'log','size_bytes':%" PRIu64 "}", log_bytes));
    ids = TEXT("'volume_ids':['%" PRIu64 "','%" PRIu64 "','%" PRIu64 "']", id[0], id[1], id[2]);
    tamper("m1 m2 m3", "fe1 fe2 fe3", MSG_COMMAND, count_command);
    round_number = 0;
}

static int set_up(void **state)
{
    rig_setup_wide(state);
    add_volumes(4 * SIM_MIB, 2 * SIM_MIB);
    return 0;
}

/* ---- data ---- */

static void fill(const char *volume, char letter)
{
    static char data[DATA_BYTES];
    memset(data, letter, sizeof data);
    connect_client("fe2", volume);
    assert_int_equal(transfer(NBD_CMD_WRITE, 0, data, sizeof data, 60), 0);
    assert_int_equal(
        transfer(NBD_CMD_WRITE, client_size_bytes() - sizeof data, data, sizeof data, 60), 0);
    disconnect_client();
}

static void fill_all(char letter)
{
    for (unsigned i = 0; i < N; i++)
        fill(names[i], letter);
}

/* Returns the letter that the whole volume has, or 0 if it admits no client. */
static char read_letter(const char *volume)
{
    static char data[2][DATA_BYTES];
    if (!try_reader("fe2", TEXT("%s+ro", volume)))
        return 0;
    assert_int_equal(transfer(NBD_CMD_READ, 0, data[0], DATA_BYTES, 60), 0);
    assert_int_equal(
        transfer(NBD_CMD_READ, client_size_bytes() - DATA_BYTES, data[1], DATA_BYTES, 60), 0);
    disconnect_client();

    if (memcmp(data[0], data[1], DATA_BYTES) != 0)
        fail_msg("round %u: a client reads a mixture in %s", round_number, volume);
    return data[0][0];
}

static void expect_letter(char letter)
{
    for (unsigned i = 0; i < N; i++)
        if (read_letter(names[i]) != letter)
            fail_msg("round %u: %s does not have '%c'", round_number, names[i], letter);
}

/* The snapshots have 'o', and the volumes 'p'. */
static void prepare_rollback(void)
{
    fill_all('o');
    ask("POST /v1/snapshots {'name':'old',%s}", ids);
    fill_all('p');
}

/* ---- jobs ---- */

static struct manager *leading(void)
{
    ask("GET /v1/settings");
    return daemon_named(leader())->frontend->manager;
}

static const char *code_of(const char *request)
{
    leading();
    return json_text(json_object_get(ask_manager(leader(), request), "error"), "code");
}

/* The field `error` of a job is a text, so ask() accepts a failed one. */
static json_t *await_end(json_t *job)
{
    for (unsigned s = 0; json_text_is(job, "state", "running"); s++, pass_s(1)) {
        job = ask("GET /v1/jobs/%s", json_text(job, "id"));
        if (s == 200)
            fail_msg("round %u: the job does not end: %s", round_number, json_dumps(job, 0));
    }
    return job;
}

static json_t *expect_end(json_t *job, const char *state)
{
    job = await_end(job);
    if (!json_text_is(job, "state", state))
        fail_msg("round %u: the job is not %s: %s", round_number, state, json_text(job, "error"));
    return job;
}

static json_t *start_rollback(void)
{
    return ask("POST /v1/rollbacks {%s,'snapshot':'old'}", ids);
}

/* Returns the newest label that a disk has committed. */
static const struct label *committed_label(uint64_t volume)
{
    static const struct label deleted = {.state = LABEL_DELETED};
    const struct membership *newest = NULL;
    for (const struct machine *n = cluster->node; n < cluster->node + cluster->n_nodes; n++) {
        const struct acceptor *a = n->absent ? NULL : peek_acceptor(n, volume);
        if (a && (!newest || a->committed.slot > newest->slot))
            newest = &a->committed;
    }
    return newest ? &newest->label : &deleted;
}

/* ---- the death of the leader and of the caller ---- */

/* A point is a command to a holder, a new step, or the moment at which a step becomes durable. */
struct death {
    struct manager *manager;
    unsigned point, n_steps;
    char step[NAME_MAX_BYTES];
    bool was_durable, has_seen_job, has_ended;
};

static bool has_reached_point(void *user)
{
    struct death *d = user;
    const struct catalog *catalog = d->manager->term.catalog;
    struct job_record job;
    for (struct catalog_cursor at = {0}; job_record_next(catalog, &at, &job);)
        if (job.state == JOB_RUNNING)
            break;

    const char *step = json_text(job.progress, "step");
    bool is_durable = job.exists && catalog_is_durable(catalog, JOB_KIND, job.id);
    d->n_steps += strcmp(step, d->step) != 0 || is_durable != d->was_durable;
    TEXT_SET(d->step, step);
    d->was_durable = is_durable;
    d->has_ended = d->has_seen_job && !job.exists;
    d->has_seen_job |= job.exists;
    return d->has_ended || d->n_steps + n_commands >= d->point;
}

struct scenario {
    const char *type, *state;      /* Of its job. */
    const char *(*prepare)(void);  /* Returns the request without its last brace. */
    void (*check_meanwhile)(void); /* No manager runs. */
    void (*check_end)(bool had_job);
    const char *problems; /* Those that the cluster has anyway. */
};

static size_t count_events(const char *type, const char *end)
{
    return json_array_size(ask("GET /v1/events?search=%s_job_%s&limit=1000", type, end));
}

static json_t *find_running_job(void)
{
    json_t *jobs = ask("GET /v1/jobs"), *job;
    size_t i;
    json_array_foreach(jobs, i, job)
        if (json_text_is(job, "state", "running"))
            return job;
    return NULL;
}

/* In even rounds the caller dies too, and all managers stay away for a while. In odd rounds another
 * manager takes over at once, and the caller repeats its request. Returns false after the last
 * point. */
static bool run_round(const struct scenario *s)
{
    bool caller_dies = round_number % 2 == 0;
    const char *request = TEXT("%s,'request_id':'%032x'}", s->prepare(), round_number + 1);
    size_t n_started = count_events(s->type, "started"), n_ended = count_events(s->type, s->state);

    struct death d = {leading(), .point = round_number / 2 + 1};
    const char *victims = caller_dies ? "m1 m2 m3" : leader();
    n_commands = 0;
    router_submit(d.manager, parse_request(request, &done));
    assert_true(sim_run_until(cluster->world, has_reached_point, &d, 60 * NS_PER_S));
    power_off(victims);

    json_t *job;
    if (caller_dies) {
        pass_s(5);
        s->check_meanwhile();
        start(victims);
        job = find_running_job();
    } else {
        for (unsigned i = 0; i < 3 && strcmp(code_of(request), "outcome_unknown") == 0; i++)
            continue;
        job = ask("%s", request);
        start(victims);
    }
    if (job)
        expect_end(job, s->state);

    /* A job that has begun has ended, and no second one has begun. */
    size_t n_jobs = count_events(s->type, "started") - n_started;
    assert_in_range(n_jobs, !caller_dies, 1);
    assert_int_equal(count_events(s->type, s->state) - n_ended, n_jobs);
    assert_null(find_running_job());
    s->check_end(n_jobs == 1);
    expect_only(s->problems);
    return !d.has_ended || caller_dies;
}

static void die_at_every_point(const struct scenario *s, unsigned n_least)
{
    while (run_round(s))
        round_number++;
    assert_true(round_number / 2 >= n_least);
}

/* ---- rollbacks ---- */

static uint64_t from_before[N];

static const char *request_rollback(void)
{
    for (unsigned i = 0; i < N; i++)
        from_before[i] = committed_label(id[i])->rollback_from;
    return TEXT("POST /v1/rollbacks {%s,'snapshot':'old'", ids);
}

static const char *refill_and_request_rollback(void)
{
    fill_all('p');
    return request_rollback();
}

/* The holders have finished their rewrites, so each volume is either unchanged or rolled back. */
static void check_whole_list(void)
{
    unsigned n_changed = 0;
    for (unsigned i = 0; i < N; i++) {
        const struct label *l = committed_label(id[i]);
        n_changed += l->rollback_from != from_before[i] && l->rollback_state == ROLLBACK_DONE;
    }

    for (unsigned i = 0; i < N; i++) {
        char letter = read_letter(names[i]);
        if (letter && (letter == 'o' ? n_changed < N : n_changed > 0))
            fail_msg("round %u: %s admits a client, although %u of the volumes are rolled back",
                     round_number, names[i], n_changed);
    }
}

static void check_rolled_back(bool had_job)
{
    expect_letter(had_job ? 'o' : 'p');
}

TEST(a_rollback_survives_every_death)
{
    prepare_rollback();
    die_at_every_point(&(struct scenario){"rollback", "done", refill_and_request_rollback,
                                          check_whole_list, check_rolled_back, ""},
                       4 * N + 6);
}

/* The disks have room for the rollback of wal or of log, but not for both. */
static int set_up_full_disks(void **state)
{
    rig_setup(state);
    add_volumes(16 * SIM_MIB, 16 * SIM_MIB);
    for (unsigned k = 0; k < 2; k++) {
        for (unsigned i = 1; i < N; i++) {
            connect_client("fe2", names[i]);
            write_data(SIM_MIB, 11 * SIM_MIB);
        }
        fill_all(k == 0 ? 'o' : 'p');
        ask("POST /v1/snapshots {'name':'%s',%s,'force':true}", k == 0 ? "old" : "new", ids);
    }
    pass_s(5);
    return 0;
}

static void check_unchanged(bool had_job)
{
    expect_letter('p');
}

TEST(a_list_that_does_not_fit_changes_nothing, WITH(set_up_full_disks, rig_teardown))
{
    json_t *job = expect_end(start_rollback(), "failed");
    assert_string_equal(json_text(job, "code"), "no_space");
    die_at_every_point(&(struct scenario){"rollback", "failed", request_rollback, check_whole_list,
                                          check_unchanged, "space_low"},
                       3 * N + 4);

    expect_end(ask("POST /v1/rollbacks {'volume_ids':['%" PRIu64 "'],'snapshot':'old'}", id[1]),
               "done");
}

TEST(a_step_waits_for_its_record)
{
    prepare_rollback();
    struct manager *m = leading();
    select_messages_of(m->term.group);
    hold("m1", NULL, MSG_ACCEPT);
    router_submit(m, parse_request(TEXT("%s}", request_rollback()), &done));
    pass_s(2);
    assert_non_null(catalog_all(m->term.catalog, JOB_KIND));

    power_off("m1");
    assert_null(find_running_job());
    expect_letter('p');
}

TEST(a_refused_rollback_leaves_no_job)
{
    prepare_rollback();
    for (unsigned i = 0; i < N; i++)
        ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'apart'}", id[i]);
    const char *start = TEXT("POST /v1/rollbacks {%s,'snapshot':", ids);

    assert_string_equal(code_of(TEXT("%s'apart'}", start)), "refused");
    assert_string_equal(code_of(TEXT("%s'none'}", start)), "not_found");
    assert_string_equal(code_of(TEXT("%s'old','expect':[{},{'name':'x'},{}]}", start)), "changed");
    assert_string_equal(code_of(TEXT("%s'old','expect':[{}]}", start)), "invalid");
    connect_client("fe2", "log");
    assert_string_equal(code_of(TEXT("%s'old'}", start)), "in_use");

    assert_int_equal(json_array_size(ask("GET /v1/jobs")), 0);
    expect_letter('p');
}

TEST(an_unreadable_snapshot_changes_no_volume)
{
    fill_all('o');
    connect_client("fe2", "log");
    write_data(SIM_MIB / 2, BLOCK_SIZE);
    write_until_logs_wrap("wal");
    ask("POST /v1/snapshots {'name':'old',%s}", ids);
    connect_client("fe2", "log");
    corrupt("d1 d2 d3", SIM_MIB / 2);
    write_data(SIM_MIB / 2, BLOCK_SIZE);
    fill_all('p');

    json_t *job = expect_end(start_rollback(), "failed");
    assert_non_null(strstr(json_text(job, "error"), "volume log: no replica can read"));
    expect_letter('p');
}

static bool is_copying(void *manager)
{
    struct death d = {.manager = manager};
    has_reached_point(&d);
    return strcmp(d.step, "copying") == 0;
}

/* Returns a job that has rolled back db and wal, and waits for log. */
static json_t *stall_after_decision(void)
{
    prepare_rollback();
    struct api_request *rq = parse_request(TEXT("%s}", request_rollback()), &done);
    struct manager *m = leading();
    router_submit(m, rq);
    assert_true(sim_run_until(cluster->world, is_copying, m, 60 * NS_PER_S));

    select_messages_of(id[2]);
    hold("fe1 fe2 fe3", NULL, MSG_BLOCK_STATUS);
    pass_s(10);
    assert_int_equal(committed_label(db)->rollback_state, ROLLBACK_DONE);
    return rq->response.json;
}

TEST(a_decided_rollback_waits_and_keeps_its_volumes)
{
    json_t *job = stall_after_decision();
    expect_letter(0);
    expect_problem("job_stalled", NULL, "qbd volume rollback db --cancel");
    assert_string_equal(json_text(ask("GET /v1/volumes/%" PRIu64, db), "job"), "rollback");

    assert_string_equal(code_of(TEXT("POST " ROLLBACK " {'snapshot':'old'}", db)), "refused");
    assert_string_equal(code_of(TEXT("DELETE /v1/volumes/%" PRIu64 "/snapshots/old", db)),
                        "refused");
    assert_string_equal(code_of(TEXT("POST /v1/volumes/%" PRIu64 "/attachment {'host':'h1'}", db)),
                        "refused");
    assert_string_equal(json_text(start_rollback(), "id"), json_text(job, "id"));

    pass_s(100);
    release_messages();
    expect_end(job, "done");
    expect_letter('o');
    expect_healthy();
}

/* The sweep above lets all holders finish together, so it never stops between two volumes. */
TEST(half_a_list_stays_closed_while_no_manager_runs)
{
    json_t *job = stall_after_decision();
    power_off("m1 m2 m3");
    pass_s(30);
    check_whole_list();

    release_messages();
    start("m1 m2 m3");
    expect_end(job, "done");
    expect_letter('o');
}

TEST(a_cancel_after_the_decision_marks_the_unfinished_volumes)
{
    json_t *job = stall_after_decision();
    json_t *reply = ask("DELETE " ROLLBACK, db);
    assert_false(json_flag(reply, "running"));
    assert_non_null(
        strstr(json_text(json_object_get(reply, "rollback"), "message"), "may not match"));
    expect_end(job, "canceled");
    release_messages();
    assert_int_equal(json_array_size(events("rollback_job_canceled")), 1);
    expect_problem("rollback_incomplete", "log", "qbd volume rollback log --cancel --force");
    assert_int_equal(read_letter("log"), 'p');

    /* Only a whole rollback removes the mark, and a trial does not. */
    ask("POST " ROLLBACK " {'snapshot':'old','trial':true}", id[2]);
    pass_s(10);
    expect_only("rollback_incomplete");
    expect_end(start_rollback(), "done");
    expect_letter('o');
    expect_healthy();
}

/* Returns a job that has rolled back db and wal, and whose log has lost its only disk. */
static json_t *lose_log_after_decision(void)
{
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':1}", id[2]);
    pass_s(30);
    json_t *disks = json_object_get(ask("GET /v1/volumes/%" PRIu64, id[2]), "disks");
    assert_int_equal(json_array_size(disks), 1);

    json_t *job = stall_after_decision();
    power_off(json_text_at(disks, 0));
    release_messages();
    pass_s(30);
    return job;
}

TEST(a_job_that_waits_for_one_volume_swallows_no_cancel_of_another)
{
    json_t *job = lose_log_after_decision();
    ask("DELETE /v1/jobs/%s", json_text(job, "id"));
    pass_s(60);
    assert_string_equal(json_text(ask("GET /v1/jobs/%s", json_text(job, "id")), "step"), "opening");

    fill("db", 'q');
    select_messages_of(db);
    hold("fe1 fe2 fe3", NULL, MSG_BLOCK_STATUS);
    ask("POST " ROLLBACK " {'snapshot':'old'}", db);
    assert_false(json_flag(ask("DELETE " ROLLBACK, db), "running"));
}

TEST(a_rollback_fails_if_it_has_lost_a_volume)
{
    json_t *job = lose_log_after_decision();
    ask("DELETE /v1/volumes/%" PRIu64 "?force&now", id[2]);
    assert_non_null(strstr(json_text(expect_end(job, "failed"), "error"), "was deleted"));
    assert_int_equal(read_letter("db"), 'o');
}

TEST(a_refusal_of_a_condition_names_its_remedy)
{
    stall_after_decision();
    json_t *reply =
        ask_manager(leader(), TEXT("PATCH /v1/volumes/%" PRIu64 " {'read_only':true}", db));
    json_t *error = json_object_get(reply, "error");
    json_t *request =
        json_object_get(json_array_get(json_object_get(error, "remedies"), 0), "request");
    assert_string_equal(json_text(request, "path"), TEXT(ROLLBACK, db));
    assert_null(strchr(json_text(error, "neutral"), '`'));
}

TEST(a_cancel_before_the_decision_changes_nothing)
{
    prepare_rollback();
    select_messages_of(id[2]);
    hold("fe1 fe2 fe3", NULL, MSG_BLOCK_STATUS);
    json_t *job = start_rollback();
    pass_s(3);
    expect_letter(0);

    ask("DELETE /v1/jobs/%s", json_text(job, "id"));
    expect_end(job, "canceled");

    /* A check that cannot end does not keep the volumes closed for ever. */
    expect_end(start_rollback(), "failed");
    release_messages();
    expect_letter('p');
    expect_healthy();
}

TEST(a_volume_whose_job_is_lost_is_reported_and_can_be_opened)
{
    json_t *job = stall_after_decision();
    catalog_delete(leading()->term.catalog, JOB_KIND, json_text(job, "id"));
    pass_s(1);
    power_off(leader());
    release_messages();
    pass_s(30);

    expect_problem("job_stalled", NULL, "qbd volume rollback db --cancel");
    for (unsigned i = 0; i < N; i++)
        ask("DELETE " ROLLBACK, id[i]);
    expect_letter('o');
}

/* A recovery of the catalog brings back the first record of a job that has finished. */
TEST(an_old_record_does_not_roll_back_again)
{
    prepare_rollback();
    json_t *job = start_rollback();
    const char *key = json_text(job, "id");
    json_t *record = json_deep_copy(catalog_get(leading()->term.catalog, JOB_KIND, key));
    json_object_del(record, "kind");
    json_object_del(record, "key");
    expect_end(job, "done");
    fill_all('q');

    assert_int_equal(catalog_update(leading()->term.catalog, JOB_KIND, key, record), 0);
    expect_end(job, "failed");
    expect_letter('q');
}

static bool has_begun_to_copy(void *unused)
{
    return committed_label(db)->rollback_state == ROLLBACK_COPYING;
}

/* Advice: rollback_incomplete */
TEST(half_a_single_rollback_has_an_event_and_is_not_healthy)
{
    prepare_rollback();
    ask("POST " ROLLBACK " {'snapshot':'old'}", db);
    assert_true(sim_run_until(cluster->world, has_begun_to_copy, NULL, 60 * NS_PER_S));
    hold("fe1 fe2 fe3", NULL, MSG_BLOCK_STATUS);
    power_off(leader());
    ask("DELETE " ROLLBACK, db);
    release_messages();

    expect_problem("rollback_incomplete", "db", "qbd volume rollback db --cancel --force");
    assert_string_equal(json_text(ask("GET /v1/volumes/%" PRIu64, db), "health"), "degraded");
    pass_s(3);
    assert_int_equal(json_array_size(events("rollback_failed")), 1);

    /* A later check replaces the outcome in the label, but does not repair the volume. */
    start("m1");
    ask("POST " ROLLBACK " {'snapshot':'old','trial':true}", db);
    pass_s(10);
    expect_only("rollback_incomplete");

    /* A clone of the present contents would look healthy. */
    json_auto_t *clone =
        json_sprintf("POST /v1/clones {'volume_ids':['%" PRIu64 "'],'names':['half']}", db);
    const json_t *refusal =
        json_object_get(ask_manager(leader(), json_string_value(clone)), "error");
    assert_non_null(strstr(json_text(refusal, "message"), "its rollback was canceled"));

    ask("DELETE " ROLLBACK "?force", db);
    expect_healthy();
    ask("%s", json_string_value(clone));
}

/* ---- clones ---- */

static const char *const clone_names[N] = {"db2", "wal2", "log2"};
#define CLONES "POST /v1/clones {%s,'names':['db2','wal2','log2']"

static const char *request_clones(void)
{
    return TEXT(CLONES, ids);
}

/* The clones of wal and log can have this size, but that of db cannot. */
static const char *request_small_clones(void)
{
    return TEXT(CLONES ",'size_bytes':%" PRIu64, ids, 4 * SIM_MIB);
}

/* A client can use a clone only when every origin has a clone that is live on a disk. */
static void check_whole_clones(void)
{
    json_t *origins = json_object();
    for (const struct machine *n = cluster->node; n < cluster->node + cluster->n_nodes; n++) {
        for (unsigned i = 0; !n->absent && i < N; i++) {
            const struct group_table *t = store_table(n->replica->store, peek_key(n, id[i]));
            for (unsigned k = 0; k < table_n_pins(t); k++) {
                const struct label *l = committed_label(table_pins(t)[k].clone);
                if (l->state == LABEL_LIVE)
                    json_put_text(origins, names[i], l->name);
            }
        }
    }

    for (unsigned i = 0; i < N; i++) {
        const char *name = json_text(origins, names[i]);
        if (*name && read_letter(name) && (json_object_size(origins) < N || draft_has_name(name)))
            fail_msg("round %u: %s admits a client, although only these clones exist: %s",
                     round_number, name, json_dumps(origins, 0));
    }
}

static void check_nothing_left(bool had_job)
{
    pass_s(5);
    assert_int_equal(json_array_size(ask("GET /v1/volumes?hidden")), N);
    assert_int_equal(json_array_size(ask("GET /v1/snapshots")), 0);
}

/* The snapshots go with the clones only if the job has hidden them. */
static void check_and_delete_clones(bool had_job)
{
    for (unsigned i = 0; had_job && i < N; i++) {
        assert_int_equal(read_letter(clone_names[i]), 'p');
        json_t *found = ask("GET /v1/volumes?name=%s", clone_names[i]);
        ask("DELETE /v1/volumes/%" PRIu64 "?now", id_of(json_array_get(found, 0)));
    }
    check_nothing_left(had_job);
}

TEST(a_clone_of_live_volumes_survives_every_death)
{
    fill_all('p');
    die_at_every_point(&(struct scenario){"clone", "done", request_clones, check_whole_clones,
                                          check_and_delete_clones, ""},
                       7 * N + 8);
}

TEST(a_clone_that_fails_leaves_nothing_after_every_death)
{
    fill_all('p');
    die_at_every_point(&(struct scenario){"clone", "failed", request_small_clones,
                                          check_whole_clones, check_nothing_left, ""},
                       5 * N + 8);
}

TEST(one_bad_name_creates_nothing)
{
    const char *start = TEXT("POST /v1/clones {%s,'names':['a','b'", ids);
    assert_string_equal(code_of(TEXT("%s,'no good']}", start)), "invalid");
    assert_string_equal(code_of(TEXT("%s,'a']}", start)), "invalid");
    assert_string_equal(code_of(TEXT("%s,'" DRAFT_PREFIX "01234567-c']}", start)), "invalid");
    assert_string_equal(code_of(TEXT("%s,7]}", start)), "invalid");
    assert_string_equal(code_of(TEXT("%s]}", start)), "invalid");
    assert_string_equal(code_of(TEXT("%s,'log']}", start)), "name_taken");
    assert_int_equal(json_array_size(ask("GET /v1/jobs")), 0);
    check_nothing_left(false);
}

TEST(a_clone_job_keeps_its_names_until_it_is_canceled)
{
    ask("POST /v1/snapshots {'name':'s',%s}", ids);
    select_messages_of(id[2]);
    hold(NULL, NULL, MSG_COMMAND);
    json_t *job = ask(CLONES ",'snapshot':'s'}", ids);
    pass_s(2);

    const char *create = "POST /v1/volumes {'name':'db2','size_bytes':4096}";
    assert_false(try_client("fe1", "db2"));
    assert_string_equal(code_of(create), "name_taken");
    assert_string_equal(code_of(TEXT("PATCH /v1/volumes/%" PRIu64 " {'name':'db2'}", db)),
                        "name_taken");

    ask("DELETE /v1/jobs/%s", json_text(job, "id"));
    release_messages();
    expect_end(job, "canceled");
    assert_int_equal(json_array_size(ask("GET /v1/volumes?hidden")), N);
    assert_int_equal(json_array_size(ask("GET /v1/snapshots")), N);
    assert_string_equal(code_of(create), "");
}

/* ---- both ---- */

static json_t *submit_as(enum api_role role, const char *host, const char *request)
{
    struct api_request *rq = parse_request(request, &done);
    rq->role = role;
    rq->host = host;
    submit_request(rq);
    return rq->response.json;
}

static const char *refusal_for(enum api_role role, const char *host, const char *request)
{
    return json_text(json_object_get(submit_as(role, host, request), "error"), "code");
}

TEST(the_csi_driver_clones_and_sees_only_its_own)
{
    ask("POST /v1/snapshots {'name':'old',%s}", ids);
    ask("PATCH /v1/volumes/%" PRIu64 " {'csi':true}", db);
    const char *own = TEXT("POST /v1/clones {'volume_ids':['%" PRIu64 "'],'names':['c']", db);
    const char *foreign_job = TEXT("GET /v1/jobs/%s", json_text(await_end(start_rollback()), "id"));

    assert_string_equal(refusal_for(API_CSI, "h1", TEXT(CLONES "}", ids)), "forbidden");
    assert_string_equal(refusal_for(API_CSI, "h1", TEXT("%s}", request_rollback())), "forbidden");
    assert_string_equal(refusal_for(API_CSI, "h1", TEXT("%s,'clients':['all']}", own)),
                        "forbidden");
    assert_string_equal(refusal_for(API_CSI, "h1", TEXT("%s,'multi_writer':true}", own)),
                        "forbidden");
    assert_string_equal(refusal_for(API_CLIENT, "h2", TEXT("%s}", own)), "forbidden");
    assert_string_equal(refusal_for(API_CSI, "h1", foreign_job), "not_found");

    json_t *job = expect_end(submit_as(API_CSI, "h1", TEXT("%s}", own)), "done");
    const char *own_job = TEXT("GET /v1/jobs/%s", json_text(job, "id"));
    assert_string_equal(refusal_for(API_CSI, "h1", own_job), "");
    assert_string_equal(refusal_for(API_CLIENT, "h2", own_job), "not_found");
    assert_true(json_flag(json_array_get(ask("GET /v1/volumes?name=c&detailed"), 0), "csi"));
}

static json_t *submit_json(const char *path, json_t *body)
{
    struct api_request *rq = parse_request(TEXT("POST %s", path), &done);
    rq->body = body;
    submit_request(rq);
    return rq->response.json;
}

static int set_up_large_disks(void **state)
{
    rig_disk_bytes = 512 * SIM_MIB;
    rig_setup(state);
    rig_disk_bytes = RIG_DISK_BYTES;
    return 0;
}

TEST(the_longest_list_fits_a_record, WITH(set_up_large_disks, rig_teardown))
{
    json_t *all = json_array(), *clones = json_array();
    for (unsigned i = 0; i < SNAPSHOT_VOLUMES_MAX; i++) {
        json_t *v = ask("POST /v1/volumes {'name':'v%062u','size_bytes':8192,'replicas':1}", i);
        json_array_append(all, json_object_get(v, "id"));
        json_array_append_new(clones, json_sprintf("c%062u", i));
    }
    const char *snapshot = TEXT("s%062u", 0);
    submit_json("/v1/snapshots", json_pack("{sO ss}", "volume_ids", all, "name", snapshot));
    json_t *body = json_pack("{sO ss}", "volume_ids", all, "snapshot", snapshot);
    expect_end(submit_json("/v1/rollbacks", body), "done");

    json_object_update(
        body, json_pack("{sO si si}", "names", clones, "replicas", 1, "size_bytes", BLOCK_SIZE));
    assert_string_equal(json_text(expect_end(submit_json("/v1/clones", body), "failed"), "code"),
                        "invalid");
    json_object_del(body, "size_bytes");
    expect_end(submit_json("/v1/clones", body), "done");
}

static int set_up_lower_level(void **state)
{
    rig_start(0, ROLLBACK_JOB_LEVEL - 1, NULL);
    db = id_of(ask("POST /v1/volumes {'name':'db','size_bytes':1048576}"));
    add_volumes(SIM_MIB, SIM_MIB);
    return 0;
}

TEST(the_jobs_need_their_format_level, WITH(set_up_lower_level, rig_teardown))
{
    prepare_rollback();
    assert_string_equal(code_of(TEXT("%s}", request_rollback())), "upgrade_needed");
    assert_string_equal(code_of(TEXT("%s}", request_clones())), "upgrade_needed");

    ask("POST /v1/upgrade {}");
    expect_end(start_rollback(), "done");
    expect_letter('o');
}

EACH_TEST(WITH(set_up, rig_teardown));
