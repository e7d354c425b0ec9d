/* SPDX-License-Identifier: Apache-2.0 */
/* See former.h. One request is in flight. It covers adjacent blocks with the same bound, which are
 * usually those of one write.
 *
 * Invariant: a member that has not shown that it lacks a block counts as needed. */
#include "replica/scrub/former.h"

#include "base/util/bits.h"
#include "base/util/mark.h"

static struct former_repair *repair_of(struct inquiry *q)
{
    return container_of(q, struct former_repair, inquiry);
}

static struct replica_group *group_of(const struct former_repair *f)
{
    return replica_find_member(f->replica, f->step->group);
}

void former_repair_cancel(struct former_repair *f)
{
    inquiry_stop(&f->inquiry);
    if (pairing_is_running(&f->pairing))
        timer_cancel(f->replica->reactor, &f->pairing_timer);
    pairing_cancel(&f->pairing);
}

static void note_silence(struct inquiry *q)
{
    struct former_repair *f = repair_of(q);
    MARK("verify: a former member does not answer");
    f->silent |= 1u << f->source;
    f->needed |= 1u << f->source;
}

/* V3: the former member's block is current if it has the birth and the checksum of the local
 * pointer. Without that pointer, it must have been current at the slot of the local bound. */
static bool is_current(const struct former_repair *f, const struct msg *m, uint32_t k)
{
    const struct store_scrub *step = f->step;
    uint64_t bound = step->bound[f->first + k], birth = m->u.blocks_reply.birth[k];

    if (step->has_crcs)
        return birth == bound && m->u.blocks_reply.crc[k] == step->crc[f->first + k];

    /* That second proof needs a shared history. After a recovery or a divergence, slots were used
     * twice. */
    const struct log_history *own = store_history(f->replica->store, step->group);
    if (!(f->order->same_log >> f->source & 1) ||
        log_history_conflict_at(own, &m->u.blocks_reply.at))
        return false;
    return bound != 0 && birth <= bound && bound <= max_u64(birth, m->u.blocks_reply.exact_through);
}

/* Installs block k of the reply if it is provably current. Otherwise the member counts as needed if
 * the block may be current (V4). `data` is NULL for a zero block. */
static void take_block(struct former_repair *f, const struct msg *m, uint32_t k,
                       const uint8_t *data)
{
    const struct store_scrub *step = f->step;
    if (!is_current(f, m, k)) {
        bool may_be_current = data && !step->has_crcs;
        MARK_IF(may_be_current, "verify: a former member's block has no proof");
        f->needed |= (uint32_t)may_be_current << f->source;
        return;
    }

    MARK("verify: a former member supplies a block");
    f->needed |= 1u << f->source;
    /* The local bound extends the version to the slot of the local read. */
    store_repair(f->replica->store,
                 &(struct store_repair){.group = step->group,
                                        .block = step->chunk_block + f->first + k,
                                        .blocks_slot = step->applied,
                                        .snapshot = step->view,
                                        .birth = m->u.blocks_reply.birth[k],
                                        .data = data,
                                        .crc = m->u.blocks_reply.crc[k]});
}

static void take_blocks(struct pairing *p, const struct msg *m, struct buf *payload)
{
    struct former_repair *f = container_of(p, struct former_repair, pairing);
    const uint8_t *data = payload ? payload->data : NULL;
    timer_cancel(f->replica->reactor, &f->pairing_timer);

    for (uint32_t k = 0; k < f->end - f->first; k++) {
        if (bit_get(m->u.blocks_reply.zero, k)) {
            take_block(f, m, k, NULL);
        } else if (!bit_get(m->u.blocks_reply.bad, k) && !bit_get(m->u.blocks_reply.lost, k) &&
                   !bit_get(p->postponed, k)) {
            take_block(f, m, k, data);
            data += BLOCK_SIZE;
        }
    }

    inquiry_next(&f->inquiry);
}

static void watch_pairing(struct timer *t)
{
    struct former_repair *f = container_of(t, struct former_repair, pairing_timer);
    timer_set(f->replica->reactor, t, io_now(f->replica->reactor) + NS_PER_S);
    pairing_tick(&f->pairing);
}

static void on_reply(struct inquiry *q, const struct msg *m, struct buf *payload)
{
    struct former_repair *f = repair_of(q);
    bool is_ok = m->type == MSG_BLOCKS_REPLY && m->u.blocks_reply.status == SOURCE_OK &&
                 (m->u.blocks_reply.flags & BLOCKS_OF_FORMER);
    bool covers_range = is_ok &&
                        m->u.blocks_reply.block ==
                            pairing_peer_block(group_of(f), f->step->chunk_block + f->first) &&
                        m->u.blocks_reply.nblocks == f->end - f->first;
    bool helps = covers_range && !bits_any(m->u.blocks_reply.omitted, ENTRY_MAX_BLOCKS);

    /* An unusable reply does not show that the member lacks the blocks. */
    f->needed |= (uint32_t)!helps << f->source;
    if (!helps) {
        inquiry_next(q);
        return;
    }

    inquiry_stop(q);
    watch_pairing(&f->pairing_timer);
    pairing_start(&f->pairing, NULL, m, payload);
}

/* The ballot is zero if the history does not reach back to the slot. */
static struct log_pos committed_position(const struct log_history *h, uint64_t slot)
{
    struct log_pos at = {.slot = slot};
    for (const struct run *r = h->run; r < h->run + h->n; r++)
        if (r->first <= slot && slot <= r->last)
            at.e = r->e;
    return at;
}

static void send_request(struct inquiry *q)
{
    struct former_repair *f = repair_of(q);
    const struct store_scrub *step = f->step;
    const struct log_history *history = store_history(f->replica->store, step->group);
    struct msg m = {.type = MSG_BLOCKS,
                    .target = f->order->former[f->source],
                    .u.blocks = {.block = step->chunk_block + f->first,
                                 .nblocks = f->end - f->first,
                                 .most = f->end - f->first,
                                 .view = step->view,
                                 .flags = BLOCKS_OF_FORMER}};
    for (uint32_t k = 0; k < m.u.blocks.nblocks; k++)
        bit_set(m.u.blocks.want, k);

    pairing_prepare(&f->pairing, group_of(f), &m);
    /* This position may lack its ballot, which only a former member accepts. */
    m.u.blocks.at = committed_position(history, step->bound[f->first]);
    inquiry_send(q, &m);
}

/* Returns true if the former member has other fragments than the wanted ones, so that they need a
 * pair. Such a member stays even if no voter completes the pair, because another former member may.
 */
static bool has_other_fragments(const struct former_repair *f, const struct uuid *former)
{
    const struct replica_group *g = group_of(f);
    return replica_is_coded(g) &&
           (member_position(former) != member_position(&g->acceptor.identity) ||
            f->step->chunk_block >= TEMPORARY_BLOCK);
}

/* Selects the next range of blocks. A member is asked for all ranges before the next one is. */
static struct peer *next_peer(struct inquiry *q)
{
    struct former_repair *f = repair_of(q);
    const struct store_scrub *step = f->step;
    for (; f->source < f->order->n_former; f->source++, f->end = 0) {
        /* Find the next run of damaged blocks that have the same bound. */
        f->first = f->end = bits_next(step->found, f->end, CHUNK_BLOCKS);
        while (f->end < CHUNK_BLOCKS && bit_get(step->found, f->end) &&
               step->bound[f->end] == step->bound[f->first])
            f->end++;
        if (f->first == f->end || (f->silent >> f->source & 1))
            continue;

        const struct uuid *former = &f->order->former[f->source];
        if (has_other_fragments(f, former))
            f->needed |= 1u << f->source;

        struct peer *disk =
            peer_of_disk(&f->replica->peers, former, member_is_second(former), DIALER_CONTROL);
        struct peer *p = peer_at(disk, step->group);
        if (p->node.address[0])
            return p;

        /* The address book does not have that disk. */
        note_silence(q);
    }
    return NULL;
}

static void on_exhausted(struct inquiry *q)
{
    repair_of(q)->done(repair_of(q));
}

void former_repair_start(struct former_repair *f)
{
    static const struct inquiry_handler handler = {.connect_ns = PEER_ANSWER_NS,
                                                   .next_peer = next_peer,
                                                   .ask = send_request,
                                                   .on_reply = on_reply,
                                                   .on_silent = note_silence,
                                                   .on_exhausted = on_exhausted};

    inquiry_init(&f->inquiry, f->replica->reactor, f->step->group, &handler);
    f->source = f->end = 0;
    f->pairing.done = take_blocks;
    f->pairing_timer.fn = watch_pairing;
    contacts_update(group_of(f));
    inquiry_next(&f->inquiry);
}
