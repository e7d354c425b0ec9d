/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Replies in the transmission phase. See "Simple reply message" and "Structured reply types" in the
 * NBD specification.
 *
 * Invariants:
 * - A reply refers to the export's buffers for its data. Only headers are copied.
 * - Once structured replies are negotiated, a READ never gets a simple reply, even for an error.
 * - A chunk with DONE is composed when its request is complete, so it cannot fail later.
 */
#include <errno.h>

#include "nbdserver/nbd/conn_internal.h"

/* Each piece needs a chunk header and its data. Zeroes need one segment per NBD_ZEROES_BYTES. */
#define SEGMENTS_MAX (2 * EXPORT_PIECES_MAX + NBD_PAYLOAD_MAX / NBD_ZEROES_BYTES + 2)
static_assert(NBD_ZEROES_BYTES <= ENTRY_MAX_BYTES, "a zero piece of 1 MiB is a few segments");
/* The largest chunk header plus the largest fixed part of a chunk's body. */
#define CHUNK_HEAD_MAX (sizeof(struct nbd_extended_chunk) + sizeof(struct nbd_offset_hole))

/* This struct is large, so it is never initialized as a whole. */
struct reply {
    unsigned n, n_heads;
    struct segment seg[SEGMENTS_MAX];
    uint8_t head[EXPORT_PIECES_MAX][CHUNK_HEAD_MAX]; /* copied by conn_send */
};

static void reply_begin(struct reply *reply)
{
    reply->n = reply->n_heads = 0;
}

static void add_bytes(struct reply *reply, const void *p, uint32_t len)
{
    assert(reply->n < SEGMENTS_MAX);
    reply->seg[reply->n++] = (struct segment){NULL, p, len};
}

static void add_buf(struct reply *reply, struct buf *b, uint32_t off, uint32_t len)
{
    assert(reply->n < SEGMENTS_MAX);
    assert((uint64_t)off + len <= b->cap);
    reply->seg[reply->n++] = (struct segment){b, b->data + off, len};
}

static void send_reply(struct nbd_conn *c, const struct reply *reply)
{
    conn_send(c->conn, reply->seg, reply->n);
    nbd_after_send(c);
}

/* Writes a chunk header to `to` and returns its length. */
static uint32_t put_chunk_header(const struct nbd_conn *c, uint8_t *to, const struct nbd_header *h,
                                 uint32_t type, uint16_t flags, uint32_t length)
{
    struct nbd_chunk compact = {
        .magic = htobe32(NBD_STRUCTURED_REPLY_MAGIC),
        .flags = htobe16(flags),
        .type = htobe16((uint16_t)type),
        .cookie = h->cookie,
        .length = htobe32(length),
    };
    struct nbd_extended_chunk extended = {
        .magic = htobe32(NBD_EXTENDED_REPLY_MAGIC),
        .flags = compact.flags,
        .type = compact.type,
        .cookie = compact.cookie,
        .offset = htobe64(h->offset), /* "MUST match the offset of the client's request" */
        .length = htobe64(length),
    };

    if (c->agreed.extended_headers)
        memcpy(to, &extended, sizeof extended);
    else
        memcpy(to, &compact, sizeof compact);
    return c->agreed.extended_headers ? sizeof extended : sizeof compact;
}

/* Adds a chunk header and the fixed part of the body. The caller adds `more` further bytes. */
static void add_chunk(const struct nbd_conn *c, struct reply *reply, const struct nbd_header *h,
                      uint32_t type, uint16_t flags, const void *first, uint32_t first_len,
                      uint32_t more)
{
    assert(reply->n_heads < EXPORT_PIECES_MAX);
    uint8_t *head = reply->head[reply->n_heads++];
    uint32_t len = put_chunk_header(c, head, h, type, flags, first_len + more);

    assert(len + first_len <= CHUNK_HEAD_MAX);
    if (first_len > 0)
        memcpy(head + len, first, first_len);
    add_bytes(reply, head, len + first_len);
}

static struct nbd_simple_reply simple_reply(const struct nbd_header *h, uint32_t error)
{
    return (struct nbd_simple_reply){
        .magic = htobe32(NBD_SIMPLE_REPLY_MAGIC), .error = htobe32(error), .cookie = h->cookie};
}

void nbd_reply_error(struct nbd_conn *c, const struct nbd_header *h, uint32_t error,
                     const char *why)
{
    struct reply reply;
    reply_begin(&reply);

    c->server->errors++;

    if (!nbd_has_chunks(c)) {
        struct nbd_simple_reply s =
            simple_reply(h, error); /* "MUST NOT send any payload for this request" */
        add_bytes(&reply, &s, sizeof s);
        send_reply(c, &reply);
        return;
    }

    /* "The server SHOULD prefer sending errors via a structured reply, as the error can then be
     * accompanied by a string". */
    uint16_t len = (uint16_t)strlen(why);
    struct nbd_error_chunk e = {.error = htobe32(error), .message_length = htobe16(len)};
    add_chunk(c, &reply, h, NBD_REPLY_TYPE_ERROR, NBD_REPLY_FLAG_DONE, &e, sizeof e, len);
    add_bytes(&reply, why, len);
    send_reply(c, &reply);
}

void nbd_reply_empty(struct nbd_conn *c, const struct nbd_header *h)
{
    struct reply reply;
    reply_begin(&reply);
    struct nbd_simple_reply s = simple_reply(h, NBD_SUCCESS);

    /* "MUST NOT use a simple reply for NBD_CMD_READ ..., but MAY use either ... to all other
     * requests". "If extended headers are negotiated, all server replies MUST use an extended
     * reply". */
    if (c->agreed.extended_headers || (nbd_has_chunks(c) && h->type == NBD_CMD_READ))
        add_chunk(c, &reply, h, NBD_REPLY_TYPE_NONE, NBD_REPLY_FLAG_DONE, NULL, 0, 0);
    else
        add_bytes(&reply, &s, sizeof s);

    send_reply(c, &reply);
}

/* ---- READ ---- */

static void add_zeroes(struct nbd_conn *c, struct reply *reply, uint32_t len)
{
    while (len > 0) {
        uint32_t n = len < NBD_ZEROES_BYTES ? len : NBD_ZEROES_BYTES;
        add_buf(reply, &c->server->zeroes, 0, n);
        len -= n;
    }
}

static void add_pieces(struct nbd_conn *c, struct reply *reply, const struct export_request *x,
                       uint32_t from, uint32_t to)
{
    for (uint32_t i = from; i < to; i++) {
        if (x->data[i])
            add_buf(reply, x->data[i], x->data_off[i], x->data_len[i]);
        else
            add_zeroes(c, reply, x->data_len[i]);
    }
}

/*
 * Adjacent pieces of the same kind form one chunk: "A server SHOULD try to minimize the number of
 * chunks". With DF there is a single chunk, "with the zeroes explicitly present".
 */
static void reply_chunks(struct nbd_conn *c, const struct nbd_request *r)
{
    const struct export_request *x = &r->x;
    bool whole = r->header.flags & NBD_CMD_FLAG_DF;
    struct reply reply;
    reply_begin(&reply);

    uint64_t at = x->offset;
    for (uint32_t i = 0, next; i < x->n_pieces; i = next) {
        uint32_t len = 0;
        bool hole = !whole && !x->data[i];
        /* The chunk covers the pieces from i up to `next`. A piece without a buffer is a hole. */
        for (next = i; next < x->n_pieces && (whole || !x->data[next] == hole); next++)
            len += x->data_len[next];

        uint16_t done = next == x->n_pieces ? NBD_REPLY_FLAG_DONE : 0;
        if (hole) {
            struct nbd_offset_hole first = {htobe64(at), htobe32(len)};
            add_chunk(c, &reply, &r->header, NBD_REPLY_TYPE_OFFSET_HOLE, done, &first, sizeof first,
                      0);
        } else {
            struct nbd_offset_data first = {htobe64(at)};
            add_chunk(c, &reply, &r->header, NBD_REPLY_TYPE_OFFSET_DATA, done, &first, sizeof first,
                      len);
            add_pieces(c, &reply, x, i, next);
        }
        at += len;
    }

    send_reply(c, &reply);
}

static void reply_data(struct nbd_conn *c, const struct nbd_request *r)
{
    struct reply reply;
    reply_begin(&reply);
    struct nbd_simple_reply s = simple_reply(&r->header, NBD_SUCCESS);
    add_bytes(&reply, &s, sizeof s);
    add_pieces(c, &reply, &r->x, 0, r->x.n_pieces);
    send_reply(c, &reply);
}

static void check_pieces(const struct export_request *x)
{
    uint64_t sum = 0;
    assert(x->n_pieces > 0 && x->n_pieces <= EXPORT_PIECES_MAX);
    for (uint32_t i = 0; i < x->n_pieces; i++) {
        assert(x->data_len[i] > 0 && x->data_len[i] <= ENTRY_MAX_BYTES);
        sum += x->data_len[i];
    }
    assert(sum ==
           x->length); /* "The server MUST send enough data chunks to cover the entire region" */
}

/* ---- BLOCK_STATUS ---- */

static_assert(NBD_STATE_HOLE == (int)STATUS_EXTENT_HOLE &&
                  NBD_STATE_ZERO == (int)STATUS_EXTENT_ZERO,
              "flags go out as they are");

/*
 * "The server MUST return at least one status descriptor", each of "non-zero length". This server
 * also returns nothing beyond the requested range.
 */
static void check_extents(const struct export_request *x)
{
    const struct export_extent *e = (const struct export_extent *)(const void *)x->data[0]->data;
    uint64_t sum = 0;
    assert(x->n_status_extents >= 1 && x->n_status_extents <= x->most);
    for (uint32_t i = 0; i < x->n_status_extents; i++) {
        assert(e[i].length > 0 && e[i].flags <= (STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO));
        sum += e[i].length;
    }
    assert(sum <= x->length);
}

/*
 * Converts the export's extents to the wire format, which is never larger, in place. Returns the
 * length in bytes.
 */
static uint32_t encode_extents(const struct export_request *x, bool extended)
{
    static_assert(sizeof(struct nbd_extent_ext) <= sizeof(struct export_extent) &&
                      sizeof(struct nbd_extent) <= sizeof(struct export_extent),
                  "none is overwritten before it is read");
    uint8_t *bytes = x->data[0]->data;
    size_t size = extended ? sizeof(struct nbd_extent_ext) : sizeof(struct nbd_extent);

    for (uint32_t i = 0; i < x->n_status_extents; i++) {
        struct export_extent extent;
        memcpy(&extent, bytes + i * sizeof extent, sizeof extent);

        struct nbd_extent_ext wide = {htobe64(extent.length), htobe64(extent.flags)};
        struct nbd_extent narrow = {htobe32((uint32_t)extent.length),
                                    htobe32((uint32_t)extent.flags)};
        memcpy(bytes + i * size, extended ? (void *)&wide : (void *)&narrow, size);
    }
    return (uint32_t)(x->n_status_extents * size);
}

/* "When extended headers are in use, the extended reply chunk MUST be used". */
static void reply_extents(struct nbd_conn *c, const struct nbd_request *r)
{
    struct reply reply;
    reply_begin(&reply);
    check_extents(&r->x);
    bool extended = c->agreed.extended_headers;

    uint32_t len = encode_extents(&r->x, extended);
    uint32_t context = NBD_BASE_ALLOCATION_ID + (uint32_t)__builtin_ctz(r->header.contexts);
    struct nbd_block_status_ext first = {htobe32(context), htobe32(r->x.n_status_extents)};
    static_assert(offsetof(struct nbd_block_status_ext, context) ==
                      offsetof(struct nbd_block_status, context),
                  "without the number it is the other one");

    add_chunk(c, &reply, &r->header,
              extended ? NBD_REPLY_TYPE_BLOCK_STATUS_EXT : NBD_REPLY_TYPE_BLOCK_STATUS,
              nbd_is_last_context(&r->header) ? NBD_REPLY_FLAG_DONE : 0, &first,
              extended ? sizeof first : sizeof(struct nbd_block_status), len);
    add_buf(&reply, r->x.data[0], 0, len);
    send_reply(c, &reply);
}

/* ---- results of the export ---- */

/*
 * "The allowed values for the error field have been restricted". ENOTSUP is only for FAST_ZERO, and
 * EOVERFLOW only for requests that were refused before submission.
 */
static uint32_t wire_error(const struct nbd_request *r)
{
    switch (r->x.error) {
    case NBD_EPERM:
    case NBD_EIO:
    case NBD_ENOMEM:
    case NBD_EINVAL:
    case NBD_ENOSPC:
    case NBD_ESHUTDOWN:
        return (uint32_t)r->x.error;
    case EDQUOT: /* "It also SHOULD map the EDQUOT and EFBIG errors to NBD_ENOSPC" */
    case EFBIG:
        return NBD_ENOSPC;
    case NBD_ENOTSUP:
        return r->header.flags & NBD_CMD_FLAG_FAST_ZERO ? NBD_ENOTSUP : NBD_EIO;
    default:
        return NBD_EIO;
    }
}

static const char *reply_error_text(uint32_t error)
{
    switch (error) {
    case NBD_EPERM:
        return "operation not permitted";
    case NBD_ENOSPC:
        return "the volume's replicas have no space left";
    case NBD_ESHUTDOWN:
        return "the front end is shutting down or no longer holds the volume";
    case NBD_ENOTSUP:
        return "zeroing would not be faster than writing";
    case NBD_ENOMEM:
        return "out of memory";
    case NBD_EINVAL:
        return "invalid request";
    default:
        return "the volume could not complete the request; see the front end's log";
    }
}

void nbd_reply_done(struct nbd_conn *c, const struct nbd_request *r)
{
    uint32_t error = r->x.error ? wire_error(r) : 0;
    if (error) {
        nbd_reply_error(c, &r->header, error, reply_error_text(error));
    } else if (r->header.type == NBD_CMD_BLOCK_STATUS) {
        reply_extents(c, r);
    } else if (r->header.type != NBD_CMD_READ) {
        nbd_reply_empty(c, &r->header);
    } else {
        check_pieces(&r->x);
        if (nbd_has_chunks(c))
            reply_chunks(c, r);
        else
            reply_data(c, r);
    }
}
