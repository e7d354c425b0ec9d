/* SPDX-License-Identifier: Apache-2.0 */
/* See pairing.h. It asks for the temporary fragments of the first peer, and then for the own
 * fragments of the peers at other positions.
 *
 * Invariants:
 * - Only fragments with equal births are combined. They come from one entry, whatever the views
 *   and the applied slots of the two replies are.
 * - Only the first reply can say that a block is a hole. A freed temporary fragment looks like one,
 *   and the parity of equal blocks consists of zeroes. */
#include "replica/group/pairing.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/group/obstacles.h"

#define WORDS (ENTRY_MAX_BLOCKS / 64)

struct pairing_state {
    struct pairing *owner;
    struct peer_request request;
    unsigned wanted_position, first_position, second_position;
    uint64_t asked_block;
    uint32_t n_contacts_tried;
    struct buf *first_data, *data; /* Both have block i at page[i]. */
    uint16_t page[ENTRY_MAX_BLOCKS];
    uint64_t unpaired[WORDS], paired[WORDS];
    /* The first reply, which becomes the result. It points to the fields after it. */
    struct msg reply;
    uint64_t zero[WORDS], bad[WORDS], lost[WORDS], omitted[WORDS];
    uint64_t birth[ENTRY_MAX_BLOCKS];
    uint32_t crc[ENTRY_MAX_BLOCKS];
};

static bool is_damaged_in(const struct msg *m, uint32_t i)
{
    return bit_get(m->u.blocks_reply.bad, i) || bit_get(m->u.blocks_reply.lost, i);
}

static bool has_data_in(const struct msg *m, uint32_t i)
{
    return !is_damaged_in(m, i) && !bit_get(m->u.blocks_reply.zero, i) &&
           !bit_get(m->u.blocks_reply.omitted, i);
}

static uint8_t *page_of(const struct buf *b, size_t page)
{
    return b->data + page * BLOCK_SIZE;
}

bool pairing_awaits(const struct replica_group *g, const struct contact *c)
{
    if (!replica_is_coded(g) || !contact_votes(g, c) || c->absent)
        return false;

    /* Two incomplete voters would wait for each other. */
    bool is_awaited_itself = g->acceptor.needs_resync && acceptor_is_voter(&g->acceptor);
    if (c->incomplete && is_awaited_itself)
        return false;

    return member_position(&c->member) != member_position(&g->acceptor.identity);
}

static void free_state(struct pairing_state *s)
{
    peer_request_end(&s->request);
    buf_unref(s->first_data);
    buf_unref(s->data);
    free(s);
}

void pairing_cancel(struct pairing *p)
{
    if (p->state)
        free_state(p->state);
    p->state = NULL;
}

/* Ends the pairing, and passes the first reply with the computed fragments to the owner. */
static void deliver_result(struct pairing_state *s)
{
    struct pairing *p = s->owner;
    uint32_t n = 0;

    /* A block without a pair is reported as omitted if a later attempt may succeed, and else as
     * bad. */
    for (unsigned w = 0; w < WORDS; w++) {
        p->postponed[w] &= s->unpaired[w];
        s->omitted[w] |= p->postponed[w];
        s->bad[w] |= s->unpaired[w] & ~p->postponed[w];
    }

    /* The payload has only the paired blocks, without gaps. */
    bits_for_each(i, s->paired, ENTRY_MAX_BLOCKS)
        memmove(page_of(s->data, n++), page_of(s->data, s->page[i]), BLOCK_SIZE);
    MARK_IF(bits_any(p->postponed, ENTRY_MAX_BLOCKS), "erasure: a fragment has no pair yet");
    s->reply.u.blocks_reply.payload_len = n * BLOCK_SIZE;

    p->state = NULL;
    p->done(p, &s->reply, n > 0 ? s->data : NULL);
    free_state(s);
}

static void postpone_all(struct pairing_state *s)
{
    memset(s->owner->postponed, 0xff, sizeof s->owner->postponed);
}

/* Asks for the unpaired blocks that were born after `since`. Returns false if there are none. */
static bool ask_second(struct pairing_state *s, struct peer *peer, uint64_t first_block,
                       uint64_t since)
{
    const struct pairing *p = s->owner;
    uint64_t snapshot = s->reply.u.blocks_reply.snapshot;
    /* The slot at which the first reply was read fixes the view, unless it is of a snapshot. */
    uint64_t view = snapshot ? snapshot : s->reply.u.blocks_reply.at.slot + 1;
    s->asked_block = first_block + s->reply.u.blocks_reply.block;

    struct msg m = {.type = MSG_BLOCKS,
                    .group = p->group->id,
                    .target = contact_of(p->group, peer)->member,
                    .u.blocks = {.at = p->at,
                                 .block = s->asked_block,
                                 .nblocks = s->reply.u.blocks_reply.nblocks,
                                 .view = view,
                                 .flags = BLOCKS_WITH_BOUNDS | p->share_flags}};

    bits_for_each(i, s->unpaired, ENTRY_MAX_BLOCKS)
        bit_assign(m.u.blocks.want, i, s->birth[i] > since);
    m.u.blocks.most = bits_count(m.u.blocks.want, ENTRY_MAX_BLOCKS);

    if (m.u.blocks.most > 0)
        peer_request_send(&s->request, peer, &m);
    return m.u.blocks.most > 0;
}

/* Asks the next contact at another position for its own fragments. Delivers the result when all
 * blocks are paired, or no contact is left. */
static void ask_next_peer(struct pairing_state *s)
{
    struct replica_group *g = s->owner->group;
    while (bits_any(s->unpaired, ENTRY_MAX_BLOCKS) && s->n_contacts_tried < g->contacts.n) {
        const struct contact *c = &g->contacts.contact[s->n_contacts_tried++];
        s->second_position = member_position(&c->member);
        if (s->second_position == s->first_position || !contact_may_help(g, c))
            continue;

        struct peer *peer = peer_at(c->first, g->id);
        peer_want(peer);
        if (peer_is_up(peer) && !peer->unresponsive && ask_second(s, peer, 0, 0))
            return;

        if (pairing_awaits(g, c))
            postpone_all(s);
    }

    deliver_result(s);
}

static void on_no_answer(struct peer_request *q)
{
    struct pairing_state *s = container_of(q, struct pairing_state, request);
    const struct replica_group *g = s->owner->group;
    peer_request_end(q);

    /* The first peer, which was asked for temporary fragments, and an awaited voter may answer
     * later. */
    if (s->asked_block >= TEMPORARY_BLOCK || pairing_awaits(g, contact_of(g, q->peer)))
        postpone_all(s);
    ask_next_peer(s);
}

/* Returns true if an entry between the two replies explains why their births of block i differ. */
static bool has_changed_between(const struct pairing_state *s, const struct msg *m, uint32_t i)
{
    return m->u.blocks_reply.birth[i] > s->reply.u.blocks_reply.at.slot ||
           s->birth[i] > m->u.blocks_reply.at.slot ||
           m->u.blocks_reply.table_version != s->reply.u.blocks_reply.table_version;
}

static void on_second_reply(struct peer_request *q, const struct msg *m, struct buf *payload)
{
    struct pairing_state *s = container_of(q, struct pairing_state, request);
    bool is_usable = m->type == MSG_BLOCKS_REPLY && m->u.blocks_reply.status == SOURCE_OK;
    if (!is_usable || m->u.blocks_reply.block != s->asked_block ||
        m->u.blocks_reply.nblocks != s->reply.u.blocks_reply.nblocks) {
        on_no_answer(q);
        return;
    }

    peer_request_end(q);

    /* `page` is the position of block i in the payload, which has only the blocks with data. */
    for (uint32_t i = 0, page = 0; i < m->u.blocks_reply.nblocks; page += has_data_in(m, i++)) {
        if (!bit_get(s->unpaired, i))
            continue;

        /* Only fragments with equal births come from the same entry, and may be combined. */
        if (has_data_in(m, i) && m->u.blocks_reply.birth[i] == s->birth[i]) {
            MARK_IF(s->asked_block >= TEMPORARY_BLOCK,
                    "erasure: a temporary fragment completes a pair");
            struct stripe_fragment first = {s->first_position, page_of(s->first_data, s->page[i]),
                                            s->crc[i]};
            struct stripe_fragment second = {s->second_position, page_of(payload, page),
                                             m->u.blocks_reply.crc[i]};
            s->crc[i] =
                erasure_make(s->wanted_position, first, second, page_of(s->data, s->page[i]));
            bit_clear(s->unpaired, i);
            bit_set(s->paired, i);
        } else if (has_changed_between(s, m, i)) {
            bit_set(s->owner->postponed, i);
        }
    }

    if (bits_any(s->paired, ENTRY_MAX_BLOCKS))
        obstacles_note_fragment(s->owner->group, q->peer);
    ask_next_peer(s);
}

void pairing_tick(struct pairing *p)
{
    if (!p->state || !peer_request_is_overdue(&p->state->request))
        return;
    peer_timed_out(p->state->request.peer);
    on_no_answer(&p->state->request);
}

void pairing_prepare(struct pairing *p, struct replica_group *g, struct msg *request)
{
    assert(!p->state);

    p->group = g;
    p->block = request->u.blocks.block;
    p->at = request->u.blocks.at;
    p->share_flags = request->u.blocks.flags & (BLOCKS_IN_BACKGROUND | BLOCKS_URGENT);
    p->first_position = member_position(&request->target);
    memset(p->postponed, 0, sizeof p->postponed);

    request->u.blocks.block = pairing_peer_block(g, request->u.blocks.block);
}

/* Copies the reply, whose arrays are valid only during the call. Each block with data begins as
 * unpaired. */
static void keep_first_reply(struct pairing_state *s, const struct msg *m)
{
    uint32_t n = m->u.blocks_reply.nblocks;
    s->reply = *m;

    s->reply.u.blocks_reply.zero = memcpy(s->zero, m->u.blocks_reply.zero, sizeof s->zero);
    s->reply.u.blocks_reply.bad = memcpy(s->bad, m->u.blocks_reply.bad, sizeof s->bad);
    s->reply.u.blocks_reply.lost = memcpy(s->lost, m->u.blocks_reply.lost, sizeof s->lost);
    s->reply.u.blocks_reply.omitted =
        memcpy(s->omitted, m->u.blocks_reply.omitted, sizeof s->omitted);
    s->reply.u.blocks_reply.birth = memcpy(s->birth, m->u.blocks_reply.birth, n * sizeof *s->birth);
    s->reply.u.blocks_reply.crc = memcpy(s->crc, m->u.blocks_reply.crc, n * sizeof *s->crc);

    for (uint32_t i = 0, page = 0; i < n; page += has_data_in(m, i++)) {
        s->page[i] = (uint16_t)page;
        bit_assign(s->unpaired, i, has_data_in(m, i));
    }
}

void pairing_start(struct pairing *p, struct peer *source, const struct msg *m, struct buf *payload)
{
    struct replica_group *g = p->group;
    unsigned own = member_position(&g->acceptor.identity);
    unsigned wanted = p->block >= TEMPORARY_BLOCK ? erasure_temporary_position(own) : own;
    unsigned first = p->first_position;

    /* No second fragment is needed if the reply already has the wanted fragments, or has no
     * data. */
    if (!replica_is_coded(g) || first == wanted || m->u.blocks_reply.payload_len == 0) {
        if (source && replica_is_coded(g) && m->u.blocks_reply.payload_len > 0)
            obstacles_note_fragment(g, source);
        p->done(p, m, payload);
        return;
    }

    struct pairing_state *s = p->state = must_calloc(1, sizeof *s);
    s->owner = p;
    s->request = (struct peer_request){.on_reply = on_second_reply, .on_down = on_no_answer};
    s->wanted_position = wanted;
    s->first_position = first;
    s->second_position = erasure_temporary_position(first);

    s->first_data = buf_ref(payload);
    s->data = buf_alloc_must(g->replica->reactor->arena, m->u.blocks_reply.payload_len);
    keep_first_reply(s, m);

    /* Try the source's temporary fragments first. It has them only for blocks that are not
     * stable. */
    if (!source || !ask_second(s, source, TEMPORARY_BLOCK, m->u.blocks_reply.stable))
        ask_next_peer(s);
}
