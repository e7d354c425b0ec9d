/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Keeps the front ends' credits current (protocol.md P10).
 *
 * Credits travel with the replies to PREPARE, OPEN, ACCEPT and BEAT. A front end whose credits are
 * too small for its next write sends no ACCEPT, so it would learn of new space only with its next
 * BEAT. Such a group is "starved", and the replica repeats its last acknowledgement as soon as the
 * credits suffice again.
 */
#include "replica/group/credits.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/group/group.h"

#define STARVED_POLL_NS (5 * NS_PER_MS)
#define LOG_MIB_PER_STREAM 40u /* See docs/internals/store.md#uncommitted-entries. */

/*
 * This is only a warning. The log fills only if all front ends fail with the maximum amount of data
 * in flight.
 */
static void warn_of_small_log(struct replica *r)
{
    unsigned n = (unsigned)r->streams->by_volume.n;
    uint64_t mib = r->superblock.wal_bytes >> 20;
    bool is_large_enough = mib >= (uint64_t)n * LOG_MIB_PER_STREAM;
    /* The warning is repeated only when the number of volumes has doubled. */
    if (is_large_enough || n < 2 * r->streams->warned)
        return;

    r->streams->warned = n;
    log_warning(
        "shard %u serves %u volumes but has a WAL of only %llu MiB: if their front ends fail under "
        "load, writes to all of these volumes may wait until some have a front end again; "
        "rebuild this replica with --wal-size %uM or more, or with more --shards",
        r->shard, n, (unsigned long long)mib, n * LOG_MIB_PER_STREAM);
}

/* Counts a stream of the volume that has opened or closed. */
static void count_volume(struct streams *all, uint64_t volume, bool streaming)
{
    uint32_t *n = hash_get(&all->by_volume, volume);
    if (!n)
        hash_put(&all->by_volume, volume, n = must_calloc(1, sizeof *n));

    *n += streaming ? 1 : -1u;
    if (*n > 0)
        return;

    hash_remove(&all->by_volume, volume);
    free(n);
    if (all->by_volume.n == 0)
        hash_free(&all->by_volume);
}

/* Adds the group to the streams that share the shard's credits, or removes it. */
static void set_streaming(struct replica_group *g, bool streaming)
{
    struct replica *r = g->replica;
    /* The catalog spends no credits, and has little data in flight. */
    streaming &= !(g->acceptor.committed.label.flags & LABEL_CATALOG);
    if (g->streaming == streaming)
        return;

    assert(streaming || r->streams->n > 0);
    g->streaming = streaming;
    r->streams->n += streaming ? 1 : -1u;
    count_volume(r->streams, group_flow(g), streaming);

    store_set_streams(r->store, r->streams->n);
    warn_of_small_log(r);
}

static void read_credits(const struct replica_group *g, struct credits *ret)
{
    const struct replica *r = g->replica;
    store_credits(r->store, g->id, ret);
    ret->growing |= io_iteration_now(r->reactor) < r->streams->promised_until_ns;
}

void credits_before_step(struct replica_group *g, const struct acceptor_event *ev)
{
    uint16_t type = ev->type == ACCEPTOR_MSG ? ev->msg->type : 0;
    if (type == MSG_ACCEPT) /* It is acknowledged by a later step. */
        return;

    if (type == MSG_OPEN) /* The reply already carries the share of the new stream. */
        set_streaming(g, true);

    read_credits(g, &g->acceptor.credits);

    /* A PREPARE opens a closed window, because the new session may free the space that the backlogs
     * wait for. */
    const struct streams *all = g->replica->streams;
    if (type == MSG_PREPARE || !all->memory_is_short)
        g->window_opens_ns = 0;

    /* F12: only a volume that has the shard to itself gets the full window. */
    uint8_t shift = (uint8_t)max_u64(all->window_shift, g->acceptor.credits.window_shift);
    if (shift == 0 && sharing_has_neighbor(g->replica, group_flow(g)))
        shift = 1;
    g->acceptor.credits.window_shift = ev->now_ns < g->window_opens_ns ? WINDOW_CLOSED : shift;
}

/* Returns true if the credits allow another entry of the largest size. */
static bool credits_suffice(const struct replica_group *g, const struct credits *c)
{
    return c->blocks >= CHARGE_MAX_BLOCKS && c->slot_limit > g->acceptor.match;
}

void credits_after_step(struct replica_group *g)
{
    struct replica *r = g->replica;
    const struct credits *c = &g->acceptor.credits;
    set_streaming(g, g->acceptor.stream != ACCEPTOR_NO_LINK);

    bool lacks_credits = g->streaming && !r->closing && !credits_suffice(g, c);
    bool is_listed = !list_empty(&g->starved_link);
    /* Without `growing`, writes fail instead of waiting, so the next BEAT is soon enough. */
    if (!lacks_credits || !c->growing || is_listed)
        return;

    if (list_empty(&r->streams->starved))
        timer_set(r->reactor, &r->streams->timer, io_now(r->reactor) + STARVED_POLL_NS);
    list_push_back(&r->streams->starved, &g->starved_link);
}

/* Polls the credits of the starved groups, and tells each front end that need not wait any more. */
static void on_timer(struct timer *t)
{
    struct replica *r = container_of(t, struct streams, timer)->replica;
    list_for_each_safe(l, &r->streams->starved) {
        struct replica_group *g = container_of(l, struct replica_group, starved_link);
        struct credits c;
        read_credits(g, &c);
        if (g->streaming && !credits_suffice(g, &c) && c.growing)
            continue;

        MARK_IF(g->streaming, "replica: a starved front end is sent its new credits");
        list_remove(l);
        replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_CREDITS});
    }

    if (!list_empty(&r->streams->starved))
        timer_set(r->reactor, t, io_now(r->reactor) + STARVED_POLL_NS);
}

void credits_init(struct replica *r)
{
    r->streams = must_calloc(1, sizeof *r->streams);
    r->streams->replica = r;
    list_init(&r->streams->starved);
    r->streams->timer.fn = on_timer;
}

void credits_stop(struct replica_group *g)
{
    set_streaming(g, false);
    list_remove(&g->starved_link);
    if (list_empty(&g->replica->streams->starved))
        timer_cancel(g->replica->reactor, &g->replica->streams->timer);
}
