/* SPDX-License-Identifier: Apache-2.0 */
/* Derives the default threads, shards and memory budgets from the host's cores, memory and disks
 * (docs/reference/tuning.md#defaults). A budget is a limit: memory is allocated only on demand. */
#ifndef QBD_BASE_DAEMON_SIZING_H
#define QBD_BASE_DAEMON_SIZING_H

#include <stdbool.h>
#include <stdint.h>

/* Each thread gets at least these budgets. One request of 32 MiB at any offset must fit. */
#define SIZING_REPLICA_MIN_BYTES (UINT64_C(256) << 20)
#define SIZING_PAYLOAD_MIN_BYTES (UINT64_C(34) << 20)

struct resources {
    uint64_t cores, memory_bytes;
};

struct sizing_host {
    struct resources shared; /* For all daemons of the host together. */
    struct resources own;    /* For this process alone. They are never above `shared`. */
    unsigned n_disks;
};

/* Examines the host. `state_dir` is the directory of any daemon, and the replicas beside it count
 * as disks. With NULL, there are none. A limit that cannot be read does not apply. It blocks. */
struct sizing_host sizing_examine(const char *state_dir);
/* Lowers the resources to the limits of this process's cgroups, of version 1 or 2. `prefix`
 * precedes the paths in /proc and /sys, and is "" except in tests. */
void sizing_apply_cgroups(struct sizing_host *h, const char *prefix);
void sizing_log(const struct sizing_host *h);

/* The budgets are for the whole daemon. memory_bytes includes the other two. */
struct replica_size {
    unsigned threads;
    uint64_t memory_bytes, overlay_bytes, map_cache_bytes;
};

/* The budgets are for each thread. memory_bytes includes the other two. */
struct frontend_size {
    unsigned threads, io_threads;
    uint64_t memory_bytes, payload_bytes, retain_bytes;
};

/* These take the administrator's choices for the whole daemon, in which 0 selects the default. */
struct replica_size sizing_replica(const struct sizing_host *h, unsigned n_shards,
                                   struct replica_size chosen);
struct frontend_size sizing_frontend(const struct sizing_host *h, unsigned threads,
                                     uint64_t payload_bytes);
uint64_t sizing_manager_bytes(const struct sizing_host *h);
/* Returns the number of shards for a new solid-state disk, which h->n_disks includes. */
unsigned sizing_shards(const struct sizing_host *h, uint64_t free_bytes);
/* Returns the memory that a host needs so that the smallest budgets take only half of it. */
uint64_t sizing_host_min_bytes(unsigned n_disks);

#endif
