/* SPDX-License-Identifier: Apache-2.0 */
/* The inventory holds what the daemons of a cluster have reported (docs/internals/inventory.md).
 *
 * A collector (collector.h) fills it. All other code only reads it. The rows of a disk that stops
 * answering stay, and the rows of a removed disk are forgotten. Times are those of io_now(), and 0
 * means "never". Pointers to nodes stay valid as long as the inventory. Pointers to groups and
 * members are valid only until the caller returns to the reactor's loop. */
#ifndef QBD_MANAGER_INVENTORY_INVENTORY_H
#define QBD_MANAGER_INVENTORY_INVENTORY_H

#include "base/proto/layout.h"
#include "base/proto/symptom.h"
#include "base/rpc/book.h"
#include "base/util/hash.h"
#include "base/util/list.h"
#include "base/util/why.h"
#include "base/status/status.h"

#define INVENTORY_SHARDS_MAX 16u
#define INVENTORY_RETURN_NS (20 * NS_PER_S) /* See inventory_node.n_returns. */
/* The health of a member with one of these flags depends on its detail. */
#define INVENTORY_DETAIL_FLAGS (MEMBER_HAS_PROBLEM | MEMBER_CHANGING | MEMBER_FRONTEND_SILENT)

/* Returns true if a holder has left the member without a release. Its last report, which is a part
 * of the detail, tells whether it had clients. */
static inline bool inventory_row_is_abandoned(const struct member_row *row)
{
    return row->holder[0] && !row->leased;
}

static inline bool inventory_row_has_detail(const struct member_row *row)
{
    return (row->flags & INVENTORY_DETAIL_FLAGS) || inventory_row_is_abandoned(row);
}

/* The rate at which a counter grows. */
struct inventory_rate {
    double per_s;
    bool known;
    uint64_t value, at_ns; /* The sample from which the next rate is computed. */
};

struct inventory_shard {
    struct shard_summary summary; /* The last one received, or zero. */
    uint32_t symptoms;            /* enum symptom. They are taken out of the summary's flags. */
    struct stamp stamp;           /* The newest stamp of a disk that has passed all checks. */
    bool up;                      /* The last poll succeeded, and a listing is complete. */
    /* When the request that completed the last listing was SENT. The rows are at least as new. */
    uint64_t listed_ns;
    struct inventory_rate resync; /* Bytes, over seconds. */
    struct inventory_rate growth; /* Used bytes, over hours. */
    /* Used bytes, since this inventory has seen a witness of the shard stand in for a copy. */
    struct inventory_rate witness_growth;
    uint64_t witness_due_ns; /* When that rate is next updated, or 0 before the first witness. */
    struct inventory_rate traffic[TRAFFIC_COUNTERS];
    uint64_t listing_id, cursor; /* Those of the last reply. */
    uint64_t listing;            /* Counts the listings that started from the beginning. */
    bool relisting;              /* Such a listing is incomplete. */
    struct list members;         /* Linked by inventory_member.shard_link. */
};

/* A disk, a front end or a manager. */
struct inventory_node {
    struct node node; /* Its entry in the book. Check node.flags for NODE_REMOVED. */
    uint32_t index;   /* Its index in the inventory's array for its role. */
    bool polled;      /* It has answered or failed at least once. */
    bool up;          /* It answered the last poll. For a disk, all its shards are up. */
    /* When it was last up, or else when the inventory learned of it. */
    uint64_t heard_ns;
    uint64_t changed_ns;         /* When a poll last changed `up`. */
    int error;                   /* Unless it is up: -errno, or 0 before the first poll ends. */
    struct why why;              /* Unless it is up: a phrase with the reason. */
    struct daemon_status status; /* Its reply to STATUS. A healthy disk is not asked. */
    uint64_t status_ns;          /* When that reply arrived. */

    /* Its previous address, when it left it, and how often in a row it has quickly gone back. */
    char former_address[ADDRESS_MAX_BYTES];
    uint64_t moved_ns;
    uint32_t n_returns;
    uint64_t own_move_ns; /* When a front end last said that it has changed its address itself. */

    /* Only for a disk: */
    uint32_t n_shards;  /* 0 until it has answered. */
    uint64_t expires_s; /* Of its host's certificate, since 1970, or 0. */
    struct drive drive;
    uint32_t n_members;
    uint32_t n_flagged; /* The members for which inventory_row_has_detail() is true. */
    /* When a report last said that a holder hears it. This is updated only while it is not up. */
    uint64_t holder_heard_ns;
    uint64_t remote_heard_ns; /* The same, but only for the holders on other hosts. */
    struct inventory_shard shard[INVENTORY_SHARDS_MAX];

    /* Only for a front end: */
    struct inventory_rate reads, writes, read_bytes, written_bytes;
    struct inventory_rate read_us, write_us; /* The sums of the requests' latencies. */
};

/* The row is large. It comes last, so that a scan of all members reads few cache lines. */
struct inventory_member {
    struct list shard_link, detail_link;
    uint64_t listing;             /* The shard's listing that last had this row. */
    uint64_t detail_ns;           /* When its detail arrived. */
    struct member_detail *detail; /* Its entry in a STATUS reply, or NULL. */
    struct inventory_node *disk;
    struct inventory_shard *shard; /* The row is fresh if shard->up is set. */
    struct inventory_group *group;
    struct inventory_member *next; /* The group's next member. */
    struct member_row row;
};

struct inventory_group {
    uint64_t id;
    uint32_t index; /* Its index in inventory.groups. It changes when another group disappears. */
    /* All reported members, including unlisted and quarantined ones. There is at least one. */
    struct inventory_member *members;
    /* The latest committed membership that any member has reported. Diverged and quarantined
     * members count only if there is no other. */
    struct membership membership;
    struct inventory_group *next_named; /* Private. */
};

/* Nodes are only appended. Removed nodes stay. */
struct inventory_nodes {
    struct inventory_node **at;
    uint32_t n;
};

struct inventory {
    const struct book *book;
    struct inventory_nodes disks, frontends, managers;
    struct inventory_group **groups;
    uint32_t n_groups;
    /* Rises with each change, except for changes of log positions, of space and of progress. */
    uint64_t version;
    /* Optional. Called after such a change of a group, also when it has disappeared, and with 0
     * after such a change of a node. It must only take a note, for example by setting a timer. */
    void (*on_change)(void *user, uint64_t group);
    void *user;

    /* Private: */
    uint32_t groups_cap;
    uint64_t book_digest;
    struct hash nodes_by_id, groups_by_id, groups_by_name;
    struct list detailed; /* The members that have a detail. */
};

/* Returns an empty inventory. The book must outlive it. */
struct inventory *inventory_new(const struct book *book);
void inventory_free(struct inventory *inv); /* Accepts NULL. */

/* These functions return NULL if they find nothing. */

/* Finds a node, even a removed one, by its identity, or a disk by that of one of its members. */
struct inventory_node *inventory_find_node(const struct inventory *inv, const struct uuid *id);
struct inventory_group *inventory_find_group(const struct inventory *inv, uint64_t id);
/* Iterates over the lead groups whose label has this name, in any state. Start with after =
 * NULL. */
struct inventory_group *inventory_find_name(const struct inventory *inv, const char *name,
                                            const struct inventory_group *after);
/* Iterates over the reported groups that a lead group lists, itself first. Start with *cursor = 0.
 * The result has the index *cursor - 1. `lead` may be NULL. */
const struct inventory_group *inventory_next_part(const struct inventory *inv,
                                                  const struct inventory_group *lead,
                                                  uint32_t *cursor);
struct inventory_member *inventory_find_member(const struct inventory_group *g,
                                               const struct uuid *identity);
/* Returns the catalog with the highest generation. It visits only the groups named ".catalog". */
struct inventory_group *inventory_find_catalog(const struct inventory *inv);

static inline bool inventory_is_removed(const struct inventory_node *n)
{
    return n->node.flags & NODE_REMOVED;
}

/* Returns the oldest listed_ns of a disk's shards. A member that the inventory lacks was absent
 * from the disk at some moment after this time. */
uint64_t inventory_listed_ns(const struct inventory_node *disk);
/* Returns when the inventory or a holder on another host last heard the disk. */
uint64_t inventory_silent_since_ns(const struct inventory_node *disk);
/* Returns the sums and the combined flags of a disk's shards, and its former identity. */
struct shard_summary inventory_disk_summary(const struct inventory_node *disk);
/* Returns the combined symptoms of a disk's shards that answer. */
uint32_t inventory_symptoms(const struct inventory_node *disk);

static inline bool inventory_disk_hangs(const struct inventory_node *disk)
{
    return inventory_symptoms(disk) & SYMPTOM_HUNG;
}

/* Returns true if the member's row is fresh, and the member is not quarantined, diverged, without
 * its storage, or from before a recovery. Accepts NULL. */
bool inventory_member_works(const struct inventory_member *m);
/* Returns true if the member works, and does not wait for proof that its files are current. */
bool inventory_member_answers(const struct inventory_member *m);
/* Returns the number of voters for which inventory_member_answers() is true. */
unsigned inventory_working_voters(const struct inventory_group *g);
/* Returns true if a majority of the voters has reported that it durably knows g->membership. */
bool inventory_is_durable(const struct inventory_group *g);
/* Returns the front end that has a lease from the most working voters. Without a lease, it returns
 * the front end that did not release the volume, or "". `ret_leased` may be NULL. */
const char *inventory_holder(const struct inventory_group *g, bool *ret_leased);
/* The data of a group, according to one complete member. In a coded group, that member stores half
 * of it. */
struct inventory_space {
    uint64_t used_bytes, snapshot_bytes; /* As in struct member_row. */
    uint32_t n_snapshots;
};
struct inventory_space inventory_space(const struct inventory_group *g);
/* Returns the sums over the groups that the lead group lists, and the lead group's number of
 * snapshots. */
struct inventory_space inventory_volume_space(const struct inventory *inv,
                                              const struct inventory_group *lead);
/* Returns the bytes that a new member has to store, for the present data and the snapshots. */
uint64_t inventory_stored_bytes(const struct inventory_group *g);
/* Returns what the voting witness holds, or 0 if none works. For a coded group, it returns the most
 * that a working voter has in temporary fragments. */
uint64_t inventory_witness_bytes(const struct inventory_group *g);
/* Returns all that the member stores, with its temporary fragments. */
uint64_t inventory_member_bytes(const struct inventory_member *m);
/* Returns what the member stores only until its peers have it: the blocks of a witness, or
 * temporary fragments. */
uint64_t inventory_temporary_bytes(const struct inventory_member *m);

/* Returns a disk of the cluster that does not answer, or NULL. */
static inline const struct inventory_node *inventory_find_silent_disk(const struct inventory *inv)
{
    for (uint32_t i = 0; i < inv->disks.n; i++)
        if (!inv->disks.at[i]->up && !inventory_is_removed(inv->disks.at[i]))
            return inv->disks.at[i];
    return NULL;
}

#endif
