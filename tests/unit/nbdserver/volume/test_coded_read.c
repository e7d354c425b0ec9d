/* SPDX-License-Identifier: Apache-2.0 */
/* Which two answers a read of a coded group combines (nbdserver/volume/read/coded.c). */
#include "base/util/crc32c.h"
#include "nbdserver/volume/read/coded.h"
#include "tests/lib/test.h"

enum { FIRST, SECOND, PARITY };

static struct reactor reactor;
static struct read_engine engine = {.reactor = &reactor, .is_coded = true};
static struct group_read reading;
static struct buf *blocks;

/* Two stripes. Each fragment is filled with one byte, and 0 stands for a hole. */
struct answer {
    uint8_t fill[2];
    uint64_t applied, newest_birth;
};

static enum coded_result take(uint32_t replica, struct answer a)
{
    uint64_t zero[ENTRY_MAX_BLOCKS / 64] = {0}, never[ENTRY_MAX_BLOCKS / 64] = {0};
    uint32_t crc[2];
    struct msg m = {.u.data = {.nblocks = 2,
                               .applied = a.applied,
                               .crc = crc,
                               .zero = zero,
                               .never = never,
                               .newest_birth = a.newest_birth}};
    blocks = buf_alloc_must(reactor.arena, 2 * BLOCK_SIZE);
    for (size_t s = 0; s < 2; s++) {
        crc[s] = crc32c(memset(blocks->data + s * BLOCK_SIZE, a.fill[s], BLOCK_SIZE), BLOCK_SIZE);
        zero[0] |= (uint64_t)(a.fill[s] == 0) << s;
    }
    return coded_take(&reading, replica, &m, &blocks, never);
}

/* The member with the first blocks has answered at slot 9. */
static int setup(void **state)
{
    static struct uuid member[ERASURE_MEMBERS];
    for (unsigned i = 0; i < ERASURE_MEMBERS; i++) {
        member[i].b[MEMBER_POSITION_BYTE] = (uint8_t)(POSITION_FIRST_BLOCK + i);
        engine.replica[i].member = &member[i];
    }
    reactor.arena = arena_new(1 << 20);
    reading = (struct group_read){.engine = &engine, .query = {.ask = MSG_READ, .nblocks = 4}};
    return take(FIRST, (struct answer){{1, 3}, 9, 7}) != CODED_INCOMPLETE;
}

static int teardown(void **state)
{
    coded_forget(&reading);
    buf_unref(blocks);
    arena_free(reactor.arena);
    return 0;
}

TEST(equal_births_are_combined_whatever_the_applied_slots_are)
{
    assert_int_equal(take(PARITY, (struct answer){{1 ^ 2, 3 ^ 4}, 10, 7}), CODED_COMPLETE);
    for (size_t i = 0; i < 4; i++)
        assert_int_equal(blocks->data[i * BLOCK_SIZE], i + 1);
}

TEST(a_write_between_the_answers_repeats_the_read)
{
    assert_int_equal(take(PARITY, (struct answer){{8, 3 ^ 4}, 10, 10}), CODED_OUTDATED);
}

TEST(a_trim_of_the_older_stripe_repeats_the_read)
{
    assert_int_equal(take(PARITY, (struct answer){{0, 3 ^ 4}, 10, 7}), CODED_OUTDATED);
}

TEST(different_births_at_the_same_slot_are_damage)
{
    assert_int_equal(take(SECOND, (struct answer){{2, 4}, 9, 6}), CODED_UNPAIRED);
    assert_true(coded_is_unreadable(&reading));
}

EACH_TEST(WITH(setup, teardown));
