/* SPDX-License-Identifier: Apache-2.0 */
/* See tool.h. */
#include "tests/sim/tool.h"

#include "base/util/must.h"

static void on_open(struct wire_peer *p)
{
    wire_peer_send(p, &((struct tool *)p->user)->hello);
}

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct tool *t = p->user;
    t->on_msg(t, (unsigned)(p - t->peer), m);
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
    struct tool *t = p->user;
    if (reason)
        cluster_fail(t->cluster, "a reply to a tool violates the protocol: %s", reason);
}

struct tool *tool_start(const struct tool *t, const char *host)
{
    struct tool *copy = must_calloc(1, sizeof *copy);
    *copy = *t;
    copy->reactor = sim_reactor_new(t->cluster->world, host, 4 * SIM_MIB);
    sim_bury(copy);
    return copy;
}

void tool_connect(struct tool *t, unsigned i, const char *address)
{
    static const struct wire_handler handler = {
        .on_open = on_open, .on_msg = on_msg, .on_closed = on_closed};
    assert(i < ARRAY_LEN(t->peer));
    int err = wire_peer_connect(&t->peer[i], sim_reactor_io(t->reactor), address, &handler, t);
    assert(err == 0);
}

static void kill_process(void *reactor)
{
    sim_reactor_crash(reactor, SIM_KILL);
}

void tool_exit_later(struct tool *t)
{
    struct sim_world *w = t->cluster->world;
    sim_at(w, sim_now(w) + TOOL_LIFETIME_NS, kill_process, t->reactor);
}
