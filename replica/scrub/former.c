/* SPDX-License-Identifier: Apache-2.0 */
/* See former.h. One request is in flight. It covers adjacent blocks with the same bound, which are
 * usually those of one write.
 *
 * Invariant: a member that has not shown that it lacks a block counts as needed. */
#include "replica/scrub/former.h"

#include "base/util/bits.h"
#include "base/util/mark.h"

static void ask_next(struct former_repair *f);

void former_repair_cancel(struct former_repair *f)
{
    peer_request_end(&f->request);
    timer_cancel(f->replica->reactor, &f->timer);
}

static void note_silence(struct former_repair *f)
{
    MARK("verify: a former member does not answer");
    f->silent |= 1u << f->source;
    f->needed |= 1u << f->source;
}

static void on_down(struct peer_request *q)
{
    struct former_repair *f = container_of(q, struct former_repair, request);
    note_silence(f);
    ask_next(f);
}

static void on_timer(struct timer *t)
{
    struct former_repair *f = container_of(t, struct former_repair, timer);
    if (f->request.cookie && !peer_request_is_overdue(&f->request)) {
        timer_set(f->replica->reactor, t, io_now(f->replica->reactor) + NS_PER_S);
        return;
    }
    peer_timed_out(f->request.peer);
    on_down(&f->request);
}

/* V3: the former member's block is current if it has the birth and the checksum of the local
 * pointer. Without that pointer, it must have been current at the slot of the local bound. */
static bool is_current(const struct former_repair *f, const struct msg *m, uint32_t k)
{
    const struct store_scrub *c = f->step;
    uint64_t bound = c->bound[f->first + k], birth = m->u.blocks_reply.birth[k];
    if (c->has_crcs)
        return birth == bound && m->u.blocks_reply.crc[k] == c->crc[f->first + k];
    const struct log_history *own = store_history(f->replica->store, c->group);
    if (!(f->order->same_log >> f->source & 1) ||
        log_history_conflict_at(own, &m->u.blocks_reply.at))
        return false;
    return bound != 0 && birth <= bound && bound <= max_u64(birth, m->u.blocks_reply.exact_through);
}

/* `data` is NULL for a zero block. */
static void take_block(struct former_repair *f, const struct msg *m, uint32_t k,
                       const uint8_t *data)
{
    const struct store_scrub *c = f->step;
    if (!is_current(f, m, k)) {
        bool may_be_current = data && !c->has_crcs;
        MARK_IF(may_be_current, "verify: a former member's block has no proof");
        f->needed |= (uint32_t)may_be_current << f->source;
        return;
    }
    MARK("verify: a former member supplies a block");
    f->needed |= 1u << f->source;
    /* The local bound extends the version to the slot of the local read. */
    store_repair(f->replica->store, &(struct store_repair){.group = c->group,
                                                           .block = c->chunk_block + f->first + k,
                                                           .blocks_slot = c->applied,
                                                           .snapshot = c->view,
                                                           .birth = m->u.blocks_reply.birth[k],
                                                           .data = data,
                                                           .crc = m->u.blocks_reply.crc[k]});
}

static void on_reply(struct peer_request *q, const struct msg *m, struct buf *payload)
{
    struct former_repair *f = container_of(q, struct former_repair, request);
    const uint8_t *data = payload ? payload->data : NULL;
    bool helps = m->type == MSG_BLOCKS_REPLY && m->u.blocks_reply.status == SOURCE_OK &&
                 (m->u.blocks_reply.flags & BLOCKS_OF_FORMER) &&
                 m->u.blocks_reply.block == f->step->chunk_block + f->first &&
                 m->u.blocks_reply.nblocks == f->end - f->first &&
                 !bits_any(m->u.blocks_reply.omitted, ENTRY_MAX_BLOCKS);
    f->needed |= (uint32_t)!helps << f->source;
    for (uint32_t k = 0; helps && k < f->end - f->first; k++) {
        if (bit_get(m->u.blocks_reply.zero, k)) {
            take_block(f, m, k, NULL);
        } else if (!bit_get(m->u.blocks_reply.bad, k) && !bit_get(m->u.blocks_reply.lost, k)) {
            take_block(f, m, k, data);
            data += BLOCK_SIZE;
        }
    }
    ask_next(f);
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

static void send_request(struct peer_request *q)
{
    struct former_repair *f = container_of(q, struct former_repair, request);
    const struct store_scrub *c = f->step;
    const struct log_history *history = store_history(f->replica->store, c->group);
    struct msg m = {.type = MSG_BLOCKS,
                    .group = c->group,
                    .target = f->order->former[f->source],
                    .u.blocks = {.at = committed_position(history, c->bound[f->first]),
                                 .block = c->chunk_block + f->first,
                                 .nblocks = f->end - f->first,
                                 .most = f->end - f->first,
                                 .view = c->view,
                                 .flags = BLOCKS_OF_FORMER}};
    for (uint32_t k = 0; k < m.u.blocks.nblocks; k++)
        bit_set(m.u.blocks.want, k);
    peer_request_send(q, q->peer, &m);
}

/* Returns false if the current member cannot be asked. */
static bool ask(struct former_repair *f)
{
    struct replica *r = f->replica;
    const struct uuid *former = &f->order->former[f->source];
    struct peer *p =
        peer_at(peer_of_disk(&r->peers, former, member_is_second(former)), f->step->group);
    if (!node_verifies(&p->node))
        return false;
    peer_want(p);
    if (!peer_is_up(p) && !peer_is_connecting(p))
        return false;
    timer_set(r->reactor, &f->timer, io_now(r->reactor) + PEER_ANSWER_NS);
    peer_request_wait(&f->request, p, f->step->group);
    if (peer_is_up(p))
        send_request(&f->request);
    return true;
}

static void ask_next(struct former_repair *f)
{
    const struct store_scrub *c = f->step;
    former_repair_cancel(f);
    for (; f->source < f->order->n_former; f->source++, f->end = 0) {
        f->first = f->end = bits_next(c->found, f->end, CHUNK_BLOCKS);
        while (f->end < CHUNK_BLOCKS && bit_get(c->found, f->end) &&
               c->bound[f->end] == c->bound[f->first])
            f->end++;
        if (f->first == f->end || (f->silent >> f->source & 1))
            continue;
        if (ask(f))
            return;
        note_silence(f);
    }
    f->done(f);
}

void former_repair_start(struct former_repair *f)
{
    f->request =
        (struct peer_request){.on_up = send_request, .on_reply = on_reply, .on_down = on_down};
    f->timer.fn = on_timer;
    f->source = f->end = 0;
    replica_follow_book(f->replica);
    ask_next(f);
}
