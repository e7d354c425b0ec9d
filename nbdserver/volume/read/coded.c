/* SPDX-License-Identifier: Apache-2.0 */
/* See coded.h. A set of positions is a bit mask. */
#include "nbdserver/volume/read/coded.h"

#include <stdlib.h>

#include "base/proto/erasure.h"
#include "base/util/bits.h"
#include "base/util/mark.h"
#include "base/util/must.h"

#define DATA_POSITIONS (1u << POSITION_FIRST_BLOCK | 1u << POSITION_SECOND_BLOCK)

/* One member's answer, with one block for each stripe. */
struct read_fragments {
    uint32_t replica;
    unsigned position;
    struct buf *buf; /* NULL if all are zero. */
    uint64_t applied, newest_birth;
    uint64_t zero[ENTRY_MAX_BLOCKS / 64];
    uint32_t crc[];
};

static unsigned position_of_block(uint64_t block)
{
    return POSITION_FIRST_BLOCK + block % STRIPE_BLOCKS;
}

static unsigned positions_of(const struct group_read *r, uint32_t replicas)
{
    unsigned set = 0;
    for (; replicas; replicas &= replicas - 1)
        set |= 1u << member_position(r->engine->replica[__builtin_ctz(replicas)].member);
    return set;
}

/* Returns the positions whose own fragments are the blocks of the read. */
static unsigned owners_of(const struct group_read *r)
{
    struct block_range range = group_read_range(r);
    return range.nblocks == 1 ? 1u << position_of_block(range.block) : DATA_POSITIONS;
}

static bool are_enough(const struct group_read *r, unsigned positions)
{
    return positions == owners_of(r) || __builtin_popcount(positions) >= (int)STRIPE_BLOCKS;
}

static unsigned asked_positions(const struct group_read *r)
{
    unsigned set = r->fragments ? 1u << r->fragments->position : 0;
    for (uint32_t i = 0; i < r->n_attempts; i++)
        set |= positions_of(r, 1u << r->attempt[i]->replica);
    return set;
}

bool coded_has_asked_enough(const struct group_read *r)
{
    return are_enough(r, asked_positions(r));
}

bool coded_is_unreadable(const struct group_read *r)
{
    return !are_enough(r, r->engine->positions & ~positions_of(r, r->bad));
}

/* A member that hangs is avoided above all. It would own the blocks of half of all reads, which is
 * far beyond the budget of hedges. */
uint32_t coded_choose(const struct group_read *r, const struct read_targets *targets, uint64_t now)
{
    uint32_t best = READ_REPLICAS_MAX;
    int best_rank = -1;
    for (uint32_t left = targets->usable & ~r->tried; left; left &= left - 1) {
        uint32_t i = (uint32_t)__builtin_ctz(left);
        unsigned position = positions_of(r, 1u << i);

        /* If two answers are needed anyway, an XOR costs less than the network does. */
        bool saves_network = (targets->local >> i & 1) && owners_of(r) == DATA_POSITIONS;

        /* Each criterion outweighs all later ones together. An owner comes last. */
        int rank = 8 * !route_is_hung(&r->engine->replica[i], now) +
                   4 * (int)(targets->preferred >> i & 1) + 2 * saves_network +
                   ((position & owners_of(r)) != 0);
        if (!(position & asked_positions(r)) && rank > best_rank) {
            best = i;
            best_rank = rank;
        }
    }
    return best;
}

void coded_forget(struct group_read *r)
{
    if (!r->fragments)
        return;
    buf_unref(r->fragments->buf);
    free(r->fragments);
    r->fragments = NULL;
}

/* Keeps the first of two answers until the second arrives. */
static void keep_answer(struct group_read *r, uint32_t replica, const struct msg *m,
                        struct buf *blocks)
{
    size_t crc_bytes = m->u.data.nblocks * sizeof *m->u.data.crc;
    coded_forget(r);

    struct read_fragments *f = r->fragments = must_realloc(NULL, sizeof *f + crc_bytes);
    *f = (struct read_fragments){.replica = replica,
                                 .position = member_position(r->engine->replica[replica].member),
                                 .buf = blocks,
                                 .applied = m->u.data.applied,
                                 .newest_birth = m->u.data.newest_birth};

    memcpy(f->zero, m->u.data.zero, sizeof f->zero);
    memcpy(f->crc, m->u.data.crc, crc_bytes);
}

/* An entry between two answers that has changed a stripe has either left data with a higher birth,
 * or has turned data into a hole. */
static bool have_equal_births(const struct read_fragments *f, const struct msg *m)
{
    return f->newest_birth == m->u.data.newest_birth &&
           memcmp(f->zero, m->u.data.zero, sizeof f->zero) == 0;
}

/* Returns the blocks of the read, or NULL if a block that it has computed fails its checksum. */
static struct buf *decode_blocks(const struct group_read *r, unsigned position, const struct msg *m,
                                 const struct buf *second)
{
    const struct read_fragments *f = r->fragments;
    struct block_range range = group_read_range(r);
    struct buf *result = buf_alloc_must(r->engine->reactor->arena, range.nblocks * BLOCK_SIZE);

    for (size_t i = 0; i < range.nblocks; i++) {
        size_t stripe = (range.block + i) / STRIPE_BLOCKS - m->u.data.block;
        unsigned wanted = position_of_block(range.block + i);
        struct stripe_fragment a = {f->position, f->buf->data + stripe * BLOCK_SIZE,
                                    f->crc[stripe]};
        struct stripe_fragment b = {position, second->data + stripe * BLOCK_SIZE,
                                    m->u.data.crc[stripe]};

        uint8_t *to = result->data + i * BLOCK_SIZE;
        uint32_t crc = erasure_make(wanted, a, b, to);
        if (wanted == a.position || wanted == b.position)
            continue;

        /* The fragments were verified when they arrived, but a computed block was not. */
        MARK("erasure: a read computes a block from the parity");
        if (crc32c(to, BLOCK_SIZE) != crc) {
            buf_unref(result);
            return NULL;
        }
    }
    return result;
}

enum coded_result coded_take(struct group_read *r, uint32_t replica, const struct msg *m,
                             struct buf **blocks, uint64_t never[ENTRY_MAX_BLOCKS / 64])
{
    struct block_range range = group_read_range(r);
    unsigned position = member_position(r->engine->replica[replica].member);
    const struct read_fragments *f = r->fragments;
    struct buf *second = *blocks;

    /* The answer has one NEVER bit for each stripe, and the read needs one for each block. */
    for (uint32_t i = 0; i < range.nblocks; i++)
        bit_assign(never, i,
                   bit_get(m->u.data.never,
                           (uint32_t)((range.block + i) / STRIPE_BLOCKS - m->u.data.block)));

    if (!second || are_enough(r, 1u << position)) /* A hole needs no second fragment. */
        return CODED_COMPLETE;

    if (!f || f->position == position) {
        keep_answer(r, replica, m, second);
        return CODED_INCOMPLETE;
    }

    *blocks = have_equal_births(f, m) ? decode_blocks(r, position, m, second) : NULL;
    buf_unref(second);
    if (*blocks)
        return CODED_COMPLETE;

    /* The read is repeated if a write may have come between the answers, or if only the computed
     * block is wrong. Different births at the same applied slot are damage. */
    if (f->applied != m->u.data.applied || have_equal_births(f, m))
        return CODED_OUTDATED;
    r->bad |= 1u << f->replica | 1u << replica;
    return CODED_UNPAIRED;
}

struct status_extent *coded_extents(const struct group_read *r, const struct msg *m)
{
    struct status_extent *extent = must_calloc(m->u.block_status.n, sizeof *extent);
    uint64_t block = r->query.block, stripe = m->u.block_status.block;
    for (uint32_t i = 0; i < m->u.block_status.n; block += extent[i++].nblocks) {
        stripe += m->u.block_status.extent[i].nblocks;
        uint64_t end = min_u64(stripe * STRIPE_BLOCKS, r->query.block + r->query.nblocks);
        extent[i] =
            (struct status_extent){(uint32_t)(end - block), m->u.block_status.extent[i].flags};
    }
    return extent;
}
