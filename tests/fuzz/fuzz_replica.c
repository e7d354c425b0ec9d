/* SPDX-License-Identifier: Apache-2.0 */
/* A replica: what front ends, tools and other replicas say to it (connections 0 and 1), and what
 * other replicas answer when it asks them (2 and 3).
 *
 * Whatever that is, it answers by the rules, its memory stays bounded and is given back, its log
 * can be recovered, and no promise that it gave is forgotten unless the group is dropped. */
#include "tests/fuzz/common/frames.h"
#include "tests/lib/replica/replica_harness.h"

#define FRAMES_MAX 100u
#define MEMORY_MAX (UINT64_C(64) << 20)

struct world {
    struct rr *rr;
    struct talker talker[FRAME_LINKS];
    struct listener *listener[2];
    uint64_t promised; /* the highest counter that it said so of, for RR_GROUP */
    bool dropped;      /* a MEMBER_COMMAND for RR_GROUP was sent */
};

/* Formatted once; each input gets a copy. */
static void copy_disks(struct rr *rr)
{
    static struct rr *fresh;
    if (!fresh) {
        fresh = rr_new(1);
        fresh->wal_bytes = rr->wal_bytes;
        rr_start_ok(fresh);
        rr_stop(fresh);
    }
    rr->sb = fresh->sb;
    rr->dir = sim_dir_new(rr->world, "data", UINT64_C(1) << 40);
    for (struct sim_disk *d = NULL; (d = sim_dir_next(fresh->dir, d));)
        sim_disk_copy(sim_disk_new(rr->world, rr->dir, sim_disk_name(d), sim_disk_size(d)), d);
    rr->superblock = sim_dir_find(rr->dir, "superblock");
    rr->wal = sim_dir_find(rr->dir, "wal");
    rr->meta = sim_dir_find(rr->dir, "meta");
}

static void heard(struct talker *t, const struct msg *m)
{
    struct world *w = t->user;
    if (m->type == MSG_PROMISE && m->group == RR_GROUP && m->ballot.counter > w->promised)
        w->promised = m->ballot.counter;
}

static void on_accept(struct listener *l, struct conn *c)
{
    struct world *w = l->user;
    struct talker *t = &w->talker[l == w->listener[0] ? 2 : 3];
    static const struct conn_handler nobody;
    if (t->peer.conn) { /* it connects once */
        c->handler = &nobody;
        conn_close(c);
        return;
    }
    talker_accept(t, c);
}

static void begin(struct world *w)
{
    struct rr *rr = w->rr = rr_new(1);
    rr->wal_bytes = 1u << 20;
    copy_disks(rr);
    rr_start_ok(rr);
    for (unsigned i = 0; i < FRAME_LINKS; i++)
        w->talker[i] = (struct talker){.user = w, .heard = heard};
    for (unsigned i = 0; i < 2; i++)
        MUST(io_listen(sim_reactor_io(rr->others), rr->disk[i + 1].address, on_accept, w,
                       &w->listener[i]) == 0);
}

static void say(struct world *w, struct frame *f)
{
    unsigned link = f->flags & FRAME_LINK;
    struct talker *t = &w->talker[link];
    rr_run(w->rr, frame_wait_ns(f));
    /* A recording may have more connections than links. A HELLO without a cookie begins the next.
     */
    if (link < 2 && f->header.type == MSG_HELLO && f->header.cookie == 0) {
        wire_peer_close(&t->peer);
        rr_run(w->rr, NS_PER_MS);
    }
    if (link < 2 && !t->peer.conn) {
        MUST(talker_connect(t, sim_reactor_io(w->rr->others), w->rr->disk[0].address) == 0);
        rr_run(w->rr, NS_PER_MS);
    }
    if (!t->peer.conn)
        return;
    if (link >= 2)
        talker_answer(t, f);
    w->dropped |= f->header.type == MSG_MEMBER_COMMAND && f->header.group == RR_GROUP;
    talker_say(t, f);
    rr_run(w->rr, 20000);
    MUST(arena_used_bytes(w->rr->r->arena) <= MEMORY_MAX);
}

/* What the process had by itself. */
static void on_crash(void *user)
{
    struct rr *rr = user;
    replica_free(rr->replica);
    rr->replica = NULL;
    rr->sim = NULL;
}

static void end(struct world *w)
{
    struct rr *rr = w->rr;
    rr_run(rr, 100 * NS_PER_MS);
    for (unsigned i = 0; i < FRAME_LINKS; i++)
        wire_peer_close(&w->talker[i].peer);
    for (unsigned i = 0; i < 2; i++)
        listener_close(w->listener[i]);
    rr_run(rr, 100 * NS_PER_MS);
    MUST(list_empty(&rr->replica->server.callers));
    MUST(!rr->fatal);
    sim_on_crash(rr->sim, on_crash, rr);
    sim_reactor_crash(rr->sim, SIM_KILL);
    rr_start_ok(rr);
    const struct replica_group *g = rr_group(rr);
    MUST(w->promised == 0 || w->dropped || (g && g->acceptor.promised.counter >= w->promised));
    rr_free(rr);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct input in = {data, size};
    static struct world w;
    struct frame f;
    memset(&w, 0, sizeof w);
    begin(&w);
    for (unsigned n = 0; n < FRAMES_MAX && frame_next(&in, &f); n++)
        say(&w, &f);
    end(&w);
    return 0;
}
