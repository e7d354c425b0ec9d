/* SPDX-License-Identifier: Apache-2.0 */
/* Extended headers over simulated connections: what must be agreed on first, lengths of 64 bits,
 * payloads where they belong and where they don't. Everything else that the transmission phase does
 * runs with them too, in test_nbd_transmit.c and test_nbd_status.c.
 *
 * The numbers in names are those of tests/nbd/conformance.md. */
#include "tests/lib/nbdserver/nbd_harness.h"

#include <stdio.h>
#include <stdlib.h>

#include "nbdserver/nbd/conn_internal.h"

#define GIB (UINT64_C(1) << 30)

static struct harness h;
static struct client c;

static int set_up_bytes(void **state)
{
    harness_open(&h, 8, 1, 0);
    h.extended = true;
    return 0;
}

static int set_up_pieces(void **state)
{
    harness_open(&h, 9, 4096, 0);
    h.extended = true;
    return 0;
}

static int tear_down(void **state)
{
    harness_close(&h);
    return 0;
}

/* ---- 37: agreement, and every reply ---- */

TEST(test_37_precedence)
{
    client_greet_structured(&c, &h); /* without STRUCTURED_REPLY */
    send_option(&c, NBD_OPT_STRUCTURED_REPLY, NULL, 0);
    expect_option_error(&c, NBD_OPT_STRUCTURED_REPLY, NBD_REP_ERR_EXT_HEADER_REQD,
                        "already negotiated");
    send_option(&c, NBD_OPT_EXTENDED_HEADERS, "x", 1);
    expect_option_error(&c, NBD_OPT_EXTENDED_HEADERS, NBD_REP_ERR_INVALID, "no data");
    assert_int_equal(client_go(&c, "disk"),
                     0xded); /* DF, and no payload of BLOCK_STATUS: no context was selected */
    expect_alive(&c, true);
    client_close(&c);
    /* After STRUCTURED_REPLY it is agreed on all the same. */
    client_greet(&c, &h, 3);
    send_option(&c, NBD_OPT_STRUCTURED_REPLY, NULL, 0);
    assert_int_equal(take_option_reply(&c, NBD_OPT_STRUCTURED_REPLY).type, NBD_REP_ACK);
    send_option(&c, NBD_OPT_EXTENDED_HEADERS, NULL, 0);
    assert_int_equal(take_option_reply(&c, NBD_OPT_EXTENDED_HEADERS).type, NBD_REP_ACK);
    c.extended = true;
    select_allocation(&c, "disk");
    assert_int_equal(client_go(&c, "disk"), 0x1ded);
    expect_alive(&c, true);
    client_close(&c);
}

/* "A client MUST NOT use NBD_OPT_EXPORT_NAME", which has no error reply. */
TEST(test_37_export_name)
{
    client_greet_structured(&c, &h);
    send_option(&c, NBD_OPT_EXPORT_NAME, "disk", 4);
    expect_end(&c);
    assert_true(logged("extended headers need NBD_OPT_GO"));
    client_close(&c);
}

TEST(test_37_every_reply_names_the_offset)
{
    static const uint16_t types[] = {NBD_CMD_WRITE, NBD_CMD_TRIM, NBD_CMD_WRITE_ZEROES,
                                     NBD_CMD_CACHE, 77};
    client_enter(&c, &h, "disk", true);
    for (size_t i = 0; i < ARRAY_LEN(types); i++)
        for (uint64_t offset = 5; offset < 1000 * GIB; offset *= 100) {
            send_request(&c, types[i], 0, 1, offset, 10);
            if (types[i] == NBD_CMD_WRITE)
                client_send(&c, pattern, 10);
            struct reply_seen s = take_reply(&c, true, types[i], 0, offset, 10, NULL);
            assert_int_equal(s.error != 0, types[i] == 77 || offset > DISK_BYTES);
        }
    expect_alive(&c, true);
    client_close(&c);
}

/* ---- 38: 64 bits ---- */

TEST(test_38_long_requests)
{
    static const uint16_t types[] = {NBD_CMD_WRITE_ZEROES, NBD_CMD_TRIM, NBD_CMD_CACHE};
    client_enter(&c, &h, "big", true);
    for (size_t i = 0; i < ARRAY_LEN(types); i++) {
        send_request(&c, types[i], 0, i, 4096, BIG_BYTES - 4096);
        expect_reply(&c, true, types[i], i, 0);
        assert_true(h.big.last.length == BIG_BYTES - 4096 && h.big.last.offset == 4096);
    }
    assert_int_equal(h.big.submitted, ARRAY_LEN(types));
    client_close(&c);
}

TEST(test_38_long_status)
{
    client_greet_structured(&c, &h);
    select_allocation(&c, "big");
    client_go(&c, "big");
    h.big.bytes[8 * GIB] = 1;
    send_request(&c, NBD_CMD_BLOCK_STATUS, 0, 1, 10, BIG_BYTES - 10);
    struct reply_seen s = take_reply(&c, true, NBD_CMD_BLOCK_STATUS, 0, 10, BIG_BYTES - 10, NULL);
    assert_int_equal(s.n_extents, 3);
    assert_true(s.extent[0].length == 8 * GIB - 10 && s.extent[0].flags == 3);
    assert_true(s.extent[1].length == 4096 && s.extent[1].flags == 0);
    assert_true(s.extent[2].length == GIB - 4096 && s.extent[2].flags == 3);
    client_close(&c);
}

/* What is left of these in 32 bits would be in bounds. */
TEST(test_38_nothing_is_truncated)
{
    static const uint64_t lengths[] = {UINT64_C(1) << 32, (UINT64_C(1) << 32) + 4096,
                                       UINT64_C(1) << 63, UINT64_MAX};
    static const struct {
        uint16_t type;
        uint32_t error;
    } cases[] = {{NBD_CMD_READ, NBD_EINVAL},         {NBD_CMD_TRIM, NBD_EINVAL},
                 {NBD_CMD_WRITE_ZEROES, NBD_ENOSPC}, {NBD_CMD_CACHE, NBD_EINVAL},
                 {NBD_CMD_FLUSH, NBD_EINVAL},        {NBD_CMD_BLOCK_STATUS, NBD_EINVAL}};
    client_greet_structured(&c, &h);
    select_allocation(&c, "disk");
    client_go(&c, "disk");
    for (size_t i = 0; i < ARRAY_LEN(cases); i++)
        for (size_t k = 0; k < ARRAY_LEN(lengths); k++) {
            send_request(&c, cases[i].type, 0, k, 0, lengths[k]);
            expect_reply(&c, true, cases[i].type, k, cases[i].error);
        }
    assert_int_equal(h.disk.submitted, 0);
    client_close(&c);
    client_enter(&c, &h, "big", true);
    send_request(&c, NBD_CMD_READ, 0, 9, 0, (UINT64_C(1) << 32) + 4096);
    expect_reply(&c, true, NBD_CMD_READ, 9, NBD_EOVERFLOW);
    expect_alive(&c, true);
    client_close(&c);
}

/* ---- 38, 39: payloads ---- */

TEST(test_38_write_without_the_flag)
{
    client_enter(&c, &h, "disk", true);
    struct nbd_extended_request r = {htobe32(NBD_EXTENDED_REQUEST_MAGIC),
                                     0,
                                     htobe16(NBD_CMD_WRITE),
                                     6,
                                     htobe64(4096),
                                     htobe64(100)};
    client_send(&c, &r, sizeof r);
    client_send(&c, pattern, 100);
    expect_reply(&c, true, NBD_CMD_WRITE, 6, 0);
    assert_memory_equal(h.disk.bytes + 4096, pattern, 100);
    expect_alive(&c, true);
    client_close(&c);
}

TEST(test_39_unexpected_payloads)
{
    static const uint16_t types[] = {NBD_CMD_READ,
                                     NBD_CMD_FLUSH,
                                     NBD_CMD_TRIM,
                                     NBD_CMD_CACHE,
                                     NBD_CMD_WRITE_ZEROES,
                                     NBD_CMD_BLOCK_STATUS,
                                     99};
    client_enter(&c, &h, "disk", true); /* no context: BLOCK_STATUS has no payload either */
    for (size_t i = 0; i < ARRAY_LEN(types); i++)
        for (uint32_t length = 1; length < 100000; length = 3 * length + 9) {
            send_request(&c, types[i], NBD_CMD_FLAG_PAYLOAD_LEN, length, 0, length);
            client_send(&c, pattern, length);
            expect_reply(&c, true, types[i], length, NBD_EINVAL);
        }
    assert_int_equal(h.disk.submitted, 0);
    expect_alive(&c, true);
    client_close(&c);
}

TEST(test_39_endless_payload)
{
    static const uint16_t types[] = {NBD_CMD_WRITE, NBD_CMD_READ};
    static const uint64_t lengths[] = {32 * MIB + 1, (UINT64_C(1) << 32) + 1, UINT64_MAX};
    for (size_t i = 0; i < ARRAY_LEN(types); i++)
        for (size_t k = 0; k < ARRAY_LEN(lengths); k++) {
            client_enter(&c, &h, "big", true);
            send_request(&c, types[i], NBD_CMD_FLAG_PAYLOAD_LEN, 1, 0, lengths[k]);
            expect_end(&c);
            client_close(&c);
        }
    assert_true(logged("exceeds the maximum of 33554432"));
}

/* ---- 40: BLOCK_STATUS with a payload ---- */

static uint32_t ask_with(const void *payload, uint32_t len, uint64_t offset, uint64_t length)
{
    send_request(&c, NBD_CMD_BLOCK_STATUS, NBD_CMD_FLAG_PAYLOAD_LEN, 4, offset, len);
    client_send(&c, payload, len);
    struct reply_seen s = take_reply(&c, true, NBD_CMD_BLOCK_STATUS, 0, offset, length, NULL);
    assert_true(s.cookie == 4);
    if (!s.error)
        assert_true(s.n_extents == 1 && s.extent[0].length == length);
    return s.error;
}

TEST(test_40_status_payload)
{
    struct {
        uint64_t length;
        uint32_t id[3];
    } p = {htobe64(BIG_BYTES - 512),
           {htobe32(NBD_BASE_ALLOCATION_ID), htobe32(NBD_BASE_ALLOCATION_ID), 0}};
    client_greet_structured(&c, &h);
    select_allocation(&c, "big");
    client_go(&c, "big");
    assert_int_equal(ask_with(&p, 12, 512, BIG_BYTES - 512), 0);
    assert_int_equal(ask_with(&p, 12, 513, BIG_BYTES), NBD_EINVAL); /* beyond the end by one */
    assert_int_equal(ask_with(&p, 16, 0, BIG_BYTES), NBD_EINVAL);   /* the same context twice */
    assert_int_equal(ask_with(&p, 20, 0, BIG_BYTES), NBD_EINVAL);
    assert_int_equal(ask_with(&p, 8, 0, BIG_BYTES), NBD_EINVAL); /* none */
    assert_int_equal(ask_with(&p, 7, 0, BIG_BYTES), NBD_EINVAL);
    assert_int_equal(ask_with(&p, 13, 0, BIG_BYTES), NBD_EINVAL);
    p.id[0] = htobe32(NBD_BASE_ALLOCATION_ID + 1);
    assert_int_equal(ask_with(&p, 12, 0, BIG_BYTES), NBD_EINVAL); /* an unknown one */
    expect_alive(&c, true);
    client_close(&c);
}

/* "Servers MUST NOT advertise this bit unless the client successfully negotiates extended headers".
 */
TEST(test_40_compact_status_has_no_payload)
{
    h.extended = false;
    client_greet_structured(&c, &h);
    select_allocation(&c, "disk");
    assert_int_equal(client_go(&c, "disk"), 0xded);
    send_request(&c, NBD_CMD_BLOCK_STATUS, NBD_CMD_FLAG_PAYLOAD_LEN, 4, 0, 12);
    expect_reply(&c, true, NBD_CMD_BLOCK_STATUS, 4, NBD_EINVAL);
    expect_alive(&c, true);
    client_close(&c);
}

TEST(test_wrong_magic)
{
    client_enter(&c, &h, "disk", true);
    c.extended = false;
    send_request(&c, NBD_CMD_FLUSH, 0, 1, 0, 0); /* a compact one */
    client_send(&c, pattern, 4);
    expect_end(&c);
    assert_true(logged("in an extended request header"));
    client_close(&c);
}

EACH_TEST(WITH(set_up_bytes, tear_down), WITH(set_up_pieces, tear_down));
ALL_TESTS(WITH(harness_buffers_make, harness_buffers_free));
