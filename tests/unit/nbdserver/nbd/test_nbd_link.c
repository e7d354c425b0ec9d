/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the connection between front ends against a faulty server. A malformed reply closes it
 * with a reason, and the unanswered requests return to their owner. */

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "nbdserver/nbd/client.h"
#include "base/proto/nbd.h"
#include "tests/lib/test.h"
#include "tests/sim/world/simio.h"

struct stage {
    struct sim_world *w;
    struct sim_reactor *server, *client;
    struct listener *listener;
    struct conn *conn; /* the server's end */
    uint8_t flags[4];  /* what the client says first */
    size_t received;
    uint8_t last[64]; /* and last: it ends with this */
    struct nbd_link link;
    bool up, closed;
    struct export_request r;
    bool done;
};

/* ---- the server: bytes by hand ---- */

static size_t on_data(struct conn *c, const uint8_t *data, size_t len)
{
    struct stage *s = c->user;
    for (size_t i = 0; i < len && s->received + i < sizeof s->flags; i++)
        s->flags[s->received + i] = data[i];
    s->received += len;
    size_t n = len < sizeof s->last ? len : sizeof s->last;
    memmove(s->last, s->last + n, sizeof s->last - n);
    memcpy(s->last + sizeof s->last - n, data + len - n, n);
    return len;
}

static void on_closed(struct conn *c, int err)
{
    ((struct stage *)c->user)->conn = NULL;
}

static const struct conn_handler server_handler = {.on_data = on_data, .on_closed = on_closed};

static void on_accept(struct listener *l, struct conn *c)
{
    struct stage *s = l->user;
    c->handler = &server_handler;
    c->user = s;
    s->conn = c;
}

static void say(struct stage *s, const void *p, uint32_t len)
{
    assert_non_null(s->conn);
    conn_send(s->conn, &(struct segment){NULL, p, len}, 1);
    sim_run_for(s->w, 20 * NS_PER_MS);
}

static void greet(struct stage *s)
{
    struct nbd_greeting g = {htobe64(NBD_MAGIC), htobe64(NBD_OPTION_MAGIC),
                             htobe16(NBD_FLAG_FIXED_NEWSTYLE | NBD_FLAG_NO_ZEROES)};
    say(s, &g, sizeof g);
}

static void option_reply(struct stage *s, uint32_t type, const void *data, uint32_t len,
                         uint32_t claimed)
{
    struct nbd_option_reply h = {htobe64(NBD_REPLY_MAGIC), htobe32(NBD_OPT_GO), htobe32(type),
                                 htobe32(claimed)};
    say(s, &h, sizeof h);
    if (len > 0)
        say(s, data, len);
}

/* Structured replies, and the context. */
static void agree(struct stage *s)
{
    greet(s);
    option_reply(s, NBD_REP_ACK, NULL, 0, 0);
    option_reply(s, NBD_REP_META_CONTEXT, "\0\0\0\1" NBD_BASE_ALLOCATION, 19, 19);
    option_reply(s, NBD_REP_ACK, NULL, 0, 0);
}

static void accept_go(struct stage *s)
{
    struct nbd_info_export e = {htobe16(NBD_INFO_EXPORT), htobe64(1 << 20),
                                htobe16(NBD_FLAG_HAS_FLAGS)};
    agree(s);
    assert_memory_equal(s->flags, "\0\0\0\1", 4); /* nothing that only some servers offer */
    option_reply(s, NBD_REP_INFO, "\0\x11?", 3,
                 3); /* "MUST ignore information types that it does not recognize" */
    option_reply(s, NBD_REP_INFO, &e, sizeof e, sizeof e);
    option_reply(s, NBD_REP_ACK, NULL, 0, 0);
    assert_true(s->up);
    assert_int_equal(s->link.size_bytes, 1 << 20);
}

static void reply(struct stage *s, uint32_t magic, uint32_t error, uint64_t cookie)
{
    struct nbd_simple_reply r = {htobe32(magic), htobe32(error), cookie};
    say(s, &r, sizeof r);
}

/* Of the first request; `more` bytes are said to follow the body. */
static void chunk(struct stage *s, uint16_t type, bool done, const void *body, uint32_t len,
                  uint32_t more)
{
    struct nbd_chunk h = {htobe32(NBD_STRUCTURED_REPLY_MAGIC), htobe16(done), htobe16(type), 1,
                          htobe32(len + more)};
    conn_send(s->conn, &(struct segment){NULL, &h, sizeof h}, 1);
    say(s, body, len);
}

static void hole(struct stage *s, uint64_t offset, uint32_t length, bool done)
{
    struct nbd_offset_hole h = {htobe64(offset), htobe32(length)};
    chunk(s, NBD_REPLY_TYPE_OFFSET_HOLE, done, &h, sizeof h, 0);
}

static void data_follows(struct stage *s, uint64_t offset, uint32_t length, bool done)
{
    chunk(s, NBD_REPLY_TYPE_OFFSET_DATA, done, &(uint64_t){htobe64(offset)}, 8, length);
}

/* ---- the link ---- */

static void link_up(struct nbd_link *l)
{
    ((struct stage *)l->user)->up = true;
}

static void link_closed(struct nbd_link *l)
{
    ((struct stage *)l->user)->closed = true;
}

static const struct nbd_link_handler link_handler = {.up = link_up, .closed = link_closed};

static void on_done(struct export_request *r)
{
    struct stage *s = container_of(r, struct stage, r);
    s->done = true;
    for (uint32_t i = 0; i < r->n_pieces; i++)
        buf_unref(r->data[i]);
}

static struct stage *stage_new(void)
{
    struct stage *s = calloc(1, sizeof *s);
    assert_non_null(s);
    s->w = sim_world_new(1);
    s->server = sim_reactor_new(s->w, "server", 1u << 28);
    s->client = sim_reactor_new(s->w, "client", 1u << 28);
    assert_int_equal(io_listen(sim_reactor_io(s->server), "server:1", on_accept, s, &s->listener),
                     0);
    nbd_link_init(&s->link, sim_reactor_io(s->client), &link_handler, s);
    assert_true(nbd_link_open(&s->link, "server:1", "vol0+holder"));
    sim_run_for(s->w, 20 * NS_PER_MS);
    return s;
}

static void send_read(struct stage *s, uint32_t length)
{
    s->r = (struct export_request){
        .op = EXPORT_READ, .offset = 5000, .length = length, .done = on_done};
    nbd_link_send(&s->link, &s->r);
    sim_run_for(s->w, 20 * NS_PER_MS);
}

/* It has ended by itself, for this reason. */
static void expect_end(struct stage *s, const char *problem)
{
    if (!s->closed || !strstr(s->link.problem, problem))
        fail_msg("%s: \"%s\", not \"%s\"", s->closed ? "closed" : "open", s->link.problem, problem);
}

static void stage_free(struct stage *s)
{
    nbd_link_close(&s->link);
    if (s->conn)
        conn_close(s->conn);
    listener_close(s->listener);
    sim_run_for(s->w, NS_PER_S);
    assert_true(s->closed);
    sim_reactor_free(s->client); /* asserts that no buffer is in use */
    sim_reactor_free(s->server);
    sim_world_free(s->w);
    free(s);
}

TEST(bad_handshakes_close_the_link)
{
    struct stage *s = stage_new();
    say(s, "HTTP/1.1 400 Bad Request\r\n", 26);
    expect_end(s, "not a front end");
    stage_free(s);

    s = stage_new();
    greet(s);
    option_reply(s, NBD_REP_ERR_POLICY, "held by fe-3", 12, 12);
    expect_end(s, "held by fe-3");
    stage_free(s);

    s = stage_new();
    agree(s);
    option_reply(s, NBD_REP_ACK, NULL, 0, 0);
    expect_end(s, "did not report the volume's size");
    stage_free(s);

    s = stage_new();
    greet(s);
    option_reply(s, NBD_REP_INFO, NULL, 0, UINT32_MAX);
    expect_end(s, "malformed");
    stage_free(s);

    s = stage_new();
    sim_run_for(s->w, NBD_LINK_ANSWER_NS + NS_PER_S);
    expect_end(s, "timed out waiting for a reply");
    stage_free(s);
}

TEST(unexpected_replies_close_the_link)
{
    struct stage *s = stage_new();
    accept_go(s);
    send_read(s, 512);
    reply(s, NBD_SIMPLE_REPLY_MAGIC, 0, 4711);
    expect_end(s, "matches no request");
    assert_false(s->done);
    assert_false(list_empty(&s->link.sent)); /* given back */
    list_remove(&s->r.link);
    stage_free(s);

    s = stage_new();
    accept_go(s);
    send_read(s, 512);
    reply(s, 0x12345678, 0, 1);
    expect_end(s, "matches no request");
    list_remove(&s->r.link);
    stage_free(s);
}

TEST(an_error_fails_only_its_request)
{
    static const struct {
        uint32_t said;
        int error;
    } errors[] = {{NBD_ENOSPC, ENOSPC}, {99999, EIO}, {UINT32_MAX, EIO}};
    struct stage *s = stage_new();
    accept_go(s);
    for (size_t i = 0; i < ARRAY_LEN(errors); i++) {
        s->done = false;
        send_read(s, 512);
        reply(s, NBD_SIMPLE_REPLY_MAGIC, errors[i].said, i + 1);
        assert_true(s->done);
        assert_int_equal(s->r.error, errors[i].error);
    }
    s->done = false;
    send_read(s, 512);
    reply(s, NBD_SIMPLE_REPLY_MAGIC, NBD_ESHUTDOWN, ARRAY_LEN(errors) + 1);
    expect_end(s, "stopping"); /* another one may do it */
    assert_false(s->done);
    list_remove(&s->r.link);
    stage_free(s);
}

/* Lengths of 32 bits are all that the link has; a client may ask for more at once. */
TEST(a_long_zeroing_goes_part_by_part)
{
    struct stage *s = stage_new();
    accept_go(s);
    s->r = (struct export_request){
        .op = EXPORT_ZERO, .length = (UINT64_C(5) << 30) + 4096, .done = on_done};
    nbd_link_send(&s->link, &s->r);
    for (uint64_t part = 1; part <= 6; part++) {
        sim_run_for(s->w, 20 * NS_PER_MS);
        assert_false(s->done);
        reply(s, NBD_SIMPLE_REPLY_MAGIC, 0, part);
    }
    assert_true(s->done);
    assert_int_equal(s->r.error, 0);
    stage_free(s);
}

/* Two pieces, of which the second does not come. */
TEST(the_connection_ends_inside_a_payload)
{
    static uint8_t data[(1 << 20) + 100];
    struct stage *s = stage_new();
    accept_go(s);
    send_read(s, (1 << 20) + 4096);
    data_follows(s, 5000, (1 << 20) + 4096, true);
    say(s, data, sizeof data);
    assert_false(s->done);
    conn_close(s->conn);
    sim_run_for(s->w, 100 * NS_PER_MS);
    assert_true(s->closed && !s->done);
    assert_int_equal(s->r.n_pieces, 0);
    list_remove(&s->r.link);
    stage_free(s);
}

/* Of 100 bytes at 5000 the first 5 have come. No read succeeds that was not answered byte for byte.
 */
TEST(chunks_that_do_not_make_up_the_read)
{
    static const struct {
        uint32_t offset, length, times;
        bool done;
    } wrong[] = {{5006, 95, 1, true},
                 {5000, 95, 1, true},
                 {5005, 94, 1, true},
                 {5005, 96, 1, true},
                 {5005, 95, 1, false},
                 {5005, 0, 1, false},
                 {5005, 1, EXPORT_PIECES_MAX, false},
                 {.times = 0}};
    for (size_t i = 0; i < ARRAY_LEN(wrong); i++) {
        struct stage *s = stage_new();
        accept_go(s);
        send_read(s, wrong[i].times > 1 ? 2 * EXPORT_PIECES_MAX : 100);
        data_follows(s, 5000, 5, false);
        say(s, "hello", 5);
        for (uint32_t k = 0; k < wrong[i].times; k++)
            hole(s, wrong[i].offset + k, wrong[i].length, wrong[i].done);
        if (wrong[i].times == 0)
            reply(s, NBD_SIMPLE_REPLY_MAGIC, NBD_SUCCESS, 1);
        expect_end(s, "matches no request");
        assert_true(!s->done && s->r.n_pieces == 0);
        list_remove(&s->r.link);
        stage_free(s);
    }
}

TEST(extents_are_cut_to_the_request)
{
    const uint32_t said[] = {
        htobe32(1), htobe32(4096), htobe32(0xff), htobe32(1 << 20), 0, htobe32(4096), 0};
    for (uint32_t most = 1; most <= 3; most++) {
        struct export_extent block_status[3] = {0},
                             want[3] = {{4096, STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO},
                                        {most > 1 ? 100 : 0, 0}};
        struct buf room = {.data = (uint8_t *)block_status, .cap = sizeof block_status, .refs = 2};
        struct stage *s = stage_new();
        accept_go(s);
        s->r = (struct export_request){.op = EXPORT_BLOCK_STATUS,
                                       .length = 4196,
                                       .most = most,
                                       .n_pieces = 1,
                                       .data = {&room},
                                       .done = on_done};
        nbd_link_send(&s->link, &s->r);
        chunk(s, NBD_REPLY_TYPE_BLOCK_STATUS, true, said, sizeof said, 0);
        assert_true(s->done && s->r.error == 0 && s->r.n_status_extents == (most > 1 ? 2 : 1));
        assert_memory_equal(block_status, want, sizeof want);
        stage_free(s);
    }
}

static bool last_said(const struct stage *s, const void *p, size_t len)
{
    return memcmp(s->last + sizeof s->last - len, p, len) == 0;
}

/* The specification wants ABORT or DISC, and a server does what came before DISC. */
TEST(an_idle_link_disconnects_cleanly)
{
    struct nbd_option_header abort = {htobe64(NBD_OPTION_MAGIC), htobe32(NBD_OPT_ABORT), 0};
    struct nbd_request_header disc = {.magic = htobe32(NBD_REQUEST_MAGIC),
                                      .type = htobe16(NBD_CMD_DISC)};
    struct stage *s = stage_new();
    greet(s);
    option_reply(s, NBD_REP_ERR_POLICY, "held by fe-3", 12, 12);
    assert_true(last_said(s, &abort, sizeof abort));
    stage_free(s);

    s = stage_new();
    accept_go(s);
    send_read(s, 512);
    nbd_link_finish(&s->link);
    sim_run_for(s->w, NS_PER_S);
    assert_false(s->closed || last_said(s, &disc, sizeof disc));
    reply(s, NBD_SIMPLE_REPLY_MAGIC, NBD_EIO, 1);
    assert_true(s->done && s->closed && last_said(s, &disc, sizeof disc));
    stage_free(s);

    s = stage_new();
    accept_go(s);
    send_read(s, 512);
    nbd_link_close(&s->link);
    sim_run_for(s->w, NS_PER_S);
    assert_true(s->closed && !last_said(s, &disc, sizeof disc));
    list_remove(&s->r.link);
    stage_free(s);
}

/* Whoever sits between the two can say no to STARTTLS, and hears nothing for it. What comes behind
 * a yes takes real sockets: tests/cluster/security/test_tls.py. */
TEST(a_link_with_credentials_requires_tls)
{
    struct nbd_option_header said[] = {{htobe64(NBD_OPTION_MAGIC), htobe32(NBD_OPT_STARTTLS), 0},
                                       {htobe64(NBD_OPTION_MAGIC), htobe32(NBD_OPT_ABORT), 0}};
    struct stage *s = stage_new();
    s->link.tls = (struct tls *)s; /* none that could be used */
    greet(s);
    assert_int_equal(s->received, sizeof s->flags + sizeof said[0]);
    option_reply(s, NBD_REP_ERR_UNSUP, "not here", 8, 8);
    expect_end(s, "cannot start TLS: not here");
    assert_int_equal(s->received, sizeof s->flags + sizeof said);
    assert_true(last_said(s, said, sizeof said));
    stage_free(s);
}
