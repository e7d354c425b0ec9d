/* SPDX-License-Identifier: Apache-2.0 */
#include "tests/fuzz/common/frames.h"

#include "base/util/crc32c.h"
#include "base/proto/format.h"

#define FILL 0x5a /* each byte of a made-up block */

static uint32_t fill_crc(void)
{
    static uint32_t crc;
    static uint8_t block[BLOCK_SIZE];
    if (!crc)
        crc = crc32c(memset(block, FILL, sizeof block), sizeof block);
    return crc;
}

/* Where the checksums of a payload's blocks begin in the body. */
static size_t crcs_at(const struct wire_header *h)
{
    switch (h->type) {
    case MSG_ACCEPT:
        return sizeof(struct wire_accept) + sizeof(struct entry_format);
    case MSG_VALUE:
        return sizeof(struct wire_value) + sizeof(struct entry_format);
    case MSG_CATCHUP_ENTRY:
    case MSG_PULLED:
        return sizeof(struct entry_format);
    case MSG_DATA:
        return sizeof(struct wire_data);
    case MSG_BLOCKS_REPLY: /* The births take two thirds of the rest. */
        if (h->body_len < sizeof(struct wire_blocks_reply))
            return SIZE_MAX;
        return h->body_len - (h->body_len - sizeof(struct wire_blocks_reply)) / 3;
    default:
        return SIZE_MAX;
    }
}

/* Otherwise every recorded input would end at its HELLO once the build requires more. */
static void update_hello(struct frame *f)
{
    struct wire_hello hello;
    if (f->header.body_len < sizeof hello)
        return;

    memcpy(&hello, f->body, sizeof hello);
    hello.version = WIRE_VERSION;
    hello.level_max = (uint16_t)max_u64(hello.level_max, LEVEL_MIN);
    memcpy(f->body, &hello, sizeof hello);
    f->header.ballot_round |= HELLO_CHAINS;
}

void frame_seal(struct frame *f)
{
    struct wire_header *h = &f->header;
    uint32_t crc = fill_crc();
    if (!(f->flags & FRAME_OLD_CRCS) && h->payload_len)
        for (size_t at = crcs_at(h); at < h->body_len && h->body_len - at >= 4; at += 4) {
            uint32_t was;
            memcpy(&was, f->body + at, 4);
            if (was && was != CRC32C_ZERO_BLOCK)
                memcpy(f->body + at, &crc, 4);
        }
    if (f->flags & FRAME_AS_IT_IS)
        return;
    if (h->type == MSG_HELLO && !(f->flags & FRAME_OLD_CRCS))
        update_hello(f);
    h->magic = WIRE_MAGIC;
    h->body_crc = crc32c(f->body, h->body_len);
    h->header_crc = 0;
    h->header_crc = crc32c(h, sizeof *h);
}

bool frame_next(struct input *in, struct frame *ret)
{
    static _Alignas(8) uint8_t body[WIRE_BODY_MAX];
    if (in->left == 0)
        return false;
    input_take(in, &ret->header, sizeof ret->header);
    struct wire_header *h = &ret->header;
    if (h->body_len > in->left)
        h->body_len = (uint32_t)in->left;
    if (h->body_len > sizeof body)
        h->body_len = sizeof body;
    ret->flags = h->link;
    ret->body = body;
    if (!(ret->flags & FRAME_FLAGS))
        h->link = 0;
    input_take(in, body, h->body_len);
    frame_seal(ret);
    return true;
}

uint64_t frame_wait_ns(const struct frame *f)
{
    unsigned n = (f->flags & FRAME_WAIT) >> 8;
    return n ? (UINT64_C(100000) << (n < 11 ? n : 11)) : 0;
}

/* ---- connections ---- */

static void on_open(struct wire_peer *p)
{
    ((struct talker *)p->user)->open = true;
}

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct talker *t = p->user;
    MUST(!t->refused); /* nothing is said after a REFUSED */
    t->refused = m->type == MSG_REFUSED;
    t->last[m->type] = *m;
    if (t->heard)
        t->heard(t, m);
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
    struct talker *t = p->user;
    if (reason)
        fprintf(stderr, "it said %s\n", reason);
    MUST(!reason); /* whatever it was told, what it says is by the rules */
    t->closed = true;
}

static const struct wire_handler handler = {
    .on_open = on_open, .on_msg = on_msg, .on_closed = on_closed};

int talker_connect(struct talker *t, struct reactor *r, const char *address)
{
    t->open = t->closed = t->refused = false;
    t->peer.verify_payload = true;
    return wire_peer_connect(&t->peer, r, address, &handler, t);
}

void talker_accept(struct talker *t, struct conn *c)
{
    t->open = true;
    t->closed = t->refused = false;
    t->peer.verify_payload = true;
    wire_peer_accept(&t->peer, c, &handler, t);
}

static const uint16_t asked_by[] = {
    [MSG_QUERY_ACK] = MSG_QUERY,
    [MSG_PROMISE] = MSG_PREPARE,
    [MSG_NACK] = MSG_PREPARE,
    [MSG_VALUE] = MSG_FETCH,
    [MSG_OPENED] = MSG_OPEN,
    [MSG_MISMATCH] = MSG_OPEN,
    [MSG_ACCEPTED] = MSG_ACCEPT,
    [MSG_BEAT_ACK] = MSG_BEAT,
    [MSG_DATA] = MSG_READ,
    [MSG_CATCHUP_ENTRY] = MSG_CATCHUP,
    [MSG_CATCHUP_END] = MSG_CATCHUP,
    [MSG_REGIONS_REPLY] = MSG_REGIONS,
    [MSG_CHUNKS_REPLY] = MSG_CHUNKS,
    [MSG_BLOCKS_REPLY] = MSG_BLOCKS,
    [MSG_DIGESTS_REPLY] = MSG_DIGESTS,
    [MSG_CRCS_REPLY] = MSG_CRCS,
    [MSG_PULLED] = MSG_PULL,
};

void talker_answer(const struct talker *t, struct frame *f)
{
    struct wire_header *h = &f->header;
    const struct msg *asked =
        h->type < ARRAY_LEN(asked_by) && asked_by[h->type] ? &t->last[asked_by[h->type]] : NULL;
    if (!asked || !asked->type || f->flags & (FRAME_UNASKED | FRAME_AS_IT_IS))
        return;
    h->cookie = asked->cookie;
    h->group = asked->group;
    h->ballot_round = asked->ballot.counter;
    memcpy(h->ballot_proposer, asked->ballot.proposer.b, sizeof h->ballot_proposer);
    memcpy(h->target, asked->ballot.proposer.b, sizeof h->target);
    if (h->type == MSG_PROMISE && h->body_len >= 8)
        memcpy(f->body, &asked->u.prepare.t_ns, 8);
    else if (h->type == MSG_BEAT_ACK && h->body_len >= 8)
        memcpy(f->body, &asked->u.beat.t_ns, 8);
    frame_seal(f);
}

void talker_say(struct talker *t, const struct frame *f)
{
    static uint8_t block[BLOCK_SIZE];
    const struct wire_header *h = &f->header;
    if (t->closed || t->peer.closing)
        return;
    memset(block, FILL, sizeof block);
    conn_send(t->peer.conn, &(struct segment){.ptr = h, .len = sizeof *h}, 1);
    uint32_t len = f->flags & FRAME_CUT_OFF ? h->body_len / 2 : h->body_len;
    if (len)
        conn_send(t->peer.conn, &(struct segment){.ptr = f->body, .len = len}, 1);
    if (f->flags & FRAME_CUT_OFF) {
        conn_finish(t->peer.conn);
        t->peer.closing = true;
        return;
    }
    for (uint32_t left = h->payload_len < WIRE_PAYLOAD_MAX ? h->payload_len : 0; left > 0;) {
        uint32_t n = left < sizeof block ? left : (uint32_t)sizeof block;
        conn_send(t->peer.conn, &(struct segment){.ptr = block, .len = n}, 1);
        left -= n;
    }
}
