/* SPDX-License-Identifier: Apache-2.0 */
/* Large writes go to disk once, if that is cheaper (docs/internals/large-writes.md). The blocks of
 * a WRITE are written to free slabs, and its WAL batch holds only a reference to them.
 *
 * Invariants:
 *  - The batch counts as durable only when the slabs are. If they cannot be written, the value goes
 *    to the WAL, and no later record is reported as durable before it.
 *  - A slab stays loose until the end of the write-back of the generation in which its entry was
 *    applied or cut. It is never released while it is being written.
 *  - No write overlaps a read of a value, because the read pins its slabs. */
#ifndef QBD_REPLICA_STORE_LOG_LARGE_H
#define QBD_REPLICA_STORE_LOG_LARGE_H

#include "replica/store/disk/probe.h"
#include "replica/store/space/extents.h"
#include "replica/store/wal/wal.h"

struct large_write;
struct large_batch;

/* The slabs of one entry. Its slot in the log owns this struct. */
struct large_value {
    uint32_t n;
    uint32_t slab[REF_SLABS_MAX];
    bool applied;              /* The slabs belong to a generation of the overlay, or to the map. */
    struct large_write *write; /* NULL once the slabs are durable. */
};

struct loose_slab {
    uint32_t slab;
    bool broken; /* A write to it has failed. */
};

struct loose_list {
    struct loose_slab *slab;
    uint32_t n, cap;
};

struct large {
    struct store_env *env;
    struct wal *wal;
    uint64_t wal_bytes;
    struct extents *extents;
    struct allocator *allocator;
    struct prober *prober;
    /* The entry's slabs could not be written, and its value is in the WAL now. The callee must drop
     * the entry's struct large_value with large_forget(). */
    void (*on_rewritten)(void *user, const struct entry *e);
    void *user;

    struct list writes, batches, reads;
    struct large_batch *open; /* The slabs of the WAL's open batch, or NULL. */
    unsigned n_flushing;      /* The flushes of extents in flight. */
    uint64_t load_bytes;      /* The recent peak of large_is_cheaper()'s argument. */
    uint64_t load_lsn;        /* The batch of its last call. */
    bool wal_was_cheaper;     /* The result of that call. */
    /* The slabs that the overlay's generations release when they have been written back. */
    struct loose_list active, frozen;
    uint64_t taken_blocks, written_bytes; /* Totals since the start. */

    /* After a failed write, tokens from `from` on are not reported as durable until `until` is. */
    struct {
        uint64_t from, until; /* `from` is 0 if nothing has failed. */
        uint64_t bytes;       /* What the values have taken from the reserve of the WAL. */
        unsigned n_failed;    /* The failed writes whose values are not in the WAL yet. */
        bool confirming;
    } barrier;
};

void large_init(struct large *l, struct store_env *env, struct wal *wal, uint64_t wal_bytes,
                struct extents *extents, struct prober *prober,
                void (*on_rewritten)(void *user, const struct entry *e), void *user);
void large_free(struct large *l);

/* Returns true if slabs cost less than the WAL. Call it once for each large write, with the bytes
 * of all large writes that are not durable yet, including this one. */
bool large_is_cheaper(struct large *l, uint64_t waiting_bytes);
/* Takes slabs for a WRITE and appends its record. Returns NULL, and does nothing, if there are not
 * enough free slabs. */
struct large_value *large_append(struct large *l, struct entry *e, uint64_t token);
/* Writes the slabs that were taken since the last call. Call it when a WAL batch is closed. */
void large_submit(struct large *l);
/* Takes the token up to which the WAL is durable, and returns the token up to which records may be
 * reported as durable. */
uint64_t large_on_durable(struct large *l, uint64_t token);

/* Returns the place of block i of the entry. */
static inline uint64_t large_place(const struct large_value *v, uint32_t i)
{
    return (uint64_t)v->slab[i / SLAB_BLOCKS] * SLAB_BLOCKS + i % SLAB_BLOCKS;
}

/* Passes the slabs of an entry that was applied to the overlay's active generation. */
void large_applied(struct large *l, struct large_value *v);
/* Frees v, because its slot has left the log. */
void large_forget(struct large *l, struct large_value *v);
/* Records that the slabs no longer hold the value. */
void large_mark_gone(struct large *l, const struct large_value *v);
/* Returns false if one of the slabs has been overwritten or reused, so the value is gone. */
bool large_is_intact(const struct large *l, const struct large_value *v);

/* Call these functions when the overlay is frozen, and when its write-back has ended. The second
 * returns the number of blocks that it has retired. */
void large_freeze(struct large *l);
uint64_t large_release_frozen(struct large *l);

/* Reads the slabs into e's payload, which the caller has allocated, and verifies them. It takes its
 * own reference to e. fn receives 0, -ESTALE if the slabs do not hold the value, or another
 * error. */
void large_read(struct large *l, const struct large_value *v, struct entry *e,
                void (*fn)(void *user, int err), void *user);

/* ---- Replay ---- */

/* Returns the value of a WRITE_REF record, or NULL if one of its slabs does not exist. */
struct large_value *large_recover(struct large *l, const struct entry *e, const uint32_t *slab,
                                  bool applied);
/* Make the slabs loose at the end of replay: first those of each entry that is not applied, and
 * then those that replay has applied. Both return false if a slab has another owner. */
MUST_USE bool large_adopt(struct large *l, const struct large_value *v);
MUST_USE bool large_adopt_applied(struct large *l);

#endif
