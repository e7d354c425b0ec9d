/* SPDX-License-Identifier: Apache-2.0 */
/* Frames (base/wire/wire.h) over real sockets: entries one way, acknowledgements the other, and a
 * refusal at the end. */

#include "base/util/crc32c.h"
#include "base/wire/wire.h"
#include "tests/lib/base/uring_fixture.h"
#include "tests/lib/test.h"

struct wire_end {
    struct wire_peer peer;
    unsigned n;
    bool closed;
};

static struct wire_end near_end, far_end;
#define FRAMES 400

static struct entry *nth_entry(unsigned n)
{
    uint32_t nblocks = n % 7 == 0 ? ENTRY_MAX_BLOCKS : 1 + n % 5;
    struct buf *b = buf_alloc_must(reactor->arena, nblocks * BLOCK_SIZE);
    pattern(b->data, nblocks * BLOCK_SIZE, n);
    struct entry *e = entry_new(reactor->arena, ENTRY_WRITE, n, nblocks, b, 0);
    assert_non_null(e);
    e->group = 1;
    e->slot = n + 1;
    e->e = (struct ballot){1, {{1}}};
    for (uint32_t i = 0; i < nblocks; i++)
        entry_crcs(e)[i] = crc32c(entry_block_data(e, i), BLOCK_SIZE);
    return e;
}

static void send_accept(struct wire_peer *p, unsigned n)
{
    struct msg m = {.type = MSG_ACCEPT, .group = 1, .cookie = n};
    m.u.accept.entry = nth_entry(n);
    wire_peer_send(p, &m);
    entry_unref(m.u.accept.entry);
}

static void far_on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    assert_int_equal(m->type, MSG_ACCEPT);
    const struct entry *e = m->u.accept.entry;
    assert_int_equal(e->slot, far_end.n + 1);
    assert_true(pattern_is_at(entry_block_data(e, 0), entry_payload_bytes(e), 0, far_end.n));
    far_end.n++;
    struct msg answer = {.type = MSG_ACCEPTED, .group = 1, .cookie = m->cookie};
    answer.u.accepted.through = e->slot;
    wire_peer_send(p, &answer);
}

static void near_on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    assert_int_equal(m->u.accepted.through, ++near_end.n);
    if (near_end.n + 8 <= FRAMES)
        send_accept(p, near_end.n + 7);
    if (near_end.n == FRAMES)
        wire_peer_refuse(p, "that was all");
}

static void wire_on_open(struct wire_peer *p)
{
    for (unsigned i = 0; i < 8; i++)
        send_accept(p, i);
}

static void wire_on_closed(struct wire_peer *p, int err, const char *reason)
{
    struct wire_end *e = p->user;
    assert_null(reason);
    e->closed = true;
    if (near_end.closed && far_end.closed)
        reactor->stopping = true;
}

static bool heard_refusal;

static void far_on_any(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    if (m->type == MSG_REFUSED) {
        assert_string_equal(m->u.refused.reason, "that was all");
        heard_refusal = true;
    } else {
        far_on_msg(p, m, payload);
    }
}

static const struct wire_handler near_handler = {
    .on_open = wire_on_open, .on_msg = near_on_msg, .on_closed = wire_on_closed};
static const struct wire_handler far_handler = {.on_msg = far_on_any, .on_closed = wire_on_closed};

static void wire_on_accept(struct listener *l, struct conn *c)
{
    far_end.peer.verify_payload = true;
    wire_peer_accept(&far_end.peer, c, &far_handler, &far_end);
}

TEST(frames_travel_over_sockets)
{
    struct listener *listener;
    for (unsigned where = 0; where < 3; where++) {
        memset(&near_end, 0, sizeof near_end);
        memset(&far_end, 0, sizeof far_end);
        heard_refusal = false;
        assert_int_equal(io_listen(reactor, address_of(where), wire_on_accept, NULL, &listener), 0);
        assert_int_equal(
            wire_peer_connect(&near_end.peer, reactor, listener->address, &near_handler, &near_end),
            0);
        run();
        assert_int_equal(near_end.n, FRAMES);
        assert_int_equal(far_end.n, FRAMES);
        assert_true(heard_refusal);
        listener_close(listener);
        reactor->stopping = true;
        assert_int_equal(uring_reactor_run(reactor), 0);
        assert_int_equal(arena_used_bytes(reactor->arena), 0);
    }
}

static int setup_polling(void **state)
{
    polling = true;
    return setup_reactor(state);
}

static int teardown_polling(void **state)
{
    polling = false;
    return teardown_reactor(state);
}

EACH_TEST(WITH(setup_reactor, teardown_reactor), WITH(setup_polling, teardown_polling));
ALL_TESTS(WITH(make_dir, remove_dir));
