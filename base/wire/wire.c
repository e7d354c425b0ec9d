/* SPDX-License-Identifier: Apache-2.0 */
/* Splits a connection's byte stream into messages, and queues messages as frames.
 *
 * Invariants:
 * - The handler sees a message only after its header and body have passed every check. With
 *   verify_payload, an entry's payload must pass too.
 * - The handler sees no message after a violation, wire_peer_close() or wire_peer_refuse().
 * - A large payload is received directly into its final buffer (conn_recv_into). This code does not
 *   copy an entry's payload after it has been received, or when it is sent. */
#include "base/wire/wire.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>

#include "base/tls/tls.h"
#include "base/proto/cluster.h"
#include "base/proto/format.h"

/* An unaligned body of up to this many bytes is copied to the stack. Only a few bodies are larger,
 * such as long promises and status texts. */
#define BODY_SCRATCH 3584
#define UNSENT_MAX_BYTES (128u << 10)
#define DAMAGED_PAYLOAD "a payload that does not match its checksums"

/* ---- sending ---- */

size_t wire_frame_bound(const struct msg *m)
{
    switch (m->type) {
    /* These bodies vary in length, and only the protocol's limit bounds them here. */
    case MSG_PROMISE:
    case MSG_MISMATCH:
    case MSG_STATUS_REPLY:
    case MSG_REGIONS_REPLY:
    case MSG_BLOCK_STATUS_REPLY:
    case MSG_TABLE_REPLY:
    case MSG_PROBE:
    case MSG_PROBE_ACK:
        return sizeof(struct wire_header) + WIRE_BODY_MAX;

    /* These bodies have a fixed part and an array. */
    case MSG_BOOK_REPLY:
        return sizeof(struct wire_header) + sizeof(struct book_reply) +
               m->u.book_reply->n * sizeof(struct node);
    case MSG_INVENTORY_REPLY:
        return sizeof(struct wire_header) + sizeof(struct inventory_reply) +
               m->u.inventory_reply->n * sizeof(struct member_row);
    case MSG_FOUND:
        return sizeof(struct wire_header) + sizeof(struct find_reply) +
               m->u.found->n * sizeof(struct found_group);
    case MSG_CHUNKS_REPLY:
        return sizeof(struct wire_header) + sizeof(struct wire_chunks_reply) +
               REGION_CHUNKS * sizeof(uint64_t);
    case MSG_BLOCKS_REPLY:
        return sizeof(struct wire_header) + WIRE_BLOCKS_REPLY_BYTES(m->u.blocks_reply.nblocks);
    case MSG_DIGESTS_REPLY:
        return sizeof(struct wire_header) + sizeof(struct wire_digests_reply) +
               REGION_CHUNKS * sizeof(struct chunk_digest);

    /* All other bodies are small. The assertions below check the largest ones. */
    default:
        return sizeof(struct wire_header) + BODY_SCRATCH;
    }
}

static_assert(sizeof(struct wire_value) + WIRE_ENTRY_MAX <= BODY_SCRATCH,
              "an entry's body is a small one");
static_assert(sizeof(struct command_reply) <= BODY_SCRATCH &&
                  sizeof(struct wire_holder) <= BODY_SCRATCH,
              "a body with one membership is a small one");
static_assert(sizeof(struct wire_history) <= BODY_SCRATCH, "a HISTORY's body is a small one");
static_assert(sizeof(struct wire_data) + ENTRY_MAX_BLOCKS * sizeof(uint32_t) <= BODY_SCRATCH,
              "a DATA's body is a small one");

/* Returns true if the payload of this message type is blocks that belong to no entry. */
static bool carries_blocks(uint16_t type)
{
    return type == MSG_DATA || type == MSG_BLOCKS_REPLY;
}

static void send_packed(struct conn *c, const uint8_t *frame, size_t len)
{
    struct buf *b = buf_alloc_must(c->reactor->arena, len);
    conn_send(c, &(struct segment){.ptr = b->data, .len = (uint32_t)wire_pack(frame, b->data)}, 1);
    buf_unref(b);
}

static void send_frame(struct conn *c, const struct msg *m, uint8_t *to,
                       const struct segment *payload, unsigned n_payload, uint32_t payload_len)
{
    struct segment head = {.ptr = to, .len = (uint32_t)wire_encode(m, payload_len, to)};
    if (wire_may_pack(m->type))
        send_packed(c, to, head.len);
    else
        conn_send(c, &head, 1);
    if (n_payload)
        conn_send(c, payload, n_payload);
}

void wire_send(struct conn *c, const struct msg *m, const struct segment *data_payload,
               unsigned n_data_payload)
{
    struct segment entry_payload;
    uint32_t payload_len = 0;
    const struct entry *e = wire_payload_entry(m);
    assert(carries_blocks(m->type) || e || n_data_payload == 0);

    if (e && entry_payload_bytes(e)) {
        payload_len = entry_payload_bytes(e);
        entry_payload =
            (struct segment){.buf = e->payload, .ptr = entry_block_data(e, 0), .len = payload_len};
        data_payload = &entry_payload;
        n_data_payload = 1;
    } else {
        for (unsigned i = 0; i < n_data_payload; i++)
            payload_len += data_payload[i].len;
    }

    /* Most frames are small enough to be encoded on the stack. */
    if (wire_frame_bound(m) > sizeof(struct wire_header) + BODY_SCRATCH) {
        struct buf *b = buf_alloc_must(c->reactor->arena, wire_frame_bound(m));
        send_frame(c, m, b->data, data_payload, n_data_payload, payload_len);
        buf_unref(b);
    } else {
        _Alignas(8) uint8_t head[sizeof(struct wire_header) + BODY_SCRATCH];
        send_frame(c, m, head, data_payload, n_data_payload, payload_len);
    }
}

/* ---- receiving ---- */

static void drop_message(struct wire_peer *p)
{
    entry_unref(wire_msg_entry(&p->msg));
    p->msg.type = 0;
    buf_unref(p->payload);
    buf_unref(p->body);
    p->payload = p->body = NULL;
    p->have_header = false;
}

static void close_for_violation(struct wire_peer *p, const char *what)
{
    p->violation = what;
    p->closing = true;
    conn_close(p->conn);
}

/* Verifies the payload of a complete message and passes the message to the handler. */
static void deliver(struct wire_peer *p)
{
    struct entry *e = wire_msg_entry(&p->msg);
    if (e && p->payload) {
        e->payload = p->payload;
        e->payload_off = 0;
        p->payload = NULL;
        if (p->verify_payload && entry_verify(e) >= 0) {
            if (p->msg.link == 0) {
                close_for_violation(p, DAMAGED_PAYLOAD);
                return;
            }

            /* The framing is intact, so the other links can go on. */
            entry_unref(e);
            p->msg.type = MSG_REFUSED;
            strcpy(p->msg.u.refused.reason, "it sent " DAMAGED_PAYLOAD);
        }
    }

    p->handler->on_msg(p, &p->msg, p->payload);
    drop_message(p);
}

/* Decodes the body at `data`, after copying it if it cannot be used in place. The decoder needs an
 * aligned body. The body of a DATA or BLOCKS_REPLY is also kept until its payload has arrived,
 * because the message points into it. */
static const char *take_body(struct wire_peer *p, const uint8_t *data,
                             uint8_t scratch[BODY_SCRATCH])
{
    struct wire_header *h = &p->header;
    struct arena *a = p->conn->reactor->arena;
    const uint8_t *body = data;
    bool must_keep = h->payload_len && carries_blocks(h->type);
    bool is_unaligned = (uintptr_t)data % 8 != 0;

    if (h->magic == WIRE_MAGIC_PACKED) {
        p->body = buf_alloc_must(a, WIRE_BODY_MAX);
        body = p->body->data;
        const char *wrong = wire_unpack(h, data, p->body->data);
        if (wrong)
            return wrong;
    } else if (must_keep || (is_unaligned && h->body_len > BODY_SCRATCH)) {
        p->body = buf_alloc_must(a, h->body_len);
        body = memcpy(p->body->data, data, h->body_len);
    } else if (is_unaligned) {
        body = memcpy(scratch, data, h->body_len);
    }

    const char *why = wire_decode(a, h, body, &p->msg);
    if (why)
        p->msg.type = 0; /* The message has no entry to release. */
    return why;
}

static void take_payload_buf(struct wire_peer *p)
{
    uint32_t len = p->header.payload_len;
    if (carries_blocks(p->msg.type) && p->handler->payload_buf)
        p->payload = p->handler->payload_buf(p, &p->msg, len);
    if (!p->payload)
        p->payload = buf_alloc_must(p->conn->reactor->arena, len);
    assert(p->payload->cap >= len);
}

/* Returns NULL, or a description of the violation. */
static const char *take_shared_payload(struct wire_peer *p)
{
    if (p->shared)
        p->payload =
            shared_pool_receive(p->shared, p->msg.u.data.shared_slot, p->msg.u.data.payload_len);
    return p->payload ? NULL : "a DATA with a shared buffer that it has not handed over";
}

/* Consumes either a header or a body. It takes the payload with the body if the whole payload has
 * arrived. Otherwise it sets *ret_filling, and the payload is received directly into its buffer.
 * Returns the number of bytes consumed, which is 0 if more data must arrive first. */
static size_t take_some(struct wire_peer *p, const uint8_t *data, size_t len, bool *ret_filling)
{
    struct wire_header *h = &p->header;
    if (!p->have_header) {
        if (len < sizeof *h)
            return 0;
        memcpy(h, data, sizeof *h);

        /* A peer that has not passed HELLO must not make this process allocate memory. */
        const char *why = wire_check_header(h);
        bool needs_memory =
            h->payload_len || h->body_len > BODY_SCRATCH || h->magic == WIRE_MAGIC_PACKED;
        if (!why && p->pending_conn && needs_memory)
            why = "a long message before HELLO";

        if (why)
            close_for_violation(p, why);
        else if (p->handler->on_header && !p->handler->on_header(p, h))
            return 0;
        p->have_header = true;
        return sizeof *h;
    }

    if (len < h->body_len)
        return 0;

    _Alignas(8) uint8_t scratch[BODY_SCRATCH];
    size_t used = h->body_len;
    const char *why = take_body(p, data, scratch);
    if (!why && wire_shared_slot(&p->msg))
        why = take_shared_payload(p);
    if (why) {
        close_for_violation(p, why);
        return used;
    }

    if (h->payload_len) {
        take_payload_buf(p);
        if (len - used < h->payload_len) {
            *ret_filling = true;
            conn_recv_into(p->conn, p->payload->data, h->payload_len);
            return used;
        }

        memcpy(p->payload->data, data + used, h->payload_len);
        used += h->payload_len;
    }

    deliver(p);
    return used;
}

static size_t peer_on_data(struct conn *c, const uint8_t *data, size_t len)
{
    struct wire_peer *p = c->user;
    size_t used = 0;
    bool filling = false;
    while (!p->closing && !p->paused && !filling) {
        /* An empty body consumes no bytes, so a change of have_header also counts as progress. */
        bool had_header = p->have_header;
        size_t n = take_some(p, data + used, len - used, &filling);
        used += n;
        if (n == 0 && had_header == p->have_header)
            break;
    }

    return used;
}

static void peer_on_filled(struct conn *c)
{
    struct wire_peer *p = c->user;
    if (!p->closing)
        deliver(p);
}

static void peer_on_drained(struct conn *c)
{
    struct wire_peer *p = c->user;
    if (!p->closing && p->handler->on_room)
        p->handler->on_room(p);
}

static void peer_on_open(struct conn *c)
{
    struct wire_peer *p = c->user;
    if (!p->closing && p->handler->on_open)
        p->handler->on_open(p);
}

static void end_sharing(struct wire_peer *p)
{
    shared_pool_close(p->shared);
    p->shared = NULL;
}

static void peer_on_closed(struct conn *c, int err)
{
    struct wire_peer *p = c->user;
    drop_message(p);
    end_sharing(p);
    p->conn = NULL;
    p->handler->on_closed(p, p->violation ? -EPROTO : err, p->violation ? p->violation : c->why);
}

static const struct conn_handler peer_handler = {
    .on_open = peer_on_open,
    .on_data = peer_on_data,
    .on_filled = peer_on_filled,
    .on_drained = peer_on_drained,
    .on_closed = peer_on_closed,
};

static void peer_init(struct wire_peer *p, const struct wire_handler *h, void *user)
{
    p->handler = h;
    p->user = user;
    p->have_header = p->paused = p->closing = p->refusing = p->pending_conn = false;
    p->body = p->payload = NULL;
    p->shared = NULL;
    p->violation = NULL;
    p->msg.type = 0;
}

void wire_peer_accept(struct wire_peer *p, struct conn *c, const struct wire_handler *h, void *user)
{
    peer_init(p, h, user);
    p->conn = c;
    c->handler = &peer_handler;
    c->user = p;
}

int wire_peer_connect(struct wire_peer *p, struct reactor *r, const char *address,
                      const struct wire_handler *h, void *user)
{
    peer_init(p, h, user);
    p->conn = NULL;
    return io_connect(r, address, &peer_handler, p, &p->conn);
}

static void on_moved(struct conn *c)
{
    struct wire_peer *p = c->user;
    c->handler = &peer_handler;
    p->moved(p);
}

void wire_peer_move(struct wire_peer *p, struct reactor *to, void (*fn)(struct wire_peer *p))
{
    assert(!p->have_header && !p->paused && !p->closing);
    end_sharing(p); /* Reads of this thread may still use the pool. */
    p->moved = fn;
    conn_move(p->conn, to, on_moved);
}

void wire_peer_send(struct wire_peer *p, const struct msg *m)
{
    if (p->conn && !p->closing)
        wire_send(p->conn, m, NULL, 0);
}

void wire_peer_receive_shared(struct wire_peer *p)
{
    assert(p->conn->is_plain && !p->shared);
    p->shared = shared_pool_open(p->conn, SHARED_RECEIVER);
}

struct buf *wire_peer_alloc_shared(struct wire_peer *p, uint32_t len)
{
    /* A relay gets the memory too, but its connection does not become plain. */
    if (!p->conn || !p->conn->is_plain)
        return NULL;

    if (!p->shared)
        p->shared = shared_pool_open(p->conn, SHARED_SENDER);
    return p->shared ? shared_pool_alloc(p->shared, len) : NULL;
}

uint16_t wire_peer_share(struct wire_peer *p, const struct buf *b)
{
    static_assert(SHARED_SLOTS_MAX <= UINT16_MAX, "a DATA can name each slot");
    return p->shared ? (uint16_t)shared_pool_send(p->shared, b) : 0;
}

bool wire_peer_has_room(struct wire_peer *p)
{
    if (conn_unsent(p->conn) < UNSENT_MAX_BYTES)
        return true;
    conn_set_low_water(p->conn, UNSENT_MAX_BYTES);
    return false;
}

void wire_peer_pause(struct wire_peer *p, bool on)
{
    if (!p->conn || p->closing || p->paused == on)
        return;
    p->paused = on;
    conn_recv_pause(p->conn, on);
}

void wire_peer_close(struct wire_peer *p)
{
    if (!p->conn || (p->closing && !p->refusing))
        return;
    p->closing = true;
    p->refusing = false;
    conn_close(p->conn);
}

void wire_peer_refuse_with(struct wire_peer *p, uint64_t code, const char *reason)
{
    if (!p->conn || p->closing)
        return;

    struct msg m = {.type = MSG_REFUSED, .ballot.counter = code};
    snprintf(m.u.refused.reason, sizeof m.u.refused.reason, "%s", reason);
    wire_send(p->conn, &m, NULL, 0);
    p->closing = p->refusing = true;
    conn_finish(p->conn);
}

void wire_peer_refuse(struct wire_peer *p, const char *fmt, ...)
{
    char reason[WIRE_REASON_MAX];
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(reason, sizeof reason, fmt, ap);
    va_end(ap);
    wire_peer_refuse_with(p, 0, reason);
}

const char *wire_check_identity(const struct tls_identity *who, const struct msg *hello)
{
    if (!who)
        return NULL;
    if (hello->u.hello.role == ROLE_MANAGER && strcmp(who->unit, "manager") != 0)
        return "its certificate is not a manager's";
    return tls_is_cluster_host(who) ? NULL : "its certificate is not a storage host's";
}
