/* SPDX-License-Identifier: Apache-2.0 */
/* Tests how a standby serves its clients through the holder (docs/internals/failover.md). */
#include "tests/lib/nbdserver/front_pair.h"

TEST(a_standby_serves_through_the_holder)
{
    struct pair *p = pair_new(1);
    struct client a, b;
    client_open(&a, p, 0);
    client_open(&b, p, 1);
    assert_true(holds(p, 0) && !holds(p, 1));
    assert_int_equal(b.link.size_bytes, VOLUME_BYTES);
    put(&a, 1);
    expect(&b, 1);
    put(&b, 2);
    expect(&a, 2);
    assert_int_equal(await_answer(ask(&b, EXPORT_ZERO, 0, 16384, 0), NULL), 0);
    expect(&a, 0);
    assert_int_equal(await_answer(ask(&b, EXPORT_FLUSH, 0, 0, 0), NULL), 0);
    assert_int_equal(await_answer(ask(&b, EXPORT_TRIM, 0, 16384, 0), NULL), 0);
    client_close(&a);
    client_close(&b);
    pair_free(p);
}

/* The end of a volume that has grown stays where it is while nobody holds it. */
TEST(a_standby_that_waits_knows_the_size)
{
    struct pair *p = pair_new(8);
    struct client c;
    uint8_t got;
    end_front(p, 1);
    p->rig->members.size_blocks = VOLUME_BYTES / 2 / BLOCK_SIZE; /* as it was once */
    start_front(p, 1);
    assert_true(sim_run_until(p->rig->world, all_serve, p, 20 * NS_PER_S));
    client_open(&c, p, 1);
    assert_int_equal(await_answer(ask(&c, EXPORT_WRITE, VOLUME_BYTES - 4096, 4096, 5), NULL), 0);
    kill_front(p, 0);
    sim_run_for(p->rig->world, 200 * NS_PER_MS);
    assert_false(holds(p, 1));
    assert_int_equal(await_answer(ask(&c, EXPORT_READ, VOLUME_BYTES - 4096, 4096, 0), &got), 0);
    assert_int_equal(got, 5);
    client_close(&c);
    pair_free(p);
}

static void on_resized(void *user, const struct command_reply *reply)
{
    *(int *)user = -reply->error;
}

static void on_trimmed(struct export_request *r)
{
}

static bool has_ended(void *user)
{
    return *(int *)user != 1;
}

/* It asked the holder in the middle of a shrink, which came to nothing: the replicas have no news,
 * and the volume is as large as it was. */
TEST(a_standby_forgets_an_uncommitted_size)
{
    struct pair *p = pair_new(9);
    int err = 1;
    end_front(p, 1);
    end_front(p, 0);
    p->fail_after_ns = NS_PER_S;
    start_front(p, 0);
    assert_true(sim_run_until(p->rig->world, has_holder, p, 20 * NS_PER_S));
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(p->rig, 0, i);
    struct volume *v = p->front[0].served->volume;
    struct group_command shrink = {.verb = COMMAND_CHANGE, .membership = *volume_membership(v)};
    shrink.membership.size_blocks = VOLUME_BYTES / 2 / BLOCK_SIZE;
    /* The shrink waits for this request, until a later command withdraws it. */
    struct export_request trim = {
        .op = EXPORT_TRIM, .offset = VOLUME_BYTES / 2, .length = BLOCK_SIZE, .done = on_trimmed};
    export_submit(volume_export(v), &trim);
    volume_command(v, &shrink, on_resized, &err);
    start_front(p, 1);
    assert_true(sim_run_until(p->rig->world, all_serve, p, NS_PER_S));
    assert_int_equal(p->front[1].served->relay.export.size_bytes, VOLUME_BYTES / 2);
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(p->rig, 1, i);
    shrink.membership = *volume_membership(v);
    volume_command(v, &shrink, NULL, NULL);
    assert_true(sim_run_until(p->rig->world, has_ended, &err, 20 * NS_PER_S));
    assert_int_equal(err, -EAGAIN);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(p->rig, 0, i);
    sim_run_for(p->rig->world, 2 * NS_PER_S);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(p->rig, 1, i);
    sim_run_for(p->rig->world, 20 * NS_PER_S);
    assert_true(holds(p, 0) && !holds(p, 1));
    assert_int_equal(p->front[0].served->relay.export.size_bytes, VOLUME_BYTES);
    assert_int_equal(p->front[1].served->relay.export.size_bytes, VOLUME_BYTES);
    pair_free(p);
}

/* The holder dies, and with it most replicas: nobody is left whom a standby could ask, and its
 * clients were promised an end. */
TEST(a_standby_reports_that_it_cannot_serve)
{
    struct pair *p = pair_new(11);
    struct client c;
    for (unsigned i = 0; i < 2; i++)
        end_front(p, 1 - i);
    p->fail_after_ns = 4 * NS_PER_S;
    for (unsigned i = 0; i < 2; i++) {
        start_front(p, i);
        assert_true(sim_run_until(p->rig->world, has_holder, p, 20 * NS_PER_S));
    }
    assert_true(sim_run_until(p->rig->world, all_serve, p, 20 * NS_PER_S));
    client_open(&c, p, 1);
    put(&c, 1);
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(p->rig, 1, i);
    end_front(p, 0);
    struct asked *r = ask(&c, EXPORT_READ, 5000, 512, 0), *w = ask(&c, EXPORT_WRITE, 100, 9000, 2);
    sim_run_for(p->rig->world, 2 * NS_PER_S);
    assert_true(!r->done && !w->done);
    assert_int_equal(await_answer(r, NULL), EIO);
    assert_int_equal(await_answer(w, NULL), EIO);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(p->rig, 1, i);
    client_close(&c);
    pair_free(p);
}

TEST(a_request_is_not_forwarded_twice)
{
    struct pair *p = pair_new(2);
    struct client c;
    client_make(&c, p, 1);
    assert_true(try_to_open(&c, "vol0+holder"));
    assert_true(sim_run_until(p->rig->world, is_settled, &c, 20 * NS_PER_S));
    assert_int_equal(c.link.state, NBD_LINK_CLOSED);
    assert_non_null(strstr(c.link.problem, "held by frontend-1"));
    client_open(&c, p, 0);
    client_close(&c);
    pair_free(p);
}

static size_t count_outages(const struct pair *p, unsigned i)
{
    json_t *status = status_peek(p->front[i].service);
    size_t n = json_array_size(json_object_get(status, "outages"));
    json_decref(status);
    return n;
}

TEST(a_standby_has_an_outage_only_while_the_holder_is_silent)
{
    struct pair *p = pair_new(3);
    sim_run_for(p->rig->world, 10 * NS_PER_S);
    assert_int_equal(count_outages(p, 1), 0);
    sim_cut(p->rig->world, "frontend-1", "frontend-2");
    sim_run_for(p->rig->world, REPORT_STALL_NS);
    assert_true(count_outages(p, 0) == 0 && count_outages(p, 1) == 1);
    sim_heal(p->rig->world, "frontend-1", "frontend-2");
    sim_run_for(p->rig->world, 10 * NS_PER_S);
    assert_int_equal(count_outages(p, 1), 0);
    pair_free(p);
}

/* A remote client with an unanswered write is disconnected. The others notice only a pause. */
TEST(a_standby_takes_over_with_its_clients)
{
    struct pair *p = pair_new(3);
    struct client quiet, reader, writer;
    client_open(&quiet, p, 1);
    client_open(&reader, p, 1);
    client_open(&writer, p, 1);
    put(&quiet, 7);
    expect(&reader, 7);
    put(&writer, 8);
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(p->rig, 0, i); /* the holder can answer nothing now */
    struct asked *write = ask(&writer, EXPORT_WRITE, 0, 4096, 9);
    sim_run_for(p->rig->world, 50 * NS_PER_MS);
    struct asked *read = ask(&reader, EXPORT_READ, 5000, 512, 0);
    kill_front(p, 0);
    assert_int_equal(await_answer(write, NULL), EXPORT_IN_DOUBT);
    assert_int_equal(writer.ended, 1);
    uint8_t got;
    assert_int_equal(await_answer(read, &got), 0);
    assert_int_equal(got, 8);
    assert_true(holds(p, 1));
    put(&quiet, 10);
    expect(&reader, 10);
    assert_int_equal(quiet.ended + reader.ended, 0);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(p->rig, 0, i);
    client_close(&quiet);
    client_close(&reader);
    pair_free(p);
}

static void end_in_order(uint64_t seed)
{
    struct pair *p = pair_new(seed);
    struct client quiet, writer, direct;
    client_open(&quiet, p, 1);
    client_open(&writer, p, 1);
    client_make(&direct, p, 0);
    assert_true(try_to_open(&direct, "vol0+holder"));
    assert_true(sim_run_until(p->rig->world, is_settled, &direct, NS_PER_S));
    put(&quiet, 1);
    put(&writer, 2);
    for (unsigned i = 0; i < REPLICAS; i++)
        p->rig->replica[i].durable_ns = (struct sim_range){300 * NS_PER_MS, 300 * NS_PER_MS};
    struct asked *before[] = {ask(&writer, EXPORT_WRITE, 0, 4096, 3),
                              ask(&direct, EXPORT_WRITE, 4096, 4096, 3)};
    sim_run_for(p->rig->world, 100 * NS_PER_MS);
    service_stop(p->front[0].service);
    sim_run_for(p->rig->world, 50 * NS_PER_MS);
    struct asked *after[] = {ask(&writer, EXPORT_WRITE, 0, 4096, 4),
                             ask(&direct, EXPORT_WRITE, 4096, 4096, 4)};
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(await_answer(before[i], NULL), 0);
        assert_int_equal(await_answer(after[i], NULL), EXPORT_IN_DOUBT);
    }
    end_front(p, 0);
    put(&quiet, 5);
    assert_int_equal(quiet.ended, 0);
    client_close(&quiet);
    pair_free(p);
}

/* Nobody hears of an error: who knows of other front ends is not told "shutting down", but done
 * with and left. */
TEST(a_holder_stops_cleanly)
{
    for (uint64_t seed = 1; seed <= 12; seed++)
        end_in_order(seed);
}

static void turned_away(struct conn *conn, int err)
{
}

static void turn_away(struct listener *l, struct conn *conn)
{
    static const struct conn_handler handler = {.on_closed = turned_away};
    ++*(unsigned *)l->user;
    conn->handler = &handler;
    conn_close(conn);
}

/* Whoever is at the holder's address has better things to do than to refuse a standby all the time.
 */
TEST(a_refused_standby_retries_at_intervals)
{
    struct pair *p = pair_new(10);
    struct listener *l;
    unsigned asked = 0;
    kill_front(p, 0);
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(p->rig, 1, i);
    struct sim_reactor *impostor = sim_reactor_new(p->rig->world, "frontend-1", UINT64_C(1) << 20);
    assert_int_equal(
        io_listen(sim_reactor_io(impostor), p->node[0].client_address, turn_away, &asked, &l), 0);
    sim_run_for(p->rig->world, NS_PER_S);
    assert_in_range(asked, 8, 12);
    listener_close(l);
    sim_run_for(p->rig->world, 100 * NS_PER_MS);
    sim_reactor_free(impostor);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(p->rig, 1, i);
    pair_free(p);
}

/* A holder that slept finds an old write in its socket, which must not reach its successor. */
TEST(a_holder_that_wakes_up_undoes_nothing)
{
    struct pair *p = pair_new(4);
    struct client old, new;
    client_open(&old, p, 0);
    client_open(&new, p, 1);
    put(&old, 1);
    sim_pause(p->front[0].sim);
    struct asked *late = ask(&old, EXPORT_WRITE, 100, 9000, 2);
    sim_run_for(p->rig->world, 5 * NS_PER_S);
    assert_true(holds(p, 1));
    put(&new, 3);
    sim_resume(p->front[0].sim);
    assert_int_equal(await_answer(late, NULL), EXPORT_IN_DOUBT);
    assert_true(sim_run_until(p->rig->world, all_serve, p, 20 * NS_PER_S)); /* it stands by */
    expect(&new, 3);
    client_open(&old, p, 0);
    expect(&old, 3);
    client_close(&old);
    client_close(&new);
    pair_free(p);
}

/*
 * A client times out and repeats a request on a new connection. A stopped front end that finds the
 * old request when it resumes must not execute it.
 */
static void abandon_and_repeat(uint64_t seed, unsigned stopped, uint64_t ns)
{
    struct pair *p = pair_for_repeating(seed, seed & 4);
    struct client old, new;
    client_open(&old, p, stopped);
    put(&old, 1);
    p->front[stopped].service->nbd.in_flight_max =
        1; /* it does not get to the connection's end in one go */
    sim_pause(p->front[stopped].sim);
    struct asked *abandoned[2];
    for (unsigned i = 0; i < 2; i++)
        abandoned[i] = ask(&old, EXPORT_WRITE, 100, 9000, 3);
    sim_run_for(p->rig->world, ns);
    client_close(&old);
    for (unsigned i = 0; i < 2; i++)
        assert_int_equal(await_answer(abandoned[i], NULL), EXPORT_IN_DOUBT);
    if (stopped == 0)
        sim_resume(p->front[0].sim);
    client_open(&new, p, 0);
    put(&new, 4);
    if (stopped == 1)
        sim_resume(p->front[1].sim);
    sim_run_for(p->rig->world, NS_PER_S);
    expect(&new, 4);
    client_close(&new);
    pair_free(p);
}

TEST(a_resumed_front_end_drops_abandoned_requests)
{
    for (uint64_t seed = 40; seed < 48; seed++) {
        abandon_and_repeat(seed, 1, 4 * NS_PER_S);    /* the standby */
        abandon_and_repeat(seed, 0, 700 * NS_PER_MS); /* the holder, whose lease has not ended */
    }
}

/* The same with slow front ends, which throttle the requests that exceed their capacity. */
static void abandon_while_throttled(uint64_t seed, unsigned at)
{
    struct pair *p = pair_for_repeating(seed, seed & 4);
    struct client old, new;
    client_open(&old, p, at);
    put(&old, 1);
    for (unsigned i = 0; i < REPLICAS; i++)
        p->rig->replica[i].durable_ns = (struct sim_range){2 * NS_PER_S, 2 * NS_PER_S};
    for (unsigned i = 0; i < FRONTS; i++)
        p->front[i].service->nbd.in_flight_max =
            1 + i; /* one waits in the holder's socket, one in the standby's */
    struct asked *abandoned[3];
    for (unsigned i = 0; i < 3; i++)
        abandoned[i] = ask(&old, EXPORT_WRITE, 4096, 8192, 2);
    sim_run_for(p->rig->world, NS_PER_S);
    client_close(&old);
    for (unsigned i = 0; i < 3; i++)
        assert_int_equal(await_answer(abandoned[i], NULL), EXPORT_IN_DOUBT);
    sim_run_for(p->rig->world, 300 * NS_PER_MS);
    client_open(&new, p, 0);
    put(&new, 3);
    sim_run_for(p->rig->world, 5 * NS_PER_S);
    expect(&new, 3);
    client_close(&new);
    pair_free(p);
}

TEST(a_throttled_and_abandoned_write_undoes_nothing)
{
    for (uint64_t seed = 50; seed < 58; seed++) {
        abandon_while_throttled(seed, 0);
        abandon_while_throttled(seed, 1);
    }
}

/* What is more than it can do waits in its socket: for a share, or for memory. */
static void hold_back(struct pair *p, uint64_t durable_ns, bool memory)
{
    for (unsigned i = 0; i < REPLICAS; i++)
        p->rig->replica[i].durable_ns = (struct sim_range){durable_ns, durable_ns};
    if (memory)
        p->front[0].service->nbd.payload_limit_bytes = 4096;
    else
        p->front[0].service->nbd.in_flight_max = 1;
}

/*
 * The holder finds an old write in its socket, and the standby that sent it cannot report that its
 * client has abandoned it.
 */
static void abandon_behind_a_stopped_standby(uint64_t seed, bool memory, bool lost)
{
    struct pair *p = pair_for_repeating(seed, seed & 4);
    struct client old, new;
    client_open(&old, p, 1);
    put(&old, 1);
    hold_back(p, 2 * NS_PER_S, memory);
    struct asked *abandoned[3];
    for (unsigned i = 0; i < 3; i++)
        abandoned[i] = ask(&old, EXPORT_WRITE, 4096, 8192, 2);
    sim_run_for(p->rig->world, NS_PER_S);
    if (lost)
        sim_cut(p->rig->world, "frontend-1", "frontend-2");
    sim_pause(p->front[1].sim);
    client_close(&old);
    for (unsigned i = 0; i < 3; i++)
        assert_int_equal(await_answer(abandoned[i], NULL), EXPORT_IN_DOUBT);
    client_open(&new, p, 0);
    put(&new, 3);
    sim_run_for(p->rig->world, 5 * NS_PER_S);
    expect(&new, 3);
    sim_resume(p->front[1].sim);
    sim_run_for(p->rig->world, 5 * NS_PER_S);
    expect(&new, 3);
    sim_heal(p->rig->world, "frontend-1", "frontend-2");
    client_close(&new);
    pair_free(p);
}

TEST(a_standby_that_stopped_undoes_nothing)
{
    for (uint64_t seed = 60; seed < 68; seed++)
        abandon_behind_a_stopped_standby(seed, seed & 1, seed & 2);
}

/* A standby that is being stopped still waits for the holder's answers, but not for clients that
 * are gone meanwhile. */
TEST(a_standby_that_ends_undoes_nothing)
{
    struct pair *p = pair_for_repeating(69, false);
    struct client old, waiting, new;
    client_open(&old, p, 1);
    p->export = "vol0";
    client_open(&waiting, p, 1);
    p->export = "vol0+single";
    put(&old, 1);
    hold_back(p, NS_PER_S, false);
    struct asked *abandoned[2], *wanted[2];
    for (unsigned i = 0; i < 2; i++) {
        abandoned[i] = ask(&old, EXPORT_WRITE, 4096, 8192, 2);
        wanted[i] = ask(&waiting, EXPORT_WRITE, 65536, 8192, 2);
    }
    sim_run_for(p->rig->world, 100 * NS_PER_MS);
    service_stop(p->front[1].service);
    client_close(&old);
    for (unsigned i = 0; i < 2; i++)
        assert_int_equal(await_answer(abandoned[i], NULL), EXPORT_IN_DOUBT);
    client_open(&new, p, 0);
    put(&new, 3);
    for (unsigned i = 0; i < 2; i++)
        assert_int_equal(await_answer(wanted[i], NULL), 0);
    sim_run_for(p->rig->world, 5 * NS_PER_S);
    expect(&new, 3);
    client_close(&new);
    pair_free(p);
}

/* Whoever is merely slow costs nobody the connection. */
static void wait_behind_a_slow_holder(uint64_t seed, bool memory)
{
    struct pair *p = pair_new(seed);
    struct client c;
    struct asked *a[12];
    client_open(&c, p, 1);
    hold_back(p, 700 * NS_PER_MS, memory);
    for (unsigned i = 0; i < ARRAY_LEN(a); i++)
        a[i] = ask(&c, i % 4 == 3 ? EXPORT_ZERO : EXPORT_WRITE, i * 8192, 8192, (uint8_t)(i + 1));
    for (unsigned i = 0; i < ARRAY_LEN(a); i++)
        assert_int_equal(await_answer(a[i], NULL), 0);
    for (unsigned i = 0; i < ARRAY_LEN(a); i++) {
        uint8_t got;
        assert_int_equal(await_answer(ask(&c, EXPORT_READ, i * 8192, 8192, 0), &got), 0);
        assert_int_equal(got, i % 4 == 3 ? 0 : i + 1);
    }
    assert_int_equal(c.ended, 0);
    client_close(&c);
    pair_free(p);
}

TEST(a_client_behind_a_slow_holder_is_served)
{
    wait_behind_a_slow_holder(70, false);
    wait_behind_a_slow_holder(71, true);
}

/* A write that waits at a standby for a holder is forgotten with its client. */
TEST(requests_of_a_disconnected_client_are_dropped)
{
    struct pair *p = pair_new(5);
    struct client gone, other;
    client_open(&gone, p, 1);
    client_open(&other, p, 1);
    put(&gone, 1);
    kill_front(p, 0);
    sim_run_for(p->rig->world, 100 * NS_PER_MS);
    struct asked *write = ask(&gone, EXPORT_WRITE, 100, 9000, 2);
    sim_run_for(p->rig->world, 100 * NS_PER_MS);
    assert_false(holds(p, 1));
    client_close(&gone);
    assert_int_equal(await_answer(write, NULL), EXPORT_IN_DOUBT);
    expect(&other, 1);
    assert_true(holds(p, 1));
    client_close(&other);
    pair_free(p);
}

enum leaving { LEAVES_IN_PEACE, LEAVES_WHILE_CUT, LEAVES_AFTER_TIMEOUT, LEAVES_WHILE_STOPPED };

/* A client of the standby leaves with writes under way, and goes to the holder. */
static void leave_a_standby(uint64_t seed, enum leaving how)
{
    struct pair *p = pair_for_repeating(seed, (seed & 4) || how == LEAVES_AFTER_TIMEOUT);
    struct client old, new;
    client_open(&old, p, 1);
    p->front[1].service->nbd.in_flight_max = 1 + seed % 4; /* some wait in its socket */
    for (unsigned i = 0; how == LEAVES_IN_PEACE && i < REPLICAS; i++)
        p->rig->replica[i].durable_ns = (struct sim_range){0, 900 * NS_PER_MS};
    if (how == LEAVES_WHILE_STOPPED)
        sim_pause(p->front[1].sim);
    else if (how != LEAVES_IN_PEACE)
        sim_cut(p->rig->world, "frontend-1", "frontend-2");
    if (how == LEAVES_AFTER_TIMEOUT)
        sim_run_for(p->rig->world, 7 * NS_PER_S);
    struct asked *left[3];
    for (unsigned i = 0; i < ARRAY_LEN(left); i++)
        left[i] = ask(&old, EXPORT_WRITE, 100, 9000, 2);
    client_leave(&old);
    for (unsigned i = 0; i < ARRAY_LEN(left); i++)
        await_answer(left[i], NULL);
    if (how == LEAVES_IN_PEACE)
        sim_run_for(p->rig->world, NS_PER_S);
    client_open(&new, p, 0);
    if (how != LEAVES_IN_PEACE)
        put(&new, 3);
    sim_run_for(p->rig->world, NS_PER_S);
    if (how == LEAVES_WHILE_STOPPED)
        sim_resume(p->front[1].sim);
    sim_heal(p->rig->world, "frontend-1", "frontend-2");
    sim_run_for(p->rig->world, 5 * NS_PER_S);
    expect(&new, how == LEAVES_IN_PEACE ? 2 : 3);
    client_close(&new);
    pair_free(p);
}

/* The writes before a DISC are executed before those of the next connection, or never. */
TEST(a_client_that_left_a_standby_undoes_nothing)
{
    for (uint64_t seed = 80; seed < 88; seed++)
        for (enum leaving how = LEAVES_IN_PEACE; how <= LEAVES_WHILE_STOPPED; how++)
            leave_a_standby(seed, how);
}
