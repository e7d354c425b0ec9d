/* SPDX-License-Identifier: Apache-2.0 */
/* Fair service between the connections of an export: one that keeps a thousand requests under way
 * does not make the others wait behind all of them.
 *
 * An export answers at some rate, whoever asks, so what a request waits for is what was handed over
 * before it. While one connection alone is busy it may hand over all that it likes. While several
 * are, each has an equal share of a total that keeps any volume busy; whoever has used up his own
 * is not read from, and the others find the way free.
 *
 * What always holds: a connection without a request under way may hand over one. So one that is
 * held back has an answer to come, which lets it go on. */
#include "nbdserver/nbd/conn_internal.h"

/* Of all connections of an export together, in units: a request is one, and one more for each 32
 * KiB of data (CACHE reads no more than a MiB at a time), or for each entry of the log that a TRIM
 * or WRITE_ZEROES takes besides the first. No more than 64 of those wait at a time
 * (nbdserver/volume/write.c). */
#define SHARED_LOAD 256u
#define ALONE_LOAD                                                                            \
    8192u /* of the only one: more than all that fits the memory, but for ranges, whose locks \
             others' volumes on the thread would wait for */
#define SHARE_MIN 4u
#define UNIT_BYTES (32u << 10)
#define RANGE_UNIT_BYTES ((uint64_t)ENTRY_MAX_RANGE_BLOCKS * BLOCK_SIZE)
#define RANGE_UNITS_MAX 63u
#define BUSY_NS (100 * NS_PER_MS) /* so long after its last request a connection still counts */
#define COUNT_EVERY_NS (10 * NS_PER_MS)

static uint32_t load_of(const struct nbd_header *h)
{
    uint64_t more = 0;
    if (h->type == NBD_CMD_READ || h->type == NBD_CMD_WRITE)
        more = h->length / UNIT_BYTES;
    else if (h->type == NBD_CMD_CACHE)
        more = (h->length < ENTRY_MAX_BYTES ? h->length : ENTRY_MAX_BYTES) / UNIT_BYTES;
    else if (h->type == NBD_CMD_TRIM || h->type == NBD_CMD_WRITE_ZEROES)
        more = h->length / RANGE_UNIT_BYTES < RANGE_UNITS_MAX ? h->length / RANGE_UNIT_BYTES
                                                              : RANGE_UNITS_MAX;
    return 1 + (uint32_t)more;
}

static void count_busy(struct nbd_server *s, uint64_t now)
{
    s->busy_counted_ns = now;
    for (uint32_t i = 0; i < s->exports.n; i++)
        nbd_volume_of(s->exports.export[i])->n_busy = 0;
    list_for_each(n, &s->connections) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        if (nbd_in_transmission(c) && (c->in_flight > 0 || now - c->submitted_ns < BUSY_NS))
            nbd_volume_of(c->export)->n_busy++;
    }
}

/* Without `room` units of its share, and as many eighths of its requests, a connection has to wait.
 */
static bool has_share(const struct nbd_conn *c, uint32_t eighths)
{
    uint32_t most = c->server->in_flight_max, n = nbd_volume_of(c->export)->n_busy,
             share = n > 1 ? SHARED_LOAD / n : ALONE_LOAD;
    if (share < SHARE_MIN)
        share = SHARE_MIN;
    return c->in_flight == 0 ||
           (c->in_flight < most - most / 8 * eighths && c->load < share - share / 8 * eighths);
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

void nbd_share_go_on(struct nbd_conn *c)
{
    /* With some room, so that a full pipeline is not stopped and started at every request. */
    if (has_share(c, 1))
        nbd_resume(c, NBD_PAUSE_IN_FLIGHT);
}
