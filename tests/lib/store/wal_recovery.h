/* SPDX-License-Identifier: Apache-2.0 */
/* Helpers for the tests of the WAL's recovery. Most of them make two images of a disk, before and
 * after some batches were written, and recover from every mixture. */
#ifndef QBD_TESTS_LIB_STORE_WAL_RECOVERY_H
#define QBD_TESTS_LIB_STORE_WAL_RECOVERY_H

#include "tests/lib/store/wal_harness.h"

#define KIB 1024u
#define SECTOR 512u
#define RING (512u * KIB)
#ifdef __SANITIZE_ADDRESS__
#define THOROUGH 1u /* every process of the simulation costs ten times as much */
#else
#define THOROUGH 16u
#endif

static inline void *must(void *p)
{
    assert_non_null(p);
    return p;
}

uint8_t *image_copy(const uint8_t *image);
struct model *model_of(const struct rec *r, uint32_t n);
/* Appends, crashes and recovers twice, and checks each recovery. */
void append_and_recover(struct wal_test *f);

/* ---- torn tails ---- */

enum shape {
    ONE_BLOCK,
    SMALL_RECORDS,
    LARGE,
    CUT_AND_APPEND,
    THREE_DESC_PAGES,
    BEFORE_THE_END,
    WITH_PAD,
    START_ONLY,
    SHAPES
};

/* Writes a log of a few batches. The shape decides where it ends. */
void begin(struct wal_test *t, uint64_t seed, enum shape shape);

/* ---- several in flight ---- */

struct flight {
    struct wal_test t;
    uint8_t *before, *after;
    uint32_t n_before;
    uint32_t n_at[WAL_IN_FLIGHT_MAX]; /* records through each batch */
    struct t_batch b[WAL_IN_FLIGHT_MAX];
};

/* Writes four batches that are in flight together, so none confirms another as durable. */
void flight_write(struct flight *x, uint64_t seed);
void flight_free(struct flight *x);
/* Copies the bytes [lsn, lsn + bytes) of the log from one image to another. */
void copy_range(uint8_t *to, const uint8_t *from, uint64_t lsn, uint64_t bytes);

/* ---- rot ---- */

struct rotten {
    struct wal_test t;
    uint8_t *image;
    struct model *model; /* The result of all records from the tail on. */
    struct t_batch b[64];
    uint32_t n; /* The last batch is a START, which confirms all others as durable. */
};

/* Batches of all kinds, all durable, then a restart. */
void make_rotten(struct rotten *x, uint64_t seed);
void rotten_free(struct rotten *x);
/* Flips one bit of the batch's byte `at`. */
void flip(struct wal_test *f, const struct t_batch *b, uint64_t at);
/* Recovers twice from a damaged log. Only values may be lost, and both recoveries must lose the
 * same number, which is returned. */
uint32_t count_lost_values(struct rotten *x, struct wal_test *f, uint32_t rotten_batches);

#endif
