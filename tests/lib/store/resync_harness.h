/* SPDX-License-Identifier: Apache-2.0 */
/* The source and the target of a resync, each a store on its own simulated disks. The test acts as
 * the network between them, and decides when each request and each reply arrives.
 *
 * The source gets every entry of one group, and the target misses some. Each block that the target
 * returns must equal the model of store_harness.h at its applied slot (Invariant U). The functions
 * do nothing after the target has crashed. */
#ifndef QBD_TESTS_LIB_STORE_RESYNC_HARNESS_H
#define QBD_TESTS_LIB_STORE_RESYNC_HARNESS_H

#include "tests/lib/store/store_harness.h"

#define R REGION_BLOCKS
#define SIZE (2 * R + 3000u) /* The group's size in blocks. */
#define FETCHES 4u

/* The resync of one chunk. */
struct fetch {
    struct resync_test *x;
    struct store_resync c;
    uint64_t since;
    enum { FETCH_IDLE, FETCH_ASKED, FETCH_ANSWERED, FETCH_INSTALLING } state;
};

struct resync_test {
    struct store_test source, target;
    struct arena *arena;         /* For the replies, which outlive a crash. */
    struct fetch fetch[FETCHES]; /* For the test. x_resync() has its own. */
    struct fetch own_fetch;

    /* A test may change these fields. */
    uint32_t most;  /* The data blocks of one round. */
    bool anew;      /* For the next beginning of a resync. */
    bool damaged;   /* The target may report damage. */
    uint32_t asked; /* One bit for each region whose deltas x_resync() does not ask for. */
    struct listed_region listing[8];
    uint32_t n_listed;

    bool keep_log, marked, drained, started, complete, answered;
    uint64_t cursor; /* The block at which x_resync() continues. */
    struct store_stale stale;
    struct store_chunks chunks;
    uint64_t cancelled_rounds, freeing_rounds, sent_blocks;
};

/* The source has 64 MiB, and the target has 32 MiB. */
void x_begin(struct resync_test *x, uint64_t seed);
void x_begin_clone(struct resync_test *x, uint64_t seed); /* The group has LABEL_CLONE. */
void x_free(struct resync_test *x);
void x_crash(struct resync_test *x, enum sim_crash how);
/* Crashes the target if it is running, starts it, and calls x_check(). */
void x_restart(struct resync_test *x, enum sim_crash how);

/* ---- Entries ---- */

/* Appends and applies an entry at the source. */
void x_source(struct resync_test *x, enum entry_kind kind, uint64_t block, uint32_t nblocks);
/* Appends at the target the entries that it lacks, without a commit. */
void x_feed(struct resync_test *x);
/* Calls x_source() and x_feed(), and commits at the target. */
void x_both(struct resync_test *x, enum entry_kind kind, uint64_t block, uint32_t nblocks);
/* Slots 1 to 6, which both stores write back. They write the chunks 0, 1, 2, 4 and 5 of region 0,
 * chunk 0 of region 1 and chunk 2 of region 2. */
void x_common_past(struct resync_test *x);
/* Slots 7 to 12, which the target misses. They change the chunks 0, 1, 2, 4 and 11 of region 0, and
 * the chunks 2 and 11 of region 2. */
void x_missed(struct resync_test *x);

/* ---- The beginning of a resync ---- */

void x_needs_resync(struct resync_test *x);
void x_drain(struct resync_test *x);
void x_list(struct resync_test *x);
/* Drains the target, and moves it to the source's position with x->listing. It does not wait. */
void x_start_begin(struct resync_test *x, bool keep_log);
void x_start_wait(struct resync_test *x);
/* Calls the five functions above. */
void x_start(struct resync_test *x, bool keep_log);
/* Calls x_begin(), x_common_past(), x_missed() and x_start(). */
void x_begin_started(struct resync_test *x, uint64_t seed);

/* ---- Deltas and blocks ---- */

/* Returns the deltas of a region of either store. */
struct store_deltas x_get_deltas(struct store_test *t, uint32_t region);
/* Passes deltas to the target, and returns the number of chunks that they have settled. */
uint32_t x_take_deltas(struct resync_test *x, uint32_t region, const struct store_deltas *d);
uint32_t x_deltas(struct resync_test *x, uint32_t region);
/* Finds the next stale chunk at or after the block, for x->stale. Returns the error. */
int x_stale(struct resync_test *x, uint64_t block);

/* Begins the first round for the stale chunk at `block`, or a further round. Both return false if
 * the store has no room. */
bool x_ask(struct fetch *f, uint64_t block);
bool x_ask_again(struct fetch *f);
/* Takes the reply from the source's current state. */
void x_answer(struct fetch *f);
void x_install(struct fetch *f);
void x_wait(struct fetch *f);
void x_abandon(struct fetch *f);
/* Calls x_ask(), which must succeed, x_answer(), x_install() and x_wait(). */
void x_round(struct fetch *f, uint64_t block);
static inline uint32_t x_wanted(const struct fetch *f)
{
    return bits_count(f->c.want, CHUNK_BLOCKS);
}

/* Works on up to n chunks, as a replica would. It ends earlier when no chunk is stale. */
void x_resync(struct resync_test *x, unsigned n);
void x_complete(struct resync_test *x);
/* Brings the resync to its end from any state. */
void x_finish(struct resync_test *x);

/* ---- Checks ---- */

struct store_resync_state x_state(struct resync_test *x);
/* Checks Invariant U, and that the target has not reported stale blocks as damaged. */
void x_check(struct resync_test *x);
/* Checks that the target returns every block. */
void x_check_complete(struct resync_test *x);
/* Returns the number of blocks in the range that the target refuses to return. */
uint32_t x_bad(struct resync_test *x, uint64_t block, uint32_t n);
/* Checks that a completed resync survives restarts and passes the audit, and calls x_free(). */
void x_end(struct resync_test *x);

#endif
