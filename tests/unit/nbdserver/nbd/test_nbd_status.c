/* SPDX-License-Identifier: Apache-2.0 */
/* Metadata contexts and BLOCK_STATUS over simulated connections: which selection counts, every
 * malformed option, and extents that are true.
 *
 * The numbers in names are those of tests/nbd/conformance.md. */
#include "tests/lib/nbdserver/nbd_harness.h"

#include <stdio.h>
#include <stdlib.h>

#include "nbdserver/nbd/conn_internal.h"

static struct harness h;
static struct client c;

static int set_up_bytes(void **state)
{
    harness_open(&h, 5, 1, 0);
    return 0;
}

static int set_up_pieces(void **state)
{
    harness_open(&h, 6, 4096, 0);
    return 0;
}

static int set_up_extended(void **state)
{
    harness_open(&h, 7, 700, 0);
    h.extended = true;
    return 0;
}

static int tear_down(void **state)
{
    harness_close(&h);
    return 0;
}

/* ---- 15 to 17: the options ---- */

/* Sends the option with these queries (up to NULL); whether base:allocation came, once and under
 * this id. */
static bool finds(uint32_t option, const char *const *queries, uint32_t id)
{
    uint8_t data[4096];
    uint32_t n = 0;
    while (queries[n])
        n++;
    send_option(&c, option, data, context_data(data, "disk", queries, n));
    struct option_answer a = take_option_reply(&c, option);
    if (a.type == NBD_REP_ACK)
        return false;
    assert_int_equal(a.type, NBD_REP_META_CONTEXT);
    assert_int_equal(a.len, 4 + strlen(NBD_BASE_ALLOCATION));
    assert_int_equal(a.data[3], id);
    assert_memory_equal(a.data + 4, NBD_BASE_ALLOCATION, strlen(NBD_BASE_ALLOCATION));
    assert_int_equal(take_option_reply(&c, option).type, NBD_REP_ACK);
    return true;
}

TEST(test_15_queries)
{
    static const struct {
        const char *query[4];
        bool list, set;
    } cases[] = {
        {{NULL}, true, false}, /* "zero queries": all of them; and a selection of none */
        {{"base:allocation"}, true, true},
        {{"base:"}, true, false}, /* a wildcard in LIST, ignored in SET */
        {{"base:allocation", "base:", "base:allocation"}, true, true},
        {{"qemu:dirty-bitmap:x", "base:allocation"}, true, true},
        {{"base:allocatio"}, false, false},
        {{"base:allocation2"}, false, false},
        {{"x-mine:allocation", "qemu:"}, false, false},
        {{"allocation"}, false, false},
        {{""}, false, false},
    };
    client_greet_structured(&c, &h);
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        assert_int_equal(finds(NBD_OPT_LIST_META_CONTEXT, cases[i].query, 0), cases[i].list);
        assert_int_equal(finds(NBD_OPT_SET_META_CONTEXT, cases[i].query, NBD_BASE_ALLOCATION_ID),
                         cases[i].set);
    }
    expect_nothing(&c);
    client_close(&c);
}

/* Whether BLOCK_STATUS is answered once the connection is in transmission. */
static bool is_told(const char *export_name)
{
    client_go(&c, export_name);
    send_request(&c, NBD_CMD_BLOCK_STATUS, 0, 5, 0, 4096);
    struct reply_seen s = take_reply(&c, true, NBD_CMD_BLOCK_STATUS, 0, 0, 4096, NULL);
    assert_int_equal(s.error, s.n_extents ? 0 : NBD_EINVAL);
    expect_alive(&c, true);
    client_close(&c);
    return s.n_extents > 0;
}

TEST(test_16_the_last_selection_counts)
{
    static const char *const nothing[] = {NULL};
    uint8_t data[256];
    client_greet_structured(&c, &h);
    assert_false(is_told("disk"));
    client_greet_structured(&c, &h);
    select_allocation(&c, "disk");
    assert_true(is_told("disk"));
    client_greet_structured(&c, &h);
    select_allocation(&c, ""); /* the default export is "disk" */
    assert_true(is_told(""));
    client_greet_structured(&c, &h);
    select_allocation(&c, "disk");
    assert_false(is_told("big")); /* "the same export name that was ultimately selected" */
    client_greet_structured(&c, &h);
    select_allocation(&c, "disk");
    finds(NBD_OPT_SET_META_CONTEXT, nothing, 0);
    assert_false(is_told("disk"));
    /* "replaces all previously-set metadata contexts (including when this command fails)" */
    client_greet_structured(&c, &h);
    select_allocation(&c, "disk");
    send_option(&c, NBD_OPT_SET_META_CONTEXT, data, 3);
    expect_option_error(&c, NBD_OPT_SET_META_CONTEXT, NBD_REP_ERR_INVALID,
                        "longer than the option's data");
    assert_false(is_told("disk"));
    /* LIST selects nothing, and forgets nothing. */
    client_greet_structured(&c, &h);
    select_allocation(&c, "disk");
    finds(NBD_OPT_LIST_META_CONTEXT, nothing, 0);
    assert_true(is_told("disk"));
}

TEST(test_17_without_structured_replies)
{
    uint8_t data[64];
    uint32_t len = context_data(data, "disk", NULL, 0);
    client_greet(&c, &h, 3);
    send_option(&c, NBD_OPT_SET_META_CONTEXT, data, len);
    expect_option_error(&c, NBD_OPT_SET_META_CONTEXT, NBD_REP_ERR_INVALID, "structured replies");
    client_go(&c, "disk");
    send_request(&c, NBD_CMD_BLOCK_STATUS, 0, 5, 0, 4096);
    expect_reply(&c, false, NBD_CMD_BLOCK_STATUS, 5, NBD_EINVAL);
    expect_alive(&c, false);
    client_close(&c);
}

/* Every shorter and every longer form of a good option, and every inner length that is wrong: an
 * error, and the next option is understood. */
TEST(test_17_malformed)
{
    static const char *const queries[] = {"base:allocation", "x:y"};
    static const uint32_t options[] = {NBD_OPT_LIST_META_CONTEXT, NBD_OPT_SET_META_CONTEXT};
    static const uint32_t wrong[] = {0, 1, 500, 0x7fffffff, 0xfffffffc, 0xffffffff};
    uint8_t data[256];
    uint32_t len = context_data(data, "disk", queries, 2), lengths[] = {0, 8, 12, 12 + 4 + 15};
    client_greet_structured(&c, &h);
    for (size_t o = 0; o < ARRAY_LEN(options); o++) {
        for (uint32_t n = 0; n <= len + 9; n++) {
            if (n == len)
                continue;
            send_option(&c, options[o], data, n);
            expect_option_error(&c, options[o], NBD_REP_ERR_INVALID, "");
        }
        for (size_t i = 0; i < ARRAY_LEN(lengths); i++)
            for (size_t k = 0; k < ARRAY_LEN(wrong); k++) {
                uint8_t bad[256];
                uint32_t be = htobe32(wrong[k]);
                memcpy(bad, data, sizeof bad);
                memcpy(bad + lengths[i], &be, 4);
                send_option(&c, options[o], bad, len);
                struct option_answer a = take_option_reply(&c, options[o]);
                /* An empty name leaves its bytes to be the number of queries, and so on: never a
                 * context. */
                assert_true(a.type == NBD_REP_ERR_INVALID || a.type == NBD_REP_ERR_UNKNOWN);
            }
    }
    select_allocation(&c, "disk");
    assert_true(is_told("disk"));
}

TEST(test_17_strings)
{
    static const char *const not_utf8[] = {"base:\xff"}, *const none[] = {NULL};
    uint8_t data[5000];
    client_greet_structured(&c, &h);
    send_option(&c, NBD_OPT_LIST_META_CONTEXT, data, context_data(data, "disk", not_utf8, 1));
    expect_option_error(&c, NBD_OPT_LIST_META_CONTEXT, NBD_REP_ERR_INVALID, "UTF-8");
    send_option(&c, NBD_OPT_LIST_META_CONTEXT, data, context_data(data, "disk+nothing", none, 0));
    expect_option_error(&c, NBD_OPT_LIST_META_CONTEXT, NBD_REP_ERR_UNKNOWN, "no such export");
    char long_query[4098];
    memset(long_query, 'x', 4097);
    long_query[4097] = 0;
    const char *const too_long = long_query;
    send_option(&c, NBD_OPT_SET_META_CONTEXT, data, context_data(data, "disk", &too_long, 1));
    expect_option_error(&c, NBD_OPT_SET_META_CONTEXT, NBD_REP_ERR_INVALID, "4096");
    select_allocation(&c, "ro-e1");
    client_close(&c);
}

/* ---- 18, 19: BLOCK_STATUS ---- */

static void enter(const char *name)
{
    client_greet_structured(&c, &h);
    select_allocation(&c, name);
    client_go(&c, name);
}

static struct reply_seen ask(uint16_t flags, uint64_t offset, uint32_t length)
{
    send_request(&c, NBD_CMD_BLOCK_STATUS, flags, 9, offset, length);
    struct reply_seen s = take_reply(&c, true, NBD_CMD_BLOCK_STATUS, flags, offset, length, NULL);
    assert_true(s.cookie == 9);
    assert_true(s.error || s.context == NBD_BASE_ALLOCATION_ID);
    return s;
}

static void expect_extents(const struct reply_seen *s, const struct export_extent *want, unsigned n)
{
    assert_int_equal(s->error, 0);
    assert_int_equal(s->n_extents, n);
    for (unsigned i = 0; i < n; i++) {
        assert_int_equal(s->extent[i].length, want[i].length);
        assert_int_equal(s->extent[i].flags, want[i].flags);
    }
}

TEST(test_18_extents)
{
    static const struct export_extent whole[] = {{MIB, 3},
                                                 {8192, 0},
                                                 {4096, 2},
                                                 {DISK_BYTES - MIB - 12288, 3}},
                                      part[] = {{10, 3}, {5000, 0}};
    enter("disk");
    do_write(&c, true, MIB, pattern, 8192);
    send_request(&c, NBD_CMD_WRITE_ZEROES, NBD_CMD_FLAG_NO_HOLE, 1, MIB + 8192, 4096);
    expect_reply(&c, true, NBD_CMD_WRITE_ZEROES, 1, 0);
    struct reply_seen s = ask(0, 0, DISK_BYTES);
    expect_extents(&s, whole, 4);
    s = ask(NBD_CMD_FLAG_REQ_ONE, 0, DISK_BYTES);
    expect_extents(&s, whole, 1);
    s = ask(NBD_CMD_FLAG_REQ_ONE | NBD_CMD_FLAG_FUA, 0, 7);
    expect_extents(&s, &(struct export_extent){7, 3}, 1);
    s = ask(0, MIB - 10, 5010);
    expect_extents(&s, part, 2);
    expect_alive(&c, true);
    client_close(&c);
}

TEST(test_18_32_bit_lengths, WITH(set_up_pieces, tear_down))
{
    enter("big");
    struct reply_seen s = ask(0, 4096, UINT32_MAX);
    expect_extents(&s, &(struct export_extent){UINT32_MAX, 3}, 1);
    client_close(&c);
}

TEST(test_18_many_extents, WITH(set_up_pieces, tear_down))
{
    enter("big");
    for (uint64_t i = 0; i < 3000; i++)
        h.big.bytes[i * 8192] = 1;
    struct reply_seen s = ask(0, 0, 3000 * 8192);
    assert_int_equal(s.n_extents, STATUS_EXTENTS_PER_MESSAGE); /* as many as go into one answer */
    expect_alive(&c, true);
    client_close(&c);
}

TEST(test_19_refused)
{
    enter("disk");
    assert_int_equal(ask(0, DISK_BYTES - 1, 2).error, NBD_EINVAL);
    assert_int_equal(ask(0, DISK_BYTES, 1).error, NBD_EINVAL);
    assert_int_equal(ask(0, UINT64_MAX, 1).error, NBD_EINVAL);
    assert_int_equal(ask(0, 0, 0).error, NBD_EINVAL);
    assert_int_equal(ask(NBD_CMD_FLAG_DF, 0, 1).error, NBD_EINVAL);
    h.disk.fail = NBD_EIO;
    assert_int_equal(ask(0, 0, 1).error, NBD_EIO);
    h.disk.fail = 0;
    expect_alive(&c, true);
    client_close(&c);
}

/* Read-only exports are as good as others. */
TEST(test_19_read_only, WITH(set_up_pieces, tear_down))
{
    enter("ro-e1");
    struct reply_seen s = ask(0, 0, 4096);
    expect_extents(&s, &(struct export_extent){4096, 3}, 1);
    client_close(&c);
}

/* ---- 32: CACHE ---- */

TEST(test_32_cache)
{
    enter("big");
    send_request(&c, NBD_CMD_CACHE, 0, 3, 5, UINT32_MAX);
    expect_reply(&c, true, NBD_CMD_CACHE, 3, 0);
    assert_int_equal(h.big.last.op, EXPORT_CACHE);
    assert_int_equal(h.big.last.length, UINT32_MAX);
    send_request(&c, NBD_CMD_CACHE, 0, 4, BIG_BYTES - 5, 6);
    expect_reply(&c, true, NBD_CMD_CACHE, 4, NBD_EINVAL);
    expect_alive(&c, true);
    client_close(&c);
}

EACH_TEST(WITH(set_up_bytes, tear_down), WITH(set_up_pieces, tear_down),
          WITH(set_up_extended, tear_down));
ALL_TESTS(WITH(harness_buffers_make, harness_buffers_free));
