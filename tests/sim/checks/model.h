/* SPDX-License-Identifier: Apache-2.0 */
/* What the chosen logs make of the volumes: each version of each block, the snapshots, the pins and
 * the label. The model forgets nothing, so it has an image of every snapshot and clone at any slot.
 * It shares no code with the product's table. The consensus checkers decide which entries are
 * chosen. */
#ifndef QBD_TESTS_SIM_CHECKS_MODEL_H
#define QBD_TESTS_SIM_CHECKS_MODEL_H

#include "base/proto/format.h"
#include "tests/sim/cluster.h"

#define MODELS_MAX 96u           /* In a whole run. */
#define MODEL_SNAPSHOTS_MAX 128u /* Of one volume in a whole run. */
#define MODEL_NOT_YET UINT64_MAX /* The slot of an event that has not happened. */

/* A block's contents from a slot on. */
struct model_version {
    uint64_t slot;
    uint64_t lowest_birth; /* See model_lowest_birth(). */
    uint64_t chosen_ns;
    uint32_t crc;
    bool has_data; /* It comes from a WRITE. */
};

struct model_block {
    uint32_t n, cap;
    struct model_version *version;
};

/* A chunk with data outside of the clients' range, as catalogs and side groups have. */
struct model_chunk {
    struct model_chunk *next;
    uint64_t first_block;
    struct model_block block[CHUNK_BLOCKS];
};

struct model_snapshot {
    struct model *volume;
    struct uuid id;
    char name[NAME_MAX_BYTES];
    uint64_t slot, size_blocks;
    struct ballot e;
    /* The slots at which it lost its name, its data, and its row. */
    uint64_t unnamed_at, deleted_at, removed_at;
};

struct model {
    struct models *all;
    uint64_t group;
    uint64_t chosen; /* The newest slot, and the ballot of its entry. */
    struct ballot chosen_e;
    struct membership membership;
    struct model_block *block; /* See model_block(). */
    struct model_chunk *chunks;
    struct model_snapshot snapshot[MODEL_SNAPSHOTS_MAX];
    unsigned n_snapshots;
    /* For a clone: its base, also after it was flattened, and the slots of its pin in the base's
     * log. */
    struct model_snapshot *base;
    uint64_t pinned_at, unpinned_at;
    /* The number of rollbacks that have begun, and the snapshot of the last one. */
    unsigned n_rollbacks;   /* Counts both their beginnings and their ends. */
    uint64_t rollback_slot; /* The slot of the last beginning or end. */
    uint64_t locked_slot;   /* The slot from which rollbacks have kept the clients out. */
    const struct model_snapshot *rollback_to;
    /* Optional. It is called with the cluster's `user` for each new version of a block. */
    void (*on_version)(void *user, uint64_t block, uint32_t crc);
};

struct models {
    struct cluster *cluster;
    uint64_t first_block, end_block; /* No client writes data outside of this range. */
    bool stale;                      /* A chosen value could not be seen, so nothing is known. */
    struct model *volume[MODELS_MAX];
    unsigned n;
};

/* Adds a volume with its first membership. `base` is NULL unless it is a clone. */
struct model *models_add(struct models *all, uint64_t group, const struct membership *first,
                         struct model_snapshot *base);
/* Returns NULL if the group has no model. */
struct model *models_find(const struct models *all, uint64_t group);
/* Applies an encoded entry that is chosen. It fails the run if the entry breaks N7, or ends a job
 * that is not finished. */
void model_apply(struct model *m, const uint8_t *entry);

/* ---- blocks ---- */

static inline bool model_in_range(const struct model *m, uint64_t block)
{
    return block >= m->all->first_block && block < m->all->end_block;
}

/* Returns the versions of a block. It may return NULL for an unwritten block outside of the
 * clients' range. */
struct model_block *model_block(const struct model *m, uint64_t block);

/* Returns the version that the block has at a slot, or NULL if it was never written. */
const struct model_version *model_version_at(const struct model *m, uint64_t block, uint64_t slot);
/* Returns the checksum of the volume's own block. It ignores the base. */
uint32_t model_own_crc(const struct model *m, uint64_t block, uint64_t slot);
/* Returns the checksum of the block that a client reads. */
uint32_t model_crc(const struct model *m, uint64_t block, uint64_t slot);
/* Returns true if a client could read this checksum at some slot from `first` to `last`. */
bool model_had_crc(const struct model *m, uint64_t block, uint64_t first, uint64_t last,
                   uint32_t crc);
/* Returns the lowest birth that a map may give the block at this slot (N2), or 0 if it may say
 * NEVER. Zeroing a block that reads as zeroes already may leave its birth as it is. */
uint64_t model_lowest_birth(const struct model *m, uint64_t block, uint64_t slot);

/* ---- the table ---- */

static inline bool model_is_named(const struct model_snapshot *s, uint64_t slot)
{
    return s->slot <= slot && slot < s->unnamed_at;
}

static inline bool model_has_data(const struct model_snapshot *s, uint64_t slot)
{
    return s->slot <= slot && slot < s->deleted_at;
}

/* Returns NULL if no such snapshot was ever taken. */
struct model_snapshot *model_find_id(struct model *m, const struct uuid *id);
/* Returns a snapshot from slot `first` on and before slot `end` that has data at slot `at`, or
 * NULL. */
const struct model_snapshot *model_view_within(const struct model *m, uint64_t first, uint64_t end,
                                               uint64_t at);
/* Returns true if a snapshot that has data at slot `at` sees this version of the block. */
bool model_version_is_held(const struct model *m, uint64_t block, uint64_t birth, uint64_t at);
unsigned model_count_pins(const struct model_snapshot *s, uint64_t slot);
/* Returns NULL if `t` is the volume's table at this slot (N1), and otherwise what is wrong. */
const char *model_compare_table(const struct model *m, uint64_t slot, const struct group_table *t);

#endif
