/* SPDX-License-Identifier: Apache-2.0 */
/* See scripted_peers.h. */
#include "tests/lib/replica/scripted_peers.h"

#include "base/util/crc32c.h"

struct scripted_peers source;

uint8_t fill_of(uint64_t slot)
{
    return (uint8_t)(slot * 7 + 1);
}

struct entry *served(struct rr *rr, uint64_t slot)
{
    return rr_entry(rr, slot, 3, slot * source.blocks * 2, source.blocks, fill_of(slot));
}

static void send_end(struct rr_probe *p, const struct msg *m, enum catchup_status status,
                     uint64_t through)
{
    struct msg e = {
        .type = MSG_CATCHUP_END,
        .cookie = m->cookie,
        .group = m->group,
        .u.catchup_end = {.status = status,
                          .through = {.slot = through, .e = rr_ballot(through ? 3 : 0)}}};
    e.u.catchup_end.commit = (struct log_pos){.slot = BEHIND, .e = rr_ballot(3)};
    wire_peer_send(&p->peer, &e);
}

static void give(struct rr_probe *p, const struct msg *m, bool wrong)
{
    uint64_t slot = m->u.catchup.from.slot;
    for (uint64_t n = 0; n < source.per_piece && slot < BEHIND; n++) {
        struct entry *e = served(p->rr, ++slot);
        if (wrong && source.how == GIVE_WRONG_SLOT && n == 1)
            e->slot++;
        if (wrong && source.how == GIVE_OTHER_GROUP)
            e->group++;
        struct msg c = {.type = MSG_CATCHUP_ENTRY,
                        .cookie = m->cookie,
                        .group = e->group,
                        .u.catchup_entry.entry = e};
        wire_peer_send(&p->peer, &c);
        entry_unref(e);
    }
    send_end(p, m, CATCHUP_OK, wrong && source.how == END_ELSEWHERE ? slot - 1 : slot);
}

static void give_blocks(struct rr_probe *p, const struct msg *m)
{
    bool wrong = source.blocks_asked++ < source.wrong_blocks;
    int blocks_reply = wrong ? (int)source.blocks_reply : BLOCKS_GOOD;
    if (blocks_reply == BLOCKS_NONE)
        return;
    if (blocks_reply == BLOCKS_NACK) {
        struct msg nack = {
            .type = MSG_NACK, .cookie = m->cookie, .group = m->group, .u.holder.unknown = 1};
        wire_peer_send(&p->peer, &nack);
        return;
    }
    uint32_t crc[ENTRY_MAX_BLOCKS], n = m->u.blocks.nblocks;
    uint64_t zero[ENTRY_MAX_BLOCKS / 64] = {0}, bad[ENTRY_MAX_BLOCKS / 64] = {0};
    uint64_t none[ENTRY_MAX_BLOCKS / 64] = {0}, birth[ENTRY_MAX_BLOCKS];
    struct buf *b = buf_alloc_must(sim_reactor_io(p->rr->others)->arena, n * BLOCK_SIZE);
    memset(b->data, source.fill, n * BLOCK_SIZE);
    for (uint32_t i = 0; i < n; i++) {
        birth[i] = blocks_reply != BLOCKS_OLD && blocks_reply != BLOCKS_BAD;
        crc[i] = source.zero ? CRC32C_ZERO_BLOCK : crc32c(b->data, BLOCK_SIZE);
        if (source.zero)
            zero[i / 64] |= UINT64_C(1) << (i % 64);
    }
    if (blocks_reply == BLOCKS_ROTTEN)
        crc[0] ^= 1;
    uint32_t bytes = n * BLOCK_SIZE;
    if (blocks_reply == BLOCKS_BAD) { /* damaged there as well, all of it */
        for (uint32_t i = 0; i < n; i++) {
            bad[i / 64] |= UINT64_C(1) << (i % 64);
            crc[i] = 0;
        }
        bytes = 0;
    }
    struct msg d = {
        .type = MSG_BLOCKS_REPLY,
        .cookie = m->cookie,
        .group = m->group,
        .u.blocks_reply = {.status = blocks_reply == BLOCKS_BEHIND ? SOURCE_BEHIND : SOURCE_OK,
                           .nblocks = n,
                           .block = m->u.blocks.block + (blocks_reply == BLOCKS_OTHER_RANGE),
                           .at = blocks_reply == BLOCKS_OLD ? (struct log_pos){0}
                                 : blocks_reply == BLOCKS_AHEAD
                                     ? (struct log_pos){.slot = BEHIND, .e = rr_ballot(3)}
                                     : m->u.blocks.at,
                           .birth = birth,
                           .crc = crc,
                           .zero = zero,
                           .bad = bad,
                           .lost = none,
                           .omitted = none,
                           .payload_len = source.zero ? 0 : bytes}};
    struct segment seg = {.buf = b, .ptr = b->data, .len = bytes};
    if (d.u.blocks_reply.status != SOURCE_OK)
        d.u.blocks_reply.payload_len = 0;
    wire_send(p->peer.conn, &d, &seg, d.u.blocks_reply.payload_len > 0 ? 1 : 0);
    buf_unref(b);
}

void serve(struct rr_probe *p, const struct msg *m)
{
    if (m->type == MSG_BLOCKS) {
        give_blocks(p, m);
        return;
    }
    if (m->type == MSG_REGIONS) { /* no source for a resync */
        wire_peer_send(&p->peer, &(struct msg){.type = MSG_REGIONS_REPLY,
                                               .cookie = m->cookie,
                                               .group = m->group,
                                               .u.regions_reply.status = SOURCE_INCOMPLETE});
        return;
    }
    if (m->type == MSG_HISTORY)
        return;
    assert_int_equal(m->type, MSG_CATCHUP);
    bool wrong = source.asked++ < source.wrong_asks;
    if (!wrong || source.how < SAY_TOO_OLD)
        give(p, m, wrong);
    else if (source.how == SAY_TOO_OLD)
        send_end(p, m, CATCHUP_TOO_OLD, 0);
    else if (source.how == SAY_UNMATCHED)
        send_end(p, m, CATCHUP_UNMATCHED, 0);
    else if (source.how == SAY_UNKNOWN)
        wire_peer_send(&p->peer, &(struct msg){.type = MSG_NACK,
                                               .cookie = m->cookie,
                                               .group = m->group,
                                               .u.holder.unknown = 1});
}
