/* SPDX-License-Identifier: Apache-2.0 */
/* Tests catch-up, repair and divergence against scripted peers, which may be slow, absent or wrong.
 */
#include "tests/lib/replica/scripted_peers.h"

#include <errno.h>
#include <jansson.h>
#include "base/util/crc32c.h"
#include "replica/admin/status.h"
#include "replica/resync/behind.h"
#include "replica/scrub/repair.h"

static struct rr *fresh(uint64_t seed)
{
    struct rr *rr = rr_new(seed);
    memset(&source, 0, sizeof source);
    source.per_piece = 8;
    source.blocks = 2;
    rr_start_ok(rr);
    return rr;
}

/* A replica that hears that slot BEHIND is chosen, and has nothing. */
static struct rr *behind(uint64_t seed)
{
    struct rr *rr = fresh(seed);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create(rr, p);
    rr_prepare(p, 3, 0);
    return rr;
}

static void tell_target(struct rr *rr)
{
    rr_beat(rr_greet(rr, ROLE_FRONTEND), 3, BEHIND);
}

static void check_content(struct rr *rr)
{
    struct rr_probe *p = rr_greet(rr, ROLE_REPLICA);
    for (uint64_t slot = 1; slot <= BEHIND; slot++) {
        rr_ask_blocks(p, slot, slot * 4, 2, (struct log_pos){.slot = BEHIND, .e = rr_ballot(3)});
        struct rr_got *g = rr_take(p, MSG_BLOCKS_REPLY);
        assert_int_equal(g->m.u.blocks_reply.status, SOURCE_OK);
        assert_int_equal(g->m.u.blocks_reply.at.slot, BEHIND);
        assert_int_equal(g->data_len, 2 * BLOCK_SIZE);
        assert_int_equal(g->data[0], fill_of(slot));
        assert_int_equal(g->data[2 * BLOCK_SIZE - 1], fill_of(slot));
    }
    wire_peer_close(&p->peer);
}

static bool says_needs_resync(struct rr *rr)
{
    char *json = rr_status(rr);
    bool yes = strstr(json, "\"state\":\"needs resync\"") != NULL;
    free(json);
    return yes;
}

/* It may have taken itself for one that needs a resync: that the logs suffice is durable, too,
 * before it counts again. */
static void check_complete(struct rr *rr)
{
    rr_run(rr, 3 * NS_PER_S);
    assert_false(says_needs_resync(rr));
    assert_false(rr_group(rr)->acceptor.needs_resync);
    assert_int_equal(behind_state(rr_group(rr))->phase, RESYNC_NONE);
}

/* ---- catching up ---- */

TEST(catchup_fetches_the_log_in_pieces)
{
    struct rr *rr = behind(1);
    rr_source(rr, 1, serve);
    rr_source(rr, 2, serve);
    tell_target(rr);
    rr_applied(rr, BEHIND);
    check_content(rr);
    rr_run(rr, NS_PER_S);
    assert_int_equal(behind_state(rr_group(rr))->catchup, CATCHUP_IDLE);
    assert_in_range(source.asked, 4, 6); /* three pieces, and that there is no more */
    assert_int_equal(rr->replica->stats.catchup_entries, BEHIND);

    /* It is all in the log. */
    rr_crash(rr, SIM_POWER);
    rr->serve[1] = rr->serve[2] = NULL;
    rr_start_ok(rr);
    assert_int_equal(paxos_log_last(&rr_group(rr)->acceptor.log).slot, BEHIND);
    rr_free(rr);
}

/* Each entry takes longer than the limit for silence. */
TEST(a_slow_entry_is_no_silence)
{
    struct rr *rr = behind(1);
    sim_config(rr->world)->chunk_max = 1000;
    rr_source(rr, 1, serve);
    rr_source(rr, 2, serve);
    tell_target(rr);
    *sim_port(rr->world, "r1", SIM_IN) = (struct sim_port){1000, NS_PER_MS};
    rr_run(rr, 40 * NS_PER_S);
    assert_int_equal(source.asked, 1);
    assert_int_equal(behind_state(rr_group(rr))->catchup, CATCHUP_RUNNING);
    rr_free(rr);
}

/* The replica detects each of these faults, loses only time, and asks the next source. */
TEST(wrong_sources_harm_nothing)
{
    static const int how[] = {GIVE_WRONG_SLOT, GIVE_OTHER_GROUP, END_ELSEWHERE, SAY_TOO_OLD,
                              SAY_UNMATCHED,   SAY_UNKNOWN,      SAY_NOTHING};
    for (unsigned i = 0; i < ARRAY_LEN(how); i++) {
        for (unsigned asks = 1; asks <= 5; asks += 2) {
            struct rr *rr = behind(100 + i);
            source.how = how[i];
            source.wrong_asks = asks;
            rr_source(rr, 1, serve);
            rr_source(rr, 2, serve);
            tell_target(rr);
            rr_applied(rr, BEHIND);
            check_complete(rr);
            check_content(rr);
            rr_free(rr);
        }
    }
}

TEST(a_resync_is_needed_when_no_log_reaches_back)
{
    struct rr *rr = behind(2);
    source.how = SAY_TOO_OLD;
    source.wrong_asks = UINT32_MAX;
    rr_source(rr, 1, serve);
    tell_target(rr);
    rr_run(rr, 9 * NS_PER_S);
    assert_false(says_needs_resync(rr)); /* the other one may come, and have it */
    rr_run(rr, 3 * NS_PER_S);
    /* One that answers is enough: with this one it is a majority of three, and the third may be
     * gone for good. */
    assert_true(says_needs_resync(rr));
    unsigned asked = source.asked;
    rr_run(rr, 20 * NS_PER_S);
    assert_in_range(source.asked - asked, 2, 15); /* slowly */

    source.wrong_asks = 0; /* the other one was found again, and has everything */
    rr_applied(rr, BEHIND);
    check_complete(rr);
    check_content(rr);
    rr_free(rr);
}

static void serve_no_more(struct rr_probe *p, const struct msg *m)
{
    if (m->type != MSG_CATCHUP) {
        serve(p, m);
        return;
    }
    struct msg e = {.type = MSG_CATCHUP_END, .cookie = m->cookie, .group = m->group};
    e.u.catchup_end.through = e.u.catchup_end.commit = m->u.catchup.from;
    wire_peer_send(&p->peer, &e);
}

/* One peer has more, in a log that does not reach back; the other has as much as this one. Once the
 * first is gone, the two that are left are a majority that lacks nothing: this one must not take
 * itself for incomplete, nor go on doing so. */
TEST(catchup_does_not_wait_for_a_lost_peer)
{
    for (unsigned late = 0; late < 2; late++) {
        struct rr *rr = behind(6);
        source.how = SAY_TOO_OLD;
        source.wrong_asks = UINT32_MAX;
        rr_source(rr, 1, serve);
        rr_source(rr, 2, serve_no_more);
        tell_target(rr);
        rr_run(rr, (late ? 12 : 3) * NS_PER_S);
        assert_int_equal(says_needs_resync(rr), late);
        rr->serve[1] = NULL; /* it hangs */
        for (unsigned i = 0; i < 20; i++) {
            rr_run(rr, NS_PER_S);
            assert_true(late || !says_needs_resync(rr));
        }
        check_complete(rr);
        rr_free(rr);
    }
}

/* The proposer's stream starts at 0 after all: nothing is asked for any more. */
TEST(the_stream_may_be_faster)
{
    struct rr *rr = behind(3);
    tell_target(rr); /* nobody listens */
    rr_run(rr, NS_PER_S);
    assert_int_equal(behind_state(rr_group(rr))->catchup, CATCHUP_PAUSING);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_open(p, 3, (struct log_pos){0});
    for (uint64_t slot = 1; slot <= BEHIND; slot++)
        rr_accept(p, 3, served(rr, slot), slot - 1);
    rr_beat(p, 3, BEHIND);
    rr_applied(rr, BEHIND);
    rr_run(rr, 2 * NS_PER_S);
    assert_int_equal(behind_state(rr_group(rr))->catchup, CATCHUP_IDLE);
    rr_source(rr, 1, serve);
    rr_source(rr, 2, serve);
    rr_run(rr, 10 * NS_PER_S);
    assert_int_equal(source.asked, 0);
    rr_free(rr);
}

/* The name leads to another disk: it is not asked, whatever it would say. */
TEST(a_peer_with_another_identity_is_not_asked)
{
    struct rr *rr = behind(4);
    rr->source_identity[1].b[5] ^= 1;
    rr_source(rr, 1, serve);
    tell_target(rr);
    rr_run(rr, 5 * NS_PER_S);
    assert_true(rr->n_source_connects > 3);
    assert_int_equal(source.asked, 0);
    rr->source_identity[1].b[5] ^= 1; /* the operator put it right */
    rr_applied(rr, BEHIND);
    rr_free(rr);
}

/* The third voter is a disk that is lost; what the address book names in its place does not vote,
 * as far as this replica knows. */
static struct rr *behind_with_an_old_membership(uint64_t seed)
{
    struct rr *rr = fresh(seed);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    struct membership members = {.n_voters = RR_REPLICAS};
    for (unsigned i = 0; i < RR_REPLICAS; i++)
        members.voter[i] = rr->member[i];
    members.voter[2].b[7] ^= 1;
    rr_create_with(p, &members);
    rr_prepare(p, 3, 0);
    return rr;
}

/* Its committed membership is an old one, and all of the other voters in it have been replaced
 * since: the address book names one of the new. */
TEST(catchup_asks_other_members_when_the_voters_are_gone)
{
    struct rr *rr = behind_with_an_old_membership(6);
    source.how = SAY_UNMATCHED; /* the one voter that is left has nothing, */
    source.wrong_asks = UINT32_MAX;
    rr_source(rr, 1, serve);
    tell_target(rr);
    rr_run(rr, 2 * NS_PER_S);
    assert_true(source.asked > 0);
    assert_int_equal(store_applied(rr->replica->store, RR_GROUP), 0);
    source.wrong_asks = 0;
    wire_peer_close(&rr->last_source->peer); /* ... and is gone now; */
    listener_close(rr->source[1]);
    rr->source[1] = NULL;
    source.asked = 0;
    rr_source(rr, 2, serve); /* this one does not vote, as far as it knows */
    rr_applied(rr, BEHIND);
    check_complete(rr);
    assert_false(rr_group(rr)->contacts.asks_all);
    assert_int_equal(behind_state(rr_group(rr))->catchup, CATCHUP_IDLE);
    assert_true(source.asked > 0);
    rr_free(rr);
}

/* All others that it knows of have been replaced, and those who vote now may have nobody to ask but
 * this one: it looks for them when it starts, as long as it takes. */
TEST(a_member_that_knows_no_voter_searches_the_cluster)
{
    struct rr *rr = fresh(8);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    struct membership members = {.n_voters = RR_REPLICAS};
    for (unsigned i = 0; i < RR_REPLICAS; i++) {
        members.voter[i] = rr->member[i];
        members.voter[i].b[7] ^= i > 0;
    }
    rr_create_with(p, &members);
    rr_stop(rr);
    rr_start_ok(rr);
    rr_run(rr, 10 * NS_PER_S);
    rr_source(rr, 2, serve);
    rr_applied(rr, BEHIND);
    check_complete(rr);
    assert_int_equal(behind_state(rr_group(rr))->catchup, CATCHUP_IDLE);
    rr_free(rr);
}

/* The member knows five voters, but the group now has three, and one of them is lost. */
TEST(a_member_that_missed_a_reduction_of_the_voters_resyncs)
{
    struct rr *rr = fresh(9);
    struct membership five = rr_founders(rr);
    five.voter[five.n_voters++] = (struct uuid){{4}};
    five.voter[five.n_voters++] = (struct uuid){{5}};
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create_with(p, &five);
    rr_prepare(p, 3, 0);
    source.how = SAY_TOO_OLD;
    source.wrong_asks = UINT32_MAX;
    rr_source(rr, 1, serve);
    tell_target(rr);
    rr_run(rr, 60 * NS_PER_S);
    assert_true(rr_group(rr)->acceptor.needs_resync);
    rr_free(rr);
}

TEST(a_replica_that_does_not_vote_is_not_asked_without_need)
{
    struct rr *rr = behind_with_an_old_membership(7);
    rr_source(rr, 1, serve);
    rr_source(rr, 2, serve);
    tell_target(rr);
    rr_applied(rr, BEHIND);
    assert_int_equal(rr->n_source_connects, 1);
    assert_int_equal(rr->last_source->index, 1);
    rr_free(rr);
}

TEST(a_peer_that_does_not_answer_is_left_for_the_other)
{
    struct rr *rr = behind(5);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_source(rr, 1, serve);
    sim_cut_one_way(rr->world, "r1", "others"); /* connects time out, with both */
    rr_beat(p, 3, BEHIND);
    rr_run(rr, 6 * NS_PER_S);
    assert_int_equal(store_applied(rr->replica->store, RR_GROUP), 0);
    sim_heal(rr->world, "r1", "others");
    rr_applied(rr, BEHIND);
    check_content(rr);
    rr_free(rr);
}

static bool status_has(struct rr *rr, const char *text)
{
    char *json = rr_status(rr);
    bool yes = strstr(json, text) != NULL;
    free(json);
    return yes;
}

static void assert_names_peer(struct rr *rr, unsigned i, const char *cause)
{
    char text[400];
    snprintf(text, sizeof text, "%s (%s): %s", rr->disk[i].name, rr->disk[i].address, cause);
    if (!status_has(rr, text))
        fail_msg("the status lacks \"%s\": %s", text, rr_status(rr));
}

static void count_peer_warnings(void *user, enum log_level level, const char *text)
{
    *(unsigned *)user += level == LOG_WARNING && strncmp(text, "peer ", 5) == 0;
}

/* One peer is down, and the other has the fault of the row. */
TEST(a_stalled_catchup_names_each_peer_and_its_cause)
{
    static const struct {
        int how;
        bool cut, other_identity;
        unsigned warnings;
        const char *code, *cause;
    } rows[] = {
        {GIVE, true, false, 2, "catchup_stalled",
         "cannot connect: the connection attempt timed out"},
        {GIVE, false, true, 2, "catchup_stalled", "another disk answers at its address"},
        {SAY_NOTHING, false, false, 2, "catchup_stalled",
         "it is connected but does not answer requests"},
        {SAY_UNKNOWN, false, false, 1, "catchup_stalled", "it does not have this volume"},
        {SAY_TOO_OLD, false, false, 1, "resync_stalled", "it also needs a resync"},
    };
    for (unsigned i = 0; i < ARRAY_LEN(rows); i++) {
        unsigned warnings = 0;
        struct rr *rr = behind(400 + i);
        struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
        log_set_sink(count_peer_warnings, &warnings);
        source.how = rows[i].how;
        source.wrong_asks = UINT32_MAX;
        rr->source_identity[1].b[5] ^= rows[i].other_identity;
        rr_source(rr, 1, serve);
        if (rows[i].cut)
            sim_cut_one_way(rr->world, "r1", "others");
        rr_beat(p, 3, BEHIND);
        rr_run(rr, 5 * NS_PER_S);
        assert_true(rows[i].cut ||
                    !status_has(rr, "_stalled")); /* a peer that restarts is no problem */
        rr_run(rr, 100 * NS_PER_S);
        log_set_sink(NULL, NULL);
        assert_int_equal(warnings, rows[i].warnings);
        if (rows[i].cut)
            sim_heal(rr->world, "r1", "others");
        json_t *status = replica_status_of(rr->replica, 0);
        json_t *problem = json_array_get(
            json_object_get(json_array_get(json_object_get(status, "groups"), 0), "problems"), 0);
        assert_non_null(problem);
        assert_string_equal(json_string_value(json_object_get(problem, "code")), rows[i].code);
        const char *message = json_string_value(json_object_get(problem, "message"));
        if (!strstr(message, rows[i].cause) || !strstr(message, rr->disk[1].address) ||
            !strstr(message, rr->disk[2].address))
            fail_msg("row %u: %s", i, message);
        json_decref(status);

        rr->source_identity[1].b[5] ^= rows[i].other_identity;
        source.wrong_asks = 0;
        rr_applied(rr, BEHIND);
        rr_run(rr, 30 * NS_PER_S);
        assert_false(status_has(rr, "_stalled"));
        rr_free(rr);
    }
}

TEST(a_shutdown_during_catchup_frees_everything)
{
    for (unsigned ms = 0; ms < 40; ms += 3) { /* in the middle of whatever it does */
        struct rr *rr = behind(200 + ms);
        source.how = SAY_NOTHING;
        source.wrong_asks = ms % 2 ? UINT32_MAX : 1;
        rr_source(rr, 1, serve);
        rr_source(rr, 2, serve);
        tell_target(rr);
        rr_run(rr, ms * NS_PER_MS);
        rr_free(rr); /* stops it in order, and asserts that nothing is left */
    }
}

/* ---- giving ---- */

static bool is_in_place(void *user)
{
    struct rr *rr = user;
    struct store_stats st;
    store_get_stats(rr->replica->store, &st);
    return st.overlay_bytes == 0 && !st.checkpointing;
}

/* Everything is written back: nothing is in memory only. */
static void write_back(struct rr *rr)
{
    store_checkpoint(rr->replica->store);
    sim_wake(rr->sim);
    assert_true(sim_run_until(rr->world, is_in_place, rr, 60 * NS_PER_S));
}

static struct rr *with_log(uint64_t seed, struct rr_probe **ret_proposer)
{
    struct rr *rr = behind(seed);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_open(p, 3, (struct log_pos){0});
    for (uint64_t slot = 1; slot <= BEHIND; slot++)
        rr_accept(p, 3, served(rr, slot), slot - 1);
    rr_beat(p, 3, BEHIND - 5);
    rr_applied(rr, BEHIND - 5);
    *ret_proposer = p;
    return rr;
}

static void say_catchup(struct rr_probe *p, uint64_t cookie, struct log_pos from,
                        uint64_t max_bytes)
{
    rr_say(p, (struct msg){.type = MSG_CATCHUP,
                           .cookie = cookie,
                           .u.catchup = {.from = from, .max_bytes = max_bytes}});
}

static void check_end(struct rr_probe *p, uint64_t cookie, enum catchup_status status,
                      uint64_t through)
{
    struct rr_got *g = rr_take(p, MSG_CATCHUP_END);
    assert_int_equal(g->m.cookie, cookie);
    assert_int_equal(g->m.u.catchup_end.status, status);
    if (status != CATCHUP_UNMATCHED)
        assert_int_equal(g->m.u.catchup_end.through.slot, through);
}

TEST(a_source_sends_only_committed_entries)
{
    struct rr_probe *unused;
    struct rr *rr = with_log(6, &unused);
    struct rr_probe *p = rr_greet(rr, ROLE_REPLICA);
    say_catchup(p, 1, (struct log_pos){0}, 1 << 20);
    for (uint64_t slot = 1; slot <= BEHIND - 6;
         slot++) { /* the watermark of the last Accept is one short of the Beat's */
        struct rr_got *g = rr_take(p, MSG_CATCHUP_ENTRY);
        assert_int_equal(g->entry->slot, slot);
        assert_int_equal(entry_block_data(g->entry, 1)[0], fill_of(slot));
    }
    uint64_t commit = rr_group(rr)->acceptor.commit;
    check_end(p, 1, CATCHUP_OK, commit);
    say_catchup(p, 2, (struct log_pos){.slot = commit, .e = rr_ballot(3)}, 1 << 20);
    check_end(p, 2, CATCHUP_OK, commit); /* nothing more */
    say_catchup(p, 3, (struct log_pos){.slot = 5, .e = rr_ballot(2)}, 1 << 20);
    check_end(p, 3, CATCHUP_UNMATCHED, 0); /* another entry stands there */
    say_catchup(p, 4, (struct log_pos){.slot = commit + 1, .e = rr_ballot(3)}, 1 << 20);
    check_end(p, 4, CATCHUP_UNMATCHED, 0); /* not known to be chosen */
    say_catchup(p, 5, (struct log_pos){.slot = 5, .e = rr_ballot(3)}, 1);
    check_end(p, 5, CATCHUP_OK, 6); /* one at least, however little is wanted */
    rr_free(rr);
}

static bool is_trimmed(void *user)
{
    return rr_group(user)->acceptor.log.base.slot > 3;
}

TEST(a_source_reports_that_its_log_does_not_reach_back)
{
    struct rr_probe *p;
    struct rr *rr = with_log(7, &p);
    for (uint64_t slot = BEHIND + 1; !is_trimmed(rr); slot++) { /* until the WAL has wrapped */
        assert_true(slot < 4000);
        rr_accept(p, 3, rr_entry(rr, slot, 3, slot % 1000, 64, 1), slot - 1);
        if (slot % 8 == 0)
            rr_run(rr, 200 * NS_PER_MS);
    }
    struct rr_probe *q = rr_greet(rr, ROLE_REPLICA);
    say_catchup(q, 1, (struct log_pos){.slot = 3, .e = rr_ballot(3)}, 1 << 20);
    struct log_pos base = rr_group(rr)->acceptor.log.base;
    check_end(q, 1, CATCHUP_TOO_OLD, base.slot);
    say_catchup(q, 2, base, 1);
    check_end(q, 2, CATCHUP_OK, base.slot + 1);
    rr_free(rr);
}

/*
 * One value in the log rots after its write is in place. Peers cannot catch up from this log, and
 * are told that they need a resync.
 */
TEST(a_corrupt_entry_ends_the_transfer)
{
    struct rr_probe *unused;
    struct rr *rr = with_log(12, &unused);
    write_back(rr);
    rr_rot_log(rr, fill_of(10));
    struct rr_probe *p = rr_greet(rr, ROLE_REPLICA);
    say_catchup(p, 1, (struct log_pos){0}, 1 << 20);
    check_end(p, 1, CATCHUP_OK, 9);
    say_catchup(p, 2, (struct log_pos){.slot = 9, .e = rr_ballot(3)}, 1 << 20);
    check_end(p, 2, CATCHUP_TOO_OLD, 10);
    say_catchup(p, 3, (struct log_pos){.slot = 10, .e = rr_ballot(3)},
                1 << 20); /* who holds it needs it not */
    check_end(p, 3, CATCHUP_OK, rr_group(rr)->acceptor.commit);
    rr_free(rr);
}

/* A request that comes while one is being answered is dropped: its sender's timer asks again. And a
 * requester that is gone costs nothing. */
/* Its log is full of entries of which only the others know that they are chosen: that makes the
 * room that it waits for. */
TEST(catchup_commits_a_log_that_is_full_of_chosen_entries)
{
    struct rr *rr = rr_new(19);
    memset(&source, 0, sizeof source);
    source.per_piece = 3;
    source.blocks = 15;
    rr->wal_bytes = 2u << 20;
    rr_start_ok(rr);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create(rr, p);
    rr_prepare(p, 3, 0);
    rr_open(p, 3, (struct log_pos){0});
    for (uint64_t slot = 1; slot <= BEHIND; slot++)
        rr_accept(p, 3, served(rr, slot), 0);
    rr_run(rr, NS_PER_S);
    rr_crash(rr, SIM_POWER);
    rr_start_ok(rr);
    assert_int_equal(rr_group(rr)->acceptor.commit, 0);
    assert_true(paxos_log_last(&rr_group(rr)->acceptor.log).slot > 0);
    assert_false(store_has_room(rr->replica->store));
    rr_source(rr, 1, serve);
    rr_source(rr, 2, serve);
    tell_target(rr);
    rr_applied(rr, BEHIND);
    rr_free(rr);
}

/* All volumes of a replica that returns ask at once, over one connection: none is left without an
 * answer. */
TEST(a_connection_carries_one_piece_at_a_time)
{
    struct rr_probe *unused;
    struct rr *rr = with_log(8, &unused);
    struct rr_probe *tool = rr_greet(rr, ROLE_TOOL);
    tool->group = RR_GROUP + 1;
    rr_create(rr, tool);
    write_back(rr);
    rr_crash(rr, SIM_POWER); /* what was in memory is on disk only: giving takes reads */
    rr_start_ok(rr);
    assert_int_equal(rr_group(rr)->acceptor.log.base.slot, 0);
    struct rr_probe *p = rr_greet(rr, ROLE_REPLICA);
    say_catchup(p, 1, (struct log_pos){0}, 1 << 20);
    say_catchup(p, 2, (struct log_pos){0}, 1 << 20); /* abandoned before it began */
    p->group = RR_GROUP + 1;
    say_catchup(p, 3, (struct log_pos){0}, 1 << 20);
    p->group = RR_GROUP;
    say_catchup(p, 4, (struct log_pos){0}, 1 << 20);
    uint64_t commit = rr_group(rr)->acceptor.commit;
    check_end(p, 1, CATCHUP_OK, commit);
    check_end(p, 4, CATCHUP_OK, commit);
    check_end(p, 3, CATCHUP_OK, 0);
    for (unsigned i = 0; i < 10; i++) {
        struct rr_probe *gone = rr_greet(rr, ROLE_REPLICA);
        say_catchup(gone, 1, (struct log_pos){0}, 1 << 20);
        rr_run(rr, i * NS_PER_MS / 5);
        wire_peer_close(&gone->peer);
    }
    rr_run(rr, NS_PER_S);
    rr_free(rr);
}

/* ---- repair ---- */

/* Block 40's data rots on disk, all of it. */
static struct rr *rotten(uint64_t seed, uint8_t *ret_fill)
{
    struct rr_probe *p;
    struct rr *rr = with_log(seed, &p);
    *ret_fill = fill_of(10);
    rr_beat(p, 3, BEHIND);
    rr_applied(rr, BEHIND);
    write_back(rr);
    rr_rot(rr, *ret_fill);
    return rr;
}

/* Blocks 40 and 41 as a peer gets them: both good, or both damaged. */
static bool is_damaged(struct rr *rr, uint8_t *ret_first)
{
    struct rr_probe *p = rr_greet(rr, ROLE_REPLICA);
    rr_ask_blocks(p, 0, 40, 2, (struct log_pos){.slot = BEHIND, .e = rr_ballot(3)});
    struct rr_got *g = rr_take(p, MSG_BLOCKS_REPLY);
    assert_int_equal(g->m.u.blocks_reply.status, SOURCE_OK);
    assert_true(g->bad[0] == 0 || g->bad[0] == 3);
    if (g->bad[0] == 0)
        *ret_first = g->data_len ? g->data[0] : 0;
    wire_peer_close(&p->peer);
    return g->bad[0] != 0;
}

static bool no_repairs(void *user)
{
    return ((struct rr *)user)->replica->repairs->n == 0;
}

static void check_repaired(struct rr *rr, uint8_t fill)
{
    uint8_t got = 0;
    rr_run(rr, NS_PER_MS);
    if (!sim_run_until(rr->world, no_repairs, rr, 30 * NS_PER_S))
        fail_msg("%u repairs are still open", rr->replica->repairs->n);
    assert_false(is_damaged(rr, &got));
    assert_int_equal(got, fill);
}

/* Damage is answered by BAD, never by bytes, and healed from a peer; a peer that can't help is not
 * the last word. */
TEST(damaged_blocks_come_back_from_a_peer)
{
    static const int blocks_replies[] = {BLOCKS_GOOD, BLOCKS_OLD,         BLOCKS_BEHIND,
                                         BLOCKS_BAD,  BLOCKS_OTHER_RANGE, BLOCKS_NACK};
    for (unsigned i = 0; i < ARRAY_LEN(blocks_replies); i++) {
        uint8_t fill, got;
        struct rr *rr = rotten(300 + i, &fill);
        source.blocks_reply = blocks_replies[i];
        source.wrong_blocks = blocks_replies[i] == BLOCKS_GOOD ? 0 : 3;
        source.fill = fill;
        rr_source(rr, 1, serve);
        rr_source(rr, 2, serve);
        assert_true(is_damaged(rr, &got));
        check_repaired(rr, fill);
        assert_int_equal(rr->replica->stats.repaired, 2);
        assert_true(source.blocks_asked > source.wrong_blocks);
        write_back(rr);
        rr_crash(rr, SIM_POWER); /* and they stay */
        rr_start_ok(rr);
        assert_false(is_damaged(rr, &got));
        assert_int_equal(got, fill);
        rr_free(rr);
    }
}

TEST(a_stalled_repair_names_each_peer_and_its_cause)
{
    uint8_t fill, got;
    struct rr *rr = rotten(410, &fill);
    source.blocks_reply = BLOCKS_BEHIND;
    source.wrong_blocks = UINT32_MAX;
    source.fill = fill;
    rr_source(rr, 1, serve);
    rr_run(rr, 20 * NS_PER_S);
    assert_true(is_damaged(rr, &got));
    rr_run(rr, 5 * NS_PER_S);
    assert_false(status_has(rr, "repair_stalled"));
    rr_run(rr, 10 * NS_PER_S);
    assert_true(status_has(rr, "repair_stalled"));
    assert_names_peer(rr, 1, "it is also behind");
    assert_names_peer(rr, 2, "cannot connect: Connection refused");
    source.wrong_blocks = 0;
    check_repaired(rr, fill);
    assert_false(status_has(rr, "repair_stalled"));
    rr_free(rr);
}

/* Whether it died or hangs: what it was asked is asked elsewhere. */
TEST(a_peer_that_goes_silent_is_not_waited_for)
{
    for (unsigned dies = 0; dies < 2; dies++) {
        uint8_t fill, got;
        struct rr *rr = rotten(9, &fill);
        source.blocks_reply = BLOCKS_NONE;
        source.wrong_blocks = 1;
        source.fill = fill;
        rr_source(rr, 1, serve);
        assert_true(is_damaged(rr, &got));
        rr_run(rr, 2 * NS_PER_S);
        assert_int_equal(source.blocks_asked, 1);
        if (dies)
            wire_peer_close(&rr->last_source->peer);
        else
            rr_source(rr, 2, serve);
        check_repaired(rr, fill);
        rr_free(rr);
    }
}

/*
 * The front end died while this replica lagged, so the remaining entries never arrive on a stream.
 * The replica fetches the entries that it needs in order to use the peers' blocks.
 */
TEST(blocks_from_a_later_slot_start_a_catch_up)
{
    struct rr *rr = behind(13);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    struct log_pos last = {.slot = BEHIND - 5, .e = rr_ballot(3)};
    rr_open(p, 3, (struct log_pos){0});
    for (uint64_t slot = 1; slot <= last.slot; slot++)
        rr_accept(p, 3, served(rr, slot), slot - 1);
    rr_beat(p, 3, last.slot);
    rr_applied(rr, last.slot);
    write_back(rr);
    wire_peer_close(&p->peer);
    rr_rot(rr, fill_of(10));
    source.blocks_reply = BLOCKS_AHEAD;
    source.wrong_blocks = UINT32_MAX;
    source.fill = fill_of(10);
    rr_source(rr, 1, serve);
    rr_source(rr, 2, serve);
    struct rr_probe *q = rr_greet(rr, ROLE_REPLICA);
    rr_ask_blocks(q, 0, 40, 2, last);
    assert_int_equal(rr_take(q, MSG_BLOCKS_REPLY)->bad[0], 3);
    check_repaired(rr, source.fill);
    rr_free(rr);
}

TEST(an_overwrite_ends_a_repair)
{
    uint8_t fill, got;
    struct rr *rr = rotten(10, &fill);
    assert_true(is_damaged(rr, &got));
    rr_run(rr, NS_PER_S);
    assert_int_equal(rr->replica->repairs->n, 1); /* nobody listens */
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_open(p, 3, (struct log_pos){.slot = BEHIND, .e = rr_ballot(3)});
    rr_accept(p, 3, rr_entry(rr, BEHIND + 1, 3, 40, 2, 0x77), BEHIND);
    rr_beat(p, 3, BEHIND + 1);
    rr_applied(rr, BEHIND + 1);
    assert_false(is_damaged(rr, &got));
    assert_int_equal(got, 0x77);
    /* The peer's blocks are older than the write, so they must not undo it. */
    source.fill = fill;
    rr_source(rr, 1, serve);
    rr_source(rr, 2, serve);
    check_repaired(rr, 0x77);
    assert_true(source.blocks_asked > 0);
    rr_free(rr);
}

static void serve_one_group(struct rr_probe *p, const struct msg *m)
{
    if (m->group == RR_GROUP)
        serve(p, m);
}

/* However much is damaged of a volume that nobody can help: others are repaired meanwhile. */
TEST(one_volume_does_not_take_all_repairs)
{
    uint8_t fill, got;
    struct rr *rr = rotten(14, &fill);
    struct rr_probe *tool = rr_greet(rr, ROLE_TOOL);
    tool->group = RR_GROUP + 1;
    rr_create(rr, tool);
    for (uint64_t block = 0; block < RR_BLOCKS; block += 2)
        repair_wanted(replica_find_group(rr->replica, tool->group), 0, block, 1);
    unsigned others = rr->replica->repairs->n;
    assert_in_range(others, 256, RR_BLOCKS / 2 - 1);
    source.fill = fill;
    rr_source(rr, 1, serve_one_group);
    rr_source(rr, 2, serve_one_group);
    assert_true(is_damaged(rr, &got));
    rr_run(rr, 2 * NS_PER_S);
    assert_false(is_damaged(rr, &got));
    assert_int_equal(got, fill);
    assert_int_equal(rr->replica->repairs->n, others);
    rr_free(rr);
}

/* ---- committed logs that contradict each other ---- */

/* The replica commits slots 1 to 3 under round 1. */
static struct rr_probe *commit_own_log(struct rr *rr)
{
    rr_start_ok(rr);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create(rr, p);
    rr_prepare(p, 1, 0);
    rr_open(p, 1, (struct log_pos){0});
    for (uint64_t slot = 1; slot <= 3; slot++)
        rr_accept(p, 1, rr_entry(rr, slot, 1, slot, 1, 0x11), slot);
    rr_applied(rr, 3);
    return p;
}

/* A source that has committed an entry of round 3 at slot 2. */
static void serve_other_log(struct rr_probe *p, const struct msg *m)
{
    if (m->type == MSG_HISTORY) {
        struct log_history log = {.n = 1, .run = {{.e = rr_ballot(3), .first = 2, .last = 2}}};
        wire_peer_send(
            &p->peer, &(struct msg){.type = MSG_HISTORY, .group = m->group, .u.history.log = &log});
        return;
    }
    assert_int_equal(m->type, MSG_CATCHUP);
    struct msg e = {.type = MSG_CATCHUP_END, .cookie = m->cookie, .group = m->group};
    e.u.catchup_end.status = CATCHUP_TOO_OLD;
    e.u.catchup_end.through = e.u.catchup_end.commit =
        (struct log_pos){.slot = 2, .e = rr_ballot(3)};
    wire_peer_send(&p->peer, &e);
}

TEST(a_replica_that_both_peers_contradict_stops_voting)
{
    struct rr *rr = rr_new(1);
    commit_own_log(rr);
    rr_stop(rr);
    rr_source(rr, 1, serve_other_log);
    rr_source(rr, 2, serve_other_log);
    rr_start_ok(rr);
    rr_run(rr, 2 * CATCHUP_DECIDE_NS);
    assert_true(divergence_is_outvoted(rr_group(rr)));
    assert_false(rr_group(rr)->acceptor.needs_resync);
    rr_crash(rr, SIM_POWER);
    rr_start_ok(rr);
    assert_true(status_has(rr, "log_diverged") && status_has(rr, "\"diverged\""));
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_say(p, (struct msg){.type = MSG_PREPARE, .ballot = rr_ballot(9)});
    rr_take(p, MSG_NACK);
    assert_int_equal(rr_group(rr)->acceptor.promised.round, 1);
    rr_free(rr);
}

TEST(one_contradicting_peer_is_reported_and_outvotes_no_replica)
{
    struct rr *rr = rr_new(1);
    commit_own_log(rr);
    rr_stop(rr);
    rr_source(rr, 1, serve_other_log);
    rr_start_ok(rr);
    rr_run(rr, 2 * CATCHUP_DECIDE_NS);
    assert_true(status_has(rr, "log_diverged") && status_has(rr, "\"diverged\""));
    assert_false(rr_group(rr)->acceptor.needs_resync);
    rr_prepare(rr_greet(rr, ROLE_FRONTEND), 9, 0);
    assert_int_equal(rr_group(rr)->acceptor.promised.round, 9);
    rr_free(rr);
}

TEST(a_contradicting_front_end_is_reported_without_peers)
{
    struct rr *rr = rr_new(1);
    struct rr_probe *p = commit_own_log(rr);
    rr_prepare(p, 3, 0);
    rr_say(p, (struct msg){
                  .type = MSG_BEAT,
                  .ballot = rr_ballot(3),
                  .u.beat = {.lease_ns = 10 * NS_PER_S, .commit = {.slot = 2, .e = rr_ballot(3)}}});
    rr_run(rr, 2 * NS_PER_S);
    assert_true(status_has(rr, "log_diverged") && status_has(rr, "\"diverged\""));
    assert_false(divergence_is_outvoted(rr_group(rr)));
    rr_free(rr);
}

/* ---- idle groups ---- */

static unsigned histories[RR_REPLICAS];

static void answer_history(struct rr_probe *p, const struct msg *m)
{
    if (m->type != MSG_HISTORY)
        return;
    histories[p->index]++;
    wire_peer_send(&p->peer, m);
}

TEST(histories_are_compared_once_for_each_change)
{
    struct rr_probe *p;
    struct rr *rr = with_log(90, &p);
    const struct timer *timer = &rr_group(rr)->divergence.timer;
    rr_source(rr, 1, answer_history);
    rr_run(rr, 60 * NS_PER_S);
    assert_true(histories[1] == 1 && timer->heap_index != 0); /* It waits for the other peer. */
    rr_source(rr, 2, answer_history);
    rr_run(rr, 60 * NS_PER_S);
    assert_true(histories[1] == 1 && histories[2] == 1 && timer->heap_index == 0);
    rr_beat(p, 3, BEHIND);
    rr_run(rr, 60 * NS_PER_S);
    assert_true(histories[1] == 2 && histories[2] == 2 && timer->heap_index == 0);
    rr_stop(rr);
    rr_start_ok(rr);
    rr_run(rr, 60 * NS_PER_S);
    assert_true(histories[1] == 3 && histories[2] == 3);
    rr_free(rr);
}

/* Ballots never fall along a log, so no peer can supply a later slot of an earlier ballot. */
TEST(a_target_in_a_diverged_log_is_given_up)
{
    struct rr *rr = behind(1);
    tell_target(rr);
    rr_run(rr, NS_PER_S);
    assert_int_equal(behind_state(rr_group(rr))->target.slot, BEHIND);

    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_run(rr, 10 * NS_PER_S);
    rr_prepare(p, 4, 0);
    rr_open(p, 4, (struct log_pos){0});
    rr_accept(p, 4, rr_entry(rr, 1, 4, 0, 1, 1), 0);
    rr_take(p, MSG_ACCEPTED);
    rr_beat(p, 4, 1);
    rr_run(rr, 10 * NS_PER_S);
    assert_true(behind_state(rr_group(rr))->target.slot <= 1);
    rr_free(rr);
}
