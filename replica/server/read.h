/* SPDX-License-Identifier: Apache-2.0 */
/* Serves READ, CACHE and BLOCK_STATUS. */
#ifndef QBD_REPLICA_SERVER_READ_H
#define QBD_REPLICA_SERVER_READ_H

#include "replica/server/connection.h"

/* The reads of a group that the store does not have yet. */
struct read_list {
    struct list list;   /* They wait for their watermark. */
    struct list queued; /* They wait for their turn. */
    uint32_t n;         /* In both lists. */
};

void reads_init(struct replica *r);
void reads_stop(struct replica *r);
void reads_free(struct replica *r);
struct read_list *read_list_new(void);
/* The reads get no reply. */
void read_list_free(struct read_list *reads);
/* Handles the three requests. A failure is a status in the reply. */
void read_serve(struct caller *c, const struct msg *m);
/* Call it when the group's applied slot has risen. */
void reads_serve_waiting(struct replica_group *g);
/* Call it when the caller is no longer congested, or has left. */
void reads_serve_parked(struct caller *c);
/* Call it when the store may take more reads. */
void reads_continue(struct replica *r);
/* Returns the flags of enum background_activity that the reads cause in the store. */
unsigned reads_activity(const struct replica *r);
/* Answers the reads that wait with DATA_BEHIND. */
void reads_refuse_waiting(struct replica_group *g);
/*
 * Fills `segs` with slices of r->buf for the blocks that are not in the bitmap `skip`. Adjacent
 * blocks share a segment. It may replace r->buf with a smaller buffer. `segs` needs space for
 * ENTRY_MAX_BLOCKS / 2 + 1 segments. Returns their number, and their total size in *ret_bytes.
 */
unsigned read_payload_segments(const struct connection *s, struct store_read *r,
                               const uint64_t *skip, struct segment *segs, uint32_t *ret_bytes);

#endif
