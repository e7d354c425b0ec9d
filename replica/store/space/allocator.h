/* SPDX-License-Identifier: Apache-2.0 */
/* The allocator knows the state of every block of a shard's extents. It does no I/O
 * (docs/internals/store.md#allocation).
 *
 * A block is in one of these states:
 *  - free.
 *  - mapped: the map points to it, or it is retired because a write to it failed.
 *  - pending: the map no longer points to it, but the current checkpoint header does.
 *  - loose: a large write took its slab, and only the WAL refers to it.
 *
 * Invariants:
 *  - The bitmap on disk has exactly the mapped blocks (N5).
 *  - A pending block becomes free only with the next checkpoint header.
 *  - Blocks are taken only from provisioned units, for which the host's file system has allocated
 *    space. A write therefore never fails because that file system is full.
 *  - A unit with a block that is not free is provisioned.
 *  - No block of a pinned slab is taken. */
#ifndef QBD_REPLICA_STORE_SPACE_ALLOCATOR_H
#define QBD_REPLICA_STORE_SPACE_ALLOCATOR_H

#include "base/util/hash.h"
#include "base/util/list.h"
#include "replica/store/common/util.h"
#include "replica/store/disk/format.h"

/* Each stream fills its own slab, so that blocks with similar lifetimes lie together. */
enum allocator_stream {
    STREAM_BLOCKS, /* Data in runs that are shorter than a slab. */
    STREAM_RUNS,   /* Longer runs, which take whole slabs if there are any. */
    STREAM_MAP,
    ALLOCATOR_STREAMS,
};

enum unit_state {
    UNIT_ABSENT,    /* The host has allocated no space. */
    UNIT_UNCERTAIN, /* The host may have allocated space. All free units start like this. */
    UNIT_PROVISIONED,
    UNIT_STATES,
};

/* The kinds of free space. Only provisioned units count. */
enum free_kind {
    FREE_HOLES, /* Free blocks in slabs that are partly used. */
    FREE_SLABS, /* Free slabs that are not kept. */
    FREE_KEPT,  /* Free slabs that still hold the value of an entry (allocator_keep()). */
    FREE_KINDS,
};

/* Consecutive units. */
struct unit_range {
    uint32_t first, n;
};

/* Slabs that are being read, although they may be free. The caller embeds this struct. */
struct slab_pin {
    struct list link;
    uint32_t n;
    uint32_t slab[REF_SLABS_MAX];
};

struct zone;

struct zone_list {
    uint32_t *zone;
    uint32_t n, cap;
};

struct allocator {
    bool has_no_bitmap; /* It was not loaded, so every place counts as mapped. */
    /* Called when the on-disk contents of a bitmap page change. */
    void (*on_dirty)(void *user, uint32_t zone);
    void *user;
    struct zone **zone;
    uint32_t n_zones, cap_zones;
    uint32_t n_units, units_per_extent;

    uint64_t free_blocks[FREE_KINDS];
    uint64_t pending_blocks, loose_blocks, pinned_blocks;
    uint32_t units[UNIT_STATES];
    uint32_t lowest_zone[UNIT_STATES]; /* No zone below it has a unit in that state. */

    uint32_t cursor[FREE_KINDS];           /* The slab at which the next search begins. */
    uint32_t open_slab[ALLOCATOR_STREAMS]; /* The slab that the stream is filling. */
    uint32_t next_of_half[2]; /* The slabs at which allocator_take_halves() continues. */
    struct zone_list with_pending;
    struct zone_list with_young; /* Zones in which the last checkpoint header freed blocks. */
    struct hash kept;            /* From a slab to its owner. */
    struct hash kept_part; /* From a kept slab to its n_blocks, if that is less than a slab. */
    struct list pins;
};

void allocator_init(struct allocator *a, uint32_t units_per_extent,
                    void (*on_dirty)(void *user, uint32_t zone), void *user);
void allocator_free(struct allocator *a);
/* Appends the free units of one extent, in the given state. */
void allocator_add_extent(struct allocator *a, enum unit_state state);

/* Loads a page of the bitmap into an unused zone. Returns false if it has blocks beyond the last
 * extent. */
MUST_USE bool allocator_load_page(struct allocator *a, uint32_t zone, const struct bitmap_page *p);
/* Stores the zone's mapped blocks in *ret, which must be zeroed. */
void allocator_fill_page(const struct allocator *a, uint32_t zone, struct bitmap_page *ret);

/* The number of blocks that can be taken now. It is a lower bound while slabs are pinned. */
uint64_t allocator_available(const struct allocator *a);
/* The number of mapped, pending and loose blocks. */
uint64_t allocator_used(const struct allocator *a);
bool allocator_is_mapped(const struct allocator *a, uint64_t place);

/* Maps between 1 and `most` consecutive free blocks, stores the first in *ret_place, and returns
 * their number. Returns 0 if no block can be taken. */
MUST_USE uint32_t allocator_take(struct allocator *a, enum allocator_stream stream, uint32_t most,
                                 uint64_t *ret_place);
/* Makes the stream begin another slab. */
void allocator_close_slab(struct allocator *a, enum allocator_stream stream);
/* Makes a mapped block pending. Returns false, and changes nothing, if the block is not mapped. */
MUST_USE bool allocator_release(struct allocator *a, uint64_t place);
/* Frees the pending blocks. Call it when a checkpoint header is durable. */
void allocator_promote(struct allocator *a);
/* A unit is young until the next checkpoint header if the older checkpoint header may refer to it.
 * After a restart that is not known, so allocator_make_young() makes all units young. */
bool allocator_is_young(const struct allocator *a, uint32_t unit);
void allocator_make_young(struct allocator *a);

/* ---- Slabs of large writes ---- */

/* Makes n free slabs loose and stores their numbers. Returns false, and takes none, if there are
 * too few that are not kept. */
MUST_USE bool allocator_take_slabs(struct allocator *a, uint32_t n, uint32_t *ret);
/* The same for a write of a coded group. Its second half has the temporary fragments, and goes to
 * other units, because only an empty unit can be returned to the host. */
MUST_USE bool allocator_take_halves(struct allocator *a, uint32_t n, uint32_t *ret);
/* Makes a slab loose to which the WAL refers at startup. Returns false if it is not free. */
MUST_USE bool allocator_adopt_slab(struct allocator *a, uint32_t slab);
bool allocator_is_loose(const struct allocator *a, uint64_t place);
/* Makes a loose block mapped. Returns false if the block is not loose. */
MUST_USE bool allocator_adopt(struct allocator *a, uint64_t place);
/* Makes the slab's remaining loose blocks pending. With `retire` they become mapped for good. */
void allocator_release_slab(struct allocator *a, uint32_t slab, bool retire);

/* Records that the slab holds a value that peers may ask for. A kept slab is reused only when no
 * other space is left. `owner` identifies the value, which has the slab's first n_blocks blocks.
 * The slab stays kept when only its other blocks are taken. */
void allocator_keep(struct allocator *a, uint32_t slab, uint32_t n_blocks, void *owner);
/* Returns the slab's owner, or NULL if the slab is not kept. */
void *allocator_owner(const struct allocator *a, uint32_t slab);
/* Records that the slab's value is gone or no longer needed. */
void allocator_forget(struct allocator *a, uint32_t slab);
/* Records that a block gets other contents. Its slab's value is gone if the block is part of it. */
void allocator_overwrite(struct allocator *a, uint64_t place);

/* Keeps the slabs from being taken or overwritten. `pin` must stay valid until it is removed. */
void allocator_pin(struct allocator *a, struct slab_pin *pin);
void allocator_unpin(struct allocator *a, struct slab_pin *pin);
bool allocator_is_pinned(const struct allocator *a, uint32_t slab);

/* ---- Units ----
 *
 * A range never crosses the end of an extent, and is empty if nothing was found. */

/* Returns the lowest range of at most `most` units in this state. */
struct unit_range allocator_find_units(struct allocator *a, enum unit_state state, uint32_t most);
/* Returns the highest range of at most `most` provisioned units that may be returned to the host.
 * They have been free for two checkpoint headers, so the older checkpoint header does not refer to
 * them either. With `spare_kept`, units with kept slabs are excluded. */
struct unit_range allocator_find_idle_units(const struct allocator *a, uint32_t most,
                                            bool spare_kept);
/* Changes the state of free units. With UNIT_ABSENT, their slabs are no longer kept. */
void allocator_set_units(struct allocator *a, struct unit_range range, enum unit_state state);

/* Recounts everything and asserts the invariants. It is slow, and meant for tests. */
void allocator_check(const struct allocator *a);

#endif
