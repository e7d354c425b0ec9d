/* SPDX-License-Identifier: Apache-2.0 */
/* The address book, discovery and the RPC client, between simulated daemons. */
#include <stdio.h>
#include <stdlib.h>

#include "base/discovery/discovery.h"
#include "base/rpc/principal.h"
#include "base/util/must.h"
#include "tests/lib/test.h"
#include "tests/sim/world/simio.h"

#define DAEMONS 5u /* The first is a manager. */

static const struct uuid cluster = {{7}};
static struct sim_world *world;
static struct daemon {
    struct sim_reactor *process;
    struct reactor *reactor;
    struct node self;
    struct book *book;
    struct listener *listener;
    struct discovery *discovery;
    unsigned n_status; /* The STATUS requests that it has received. It answers none. */
} daemons[DAEMONS];

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct daemon *d = p->user;
    if (m->type == MSG_HELLO) {
        struct msg hello = *m;
        hello.u.hello.role = d->self.role;
        hello.u.hello.identity = d->self.identity;
        wire_peer_send(p, &hello);
    } else if (m->type == MSG_BOOK) {
        exchange_answer(d->book, p, m);
    } else {
        d->n_status++;
    }
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
    free(p);
}

static void on_accept(struct listener *l, struct conn *c)
{
    static const struct wire_handler handler = {.on_msg = on_msg, .on_closed = on_closed};
    wire_peer_accept(must_calloc(1, sizeof(struct wire_peer)), c, &handler, l->user);
}

static void listen_at(struct daemon *d, unsigned number)
{
    if (d->listener)
        listener_close(d->listener);
    snprintf(d->self.address, sizeof d->self.address, "unix:address-%u", number);
    assert_int_equal(io_listen(d->reactor, d->self.address, on_accept, d, &d->listener), 0);
}

static struct node some_node(unsigned i)
{
    struct node n = {.identity = {{1, (uint8_t)i, (uint8_t)(i >> 8)}},
                     .role = i ? ROLE_REPLICA : ROLE_MANAGER};
    snprintf(n.name, sizeof n.name, "node-%u", i);
    snprintf(n.host, sizeof n.host, "host-%u", i);
    return n;
}

static int setup(void **state)
{
    world = sim_world_new(1);
    for (unsigned i = 0; i < DAEMONS; i++) {
        struct daemon *d = &daemons[i];
        *d = (struct daemon){.self = some_node(i), .book = book_new(&cluster)};
        d->process = sim_reactor_new(world, d->self.host, 16 << 20);
        d->reactor = sim_reactor_io(d->process);
        listen_at(d, i);
        book_merge(d->book, &daemons[0].self);
        d->discovery = discovery_start(d->reactor, d->book, &d->self, NULL);
    }
    sim_run_for(world, 2 * DISCOVERY_INTERVAL_NS);
    return 0;
}

static int teardown(void **state)
{
    for (unsigned i = 0; i < DAEMONS; i++)
        discovery_free(daemons[i].discovery);
    sim_run_for(world, 10 * NS_PER_S);
    sim_world_free(world);
    for (unsigned i = 0; i < DAEMONS; i++)
        book_free(daemons[i].book);
    return 0;
}

static void assert_addresses_known(unsigned first)
{
    struct node n;
    for (unsigned i = first; i < DAEMONS; i++) {
        for (unsigned k = first; k < DAEMONS; k++) {
            assert_true(book_find(daemons[i].book, &daemons[k].self.identity, &n));
            assert_string_equal(n.address, daemons[k].self.address);
        }
    }
}

TEST(a_large_book_and_the_settings_reach_every_daemon)
{
    assert_addresses_known(0);
    for (unsigned i = DAEMONS; i < 1000; i++) {
        struct node n = some_node(i);
        book_merge(daemons[0].book, &n);
    }
    book_merge_settings(daemons[0].book, &(struct cluster_settings){.version = 1, .lease_ms = 500});
    sim_run_for(world, 2 * DISCOVERY_INTERVAL_NS);
    for (unsigned i = 1; i < DAEMONS; i++) {
        assert_int_equal(book_size(daemons[i].book), 1000);
        assert_int_equal(book_settings(daemons[i].book).lease_ms, 500);
        assert_int_equal(book_digest(daemons[i].book), book_digest(daemons[0].book));
    }
}

TEST(one_unchanged_address_is_enough_without_a_manager)
{
    sim_pause(daemons[0].process);
    for (unsigned i = 2; i < DAEMONS; i++) {
        listen_at(&daemons[i], 100 + i);
        discovery_update(daemons[i].discovery, &daemons[i].self);
    }
    sim_run_for(world, 30 * NS_PER_S);
    assert_addresses_known(1);
    sim_resume(daemons[0].process);
}

TEST(a_daemon_corrects_an_outdated_entry_with_a_higher_version)
{
    struct node outdated = daemons[1].self;
    outdated.version = 50;
    strcpy(outdated.address, "unix:old");
    assert_true(book_merge(daemons[0].book, &outdated));
    sim_run_for(world, 4 * DISCOVERY_INTERVAL_NS);
    assert_addresses_known(0);
}

TEST(a_removal_is_final)
{
    struct node n;
    book_remove(daemons[0].book, &daemons[1].self.identity);
    listen_at(&daemons[1], 100);
    discovery_update(daemons[1].discovery, &daemons[1].self);
    sim_run_for(world, 4 * DISCOVERY_INTERVAL_NS);
    for (unsigned i = 0; i < DAEMONS; i++) {
        assert_false(book_find_name(daemons[i].book, "node-1", &n));
        assert_true(book_host_is_removed(daemons[i].book, "host-1"));
        assert_false(book_host_is_removed(daemons[i].book, "host-2"));
    }
}

TEST(a_certificate_needs_the_recorded_name_role_and_key)
{
    struct book *book = daemons[0].book;
    struct tls_identity who = {.name = "node-1", .unit = "storage", .key = {{9}}};
    struct tls_identity wrong[] = {who, who, who};
    struct node n = principal_make(who.name, PRINCIPAL_STORAGE, &who.key), found;
    assert_non_null(principal_check(book, &who));
    n.version = 7;
    book_merge(book, &n);
    assert_null(principal_check(book, &who));
    assert_true(book_find_name(book, "node-1", &found) && found.role == ROLE_REPLICA);
    strcpy(wrong[0].unit, "manager");
    strcpy(wrong[1].name, "other");
    wrong[2].key.bytes[31] = 1;
    for (size_t i = 0; i < ARRAY_LEN(wrong); i++)
        assert_non_null(principal_check(book, &wrong[i]));

    struct node promoted = principal_make(who.name, PRINCIPAL_MANAGER, &who.key);
    assert_true(book_merge(book, &promoted));
    assert_false(book_merge(book, &n));
    assert_null(principal_check(book, &wrong[0]));
    uint64_t digest = 0;
    assert_null(principal_recheck(book, &who, &digest));
    book_remove(book, &n.identity);
    assert_non_null(principal_recheck(book, &who, &digest));
}

static void on_result(void *user, const struct rpc_result *result)
{
    *(struct rpc_result *)user = *result;
}

static struct rpc_result ask_status(const struct uuid *to)
{
    struct rpc *rpc = rpc_new(daemons[0].reactor, daemons[0].book, &daemons[0].self, NULL);
    struct rpc_result result = {.error = 1};
    rpc_call(rpc, to, &(struct msg){.type = MSG_STATUS}, NS_PER_S, on_result, &result);
    assert_int_equal(result.error, 1);
    sim_run_for(world, 10 * NS_PER_S);
    rpc_free(rpc);
    return result;
}

TEST(an_unanswered_request_is_not_repeated)
{
    struct uuid member = daemons[1].self.identity;
    member.b[MEMBER_DISK_BYTES] = 9;
    struct rpc_result result = ask_status(&member);
    assert_int_equal(result.error, -ETIMEDOUT);
    assert_true(result.sent);
    assert_int_equal(daemons[1].n_status, 1);
}

TEST(a_late_peer_keeps_its_connection_and_gets_few_requests)
{
    struct daemon *late = &daemons[1];
    struct rpc *rpc = rpc_new(daemons[0].reactor, daemons[0].book, &daemons[0].self, NULL);
    struct msg status = {.type = MSG_STATUS};
    struct rpc_result result;
    rpc_call(rpc, &late->self.identity, &status, NS_PER_S, on_result, &result);
    sim_run_for(world, 2 * NS_PER_S);
    listener_close(late->listener); /* A new connection would be refused. */
    for (unsigned i = 0; i < 100; i++)
        rpc_call(rpc, &late->self.identity, &status, NS_PER_S, on_result, &result);
    sim_run_for(world, 2 * NS_PER_S);
    assert_true(result.error == -ETIMEDOUT && !result.sent);
    assert_int_equal(late->n_status, 2);

    /* The reply to a later request releases the waiting ones. Only a long silence then closes. */
    struct msg book = {.type = MSG_BOOK, .u.book = &(struct book_request){.first = 0}};
    for (unsigned i = 0; i <= 100; i++)
        rpc_call(rpc, &late->self.identity, i ? &status : &book, RPC_SILENT_NS + NS_PER_S,
                 on_result, &result);
    sim_run_for(world, RPC_SILENT_NS + 2 * NS_PER_S);
    assert_int_equal(late->n_status, 102);
    rpc_call(rpc, &late->self.identity, &status, NS_PER_S, on_result, &result);
    sim_run_for(world, 2 * NS_PER_S);
    assert_int_equal(result.error, -ECONNREFUSED);
    rpc_free(rpc);
}

TEST(replies_to_later_requests_do_not_postpone_a_timeout)
{
    struct rpc *rpc = rpc_new(daemons[0].reactor, daemons[0].book, &daemons[0].self, NULL);
    const struct uuid *to = &daemons[1].self.identity;
    struct msg book = {.type = MSG_BOOK, .u.book = &(struct book_request){.first = 0}};
    struct rpc_result first = {0}, later = {.error = 1};
    rpc_call(rpc, to, &(struct msg){.type = MSG_STATUS}, NS_PER_S, on_result, &first);
    for (unsigned i = 0; i < 15; i++, sim_run_for(world, 100 * NS_PER_MS))
        rpc_call(rpc, to, &book, NS_PER_S, on_result, &later);
    assert_int_equal(first.error, -ETIMEDOUT);
    assert_int_equal(later.error, 0);
    rpc_free(rpc);
}

TEST(a_request_never_reaches_another_daemon_at_the_same_address)
{
    struct node predecessor = daemons[1].self;
    predecessor.identity.b[0] = 2;
    assert_int_equal(ask_status(&predecessor.identity).error, -ENOENT);
    book_merge(daemons[0].book, &predecessor);
    struct rpc_result result = ask_status(&predecessor.identity);
    assert_int_equal(result.error, -EPROTO);
    assert_false(result.sent);
    assert_int_equal(daemons[1].n_status, 0);
}

EACH_TEST(WITH(setup, teardown));
