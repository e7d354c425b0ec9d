/* SPDX-License-Identifier: Apache-2.0 */
/* The store is the composition of its modules. Only the files of this folder know it as a whole:
 *  - store.c connects the modules, and runs them at the end of each iteration.
 *  - store_log.c persists and applies entries.
 *  - store_requests.c passes requests to the modules.
 *  - opening.c and replay.c recover the store.
 *  - salvage.c reads a store that may be damaged. */
#ifndef QBD_REPLICA_STORE_STORE_INTERNAL_H
#define QBD_REPLICA_STORE_STORE_INTERNAL_H

#include "replica/store/disk/starts.h"
#include "replica/store/repair/resync.h"
#include "replica/store/repair/scrub.h"
#include "replica/store/store.h"

/* A WAL record whose durability must be reported. */
struct awaited_record {
    uint64_t token;
    uint64_t seq; /* The acceptor's sequence number, or 0 for NEEDS_RESYNC and DROP. */
    struct group *group;
    uint32_t charged_bytes;
    uint32_t large_bytes; /* The payload of a large write, or else 0. */
    uint64_t commit;      /* For store_record_commit(), or else 0. */
};

/* The state of recovery. */
struct opening {
    struct superblock_writer_request flush;
    struct table_reader tables;
    uint32_t table_page;    /* The group whose table is being read. */
    uint64_t unknown_group; /* A group that has entries in the WAL, but was never created. */
    const char *problem;    /* Another reason why the WAL is invalid, or NULL. */
    uint32_t fill_page;     /* The group and the slot whose slabs are being read. */
    uint64_t fill_slot;
    bool provisioning; /* Replay has ended, and the store waits for its first free space. */
    struct why why;
    /* Only for a store that salvages. */
    uint32_t n_skipped; /* Damaged pages of meta, tables of snapshots, and ranges of the WAL. */
    bool lacks_rows;    /* A page of the region table is among them. */
};

struct store {
    struct store_env env;
    struct store_callbacks cb;
    struct dev *wal_dev;
    struct superblock_writer *superblock_writer; /* The own one, or another shard's. */
    struct superblock_writer own_superblock_writer;

    /* The modules, from the bottom up. Each refers only to modules before it. */
    struct meta meta;
    struct starts starts;
    struct prober prober;
    struct wal *wal;
    struct allocator allocator;
    struct extents extents;
    struct map map;
    struct overlay overlay;
    struct damage damage;
    struct large large;
    struct groups groups;
    struct blocks blocks;
    struct budget budget;
    struct log_space log_space;
    struct write_back write_back;
    struct checkpoint checkpoint;
    struct repairs repairs;
    struct resyncs resyncs;
    struct meta_scrub meta_scrub;

    struct {
        struct awaited_record *record; /* A ring. Its capacity is a power of two. */
        uint64_t head, tail, cap;
        uint64_t charged_bytes, large_bytes;
    } awaited;
    /* The reservations that commits have returned since all groups last logged their commits. */
    uint64_t returned_blocks;
    struct opening opening;
    struct iteration_hook hook;
    struct timer again_timer; /* Causes another iteration. */
    struct timer idle_timer;
    uint64_t idle_changes; /* env.changes when the idle timer was set. */
    unsigned busy_periods; /* How often the idle timer found changes since the last checkpoint. */
    void (*on_closed)(void *user);
    void *closed_user;
};

/* Returns the group, for the functions of store.h that require it to exist. */
static inline struct group *store_existing_group(const struct store *s, uint64_t id)
{
    struct group *g = groups_find(&s->groups, id);
    assert(g);
    return g;
}

/* store_log.c: the callbacks of the WAL and of large writes, whose `user` is the store. */
void store_on_wal_durable(void *user, uint64_t token);
void store_on_wal_placed(void *user, const struct entry *e, struct wal_place place);
void store_on_wal_error(void *user, int err);
unsigned store_count_wal_competitors(void *user);
void store_on_large_rewritten(void *user, const struct entry *e);
/* Applies the entries up to slot `through`, which must be committed, durable and in memory. */
void store_apply(struct store *s, struct group *g, uint64_t through);
/* Reserves blocks and regions for an entry that is not applied yet. */
void store_reserve_entry(struct store *s, const struct group *g, struct slot_info *info);
/* Drops the group in memory. */
void store_forget_group(struct store *s, struct group *g);
/* The effect of store_join_group() in memory. */
void store_apply_join(struct store *s, struct group *g, const struct wal_group *joined);

/* opening.c */
void opening_begin(struct store *s);
/* The callbacks for meta_load(). */
const char *opening_load_page(void *user, uint32_t page, const void *bytes);
void opening_skip_pages(void *user, uint32_t first, uint32_t n);
void opening_on_loaded(void *user, int err, const char *why);
/* Adds this start to the list of starts, once replay has ended. */
void opening_note_start(struct store *s);

/* replay.c */
/* Prepares the replay of a group that has a page in meta. */
void replay_seed(struct store *s, struct group *g, const struct group_page *p);
/* Completes the client lists of a loaded group. Returns false if they are invalid. */
bool replay_seed_clients(struct group *g, const struct clients_page *p);
void replay_begin(struct store *s);
/* Returns the position of a slot that has a value or is LOST, while the replay lasts. In a store
 * that salvages, it lasts until store_free(). */
struct log_pos replay_position(const struct group *g, uint64_t slot);
/* Reports the groups and calls on_ready. */
void replay_finish(struct store *s);
/* Ends recovery with an error. */
PRINTF_LIKE(3, 4) void replay_refuse(struct store *s, int err, const char *fmt, ...);
void replay_free(struct store *s);

#endif
