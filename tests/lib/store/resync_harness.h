/* SPDX-License-Identifier: Apache-2.0 */
/* A target that fell behind and a donor, each a store on its own simulated disks; the test is the
 * network between them and decides what is asked and answered when.
 *
 * The donor is given every entry of one group; the target misses some. What each of them holds is
 * known from the model of store_harness.h, at every slot: what the target shows must be that, or be
 * said to be unknown (Invariant U). */
#ifndef QBD_TESTS_LIB_STORE_RESYNC_HARNESS_H
#define QBD_TESTS_LIB_STORE_RESYNC_HARNESS_H

#include "tests/lib/store/store_harness.h"

#define RESYNC_FLIGHTS 6u
#define R REGION_BLOCKS
#define SIZE (2 * R + 3000u) /* of the volume in most tests */

struct resync_flight {
    struct resync_test *x;
    struct store_resync c;
    bool begun, handed_over, done;
};

struct resync_test {
    struct store_test d, t; /* donor, target */
    uint64_t size_blocks;
    uint32_t asked;  /* regions whose verdicts were asked since the jump: bits */
    bool keep, anew; /* at the jump under way */
    bool damaged;    /* the test damaged the target: it may say so */
    bool drained, resync_started, marked, complete;
    int complete_err, resync_start_check;
    struct store_region listing[64];
    uint32_t n_listed;
    uint64_t at;                                     /* where the copier looks next */
    struct resync_flight flight[RESYNC_FLIGHTS + 1]; /* the last one is x_resync's */
    uint64_t installed, accepted, cancelled, too_old, left;
};

void x_begin(struct resync_test *x, uint64_t seed, uint64_t size_blocks);
void x_free(struct resync_test *x);
/* The donor appends, commits and applies; x_feed gives the target what it has not yet, x_both
 * commits there, too. */
void x_source(struct resync_test *x, enum entry_kind kind, uint64_t block, uint32_t nblocks);
void x_feed(struct resync_test *x);
void x_both(struct resync_test *x, enum entry_kind kind, uint64_t block, uint32_t nblocks);

void x_needs_resync(struct resync_test *x);
void x_drain(struct resync_test *x);
/* Listing, drain, jump, until it is durable (or the target crashed). */
void x_resync_start(struct resync_test *x, bool keep);
/* The same in parts. */
void x_list(struct resync_test *x);
void x_resync_start_begin(struct resync_test *x, bool keep);
void x_resync_start_wait(struct resync_test *x);

/* A request for [block, block + n): false when the store has no room for it. Then the donor's image
 * as of now, then that it is handed over. */
bool x_request(struct resync_test *x, unsigned flight, uint64_t block, uint32_t n);
void x_blocks(struct resync_test *x, unsigned flight);
void x_install(struct resync_test *x, unsigned flight);
void x_wait(struct resync_test *x, unsigned flight);
/* The next unknown chunk at or after block; its err. */
int x_stale(struct resync_test *x, uint64_t block, struct store_stale *ret);
/* The donor's verdicts for a region handed over: accepted chunks. */
uint64_t x_delta(struct resync_test *x, uint32_t region);
void x_chunks_of(struct store_test *t, uint32_t region, uint64_t since, struct store_chunks *ret);
void x_chunks(struct resync_test *x, uint32_t region, uint64_t since, struct store_chunks *ret);
/* The copier: n chunks, or all there are. */
void x_resync(struct resync_test *x, unsigned n);
void x_complete(struct resync_test *x);
struct store_resync_state x_state(struct resync_test *x);

/* Invariant U, and that nobody took unknown blocks for damage. */
void x_check(struct resync_test *x);
/* Nothing is unknown. */
void x_check_complete(struct resync_test *x);
/* How many blocks of the range the target says are bad. */
uint32_t x_bad(struct resync_test *x, uint64_t block, uint32_t n);

void x_crash(struct resync_test *x, enum sim_crash how);
void x_restart(struct resync_test *x); /* and checks */
/* What both know, on disk: 6 slots; what the target then misses: 6 more. */
void x_common_past(struct resync_test *x);
void x_missed(struct resync_test *x);
/* x_begin, the past, what was missed, and the jump: the target may copy. */
void x_begin_resync_started(struct resync_test *x, uint64_t seed, uint64_t size_blocks);
/* To the end of the copy, from wherever a crash left it. Then: all is there after restarts, the old
 * NEEDS_RESYNC record in the WAL notwithstanding. */
void x_finish(struct resync_test *x);
void x_afterwards(struct resync_test *x);
void x_rot_data(struct resync_test *x, uint64_t block); /* of the target */

#endif
