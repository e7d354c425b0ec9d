/* SPDX-License-Identifier: Apache-2.0 */
/* What the chosen logs make of the volumes: each version of each block, the snapshots, the pins and
 * the label. The model forgets nothing, so it has an image of every snapshot and clone at any slot.
 * It shares no code with the product's table. The consensus checkers decide which entries are
 * chosen.
 *
 * Each group has a model, and the lead group's also stands for the volume. The slots of different
 * groups are not comparable, so the time of a volume is a *tick*: the count of all chosen entries.
 */
#ifndef QBD_TESTS_SIM_CHECKS_MODEL_H
#define QBD_TESTS_SIM_CHECKS_MODEL_H

#include "base/proto/format.h"
#include "base/proto/layout.h"
#include "tests/sim/cluster.h"

#define MODELS_MAX 96u           /* In a whole run. */
#define MODEL_SNAPSHOTS_MAX 128u /* Of one volume in a whole run. */
#define MODEL_NOT_YET UINT64_MAX /* The slot of an event that has not happened. */

/* A block's contents from a slot on. */
struct model_version {
    uint64_t slot, tick;
    uint64_t lowest_birth; /* See model_lowest_birth(). */
    uint64_t chosen_ns;
    uint64_t stored_by; /* For deletions.c: the members whose checkpoints have had it, as a mask. */
    uint32_t crc;
    bool has_data; /* It comes from a WRITE. */
    /* For fragments.c: the positions of the fragments that the voter at each position has. */
    uint8_t fragments_at[POSITION_PARITY + 1];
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
    uint64_t slot, tick, size_blocks;
    uint32_t n_groups;   /* This field and the next are valid in a lead group. */
    uint64_t settled_at; /* It is 0 while the snapshot is pending. */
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
    uint64_t moved_at; /* The slot of the last change of the voters or learners. */
    struct layout layout;
    uint32_t index; /* In that layout. */
    struct model *next_further;
    uint64_t first_block, end_block; /* The group's part of the clients' range. */
    struct model_block *block;       /* See model_block(). */
    struct model_chunk *chunks;
    struct model_snapshot snapshot[MODEL_SNAPSHOTS_MAX];
    unsigned n_snapshots;
    /* For a clone: its base, also after it was flattened, and the slots of its pin in the base's
     * log. */
    struct model_snapshot *base;
    uint64_t pinned_at, unpinned_at;
    /* The number of rollbacks that have begun, and the snapshot of the last one. */
    unsigned n_rollbacks;   /* Counts both their beginnings and their ends. */
    uint64_t rollback_tick; /* The tick of the last beginning or end. */
    uint64_t locked_slot;   /* The slot from which rollbacks have kept the clients out. */
    const struct model_snapshot *rollback_to;
    /* Optional. It is called with the cluster's `user` for each new block in the volume. */
    void (*on_version)(void *user, uint64_t block, uint32_t crc);
};

struct models {
    struct cluster *cluster;
    uint64_t first_block, end_block; /* No client writes data outside of this range. */
    bool stale;                      /* A chosen value could not be seen, so nothing is known. */
    struct model *volume[MODELS_MAX];
    unsigned n;
    struct model *further_groups;
    uint64_t tick;
    /* Optional. It is called after a model has applied an encoded entry. */
    void (*on_chosen)(void *user, const struct model *m, const uint8_t *entry);
    void *user;
};

/* Adds a group with its first membership. `base` is NULL unless it is a clone. */
struct model *models_add(struct models *all, uint64_t group, const struct membership *first,
                         struct model_snapshot *base);
/* Returns NULL if the group has no model. */
struct model *models_find(const struct models *all, uint64_t group);
/* Returns true if the group's volume is deleted. */
bool model_is_deleted(const struct model *m);
/* Applies an encoded entry that is chosen. It fails the run if the entry breaks N7, or ends a
 * rewrite that is not finished. */
void model_apply(struct model *m, const uint8_t *entry);

/* ---- blocks, in the addresses of one group ---- */

static inline bool model_in_range(const struct model *m, uint64_t block)
{
    return block >= m->first_block && block < m->end_block;
}

/* Returns the versions of a block. It may return NULL for an unwritten block outside of the
 * clients' range. */
struct model_block *model_block(const struct model *m, uint64_t block);

/* Returns the version that the block has at a slot, or NULL if it was never written. */
const struct model_version *model_version_at(const struct model *m, uint64_t block, uint64_t slot);
/* Returns the checksum of the group's own block. It ignores the base. */
uint32_t model_own_crc(const struct model *m, uint64_t block, uint64_t slot);
/* Returns the lowest birth that a map may give the block at this slot (N2), or 0 if it may say
 * NEVER. Zeroing a block that reads as zeroes already may leave its birth as it is. */
uint64_t model_lowest_birth(const struct model *m, uint64_t block, uint64_t slot);
/* Returns the volume's address of the block. */
uint64_t model_volume_block(const struct model *m, uint64_t block);

/* ---- blocks, in the addresses of a member ---- */

#define MODEL_TEMPORARY (UINT64_C(1) << 45) /* The first temporary fragment of a coded member. */

/* The meaning of a member's block. Both blocks of a stripe have versions from the same slots. */
struct model_fragment {
    uint64_t block;    /* The group's block, or the first one of the stripe. */
    unsigned position; /* POSITION_COPY unless the group is coded. */
    bool is_temporary;
};

static inline bool model_is_coded(const struct model *m)
{
    return label_is_coded(&m->membership.label);
}

struct model_fragment model_fragment(const struct model *m, const struct uuid *member,
                                     uint64_t block);
/* Like model_own_crc(). */
uint32_t model_fragment_crc(const struct model *m, struct model_fragment f, uint64_t slot);
/* Returns the checksum of the XOR of two blocks. */
uint32_t model_xor_crc(uint32_t a, uint32_t b);

/* ---- blocks, in the addresses of a volume ---- */

/* Returns the group that has the block, and changes *block to its address there. Returns NULL if
 * there is no such group. */
struct model *model_locate(const struct model *lead, uint64_t *block);
/* Returns the version that the block has at a tick, or NULL if it was never written. */
const struct model_version *model_version_by(const struct model *lead, uint64_t block,
                                             uint64_t tick);
/* Returns the checksum of the block that a client reads. */
uint32_t model_crc(const struct model *lead, uint64_t block, uint64_t tick);
/* Returns true if a client could read this checksum at some tick from `first` to `last`. */
bool model_had_crc(const struct model *lead, uint64_t block, uint64_t first, uint64_t last,
                   uint32_t crc);
/* Returns the same snapshot in the block's group. It is all zero if that group never took it. */
const struct model_snapshot *model_snapshot_for(const struct model_snapshot *s, uint64_t block);
uint32_t model_snapshot_crc(const struct model_snapshot *s, uint64_t block);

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
