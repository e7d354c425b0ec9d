/* SPDX-License-Identifier: Apache-2.0 */
/* See resync_sources.h. */
#include "tests/lib/replica/resync_sources.h"

#include "base/util/crc32c.h"
#include "replica/resync/fill.h"

struct resync_sources model;

static uint8_t fill_of(uint64_t slot)
{
    return (uint8_t)(slot * 11 % 255 + 1);
}

/* The known slots write all over chunks 0 to 7. The later slots write only to chunks 3 and 5. */
static struct change change_of(uint64_t slot)
{
    if (slot < SCRIPT_SLOTS && model.script[slot].nblocks > 0)
        return model.script[slot];
    if (slot <= KNOWN)
        return (struct change){.block = slot * 100, .nblocks = 2};
    return (struct change){.block = (slot % 2 ? 3 : 5) * CHUNK_BLOCKS + slot * 7 % 250,
                           .nblocks = 2};
}

/* Returns the last slot up to `slot` that changed any of n blocks, or 0. */
static uint64_t changed_at(uint64_t first, uint64_t n, uint64_t slot)
{
    for (uint64_t s = slot; s > 0; s--) {
        struct change c = change_of(s);
        if (c.block < first + n && c.block + c.nblocks > first)
            return s;
    }
    return 0;
}

uint8_t fill_at(uint64_t block, uint64_t slot)
{
    uint64_t birth = changed_at(block, 1, slot);
    return birth == 0 || change_of(birth).trim ? 0 : fill_of(birth);
}

struct log_pos pos_of(uint64_t slot)
{
    return (struct log_pos){.slot = slot, .e = rr_ballot(slot ? 3 : 0)};
}

struct entry *entry_of(struct rr *rr, uint64_t slot)
{
    struct change c = change_of(slot);
    if (!c.trim)
        return rr_entry(rr, slot, 3, c.block, c.nblocks, fill_of(slot));
    struct entry *e =
        entry_new(sim_reactor_io(rr->others)->arena, ENTRY_TRIM, c.block, c.nblocks, NULL, 0);
    assert_non_null(e);
    e->group = RR_GROUP;
    e->slot = slot;
    e->e = rr_ballot(3);
    return e;
}

/* ---- sources ---- */

static void give_log(struct rr_probe *p, const struct msg *m)
{
    uint64_t slot = m->u.catchup.from.slot;
    model.log_requests++;
    struct msg end = {.type = MSG_CATCHUP_END, .cookie = m->cookie, .group = m->group};
    end.u.catchup_end.commit = pos_of(model.pos);
    if (slot < model.base) {
        end.u.catchup_end.status = CATCHUP_TOO_OLD;
        end.u.catchup_end.through = pos_of(model.base);
        wire_peer_send(&p->peer, &end);
        return;
    }
    uint64_t bytes = 0;
    for (unsigned n = 0; n < 8 && slot < model.pos && bytes < m->u.catchup.max_bytes; n++) {
        struct entry *e = entry_of(p->rr, ++slot);
        bytes += entry_payload_bytes(e);
        wire_peer_send(&p->peer, &(struct msg){.type = MSG_CATCHUP_ENTRY,
                                               .cookie = m->cookie,
                                               .group = m->group,
                                               .u.catchup_entry.entry = e});
        entry_unref(e);
    }
    end.u.catchup_end.through = pos_of(slot);
    wire_peer_send(&p->peer, &end);
}

static void give_listing(struct rr_probe *p, const struct msg *m)
{
    struct listed_region region = {.region = 0, .changed_at = model.pos};
    for (uint64_t i = 0; i < CHUNKS; i++)
        bit_assign(region.present, i, changed_at(i * CHUNK_BLOCKS, CHUNK_BLOCKS, model.pos) > 0);
    model.source[p->index].listings++;
    struct membership members = model.membership;
    if (model.drop_member)
        members.voter[0].b[3] ^= 1;
    struct msg r = {
        .type = MSG_REGIONS_REPLY,
        .cookie = m->cookie,
        .group = m->group,
        .u.regions_reply = {
            .n = 1, .at = pos_of(model.pos), .membership = &members, .region = &region}};
    if (model.list_in_two || model.list_two_positions) { /* the first of them is empty */
        struct msg first = r;
        first.u.regions_reply.n = 0;
        first.u.regions_reply.more = 1;
        if (model.list_two_positions)
            first.u.regions_reply.at = pos_of(model.pos - 1);
        model.list_two_positions = false;
        wire_peer_send(&p->peer, &first);
    }
    wire_peer_send(&p->peer, &r);
}

static void give_delta(struct rr_probe *p, const struct msg *m)
{
    uint64_t at[REGION_CHUNKS] = {0}, zero[REGION_CHUNKS / 64] = {0};
    for (uint64_t i = 0; i < REGION_CHUNKS; i++) {
        uint64_t first = i * CHUNK_BLOCKS;
        at[i] = changed_at(first, CHUNK_BLOCKS, model.pos);
        struct change c = change_of(at[i]);
        bit_assign(zero, i,
                   at[i] == 0 ||
                       (c.trim && c.block <= first && c.block + c.nblocks >= first + CHUNK_BLOCKS));
    }
    assert_int_equal(m->u.chunks.region, 0);
    wire_peer_send(
        &p->peer,
        &(struct msg){.type = MSG_CHUNKS_REPLY,
                      .cookie = m->cookie,
                      .group = m->group,
                      .u.chunks_reply = {.at = pos_of(model.pos), .zero = zero, .changed_at = at}});
}

static void refuse(struct rr_probe *p, const struct msg *m, enum source_status status)
{
    wire_peer_send(&p->peer, &(struct msg){.type = MSG_BLOCKS_REPLY,
                                           .cookie = m->cookie,
                                           .group = m->group,
                                           .u.blocks_reply = {.status = status,
                                                              .nblocks = m->u.blocks.nblocks,
                                                              .block = m->u.blocks.block}});
}

static void give_blocks(struct rr_probe *p, const struct msg *m, int how)
{
    uint32_t crc[ENTRY_MAX_BLOCKS] = {0}, n = m->u.blocks.nblocks, bytes = 0;
    uint64_t zero[ENTRY_MAX_BLOCKS / 64] = {0};
    uint64_t none[ENTRY_MAX_BLOCKS / 64] = {0}, omitted[ENTRY_MAX_BLOCKS / 64] = {0};
    uint64_t pos =
        model.pos + (how == AHEAD_OF_ALL_LOGS || (model.ahead_if_full && m->u.blocks.most == 0));
    uint64_t birth[ENTRY_MAX_BLOCKS] = {0}, bad[ENTRY_MAX_BLOCKS / 64] = {0};
    struct buf *b = buf_alloc_must(sim_reactor_io(p->rr->others)->arena, n * BLOCK_SIZE);
    for (uint32_t i = 0; i < n; i++) {
        uint64_t block = m->u.blocks.block + i;
        uint8_t fill = fill_at(block, pos);
        birth[i] = changed_at(block, 1, pos);
        memset(b->data + bytes, fill, BLOCK_SIZE);
        crc[i] = crc32c(b->data + bytes, BLOCK_SIZE);
        if (how == CORRUPT)
            b->data[bytes + 100] ^= 1;
        if (fill == 0)
            bit_set(zero, i);
        else if (how == DAMAGED)
            bit_set(bad, i);
        else if (!bit_get(m->u.blocks.want, i) || birth[i] <= m->u.blocks.since ||
                 (bytes == m->u.blocks.most * BLOCK_SIZE && how != TOO_MUCH))
            bit_set(omitted, i);
        else
            bytes += BLOCK_SIZE;
        if (bit_get(bad, i))
            birth[i] = crc[i] = 0;
    }
    model.sent_blocks += bytes / BLOCK_SIZE;
    struct msg r = {.type = MSG_BLOCKS_REPLY,
                    .cookie = m->cookie,
                    .group = m->group,
                    .u.blocks_reply = {.nblocks = n,
                                       .block = m->u.blocks.block + (how == OTHER_RANGE),
                                       .at = how == TOO_OLD_BLOCKS ? pos_of(1) : pos_of(pos),
                                       .birth = birth,
                                       .crc = crc,
                                       .zero = zero,
                                       .bad = bad,
                                       .lost = none,
                                       .omitted = omitted,
                                       .payload_len = bytes}};
    struct segment seg = {.buf = b, .ptr = b->data, .len = bytes};
    wire_send(p->peer.conn, &r, &seg, bytes ? 1 : 0);
    buf_unref(b);
}

/* Counts the replica's requests in flight that are of the same kind as this BLOCKS. */
static unsigned count_block_requests(struct rr *rr, const struct msg *m)
{
    /* The replica may have ended, or given up the request, since it asked. */
    struct peers *peers = rr->replica ? &rr->replica->peers : NULL;
    const struct peer_request *own = peers ? hash_get(&peers->requests_by_cookie, m->cookie) : NULL;
    unsigned n = 0;
    if (!own)
        return 0;

    list_for_each(disk, &peers->disks)
        list_for_each(l, &container_of(disk, struct peer, link)->requests)
            n += container_of(l, struct peer_request, link)->on_reply == own->on_reply;
    return n;
}

static void on_blocks(struct rr_probe *p, const struct msg *m)
{
    typeof(model.source[0]) *d = &model.source[p->index];
    int how = d->block_requests++ < d->wrong ? d->how : GOOD;
    if (d->answers > 0 && d->block_requests > d->answers)
        how = SILENT;
    unsigned requests = count_block_requests(p->rr, m);
    model.most_blocks = m->u.blocks.most > model.most_blocks ? m->u.blocks.most : model.most_blocks;
    model.most_requests = requests > model.most_requests ? requests : model.most_requests;
    if (model.grow)
        model.pos++;
    if (how == DIES)
        wire_peer_close(&p->peer);
    else if (how == SAYS_BUSY || how == SAYS_INCOMPLETE)
        refuse(p, m, how == SAYS_BUSY ? SOURCE_BUSY : SOURCE_INCOMPLETE);
    else if (how != SILENT)
        give_blocks(p, m, how);
}

void serve(struct rr_probe *p, const struct msg *m)
{
    switch (m->type) {
    case MSG_CATCHUP:
        give_log(p, m);
        break;
    case MSG_REGIONS:
        give_listing(p, m);
        break;
    case MSG_CHUNKS:
        give_delta(p, m);
        break;
    case MSG_BLOCKS:
        on_blocks(p, m);
        break;
    case MSG_HISTORY:
        break;
    default:
        fail_msg("a source is sent a %s", wire_type_name(m->type));
    }
}
