/* SPDX-License-Identifier: Apache-2.0 */
/* Tests how requests are cut into pieces, and how the pieces are mapped to groups. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "nbdserver/volume/common/export.h"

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

static void pieces_cover_the_range_and_end_at_boundaries(void **state)
{
    for (uint64_t first = FAR_BLOCK - 9; first < FAR_BLOCK + 9; first++)
        for (uint64_t n = 1; n < 26; n++)
            check_pieces(first, first + n, 8);
    check_pieces(1, UINT64_C(1) << 33, ENTRY_MAX_RANGE_BLOCKS);
}

static void the_blocks_of_a_read_match_its_buffers(void **state)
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

static void long_requests_without_data_are_shortened(void **state)
{
    struct export_request r = {.op = EXPORT_CACHE, .length = FAR_BLOCK * BLOCK_SIZE};
    assert_int_equal(export_blocks(&r).end, EXPORT_CACHE_MAX_BLOCKS);
    r.op = EXPORT_BLOCK_STATUS;
    assert_int_equal(export_blocks(&r).end, UINT32_MAX);
}

static void a_single_group_keeps_the_block_numbers(void **state)
{
    struct layout layout = layout_of(7, &(struct label){0});
    struct group_range to = layout_map(&layout, (struct block_range){FAR_BLOCK, UINT32_MAX});
    assert_int_equal(layout_group(&layout, to.index), 7);
    assert_int_equal(to.block, FAR_BLOCK);
    assert_int_equal(to.nblocks, UINT32_MAX);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(pieces_cover_the_range_and_end_at_boundaries),
        cmocka_unit_test(the_blocks_of_a_read_match_its_buffers),
        cmocka_unit_test(long_requests_without_data_are_shortened),
        cmocka_unit_test(a_single_group_keeps_the_block_numbers),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
