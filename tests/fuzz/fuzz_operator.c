/* SPDX-License-Identifier: Apache-2.0 */
/* The front end's socket for operators, with a volume behind it that serves: four connections. (A
 * replica hears its operators on the one address that it has: fuzz_replica.)
 *
 * It answers by the rules, the volume goes on serving, and in the end nothing is left. */
#include "nbdserver/service/service.h"
#include "tests/fuzz/common/frames.h"
#include "tests/lib/nbdserver/volume_harness.h"

#define FRAMES_MAX 64u
#define ADDRESS "frontend-1:9"

struct world {
    struct rig *rig;
    struct sim_reactor *frontend, *operators;
    struct service service;
    struct talker talker[FRAME_LINKS];
    bool stopped;
};

static void on_stopped(void *user)
{
    ((struct world *)user)->stopped = true;
}

static bool is_attached(void *user)
{
    return volume_export(service_find_group(&((struct world *)user)->service, GROUP))->attached;
}

static bool is_stopped(void *user)
{
    return ((struct world *)user)->stopped;
}

static void begin(struct world *w)
{
    w->rig = rig_new(1);
    w->frontend = sim_reactor_new(w->rig->world, "frontend-1", UINT64_C(1) << 30);
    w->operators = sim_reactor_new(w->rig->world, "operators", UINT64_C(1) << 28);
    struct service_options o = {
        .book = w->rig->book, .name = "frontend-1", .pid = 4711, .payload_limit_bytes = 64u << 20};
    struct service_callbacks cb = {.on_stopped = on_stopped, .user = w};
    service_init(&w->service, sim_reactor_io(w->frontend), &o, &cb);
    MUST(service_keep_open(&w->service, GROUP, &w->rig->members));
    MUST(service_listen_status(&w->service, ADDRESS) == 0);
    MUST(sim_run_until(w->rig->world, is_attached, w, 20 * NS_PER_S));
}

static void say(struct world *w, const struct frame *f)
{
    struct talker *t = &w->talker[f->flags & FRAME_LINK];
    sim_run_for(w->rig->world, frame_wait_ns(f));
    if (!t->peer.conn) {
        MUST(talker_connect(t, sim_reactor_io(w->operators), ADDRESS) == 0);
        sim_run_for(w->rig->world, NS_PER_MS);
    }
    talker_say(t, f);
    sim_run_for(w->rig->world, 100000);
}

static void end(struct world *w)
{
    sim_run_for(w->rig->world, 2 * NS_PER_S);
    MUST(is_attached(w));
    service_stop(&w->service);
    MUST(sim_run_until(w->rig->world, is_stopped, w, 20 * NS_PER_S));
    server_close(&w->service.server);
    sim_run_for(w->rig->world, 100 * NS_PER_MS);
    MUST(service_free(&w->service));
    sim_reactor_free(w->frontend);
    rig_free(w->rig);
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
