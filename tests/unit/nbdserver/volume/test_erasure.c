/* SPDX-License-Identifier: Apache-2.0 */
/* The erasure code, and the memberships that a coded group may have. */
#include "base/proto/erasure.h"
#include "tests/lib/test.h"

static uint8_t blocks[POSITION_PARITY + 1][BLOCK_SIZE], made[BLOCK_SIZE];

static struct stripe_fragment fragment_at(unsigned position)
{
    for (unsigned i = 0; i < BLOCK_SIZE; i++)
        blocks[position][i] = (uint8_t)((position & 1 ? i % 251 : 0) ^ (position & 2 ? i / 7 : 0));
    return (struct stripe_fragment){position, blocks[position],
                                    crc32c(blocks[position], BLOCK_SIZE)};
}

TEST(any_two_fragments_give_all_three)
{
    for (unsigned a = 1; a <= ERASURE_MEMBERS; a++) {
        for (unsigned wanted = 1; wanted <= ERASURE_MEMBERS; wanted++) {
            uint32_t crc =
                erasure_make(wanted, fragment_at(a), fragment_at(a % ERASURE_MEMBERS + 1), made);
            assert_int_equal(crc, fragment_at(wanted).crc);
            assert_memory_equal(made, blocks[wanted], BLOCK_SIZE);
        }
    }
}

TEST(a_parity_from_faulty_memory_fails_its_checksum)
{
    struct stripe_fragment first = fragment_at(POSITION_FIRST_BLOCK);
    blocks[POSITION_FIRST_BLOCK][100] ^= 1;
    uint32_t crc = erasure_make(POSITION_PARITY, first, fragment_at(POSITION_SECOND_BLOCK), made);
    assert_int_not_equal(crc, crc32c(made, BLOCK_SIZE));
}

#define REFUSED(change)                        \
    do {                                       \
        struct membership m = good;            \
        m.change;                              \
        assert_false(membership_is_valid(&m)); \
    } while (0)

TEST(a_membership_must_suffice_to_decode_the_group)
{
    struct membership good = {.size_blocks = 8,
                              .n_voters = ERASURE_MEMBERS,
                              .label = {.name = "v",
                                        .n_replicas = ERASURE_MEMBERS,
                                        .n_data_fragments = STRIPE_BLOCKS,
                                        .level = ERASURE_LEVEL}};
    for (unsigned i = 0; i < ERASURE_MEMBERS; i++)
        memset(&good.voter[i], (int)(POSITION_FIRST_BLOCK + i), sizeof good.voter[i]);
    assert_true(membership_is_valid(&good));
    REFUSED(voter[2].b[MEMBER_POSITION_BYTE] = POSITION_FIRST_BLOCK);
    REFUSED(voter[2].b[MEMBER_POSITION_BYTE] = POSITION_COPY);
    REFUSED(n_voters = 1);
    REFUSED(size_blocks = 9);
    REFUSED(label.n_replicas = 1);
    REFUSED(label.n_data_fragments = 3);
    REFUSED(label.level = 1);
}
