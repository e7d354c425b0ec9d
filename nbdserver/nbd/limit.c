/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Applies a volume's limits on IOPS and bandwidth to its connections
 * (docs/internals/throttling.md).
 *
 * Invariant: a request that waits for the limit is only a header. It has no memory, its payload is
 * not read, and its connection is paused.
 */
#include "nbdserver/nbd/conn_internal.h"

/* TRIM and WRITE_ZEROES count as one request for each range of this size, which has 16 entries. */
#define RANGE_BYTES (UINT64_C(1) << 30)

static struct limiter *limiter_of(const struct nbd_conn *c)
{
    return nbd_volume_of(c->export)->limiter;
}

static struct limiter_cost cost_of(const struct nbd_header *h)
{
    switch (h->type) {
    case NBD_CMD_READ:
    case NBD_CMD_WRITE:
    case NBD_CMD_CACHE:
        return (struct limiter_cost){1, (uint32_t)min_u64(h->length, NBD_PAYLOAD_MAX)};
    case NBD_CMD_TRIM:
    case NBD_CMD_WRITE_ZEROES:
        return (struct limiter_cost){(uint32_t)((h->length - 1) / RANGE_BYTES + 1), 0};
    case NBD_CMD_FLUSH:
        return (struct limiter_cost){0};
    default:
        return (struct limiter_cost){1, 0};
    }
}

/* Admits the request that has waited for the volume's limit. */
static void on_turn(struct limiter_waiter *w)
{
    struct nbd_conn *c = container_of(w, struct nbd_conn, limit_waiter);
    c->header_ns = io_iteration_now(c->server->reactor); /* The wait so far was no stall. */
    if (limiter_has_limit(limiter_of(c)))
        limiter_charge(limiter_of(c), cost_of(&c->header));

    if (!nbd_admit(c))
        nbd_wait_for_memory(c);
    nbd_resume(c, NBD_PAUSE_LIMIT);
}

bool nbd_limit_admits(struct nbd_conn *c)
{
    struct limiter *limiter = limiter_of(c);
    struct nbd_header *h = &c->header;

    /* A FLUSH has nothing to do, and a standby uses it to check that the holder is alive. */
    if (!limiter_has_limit(limiter) || h->type == NBD_CMD_FLUSH)
        return true;

    /* CACHE is only a hint, and a long range would use up the allowance of minutes. */
    if (h->type == NBD_CMD_CACHE)
        h->length = min_u64(h->length, ENTRY_MAX_BYTES);

    if (limiter_allows(limiter, &c->limit_waiter)) {
        limiter_charge(limiter, cost_of(h));
        return true;
    }

    nbd_pause(c, NBD_PAUSE_LIMIT);
    limiter_wait(limiter, &c->limit_waiter, on_turn);
    return false;
}
