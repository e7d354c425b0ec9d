/* SPDX-License-Identifier: Apache-2.0 */
/* Tests a replica with four shards on two threads. Each group belongs to one shard, a connection
 * moves to the shard of its group, and operators see a single replica. */
#include <errno.h>
#include <jansson.h>

#include "replica/scrub/scrub_internal.h"
#include "replica/store/store_internal.h"
#include "replica/store/disk/superblock.h"
#include "tests/lib/replica/replica_harness.h"
#include "replica/admin/status.h"
#include "replica/server/connection.h"

#define SHARDS 4u /* the odd ones are on the second thread, the others are on the first */
#define FIRST_SHARDS_GROUP 4u

static struct rr *begin(uint64_t seed)
{
    struct rr *rr = rr_new(seed);
    rr->n_shards = SHARDS;
    rr->capacity_bytes = 0;
    rr->wal_bytes = 64u << 20; /* of each */
    rr_start_ok(rr);
    return rr;
}

/* The other two voters never answer. */
static int create(struct rr_probe *p, uint64_t group, uint64_t size_blocks)
{
    struct membership members = {.n_voters = RR_REPLICAS};
    struct msg m = {.type = MSG_CREATE,
                    .group = group,
                    .u.create = {.size_blocks = size_blocks, .membership = &members}};
    for (unsigned i = 0; i < RR_REPLICAS; i++)
        members.voter[i] = p->rr->member[i];
    rr_say(p, m);
    struct rr_got *g = rr_take(p, MSG_CREATED);
    assert_int_equal(g->m.group, group);
    return g->m.u.created.error;
}

/* Returns the only shard that has the group. */
static unsigned shard_of(struct rr *rr, uint64_t group)
{
    unsigned found = SHARDS;
    for (unsigned i = 0; i < SHARDS; i++)
        if (replica_find_group(rr->shards.replica[i], group)) {
            assert_int_equal(found, SHARDS);
            found = i;
        }
    return found;
}

static unsigned count(const struct list *l)
{
    unsigned n = 0;
    list_for_each(p, l)
        n++;
    return n;
}

TEST(the_id_of_a_group_names_its_shard)
{
    struct rr *rr = begin(1);
    struct rr_probe *tool = rr_greet(rr, ROLE_MANAGER);
    for (uint64_t g = 1; g <= 7; g++)
        assert_int_equal(create(tool, g, 8), 0);
    for (unsigned life = 0; life < 3; life++) {
        for (uint64_t g = 1; g <= 7; g++)
            assert_int_equal(shard_of(rr, g), g % SHARDS);
        tool = rr_greet(rr, ROLE_MANAGER);
        assert_int_equal(create(tool, 2, 8), 0); /* A repetition succeeds. */
        assert_int_equal(create(tool, 3, 9), EEXIST);
        assert_int_equal(create(tool, 8, GROUP_BLOCKS_MAX + 1), EINVAL);
        if (life == 0)
            rr_stop(rr);
        else
            rr_crash(rr, SIM_POWER);
        rr_start_ok(rr);
    }
    tool = rr_greet(rr, ROLE_MANAGER);
    assert_int_equal(create(tool, 8, 8), 0); /* A refusal does not use up the id. */
    assert_int_equal(shard_of(rr, 8), 0);
    rr_free(rr);
}

/* RR_GROUP is in the second shard, whose thread is the other one. */
static struct rr *with_group(uint64_t seed, struct rr_probe **ret)
{
    struct rr *rr = begin(seed);
    struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
    struct rr_probe *manager = rr_greet(rr, ROLE_MANAGER);
    assert_int_equal(create(manager, FIRST_SHARDS_GROUP, 8), 0);
    wire_peer_close(&manager->peer);
    rr_create(rr, p);
    assert_int_equal(shard_of(rr, RR_GROUP), 1);
    *ret = rr_greet(rr, ROLE_FRONTEND);
    return rr;
}

static void count_warnings(void *user, enum log_level level, const char *text)
{
    if (level != LOG_WARNING || !strstr(text, "a WAL of only"))
        return;
    assert_non_null(strstr(text, "serves 2 volumes but has a WAL of only 64 MiB"));
    assert_non_null(strstr(text, "--wal-size 80M"));
    ++*(unsigned *)user;
}

TEST(a_shard_with_too_many_streams_for_its_log_says_so)
{
    struct rr *rr = begin(1);
    unsigned warnings = 0;
    log_set_sink(count_warnings, &warnings);
    struct rr_probe *tool = rr_greet(rr, ROLE_MANAGER);
    for (uint64_t g = 1; g <= 3 * SHARDS; g++)
        assert_int_equal(create(tool, g, 8), 0);
    for (uint64_t g = 1; g <= SHARDS + 2; g++) { /* Idle groups use no space in the log. */
        struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
        p->group = g;
        rr_open(p, 1, (struct log_pos){0});
        assert_int_equal(warnings, g > SHARDS ? g - SHARDS : 0);
    }
    rr_free(rr);
}

TEST(a_front_end_comes_to_its_group)
{
    for (uint64_t seed = 10; seed < 16; seed++) {
        struct rr_probe *p;
        struct rr *rr = with_group(seed, &p);
        unsigned before = count(&rr->shards.replica[1]->server.callers);
        if (seed % 2)
            sim_config(rr->world)->chunk_max = 1; /* byte by byte */
        rr_prepare(p, 1, NS_PER_S);
        sim_config(rr->world)->chunk_max = 64u << 10;
        assert_int_equal(count(&rr->shards.replica[1]->server.callers), before + 1);
        rr_open(p, 1, (struct log_pos){0});
        for (uint64_t slot = 1; slot <= 20; slot++)
            rr_accept(p, 1, rr_entry(rr, slot, 1, slot, 1, (uint8_t)slot), slot - 1);
        rr_beat(p, 1, 20);
        rr_applied(rr, 20);
        rr_say(p, (struct msg){.type = MSG_READ,
                               .ballot = rr_ballot(1),
                               .u.read = {.block = 7, .nblocks = 1, .watermark = 20}});
        struct rr_got *g = rr_take(p, MSG_DATA);
        assert_int_equal(g->data_len, BLOCK_SIZE);
        assert_int_equal(g->data[0], 7);
        assert_int_equal(rr->shards.replica[0]->stats.accepts, 0);
        assert_int_equal(rr->shards.replica[1]->stats.accepts, 20);
        rr_free(rr);
    }
}

/* When a frame moves the connection, the frames behind it follow in their order. */
TEST(a_tool_goes_from_group_to_group)
{
    for (uint64_t seed = 20; seed < 40; seed++) {
        struct rr *rr = begin(seed);
        struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
        for (uint64_t g = 1; g <= 3; g++)
            assert_int_equal(create(p, g, 8 * g), 0);
        if (seed % 4 == 0)
            sim_config(rr->world)->chunk_max = 7;
        for (uint64_t i = 0; i < 12; i++) {
            uint64_t group = 1 + (i * seed) % 4; /* nobody has the fourth */
            rr_say(p, (struct msg){.type = MSG_QUERY, .cookie = 100 + i, .group = group});
            struct rr_got *g = rr_take(p, group == 4 ? MSG_NACK : MSG_QUERY_ACK);
            assert_int_equal(g->m.cookie, 100 + i);
            assert_int_equal(g->m.group, group);
            assert_int_equal(g->m.u.holder.unknown, group == 4);
        }
        rr_say(p, (struct msg){.type = MSG_QUERY, .cookie = 1, .group = 1});
        rr_say(p, (struct msg){.type = MSG_QUERY, .cookie = 2, .group = 2});
        rr_say(p, (struct msg){.type = MSG_QUERY, .cookie = 3, .group = 3});
        while (rr_take(p, MSG_QUERY_ACK)->m.cookie != 3)
            ;
        rr_free(rr);
    }
}

static bool is_moving(void *user)
{
    return atomic_load(&((struct rr *)user)->shards.moving) > 0;
}

TEST(a_connection_may_break_on_its_way)
{
    for (uint64_t seed = 40; seed < 60; seed++) {
        struct rr_probe *p;
        struct rr *rr = with_group(seed, &p);
        rr_run(rr, 10 * NS_PER_MS);
        unsigned before = count(&rr->shards.replica[1]->server.callers);
        rr_say(p, (struct msg){.type = MSG_QUERY});
        assert_true(sim_run_until(rr->world, is_moving, rr, NS_PER_S));
        wire_peer_close(&p->peer);
        rr_run(rr, NS_PER_S);
        assert_int_equal(atomic_load(&rr->shards.moving), 0);
        assert_int_equal(count(&rr->shards.replica[1]->server.callers), before);
        rr_free(rr);
    }
}

TEST(a_connection_that_moves_to_a_closing_shard_is_closed)
{
    for (uint64_t seed = 60; seed < 80; seed++) {
        struct rr_probe *p;
        struct rr *rr = with_group(seed, &p);
        rr_say(p, (struct msg){.type = MSG_QUERY});
        assert_true(sim_run_until(rr->world, is_moving, rr, NS_PER_S));
        rr_stop(rr); /* asserts that nothing is left */
        rr_free(rr);
    }
}

/* ---- what operators see ---- */

static json_t *status(struct rr *rr)
{
    char *text = rr_status(rr);
    json_t *o = json_loads(text, 0, NULL);
    assert_non_null(o);
    free(text);
    return o;
}

static json_int_t number(json_t *o, const char *name)
{
    json_t *n = json_object_get(o, name);
    assert_true(json_is_integer(n));
    return json_integer_value(n);
}

TEST(the_status_is_of_all_shards)
{
    struct rr_probe *p;
    struct rr *rr = with_group(80, &p);
    rr_prepare(p, 1, NS_PER_S);
    rr_open(p, 1, (struct log_pos){0});
    rr_accept(p, 1, rr_entry(rr, 1, 1, 0, 1, 7), 0);
    rr_beat(p, 1, 1);
    rr_applied(rr, 1);
    json_t *o = status(rr), *groups = json_object_get(o, "groups");
    assert_int_equal(number(o, "shards"), SHARDS);
    assert_int_equal(number(o, "threads"), RR_THREADS);
    assert_int_equal(json_array_size(json_object_get(o, "missing_threads")), 0);
    assert_int_equal(json_array_size(groups), 2);
    assert_int_equal(number(json_array_get(groups, 0), "group"), FIRST_SHARDS_GROUP);
    assert_int_equal(number(json_array_get(groups, 1), "group"), RR_GROUP);
    assert_int_equal(number(json_array_get(groups, 1), "commit"), 1);
    assert_int_equal(number(json_object_get(o, "counters"), "accepts"), 1);
    struct store_stats st;
    uint64_t bytes = 0, batches = 0;
    for (unsigned i = 0; i < SHARDS; i++) {
        store_get_stats(rr->shards.replica[i]->store, &st);
        bytes += st.provisioned_bytes;
        batches += st.wal.batches;
    }
    assert_int_equal(number(json_object_get(o, "store"), "provisioned_bytes"), bytes);
    assert_int_equal(number(json_object_get(json_object_get(o, "store"), "wal"), "batches"),
                     batches);
    json_decref(o);

    /* A thread that hangs is named, and nobody waits for it. */
    sim_stall(rr->thread[1], 5 * NS_PER_S);
    o = status(rr);
    json_t *missing = json_object_get(o, "missing_threads");
    assert_int_equal(json_array_size(missing), 1);
    assert_int_equal(json_integer_value(json_array_get(missing, 0)), 1);
    assert_int_equal(json_array_size(json_object_get(o, "groups")), 1);
    assert_string_equal(json_string_value(json_object_get(o, "state")), "a thread hangs");
    json_decref(o);
    rr_run(rr, 6 * NS_PER_S);
    rr_free(rr);
}

/* The status counts all groups, and lists some of them: first those that are in use. */
TEST(the_status_of_many_volumes_fits)
{
    struct rr *rr = begin(13);
    struct rr_probe *tool = rr_greet(rr, ROLE_MANAGER);
    uint64_t n = 0;
    while (create(tool, n + 1, 8) == 0)
        n++;
    assert_int_equal(n, SHARDS * RR_GROUPS);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    p->group = n;
    rr_open(p, 1, (struct log_pos){0});
    json_t *o = status(rr), *groups = json_object_get(o, "groups");
    assert_int_equal(json_array_size(groups), STATUS_GROUPS_MAX);
    assert_int_equal(number(json_array_get(groups, 0), "group"), n);
    assert_int_equal(number(o, "groups_omitted"), n - STATUS_GROUPS_MAX);
    assert_int_equal(number(json_object_get(o, "group_states"), "up to date"), n);
    json_decref(o);
    rr_say(tool, (struct msg){.type = MSG_STATUS, .group = n - 1});
    o = json_loads(rr_take(tool, MSG_STATUS_REPLY)->json, 0, NULL);
    groups = json_object_get(o, "groups");
    assert_int_equal(json_array_size(groups), 1);
    assert_int_equal(number(json_array_get(groups, 0), "group"), n - 1);
    json_decref(o);
    rr_free(rr);
}

/* Reports are longest during a fault, which is when the status is needed most. */
TEST(the_status_fits_with_the_reports_of_many_front_ends)
{
    struct rr *rr = begin(14);
    struct rr_probe *tool = rr_greet(rr, ROLE_MANAGER);
    struct report report = {.n_stalls = 2};
    memset(report.cause, 'c', sizeof report.cause - 1);
    for (unsigned i = 0; i < report.n_stalls; i++)
        memset(report.stall[i].reason, 'r', sizeof report.stall[i].reason - 1);
    for (uint64_t group = 1; group <= STATUS_GROUPS_MAX; group++) {
        assert_int_equal(create(tool, group, 8), 0);
        for (unsigned shard = 0; shard < SHARDS; shard++) {
            struct replica_group *g = replica_find_group(rr->shards.replica[shard], group);
            for (uint8_t i = 0; g && i < 8; i++) {
                char name[] = {'f', (char)('0' + i), 0};
                report.role = i == 3 ? REPORT_SERVING : REPORT_WAITING;
                report.waiting_ns = i == 5 ? 2 * REPORT_STALL_NS : 0;
                reports_take(
                    &g->reports,
                    &(struct report_sender){.name = name, .identity = &(struct uuid){.b = {i}}},
                    &(struct msg){.u.report = &report}, io_now(g->replica->reactor));
            }
        }
    }
    for (unsigned shard = 0; shard < SHARDS; shard++)
        rr->shards.replica[shard]->scrub->last.id = 1;
    char *text = rr_status(rr);
    json_t *status = json_loads(text, 0, NULL), *groups = json_object_get(status, "groups");
    assert_int_equal(json_array_size(groups) + number(status, "groups_omitted"), STATUS_GROUPS_MAX);
    assert_int_equal(json_array_size(json_object_get(json_array_get(groups, 0), "frontends")), 8);
    /* Only this list tells the manager which volumes are damaged, and must keep their snapshots. */
    assert_non_null(strstr(text, "\"unrepaired\":"));
    json_decref(status);
    /* A group that the list omits is described in full on request. */
    rr_say(tool, (struct msg){.type = MSG_STATUS, .group = STATUS_GROUPS_MAX});
    status = json_loads(rr_take(tool, MSG_STATUS_REPLY)->json, 0, NULL);
    groups = json_object_get(status, "groups");
    assert_int_equal(json_array_size(json_object_get(json_array_get(groups, 0), "frontends")), 8);
    json_decref(status);
    free(text);
    rr_free(rr);
}

TEST(find_covers_all_shards_and_an_inventory_only_one)
{
    struct rr *rr = begin(81);
    struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
    for (uint64_t i = 1; i <= SHARDS; i++)
        assert_int_equal(create(p, i * GROUPS_PER_ALLOCATION, 8), 0);
    for (uint64_t i = 0; i <= SHARDS; i++) {
        struct find_request find = {.group = i * GROUPS_PER_ALLOCATION};
        rr_say(p, (struct msg){.type = MSG_FIND, .u.find = &find});
        assert_int_equal(rr_take(p, MSG_FOUND)->m.u.found->n, i == 0 ? SHARDS : 1);
    }
    for (unsigned shard = 0; shard < SHARDS; shard++) {
        rr_say(p, (struct msg){.type = MSG_INVENTORY,
                               .group = shard,
                               .u.inventory = &(struct inventory_request){0}});
        const struct inventory_reply *reply = rr_take(p, MSG_INVENTORY_REPLY)->m.u.inventory_reply;
        assert_int_equal(reply->shard.n_shards, SHARDS);
        assert_int_equal(reply->n, 1);
        assert_int_equal(reply->row[0].group / GROUPS_PER_ALLOCATION % SHARDS, shard);
    }
    rr_free(rr);
}

static json_int_t last_pass(struct rr *rr)
{
    json_t *o = status(rr), *last = json_object_get(json_object_get(o, "scrub"), "last");
    json_int_t pass = last ? number(last, "pass") : 0;
    json_decref(o);
    return pass;
}

TEST(a_scrub_is_over_when_all_shards_are_through)
{
    for (uint64_t group = 0; group <= RR_GROUP; group += RR_GROUP) {
        struct rr_probe *p;
        struct rr *rr = with_group(82 + group, &p);
        rr_prepare(p, 1, NS_PER_S);
        rr_open(p, 1, (struct log_pos){0});
        rr_accept(p, 1, rr_entry(rr, 1, 1, 0, 256, 7), 0);
        rr_beat(p, 1, 1);
        rr_applied(rr, 1);
        rr_run(rr, 10 * NS_PER_S); /* until it is written back */
        p = rr_greet(rr, ROLE_MANAGER);
        struct msg m = {.type = MSG_SCRUB,
                        .group = group,
                        .target = rr->member[0],
                        .u.scrub.flags = SCRUB_AT_FULL_RATE};
        wire_peer_send(&p->peer, &m); /* rr_say() knows no group 0 */
        struct rr_got *g = rr_take(p, MSG_DONE);
        assert_int_equal(g->m.u.done.error, 0);
        json_int_t pass = strtoll(g->m.u.done.text, NULL, 10);
        assert_true(pass > 0);
        for (unsigned i = 0; i < 300 && last_pass(rr) < pass; i++)
            rr_run(rr, NS_PER_S);
        assert_int_equal(last_pass(rr), pass);
        json_t *o = status(rr), *last = json_object_get(json_object_get(o, "scrub"), "last");
        assert_int_equal(number(last, "verified_bytes"), ENTRY_MAX_BYTES);
        assert_int_equal(number(last, "bad_blocks"), 0);
        json_decref(o);
        rr_free(rr);
    }
}

TEST(a_scrub_of_a_group_that_nobody_has_is_refused)
{
    struct rr *rr = begin(90);
    struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
    rr_say(p, (struct msg){.type = MSG_SCRUB, .group = 77});
    assert_int_equal(rr_take(p, MSG_DONE)->m.u.done.error, ENOENT);
    rr_free(rr);
}

/* ---- what one connection may cost ---- */

#define BURST 1500u

static bool is_answered(void *user)
{
    struct rr_probe *p = user;
    assert_true(p->rr->shards.n_calls <= SHARDS); /* what one request needs */
    return p->got[p->n_got - 1].m.cookie == BURST;
}

/* Each request to all shards costs memory, and places in their queues, until they have answered. */
TEST(requests_to_all_shards_are_answered_one_by_one)
{
    for (unsigned i = 0; i < 3; i++) {
        struct rr *rr = begin(100 + i);
        struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
        rr_create(rr, p);
        struct msg m = {.type = i == 0 ? MSG_STATUS : i == 1 ? MSG_FIND : MSG_SCRUB};
        struct find_request all = {0};
        if (m.type == MSG_FIND)
            m.u.find = &all;
        for (m.cookie = 1; m.cookie <= BURST; m.cookie++)
            rr_say(p, m);
        assert_true(sim_run_until(rr->world, is_answered, p, 60 * NS_PER_S));
        assert_int_equal(p->n_got, 2 + BURST); /* after HELLO and CREATED */
        rr_free(rr);
    }
}

/* The limit also holds for connections that another shard has accepted. */
TEST(a_shard_has_no_more_connections_than_a_replica)
{
    struct rr_probe *p;
    struct rr *rr = with_group(103, &p);
    for (unsigned i = 0; i < REPLICA_CONNECTIONS_MAX + 20; i++) {
        rr_say(p, (struct msg){.type = MSG_QUERY});
        rr_run(rr, NS_PER_MS);
        p = rr_greet(rr, ROLE_FRONTEND);
    }
    rr_run(rr, NS_PER_S);
    assert_int_equal(rr->shards.replica[1]->server.callers_by_id.n, REPLICA_CONNECTIONS_MAX);
    assert_int_equal(rr->shards.replica[1]->server.n_refused,
                     21); /* The group's creator is connected too. */
    assert_false(p->closed);
    rr_free(rr);
}

/* Requests 40 MiB, and reads no reply. */
static void take_nothing(struct rr *rr, struct rr_probe *p)
{
    rr_prepare(p, 1, 600 * NS_PER_S);
    rr_open(p, 1, (struct log_pos){0});
    rr_accept(p, 1, rr_entry(rr, 1, 1, 0, ENTRY_MAX_BLOCKS, 7), 0);
    rr_beat(p, 1, 1);
    rr_run(rr, NS_PER_S);
    wire_peer_pause(&p->peer, true);
    for (unsigned i = 0; i < 40; i++)
        rr_say(p, (struct msg){.type = MSG_READ,
                               .cookie = 100 + i,
                               .ballot = rr_ballot(1),
                               .u.read = {.nblocks = ENTRY_MAX_BLOCKS}});
    rr_run(rr, NS_PER_S);
}

/* A move would restart the connection's timeout, and would copy all its unsent bytes. */
TEST(a_connection_with_unread_replies_does_not_move)
{
    for (unsigned home = 1; home <= 2; home++) { /* on the other thread, and on the same */
        struct rr_probe *p;
        struct rr *rr = with_group(104, &p);
        assert_int_equal(create(rr_greet(rr, ROLE_MANAGER), 6, RR_BLOCKS), 0);
        p->group = home == 1 ? RR_GROUP : 6;
        assert_int_equal(shard_of(rr, p->group), home);
        take_nothing(rr, p);
        uint32_t there = rr->shards.replica[home]->server.callers_by_id.n;
        for (unsigned i = 0; i < 5; i++) {
            assert_int_equal(rr->shards.replica[home]->server.callers_by_id.n,
                             i < 4 ? there : there - 1);
            rr_say(p,
                   (struct msg){.type = MSG_QUERY, .group = i % 2 ? p->group : FIRST_SHARDS_GROUP});
            rr_run(rr, 8 * NS_PER_S);
        }
        assert_int_equal(rr->shards.replica[0]->server.callers_by_id.n, 0);
        rr_free(rr);
    }
}

TEST(a_connection_moves_after_it_has_read_its_replies)
{
    struct rr_probe *p;
    struct rr *rr = with_group(105, &p);
    take_nothing(rr, p);
    rr_say(p, (struct msg){.type = MSG_QUERY, .group = FIRST_SHARDS_GROUP, .cookie = 9});
    rr_run(rr, 20 * NS_PER_S);
    wire_peer_pause(&p->peer, false);
    for (unsigned i = 0; i < 40; i++)
        assert_int_equal(rr_take(p, MSG_DATA)->m.u.data.status, DATA_OK);
    assert_int_equal(rr_take(p, MSG_QUERY_ACK)->m.cookie, 9);
    rr_free(rr);
}

/* ---- disks ---- */

/* Two shards grow at the same time; each extent is counted by the one superblock, also when the
 * power fails. */
TEST(every_shard_grows_by_its_own_extents)
{
    static uint8_t image[SUPERBLOCK_BYTES];
    struct rr *rr = begin(91);
    struct rr_probe *tool = rr_greet(rr, ROLE_MANAGER);
    const uint64_t groups[] = {FIRST_SHARDS_GROUP, RR_GROUP}; /* in the shards 0 and 1 */
    struct rr_probe *p[2];
    uint32_t initial = rr->replica->store->extents.n;
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(create(tool, groups[i], 3 * RR_BLOCKS), 0);
        p[i] = rr_greet(rr, ROLE_FRONTEND);
        rr_say(p[i], (struct msg){.type = MSG_PREPARE,
                                  .group = groups[i],
                                  .ballot = rr_ballot(1),
                                  .u.prepare = {.lease_ns = NS_PER_S}});
        rr_take(p[i], MSG_PROMISE);
        rr_say(p[i], (struct msg){.type = MSG_OPEN, .group = groups[i], .ballot = rr_ballot(1)});
        rr_take(p[i], MSG_OPENED);
    }
    for (uint64_t slot = 1; slot <= 40; slot++)
        for (unsigned i = 0; i < 2; i++) {
            struct entry *e = rr_entry(rr, slot, 1, (slot - 1) * ENTRY_MAX_BLOCKS, ENTRY_MAX_BLOCKS,
                                       (uint8_t)(slot + i));
            e->group = groups[i];
            rr_say(p[i], (struct msg){.type = MSG_ACCEPT,
                                      .group = groups[i],
                                      .ballot = rr_ballot(1),
                                      .u.accept = {.commit = slot - 1, .entry = e}});
            entry_unref(e);
            rr_accepted(p[i], slot);
        }
    rr_run(rr, 20 * NS_PER_S);
    for (unsigned life = 0; life < 2; life++) {
        sim_disk_peek(rr->superblock, 0, image, sizeof image);
        struct superblock sb;
        assert_null(superblock_pick(image, &sb));
        assert_int_equal(sb.shard_count, SHARDS);
        assert_true(sb.n_extents > initial && sb.more_extents[0] > initial);
        assert_int_equal(sb.more_extents[1], initial);
        for (unsigned i = 0; i < SHARDS; i++)
            assert_int_equal(rr->shards.replica[i]->store->extents.n, *superblock_extents(&sb, i));
        rr_crash(rr, SIM_POWER);
        rr_start_ok(rr);
    }
    rr_free(rr);
}

/* What a capacity allows is shared out evenly. */
TEST(a_capacity_is_for_all_shards)
{
    struct rr *rr = rr_new(92);
    rr->n_shards = 2;
    rr->capacity_bytes = 64u << 20; /* of extents of 16 MiB: two for each */
    rr_start_ok(rr);
    for (unsigned i = 0; i < 2; i++) {
        struct store_stats st;
        store_get_stats(rr->shards.replica[i]->store, &st);
        assert_int_equal(st.capacity_bytes, 32u << 20);
    }
    rr_free(rr);
}

TEST(a_group_in_the_wrong_shard_is_refused)
{
    struct rr_probe *p;
    struct rr *rr = with_group(93, &p);
    struct wal_group stray = {.identity = rr->member[0],
                              .group = RR_GROUP,
                              .size_blocks = 8,
                              .membership = rr_group(rr)->acceptor.committed};
    store_create_group(rr->replica->store, &stray, 1);
    rr_run(rr, NS_PER_S);
    rr_stop(rr);
    assert_int_equal(rr_start(rr), -EBADMSG);
    if (!strstr(rr->why, "shard 0: it has group 5, which belongs to shard 1"))
        fail_msg("%s", rr->why);
    rr_free(rr);
}

TEST(damage_in_one_shard_keeps_the_replica_from_serving)
{
    struct rr *rr = begin(94);
    rr_stop(rr);
    struct sim_disk *meta = sim_dir_find(rr->dir, "meta.1");
    for (uint64_t off = 0; off < 2 * BLOCK_SIZE; off += BLOCK_SIZE)
        sim_disk_flip(meta, off + 100, 1);
    assert_int_equal(rr_start(rr), -EBADMSG);
    if (!strstr(rr->why, "shard 1: meta: no usable checkpoint"))
        fail_msg("%s", rr->why);
    rr_free(rr);
}

/* ---- other replicas ---- */

/* The peer's first HELLO tells how many shards it has, when all groups already wait for it. */
TEST(each_shard_of_a_peer_has_one_connection)
{
    enum { PEER_SHARDS = 3, GROUPS = 24 };
    for (unsigned n_shards = 1; n_shards <= SHARDS; n_shards += SHARDS - 1) {
        struct rr *rr = rr_new(95);
        rr->n_shards = n_shards;
        rr->capacity_bytes = 0;
        rr_start_ok(rr);
        struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
        for (uint64_t g = 1; g <= GROUPS; g++)
            assert_int_equal(create(p, g, 8), 0);
        rr_stop(rr);
        rr->source_shards[1] = PEER_SHARDS;
        rr_source(rr, 1, NULL);
        rr_start_ok(rr); /* each group asks whether it is behind */
        rr_run(rr, 3 * NS_PER_S);
        unsigned asked[GROUPS + 1] = {0};
        for (p = rr->probes; p; p = p->next_probe) {
            uint64_t group = 0;
            for (unsigned i = 0; i < p->n_got; i++) {
                if (p->got[i].m.type != MSG_CATCHUP)
                    continue;
                assert_true(group == 0 || group % PEER_SHARDS == p->got[i].m.group % PEER_SHARDS);
                group = p->got[i].m.group;
                asked[group]++;
            }
        }
        for (uint64_t g = 1; g <= GROUPS; g++)
            assert_int_equal(asked[g], 1);
        assert_int_equal(rr->n_source_connects, n_shards * PEER_SHARDS);
        rr_free(rr);
    }
}
