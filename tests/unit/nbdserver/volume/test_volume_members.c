/* SPDX-License-Identifier: Apache-2.0 */
/* A volume's members: learners, changes of the voters under load, old hints and recoveries. */
#include <stdlib.h>

#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "nbdserver/volume/volume_internal.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

struct test {
    struct rig *rig;
    struct fake_replica spare; /* replica-4, a learner that needs a resync */
    struct uuid spare_id;
    bool spare_open;
    struct rig_command answer;
};

static int setup(void **state)
{
    struct test *t = calloc(1, sizeof *t);
    t->rig = rig_new(7);
    t->spare_id = (struct uuid){{4, 4, 4}};
    fake_replica_open(&t->spare, t->rig->world, "replica-4", &t->rig->cluster, &t->spare_id,
                      &t->rig->members, GROUP, t->rig->replica, REPLICAS);
    acceptor_set_needs_resync(t->spare.acceptor, true);
    t->spare_open = true;
    *state = t;
    return 0;
}

static int teardown(void **state)
{
    struct test *t = *state;
    for (unsigned i = 0; i < FRONTENDS; i++)
        rig_stop_frontend(t->rig, i);
    if (t->spare_open)
        fake_replica_close(&t->spare);
    rig_free(t->rig);
    free(t);
    return 0;
}

static struct volume *volume(struct test *t)
{
    return t->rig->frontend[0].volume;
}

static int ask_of(struct test *t, const struct membership *m, uint64_t slot)
{
    struct group_command o = {.verb = COMMAND_CHANGE, .membership = *m};
    o.membership.slot = slot;
    command_begin(t->rig, &o, &t->answer);
    int error = command_await(t->rig, &t->answer);
    sim_run_for(t->rig->world, 300 * NS_PER_MS);
    return error;
}

static struct membership learner(struct test *t)
{
    struct membership m = *volume_membership(volume(t));
    m.n_learners = 1;
    m.learner[0] = t->spare_id;
    return m;
}

static uint64_t slot_in_force(struct test *t)
{
    return volume_membership(volume(t))->slot;
}

static int ask(struct test *t, const struct membership *m)
{
    return ask_of(t, m, slot_in_force(t));
}

/* Replicas 2 and 3, and the spare. */
static struct membership replacement(struct test *t)
{
    struct membership m = t->rig->members;
    m.voter[0] = t->spare_id;
    return m;
}

static void publish_spare(struct test *t, const char *address)
{
    struct node disk = {.identity = t->spare_id, .role = ROLE_REPLICA, .name = "replica-4"};
    snprintf(disk.address, sizeof disk.address, "%s", address);
    book_publish(t->rig->book, &disk);
}

static bool status_has(struct test *t, const char *what)
{
    static char json[64 << 10];
    size_t n = status_text(volume(t), json, sizeof json - 1);
    json[n] = 0;
    return strstr(json, what) != NULL;
}

static void start(struct test *t)
{
    rig_start_frontend(t->rig, 0, 0);
    rig_attach(t->rig, 0);
    write_value(t->rig, 0, 64 << 10, 1);
}

static void take_learner(struct test *t)
{
    struct membership m = learner(t);
    assert_int_equal(ask(t, &m), 0);
    publish_spare(t, "replica-4:7000");
    sim_run_for(t->rig->world, 3 * NS_PER_S);
    assert_true(status_has(t, "\"learner_state\":\"resyncing\""));
}

static void complete(struct test *t)
{
    acceptor_set_needs_resync(t->spare.acceptor, false);
    sim_run_for(t->rig->world, 2 * NS_PER_S);
    assert_true(status_has(t, "\"learner_state\":\"complete\""));
}

TEST(a_disk_is_replaced_while_the_volume_serves)
{
    struct test *t = *state;
    start(t);
    struct membership m = replacement(t);
    assert_int_equal(ask(t, &m), EINVAL); /* It is not a listed learner. */
    take_learner(t);
    assert_int_equal(ask(t, &m), EAGAIN); /* The learner lacks data. */
    assert_non_null(strstr(t->answer.reply.text, "not complete"));
    write_value(t->rig, 64 << 10, 64 << 10, 2);
    complete(t);
    /* Writes are under way all the time; those that come in while the pipeline drains wait a
     * little. */
    struct request *w[40];
    for (unsigned i = 0; i < 40; i++)
        w[i] =
            submit(&t->rig->frontend[0], EXPORT_WRITE, i * 4096, 4096, NULL, (uint8_t)(10 + i), 0);
    assert_int_equal(ask(t, &m), 0);
    for (unsigned i = 0; i < 40; i++)
        assert_int_equal(await(t->rig, w[i]), 0);
    assert_true(t->rig->replica[0].acceptor->retired);
    assert_false(status_has(t, "replica-1"));
    assert_false(status_has(t, "uncommitted_voters"));
    /* Two of the new ones are enough: 1 is out, and 2 is away. */
    cut(t->rig, 0, 0);
    cut(t->rig, 0, 1);
    write_value(t->rig, 0, 4096, 99);
    check_value(t->rig, 0, 4096, 99);
    check_value(t->rig, 4096, 4096, 11);
    heal(t->rig, 0, 0);
    /* 1 and 2 would have been a majority of the old ones. */
    cut(t->rig, 0, 2);
    heal(t->rig, 0, 1);
    write_value(t->rig, 0, 4096, 98);
    assert_false(status_has(t, "\"learner\":true"));
    assert_true(status_has(t, "replica-4"));
}

/* The learner votes. */
static void replace(struct test *t)
{
    start(t);
    take_learner(t);
    complete(t);
    struct membership m = replacement(t);
    assert_int_equal(ask(t, &m), 0);
}

/* A command that is based on an older membership would undo the change in between. */
TEST(a_change_needs_the_current_membership)
{
    struct test *t = *state;
    start(t);

    struct membership two = t->rig->members, m = replacement(t);
    two.n_voters = 2;
    memset(&two.voter[2], 0, sizeof two.voter[2]);
    take_learner(t);
    complete(t);
    uint64_t old = slot_in_force(t);
    assert_int_equal(ask_of(t, &m, old), 0);
    assert_int_equal(ask_of(t, &two, old), ESTALE);
    /* The sender of a repeated command can see that the first has succeeded. */
    assert_int_equal(ask_of(t, &m, old), ESTALE);
    assert_true(membership_same_voters(&t->answer.reply.membership, &m));
    two.voter[0] = t->spare_id;
    assert_int_equal(ask_of(t, &two, slot_in_force(t)), 0);
}

TEST(a_new_front_end_finds_a_voter_that_its_hint_does_not_name)
{
    struct test *t = *state;
    replace(t);
    write_value(t->rig, 0, 4096, 50);
    rig_stop_frontend(t->rig, 0);
    rig_start_frontend(t->rig, 0, 0);
    cut(t->rig, 0, 2);
    rig_attach(t->rig, 0); /* by 2 and 4 */
    check_value(t->rig, 0, 4096, 50);
    write_value(t->rig, 4096, 4096, 51);
    assert_true(status_has(t, "replica-4"));
}

TEST(a_voter_is_found_when_the_book_has_its_address)
{
    struct test *t = *state;
    replace(t);
    rig_stop_frontend(t->rig, 0);
    publish_spare(t, "nowhere:7000");
    rig_start_frontend(t->rig, 0, 0);
    cut(t->rig, 0, 2);
    sim_run_for(t->rig->world, 10 * NS_PER_S);
    assert_false(t->rig->frontend[0].export->attached); /* Replica 1 no longer votes. */
    publish_spare(t, "replica-4:7000");
    rig_attach(t->rig, 0);
    write_value(t->rig, 0, 4096, 52);
}

/* The new voter is in the stream and acknowledges nothing: writes wait for the change no longer
 * than a second. */
TEST(a_failed_change_blocks_writes_only_briefly)
{
    struct test *t = *state;
    start(t);
    take_learner(t);
    complete(t);
    t->spare.durable_ns = (struct sim_range){3600 * NS_PER_S, 3600 * NS_PER_S};
    write_value(t->rig, 0, 4096, 60);
    struct membership m = replacement(t);
    m.slot = slot_in_force(t);
    struct group_command o = {.verb = COMMAND_CHANGE, .membership = m};
    uint64_t began = sim_now(t->rig->world);
    command_begin(t->rig, &o, &t->answer);
    assert_int_equal(command_run(t->rig, &o), EBUSY);
    struct request *w = submit(&t->rig->frontend[0], EXPORT_WRITE, 0, 4096, NULL, 61, 0);
    assert_int_equal(await(t->rig, w), 0);
    assert_true(sim_now(t->rig->world) - began < 2 * NS_PER_S);
    assert_int_equal(command_await(t->rig, &t->answer), EAGAIN);
    assert_true(sim_now(t->rig->world) - began > 500 * NS_PER_MS); /* it did wait */
}

/* The writes in flight need three seconds. They complete all the time, so no client is stalled. */
TEST(a_change_waits_for_the_writes_on_a_slow_link)
{
    struct test *t = *state;
    start(t);
    take_learner(t);
    complete(t);
    for (unsigned i = 0; i < REPLICAS; i++)
        sim_link(t->rig->world, "frontend-1", t->rig->replica[i].name)->ns_per_kib = NS_PER_MS;

    struct request *w[48];
    for (unsigned i = 0; i < ARRAY_LEN(w); i++)
        w[i] = submit(&t->rig->frontend[0], EXPORT_WRITE, i * (64 << 10), 64 << 10, NULL, 70, 0);
    struct membership m = replacement(t);
    assert_int_equal(ask(t, &m), 0);

    for (unsigned i = 0; i < ARRAY_LEN(w); i++)
        assert_int_equal(await(t->rig, w[i]), 0);
}

/* A learner whose change is abandoned is released, and may join again. */
TEST(learners_come_and_go)
{
    struct test *t = *state;
    start(t);
    take_learner(t);
    struct membership m = learner(t);
    for (int i = 0; i < 3; i++) {
        assert_int_equal(ask(t, &t->rig->members), 0);
        sim_run_for(t->rig->world, NS_PER_S);
        assert_false(status_has(t, "replica-4"));
        write_value(t->rig, 0, 4096, (uint8_t)(70 + i));
        assert_int_equal(ask(t, &m), 0);
        sim_run_for(t->rig->world, NS_PER_S);
        assert_true(status_has(t, "\"learner\":true"));
    }
    assert_int_equal(ask(t, &t->rig->members), 0);
}

/* The session has few links, so it must reuse those of former members. */
TEST(a_disk_may_be_replaced_any_number_of_times)
{
    struct test *t = *state;
    start(t);
    for (unsigned k = 0; k < 2 * SESSION_LINKS_MAX; k++) {
        struct membership m = replacement(t);
        take_learner(t);
        complete(t);
        assert_int_equal(ask(t, &m), 0);
        write_value(t->rig, 0, 4096, (uint8_t)(100 + k));
        check_value(t->rig, 0, 4096, (uint8_t)(100 + k));
        fake_replica_close(&t->spare);
        t->spare_id = (struct uuid){{4, 4, 5, (uint8_t)k}};
        fake_replica_open(&t->spare, t->rig->world, "replica-4", &t->rig->cluster, &t->spare_id, &m,
                          GROUP, t->rig->replica, REPLICAS);
        acceptor_set_needs_resync(t->spare.acceptor, true);
    }
    unsigned n = 0;
    for (uint32_t i = 0; i < volume(t)->lead->n_links; i++)
        n += volume(t)->lead->link[i].in_use;
    assert_int_equal(n, REPLICAS);
}

TEST(impossible_requests_are_refused)
{
    struct test *t = *state;
    start(t);
    struct membership m = {.n_voters = 0};
    assert_int_equal(ask(t, &m), EINVAL);
    m = t->rig->members;
    m.voter[1] = m.voter[0];
    assert_int_equal(ask(t, &m), EINVAL);
    m = t->rig->members;
    m.voter[--m.n_voters] = (struct uuid){0};
    m.size_blocks--;
    assert_int_equal(ask(t, &m), EINVAL);
    m.size_blocks++;
    m.learner[m.n_learners++] = t->rig->members.voter[2];
    assert_int_equal(ask(t, &m), EINVAL);
    assert_int_equal(command_run(t->rig, &(struct group_command){.verb = 9}), EINVAL);
    assert_int_equal(ask(t, &t->rig->members), 0);
}

TEST(the_next_holder_knows_the_learners)
{
    struct test *t = *state;
    start(t);
    take_learner(t);
    rig_stop_frontend(t->rig, 0);
    start(t);
    complete(t);
}

TEST(a_learner_votes_soon_after_its_creation)
{
    struct test *t = *state;
    start(t);
    t->spare.absent = true;
    publish_spare(t, "replica-4:7000");
    struct membership m = learner(t);
    assert_int_equal(ask(t, &m), 0);
    t->spare.absent = false;
    acceptor_set_needs_resync(t->spare.acceptor, false);
    sim_run_for(t->rig->world, 500 * NS_PER_MS);
    m = replacement(t);
    assert_int_equal(ask(t, &m), 0);
}

/* A DROP may be on its way to this learner. Its link lingers, so only the list excludes it. */
TEST(a_learner_that_was_given_up_never_votes)
{
    struct test *t = *state;
    start(t);
    take_learner(t);
    complete(t);
    struct group_command o = {.verb = COMMAND_CHANGE, .membership = t->rig->members};
    o.membership.slot = slot_in_force(t);
    assert_int_equal(command_run(t->rig, &o), 0);
    struct membership m = replacement(t);
    assert_int_equal(ask(t, &m), EINVAL);
}

/* Replica 3 misses that replica 1 is voted out. Later, the disk of replica 1 learns again. */
TEST(a_new_member_does_not_vote_for_its_predecessor)
{
    struct test *t = *state;
    struct rig *rig = t->rig;
    cut(rig, 0, 2);
    replace(t);
    struct membership m = *volume_membership(volume(t));
    rig_stop_frontend(rig, 0);
    m.learner[m.n_learners++] = rig->disk[0].identity;
    m.learner[0].b[MEMBER_DISK_BYTES] ^= 1;
    fake_replica_close(&rig->replica[0]);
    fake_replica_open(&rig->replica[0], rig->world, "replica-1", &rig->cluster, &m.learner[0], &m,
                      GROUP, rig->replica, REPLICAS);
    publish_spare(t, "nowhere:7000");
    cut(rig, 1, 1);
    rig_start_frontend(rig, 1, 0);
    sim_run_for(rig->world, 10 * NS_PER_S);
    assert_false(rig->frontend[1].export->attached);
    assert_true(volume_needs_hint(rig->frontend[1].volume));
    /* The successor and replica 3 are a majority, but only a hint can lead to the successor. */
    publish_spare(t, "replica-4:7000");
    volume_hint(rig->frontend[1].volume, &m);
    rig->replica[2].peer = &t->spare;
    rig->replica[2].n_peers = 1;
    rig_attach(rig, 1);
}

TEST(members_from_before_a_recovery_never_count)
{
    struct test *t = *state;
    struct rig *rig = t->rig;
    cut(rig, 0, 0);
    start(t);
    assert_int_equal(ask(t, &rig->members), 0); /* The old members have the higher slot. */
    struct membership *alone = &rig->replica[0].acceptor->committed;
    alone->n_voters = 1;
    alone->voter[1] = alone->voter[2] = (struct uuid){0};
    alone->label.recoveries = 1;
    volume_hint(volume(t), alone);
    sim_run_for(rig->world, 10 * NS_PER_S);
    assert_int_equal(rig->frontend[0].fenced, 1);
    assert_false(rig->frontend[0].export->attached);
    heal(rig, 0, 0);
    rig_attach(rig, 0);
    check_value(rig, 0, 4096, 0);
    rig_stop_frontend(rig, 0);
    /* With the founders as its hint, a front end learns of the recovery from the member. */
    rig_start_frontend(rig, 0, 0);
    sim_run_for(rig->world, 5 * NS_PER_S);
    assert_int_equal(volume_membership(volume(t))->label.recoveries, 1);
    check_value(rig, 0, 4096, 0);
    rig_stop_frontend(rig, 0);
    /* The old members are ignored even if a hint lists them. */
    rig->members.label.recoveries = 1;
    cut(rig, 0, 0);
    rig_start_frontend(rig, 0, 0);
    sim_run_for(rig->world, 10 * NS_PER_S);
    assert_false(rig->frontend[0].export->attached);
}

EACH_TEST(WITH(setup, teardown));
