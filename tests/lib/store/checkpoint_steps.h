/* SPDX-License-Identifier: Apache-2.0 */
/* The steps that the tests of checkpoints and recovery share. */
#ifndef QBD_TESTS_LIB_STORE_CHECKPOINT_STEPS_H
#define QBD_TESTS_LIB_STORE_CHECKPOINT_STEPS_H

#include "tests/lib/store/store_harness.h"

#include <errno.h>

static inline void begin_with_wal(struct store_test *t, uint64_t seed, uint64_t wal_bytes)
{
    t_init(t, seed);
    if (wal_bytes) {
        t->wal_bytes = wal_bytes;
        t_set_extents(t, 3, wal_bytes); /* Uncommitted entries reserve space. */
    }
    t_set_up(t, 3000);
    t_create(t, 600);
    t_settle(t);
}

static inline void begin(struct store_test *t, uint64_t seed)
{
    begin_with_wal(t, seed, 0);
}

/* Checks that the store works after a recovery, and that its disks pass the audit. Frees `t`. */
static inline void continue_and_end(struct store_test *t)
{
    for (unsigned g = 0; g < t->n_groups; g++) {
        t_append(t, g, ENTRY_WRITE, 5, 60);
        t_append(t, g, ENTRY_TRIM, 16, 32);
    }
    t_commit_all(t);
    t_end(t);
}

/* Group 1 moves the WAL's head forward, while the entries of group 0 stay uncommitted. At least
 * half of the data goes to the WAL. */
static inline void advance_wal(struct store_test *t, unsigned entries)
{
    bool always = t->write_twice;
    for (unsigned i = 0; i < entries; i++) {
        t->write_twice = always || i % 2;
        t_persist(t, 1, ENTRY_WRITE, (i * 37) % 536, 64);
        t_commit(t, 1, t->group[1].last);
    }
    t->write_twice = always;
}

/* Three checkpoints that place, overwrite, free and reuse blocks, together with uncommitted
 * entries, promises, a cut and a membership. */
static inline void history(struct store_test *t)
{
    t_promise(t, 0, 3);
    t_append(t, 0, ENTRY_WRITE, 0, 40);
    t_append(t, 1, ENTRY_WRITE, 500, 30);
    t_apply(t, 0, ENTRY_WRITE, 1000, 64);
    t_append(t, 0, ENTRY_WRITE, 3, 3); /* It stays uncommitted. */
    t_persist(t, 1, ENTRY_MEMBER, 0, 0);
    t_checkpoint(t);
    t_append(t, 0, ENTRY_TRIM, 1000, 40);
    t_append(t, 0, ENTRY_ZERO, 20, 10);
    t_append(t, 0, ENTRY_WRITE, 10, 3);
    t_append(t, 0, ENTRY_WRITE, 1490, 60); /* It needs another leaf. */
    t_append(t, 1, ENTRY_TRIM, 0, 600);
    t_apply(t, 1, ENTRY_WRITE, 515, 1);
    t_append(t, 0, ENTRY_WRITE, 11, 60);
    t_promise(t, 1, 5);
    t_settle(t);
    if (!t->crashed)
        t_cut(t, 0, t->group[0].last);
    t_persist(t, 0, ENTRY_SESSION, 0, 0);
    t_checkpoint(t);
    t_append(t, 0, ENTRY_WRITE, 1000, 16); /* It may get freed blocks. */
    t_append(t, 1, ENTRY_WRITE, 100, 16);
    t_save(t);
}

enum stage { STAGE_FLUSH, STAGE_META, STAGE_HEADER };

static inline bool is_at_stage(const struct store *s, enum stage stage)
{
    if (stage == STAGE_FLUSH)
        return s->checkpoint.state == CHECKPOINT_FLUSH;
    return s->meta.state == (stage == STAGE_META ? META_FLUSH : META_HEADER);
}

static inline void to_stage(struct store_test *t, enum stage stage)
{
    store_checkpoint(t->store);
    T_UNTIL(t, is_at_stage(t->store, stage));
}

#endif
