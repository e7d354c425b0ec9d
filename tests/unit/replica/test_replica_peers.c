/* SPDX-License-Identifier: Apache-2.0 */
/* Both ends of a catch-up, with outdated memberships and diverged logs. The peers are scripted. */
#include "replica/resync/behind.h"
#include "tests/lib/replica/resync_sources.h"

#define BEHIND KNOWN /* The slots that the peers have. */

static struct rr *fresh(uint64_t seed)
{
    model = (struct resync_sources){.pos = BEHIND};
    return rr_begin(seed);
}

/* The peer's log does not reach back, and it is no source for a resync either. */
static void serve_too_old(struct rr_probe *p, const struct msg *m)
{
    struct msg reply = {.type = MSG_CATCHUP_END, .cookie = m->cookie, .group = m->group};
    if (m->type == MSG_REGIONS) {
        reply.type = MSG_REGIONS_REPLY;
        reply.u.regions_reply.status = SOURCE_INCOMPLETE;
    } else {
        reply.u.catchup_end.status = CATCHUP_TOO_OLD;
        reply.u.catchup_end.commit = pos_of(BEHIND);
    }
    if (m->type != MSG_HISTORY)
        wire_peer_send(&p->peer, &reply);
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

/* A replica that had the mark "needs resync" first has to remove it durably. */
static void check_complete(struct rr *rr)
{
    rr_run(rr, 3 * NS_PER_S);
    assert_false(rr_status_has(rr, "\"needs resync\""));
    assert_false(rr_group(rr)->acceptor.needs_resync);
    assert_int_equal(behind_state(rr_group(rr))->phase, RESYNC_NONE);
}

/* ---- catching up ---- */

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
    assert_int_equal(model.log_requests, 1);
    assert_int_equal(behind_state(rr_group(rr))->catchup, CATCHUP_RUNNING);
    rr_free(rr);
}

static void serve_no_more(struct rr_probe *p, const struct msg *m)
{
    if (m->type != MSG_CATCHUP) {
        serve_too_old(p, m);
        return;
    }
    struct msg e = {.type = MSG_CATCHUP_END, .cookie = m->cookie, .group = m->group};
    e.u.catchup_end.through = e.u.catchup_end.commit = m->u.catchup.from;
    wire_peer_send(&p->peer, &e);
}

/* One peer is ahead, but its log does not reach back. Once it is gone, the other two replicas are a
 * majority that lacks nothing, so this replica must count as complete. */
TEST(catchup_does_not_wait_for_a_lost_peer)
{
    for (unsigned late = 0; late < 2; late++) {
        struct rr *rr = behind(6);
        rr_source(rr, 1, serve_too_old);
        rr_source(rr, 2, serve_no_more);
        tell_target(rr);
        rr_run(rr, (late ? 12 : 3) * NS_PER_S);
        assert_int_equal(rr_status_has(rr, "\"needs resync\""), late);
        rr->serve[1] = NULL; /* it hangs */
        for (unsigned i = 0; i < 20; i++) {
            rr_run(rr, NS_PER_S);
            assert_true(late || !rr_status_has(rr, "\"needs resync\""));
        }
        check_complete(rr);
        rr_free(rr);
    }
}

/* The replica's third voter is a lost disk. It does not know that the third source has replaced it.
 */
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

/* The only voter that the replica knows has no entries, and then disappears. */
TEST(catchup_asks_other_members_when_the_voters_are_gone)
{
    struct rr *rr = behind_with_an_old_membership(6);
    rr_source(rr, 1, serve_no_more);
    tell_target(rr);
    rr_run(rr, 2 * NS_PER_S);
    assert_int_equal(store_applied(rr->replica->store, RR_GROUP), 0);
    wire_peer_close(&rr->last_source->peer);
    listener_close(rr->source[1]);
    rr->source[1] = NULL;
    rr_source(rr, 2, serve); /* this one does not vote, as far as it knows */
    rr_applied(rr, BEHIND);
    check_complete(rr);
    assert_false(rr_group(rr)->contacts.asks_all);
    assert_int_equal(behind_state(rr_group(rr))->catchup, CATCHUP_IDLE);
    rr_free(rr);
}

/* The current voters may need this member's vote, so it searches for them until it succeeds. */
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
    rr_source(rr, 1, serve_too_old);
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

TEST(a_shutdown_during_catchup_frees_everything)
{
    for (unsigned ms = 0; ms < 40; ms += 3) { /* in the middle of whatever it does */
        struct rr *rr = behind(200 + ms);
        rr_source(rr, 1, NULL);
        rr_source(rr, 2, ms % 2 ? NULL : serve);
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
        rr_accept(p, 3, entry_of(rr, slot), slot - 1);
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
        assert_int_equal(entry_block_data(g->entry, 1)[0], fill_at(slot * 100, slot));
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
    rr_rot_log(rr, fill_at(10 * 100, 10));
    struct rr_probe *p = rr_greet(rr, ROLE_REPLICA);
    say_catchup(p, 1, (struct log_pos){0}, 1 << 20);
    check_end(p, 1, CATCHUP_OK, 9);
    say_catchup(p, 2, (struct log_pos){.slot = 9, .e = rr_ballot(3)}, 1 << 20);
    check_end(p, 2, CATCHUP_TOO_OLD, 10);
    say_catchup(p, 3, (struct log_pos){.slot = 10, .e = rr_ballot(3)},
                1 << 20); /* A peer that has the entry can go on. */
    check_end(p, 3, CATCHUP_OK, rr_group(rr)->acceptor.commit);
    rr_free(rr);
}

/* Only the peers know that the entries in the full log are chosen. Their commit makes room. */
TEST(catchup_commits_a_log_that_is_full_of_chosen_entries)
{
    struct rr *rr = rr_new(19);
    model = (struct resync_sources){.pos = BEHIND};
    for (uint64_t slot = 1; slot <= BEHIND; slot++)
        model.script[slot] = (struct change){.block = slot * 30, .nblocks = 15};
    rr->wal_bytes = 2u << 20;
    rr_start_ok(rr);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create_stream(p, 3, 0);
    for (uint64_t slot = 1; slot <= BEHIND; slot++)
        rr_accept(p, 3, entry_of(rr, slot), 0);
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

/* ---- committed logs that contradict each other ---- */

/* The replica commits slots 1 to 3 under counter 1. */
static struct rr_probe *commit_own_log(struct rr *rr)
{
    rr_start_ok(rr);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create_stream(p, 1, 0);
    for (uint64_t slot = 1; slot <= 3; slot++)
        rr_accept(p, 1, rr_entry(rr, slot, 1, slot, 1, 0x11), slot);
    rr_applied(rr, 3);
    return p;
}

/* A source that has committed an entry of counter 3 at slot 2. */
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
    assert_true(rr_status_has(rr, "log_diverged") && rr_status_has(rr, "\"diverged\""));
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_say(p, (struct msg){.type = MSG_PREPARE, .ballot = rr_ballot(9)});
    rr_take(p, MSG_NACK);
    assert_int_equal(rr_group(rr)->acceptor.promised.counter, 1);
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
    assert_true(rr_status_has(rr, "log_diverged") && rr_status_has(rr, "\"diverged\""));
    assert_false(rr_group(rr)->acceptor.needs_resync);
    rr_prepare(rr_greet(rr, ROLE_FRONTEND), 9, 0);
    assert_int_equal(rr_group(rr)->acceptor.promised.counter, 9);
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
    assert_true(rr_status_has(rr, "log_diverged") && rr_status_has(rr, "\"diverged\""));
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

/* The pass is repeated by itself and remembered, and a stop in its middle frees everything. */
TEST(the_scrub_runs_in_the_background)
{
    struct rr_probe *p;
    struct store_scrub_place place;
    struct rr *rr = with_log(9, &p);
    rr->scrub_bytes_per_s = 1u << 20;
    rr->scrub_interval_ns = NS_PER_S;
    rr_source(rr, 1, NULL);
    for (unsigned i = 0; i < 12; i++) {
        rr_stop(rr);
        rr_start_ok(rr);
        rr_run(rr, i == 0 ? 60 * NS_PER_S : NS_PER_S + i * 37 * NS_PER_MS / 10);
        store_scrub_place(rr->replica->store, RR_GROUP, &place);
        assert_true(place.passes >= 3);
    }
    p = rr_greet(rr, ROLE_TOOL);
    rr_say(p, (struct msg){.type = MSG_SCRUB, .group = 99});
    assert_int_equal(rr_take(p, MSG_DONE)->m.u.done.error, ENOENT);
    rr_say(p, (struct msg){.type = MSG_SCRUB});
    assert_int_equal(rr_take(p, MSG_DONE)->m.u.done.error, 0);
    rr_run(rr, 10 * NS_PER_S);
    rr_free(rr);
}
