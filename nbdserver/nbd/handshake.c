/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Fixed newstyle negotiation, from the greeting to transmission. See "Handshake" and "Option types"
 * in the NBD specification.
 *
 * Invariants:
 * - Each option gets its final reply. EXPORT_NAME gets its only reply, or the connection is closed.
 * - The next option is parsed at the right position, whatever the previous option contained.
 * - "Prefer an error reply to a disconnect": the connection is closed only if the client violates a
 *   MUST or causes a denial of service.
 */
#include <jansson.h>
#include <stdio.h>

#include "base/util/utf8.h"
#include "nbdserver/nbd/option.h"

struct option {
    uint32_t number;
    bool no_data;     /* "The client MUST NOT send any additional data ... SHOULD reject with
                         NBD_REP_ERR_INVALID" */
    bool in_shutdown; /* answered while the server shuts down */
    void (*handle)(struct nbd_conn *c, uint32_t option, struct bytes data); /* NULL: ERR_UNSUP */
};

/* ---- replies ---- */

void option_reply_2(struct nbd_conn *c, uint32_t option, uint32_t type, struct bytes a,
                    struct bytes b)
{
    struct nbd_option_reply h = {
        .magic = htobe64(NBD_REPLY_MAGIC),
        .option = htobe32(option),
        .type = htobe32(type),
        .length = htobe32((uint32_t)(a.len + b.len)),
    };

    struct segment seg[3] = {{NULL, &h, sizeof h}};
    unsigned n = 1;
    if (a.len > 0)
        seg[n++] = (struct segment){NULL, a.at, (uint32_t)a.len};
    if (b.len > 0)
        seg[n++] = (struct segment){NULL, b.at, (uint32_t)b.len};
    conn_send(c->conn, seg, n);

    /*
     * "The client MUST NOT send any option until it has received a final reply", so a peer that
     * never reads is not a valid client.
     */
    if (c->state != NBD_CLOSED && conn_unsent(c->conn) > NBD_HANDSHAKE_UNSENT_MAX)
        nbd_fail(c, "it sends options without reading the replies");
}

void option_reply(struct nbd_conn *c, uint32_t option, uint32_t type, const void *p, size_t len)
{
    option_reply_2(c, option, type, (struct bytes){p, len}, (struct bytes){NULL, 0});
}

void option_ack(struct nbd_conn *c, uint32_t option)
{
    option_reply(c, option, NBD_REP_ACK, NULL, 0);
}

void nbd_greet(struct nbd_conn *c)
{
    /* "The server MUST NOT set any other flags" than these two. */
    struct nbd_greeting g = {
        .magic = htobe64(NBD_MAGIC),
        .option_magic = htobe64(NBD_OPTION_MAGIC),
        .flags = htobe16(NBD_FLAG_FIXED_NEWSTYLE | NBD_FLAG_NO_ZEROES),
    };
    conn_send(c->conn, &(struct segment){NULL, &g, sizeof g}, 1);
}

/* ---- strings and names ---- */

const char *option_check_string(struct bytes s)
{
    if (s.len > NBD_STRING_MAX)
        return "a string is longer than 4096 bytes";
    for (size_t i = 0; i < s.len;) {
        size_t n = s.at[i] == 0 ? 0 : utf8_sequence(s.at + i, s.len - i);
        if (n == 0)
            return s.at[i] == 0 ? "a string contains a NUL byte" : "a string is not UTF-8";
        i += n;
    }
    return NULL;
}

/*
 * Replaces invalid UTF-8. The text may quote replicas and other front ends, and may have been
 * truncated inside a character.
 */
void option_error(struct nbd_conn *c, uint32_t option, uint32_t type, const char *why)
{
    uint8_t text[2 * NBD_MESSAGE_MAX];
    size_t len = strlen(why);
    assert(len < sizeof text);
    memcpy(text, why, len);

    for (size_t i = 0, n; i < len; i += n) {
        n = utf8_sequence(text + i, len - i);
        if (n == 0) {
            text[i] = '?';
            n = 1;
        }
    }

    option_reply(c, option, type, text, len);
}

/* ---- options that name no export ---- */

static void on_abort(struct nbd_conn *c, uint32_t option, struct bytes data)
{
    /* "The server MUST reply with NBD_REP_ACK"; "a server SHOULD ignore any data". The client may
     * close without reading it. */
    option_ack(c, option);
    if (c->state != NBD_CLOSED)
        nbd_finish(c);
}

static void on_structured_reply(struct nbd_conn *c, uint32_t option, struct bytes data)
{
    if (c->agreed.extended_headers) {
        option_error(c, option, NBD_REP_ERR_EXT_HEADER_REQD,
                     "extended headers are already negotiated");
        return;
    }
    c->agreed.structured_replies = true;
    option_ack(c, option);
}

static void on_extended_headers(struct nbd_conn *c, uint32_t option, struct bytes data)
{
    c->agreed.extended_headers = true;
    option_ack(c, option);
}

/*
 * "The server MUST NOT preserve any negotiation state ... that was issued before this command". Any
 * input that already follows the option in the stream was not sent over TLS.
 */
static void on_starttls(struct nbd_conn *c, uint32_t option, struct bytes data)
{
    if (c->conn->identity) {
        option_error(c, option, NBD_REP_ERR_INVALID, "TLS is already active");
        return;
    }

    option_ack(c, option);
    if (c->state == NBD_CLOSED)
        return;

    c->agreed = (struct nbd_agreed){0};
    c->state = NBD_STARTTLS;
    conn_start_tls(c->conn, c->server->tls);
}

/* Answers qbd's own option that asks for the managers, with one reply in JSON for each entry. */
static void on_managers(struct nbd_conn *c, uint32_t option, struct bytes data)
{
    struct export_directory *d = c->server->directory;
    json_auto_t *entries =
        d->managers && c->conn->identity ? d->managers(d, c->conn->identity) : NULL;
    if (!entries) {
        option_error(c, option, NBD_REP_ERR_POLICY, "only a host of the cluster may ask for that");
        return;
    }

    for (size_t i = 0; i < json_array_size(entries) && c->state != NBD_CLOSED; i++) {
        char text[NBD_STRING_MAX];
        size_t len = json_dumpb(json_array_get(entries, i), text, sizeof text, JSON_COMPACT);
        if (len <= sizeof text)
            option_reply(c, option, NBD_REP_QBD_NODE, text, len);
    }

    if (c->state != NBD_CLOSED)
        option_ack(c, option);
}

/* The boot counts only for the token of this connection, so any peer may name one. */
static void on_boot(struct nbd_conn *c, uint32_t option, struct bytes data)
{
    if (data.len != sizeof(struct nbd_boot)) {
        option_error(c, option, NBD_REP_ERR_INVALID, "this option takes 8 bytes of data");
        return;
    }

    c->agreed.boot = option_take_be32(data.at + offsetof(struct nbd_boot, boot));
    c->agreed.standing = option_take_be32(data.at + offsetof(struct nbd_boot, standing));
    option_ack(c, option);
}

/*
 * An option without a handler is answered as unsupported: "Servers that receive messages which they
 * do not implement MUST reply with NBD_REP_ERR_UNSUP". So is STARTTLS in NOTLS mode.
 */
static const struct option options[] = {
    {NBD_OPT_EXPORT_NAME, false, false, option_export_name},
    {NBD_OPT_ABORT, false, true, on_abort},
    {NBD_OPT_LIST, true, false, option_list},
    {NBD_OPT_STARTTLS, true, false, on_starttls},
    {NBD_OPT_INFO, false, false, option_info_or_go},
    {NBD_OPT_GO, false, false, option_info_or_go},
    {NBD_OPT_STRUCTURED_REPLY, true, false, on_structured_reply},
    {NBD_OPT_LIST_META_CONTEXT, false, false, option_meta_context},
    {NBD_OPT_SET_META_CONTEXT, false, false, option_meta_context},
    {NBD_OPT_EXTENDED_HEADERS, true, false, on_extended_headers},
    {NBD_OPT_QBD_MANAGERS, true, false, on_managers},
    {NBD_OPT_QBD_BOOT, false, false, on_boot},
};

static const struct option *find_option(uint32_t number)
{
    for (size_t i = 0; i < ARRAY_LEN(options); i++)
        if (options[i].number == number)
            return &options[i];
    return NULL;
}

/* ---- the stream ---- */

static void end_skip(struct nbd_conn *c)
{
    c->state = NBD_OPTION;
    if (c->option == NBD_OPT_ABORT)
        on_abort(c, c->option, (struct bytes){NULL, 0});
    else
        option_error(c, c->option, c->skip_reply, c->skip_why);
}

/*
 * For an option whose reply does not depend on its data: skips the data, whatever its length, and
 * then sends the reply.
 */
static void skip_option(struct nbd_conn *c, uint32_t option, uint32_t length, uint32_t reply,
                        const char *why)
{
    c->option = option;
    c->skip_left = length;
    c->skip_reply = reply;
    c->skip_why = why;
    c->state = NBD_OPTION_SKIP;
    if (length == 0)
        end_skip(c);
}

static size_t on_client_flags(struct nbd_conn *c, const uint8_t *data, size_t len)
{
    if (len < 4)
        return 0;

    uint32_t flags = option_take_be32(data);
    /* "the server MUST drop the TCP connection if the client sets an unknown flag". Without
     * FIXED_NEWSTYLE only EXPORT_NAME is to be expected; others are answered all the same. */
    if (flags & ~(uint32_t)(NBD_FLAG_C_FIXED_NEWSTYLE | NBD_FLAG_C_NO_ZEROES)) {
        nbd_fail(c, "unknown client flags 0x%x", flags);
        return 4;
    }

    c->fixed_newstyle = flags & NBD_FLAG_C_FIXED_NEWSTYLE;
    c->no_zeroes = flags & NBD_FLAG_C_NO_ZEROES;
    c->state = NBD_OPTION;
    return 4;
}

/* Checks an option's header and dispatches it. Returns the bytes consumed, or 0 to wait for
 * more. */
static size_t on_option(struct nbd_conn *c, const uint8_t *data, size_t len)
{
    struct nbd_option_header h;
    if (len < sizeof h)
        return 0;

    memcpy(&h, data, sizeof h);
    if (be64toh(h.magic) != NBD_OPTION_MAGIC) {
        nbd_fail(c, "wrong magic number 0x%016llx in an option header",
                 (unsigned long long)be64toh(h.magic));
        return sizeof h;
    }

    if (conn_unsent(c->conn) > NBD_OPTION_UNSENT_MAX) {
        nbd_fail(c, "it sends options without reading the replies");
        return sizeof h;
    }

    uint32_t number = be32toh(h.option), length = be32toh(h.length);
    const struct option *o = find_option(number);
    if (nbd_needs_tls(c) && number != NBD_OPT_STARTTLS && number != NBD_OPT_ABORT) {
        /* FORCEDTLS: "any other option, including ... unsupported options"; EXPORT_NAME "MUST
         * terminate the session". */
        if (number == NBD_OPT_EXPORT_NAME || !c->fixed_newstyle)
            nbd_fail(c, "TLS is required, but the client did not start with STARTTLS");
        else
            skip_option(c, number, length, NBD_REP_ERR_TLS_REQD,
                        "this server requires TLS; " NBD_TLS_ADVICE);
        return sizeof h;
    }

    /* It "replaces all previously-set metadata contexts (including when this command fails)". */
    if (number == NBD_OPT_SET_META_CONTEXT) {
        c->agreed.allocation = false;
        c->agreed.n_bitmaps = 0;
    }

    /* EXPORT_NAME has no error reply, so its refusal closes the connection. */
    if (number == NBD_OPT_EXPORT_NAME && (length > NBD_STRING_MAX || c->server->shutting_down)) {
        option_refuse(c, number, 0,
                      c->server->shutting_down ? "the server is shutting down"
                                               : "the export name is longer than 4096 bytes");
        return sizeof h;
    }

    bool is_offered = o && o->handle && (number != NBD_OPT_STARTTLS || nbd_offers_tls(c));
    if (c->server->shutting_down && !(o && o->in_shutdown)) {
        skip_option(c, number, length, NBD_REP_ERR_SHUTDOWN, "the server is shutting down");
    } else if (!is_offered) {
        skip_option(c, number, length, NBD_REP_ERR_UNSUP,
                    o ? "this server does not offer that option" : "unknown option");
    } else if (o->no_data && length > 0) {
        skip_option(c, number, length, NBD_REP_ERR_INVALID, "this option takes no data");
    } else if (number == NBD_OPT_ABORT) {
        skip_option(c, number, length, NBD_REP_ACK, NULL);
    } else if (length > NBD_OPTION_MAX) {
        skip_option(c, number, length, NBD_REP_ERR_TOO_BIG, "the option's data is too long");
    } else if (len - sizeof h < length) {
        return 0; /* Wait for the whole option. */
    } else {
        o->handle(c, number, (struct bytes){data + sizeof h, length});
        return sizeof h + length;
    }
    return sizeof h;
}

static size_t on_skip(struct nbd_conn *c, size_t len)
{
    size_t n = len < c->skip_left ? len : c->skip_left;
    c->skip_left -= (uint32_t)n;
    if (c->skip_left == 0)
        end_skip(c);
    return n;
}

size_t nbd_handshake_data(struct nbd_conn *c, const uint8_t *data, size_t len)
{
    switch (c->state) {
    case NBD_CLIENT_FLAGS:
        return on_client_flags(c, data, len);

    case NBD_STARTTLS:
        /* The peer's identity is set when the TLS handshake has finished. */
        if (!c->conn->identity)
            return 0;
        nbd_tls_is_up(c);
        c->state = NBD_OPTION;
        return on_option(c, data, len);

    case NBD_OPTION:
        return on_option(c, data, len);

    case NBD_OPTION_SKIP:
        return on_skip(c, len);

    case NBD_ATTACHING:
        /*
         * "The client MUST NOT send any option until it has received a final reply". If it does
         * anyway, the option is read afterwards.
         */
        if (len > 0)
            nbd_pause(c, NBD_PAUSE_ATTACHING);
        return 0;

    default:
        assert(!"a handshake state");
        return 0;
    }
}

void nbd_handshake_timer(struct nbd_conn *c)
{
    if (c->state == NBD_ATTACHING)
        nbd_attach_check(c, true);
    else
        nbd_fail(c, "the handshake took longer than %llu s",
                 (unsigned long long)(c->server->handshake_timeout_ns / NS_PER_S));
}
