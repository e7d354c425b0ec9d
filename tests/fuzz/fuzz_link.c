/* SPDX-License-Identifier: Apache-2.0 */
/* A front end whose replicas answer what the input says: three connections, one to each, while
 * clients read and write.
 *
 * Whatever the answers are, each request is answered once, no write succeeds that fewer than two
 * replicas said they have, and nothing of the volume is left when it is closed. */
#include "tests/fuzz/common/frames.h"
#include "tests/lib/nbdserver/volume_harness.h"

#include "tests/lib/test.h"

#define FRAMES_MAX 100u
#define OPEN_MAX 4u

struct world {
    struct rig *rig;
    struct sim_reactor *replicas;
    struct talker talker[REPLICAS];
    struct listener *listener[REPLICAS];
    unsigned accepted; /* bits: replicas that ever said ACCEPTED */
    unsigned n_requests;
};

static void ignore_closed(struct conn *c, int err)
{
}

static void on_accept(struct listener *l, struct conn *c)
{
    struct world *w = l->user;
    unsigned i = 0;
    while (w->listener[i] != l)
        i++;
    if (w->talker[i].peer.conn) { /* it comes again before the old one is known to be gone */
        static const struct conn_handler handler = {.on_closed = ignore_closed};
        c->handler = &handler;
        conn_close(c);
        return;
    }
    talker_accept(&w->talker[i], c);
}

static void begin(struct world *w)
{
    w->rig = rig_bare(1);
    w->replicas = sim_reactor_new(w->rig->world, "replicas", UINT64_C(256) << 20);
    for (unsigned i = 0; i < REPLICAS; i++) {
        w->talker[i].user = w;
        MUST(io_listen(sim_reactor_io(w->replicas), w->rig->disk[i].address, on_accept, w,
                       &w->listener[i]) == 0);
    }
    rig_start_frontend(w->rig, 0, 0);
    sim_run_for(w->rig->world, NS_PER_MS);
}

/* Clients want something all the time: whole blocks, parts of one, several entries. */
static void ask(struct world *w)
{
    static const struct {
        enum export_op op;
        uint32_t offset, length;
    } cycle[] = {{EXPORT_WRITE, 0, 4096},   {EXPORT_READ, 0, 4096},
                 {EXPORT_WRITE, 5000, 100}, {EXPORT_READ, 4096, 8192},
                 {EXPORT_TRIM, 8192, 4096}, {EXPORT_WRITE, MIB - 4096, 8192},
                 {EXPORT_FLUSH, 0, 0},      {EXPORT_ZERO, 100, 9000}};
    while (w->rig->open < OPEN_MAX && w->rig->frontend[0].export->attached) {
        unsigned i = w->n_requests++ % ARRAY_LEN(cycle);
        submit(&w->rig->frontend[0], cycle[i].op, cycle[i].offset, cycle[i].length, NULL,
               (uint8_t)w->n_requests, 0);
    }
}

static void check_requests(const struct world *w)
{
    bool majority = (w->accepted & (w->accepted - 1)) != 0;
    for (const struct request *q = w->rig->requests; q; q = q->next)
        MUST(!q->done || q->error || q->r.op == EXPORT_READ || q->r.op == EXPORT_FLUSH || majority);
}

static void say(struct world *w, struct frame *f)
{
    unsigned link = f->flags & FRAME_LINK;
    if (link >= REPLICAS)
        return;
    struct talker *t = &w->talker[link];
    ask(w);
    sim_run_for(w->rig->world, frame_wait_ns(f));
    if (!t->peer.conn)
        return;
    talker_answer(t, f);
    if (f->header.type == MSG_ACCEPTED)
        w->accepted |= 1u << link;
    talker_say(t, f);
    sim_run_for(w->rig->world, 100000);
    check_requests(w);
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
    for (unsigned i = 0; i < REPLICAS; i++) {
        wire_peer_close(&w.talker[i].peer);
        listener_close(w.listener[i]);
    }
    rig_free(w.rig); /* each request was answered, each buffer came back */
    return 0;
}
