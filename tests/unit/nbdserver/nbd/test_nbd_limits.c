/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Tests the NBD side's limits and shutdown over simulated connections: which clients are throttled
 * and in which order, which are dropped, and the state after a fence or a shutdown.
 */
#include "tests/lib/nbdserver/nbd_harness.h"

static struct harness h;
static struct client c;

static int set_up(void **state)
{
    harness_open(&h, 4, 64u << 10, 0);
    return 0;
}

static int set_up_small_arena(void **state)
{
    harness_open(&h, 5, 64u << 10, 3 * MIB);
    return 0;
}

static int tear_down(void **state)
{
    harness_close(&h);
    return 0;
}

/* ---- limits ---- */

static void expect_reply_of_read(struct client *k)
{
    uint8_t data[4096];
    assert_int_equal(take_reply(k, true, NBD_CMD_READ, 0, 0, sizeof data, data).error, 0);
}

TEST(test_in_flight_limit)
{
    h.server.in_flight_max = 8;
    h.disk.mode = MEMORY_HOLD;
    client_enter(&c, &h, "disk", false);
    for (uint32_t i = 0; i < 100; i++)
        send_request(&c, NBD_CMD_FLUSH, 0, i, 0, 0);
    for (uint32_t i = 0; i < 100; i++) {
        run_ms(&h, 5);
        assert_in_range(h.disk.n_held, 1, 8);
        memory_export_complete(&h.disk, 0);
        expect_reply(&c, false, NBD_CMD_FLUSH, i, 0);
    }
    assert_int_equal(h.disk.n_held_max, 8);
    expect_nothing(&c);
    client_close(&c);
}

/* One client has a thousand requests under way. When another one comes he gets fewer, and all of
 * them again when that one is silent. */
TEST(test_fair_shares)
{
    struct client other;
    h.disk.mode = MEMORY_HOLD;
    client_enter(&c, &h, "disk", true);
    client_enter(&other, &h, "disk", true);
    for (uint64_t i = 0; i < 4000; i++)
        send_request(&c, NBD_CMD_READ, 0, i, 0, 4096);
    run_ms(&h, 200);
    assert_int_equal(h.disk.n_held, 1024); /* alone */
    for (unsigned i = 0; i < 2200; i++) {
        if (i % 20 == 0) {
            uint64_t before = h.disk.submitted;
            send_request(&other, NBD_CMD_READ, 0, 7, 0, 4096);
            run_ms(&h, 1);
            assert_true(h.disk.submitted > before);
            memory_export_complete(&h.disk,
                                   h.disk.n_held - 1); /* it is the newest: nothing came with it */
            expect_reply_of_read(&other);
        }
        memory_export_complete(&h.disk, 0);
        run_ms(&h, 1);
        assert_true(i < 1000 || h.disk.n_held <= 128);
        assert_true(h.disk.n_held > 100); /* and it is never starved */
    }
    run_ms(&h, 200);
    for (unsigned i = 0; i < 30; i++)
        memory_export_complete(&h.disk, 0);
    run_ms(&h, 200);
    assert_int_equal(h.disk.n_held, 1024);
    client_close(&other);
    client_close(&c);
}

/* A TRIM of 4 GiB is as much work for the volume as 64 writes, a CACHE of it reads a MiB at a time;
 * and another client's small request is not to wait for a hundred of them. */
TEST(test_fair_shares_of_large_ranges)
{
    struct client other;
    h.big.mode = MEMORY_HOLD;
    client_enter(&c, &h, "big", true);
    client_enter(&other, &h, "big", true);
    static const uint16_t types[] = {NBD_CMD_TRIM, NBD_CMD_WRITE_ZEROES, NBD_CMD_CACHE};
    for (unsigned k = 0; k < ARRAY_LEN(types); k++) {
        uint16_t type = types[k];
        send_request(&other, NBD_CMD_FLUSH, 0, 7, 0, 0);
        run_ms(&h, 20);
        for (uint64_t i = 0; i < 100; i++)
            send_request(&c, type, 0, i, 0, UINT32_MAX);
        run_ms(&h, 20);
        assert_in_range(h.big.n_held, 1 + 1, 1 + 4);
        memory_export_complete(&h.big, 0);
        expect_reply(&other, true, NBD_CMD_FLUSH, 7, 0);
        for (uint64_t i = 0; i < 100; i++) {
            memory_export_complete(&h.big, 0);
            expect_reply(&c, true, type, i, 0);
            run_ms(&h, 1);
        }
    }
    client_close(&other);
    client_close(&c);
}

/* One client alone has all of it, also where it asked for NAME+holder. */
TEST(test_shares_of_a_holder)
{
    struct memory_export session;
    memory_export_init(&session, sim_reactor_io(h.server_host), "disk", DISK_BYTES);
    session.mode = MEMORY_HOLD;
    h.disk.x.session = &session.x;
    client_enter(&c, &h, "disk+holder", true);
    for (uint64_t i = 0; i < 4000; i++)
        send_request(&c, NBD_CMD_READ, 0, i, 0, 4096);
    for (unsigned i = 0; i < 1000; i++) {
        run_ms(&h, 1);
        memory_export_complete(&session, 0);
    }
    run_ms(&h, 200);
    assert_in_range(session.n_held, 1024 - 1024 / 8, 1024);
    client_close(&c);
    run_ms(&h, 7000); /* The export must outlive the paused connection. */
    assert_int_equal(h.server.n_connections, 0);
    memory_export_complete_all(&session);
    memory_export_free(&session);
}

/*
 * Four clients share the memory for little more than one request. They are admitted in order, and
 * no request is lost.
 */
TEST(test_payload_limit)
{
    struct client k[4];
    h.server.payload_limit_bytes = 5 * MIB / 2;
    h.disk.mode = MEMORY_HOLD;
    for (uint32_t i = 0; i < 4; i++) {
        client_enter(&k[i], &h, "disk", false);
        for (uint32_t j = 0; j < 2; j++)
            send_write(&k[i], 0, j, (2 * i + j) * MIB, pattern + i + 4 * j, MIB);
        run_ms(&h, 100);
    }
    for (uint32_t n = 0; n < 8; n++) {
        run_ms(&h, 200);
        assert_int_equal(h.disk.n_held, 1);
        assert_true(h.server.payload_bytes <= h.server.payload_limit_bytes);
        memory_export_complete(&h.disk, 0);
    }
    for (uint32_t i = 0; i < 4; i++)
        for (uint32_t j = 0; j < 2; j++) {
            expect_reply(&k[i], false, NBD_CMD_WRITE, j, 0);
            assert_memory_equal(h.disk.bytes + (2 * i + j) * MIB, pattern + i + 4 * j, MIB);
        }
    /* One that is larger than the limit goes through all the same. */
    send_write(&k[0], 0, 1, 0, pattern, 4 * MIB);
    run_ms(&h, 300);
    assert_int_equal(h.disk.n_held, 1);
    memory_export_complete(&h.disk, 0);
    expect_reply(&k[0], false, NBD_CMD_WRITE, 1, 0);
    /* Small ones don't overtake those who wait, though there is room for them. */
    send_write(&k[0], 0, 1, 0, pattern, MIB);
    run_ms(&h, 300);
    assert_int_equal(h.disk.n_held, 1);
    send_write(&k[1], 0, 1, 0, pattern, MIB);
    run_ms(&h, 50);
    send_write(&k[2], 0, 1, 0, pattern, 4096);
    run_ms(&h, 50);
    assert_int_equal(h.disk.n_held, 1);
    memory_export_complete(&h.disk, 0);
    run_ms(&h, 300);
    assert_int_equal(h.disk.n_held, 2);
    memory_export_complete_all(&h.disk);
    for (uint32_t i = 0; i < 3; i++)
        expect_reply(&k[i], false, NBD_CMD_WRITE, 1, 0);
    for (uint32_t i = 0; i < 4; i++)
        client_close(&k[i]);
    assert_int_equal(log_warning_count(), 0);
}

/* A volume that does not answer keeps what it holds, and has clients who wait. The others go on. */
TEST(test_payload_limit_of_each_volume)
{
    struct client dead[3], other;
    h.server.payload_limit_bytes = 4 * MIB;
    h.disk.mode = MEMORY_HOLD;
    for (uint32_t i = 0; i < 3; i++) {
        client_enter(&dead[i], &h, "disk", true);
        for (uint32_t j = 0; j < 64; j++)
            send_request(&dead[i], i == 0 ? NBD_CMD_READ : NBD_CMD_TRIM, 0, j, j * (MIB / 8),
                         MIB / 8);
        send_write(&dead[i], 0, 64, 0, pattern, MIB / 8);
    }
    run_ms(&h, 100);
    assert_int_equal(h.server.payload_bytes / MIB, 2);
    client_enter(&other, &h, "big", true);
    for (uint32_t i = 0; i < 20; i++) {
        send_write(&other, 0, i, 0, pattern, MIB / 2);
        send_write(&other, 0, i, 0, pattern, MIB / 2);
        expect_reply(&other, true, NBD_CMD_WRITE, i, 0);
        expect_reply(&other, true, NBD_CMD_WRITE, i, 0);
    }
    h.big.mode = MEMORY_HOLD;
    for (uint32_t i = 0; i < 20; i++)
        send_write(&other, 0, i, 0, pattern, MIB / 4);
    run_ms(&h, 100);
    assert_int_equal(h.big.n_held, 4); /* half of what is left */
    assert_true(h.server.payload_bytes <= h.server.payload_limit_bytes);
    h.disk.mode = h.big.mode = MEMORY_AT_ONCE;
    memory_export_complete_all(&h.big);
    for (uint32_t i = 0; i < 20; i++)
        expect_reply(&other, true, NBD_CMD_WRITE, i, 0);
    memory_export_complete_all(&h.disk);
    client_close(&other);
    for (uint32_t i = 0; i < 3; i++)
        client_close(&dead[i]);
}

/* What takes no memory waits for none: other front ends take a holder that does not answer a FLUSH
 * for dead. */
TEST(test_flush_needs_no_memory)
{
    struct client k[2];
    h.server.payload_limit_bytes = 3 * MIB / 2;
    h.disk.mode = MEMORY_HOLD;
    for (uint32_t i = 0; i < 2; i++) {
        client_enter(&k[i], &h, "disk", false);
        send_write(&k[i], 0, i, i * MIB, pattern, MIB);
    }
    run_ms(&h, 100);
    assert_int_equal(h.disk.n_held, 1);
    client_enter(&c, &h, "big", false);
    expect_alive(&c, false);
    client_close(&c);
    for (uint32_t i = 0; i < 2; i++) {
        memory_export_complete(&h.disk, 0);
        expect_reply(&k[i], false, NBD_CMD_WRITE, i, 0);
        client_close(&k[i]);
    }
}

/* The arena is smaller than what the clients want at once. */
TEST(test_arena_used_up, WITH(set_up_small_arena, tear_down))
{
    struct client k[4];
    struct buf *taken =
        buf_alloc(sim_reactor_io(h.server_host)->arena, 2 * MIB); /* somebody else's */
    assert_non_null(taken);
    h.disk.mode = MEMORY_HOLD;
    for (uint32_t i = 0; i < 4; i++) {
        client_enter(&k[i], &h, "disk", false);
        send_write(&k[i], 0, i, i * 2 * MIB + 1, pattern + i, MIB + 5);
    }
    run_ms(&h, 2000);
    assert_int_equal(h.disk.n_held,
                     0); /* each needs two buffers of 1 MiB or so: none is half admitted */
    assert_int_equal(arena_used_bytes(sim_reactor_io(h.server_host)->arena), 2 * MIB);
    buf_unref(taken);
    for (uint32_t n = 0; n < 4; n++) {
        run_ms(&h, 2000);
        assert_in_range(h.disk.n_held, 1, 2);
        memory_export_complete(&h.disk, 0);
    }
    for (uint32_t i = 0; i < 4; i++) {
        expect_reply(&k[i], false, NBD_CMD_WRITE, i, 0);
        assert_memory_equal(h.disk.bytes + i * 2 * MIB + 1, pattern + i, MIB + 5);
        client_close(&k[i]);
    }
}

/* A client that does not take its replies is not read, and gets them all later. Replies are the
 * export's buffers, not copies. */
TEST(test_unsent_limit)
{
    h.server.unsent_max_bytes = 4 * MIB;
    memcpy(h.disk.bytes, pattern, DISK_BYTES);
    client_enter(&c, &h, "disk", true);
    client_stop_reading(&c, true);
    for (uint32_t i = 0; i < 40; i++)
        send_request(&c, NBD_CMD_READ, 0, i, 0, MIB);
    run_ms(&h, 2000);
    assert_in_range(h.disk.submitted, 4, 8);
    uint64_t used = arena_used_bytes(sim_reactor_io(h.server_host)->arena);
    assert_in_range(used, 3 * MIB, h.disk.submitted * MIB);
    assert_in_range(h.server.payload_bytes, 4 * MIB, 6 * MIB);
    client_stop_reading(&c, false);
    for (uint32_t i = 0; i < 40; i++) {
        struct reply_seen s = take_reply(&c, true, NBD_CMD_READ, 0, 0, MIB, buffer);
        assert_true(s.cookie == i && s.error == 0);
        assert_memory_equal(buffer, pattern, MIB);
    }
    expect_alive(&c, true);
    client_close(&c);
    assert_int_equal(log_warning_count(), 0);
}

static void write_within_50_ms(struct client *k, uint32_t bytes)
{
    uint64_t begin = sim_now(h.w);
    send_write(k, 0, 5, 0, pattern, bytes);
    expect_reply(k, true, NBD_CMD_WRITE, 5, 0);
    assert_in_range(sim_now(h.w) - begin, 0, 50 * NS_PER_MS);
}

/* Over a slow line: it takes its replies, some kilobytes in 100 ms, and always wants more. */
static void enter_from_afar(struct client *k, const char *host)
{
    struct sim_reactor *near = h.client_host;
    h.client_host = sim_reactor_new(h.w, host, UINT64_C(1) << 30);
    sim_link(h.w, "server", host)->ns_per_kib = 10 * NS_PER_MS;
    client_enter(k, &h, "disk", true);
    h.client_host = near;
    for (uint32_t i = 0; i < 200; i++)
        send_request(k, NBD_CMD_READ, 0, i, 0, MIB / 4);
    run_ms(&h, 300);
}

/* Several backups, and one who is fast. */
TEST(test_slow_clients)
{
    static const char *const hosts[] = {"far-1", "far-2", "far-3", "far-4"};
    struct client slow[4];
    h.server.payload_limit_bytes = 32 * MIB;
    memcpy(h.disk.bytes, pattern, DISK_BYTES);
    client_enter(&c, &h, "disk", true);
    for (uint32_t i = 0; i < 4; i++) {
        enter_from_afar(&slow[i], hosts[i]);
        for (uint32_t k = 0; k < 20; k++)
            write_within_50_ms(&c, k % 2 ? MIB : 4096);
    }
    assert_true(h.disk.submitted < 4 * 200);
    for (uint32_t i = 0; i < 4; i++)
        client_close(&slow[i]);
    client_close(&c);
}

/* It had all the memory before anybody else came. */
TEST(test_slow_client_that_was_first)
{
    struct client slow;
    h.server.payload_limit_bytes = 32 * MIB;
    memcpy(h.disk.bytes, pattern, DISK_BYTES);
    h.disk.mode = MEMORY_HOLD;
    enter_from_afar(&slow, "far");
    assert_int_equal(h.server.payload_bytes, 16 * MIB);
    h.disk.mode = MEMORY_AT_ONCE;
    memory_export_complete_all(&h.disk);
    client_enter(&c, &h, "disk", true);
    for (uint32_t k = 0; k < 20; k++)
        write_within_50_ms(&c, 4096);
    assert_true(h.server.payload_bytes > 12 * MIB);
    client_close(&slow);
    client_close(&c);
}

/* Who holds memory, makes no progress and lets others wait is dropped after a while; alone it may
 * take its time. */
TEST(test_stalled_client)
{
    struct client payload, replies, elsewhere;
    h.server.payload_limit_bytes = 9 * MIB;
    memcpy(h.disk.bytes, pattern, DISK_BYTES);
    client_enter(&payload, &h, "disk", false);
    send_request(&payload, NBD_CMD_WRITE, 0, 1, 0, MIB + 4096);
    client_send(&payload, pattern, 1000);
    client_enter(&replies, &h, "disk", false);
    client_stop_reading(&replies, true);
    send_request(&replies, NBD_CMD_READ, 0, 1, 0, 6 * MIB);
    run_ms(&h, 500000);
    assert_int_equal(log_warning_count(), 0);
    client_enter(&elsewhere, &h, "big", false); /* nobody waits for its memory */
    client_stop_reading(&elsewhere, true);
    send_request(&elsewhere, NBD_CMD_READ, 0, 1, 0, 2 * MIB);
    client_enter(&c, &h, "disk", false);
    send_write(&c, 0, 5, 0, pattern, 3 * MIB);
    run_ms(&h, 50000);
    assert_int_equal(unread(&c), 0);
    assert_false(payload.gone || replies.gone);
    run_ms(&h, 20000);
    assert_true(logged("(it has not sent all data of a write) while other clients wait for the "
                       "memory that it uses"));
    assert_true(logged(
        "(it does not read its replies) while other clients wait for the memory that it uses"));
    expect_reply(&c, false, NBD_CMD_WRITE, 5, 0);
    assert_int_equal(log_warning_count(), 2);
    client_close(&elsewhere);
    client_close(&payload);
    client_close(&replies);
    client_close(&c);
}

TEST(test_stalled_but_alone)
{
    client_enter(&c, &h, "disk", false);
    send_request(&c, NBD_CMD_WRITE, 0, 1, 0, MIB);
    client_send(&c, pattern, 1000);
    run_ms(&h, 1000000);
    assert_false(c.gone);
    client_send(&c, pattern + 1000, MIB - 1000);
    expect_reply(&c, false, NBD_CMD_WRITE, 1, 0);
    client_close(&c);
}

/* A payload that comes bit by bit has all the time while nobody else wants the memory, or only now
 * and then. */
TEST(test_slowly_sent_payload)
{
    struct client slow;
    h.server.payload_limit_bytes = 9 * MIB;
    client_enter(&slow, &h, "disk", false);
    send_request(&slow, NBD_CMD_WRITE, 0, 1, 0, 4 * MIB);
    for (uint32_t i = 0; i < 4; i++) {
        client_enter(&c, &h, "disk", false);
        send_write(&c, 0, 5, 0, pattern, 3 * MIB);
        run_ms(&h, 5000);
        assert_int_equal(unread(&c), 0);
        client_close(&c);
        run_ms(&h, 100000);
        client_send(&slow, pattern, MIB);
    }
    expect_reply(&slow, false, NBD_CMD_WRITE, 1, 0);
    send_request(&slow, NBD_CMD_WRITE, 0, 2, 0, 4 * MIB);
    client_enter(&c, &h, "disk", false);
    send_write(&c, 0, 5, 0, pattern, 3 * MIB);
    for (uint32_t i = 0; i < 2; i++) {
        run_ms(&h, 25000);
        client_send(&slow, pattern, MIB);
    }
    assert_false(slow.gone);
    expect_reply(&c, false, NBD_CMD_WRITE, 5, 0);
    assert_true(slow.gone);
    client_close(&slow);
    client_close(&c);
}

/* Replies are taken piece by piece while somebody else wants the memory. */
static void take_by_driblets(size_t bytes, bool enough)
{
    struct client slow;
    sim_config(h.w)->pipe_bytes = 64u << 10;
    h.server.payload_limit_bytes = 9 * MIB;
    memcpy(h.disk.bytes, pattern, DISK_BYTES);
    client_enter(&slow, &h, "disk", false);
    client_stop_reading(&slow, true);
    send_request(&slow, NBD_CMD_READ, 0, 1, 0, 8 * MIB);
    run_ms(&h, 100);
    client_enter(&c, &h, "disk", false);
    send_write(&c, 0, 5, 0, pattern, 3 * MIB);
    for (uint32_t i = 0; i < 3; i++) {
        size_t before = unread(&slow);
        run_ms(&h, 40000);
        if (unread(&c) > 0)
            break;
        client_stop_reading(&slow, false);
        while (unread(&slow) < before + bytes)
            sim_run_for(h.w, 10000);
        client_stop_reading(&slow, true);
    }
    assert_int_equal(unread(&c) == 0, enough);
    client_close(&slow);
    client_close(&c);
}

TEST(test_slowly_read_replies)
{
    take_by_driblets(5 * MIB / 4, true);
    take_by_driblets(4096, false);
}

/* A paused connection is not read, but its end is noticed even if no request completes. */
TEST(test_throttled_and_gone)
{
    h.server.in_flight_max = 1;
    h.disk.mode = MEMORY_HOLD;
    client_enter(&c, &h, "disk", false);
    for (uint32_t i = 0; i < 2; i++)
        send_write(&c, 0, i, 0, pattern, 4096);
    run_ms(&h, 10);
    conn_finish(c.conn);
    run_ms(&h, 7000);
    assert_int_equal(h.server.n_connections, 0);
    memory_export_complete_all(&h.disk);
    assert_int_equal(h.disk.abandoned, 1);
    client_close(&c);
}

/* The same while the server shuts down: that it wants nothing more is not the client's DISC. */
TEST(test_gone_during_a_shutdown)
{
    h.disk.mode = MEMORY_HOLD;
    client_enter(&c, &h, "disk", false);
    send_write(&c, 0, 1, 0, pattern, 4096);
    run_ms(&h, 10);
    nbd_server_shutdown(&h.server, NULL);
    conn_finish(c.conn);
    run_ms(&h, 7000);
    assert_int_equal(h.server.n_connections, 0);
    memory_export_complete_all(&h.disk);
    assert_int_equal(h.disk.abandoned, 1);
    client_close(&c);
}

/* 33: the requests before a DISC are executed, however long they are throttled. */
TEST(test_throttled_client_disconnects)
{
    h.server.in_flight_max = 1;
    h.server.payload_limit_bytes = 4096;
    h.disk.mode = MEMORY_HOLD;
    for (uint32_t n = 0; n < 16; n++) {
        client_enter(&c, &h, "disk", false);
        for (uint32_t i = 0; i < 5; i++)
            send_write(&c, 0, i, i * 8192, pattern + n + i, 8192);
        send_request(&c, NBD_CMD_DISC, 0, 5, 0, 0);
        run_ms(&h, 700 * n);
        for (uint32_t i = 0; i < 10; i++) {
            run_ms(&h, 150);
            memory_export_complete_all(&h.disk);
        }
        for (uint32_t i = 0; i < 5; i++)
            assert_memory_equal(h.disk.bytes + i * 8192, pattern + n + i, 8192);
        assert_int_equal(h.server.n_connections, 0);
        client_close(&c);
    }
}

/* Reads have no payload in the socket that would bound them. */
TEST(test_reads_after_a_hangup_are_bounded)
{
    h.server.payload_limit_bytes = 4 * MIB;
    h.big.mode = MEMORY_HOLD;
    client_enter(&c, &h, "big", false);
    for (uint32_t i = 0; i < 40; i++)
        send_request(&c, NBD_CMD_READ, 0, i, 0, MIB);
    send_request(&c, NBD_CMD_DISC, 0, 40, 0, 0);
    conn_finish(c.conn);
    for (uint32_t i = 0; i < 20; i++) {
        run_ms(&h, 20);
        assert_true(h.server.payload_bytes <= 4 * MIB);
    }
    assert_int_equal(h.server.requests, 2);
    client_close(&c);
    for (uint32_t i = 0; i < 10; i++) {
        run_ms(&h, 20);
        memory_export_complete_all(&h.big);
    }
    assert_int_equal(h.server.n_connections, 0);
}

/* They come again and again, and say nothing, or not what they want. Who is served stays, and who
 * comes is served. */
TEST(test_pending_connections_keep_no_client_out)
{
    struct client silent[8], other;
    h.server.connections_max = 7;
    client_enter(&other, &h, "disk", false);
    for (uint32_t i = 0; i < 8; i++) {
        client_open(&silent[i], &h);
        run_ms(&h, 10);
        if (i % 2)
            send_client_flags(&silent[i], 3);
    }
    client_enter(&c, &h, "disk", false);
    for (uint32_t i = 0; i < 8; i++) {
        assert_int_equal(silent[i].gone, i < 2);
        client_close(&silent[i]);
    }
    expect_alive(&c, false);
    expect_alive(&other, false);
    client_close(&other);
    client_close(&c);
}

TEST(test_bad_handshakes_do_not_fill_the_log)
{
    for (unsigned i = 0; i < 300; i++) {
        client_greet(&c, &h, 0xff);
        run_ms(&h, 10);
        client_close(&c);
    }
    assert_int_equal(log_warning_count(), 100);
}

/* Their volume does not answer, and they said DISC and left. What they had written is done all the
 * same. */
TEST(test_ended_connections_keep_no_client_out)
{
    struct client left[8], other;
    h.server.connections_max = 8;
    h.disk.mode = MEMORY_HOLD;
    for (uint32_t i = 0; i < 8; i++) {
        client_enter(&left[i], &h, "disk", false);
        send_write(&left[i], 0, 1, i * 4096, pattern + i, 4096);
        if (i == 0)
            continue;
        send_request(&left[i], NBD_CMD_DISC, 0, 2, 0, 0);
        run_ms(&h, 10);
        if (i > 1)
            conn_finish(left[i].conn);
    }
    run_ms(&h, 100);
    assert_int_equal(h.server.n_connections, 8);
    client_enter(&other, &h, "big", false);
    expect_alive(&other, false);
    client_enter(&c, &h, "big", false);
    expect_alive(&c, false);
    memory_export_complete_all(&h.disk);
    assert_int_equal(h.disk.abandoned, 0);
    assert_memory_equal(h.disk.bytes + 2 * 4096, pattern + 2, 4096);
    for (uint32_t i = 0; i < 2; i++)
        expect_reply(&left[i], false, NBD_CMD_WRITE, 1, 0);
    for (uint32_t i = 0; i < 8; i++)
        client_close(&left[i]);
    client_close(&other);
    client_close(&c);
}

/* ---- drop and shutdown ---- */

TEST(test_drop)
{
    struct client a, b, haggling;
    h.disk.mode = h.big.mode = MEMORY_HOLD;
    client_enter(&a, &h, "disk", false);
    client_enter(&b, &h, "big", false);
    client_greet(&haggling, &h, 3);
    send_write(&a, 0, 1, 0, pattern, 4096);
    send_request(&a, NBD_CMD_WRITE, 0, 2, 0, MIB);
    send_write(&b, 0, 1, 0, pattern, 4096);
    run_ms(&h, 100);
    nbd_server_drop(&h.server, &h.disk.x, "disk was taken over by nbdserver-2");
    expect_end(&a);
    assert_true(logged("disk was taken over by nbdserver-2; connection closed"));
    assert_int_equal(log_warning_count(), 1);
    memory_export_complete_all(&h.disk);
    assert_int_equal(h.disk.abandoned, 1);
    memory_export_complete_all(&h.big);
    expect_reply(&b, false, NBD_CMD_WRITE, 1, 0);
    expect_nothing(&haggling);
    nbd_server_drop(&h.server, NULL, "all");
    expect_end(&b);
    expect_nothing(&haggling);
    client_close(&a);
    client_close(&b);
    client_close(&haggling);
}

/* An export that drops its clients from within submit(). */
static struct export *fenced;
static void (*real_submit)(struct export *x, struct export_request *r);

static void submit_and_fence(struct export *x, struct export_request *r)
{
    if (r->length == 13)
        nbd_server_drop(&h.server, fenced, "fenced");
    r->error = NBD_ESHUTDOWN;
    r->done(r);
}

TEST(test_drop_inside_submit)
{
    fenced = &h.disk.x;
    h.disk.x.submit = submit_and_fence;
    client_enter(&c, &h, "disk", false);
    send_write(&c, 0, 1, 0, pattern, 12);
    send_write(&c, 0, 2, 0, pattern, 13);
    send_write(&c, 0, 3, 0, pattern, 14);
    run_ms(&h, 50);
    assert_true(c.gone);
    client_close(&c);
    real_submit = NULL;
}

static void on_drained(struct nbd_server *s)
{
    assert_int_equal(s->n_connections, 0);
    h.drained++;
}

TEST(test_33_shutdown)
{
    struct client idle, busy;
    h.disk.mode = MEMORY_HOLD;
    client_enter(&c, &h, "disk", true);
    client_enter(&idle, &h, "disk", true);
    client_enter(&busy, &h, "disk", true);
    send_write(&c, 0, 1, 0, pattern, 100000);
    run_ms(&h, 100);
    send_write(&busy, 0, 5, MIB, pattern, 4096);
    run_ms(&h, 100);
    assert_int_equal(h.disk.n_held, 2);
    nbd_server_shutdown(&h.server, on_drained);
    send_write(&c, 0, 2, 0, pattern, 5000); /* not read: whoever connects again sends it again */
    send_request(&c, NBD_CMD_READ, 0, 3, 0, 5000);
    expect_end(&idle);
    assert_int_equal(h.drained, 0);
    memory_export_complete(&h.disk, 0);
    expect_reply(&c, true, NBD_CMD_WRITE, 1, 0);
    expect_end(&c);
    assert_int_equal(h.drained, 0);
    memory_export_complete(&h.disk, 0);
    expect_reply(&busy, true, NBD_CMD_WRITE, 5, 0);
    expect_end(&busy);
    run_ms(&h, 100);
    assert_int_equal(h.drained, 1);
    client_close(&c);
    client_close(&idle);
    client_close(&busy);
}

/* A client that does not read its last replies cannot delay a shutdown for ever. */
TEST(test_33_shutdown_of_a_stopped_client)
{
    memcpy(h.disk.bytes, pattern, DISK_BYTES);
    client_enter(&c, &h, "disk", true);
    client_stop_reading(&c, true);
    send_request(&c, NBD_CMD_READ, 0, 1, 0, 6 * MIB);
    run_ms(&h, 1000);
    nbd_server_shutdown(&h.server, on_drained);
    run_ms(&h, 9000);
    assert_int_equal(h.drained, 0);
    run_ms(&h, 3000);
    assert_int_equal(h.drained, 1);
    client_close(&c);
}

EACH_TEST(WITH(set_up, tear_down));
ALL_TESTS(WITH(harness_buffers_make, harness_buffers_free));
