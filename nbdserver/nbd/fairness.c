/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Fair service for the connections of an export. A connection with a thousand requests in flight
 * must not make the other connections wait behind all of them.
 *
 * An export answers at the same rate for all clients, so a request waits for the requests that were
 * submitted before it. A connection that is the only busy one may submit almost without limit.
 * Several busy connections get equal shares of a total that is enough to keep any volume busy. A
 * connection that has used up its share is not read, which keeps the queue short for the others.
 *
 * Invariant: a connection without a request in flight may submit a request. So a paused connection
 * always has a reply coming, which lets it continue.
 */
#include "nbdserver/nbd/conn_internal.h"

/*
 * The total load of all connections of an export, in units. A request counts as one unit. Each 32
 * KiB of data adds a unit (CACHE reads at most 1 MiB at a time). For TRIM and WRITE_ZEROES, each
 * log entry after the first adds a unit, and at most 64 of their entries wait at a time
 * (nbdserver/volume/write.c).
 */
#define SHARED_LOAD 256u
/*
 * The load of the only busy connection. It is more than fits in memory, so it limits only TRIM and
 * WRITE_ZEROES, whose locks would delay the other volumes on the thread.
 */
#define ALONE_LOAD 8192u
#define SHARE_MIN 4u
#define UNIT_BYTES (32u << 10)
#define RANGE_UNIT_BYTES ((uint64_t)ENTRY_MAX_RANGE_BLOCKS * BLOCK_SIZE)
#define RANGE_UNITS_MAX 63u
/* A connection counts as busy for this long after its last request. */
#define BUSY_NS (100 * NS_PER_MS)
#define COUNT_EVERY_NS (10 * NS_PER_MS)

static uint32_t load_of(const struct nbd_header *h)
{
    uint64_t data_units = 0;

    if (h->type == NBD_CMD_READ || h->type == NBD_CMD_WRITE)
        data_units = h->length / UNIT_BYTES;
    else if (h->type == NBD_CMD_CACHE)
        data_units = min_u64(h->length, ENTRY_MAX_BYTES) / UNIT_BYTES;
    else if (h->type == NBD_CMD_TRIM || h->type == NBD_CMD_WRITE_ZEROES)
        data_units = min_u64(h->length / RANGE_UNIT_BYTES, RANGE_UNITS_MAX);

    return 1 + (uint32_t)data_units;
}

/* Counts the busy connections of each volume, which divide SHARED_LOAD among them. */
static void count_busy(struct nbd_server *s, uint64_t now)
{
    s->busy_counted_ns = now;

    list_for_each(n, &s->connections) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        if (nbd_in_transmission(c))
            nbd_volume_of(c->export)->n_busy = 0;
    }

    list_for_each(n, &s->connections) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        if (nbd_in_transmission(c) && (c->in_flight > 0 || now - c->submitted_ns < BUSY_NS))
            nbd_volume_of(c->export)->n_busy++;
    }
}

/*
 * The requests that a standby has forwarded keep their memory while they wait for the volume's
 * limit at the holder. So a connection gets only the load that the limit passes in a tenth of a
 * second.
 */
static uint32_t limited_share(const struct nbd_conn *c, uint32_t share)
{
    const struct limiter *t = nbd_volume_of(c->export)->limiter;
    if (!t || !c->export->stands_by)
        return share;

    if (t->limit.iops)
        share = (uint32_t)min_u64(share, t->limit.iops / 10);
    if (t->limit.kib_per_s)
        share = (uint32_t)min_u64(share, t->limit.kib_per_s / 10 / (UNIT_BYTES >> 10));
    return share;
}

/*
 * Returns true if the connection may submit a request, with this many eighths of its share and of
 * its request limit kept in reserve.
 */
static bool has_share(const struct nbd_conn *c, uint32_t eighths)
{
    if (c->in_flight == 0)
        return true;

    uint32_t most = c->server->in_flight_max;
    uint32_t n_busy = nbd_volume_of(c->export)->n_busy;
    uint32_t share = limited_share(c, n_busy > 1 ? SHARED_LOAD / n_busy : ALONE_LOAD);
    if (share < SHARE_MIN)
        share = SHARE_MIN;

    return c->in_flight < most - most / 8 * eighths && c->load < share - share / 8 * eighths;
}

void nbd_share_take(struct nbd_conn *c, const struct nbd_header *h)
{
    uint64_t now = io_iteration_now(c->server->reactor);

    c->in_flight++;
    c->load += load_of(h);
    c->submitted_ns = now;

    if (now - c->server->busy_counted_ns >= COUNT_EVERY_NS)
        count_busy(c->server, now);

    if (!has_share(c, 0))
        nbd_pause(c, NBD_PAUSE_IN_FLIGHT);
}

void nbd_share_give(struct nbd_conn *c, const struct nbd_header *h)
{
    assert(c->in_flight > 0 && c->load >= load_of(h));
    c->in_flight--;
    c->load -= load_of(h);
}

void nbd_share_resume(struct nbd_conn *c)
{
    /* Wait for some room, so that a full pipeline does not stop and start at every request. */
    if (has_share(c, 1))
        nbd_resume(c, NBD_PAUSE_IN_FLIGHT);
}
