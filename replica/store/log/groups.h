/* SPDX-License-Identifier: Apache-2.0 */
/* The groups of a shard: the state of each group that is not in the map, and its log.
 *
 * Invariants:
 *  - log.base.slot <= applied <= log.last. A slot above `applied` has its entry in memory or is
 *    LOST.
 *  - A group is "active" while it is dirty or its log is not empty. Checkpoints look only at active
 *    groups, so idle groups cost no time.
 *  - A group that is not dirty is described by its page in meta, apart from its floor. */
#ifndef QBD_REPLICA_STORE_LOG_GROUPS_H
#define QBD_REPLICA_STORE_LOG_GROUPS_H

#include "consensus/paxos.h"
#include "replica/store/common/cache_use.h"
#include "replica/store/common/requests.h"
#include "replica/store/log/large.h"
#include "replica/store/log/slot_index.h"
#include "replica/store/map/snapshots.h"
#include "base/proto/erasure.h"

#define STORE_SLOTS_MAX (1u << 18) /* The limit on the length of a group's log. */

/* A new log position is safe only when both checkpoint headers have it, because the newest
 * checkpoint header may rot. */
enum resync_start_state {
    RESYNC_START_NONE,
    RESYNC_START_FIRST_CHECKPOINT,
    RESYNC_START_SECOND_CHECKPOINT
};
enum complete_state { COMPLETE_NONE, COMPLETE_WANTED, COMPLETE_IN_IMAGE };

struct callback {
    void (*fn)(void *user, int err);
    void *user;
};

/* The part of a group that the resync module maintains. */
struct group_resync {
    bool needed, anew, lacks_blocks;
    uint64_t since, start; /* As `since` and `resync_start` in struct group_page. */
    /* From the drain until the new position is durable, no block is installed. */
    bool paused;
    enum resync_start_state starting;
    enum complete_state completing;
    void (*on_drained)(void *user);
    void (*on_started)(void *user);
    void *user;
    struct callback on_marked, on_complete;
    struct list link;       /* In groups.resyncing while `needed`. */
    struct list drain_link; /* In resync.draining while on_drained is set. */
    uint32_t n_waiting;     /* Replies from peers that wait for `applied` to reach their slot. */
    uint64_t resynced_blocks, unchanged_blocks;
};

struct group_replay;

struct group {
    uint64_t id;
    struct uuid identity; /* The member's. */
    uint32_t page;
    uint64_t size_blocks; /* At its creation. The store does not limit addresses to it. */
    uint64_t created_lsn;
    struct ballot promised;
    uint64_t max_lease_ns;
    struct slot_index log;
    uint32_t n_lost;
    uint64_t applied;
    /* The commit that replay found. It is above `applied` if an earlier entry is lost. */
    uint64_t replayed_commit;
    uint64_t logged_commit; /* The slot of the last COMMIT record among the appends. */
    /* The slots of the last and of the last durable record from store_record_commit(). */
    uint64_t recording, recorded;
    uint64_t stable; /* As in struct group_page. */
    struct membership committed;
    struct membership *uncommitted; /* NULL if there is none. */
    uint64_t membership_token;      /* Of the COMMIT record that covers `committed`. */
    bool retired, quarantined;
    struct cache_use cache_use;
    struct log_history history; /* It ends at `applied`. */
    struct divergence_record divergence;
    struct peer_stamps stamps;
    struct store_scrub_place scrub;
    struct snapshots snapshots;
    uint32_t table_reserved, frozen_table_reserved; /* Blocks for the table's next pages. */
    struct list reclaim_link; /* In groups.reclaiming while it has a reclaim pass. */
    struct group_resync resync;
    uint32_t n_repairs; /* The repairs that wait for `applied`. */

    bool dirty;
    struct list active_link;
    uint64_t durable_seq; /* The highest durable sequence number that is about to be reported. */
    bool has_recorded;    /* `recorded` has risen, which is about to be reported. */
    struct list durable_link;
    uint64_t awaited_token;  /* The record for which on_marked or on_dropped waits. */
    uint64_t written_second; /* When the last WRITE arrived, in the seconds of struct budget. */
    /* The read phase that follows the last TRIM of written chunks, or 0. */
    uint64_t trim_phase;

    bool dropped;
    struct callback on_dropped;
    struct list dropped_link;
    uint32_t users; /* Operations in flight. A dropped group is not freed while there are any. */

    /* The running checkpoint. */
    struct {
        struct group_page *image;     /* The group at the freeze, or NULL if it was not dirty. */
        struct clients_page *clients; /* It belongs to the image. NULL stands for zeroes. */
        bool releasing;               /* The checkpoint frees this dropped group's page. */
        uint64_t frozen_applied, next_floor;
        uint64_t stable;     /* The stable slot at the last freeze. */
        uint64_t oldest_lsn; /* No applied entry in the log is before this position in the WAL. */
        uint64_t copied_first, copied_last; /* The slots that were copied forward, or 0. */
    } checkpoint;

    struct group_replay *replay; /* NULL after recovery. */

    /* Only for a store that salvages. */
    struct {
        uint64_t checkpointed; /* The applied slot of the group's page. */
        bool lacks_end;        /* The log may have continued in batches that are lost. */
        bool lacks_table;      /* The table of snapshots may lack changes. */
        bool lacks_writes;     /* A chunk that looks unwritten may have been written. */
    } salvage;
};

struct groups {
    struct large *large;
    struct hash by_id;      /* It does not have dropped groups. */
    struct group **by_page; /* NULL if the page is free. */
    uint32_t n_pages, n_used, first_free;
    struct list active, resyncing, reclaiming, dropped;
    uint64_t reserved_blocks; /* For the entries that are not applied, and for changed tables. */
};

void groups_init(struct groups *all, struct large *large, uint32_t n_pages);
void groups_free(struct groups *all);

/* Returns NULL if the group is unknown or was dropped. */
static inline struct group *groups_find(const struct groups *all, uint64_t id)
{
    return hash_get(&all->by_id, id);
}

/* Adds a new, dirty group. Returns NULL if all pages are in use. */
struct group *groups_create(struct groups *all, const struct wal_group *created, uint64_t lsn);
/* Adds a group from its page in meta. Its log is empty and ends at the page's floor. Returns NULL
 * if the page has invalid values. */
struct group *groups_load(struct groups *all, uint32_t page, const struct group_page *p);
/* Empties the group's log and hides the group from groups_find(). */
void groups_drop(struct groups *all, struct group *g);
/* Frees a dropped group and its page. */
void groups_release(struct groups *all, struct group *g);

#define groups_for_each_active(g, all)                                                  \
    for (struct group *g = container_of((all)->active.next, struct group, active_link); \
         &g->active_link != &(all)->active;                                             \
         g = container_of(g->active_link.next, struct group, active_link))

/* Records that the next checkpoint must write the group's page. */
static inline void groups_touch(struct groups *all, struct group *g)
{
    g->dirty = true;
    if (list_empty(&g->active_link))
        list_push_back(&all->active, &g->active_link);
}

/* The highest slot that is known to be committed. */
static inline uint64_t group_commit(const struct group *g)
{
    return max_u64(g->replayed_commit, g->applied);
}

static inline bool group_is_clone(const struct group *g)
{
    return g->committed.label.flags & LABEL_CLONE;
}

static inline bool group_is_witness(const struct group *g)
{
    return member_is_witness(&g->identity);
}

static inline bool group_is_coded(const struct group *g)
{
    return label_is_coded(&g->committed.label);
}

/* From this region on, the member keeps blocks only until they are stable. A copy has no such
 * region. */
static inline uint32_t group_first_temporary_region(const struct group *g)
{
    return group_is_witness(g) ? 0 : group_is_coded(g) ? TEMPORARY_REGION : UINT32_MAX;
}

static inline bool group_is_temporary(const struct group *g, uint64_t region)
{
    return region >= group_first_temporary_region(g);
}

/* The member does not keep the region's blocks that were born at or before this slot. */
static inline uint64_t group_omits_through(const struct group *g, uint64_t region)
{
    return group_is_temporary(g, region) ? g->stable : 0;
}

/* Returns true if a block that was never written here may have data elsewhere, so that a trim of it
 * must be recorded (T3). A temporary fragment is only used together with an own fragment, which
 * records the holes. */
static inline bool group_records_zeroes(const struct group *g, uint64_t block)
{
    return group_is_witness(g) || g->salvage.lacks_writes ||
           (group_is_clone(g) && !group_is_temporary(g, block / REGION_BLOCKS));
}

/* Returns true if the entry's range that begins at `block` is recorded even where the group has
 * never been written. */
static inline bool group_needs_regions(const struct group *g, const struct entry *e, uint64_t block)
{
    return e->kind == ENTRY_WRITE || group_records_zeroes(g, block);
}

/* Replaces the table of snapshots, and takes ownership of `table`, which may be NULL. The next
 * checkpoint stores it and begins to free the data of the snapshots that it lacks. */
void groups_set_table(struct groups *all, struct group *g, struct group_table *table);
/* Requests a reclaim pass over the versions that snapshots from this slot on saw. */
void groups_reclaim(struct groups *all, struct group *g, uint64_t slot);
/* Ignores a membership that is older than the current one. A learner meets such memberships in the
 * log that it fetches. */
void groups_set_committed(struct group *g, const struct membership *m);
/* Copies m and gives it this slot. NULL removes the uncommitted membership. */
void groups_set_uncommitted(struct group *g, const struct membership *m, uint64_t slot);
void groups_set_needs_resync(struct groups *all, struct group *g, bool needed);
/* Sets the number of blocks that are reserved for a slot's entry. */
void groups_reserve(struct groups *all, struct slot_info *i, uint32_t blocks);
/* Releases the slot's entry, slabs and reservation, and leaves it in the state SLOT_NONE. */
void groups_clear_slot(struct groups *all, struct group *g, uint64_t slot);
/* Removes the slots from `slot` on. */
void groups_cut(struct groups *all, struct group *g, uint64_t slot);
/* Removes the slots up to base->slot. */
void groups_set_floor(struct groups *all, struct group *g, const struct log_pos *base);
/* Stores the group's state in *ret, which must be zeroed. */
void groups_fill_page(const struct group *g, struct group_page *ret);

#endif
