/* SPDX-License-Identifier: Apache-2.0 */
/* The store's part of the scrub (docs/internals/resync.md#9-scrub). It reads the pages of the map,
 * the data, the meta pages and the superblock in small steps, and reports the damage. It rewrites
 * damaged pages that are still in memory. store.h describes the functions.
 *
 * Invariants:
 *  - The caller sets the pace.
 *  - A place is not written while it is being read.
 *  - This module changes no contents. */
#ifndef QBD_REPLICA_STORE_REPAIR_SCRUB_H
#define QBD_REPLICA_STORE_REPAIR_SCRUB_H

#include "replica/store/write/checkpoint.h"

/* The scrub of meta. It has one step at a time. */
struct meta_scrub {
    /* Set by the owner. The other fields start at zero. */
    struct checkpoint *checkpoint;
    struct superblock_writer *superblock_writer;
    bool is_first_shard;

    struct store_scrub_meta *request;
    struct superblock_writer_request superblock_check;
    struct meta_stored page;
    uint64_t read_phase;
    struct iovec iov;
    struct io_op op;
};

void scrub_meta_next(struct meta_scrub *s, struct store_scrub_meta *m);
void scrub_meta_free(struct meta_scrub *s);

void scrub_next(struct blocks *b, struct store_scrub *c);
uint32_t scrub_next_region(const struct blocks *b, const struct group *g, uint64_t from);

/* The checksums that replicas compare, in digest.c. */
void scrub_digest(struct blocks *b, struct store_digest *d);
void scrub_crcs(struct blocks *b, struct store_crcs *c);
uint64_t scrub_next_view(const struct blocks *b, const struct group *g, uint32_t region,
                         uint64_t after);

#endif
