/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Decides whether reads *spread* to remote replicas when they would wait at a local one.
 *
 * If the local disk is the bottleneck, spreading adds the rates of other disks. If a CPU is, it
 * lowers the rate, because a remote read costs more. The latencies look the same in both cases. So
 * the rate is measured in *periods*, and an occasional *trial* period uses the other choice.
 */
#ifndef QBD_NBDSERVER_VOLUME_READ_SPREAD_H
#define QBD_NBDSERVER_VOLUME_READ_SPREAD_H

#include "base/util/types.h"

struct spread_period {
    uint64_t n_reads, cost_bytes, latency_sum_ns;
    uint64_t busy_ns; /* The time in which any of its reads was in flight. */
};

/* All groups of a volume share it, because they share the bottleneck. It starts zeroed. */
struct spread {
    bool is_on; /* The choice for the present period. The other fields are private. */
    bool is_trial;
    uint32_t n_periods;   /* Since the last trial. */
    uint32_t n_confirmed; /* The consecutive trials that have changed nothing. */
    uint64_t answered_ns;
    struct spread_period period;
    struct spread_period reference; /* The period before a trial, and afterwards the better one. */
};

/* Counts a successful read of so many bytes. */
void spread_note_read(struct spread *s, uint32_t bytes, uint64_t began_ns, uint64_t now);

#endif
