/* SPDX-License-Identifier: Apache-2.0 */
/* The life of a member: its identity, learners, quarantine and recovery. */
#include "tests/lib/replica/replica_harness.h"

/* Returns a replica whose member has applied one write. */
static struct rr *begin(uint64_t seed)
{
    struct rr *rr = rr_begin(seed);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    struct membership m = rr_founders(rr);
    m.label = (struct label){.name = "vol0", .token = 7, .n_replicas = 3};
    rr_create_with(p, &m);
    rr_prepare(p, 3, 0);
    rr_open(p, 3, (struct log_pos){0});
    rr_accept(p, 3, rr_entry(rr, 1, 3, 0, 1, 0xab), 1);
    rr_applied(rr, 1);
    return rr;
}

/* An even `life` cuts the power, so that the WAL counts. An odd one writes a checkpoint. */
static void restart(struct rr *rr, unsigned life)
{
    if (life % 2)
        rr_stop(rr);
    else
        rr_crash(rr, SIM_POWER);
    rr_start_ok(rr);
}

static int command(struct rr *rr, enum member_verb verb)
{
    struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
    rr_command(p, verb);
    return rr_take(p, MSG_DONE)->m.u.done.error;
}

static int create(struct rr *rr, enum node_role role)
{
    struct rr_probe *p = rr_greet(rr, role);
    struct membership m = rr_founders(rr);
    rr_say(p, (struct msg){.type = MSG_CREATE, .u.create = {RR_BLOCKS, &m}});
    return rr_take(p, MSG_CREATED)->m.u.created.error;
}

static int recover(struct rr *rr, enum node_role role, uint32_t recoveries)
{
    struct rr_probe *p = rr_greet(rr, role);
    rr_say(p, (struct msg){.type = MSG_RECOVER,
                           .target = rr->disk[0].identity,
                           .ballot = rr_ballot(1),
                           .u.recover.recoveries = recoveries});
    return rr_take(p, MSG_DONE)->m.u.done.error;
}

static void expect_unknown(struct rr *rr, struct uuid member)
{
    static const uint16_t types[] = {MSG_QUERY, MSG_PREPARE, MSG_REGIONS, MSG_DIGESTS};
    for (unsigned i = 0; i < ARRAY_LEN(types); i++) {
        struct rr_probe *p = rr_greet(rr, types[i] < MSG_CATCHUP ? ROLE_FRONTEND : ROLE_REPLICA);
        struct msg m;
        memset(&m, 0, sizeof m);
        m.type = types[i];
        m.target = member;
        rr_say(p, m);
        assert_true(rr_take(p, MSG_NACK)->m.u.holder.unknown);
    }
}

TEST(another_member_of_the_same_disk_is_unknown)
{
    struct rr *rr = begin(1);
    struct uuid own = rr->member[0];
    rr->member[0].b[15]++;
    for (unsigned life = 0; life < 3; life++) {
        expect_unknown(rr, rr->member[0]);
        expect_unknown(rr, rr->disk[0].identity);
        assert_int_equal(create(rr, ROLE_MANAGER), EEXIST);
        assert_int_equal(command(rr, MEMBER_DROP), 0);
        assert_int_equal(command(rr, MEMBER_QUARANTINE), 0);
        assert_non_null(rr_group(rr));
        assert_true(uuid_equal(&rr_group(rr)->acceptor.identity, &own));
        assert_string_equal(rr_group(rr)->label, "volume vol0");
        restart(rr, life);
    }
    rr_free(rr);
}

static void expect_refused(struct rr *rr, enum node_role role, struct msg m)
{
    struct rr_probe *p = rr_greet(rr, role);
    rr_say(p, m);
    rr_refused(p, "a replica does not accept");
}

TEST(each_request_needs_its_role)
{
    struct rr *rr = begin(2);
    struct membership m = rr_founders(rr);
    struct member_command drop = {.verb = MEMBER_DROP, .identity = rr->member[0]};
    for (enum node_role role = ROLE_FRONTEND; role <= ROLE_TOOL; role++) {
        if (role == ROLE_TOOL) /* It may only replace a lost group of a wide volume. */
            assert_int_equal(create(rr, role), EPERM);
        else
            expect_refused(rr, role, (struct msg){.type = MSG_CREATE, .u.create = {RR_BLOCKS, &m}});
        expect_refused(rr, role,
                       (struct msg){.type = MSG_MEMBER_COMMAND, .u.member_command = &drop});
    }
    expect_refused(rr, ROLE_MANAGER, (struct msg){.type = MSG_RECOVER, .ballot = rr_ballot(1)});
    expect_refused(
        rr, ROLE_FRONTEND,
        (struct msg){.type = MSG_INVENTORY, .u.inventory = &(struct inventory_request){0}});
    expect_refused(rr, ROLE_TOOL, (struct msg){.type = MSG_PREPARE, .ballot = rr_ballot(9)});
    assert_non_null(rr_group(rr));
    rr_free(rr);
}

TEST(a_member_with_an_uncommitted_write_is_not_unused)
{
    struct rr *rr = begin(3);
    assert_int_equal(command(rr, MEMBER_DROP_UNUSED), ENOTEMPTY);
    rr_drop(rr);
    assert_int_equal(create(rr, ROLE_MANAGER), 0);
    assert_int_equal(command(rr, MEMBER_DROP_UNUSED), 0);
    assert_null(rr_group(rr));
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create(rr, p);
    rr_open(p, 3, (struct log_pos){0});
    rr_accept(p, 3, rr_entry(rr, 1, 3, 0, 1, 1), 0);
    rr_take(p, MSG_ACCEPTED);
    for (unsigned life = 0; life < 3; life++) {
        assert_int_equal(command(rr, MEMBER_DROP_UNUSED), ENOTEMPTY);
        restart(rr, life);
    }
    rr_free(rr);
}

TEST(a_quarantine_lasts_until_the_drop)
{
    struct rr *rr = begin(4);
    assert_int_equal(command(rr, MEMBER_QUARANTINE), 0);
    for (unsigned life = 0; life < 3; life++) {
        restart(rr, life);
        expect_unknown(rr, rr->member[0]);
        assert_int_equal(create(rr, ROLE_MANAGER), EEXIST);
    }
    assert_int_equal(command(rr, MEMBER_QUARANTINE), 0);
    rr_drop(rr);
    rr_expect_nothing_left(rr);
    rr_free(rr);
}

static void expect_recovered(struct rr *rr, uint32_t recoveries)
{
    assert_non_null(rr_group(rr));
    const struct acceptor *a = &rr_group(rr)->acceptor;
    assert_true(acceptor_is_voter(a) && a->committed.n_voters == 1 && !a->retired);
    assert_int_equal(a->committed.label.recoveries, recoveries);
    assert_int_equal(a->committed.label.n_replicas, 3);
    assert_int_not_equal(a->committed.label.token, 7);
    assert_string_equal(a->committed.label.name, "vol0");
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_say(p, (struct msg){.type = MSG_READ,
                           .target = a->identity,
                           .ballot = rr_ballot(9),
                           .u.read = {.nblocks = 1, .watermark = 1}});
    assert_int_equal(rr_take(p, MSG_DATA)->data[0], 0xab);
}

TEST(a_recovery_voids_earlier_commands)
{
    struct rr *rr = begin(5);
    assert_int_equal(recover(rr, ROLE_TOOL, 0), EPERM);
    assert_int_equal(recover(rr, ROLE_TOOL, 4), 0);
    assert_int_equal(command(rr, MEMBER_DROP), ESTALE);
    assert_int_equal(command(rr, MEMBER_QUARANTINE), ESTALE);
    expect_recovered(rr, 4);
    rr_free(rr);
}

TEST(a_quarantined_member_is_revived_under_a_new_identity)
{
    for (unsigned variant = 0; variant < 3; variant++) {
        struct rr *rr = begin(6);
        assert_int_equal(command(rr, MEMBER_QUARANTINE), 0);
        if (variant > 0)
            restart(rr, variant);
        assert_int_equal(recover(rr, ROLE_TOOL, 1), 0);
        rr_run(rr, 100 * NS_PER_MS);
        for (unsigned life = 0; life < 3; life++) {
            expect_unknown(rr, rr->member[0]);
            assert_int_equal(command(rr, MEMBER_DROP), 0);
            expect_recovered(rr, 1);
            restart(rr, life);
        }
        rr_free(rr);
    }
}

/* ---- learners ---- */

static struct rr *begin_learner(uint64_t seed, struct membership *ret)
{
    struct rr *rr = rr_begin(seed);
    *ret = (struct membership){.slot = 50,
                               .n_voters = 1,
                               .voter = {rr->member[1]},
                               .n_learners = 1,
                               .learner = {rr->member[0]}};
    rr_create_with(rr_greet(rr, ROLE_MANAGER), ret);
    return rr;
}

TEST(a_learner_never_returns_to_an_older_membership)
{
    for (uint64_t commit = 0; commit <= 2; commit++) {
        struct membership m;
        struct rr *rr = begin_learner(7, &m);
        struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
        rr_open(p, 3, (struct log_pos){0});
        for (uint64_t slot = 1; slot <= 2; slot++) {
            struct entry *e =
                entry_new(sim_reactor_io(rr->others)->arena, ENTRY_MEMBER, 0, 0, NULL, 0);
            e->group = RR_GROUP;
            e->slot = slot;
            e->e = rr_ballot(3);
            e->u[0].membership =
                (struct membership){.slot = slot, .n_voters = 1, .voter = {rr->member[2]}};
            rr_accept(p, 3, e, commit);
            rr_take(p, MSG_ACCEPTED);
        }
        for (unsigned life = 0; life < 3; life++) {
            assert_int_equal(rr_group(rr)->acceptor.committed.slot, m.slot);
            assert_int_equal(store_durable_membership(rr->replica->store, RR_GROUP), m.slot);
            assert_false(rr_group(rr)->acceptor.has_uncommitted);
            restart(rr, life);
        }
        rr_free(rr);
    }
}

#define LOG_SLOTS 256u /* With a longer log, a new learner would resync. */
#define SLOT_BLOCKS 16u

static void serve_one_entry(struct rr_probe *p, const struct msg *m)
{
    if (m->type != MSG_CATCHUP)
        return;
    struct msg end = {
        .type = MSG_CATCHUP_END,
        .cookie = m->cookie,
        .u.catchup_end = {.through = m->u.catchup.from, .commit = {LOG_SLOTS, rr_ballot(3)}}};
    if (m->u.catchup.from.slot < LOG_SLOTS) {
        struct entry *e = rr_entry(p->rr, m->u.catchup.from.slot + 1, 3, 0, SLOT_BLOCKS, 1);
        rr_say(p, (struct msg){
                      .type = MSG_CATCHUP_ENTRY, .cookie = m->cookie, .u.catchup_entry.entry = e});
        end.u.catchup_end.through = (struct log_pos){e->slot, e->e};
        entry_unref(e);
    }
    rr_say(p, end);
}

static void set_ceiling(struct rr *rr, uint64_t bytes_per_s)
{
    struct cluster_settings s = book_settings(rr->book);
    s.version++;
    s.resync_ceiling_bytes_per_s = bytes_per_s;
    book_merge_settings(rr->book, &s);
}

TEST(the_catchup_of_a_learner_obeys_the_current_ceiling)
{
    struct membership m;
    struct rr *rr = begin_learner(8, &m);
    set_ceiling(rr, 4 * SLOT_BLOCKS * BLOCK_SIZE);
    rr_source(rr, 1, serve_one_entry);
    rr_run(rr, 10 * NS_PER_S);
    assert_in_range(rr_group(rr)->acceptor.commit, 25, 41);
    set_ceiling(rr, 0);
    rr_applied(rr, LOG_SLOTS);
    rr_run(rr, NS_PER_S);
    assert_false(rr_group(rr)->acceptor.needs_resync);
    rr_free(rr);
}

static unsigned n_listings;

static void serve_long_log(struct rr_probe *p, const struct msg *m)
{
    n_listings += m->type == MSG_REGIONS;
    if (m->type != MSG_CATCHUP)
        return;
    struct entry *e = rr_entry(p->rr, m->u.catchup.from.slot + 1, 3, 0, SLOT_BLOCKS, 1);
    rr_say(p, (struct msg){
                  .type = MSG_CATCHUP_ENTRY, .cookie = m->cookie, .u.catchup_entry.entry = e});
    rr_say(p, (struct msg){.type = MSG_CATCHUP_END,
                           .cookie = m->cookie,
                           .u.catchup_end = {.through = {e->slot, e->e},
                                             .commit = {LOG_SLOTS + 1, rr_ballot(3)}}});
    entry_unref(e);
}

TEST(a_new_learner_prefers_a_resync_to_a_long_log)
{
    struct membership m;
    struct rr *rr = begin_learner(8, &m);
    rr_source(rr, 1, serve_long_log);
    rr_run(rr, 10 * NS_PER_S);
    assert_int_equal(rr_group(rr)->acceptor.commit, 0);
    assert_true(n_listings > 0);
    rr_free(rr);
}

TEST(a_peer_is_reached_at_its_new_address)
{
    struct membership m;
    struct rr *rr = begin_learner(9, &m);
    strcpy(rr->disk[1].address, "r9:7000");
    rr_source(rr, 1, serve_one_entry);
    rr_run(rr, 10 * NS_PER_S);
    assert_int_equal(rr->n_source_connects, 0);
    book_publish(rr->book, &rr->disk[1]);
    rr_applied(rr, LOG_SLOTS);
    rr_free(rr);
}

TEST(a_timeout_closes_a_silent_connection)
{
    struct membership m;
    struct rr *rr = begin_learner(10, &m);
    rr_source(rr, 1, NULL);
    rr_run(rr, 3 * NS_PER_S);
    rr->last_source->serve = NULL;
    rr_source(rr, 1, serve_one_entry); /* Only new connections get answers. */
    rr_applied(rr, LOG_SLOTS);
    /* There are two data connections, and one for the search for a later membership. */
    assert_int_equal(rr->n_source_connects, 3);
    rr_free(rr);
}

/* The voter is the last of many disks, and the learner knows only a voter that is gone. */
TEST(the_search_for_the_voters_covers_a_large_cluster)
{
    struct membership m;
    struct rr *rr = begin_learner(11, &m);
    book_remove(rr->book, &rr->disk[1].identity);
    for (uint8_t i = 0; i < 50; i++) {
        rr->disk[2].identity.b[0] = rr->member[2].b[0] = rr->source_identity[2].b[0] = i;
        snprintf(rr->disk[2].address, sizeof rr->disk[2].address, "host%u:7000", i);
        book_publish(rr->book, &rr->disk[2]);
    }
    rr_source(rr, 2, serve_one_entry);
    rr_applied(rr, LOG_SLOTS);
    rr_free(rr);
}
