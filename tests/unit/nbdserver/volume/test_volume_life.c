/* SPDX-License-Identifier: Apache-2.0 */
/* The life of a volume in a process: closing, memory, time limits and changes of the address book.
 */

#include "base/util/text.h"
#include "nbdserver/volume/volume_internal.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

/* An owner that reads, changes the token, and closes the volume inside its n-th callback. */
struct owner {
    struct volume *volume;
    unsigned countdown;
    bool closing, asked;
    struct export_request request;
};

static void on_closed(void *user)
{
    struct owner *o = user;
    volume_free(o->volume);
    o->volume = NULL;
}

static void close_now(struct owner *o)
{
    o->closing = true;
    volume_close(o->volume, on_closed, o);
    assert_non_null(o->volume);
}

static void count_down(struct owner *o)
{
    if (!o->closing && o->countdown-- == 0)
        close_now(o);
}

static void on_reply(void *user, const struct command_reply *reply)
{
    count_down(user);
}

static void on_request_done(struct export_request *r)
{
    struct owner *o = r->user;
    struct group_command command = {.verb = COMMAND_CHANGE,
                                    .membership = *volume_membership(o->volume)};
    command.membership.label.token++;
    volume_command(o->volume, &command, on_reply, o);
    count_down(o);
}

static void on_state(void *user, struct volume *v)
{
    struct owner *o = user;
    assert_false(o->closing);
    if (volume_admits(v) && !o->asked) {
        o->asked = true;
        export_submit(volume_export(v), &o->request);
    }
    count_down(o);
}

static void evict_clients(void *user, const struct group_command *command)
{
    count_down(user);
}

TEST(a_volume_may_close_in_any_callback)
{
    struct rig *rig = rig_new(1);
    struct sim_reactor *sim = sim_reactor_new(rig->world, "owner", 16 * MIB);
    struct volume_options options = {
        .book = rig->book, .group = GROUP, .hint = &rig->members, .frontend_name = "owner"};
    options.pool = connection_pool_new(sim_reactor_io(sim), rig->book, "owner", NULL);
    for (unsigned i = 0; i < 220; i++) {
        struct owner o = {.countdown = i % 11};
        o.request = (struct export_request){.op = i % 2 ? EXPORT_READ : EXPORT_TRIM,
                                            .length = BLOCK_SIZE,
                                            .done = on_request_done,
                                            .user = &o};
        struct volume_callbacks cb = {
            .on_state = on_state, .evict_clients = evict_clients, .user = &o};
        assert_int_equal(volume_open(sim_reactor_io(sim), &options, &cb, &o.volume), 0);
        sim_run_for(rig->world, 100 * NS_PER_MS);
        if (!o.closing) {
            assert_true(volume_has_lease(o.volume)); /* The predecessor has released its leases. */
            close_now(&o);
        }
        sim_run_for(rig->world, 50 * NS_PER_MS);
        assert_null(o.volume);
    }
    connection_pool_free(options.pool);
    sim_run_for(rig->world, NS_PER_MS);
    sim_reactor_free(sim);
    rig_free(rig);
}

TEST(an_idle_volume_returns_memory_to_the_budget)
{
    struct rig *rig = rig_new(2);
    struct volume_budget budget = {.limit_bytes = 8 * MIB};
    rig->budget = &budget;
    cut(rig, 0, 2);
    rig_start_frontend(rig, 0, 0);
    rig_attach(rig, 0);
    for (unsigned i = 0; i < 20; i++)
        write_value(rig, 0, MIB, 1);
    assert_in_range(budget.used_bytes, 6 * MIB, 8 * MIB);
    budget.n_users += 3; /* Three other volumes take their shares. */
    budget.used_bytes += 6 * MIB;
    sim_run_for(rig->world, NS_PER_S);
    assert_in_range(budget.used_bytes, 7 * MIB, 8 * MIB);
    rig_free(rig);
    assert_true(budget.used_bytes == 6 * MIB && budget.n_users == 3);
}

TEST(a_closing_volume_waits_for_a_member_with_a_small_window)
{
    struct rig *rig = rig_new(4);
    struct fake_replica *slow = &rig->replica[2];
    slow->acceptor->credits.window_shift = 8;
    slow->durable_ns = (struct sim_range){50 * NS_PER_MS, 50 * NS_PER_MS};
    slow->n_peers = 0;
    rig_start_frontend(rig, 0, 0);
    sim_run_for(rig->world, NS_PER_S);
    uint64_t before = slow->acceptor->match;
    write_value(rig, 0, MIB, 1);
    sim_run_for(rig->world, 10 * NS_PER_MS);
    assert_int_equal(slow->acceptor->match, before + 1);
    rig_stop_frontend(rig, 0);
    assert_int_equal(slow->applied, before + 4);
    rig_free(rig);
}

TEST(a_volume_follows_the_book)
{
    struct rig *rig = rig_new(3);
    struct node self = {
        .identity = {{9}}, .role = ROLE_FRONTEND, .name = "frontend-1", .address = "old:1"};
    book_publish(rig->book, &self);
    rig_start_frontend(rig, 0, 0);
    sim_run_for(rig->world, NS_PER_S);
    const struct replica_link *link = rig->frontend[0].volume->lead->link;
    struct node moved = rig->disk[0];
    TEXT_SET(moved.address, "nowhere:1");
    book_publish(rig->book, &moved);
    sim_run_for(rig->world, 10 * NS_PER_S);
    assert_false(replica_link_is_up(&link[0]));
    book_publish(rig->book, &rig->disk[0]);
    sim_run_for(rig->world, 250 * NS_PER_MS);
    assert_true(replica_link_is_up(&link[0]) && link[1].connects == 1);
    TEXT_SET(self.address, "new:1");
    book_publish(rig->book, &self);
    sim_run_for(rig->world, 250 * NS_PER_MS);
    assert_int_equal(link[1].connects, 2);
    book_remove(rig->book, &rig->disk[2].identity);
    book_merge_settings(
        rig->book, &(struct cluster_settings){.version = 2, .level = LEVEL_MIN, .lease_ms = 3000});
    sim_run_for(rig->world, 2 * NS_PER_S);
    assert_false(replica_link_is_up(&link[2]));
    assert_int_equal(rig->replica[0].acceptor->max_lease_ns, 3 * NS_PER_S);
    /* The old lease must not run out before the first beat asks for the longer one. */
    book_merge_settings(rig->book, &(struct cluster_settings){
                                       .version = 3, .level = LEVEL_MIN, .lease_ms = 600000});
    for (unsigned i = 0; i < 100; i++) {
        sim_run_for(rig->world, 200 * NS_PER_MS);
        assert_true(volume_has_lease(rig->frontend[0].volume));
    }
    write_value(rig, 0, 4096, 1);
    assert_int_equal(rig->frontend[0].fenced, 0);
    rig_free(rig);
}

/* Each request has its own time limit, however long the majority has been lost. */
TEST(no_request_fails_before_its_time_limit)
{
    const uint64_t limit_ns = 10 * NS_PER_S;
    struct request *requests[8];
    struct rig *rig = rig_new(4);
    rig_start_frontend(rig, 0, limit_ns);
    rig_attach(rig, 0);
    isolate(rig, 0, true);
    for (unsigned i = 0; i < ARRAY_LEN(requests); i++) {
        enum export_op op = i % 2 ? EXPORT_READ : EXPORT_WRITE;
        requests[i] = submit(&rig->frontend[0], op, 0, BLOCK_SIZE, NULL, 1, 0);
        /* A request arrives at the start of an iteration, but this test submits between two. */
        struct reactor *r = rig->frontend[0].reactor;
        requests[i]->submitted_ns -= io_now(r) - io_iteration_now(r);
        sim_run_for(rig->world, limit_ns / 4);
    }
    for (unsigned i = 0; i < ARRAY_LEN(requests); i++) {
        assert_int_equal(await(rig, requests[i]), EIO);
        assert_in_range(requests[i]->answered_ns - requests[i]->submitted_ns, limit_ns,
                        limit_ns + NS_PER_S);
    }
    isolate(rig, 0, false);
    rig_free(rig);
}
