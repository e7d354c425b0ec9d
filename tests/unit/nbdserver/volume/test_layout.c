/* SPDX-License-Identifier: Apache-2.0 */
/* Tests how requests are cut into pieces, and how the pieces are mapped to groups. */
#include <stdlib.h>

#include "nbdserver/volume/common/export.h"
#include "nbdserver/volume/common/stripe_status.h"
#include "tests/lib/test.h"

#define FAR_BLOCK (UINT64_C(1) << 40)

static void check_pieces(uint64_t first, uint64_t end, uint32_t unit_blocks)
{
    struct block_cursor rest = {first, end};
    for (uint64_t at = first; at < end;) {
        struct block_range piece = layout_cut(&rest, unit_blocks);
        assert_int_equal(piece.block, at);
        at += piece.nblocks;
        assert_in_range(at, piece.block + 1, end);
        assert_int_equal((at - 1) / unit_blocks, piece.block / unit_blocks);
        assert_true(at == end || at % unit_blocks == 0);
    }
    assert_int_equal(rest.next, end);
}

TEST(pieces_cover_the_range_and_end_at_boundaries)
{
    for (uint64_t first = FAR_BLOCK - 9; first < FAR_BLOCK + 9; first++)
        for (uint64_t n = 1; n < 26; n++)
            check_pieces(first, first + n, 8);
    check_pieces(1, UINT64_C(1) << 33, ENTRY_MAX_RANGE_BLOCKS);
}

TEST(the_blocks_of_a_read_match_its_buffers)
{
    for (uint64_t offset = ENTRY_MAX_BYTES - 2; offset < ENTRY_MAX_BYTES + 2; offset++) {
        struct export_request r = {.op = EXPORT_READ, .offset = offset, .length = 32u << 20};
        struct block_cursor rest = export_blocks(&r);
        uint32_t n = export_cut(offset, (uint32_t)r.length, r.data_off, r.data_len);
        for (uint32_t i = 0; i < n; i++)
            assert_int_equal(layout_cut(&rest, EXPORT_PIECE_BLOCKS).nblocks,
                             (r.data_off[i] + r.data_len[i] + BLOCK_SIZE - 1) / BLOCK_SIZE);
        assert_int_equal(rest.next, rest.end);
    }
}

TEST(long_requests_without_data_are_shortened)
{
    struct export_request r = {.op = EXPORT_CACHE, .length = FAR_BLOCK * BLOCK_SIZE};
    assert_int_equal(export_blocks(&r).end, EXPORT_CACHE_MAX_BLOCKS);
    r.op = EXPORT_BLOCK_STATUS;
    assert_int_equal(export_blocks(&r).end, UINT32_MAX);
}

TEST(a_single_group_keeps_the_block_numbers)
{
    struct layout layout = layout_of(7, &(struct label){0});
    struct group_range to = layout_map(&layout, (struct block_range){FAR_BLOCK, UINT32_MAX});
    assert_int_equal(layout_group(&layout, to.index), 7);
    assert_int_equal(to.block, FAR_BLOCK);
    assert_int_equal(to.nblocks, UINT32_MAX);
}

#define WIDE_GROUPS 15u
#define WIDE_BLOCKS ((2 * 3 * 2 + 3 + 8 * 3) * CHUNK_BLOCKS)

static const struct membership wide = {
    .size_blocks = WIDE_BLOCKS, .label.span = {{1024, 2, 2, 3}, {4096, 3, 1, 1}, {2048, 3, 1, 8}}};

TEST(the_addresses_of_each_group_are_dense)
{
    struct layout l = layout_of(1024, &wide.label);
    uint64_t next[WIDE_GROUPS] = {0};
    assert_int_equal(l.n_blocks, WIDE_BLOCKS);
    assert_int_equal(l.n_groups, WIDE_GROUPS);
    for (uint64_t block = 0; block < l.n_blocks; block++) {
        struct group_range to = layout_map(&l, (struct block_range){block, 1});
        struct stripe_set set = layout_stripe_set_of(&l, to.index);
        assert_int_equal(to.block, next[to.index]++);
        assert_int_equal(stripe_set_volume_block(&set, to.index, to.block), block);
    }
    for (uint32_t i = 1; i < l.n_groups; i++) {
        struct membership further = layout_found_further(&wide.label, i);
        struct layout own = layout_of(layout_group(&l, i), &further.label);
        assert_true(layout_is_valid(&further));
        assert_int_equal(further.size_blocks, next[i]);
        assert_int_equal(layout_index(&own, layout_group(&l, i)), i);
    }
    assert_int_equal(layout_index(&l, 1024 + 6), LAYOUT_NO_INDEX);
}

TEST(impossible_spans_are_refused)
{
    struct membership m[] = {wide, wide, wide, wide, wide, wide, wide};
    m[0].size_blocks++;
    m[1].label.span[1].first_group = 1029;
    m[2].label.span[2].width = 9;
    m[3].label.span[3] = (struct span){8192, 0, 1, 1};
    m[4].label.span[4] = (struct span){8192, 1, 1, 1};
    m[5].label.span[3] = (struct span){8192, 1, 127, 8};
    m[6].label.lead_group = 2048;
    assert_true(layout_is_valid(&wide));
    for (size_t i = 0; i < ARRAY_LEN(m); i++)
        assert_false(layout_is_valid(&m[i]));
}

/* Answers with at most `most` extents. Returns the volume's first block that this leaves out. */
static uint64_t answer(struct stripe_status *s, uint32_t i, const uint8_t *flags, uint32_t most)
{
    struct status_extent extent[8] = {{0}};
    uint32_t n = 0;
    uint64_t block = s->ask[i].block;
    for (; block < s->ask[i].block + s->ask[i].nblocks; block++) {
        uint32_t here = flags[stripe_set_volume_block(&s->set, s->ask[i].index, block)];
        if (n == most && extent[n - 1].flags != here)
            break;
        if (n == 0 || extent[n - 1].flags != here)
            extent[n++].flags = here;
        extent[n - 1].nblocks++;
    }
    assert_int_equal(stripe_status_add(s, i, extent, n), i + 1 == s->n);
    return stripe_set_volume_block(&s->set, s->ask[i].index, block);
}

TEST(merged_status_is_right_up_to_the_shortest_answer)
{
    struct layout l = layout_of(1024, &wide.label);
    static uint8_t flags[WIDE_BLOCKS];
    for (unsigned round = 0; round < 2000; round++) {
        uint32_t from = (uint32_t)random() % WIDE_BLOCKS, most = 1 + round % 40, n;
        memset(flags + from, (int)round % 3, min_u64((uint64_t)random() % 900, WIDE_BLOCKS - from));
        uint64_t at = (uint64_t)random() % WIDE_BLOCKS;
        struct stripe_status s =
            stripe_status_new(&l, (struct block_range){at, 1 + (uint32_t)random() % 5000});
        uint64_t known = at + s.range.nblocks;
        for (uint32_t i = 0; i < s.n; i++)
            known = min_u64(known, answer(&s, i, flags, 1 + (uint32_t)random() % 8));
        struct status_extent *merged = stripe_status_merge(&s, most, &n);
        for (uint32_t i = 0; i < n; i++)
            for (uint32_t k = 0; k < merged[i].nblocks; k++)
                assert_int_equal(merged[i].flags, flags[at++]);
        assert_true(at == known || (n == most && at < known));
        free(merged);
        stripe_status_free(&s);
    }
}
