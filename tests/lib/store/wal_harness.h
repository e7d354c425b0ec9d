/* SPDX-License-Identifier: Apache-2.0 */
/* A WAL on a simulated disk, with a list of the appended records, for the WAL's tests.
 *
 * A record's token is its number in the list, counted from 1. A recovery must replay exactly the
 * list's records from the tail on, at least up to the last record that was reported as durable.
 * Records that it does not replay are removed from the list, so that the test fails if a later
 * recovery brings them back. */
#ifndef QBD_TESTS_LIB_STORE_WAL_HARNESS_H
#define QBD_TESTS_LIB_STORE_WAL_HARNESS_H

#include <stdio.h>
#include <stdlib.h>

#include "replica/store/wal/wal_internal.h"
#include "tests/lib/test.h"
#include "tests/sim/world/simio.h"

enum { REC_LOST = 100 }; /* besides enum wal_record_type */

struct rec {
    unsigned type;
    uint64_t group, slot;
    uint64_t e;  /* an entry's counter; a promise's counter */
    uint64_t id; /* an entry's content, or cut of a LOST; a promise's lease; a group's size */
    uint32_t blocks;
    uint8_t kind;
    bool refill;
    struct wal_place place; /* not compared when desc_lsn is 0 */
    uint64_t batch_lsn;     /* of a replayed record: wal_replay_lsn() */
};

#define T_GROUPS (GROUPS_MAX + 1)
#define T_SLOTS 4096u
#define MODEL_GROUPS 8u
#define T_CUTS 256u

struct wal_test {
    uint64_t wal_bytes;
    uint8_t salt[16];
    struct sim_world *world;
    struct sim_disk *disk;
    struct sim_reactor *sim;
    struct reactor *r;
    struct wal *wal;

    struct rec *rec; /* [0, n): what the log should hold; [first, n): from the tail on */
    uint32_t n, cap, first;
    uint64_t durable; /* records reported durable: a count */
    uint32_t placed;  /* entries before this record have their place */
    struct root checkpoint;
    struct {
        struct wal_position at;
        uint32_t n; /* records below it */
    } cut[T_CUTS];
    uint32_t n_cuts;
    uint64_t next_id;
    uint64_t last[T_GROUPS], e[T_GROUPS],
        committed[T_GROUPS]; /* the logs' ends, for making sensible appends */

    struct rec *got;
    uint32_t n_got, cap_got;
    bool done;
    int err;
    char why[256];
    unsigned errors;        /* on_error calls */
    const uint8_t *payload; /* for the next entry, instead of the pattern of its id */
};

void t_init(struct wal_test *t, uint64_t seed, uint64_t wal_bytes);
void t_free(struct wal_test *t);
/* Starts a process, recovers into `got`, and returns the recovery's error. */
int t_start(struct wal_test *t);
/* The same, crashing the process at its nth disk operation of the recovery (0: never). -ECANCELED
 * when it crashed. */
int t_start_crashing(struct wal_test *t, uint64_t nth, enum sim_crash how);
/* Compares `got` with the list, and then ends the list where the replay ended. */
void t_check(struct wal_test *t);
void t_start_ok(struct wal_test *t); /* t_start, t_check */
void t_crash(struct wal_test *t, enum sim_crash how);
/* Creates an empty WAL, and starts it. */
void t_begin(struct wal_test *t, uint64_t seed, uint64_t wal_bytes);
/* t_crash() and t_start_ok() */
void t_restart(struct wal_test *t, enum sim_crash how);
struct wal_stats t_stats(const struct wal_test *t);
/* Appends the next WRITE of group 1, and waits until it is durable. */
void t_persist(struct wal_test *t, uint32_t blocks);
void t_settle(struct wal_test *t);    /* until all that was appended is durable */
void t_iteration(struct wal_test *t); /* leaves no time for completions */

void t_entry_kind(struct wal_test *t, uint64_t group, enum entry_kind kind, uint32_t blocks,
                  bool refill, uint64_t slot, uint64_t e);
void t_entry(struct wal_test *t, uint64_t group, uint32_t blocks); /* the next WRITE of a group */
void t_refill(struct wal_test *t,
              uint32_t rec); /* appends a copy of record number rec as a refill */
void t_promise(struct wal_test *t, uint64_t group, uint64_t counter, uint64_t lease);
void t_cut(struct wal_test *t, uint64_t group, uint64_t slot);
void t_slot(struct wal_test *t, enum wal_record_type type, uint64_t group, uint64_t slot);
void t_group(struct wal_test *t, uint64_t group, uint64_t size);
void t_drop(struct wal_test *t, uint64_t group);
void t_random(struct wal_test *t, uint32_t max_blocks); /* a sensible random record */
/* Stores the position after the last record in `cut`, and returns its index. */
uint32_t t_cut_position(struct wal_test *t);
void t_trim(struct wal_test *t, uint32_t cut);

/* Reads record i's entry again and compares. */
void t_read(struct wal_test *t, uint32_t i);
struct entry *t_make_entry(struct wal_test *t, const struct rec *r);

/* ---- images ---- */

uint8_t *t_image(struct wal_test *t); /* malloc'ed copy of the disk */
void t_put_image(struct wal_test *t, const uint8_t *image);
/* A second process world with this image and t's list and checkpoint header (deep copies). */
void t_fork(struct wal_test *to, const struct wal_test *t, const uint8_t *image);

struct t_batch {
    uint64_t lsn, seq, bytes;
    uint32_t desc_pages, flags, n_records;
    uint64_t incarnation;
};
/* The batches of an image from lsn on, as the chain has them. */
uint32_t t_batches(const struct wal_test *t, const uint8_t *image, uint64_t lsn,
                   struct t_batch *ret, uint32_t max);

/* ---- a model of the state that records produce ---- */

struct model_slot {
    uint64_t e, id;
    bool lost;
};
struct model_group {

    uint64_t last;
    struct model_slot slot[T_SLOTS];
    uint64_t promised, lease, commit, needs_resync, size;
    bool created;
};
struct model {
    struct model_group g[MODEL_GROUPS];
};
struct model *model_new(void);
void model_apply(struct model *m, const struct rec *r);
/* Asserts that the models are equal, except for slots that b has lost. Returns their number. */
uint32_t model_check(const struct model *a, const struct model *b);

#endif
