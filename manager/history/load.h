/* SPDX-License-Identifier: Apache-2.0 */
/* The cluster's load during the last minutes, for the charts of the web page.
 *
 * The samples come from the polls that the collector makes anyway, and stay in memory. They cost no
 * message and no write. */
#ifndef QBD_MANAGER_HISTORY_LOAD_H
#define QBD_MANAGER_HISTORY_LOAD_H

#include "manager/inventory/inventory.h"

#define LOAD_INTERVAL_S 2u
#define LOAD_SAMPLES 300u

enum load_rate {
    LOAD_READS,
    LOAD_WRITES,
    LOAD_READ_BYTES,
    LOAD_WRITTEN_BYTES,
    LOAD_READ_US, /* The sum of the latencies. */
    LOAD_WRITE_US,
    LOAD_RESYNC_BYTES,
    LOAD_RATES
};

struct load_sample {
    uint64_t time_s;
    uint32_t n_readings;
    double sum[LOAD_RATES]; /* Of the readings, each per second. */
};

/* A zeroed struct has no samples. */
struct load_history {
    struct load_sample ring[LOAD_SAMPLES], open;
    uint64_t n; /* Counts the samples that were closed. */
    uint64_t closed_ns;
};

/* Reads the rates of the daemons that answer. Call it about once a second. */
void load_take(struct load_history *h, const struct inventory *inv, uint64_t now_ns,
               uint64_t wall_clock_s);
/* Returns an array of {time, read_iops, write_iops, read_bytes_per_second, write_bytes_per_second,
 * resync_bytes_per_second, read_latency_us, write_latency_us}, with the oldest first. A latency is
 * a mean, and is null without requests. */
json_t *load_describe(const struct load_history *h);

#endif
