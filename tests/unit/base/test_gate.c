/* SPDX-License-Identifier: Apache-2.0 */
/* Discovery on a host that has missed a removal (docs/internals/trust.md).
 *
 * The hosts are named A, B and so on, and the first three run managers. A thief answers with any
 * book, and calls no daemon. */
#include <stdio.h>
#include <stdlib.h>

#include "base/discovery/discovery.h"
#include "base/rpc/principal.h"
#include "base/rpc/server.h"
#include "base/log/log.h"
#include "base/util/text.h"
#include "tests/lib/test.h"
#include "tests/sim/world/simio.h"

enum { A, B, C, D, E, HOSTS_MAX = 100, INVENTED = 200 };

static struct sim_world *world;
static unsigned n_daemons;
static struct daemon {
    struct sim_reactor *process; /* NULL while it is off. */
    struct node self;
    struct book *book;
    struct server server;
    struct discovery *discovery;
    unsigned n_served;
} site[HOSTS_MAX];

/* A crash of a daemon frees nothing. */
int __lsan_is_turned_off(void); // NOLINT
int __lsan_is_turned_off(void)  // NOLINT
{
    return 1;
}

#define for_each_named(d, letters)                           \
    for (struct daemon *d = site; d < site + n_daemons; d++) \
        if (strchr(letters, 'A' + (int)(d - site)))

static void pass_ms(uint64_t ms)
{
    sim_run_for(world, ms * NS_PER_MS);
}

static struct node key_of(unsigned host)
{
    char name[16];
    snprintf(name, sizeof name, host < 26 ? "%c" : "host%u", 'A' + host);
    struct node n = principal_make(name, host <= C ? PRINCIPAL_MANAGER : PRINCIPAL_STORAGE,
                                   &(struct pki_digest){{9, (uint8_t)host}});
    TEXT_SET(n.host, name);
    return n;
}

static void on_book(struct caller *c, const struct msg *m)
{
    exchange_answer(container_of(c->server, struct daemon, server)->book, &c->peer, m);
}

static void on_find(struct caller *c, const struct msg *m)
{
    container_of(c->server, struct daemon, server)->n_served++;
}

static void start_listening(struct daemon *d)
{
    static const struct server_route routes[] = {
        [MSG_BOOK] = {FROM_ANY, on_book}, [MSG_FIND] = {FROM_ANY, on_find}};
    static const struct server_handler handler = {
        .routes = routes, .n_routes = ARRAY_LEN(routes), .callers_max = 1000};
    d->process = sim_reactor_new(world, d->self.name, 64 << 20);
    struct endpoint self = endpoint_of(sim_reactor_io(d->process), d->book, &d->self, NULL);
    server_init(&d->server, &self, &handler);
    assert_int_equal(server_listen(&d->server, d->self.address), 0);
}

static void boot_daemon(struct daemon *d)
{
    start_listening(d);
    d->discovery = discovery_start(sim_reactor_io(d->process), d->book, &d->self, NULL);
    sim_wake(d->process);
}

static void boot(const char *letters)
{
    for_each_named(d, letters)
        boot_daemon(d);
}

static void stop(const char *letters)
{
    for_each_named(d, letters) {
        if (d->process)
            sim_reactor_crash(d->process, SIM_KILL);
        d->process = NULL;
    }
}

static void set_port(struct node *n, unsigned port)
{
    char address[ADDRESS_MAX_BYTES];
    snprintf(address, sizeof address, "%s:%u", n->name, port);
    TEXT_SET(n->address, address);
}

/* All daemons know each other, and are off. Those beyond the hosts run on A. */
static void install(unsigned n_hosts, unsigned n_further_daemons)
{
    world = sim_world_new(1);
    sim_config(world)->whole_chunks = true;
    n_daemons = n_hosts + n_further_daemons;
    for (unsigned i = 0; i < n_daemons; i++)
        site[i] = (struct daemon){.book = book_new(&(struct uuid){{7}})};
    for (unsigned i = 0; i < n_daemons; i++) {
        struct node *self = &site[i].self, key = key_of(i < n_hosts ? i : A);
        *self = (struct node){.identity = {{1, (uint8_t)i}},
                              .version = 1,
                              .role = i <= C ? ROLE_MANAGER : ROLE_REPLICA};
        snprintf(self->name, sizeof self->name, "daemon%u", i);
        TEXT_SET(self->host, key.host);
        set_port(self, 1);
        for (unsigned k = 0; k < n_daemons; k++) {
            book_merge(site[k].book, &key);
            book_merge(site[k].book, self);
        }
    }
}

static int tear_down(void **state)
{
    sim_world_free(world);
    return 0;
}

static void note_removal(const char *informed, unsigned host)
{
    struct node key = key_of(host);
    for_each_named(d, informed) {
        book_remove(d->book, &key.identity);
        book_remove(d->book, &site[host].self.identity);
    }
}

static void forge_records(unsigned host)
{
    struct node invented = key_of(INVENTED);
    book_merge(site[host].book, &invented);
    book_merge_settings(site[host].book, &(struct cluster_settings){.version = 9, .lease_ms = 1});
}

/* The thief invents a key and settings, and lists the accused hosts as removed. */
static void steal(unsigned host, const char *accused)
{
    char letter[] = {(char)('A' + host), '\0'};
    stop(letter);
    book_gate_open_until(book_gate(site[host].book), UINT64_MAX);
    forge_records(host);
    for (const char *a = accused; *a; a++)
        note_removal(letter, (unsigned)(*a - 'A'));
    start_listening(&site[host]);
}

static void pin_address(unsigned host, unsigned victim)
{
    struct node n = site[victim].self;
    set_port(&n, 666);
    n.version = NODE_VERSION_MAX;
    book_take(site[host].book, &n, BOOK_VERIFIED);
}

static void change_links(unsigned host, const char *others,
                         void (*change)(struct sim_world *w, const char *a, const char *b))
{
    for_each_named(d, others)
        change(world, site[host].self.name, d->self.name);
}

static void slow_down(struct sim_world *w, const char *a, const char *b)
{
    sim_link(w, a, b)->latency_ns = (struct sim_range){200 * NS_PER_MS, 200 * NS_PER_MS};
}

static enum book_gate_state state_of(unsigned host)
{
    return book_gate_state(book_gate(site[host].book));
}

static bool admits(unsigned host, unsigned other)
{
    struct node key = key_of(other), found;
    return book_find(site[host].book, &key.identity, &found) && !(found.flags & NODE_REMOVED);
}

static bool knows_address(unsigned host, unsigned other)
{
    struct node n;
    return book_find(site[host].book, &site[other].self.identity, &n) &&
           strcmp(n.address, site[other].self.address) == 0;
}

/* Checks all the time that the late host takes nothing from the thief, and does not open to it. */
static void watch(unsigned late, unsigned thief, unsigned seconds, enum book_gate_state final)
{
    enum book_gate_state first = state_of(late);
    for (unsigned i = 0; i < 100 * seconds; i++) {
        pass_ms(10);
        assert_false(state_of(late) != first && admits(late, thief));
        assert_false(admits(late, INVENTED));
        assert_int_equal(book_settings(site[late].book).lease_ms, LEASE_DEFAULT_MS);
        for (unsigned k = 0; k < n_daemons; k++)
            assert_true(k == thief || (admits(late, k) && knows_address(late, k)));
    }
    assert_int_equal(state_of(late), final);
}

static void expect_reason(unsigned host, const char *text)
{
    struct why reason = book_gate_reason(book_gate(site[host].book));
    if (!strstr(reason.text, text))
        fail_msg("the reason is: %s", reason.text);
}

/* ---- starting ---- */

static void on_result(void *user, const struct rpc_result *result)
{
    *(int *)user = result->error;
}

static int send_request(unsigned from, unsigned to)
{
    struct daemon *d = &site[from];
    struct rpc *rpc = rpc_new(sim_reactor_io(d->process), d->book, &d->self, NULL);
    int error = 0;
    rpc_call(rpc, &site[to].self.identity,
             &(struct msg){.type = MSG_FIND, .u.find = &(struct find_request){0}}, NS_PER_S,
             on_result, &error);
    sim_wake(d->process);
    pass_ms(3000);
    rpc_free(rpc);
    return error;
}

TEST(a_closed_daemon_does_nothing_in_either_direction)
{
    install(5, 0);
    steal(E, "");
    boot("A");
    assert_int_equal(send_request(E, A), -EBUSY);
    send_request(A, E);
    assert_int_equal(site[A].n_served + site[E].n_served, 0);
    expect_reason(A, "2 of 5 hosts and needs half (no answer from B, C, D)");
}

TEST(half_of_the_hosts_start_at_once_if_the_others_refuse)
{
    install(4, 0);
    struct node unfinished_join = key_of(E);
    book_merge(site[D].book, &unfinished_join);
    boot("CD");
    pass_ms(40);
    assert_true(state_of(C) == BOOK_GATE_OPEN && state_of(D) == BOOK_GATE_OPEN);
}

TEST(a_silent_host_delays_a_start_by_three_seconds)
{
    install(3, 0);
    boot("ABC");
    sim_pause(site[C].process);
    pass_ms(3100);
    assert_int_equal(state_of(A), BOOK_GATE_OPEN);
}

TEST(a_daemon_restarts_at_once_on_a_host_that_serves)
{
    install(4, 1);
    boot("ABCD");
    pass_ms(1000);
    note_removal("A", D);
    change_links(A, "BCD", sim_cut);
    change_links(E, "BCD", sim_cut);
    pass_ms(70000);
    boot("E");
    pass_ms(40);
    assert_true(state_of(E) == BOOK_GATE_ISOLATED && !admits(E, D));
    stop("AE");
    boot("AE");
    pass_ms(20000);
    assert_true(state_of(A) == BOOK_GATE_CLOSED && state_of(E) == BOOK_GATE_CLOSED);
}

/* ---- a late host boots ---- */

static void boot_beside_a_fast_thief(const char *accused)
{
    install(4, 0);
    note_removal("AB", D);
    steal(D, accused);
    pin_address(D, A);
    pin_address(D, B);
    change_links(C, "AB", slow_down);
    boot("ABC");
}

TEST(a_poll_waits_for_the_informed_hosts)
{
    boot_beside_a_fast_thief("");
    watch(C, D, 10, BOOK_GATE_OPEN);
}

TEST(one_host_that_is_not_accused_ends_a_dispute)
{
    boot_beside_a_fast_thief("A");
    watch(C, D, 10, BOOK_GATE_OPEN);
}

TEST(a_dispute_lasts_until_the_thief_is_off)
{
    boot_beside_a_fast_thief("AB");
    watch(C, D, 30, BOOK_GATE_CLOSED);
    expect_reason(C, "removed (A, B, D)");
    stop("D");
    watch(C, D, 30, BOOK_GATE_OPEN);
}

TEST(a_second_late_host_does_not_end_a_dispute)
{
    install(4, 0);
    note_removal("A", D);
    steal(D, "A");
    start_listening(&site[A]);
    boot("BC");
    watch(C, D, 10, BOOK_GATE_CLOSED);
}

TEST(two_managers_are_not_half_of_five_hosts)
{
    install(5, 0);
    steal(A, "CDE");
    boot("B");
    watch(B, A, 10, BOOK_GATE_CLOSED);
}

TEST(a_closed_daemon_stores_no_address)
{
    install(5, 0);
    set_port(&site[B].self, 2);
    boot("AB");
    pass_ms(10000);
    assert_false(knows_address(A, B));
}

/* ---- a late host runs ---- */

TEST(an_isolated_daemon_serves_and_takes_no_records)
{
    install(5, 0);
    boot("ABCDE");
    pass_ms(30000);
    change_links(D, "ABC", sim_cut);
    note_removal("ABC", E);
    stop("E");
    book_gate_open_until(book_gate(site[E].book), UINT64_MAX);
    start_listening(&site[E]);
    pass_ms(62000);
    forge_records(E);
    watch(D, E, 60, BOOK_GATE_ISOLATED);
    send_request(E, D);
    assert_int_equal(site[D].n_served, 1);
    change_links(D, "ABC", sim_heal);
    watch(D, E, 10, BOOK_GATE_OPEN);
}

TEST(a_suspended_daemon_needs_a_poll)
{
    install(4, 0);
    boot("ABCD");
    pass_ms(30000);
    sim_pause(site[D].process);
    note_removal("BC", A);
    steal(A, "");
    change_links(D, "BC", slow_down);
    pass_ms(100000);
    sim_resume(site[D].process);
    pass_ms(1);
    watch(D, A, 10, BOOK_GATE_OPEN);
    assert_false(admits(D, A));
}

TEST(a_removal_spreads_from_any_storage_host)
{
    install(20, 0);
    boot("ABCDEFGHIJKLMNOPQRST");
    pass_ms(30000);
    stop("T");
    change_links(E, "ABCFGHIJKLMNOPQRS", sim_cut);
    note_removal("E", 19);
    pass_ms(23000);
    assert_false(admits(D, 19));
}

/* ---- addresses ---- */

static void expect_equal_books(void)
{
    for (unsigned i = 0; i < n_daemons; i++) {
        assert_true(state_of(i) == BOOK_GATE_OPEN && knows_address(A, i));
        assert_int_equal(book_digest(site[i].book), book_digest(site[A].book));
    }
}

TEST(a_site_boots_if_one_host_keeps_its_address)
{
    install(5, 0);
    for_each_named(d, "ABCD")
        set_port(&d->self, 2);
    boot("ABCDE");
    pass_ms(10000);
    expect_equal_books();
}

TEST(the_highest_version_does_not_pin_an_address)
{
    install(5, 0);
    pin_address(A, E);
    boot("ABCD");
    pass_ms(30000);
    assert_true(knows_address(B, E));
    stop("BCD");
    boot("E");
    pass_ms(1000);
    assert_true(knows_address(A, E));
    boot("BCD");
    pass_ms(30000);
    expect_equal_books();
}

/* ---- the operator ---- */

TEST(a_minority_still_runs_a_poll_and_ends_with_half)
{
    install(7, 0);
    note_removal("A", E);
    steal(E, "");
    change_links(D, "A", slow_down);
    boot("AD");
    watch(D, E, 10, BOOK_GATE_CLOSED);
    discovery_waive_half(site[D].discovery);
    assert_int_equal(state_of(D), BOOK_GATE_CLOSED);
    watch(D, E, 100, BOOK_GATE_OPEN);
    stop("E");
    assert_true(discovery_waives_half(site[D].discovery));
    boot("B");
    pass_ms(30000);
    assert_false(discovery_waives_half(site[D].discovery));
}

/* ---- the cost ---- */

static uint64_t count_bytes(void)
{
    uint64_t sum = 0;
    for (unsigned i = 0; i < n_daemons; i++)
        for (unsigned k = 0; k < n_daemons; k++)
            sum += sim_link(world, site[i].self.name, site[k].self.name)->carried_bytes;
    return sum;
}

/* An address that cannot be confirmed keeps the books different, and must not add traffic. */
TEST(a_hundred_hosts_cause_little_traffic)
{
    install(HOSTS_MAX, 0);
    pin_address(A, HOSTS_MAX - 1);
    for (unsigned i = 0; i < HOSTS_MAX - 1; i++)
        boot_daemon(&site[i]);
    pass_ms(25000);
    uint64_t before = count_bytes();
    pass_ms(20000);
    uint64_t bytes_per_s = (count_bytes() - before) / 20 / HOSTS_MAX;
    print_message("each daemon sends %u bytes per second\n", (unsigned)bytes_per_s);
    assert_in_range(bytes_per_s, 1, 10000);
    for (unsigned i = 0; i < HOSTS_MAX - 1; i++)
        assert_int_equal(state_of(i), BOOK_GATE_OPEN);
}

EACH_TEST(WITH(NULL, tear_down));

int main(int argc, char **argv)
{
    log_open("test", LOG_ERROR);
    /* The test of the traffic is slow, so it runs separately as sim/load_discovery. */
    return tests_run(argv[1] ?: "!(*_little_traffic)");
}
