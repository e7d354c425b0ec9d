/* SPDX-License-Identifier: Apache-2.0 */
/* A replica's stamps and checks (docs/internals/stamps.md), and its format levels. */
#include "tests/lib/replica/replica_harness.h"

#include <errno.h>

#include "base/rpc/hello.h"
#include "base/util/text.h"
#include "replica/server/stamps.h"

static struct rr *rr;

static struct rr_probe *begin(unsigned n_shards)
{
    rr = rr_new(n_shards);
    rr->n_shards = n_shards;
    rr->capacity_bytes *= n_shards;
    rr_start_ok(rr);
    struct rr_probe *holder = rr_greet(rr, ROLE_FRONTEND);
    rr_create(rr, holder);
    return holder;
}

static void end(void)
{
    rr_stop(rr);
    rr_free(rr);
}

static struct stamp check(struct rr_probe *p, struct stamp stamp)
{
    rr_say(p, (struct msg){.type = MSG_CHECK, .u.check = {stamp}});
    return rr_take(p, MSG_CHECKED)->m.u.checked.stamp;
}

static struct rr_probe *ask_inventory(enum node_role role, struct stamp stamp)
{
    struct rr_probe *p = rr_greet(rr, role);
    struct inventory_request request = {.stamp = stamp};
    wire_peer_send(&p->peer, &(struct msg){.type = MSG_INVENTORY,
                                           .group = RR_GROUP,
                                           .target = rr->replica->superblock.identity,
                                           .u.inventory = &request});
    return p;
}

TEST(the_stamp_of_a_reply_covers_its_record)
{
    struct rr_probe *p = begin(1);
    struct stamp created = check(p, (struct stamp){0});
    rr_say(p, (struct msg){.type = MSG_PREPARE, .ballot = rr_ballot(1)});
    struct stamp promised = rr_take(p, MSG_PROMISE)->m.u.promise.stamp;
    assert_true(promised.batch > created.batch && created.batch > 0);
    rr_open(p, 1, (struct log_pos){0});
    rr_accept(p, 1, rr_entry(rr, 1, 1, 0, 1, 7), 0);
    struct msg *accepted;
    do
        accepted = &rr_take(p, MSG_ACCEPTED)->m;
    while (accepted->u.accepted.through < 1);
    struct stamp last = accepted->u.accepted.stamp;
    assert_true(last.batch > promised.batch);
    rr_crash(rr, SIM_POWER);
    rr_start_ok(rr);
    assert_true(check(rr_greet(rr, ROLE_FRONTEND), last).incarnation > last.incarnation);
    end();
}

TEST(a_failed_check_silences_all_shards_and_quarantines_the_members)
{
    for (unsigned n_shards = 1; n_shards <= 3; n_shards++) {
        struct rr_probe *p = begin(n_shards), *other = rr_greet(rr, ROLE_TOOL);
        struct stamp stamp = check(p, (struct stamp){0});
        stamp.batch++;
        if (n_shards == 3)
            p = ask_inventory(ROLE_MANAGER, stamp);
        else
            rr_say(p, (struct msg){.type = MSG_CHECK, .u.check = {stamp}});
        rr_say(p, (struct msg){.type = MSG_PREPARE, .ballot = rr_ballot(1)});
        rr_refused(p, "went back in time");
        assert_int_equal(rr_group(rr)->acceptor.promised.counter, 0);
        rr_say(other, (struct msg){.type = MSG_STATUS});
        rr_refused(other, "went back in time");
        rr_run(rr, NS_PER_S);
        rr_crash(rr, SIM_POWER);
        rr_start_ok(rr);
        struct uuid former = rr->disk[0].identity;
        rr->disk[0].identity = rr->replica->superblock.identity;
        assert_false(uuid_same_disk(&rr->disk[0].identity, &former));
        const struct inventory_reply *reply =
            rr_take(ask_inventory(ROLE_MANAGER, (struct stamp){0}), MSG_INVENTORY_REPLY)
                ->m.u.inventory_reply;
        assert_true(uuid_equal(&reply->shard.former_identity, &former));
        assert_true(reply->shard.flags & SHARD_WENT_BACK);
        assert_true(reply->n == 1 && (reply->row[0].flags & MEMBER_QUARANTINED));
        end();
    }
}

static bool is_remote;

static bool is_other_machine(const char *address)
{
    return is_remote;
}

TEST(only_the_unused_start_of_a_cloned_host_is_ignored)
{
    enum { UNUSED_CLONE, USED_CLONE, THIS_MACHINE, OTHER_HOST };
    for (int source = UNUSED_CLONE; source <= OTHER_HOST; source++) {
        struct stamp stamp = check(begin(1), (struct stamp){0});
        struct node manager = rr->disk[0];
        book_merge(rr->book, &rr->disk[0]);
        manager.role = ROLE_MANAGER;
        manager.identity = (struct uuid){{0xee}};
        TEXT_SET(manager.name, "probe");
        if (source == OTHER_HOST)
            TEXT_SET(manager.host, "other");
        assert_true(book_merge(rr->book, &manager));
        rr->replica->cb.is_other_machine = is_other_machine;
        is_remote = source != THIS_MACHINE;
        stamp.nonce++;
        stamp.batch = source == USED_CLONE;
        ask_inventory(ROLE_MANAGER, stamp);
        rr_run(rr, NS_PER_S);
        assert_int_equal(stamps_have_failed(rr->replica), source != UNUSED_CLONE);
        end();
    }
}

static void tell(struct rr_probe *p, uint64_t counter, uint64_t batch)
{
    struct peer_stamps stamps = {.peer[0] = {rr->member[1], {1, 77, batch}}};
    rr_say(p, (struct msg){.type = MSG_STAMPS, .ballot = rr_ballot(counter), .u.stamps = &stamps});
}

TEST(a_member_saves_the_newest_stamps_of_the_current_holder)
{
    struct rr_probe *p = begin(1);
    rr_prepare(p, 2, 0);
    tell(p, 2, 10);
    tell(p, 2, 9);
    tell(p, 1, 11);
    rr_run(rr, 60 * NS_PER_S);
    rr_crash(rr, SIM_POWER);
    rr_start_ok(rr);
    uint64_t sum = 0;
    for (unsigned i = 0; i < MEMBERS_MAX; i++)
        sum += store_peer_stamps(rr->replica->store, RR_GROUP)->peer[i].stamp.batch;
    assert_int_equal(sum, 10);
    p = rr_greet(rr, ROLE_FRONTEND);
    rr_say(p, (struct msg){.type = MSG_CHECK});
    rr_take(p, MSG_STAMPS);
    rr_take(p, MSG_CHECKED);
    rr_say(p, (struct msg){.type = MSG_PREPARE, .ballot = rr_ballot(3)});
    rr_take(p, MSG_STAMPS);
    rr_take(p, MSG_PROMISE);
    end();
}

/* Restarts the replica, and returns how long a holder then waits for its first reply. */
static uint64_t wait_after_start(enum node_role asker, struct stamp stamp)
{
    rr_stop(rr);
    rr_start_ok(rr);
    uint64_t began_ns = sim_now(rr->world);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    check(p, stamp);
    rr_say(p, (struct msg){.type = MSG_QUERY});
    ask_inventory(asker, stamp);
    rr_take(p, MSG_QUERY_ACK);
    return sim_now(rr->world) - began_ns;
}

static void add_manager(uint8_t id)
{
    struct node n = rr->disk[1];
    n.role = ROLE_MANAGER;
    n.identity = (struct uuid){{0xee, id}};
    assert_true(book_merge(rr->book, &n));
}

TEST(holders_wait_for_the_check_of_a_manager)
{
    struct stamp none = {0}, known = check(begin(1), none);
    add_manager(1);
    assert_in_range(wait_after_start(ROLE_MANAGER, none), 0, STAMPS_GRACE_NS - 1);
    add_manager(2);
    assert_in_range(wait_after_start(ROLE_MANAGER, known), 0, STAMPS_GRACE_NS - 1);
    assert_in_range(wait_after_start(ROLE_MANAGER, none), STAMPS_GRACE_NS, NS_PER_S);
    assert_in_range(wait_after_start(ROLE_TOOL, known), STAMPS_WAIT_NS - NS_PER_S,
                    STAMPS_WAIT_NS + NS_PER_S);
    end();
}

TEST(a_peer_before_0_4_is_refused_with_the_ways_to_upgrade)
{
    static const enum node_role roles[] = {ROLE_FRONTEND, ROLE_REPLICA, ROLE_MANAGER};
    begin(1);
    for (size_t i = 0; i < 2 * ARRAY_LEN(roles); i++) {
        struct rr_probe *p = rr_connect(rr);
        struct msg hello = hello_make(rr->book, roles[i / 2], &rr->member[1], "old");
        hello.ballot.counter = 0;
        hello.u.hello.level_min = 1;
        hello.u.hello.level_max = (uint16_t)(1 + i % 2);
        rr_say(p, hello);
        rr_refused(p, LEVEL_UPGRADE_ADVICE);
    }
    end();
}

TEST(peers_and_labels_above_the_level_of_the_build_are_refused)
{
    struct rr_probe *holder = begin(1), *p = rr_connect(rr);
    struct msg hello = hello_make(rr->book, ROLE_MANAGER, &rr->member[1], "newer");
    hello.u.hello.level_max++;
    rr_say(p, hello);
    rr_take(p, MSG_HELLO);
    struct membership above = rr_founders(rr);
    above.label.level = (uint8_t)(LEVEL_MAX + 1);
    p->group = RR_GROUP + 1;
    rr_say(p, (struct msg){.type = MSG_CREATE, .u.create = {RR_BLOCKS, &above}});
    assert_int_equal(rr_take(p, MSG_CREATED)->m.u.created.error, EPROTONOSUPPORT);

    hello.u.hello.level_min = hello.u.hello.level_max;
    p = rr_connect(rr);
    rr_say(p, hello);
    rr_refused(p, "format level");

    struct entry *e = entry_new(holder->peer.conn->reactor->arena, ENTRY_MEMBER, 0, 0, NULL, 0);
    e->group = RR_GROUP;
    e->slot = above.slot = 1;
    e->e = rr_ballot(1);
    e->u[0].membership = above;
    rr_prepare(holder, 1, 0);
    rr_open(holder, 1, (struct log_pos){0});
    rr_accept(holder, 1, e, 0);
    rr_refused(holder, "format level");
    end();
}
