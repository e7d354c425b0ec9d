/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Tracks the write time of a batch in the local WAL, both now and when the WAL is nearly idle (the
 * quiet value). Resyncs and scrubs slow down when it rises, here or at their sources.
 *
 * The quiet value is the lowest value seen. It rises by 1/64 each second, so that a disk that has
 * become permanently slower is not mistaken for a busy disk.
 *
 * Without client requests, there is no client to disturb. The few batches that a resync's own
 * checkpoints write are slow because they compete with its data, and that is no reason to throttle
 * the resync.
 */
#include "replica/shard/latency.h"

#include "replica/shard/shard.h"

uint64_t latency_now(struct replica *r)
{
    struct latency *l = &r->latency;
    uint64_t now = io_now(r->reactor);
    struct store_stats st;
    store_get_stats(r->store, &st);
    if (st.wal.batches != l->batches) {
        l->batches = st.wal.batches;
        l->ns = st.wal.write_ns_ewma;
    }
    uint64_t seconds = (now - l->risen_ns) / NS_PER_S;
    if (seconds > 0) {
        l->quiet_ns += l->quiet_ns / 64 * (seconds < 64 ? seconds : 64);
        l->risen_ns = now;
    }
    if (l->quiet_ns == 0 || l->ns < l->quiet_ns)
        l->quiet_ns = l->ns;
    assert(l->quiet_ns <= l->ns);
    return store_has_clients(r->store) ? l->ns + l->queue_ns : l->quiet_ns;
}

uint64_t latency_of_clients(struct replica *r)
{
    uint64_t ns = latency_now(r);
    if (!store_has_clients(r->store))
        return 0;
    return ns > 0 ? ns : 1;
}
