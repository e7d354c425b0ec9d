/* SPDX-License-Identifier: Apache-2.0 */
/* See sharing.h. */
#include "replica/shard/sharing.h"

#include "replica/shard/shard.h"

#define ALONE_AFTER_NS NS_PER_S
#define NEIGHBOR_GONE_NS (5 * NS_PER_S)
#define LIMIT_MIN_BYTES (512u << 10)
#define LIMIT_MAX_BYTES (8u << 20)
#define LIMIT_NS_PER_BYTE 2u

void sharing_note(struct replica *r, uint64_t flow)
{
    struct sharing *s = &r->sharing;
    if (flow == FAIR_URGENT)
        return;

    /* A request of another flow than the previous one shows that the shard is shared. */
    if (flow != s->last_flow && s->last_ns != 0)
        s->shared_until_ns = s->last_ns + ALONE_AFTER_NS;
    s->last_flow = flow;
    s->last_ns = io_iteration_now(r->reactor);
}

bool sharing_is_shared(const struct replica *r, const struct fair_queue *q)
{
    return io_iteration_now(r->reactor) < r->sharing.shared_until_ns || fair_count_flows(q) > 1;
}

bool sharing_has_neighbor(const struct replica *r, uint64_t flow)
{
    const struct sharing *s = &r->sharing;
    uint64_t other_ns =
        flow == s->last_flow ? minus_u64(s->shared_until_ns, ALONE_AFTER_NS) : s->last_ns;
    return other_ns != 0 && io_iteration_now(r->reactor) < other_ns + NEIGHBOR_GONE_NS;
}

/* A disk with a long latency needs more work in flight to stay busy. The time of a flush is the
 * measure, because it leaves out the load. Many busy volumes need larger batches too. */
uint64_t sharing_limit_bytes(const struct replica *r, const struct fair_queue *q)
{
    uint64_t for_disk = store_flush_ns(r->store) / LIMIT_NS_PER_BYTE;
    uint64_t for_volumes = (uint64_t)fair_count_flows(q) * FAIR_SMALL_BYTES;
    return min_u64(max_u64(max_u64(for_disk, for_volumes), LIMIT_MIN_BYTES), LIMIT_MAX_BYTES);
}
