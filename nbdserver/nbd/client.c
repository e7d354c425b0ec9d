/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A small NBD client on top of base/io/io.h: see nbdserver/nbd/client.h.
 *
 * Invariants:
 * - A request is in l->sent from nbd_link_send() until its reply is complete.
 * - The buffers that receive a READ's data stay allocated until the connection has finished with
 *   them, whatever happens to the request.
 */
#include "nbdserver/nbd/client.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>

#include "base/io/error.h"
#include "base/util/mark.h"
#include "base/rpc/principal.h"
#include "base/proto/nbd.h"

#define REPLY_TEXT_MAX 4096u       /* A front end sends no longer reply to an option. */
#define CHUNK_BODY_MAX (64u << 10) /* A front end sends no longer chunk, except for data. */

/* Lengths have 32 bits on this link, but the client's request may be longer. */
#define PART_MAX (UINT64_C(1) << 30)

/* The link's state for a request, stored in export_request.scratch. */
struct request_state {
    uint64_t cookie;
    /* The progress. TRIM and ZERO are sent in parts, and a READ's data arrives in parts. */
    uint64_t done_bytes, part_bytes;
};
static_assert(sizeof(struct request_state) <= sizeof(((struct export_request *)0)->scratch),
              "it fits");

static struct request_state *state_of(struct export_request *r)
{
    return (struct request_state *)r->scratch;
}

PRINTF_LIKE(2, 3) static void fail(struct nbd_link *l, const char *fmt, ...)
{
    va_list ap;
    if (l->state == NBD_LINK_CLOSING)
        return;

    va_start(ap, fmt);
    vsnprintf(l->problem, sizeof l->problem, fmt, ap);
    va_end(ap);
    nbd_link_close(l);
}

/* Sends a final message and closes, so that the server sees a clean disconnect. */
static void close_cleanly(struct nbd_link *l, const void *goodbye, uint32_t len)
{
    l->state = NBD_LINK_CLOSING;
    timer_cancel(l->reactor, &l->timer);
    conn_send(l->conn, &(struct segment){NULL, goodbye, len}, 1);
    conn_finish(l->conn);
}

/* ---- handshake ---- */

static struct nbd_option_header option_header(uint32_t option, uint32_t length)
{
    return (struct nbd_option_header){
        .magic = htobe64(NBD_OPTION_MAGIC),
        .option = htobe32(option),
        .length = htobe32(length),
    };
}

/* Sends an option without data. */
static void send_option(struct nbd_link *l, uint32_t option, enum nbd_link_state next)
{
    struct nbd_option_header h = option_header(option, 0);
    conn_send(l->conn, &(struct segment){NULL, &h, sizeof h}, 1);
    l->state = next;
}

/* Sends an option whose data is the export's name followed by `rest`. */
static void send_named(struct nbd_link *l, uint32_t option, const void *rest, uint32_t rest_len,
                       enum nbd_link_state next)
{
    uint32_t name_len = (uint32_t)strlen(l->export), be_len = htobe32(name_len);
    struct nbd_option_header h = option_header(option, 4 + name_len + rest_len);
    struct segment s[] = {{NULL, &h, sizeof h},
                          {NULL, &be_len, sizeof be_len},
                          {NULL, l->export, name_len},
                          {NULL, rest, rest_len}};

    conn_send(l->conn, s, ARRAY_LEN(s));
    l->state = next;
}

/* A front end of 0.5 refuses this option and then goes on, so the link ignores the reply. */
static void send_boot(struct nbd_link *l)
{
    uint32_t standing = l->standing ? *l->standing : BOOT_NO_ATTACHMENT;
    struct nbd_boot data = {.boot = htobe32(l->boot), .standing = htobe32(standing)};
    struct nbd_option_header h = option_header(NBD_OPT_QBD_BOOT, sizeof data);
    struct segment s[] = {{NULL, &h, sizeof h}, {NULL, &data, sizeof data}};
    if (l->boot != 0)
        conn_send(l->conn, s, ARRAY_LEN(s));
}

static void send_context(struct nbd_link *l)
{
    struct NBD_PACKED {
        uint32_t queries, len;
        char name[sizeof NBD_BASE_ALLOCATION];
    } query = {htobe32(1), htobe32(sizeof query.name - 1), NBD_BASE_ALLOCATION};

    /* The string's final NUL is not sent. */
    send_named(l, NBD_OPT_SET_META_CONTEXT, &query, sizeof query - 1, NBD_LINK_CONTEXT);
}

static void send_go(struct nbd_link *l)
{
    /* The number of information requests, and then their types. */
    uint16_t infos[] = {htobe16(4), htobe16(NBD_INFO_NAME), htobe16(NBD_INFO_QBD_SECTOR),
                        htobe16(NBD_INFO_QBD_TOKEN), htobe16(NBD_INFO_QBD_LIMIT)};
    send_named(l, l->only_asks ? NBD_OPT_INFO : NBD_OPT_GO, infos, sizeof infos, NBD_LINK_GO);

    if (l->admission_ns != 0)
        timer_set(l->reactor, &l->timer, io_now(l->reactor) + l->admission_ns);
}

static size_t on_greeting(struct nbd_link *l, const uint8_t *data, size_t len)
{
    struct nbd_greeting g;
    uint32_t flags = htobe32(NBD_FLAG_C_FIXED_NEWSTYLE);
    if (len < sizeof g)
        return 0;

    memcpy(&g, data, sizeof g);
    if (be64toh(g.magic) != NBD_MAGIC || be64toh(g.option_magic) != NBD_OPTION_MAGIC ||
        !(be16toh(g.flags) & NBD_FLAG_FIXED_NEWSTYLE)) {
        fail(l, "the server at that address is not a front end");
        return sizeof g;
    }

    conn_send(l->conn, &(struct segment){NULL, &flags, sizeof flags}, 1);
    if (l->tls)
        send_option(l, NBD_OPT_STARTTLS, NBD_LINK_STARTTLS);
    else
        send_option(l, NBD_OPT_STRUCTURED_REPLY, NBD_LINK_STRUCTURED);
    return sizeof g;
}

/* Ends the handshake after an error reply, and records the server's text as the problem. */
static void abort_handshake(struct nbd_link *l, const char *what, const uint8_t *text, uint32_t len)
{
    struct nbd_option_header abort = option_header(NBD_OPT_ABORT, 0);
    snprintf(l->problem, sizeof l->problem, "%s%.*s", what, (int)len, (const char *)text);
    close_cleanly(l, &abort, sizeof abort);
}

/* Stores one NBD_REP_INFO in the link. It ignores an unknown type and a wrong length. */
static void on_info(struct nbd_link *l, const uint8_t *data, uint32_t len)
{
    union {
        uint16_t type, type_and_code[2];
        struct nbd_info_export export;
        struct nbd_info_token token;
        struct nbd_info_lock lock;
        struct nbd_info_limit limit;
        struct nbd_info_sector sector;
    } info = {0};
    memcpy(&info, data, min_u64(len, sizeof info));
    uint16_t type = be16toh(info.type);

    if (type == NBD_INFO_EXPORT && len == sizeof info.export) {
        l->size_bytes = be64toh(info.export.size_bytes);
        l->read_only = be16toh(info.export.flags) & NBD_FLAG_READ_ONLY;
        l->told = true;
    } else if (type == NBD_INFO_QBD_TOKEN && len == sizeof info.token) {
        l->token = be64toh(info.token.token);
        l->ticket = (struct ticket){be64toh(info.token.session), be64toh(info.token.serial)};
        l->has_token = true;
    } else if (type == NBD_INFO_QBD_LOCK && len == sizeof info.lock) {
        l->lock_serial = be32toh(info.lock.serial);
    } else if (type == NBD_INFO_QBD_LIMIT && len == sizeof info.limit) {
        l->limit = (struct rate_limit){.iops = be32toh(info.limit.iops),
                                       .kib_per_s = be32toh(info.limit.kib_per_s)};
    } else if (type == NBD_INFO_QBD_SECTOR && len == sizeof info.sector) {
        l->sector_bytes = be32toh(info.sector.sector_bytes);
    } else if (type == NBD_INFO_QBD_REFUSAL && len == sizeof info.type_and_code) {
        l->refusal_code = be16toh(info.type_and_code[1]);
    } else if (type == NBD_INFO_NAME && len > sizeof type) {
        snprintf(l->canonical_name, sizeof l->canonical_name, "%.*s", (int)(len - sizeof type),
                 (const char *)data + sizeof type);
    } else if (type == NBD_INFO_QBD_HOLDER && len > sizeof type) {
        snprintf(l->holder, sizeof l->holder, "%.*s", (int)(len - sizeof type),
                 (const char *)data + sizeof type);
    }
}

/*
 * Advances the handshake. The link sends STARTTLS (only with TLS), STRUCTURED_REPLY,
 * SET_META_CONTEXT and GO, each after the final reply to the previous option. QBD_BOOT travels with
 * SET_META_CONTEXT.
 */
static void on_option_reply(struct nbd_link *l, uint32_t type, const uint8_t *data, uint32_t len)
{
    if (type & NBD_REP_ERR(0)) {
        l->refusal = l->state == NBD_LINK_GO ? type : 0;
        abort_handshake(l, l->state == NBD_LINK_STARTTLS ? "cannot start TLS: " : "", data, len);
    } else if (l->state == NBD_LINK_STARTTLS) {
        conn_start_tls(l->conn, l->tls);
        send_option(l, NBD_OPT_STRUCTURED_REPLY, NBD_LINK_STRUCTURED);
    } else if (l->state == NBD_LINK_STRUCTURED) {
        send_boot(l);
        send_context(l);
    } else if (l->state == NBD_LINK_CONTEXT) {
        if (type == NBD_REP_ACK)
            send_go(l);
    } else if (type == NBD_REP_INFO) {
        on_info(l, data, len);
    } else if (type == NBD_REP_ACK && l->told) {
        /* The server has admitted the link. The next handshake begins with the short time limit. */
        timer_cancel(l->reactor, &l->timer);
        l->state = NBD_LINK_UP;
        l->answer_ns = NBD_LINK_ANSWER_NS;
        l->n_handshakes = 0;
        l->problem[0] = '\0';
        l->handler->up(l);
    } else if (type == NBD_REP_ACK) {
        fail(l, "it did not report the volume's size");
    }
}

/*
 * Returns true once TLS is up with a front end, and fails the link for any other server. Plain text
 * after STARTTLS's reply is ignored.
 */
static bool check_server_identity(struct nbd_link *l)
{
    const struct tls_identity *who = l->conn->identity;
    const char *wrong = principal_check(l->book, who);

    if (who && !tls_is_cluster_host(who))
        fail(l, "its certificate is not a front end certificate");
    else if (wrong)
        fail(l, "%s", wrong);

    return who && l->state != NBD_LINK_CLOSING;
}

/* Parses one reply to an option. Returns the bytes consumed, or 0 if more are needed. */
static size_t on_reply_to_option(struct nbd_link *l, const uint8_t *data, size_t len)
{
    struct nbd_option_reply h;
    if (len < sizeof h)
        return 0;

    bool expects_tls = l->tls && l->state != NBD_LINK_STARTTLS;
    if (expects_tls && !check_server_identity(l))
        return 0;

    memcpy(&h, data, sizeof h);
    uint32_t more = be32toh(h.length);
    if (be64toh(h.magic) != NBD_REPLY_MAGIC || more > REPLY_TEXT_MAX) {
        fail(l, "its reply is malformed");
        return sizeof h;
    }

    if (len < sizeof h + more)
        return 0;

    if (be32toh(h.option) != NBD_OPT_QBD_BOOT)
        on_option_reply(l, be32toh(h.type), data + sizeof h, more);
    return sizeof h + more;
}

/* ---- replies ---- */

static void complete_request(struct nbd_link *l, struct export_request *r, int error)
{
    list_remove(&r->link);
    export_complete(r, error);
    if (l->finishing)
        nbd_link_finish(l);
}

static void receive_piece(struct nbd_link *l)
{
    struct export_request *r = l->reading;
    conn_recv_into(l->conn, r->data[l->piece]->data + r->data_off[l->piece], r->data_len[l->piece]);
}

/*
 * Accepts the next chunk of a READ. It cuts the chunk into pieces as a volume would, because the
 * NBD server counts them against its memory limit. Returns false if the chunk is not the expected
 * one. A front end sends chunks in order, cuts them at piece boundaries and sets DONE on the last.
 */
static bool take_content(struct nbd_link *l, struct export_request *r, uint64_t offset,
                         uint32_t length, bool hole, bool done)
{
    struct request_state *state = state_of(r);
    uint32_t off[EXPORT_PIECES_MAX], len[EXPORT_PIECES_MAX];
    uint64_t left = r->length - state->done_bytes;

    if (r->op != EXPORT_READ || offset != r->offset + state->done_bytes)
        return false;
    if (length == 0 || length > left || done != (length == left))
        return false;

    uint32_t n = export_cut(offset, length, off, len);
    if (n > EXPORT_PIECES_MAX - r->n_pieces)
        return false;

    /* A piece of a hole has no buffer. */
    l->piece = r->n_pieces;
    for (uint32_t i = 0; i < n; i++, r->n_pieces++) {
        r->data[r->n_pieces] = hole ? NULL : buf_alloc_must(l->reactor->arena, off[i] + len[i]);
        r->data_off[r->n_pieces] = off[i];
        r->data_len[r->n_pieces] = len[i];
    }

    state->done_bytes += length;
    if (!hole) {
        l->reading = r;
        receive_piece(l);
    } else if (done) {
        complete_request(l, r, 0);
    }
    return true;
}

/*
 * Takes as many extents as fit, limited to the requested range. Returns false if the reply has no
 * valid extents.
 */
static bool take_extents(struct nbd_link *l, struct export_request *r, const uint8_t *data,
                         uint32_t len)
{
    struct nbd_extent e;
    if (r->op != EXPORT_BLOCK_STATUS)
        return false;

    struct export_extent *block_status = (struct export_extent *)(void *)r->data[0]->data;
    uint64_t left = r->length;
    uint32_t n = 0;
    for (size_t at = sizeof(struct nbd_block_status);
         at + sizeof e <= len && n < r->most && left > 0; at += sizeof e) {
        memcpy(&e, data + at, sizeof e);
        if (e.length == 0)
            return false;

        uint32_t flags = be32toh(e.status) & (STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO);
        block_status[n] = (struct export_extent){min_u64(be32toh(e.length), left), flags};
        left -= block_status[n++].length;
    }

    r->n_status_extents = n;
    if (n > 0)
        complete_request(l, r, 0);
    return n > 0;
}

static struct export_request *find_sent(struct nbd_link *l, uint64_t cookie)
{
    list_for_each(n, &l->sent) {
        struct export_request *r = container_of(n, struct export_request, link);
        if (state_of(r)->cookie == cookie)
            return r;
    }
    return NULL;
}

static void send_part(struct nbd_link *l, struct export_request *r);

/* A part of the request has succeeded. Sends the next part or answers the request. */
static void on_part_succeeded(struct nbd_link *l, struct export_request *r)
{
    struct request_state *state = state_of(r);
    state->done_bytes += state->part_bytes;

    /* CACHE is only a hint, so its first part is enough. */
    if (state->done_bytes < r->length && r->op != EXPORT_CACHE)
        send_part(l, r);
    else
        complete_request(l, r, 0);
}

/*
 * Handles an error reply or a successful reply without data. Returns false if it fits no request.
 */
static bool take_result(struct nbd_link *l, uint64_t cookie, uint32_t error)
{
    struct export_request *r = find_sent(l, cookie);
    if (!r)
        return false;

    bool needs_data = r->op == EXPORT_READ || r->op == EXPORT_BLOCK_STATUS;
    if (error == NBD_SUCCESS && needs_data)
        return false;

    if (error == NBD_ESHUTDOWN)
        fail(l, "it is stopping"); /* Another front end can execute the rest. */
    else if (error == NBD_SUCCESS)
        on_part_succeeded(l, r);
    else
        complete_request(l, r, error <= NBD_ESHUTDOWN ? (int)error : EIO);
    return true;
}

/*
 * Handles one chunk of a structured reply, and returns false if it is invalid. `body` is the len
 * bytes after the chunk's header. A data chunk's data is still to come.
 */
static bool take_chunk(struct nbd_link *l, const struct nbd_chunk *h, const uint8_t *body,
                       uint32_t len)
{
    struct export_request *r = find_sent(l, h->cookie);
    bool done = be16toh(h->flags) & NBD_REPLY_FLAG_DONE;
    union {
        struct nbd_offset_data data;
        struct nbd_offset_hole hole;
        struct nbd_error_chunk error;
    } first = {.hole = {0}};
    memcpy(&first, body, len < sizeof first ? len : sizeof first);

    switch (be16toh(h->type)) {
    case NBD_REPLY_TYPE_OFFSET_DATA:
        return r && be32toh(h->length) > len &&
               take_content(l, r, be64toh(first.data.offset), be32toh(h->length) - len, false,
                            done);
    case NBD_REPLY_TYPE_OFFSET_HOLE:
        return r && len == sizeof first.hole &&
               take_content(l, r, be64toh(first.hole.offset), be32toh(first.hole.size_bytes), true,
                            done);
    case NBD_REPLY_TYPE_BLOCK_STATUS:
        return r && done && take_extents(l, r, body, len);
    case NBD_REPLY_TYPE_NONE:
        return done && take_result(l, h->cookie, NBD_SUCCESS);
    case NBD_REPLY_TYPE_ERROR:
        return done && first.error.error != NBD_SUCCESS &&
               take_result(l, h->cookie, be32toh(first.error.error));
    default:
        return false;
    }
}

static size_t on_chunk(struct nbd_link *l, const uint8_t *data, size_t len)
{
    struct nbd_chunk h;
    if (len < sizeof h)
        return 0;

    memcpy(&h, data, sizeof h);
    /* Wait only for the offset of a data chunk, because its data goes directly into buffers. */
    uint32_t body = be16toh(h.type) == NBD_REPLY_TYPE_OFFSET_DATA ? sizeof(struct nbd_offset_data)
                                                                  : be32toh(h.length);
    if (body <= CHUNK_BODY_MAX && len < sizeof h + body)
        return 0;
    if (body <= CHUNK_BODY_MAX && take_chunk(l, &h, data + sizeof h, body))
        return sizeof h + body;

    fail(l, "it sent a reply that matches no request");
    return sizeof h;
}

static size_t on_reply(struct nbd_link *l, const uint8_t *data, size_t len)
{
    struct nbd_simple_reply h;
    if (len < sizeof h || l->reading)
        return 0;

    memcpy(&h, data, sizeof h);
    if (be32toh(h.magic) == NBD_STRUCTURED_REPLY_MAGIC)
        return on_chunk(l, data, len);

    if (be32toh(h.magic) != NBD_SIMPLE_REPLY_MAGIC || !take_result(l, h.cookie, be32toh(h.error)))
        fail(l, "it sent a reply that matches no request");
    return sizeof h;
}

/* ---- the connection ---- */

static void on_open(struct conn *c)
{
    struct nbd_link *l = c->user;
    l->n_handshakes++;
    if (l->state == NBD_LINK_CONNECTING)
        l->state = NBD_LINK_GREETING;
}

static size_t on_data(struct conn *c, const uint8_t *data, size_t len)
{
    struct nbd_link *l = c->user;
    size_t used = 0, n = 1;
    while (n > 0 && l->state != NBD_LINK_CLOSING) {
        n = l->state == NBD_LINK_GREETING ? on_greeting(l, data + used, len - used)
            : l->state == NBD_LINK_UP     ? on_reply(l, data + used, len - used)
                                          : on_reply_to_option(l, data + used, len - used);
        used += n;
    }
    return used;
}

/* A piece of a READ's data has arrived in its buffer. */
static void on_filled(struct conn *c)
{
    struct nbd_link *l = c->user;
    struct export_request *r = l->reading;

    if (l->state != NBD_LINK_UP)
        return;

    if (++l->piece < r->n_pieces) {
        receive_piece(l);
        return;
    }

    l->reading = NULL;
    if (state_of(r)->done_bytes == r->length)
        complete_request(l, r, 0);
}

static void on_closed(struct conn *c, int err)
{
    struct nbd_link *l = c->user;
    timer_cancel(l->reactor, &l->timer);

    if (l->state == NBD_LINK_CONNECTING && err)
        snprintf(l->problem, sizeof l->problem, "%s", error_text_connect(err));
    else if (l->state != NBD_LINK_CLOSING)
        snprintf(l->problem, sizeof l->problem, "%s",
                 c->why ? c->why
                 : err  ? strerror(-err)
                        : "it closed the connection");

    /* The owner may repeat the unanswered requests, so they must not keep partial data. */
    list_for_each(n, &l->sent)
        export_drop_read_data(container_of(n, struct export_request, link));

    l->reading = NULL;
    l->conn = NULL;
    l->state = NBD_LINK_CLOSED;
    l->handler->closed(l);
}

static const struct conn_handler handler = {
    .on_open = on_open, .on_data = on_data, .on_filled = on_filled, .on_closed = on_closed};

static void on_timer(struct timer *t)
{
    struct nbd_link *l = container_of(t, struct nbd_link, timer);
    l->was_silent = l->state != NBD_LINK_GO;
    l->answer_ns = min_u64(2 * l->answer_ns, NBD_LINK_ANSWER_MAX_NS);

    MARK("standby: the holder does not greet");
    fail(l, "%s",
         l->state == NBD_LINK_CONNECTING ? error_text_timeout(l->conn, false, false)
                                         : "timed out waiting for a reply");
}

void nbd_link_init(struct nbd_link *l, struct reactor *r, const struct nbd_link_handler *h,
                   void *user)
{
    *l = (struct nbd_link){.reactor = r, .handler = h, .user = user, .timer.fn = on_timer};
    l->answer_ns = NBD_LINK_ANSWER_NS;
    list_init(&l->sent);
}

bool nbd_link_open(struct nbd_link *l, const char *address, const char *export)
{
    assert(l->state == NBD_LINK_CLOSED && list_empty(&l->sent));

    int rc = io_connect(l->reactor, address, &handler, l, &l->conn);
    if (rc < 0) {
        snprintf(l->problem, sizeof l->problem, "%s", error_text_connect(rc));
        return false;
    }

    l->conn->abrupt = true; /* The unsent requests of a closed link would only waste bandwidth. */
    l->export = export;
    l->refusal = l->refusal_code = 0;
    l->has_token = l->told = l->finishing = l->was_silent = false;
    l->lock_serial = 0;
    l->limit = (struct rate_limit){0};
    l->holder[0] = '\0';

    l->state = NBD_LINK_CONNECTING;
    timer_set(l->reactor, &l->timer, io_now(l->reactor) + l->answer_ns);
    return true;
}

void nbd_link_finish(struct nbd_link *l)
{
    struct nbd_request_header disc = {.magic = htobe32(NBD_REQUEST_MAGIC),
                                      .type = htobe16(NBD_CMD_DISC)};
    struct nbd_option_header abort = option_header(NBD_OPT_ABORT, 0);

    /* While requests are unanswered, each answer calls this function again. */
    l->finishing = true;

    if (l->state != NBD_LINK_UP)
        nbd_link_close(l);
    else if (l->only_asks)
        close_cleanly(l, &abort, sizeof abort);
    else if (list_empty(&l->sent))
        close_cleanly(l, &disc, sizeof disc);
}

void nbd_link_close(struct nbd_link *l)
{
    if (l->state == NBD_LINK_CLOSED || l->state == NBD_LINK_CLOSING)
        return;
    l->state = NBD_LINK_CLOSING;
    timer_cancel(l->reactor, &l->timer);
    conn_close(l->conn);
}

/* ---- requests ---- */

static const uint16_t commands[] = {
    [EXPORT_READ] = NBD_CMD_READ,   [EXPORT_WRITE] = NBD_CMD_WRITE,
    [EXPORT_TRIM] = NBD_CMD_TRIM,   [EXPORT_ZERO] = NBD_CMD_WRITE_ZEROES,
    [EXPORT_FLUSH] = NBD_CMD_FLUSH, [EXPORT_BLOCK_STATUS] = NBD_CMD_BLOCK_STATUS,
    [EXPORT_CACHE] = NBD_CMD_CACHE,
};

/* Sends the next part of the request under a new cookie, with the payload if it is a WRITE. */
static void send_part(struct nbd_link *l, struct export_request *r)
{
    struct request_state *state = state_of(r);
    uint64_t left = r->length - state->done_bytes;
    state->part_bytes = left < PART_MAX ? left : PART_MAX;
    state->cookie = ++l->cookie;

    struct nbd_request_header h = {
        .magic = htobe32(NBD_REQUEST_MAGIC),
        .flags = htobe16((r->flags & EXPORT_FUA ? NBD_CMD_FLAG_FUA : 0) |
                         (r->flags & EXPORT_NO_HOLE ? NBD_CMD_FLAG_NO_HOLE : 0) |
                         (r->op == EXPORT_BLOCK_STATUS && r->most == 1 ? NBD_CMD_FLAG_REQ_ONE : 0)),
        .type = htobe16(commands[r->op]),
        .cookie = state->cookie,
        .offset = htobe64(r->offset + state->done_bytes),
        .length = htobe32((uint32_t)state->part_bytes),
    };

    struct segment s[1 + EXPORT_PIECES_MAX] = {{NULL, &h, sizeof h}};
    uint32_t n = r->op == EXPORT_WRITE ? r->n_pieces : 0;
    for (uint32_t i = 0; i < n; i++)
        s[1 + i] = (struct segment){r->data[i], r->data[i]->data + r->data_off[i], r->data_len[i]};
    conn_send(l->conn, s, 1 + n);
}

void nbd_link_send(struct nbd_link *l, struct export_request *r)
{
    assert(l->state == NBD_LINK_UP && !l->only_asks &&
           (r->op == EXPORT_WRITE || r->op == EXPORT_BLOCK_STATUS) == (r->n_pieces > 0));
    *state_of(r) = (struct request_state){0};
    list_push_back(&l->sent, &r->link);
    send_part(l, r);
}
