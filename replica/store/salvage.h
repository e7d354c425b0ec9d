/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the members of a store that was opened with store_options.salvages
 * (docs/internals/export.md).
 *
 * Such a store submits only reads to its devices, and passes over damage that would stop a replica.
 * It calls on_ready, but not on_group. After on_ready with 0, the caller may use this header and
 * store_free(), and nothing else of store.h. Pointers into the store are valid until it is freed.
 */
#ifndef QBD_REPLICA_STORE_SALVAGE_H
#define QBD_REPLICA_STORE_SALVAGE_H

#include "replica/store/store.h"

struct salvage_report {
    uint64_t n_damaged; /* The damaged pages of meta and batches of the WAL. */
    bool is_torn;       /* The WAL ends with a batch that is incomplete or damaged. */
};
struct salvage_report salvage_get_report(const struct store *s);

struct salvage_member {
    struct store *store;
    struct group *state; /* Private to the store. */
    uint64_t group;
    struct uuid identity;
    uint64_t created_blocks; /* The group's size at its creation. */
    bool is_quarantined, is_outvoted;
    bool lacks_end;   /* Its log may have had further entries. */
    bool lacks_table; /* Its table of snapshots may be wrong. */
    /* These describe the member before salvage_advance(). */
    uint32_t recoveries; /* The highest count in its log. */
    uint64_t commit;
    struct log_pos applied, last;
    const struct log_history *history;
    /* These follow salvage_advance(). */
    const struct membership *membership;
    const struct group_table *table;
    /* The voters before that membership. There are none if it is known to be committed. */
    uint32_t n_former;
    struct uuid former[MEMBERS_MAX];
    /* The slots that it has passed without their entries, in ascending order. */
    uint32_t n_gaps, cap_gaps;
    struct salvage_gap {
        uint64_t first, last;
    } * gap;
};

/* Describes the next member. *cursor begins at 0. Returns false after the last member. */
bool salvage_next_member(struct store *s, uint32_t *cursor, struct salvage_member *ret);
void salvage_free_member(struct salvage_member *m);
/* Returns true if the member's log is proven to contain the position. */
bool salvage_log_contains(const struct salvage_member *m, const struct log_pos *pos);
/* Applies, in memory, the member's entries that are committed or that the log of `chosen` contains.
 * Call it once for each member, and last for `chosen` itself. */
void salvage_advance(struct salvage_member *m, const struct salvage_member *chosen);

/* What a member knows about one block. */
struct salvage_block {
    bool is_intact; /* The entry in the slot `birth` has given the block these contents. */
    bool is_stale;
    uint32_t crc;
    const uint8_t *data; /* Verified. NULL stands for zeroes. */
    uint64_t birth;
    uint64_t unchanged_from; /* The member has applied no later change of the block. */
};

/* The caller zeroes the struct before its first use. */
struct salvage_read {
    /* Set by the caller. */
    const struct salvage_member *member;
    uint64_t block;
    uint32_t nblocks; /* They lie within one chunk. */
    /* The slot of a snapshot, or 0. A member without that snapshot reads the volume itself. */
    uint64_t view;
    void (*fn)(struct salvage_read *r);
    void *user;
    /* The results. If all blocks are alike and have no data, only the first element is set. */
    bool is_uniform;
    struct salvage_block result[CHUNK_BLOCKS];
    /* Private to the store. */
    struct store_read read;
    struct store_read_filter filter;
};

/* It cannot fail: an error gives blocks that are not intact. fn may be called before it returns.
 * The caller must call salvage_end_read() when it no longer needs the data. */
void salvage_read(struct salvage_read *r);
void salvage_end_read(struct salvage_read *r);
/* Returns the last slot through which the member proves that no entry after `slot` has changed the
 * block. It returns `slot` if it proves nothing. */
uint64_t salvage_prove_unchanged(const struct salvage_member *m, const struct salvage_block *b,
                                 uint64_t slot);

#endif
