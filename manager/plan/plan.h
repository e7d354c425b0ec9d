/* SPDX-License-Identifier: Apache-2.0 */
/* The planner decides where members belong (docs/internals/placement.md).
 *
 * Its functions are pure: they do no I/O and keep no state, and equal inputs give equal results.
 * A listed learner is the only record of a move. The planner proposes changes of memberships. The
 * manager carries them out, and decides by its own rules when a member may be dropped. */
#ifndef QBD_MANAGER_PLAN_PLAN_H
#define QBD_MANAGER_PLAN_PLAN_H

#include "base/proto/disk_class.h"
#include "manager/plan/space.h"

#define PLAN_NONE UINT32_MAX
#define PLAN_SHARDS_MAX 16u
#define PLAN_MOVES_INTO_DISK 2u
#define PLAN_MOVES_FROM_DISK 4u
#define PLAN_COPYSETS_PER_DISK 32u

enum plan_disk_state {
    PLAN_DISK_UP,   /* Its report is fresh. */
    PLAN_DISK_AWAY, /* It does not answer, and may return. */
    PLAN_DISK_GONE, /* It has been silent for heal-after. A mass failure pauses its healing. */
    PLAN_DISK_LOST, /* An operator or the disk itself has said that its data is lost. */
};

/* The judgment of a disk that is up. */
enum plan_disk_condition {
    PLAN_DISK_SOUND,
    PLAN_DISK_SUSPECT, /* It gets no new member. */
    PLAN_DISK_FAILING, /* It is also emptied. A mass failure pauses that. */
};

struct plan_disk {
    uint32_t host;     /* A number below plan_input.n_disks. */
    uint32_t rack;     /* Likewise, or PLAN_NONE if the host has no rack. */
    uint32_t class_id; /* From plan_class_id(). It is 0 if the class is unknown. */
    enum plan_disk_state state;
    enum plan_disk_condition condition;
    bool only_witnesses; /* It has DISK_CLASS_WITNESS, and also takes the catalog. */
    bool draining;
    bool declared_lost; /* By an operator. */
    bool is_removed;    /* It has left the cluster, and is also declared lost. */
    bool maintenance;   /* Its host is under maintenance. */
    uint32_t n_shards;  /* May be 0 unless the disk is up. */
    struct plan_shard shard[PLAN_SHARDS_MAX];
};

enum plan_member_state {
    PLAN_MEMBER_COMPLETE,   /* A fresh report says that it has all data. */
    PLAN_MEMBER_INCOMPLETE, /* It resyncs, is being created, or has no fresh report. */
    PLAN_MEMBER_CUT_OFF,   /* Its disk answers, but the holder has not reached it for heal-after. */
    PLAN_MEMBER_PROTECTED, /* It does not vote, but only an operator may give up its data. */
    PLAN_MEMBER_FAILED,    /* Its disk answers, but it is missing, quarantined or diverged. */
};

struct plan_member {
    uint32_t disk; /* An index into the disks, or PLAN_NONE if the disk was removed. */
    enum plan_member_state state;
    bool is_witness;
    uint8_t position; /* In a coded group, its enum member_position. Otherwise 0. */
};

#define PLAN_AVOIDED_MAX 4u

/* What the leader remembers of a group's moves. If it is lost, at most one move is wasted. */
struct plan_memory {
    bool is_stalled;   /* The present move has passed its deadline. */
    uint16_t n_stalls; /* The moves that have done so since the last successful one. */
    bool frees_disk;   /* The present move has the reason PLAN_ROOM, and leaves `freed_disk`. */
    bool rebalances;   /* Likewise, with the reason PLAN_REBALANCE or PLAN_LOCALITY. */
    bool localizes;    /* The reason is PLAN_LOCALITY. */
    uint8_t n_avoided;
    uint32_t freed_disk;
    uint32_t avoided[PLAN_AVOIDED_MAX]; /* The targets of failed moves, the newest first. */
};

/* A *local copy* is a copy on the host that uses the volume. */
enum plan_locality {
    PLAN_LOCALITY_NONE,
    PLAN_LOCALITY_KEEP,   /* The planner prefers to move other copies than the local one. */
    PLAN_LOCALITY_FOLLOW, /* It also creates a local copy, because the use has lasted. */
};

struct plan_group {
    uint64_t id;
    uint64_t volume; /* The id of its lead group. With 0, the group is related to no other. */
    uint64_t size_bytes, used_bytes; /* On one member of this group alone. */
    uint64_t witness_bytes; /* What its witness holds, or a member's temporary fragments. */
    uint32_t stripe_set;    /* The index of the first group of its stripe set. */
    uint32_t class_id;      /* The class of the disks that it may use, or 0 for all. */
    /* A lost copy may be replaced on another class. The new copy returns when it can. */
    bool heals_on_any_class;
    bool is_catalog;  /* The planner chooses its number of voters: 1, 3 or 5. */
    bool is_coded;    /* Its members count as three copies, but each has a position (E13). */
    bool is_deleted;  /* It is part of the trash, so no purge makes room for it. */
    bool busy;        /* A command is under way, or the reports are stale. It gets no step. */
    uint8_t n_wanted; /* The copies that the operator wants, or 0 to keep the present ones. */
    uint8_t n_voters, n_learners, n_leftovers;
    struct plan_member voter[MEMBERS_MAX], learner[MEMBERS_MAX];
    /* Disks with a member that is not listed or has failed. */
    uint32_t leftover[MEMBERS_MAX];
    /* Masks of the leftovers that work. Only their disks can take a member, of the other role. */
    uint8_t former_copies, former_witnesses;
    bool awaits_drop; /* One of those members was voted out, and its disk is about to drop it. */
    /* An operator's move, if volume_has_move is set. With has_move, this group still has a voter
     * on move_from. move_to may be PLAN_NONE. */
    bool volume_has_move, has_move;
    uint32_t move_from, move_to;
    bool was_moved; /* An operator has chosen its disks, so it is neither spread nor gathered. */
    enum plan_locality locality;
    uint32_t user_host; /* As in plan_disk.host. It is unused with PLAN_LOCALITY_NONE. */
    struct plan_memory memory;
    /* Only for plan_place(): */
    bool is_new_clone;
    bool ignores_data; /* Only the number of groups can make a shard too full for it. */
};

struct plan_input {
    const struct plan_disk *disks;
    const struct plan_group *groups;
    uint32_t n_disks, n_groups;
    bool lacks_volumes; /* No disk reports some volume, so its number of copies is unknown. */
    bool rebalance;     /* The setting of this name. */
    bool rebalancing;   /* plan_output.rebalancing of the previous call, or false. */
    bool ignores_fill;  /* plan_place_span() also takes nearly full disks if it finds no others. */
    uint64_t seed;
};

enum plan_reason {
    PLAN_HEAL,
    PLAN_GROW,
    PLAN_SHRINK,
    PLAN_DRAIN,
    PLAN_MOVE,
    PLAN_SPREAD,
    PLAN_ROOM,
    PLAN_REBALANCE,
    PLAN_LOCALITY
};

/* One change of one group's membership. The masks have a bit for each index in the group. */
struct plan_step {
    uint32_t group; /* An index into the groups. */
    enum plan_reason reason;
    uint8_t n_add; /* List a new learner on each disk of `add`, and then create it. */
    uint32_t add[MEMBERS_MAX];
    bool adds_witness; /* The last of them is a witness. */
    uint8_t position;  /* That of the only new learner of a coded group. Otherwise 0. */
    uint8_t promote;   /* These learners become voters. */
    uint8_t unlist;    /* These learners leave. */
    uint8_t retire;    /* These voters leave. */
    uint32_t from;     /* The disk that a new move leaves, for the reasons from PLAN_ROOM on. */
};

/* Why a disk cannot take a member. A later value is closer to success. */
enum fit {
    FIT_LEAVING, /* It is lost, takes only witnesses, or is draining and would not fit anyway. */
    FIT_HAS_MEMBER,
    FIT_SAME_HOST,
    FIT_OTHER_CLASS,
    FIT_SAME_RACK,
    FIT_DRAINING,
    FIT_DOWN,
    FIT_SUSPECT,
    FIT_MAINTENANCE,
    FIT_NO_ROOM,
    FIT_BUSY, /* It can take the member after other moves. */
    FIT_OK
};

/* What the class of a group has to do with its lack of a place. */
enum plan_class_part {
    PLAN_CLASS_NONE,     /* The group may use all classes. */
    PLAN_CLASS_INNOCENT, /* No disk of another class could take the copy either. */
    PLAN_CLASS_STOPS_HEALING,
    PLAN_CLASS_STOPS_DRAIN,
    PLAN_CLASS_AWAITS_COPY, /* A working copy is on another class. */
    PLAN_CLASS_IS_GONE,     /* So it is, and no working disk has the group's class. */
};

/* The disk that comes closest to taking a member. */
struct plan_obstacle {
    enum fit fit;
    uint32_t disk;                   /* It is valid from FIT_SAME_RACK on. */
    enum plan_class_part class_part; /* Only the planner's results have it. */
};

struct plan_unplaced {
    uint32_t group; /* An index into the groups. */
    struct plan_obstacle obstacle;
};

/* The pause that keeps disks in the state GONE from being healed. */
enum plan_pause { PLAN_PAUSE_NONE, PLAN_PAUSE_RACK_AWAY, PLAN_PAUSE_MANY_DISKS };

/* A shard on which healing can begin when the trash has given up enough space. */
struct plan_purge {
    bool is_needed;
    uint32_t disk, shard;
    struct space_demand demand;
};

struct plan_output {
    struct plan_step *steps; /* The most urgent step is first. */
    uint32_t n_steps;
    struct plan_unplaced *unplaced; /* The groups that need a member and have no place for it. */
    uint32_t n_unplaced;
    struct plan_purge purge; /* For the most urgent group that waits for one. */
    enum plan_pause heal_pause;
    bool rebalancing;
    bool localizing; /* No other work has kept the moves for locality waiting. */
};

/* Two copies come with a witness. */
static inline unsigned plan_count_voters(unsigned n_copies)
{
    return n_copies == 2 ? 3 : n_copies;
}

static inline bool plan_adds_witness(const struct plan_step *step, unsigned i)
{
    return step->adds_witness && i + 1 == step->n_add;
}

static inline bool plan_is_local(const struct plan_input *in, const struct plan_group *g,
                                 const struct plan_member *m)
{
    return g->locality != PLAN_LOCALITY_NONE && !m->is_witness && m->disk != PLAN_NONE &&
           in->disks[m->disk].host == g->user_host;
}

/* Returns a mask of the voters that are local copies. */
static inline unsigned plan_local_voters(const struct plan_input *in, const struct plan_group *g)
{
    unsigned mask = 0;
    for (unsigned i = 0; i < g->n_voters; i++)
        mask |= (unsigned)plan_is_local(in, g, &g->voter[i]) << i;
    return mask;
}

/* Sets id, volume, stripe set, is_coded, size_bytes and class_id from the group's own valid
 * membership. Only the lead group's label has the class, so the caller must then set the class_id
 * of a further group. */
void plan_describe(struct plan_group *g, uint64_t id, const struct membership *m);

/* Computes the next steps. Release *ret with plan_output_free(). */
void plan(const struct plan_input *in, struct plan_output *ret);
void plan_output_free(struct plan_output *out);
/* Returns the memory of a group after this step. */
struct plan_memory plan_remember(const struct plan_group *g, const struct plan_step *step);

/* Chooses the disks of a new group, from its id, size_bytes and n_wanted. The disk of a witness
 * comes last. If there is no other choice, a minority of them is under maintenance, suspect, down,
 * too full or lost. Returns 0, or:
 * - -ENODEV: too few hosts or racks have a disk that is up.
 * - -ENOSPC: too few of those disks have room. */
MUST_USE int plan_place(const struct plan_input *in, const struct plan_group *g,
                        uint32_t ret_disk[MEMBERS_MAX]);

/* Returns 2 if exactly two hosts have a disk for copies of this class, and otherwise 3. A disk
 * that is away or lost counts, so that a failure does not lower the default. */
unsigned plan_default_copies(const struct plan_input *in, uint32_t class_id);

/* The preferred sizes of groups, in chunks of 1 MiB. Each is at least 1. */
struct span_bounds {
    uint32_t single_chunks;    /* A volume up to this size has one group. */
    uint32_t group_min_chunks; /* Small shards lower it. */
    uint32_t group_max_chunks; /* It yields if the volume or the shards run out of groups. */
};
#define SPAN_BOUNDS_DEFAULT ((struct span_bounds){1u << 10, 16u << 10, 128u << 10})

/* Computes the span with which a volume reaches size_blocks (W2). The size must exceed what the
 * spans of `lead` cover. A label without spans stands for a new volume. The function also reads
 * the label's n_replicas and disk_class, and the input's disks. The caller sets ret->first_group.
 * Returns 0, or -EFBIG if the size exceeds plan_size_max_blocks(). */
MUST_USE int plan_span(const struct plan_input *in, struct span_bounds bounds,
                       const struct label *lead, uint64_t size_blocks, struct span *ret);
/* Returns the size to which the volume can grow: almost 256 TiB if it has no span yet. */
uint64_t plan_size_max_blocks(const struct label *lead);

/* Chooses the disks for all groups of the LAST span of `lead`, which already has the new span with
 * its first_group, and the new size. The label gives n_replicas, the class and LABEL_CLONE. The
 * input should have all existing groups. ret_disk has an element for each group of the span, and
 * is undefined after a failure. A coded group's disks are in the order of the positions. Returns
 * the results of plan_place(), or:
 * - -EMFILE: the disks have room, but their shards cannot hold that many more groups. */
MUST_USE int plan_place_span(const struct plan_input *in, const struct membership *lead,
                             uint32_t (*ret_disk)[MEMBERS_MAX]);

/* Checks the operator's move in g. Returns NULL, or a static phrase that says what prevents it. */
const char *plan_check_move(const struct plan_input *in, const struct plan_group *g);

/* Why the catalog keeps its three voters, or that it does not. */
enum plan_catalog_fate {
    PLAN_CATALOG_HAS_HOSTS, /* Three hosts stay, or no voter is on one that stays. */
    PLAN_CATALOG_IS_NEEDED, /* A volume has more than one copy, or may have. */
    PLAN_CATALOG_SHRINKS,   /* It returns to a single voter. */
};
/* Only disks that an operator drains, has declared lost or has removed count as leaving. */
enum plan_catalog_fate plan_catalog_fate(const struct plan_input *in, const struct plan_group *g);

/* Counts the voters of a disk by whether healing could replace them. */
struct plan_outlook {
    uint32_t n_placeable, n_unplaced, n_without_majority;
    struct plan_obstacle obstacle; /* That of one unplaced voter. */
};
/* Fills in the outlook of each disk that is not up and sound. `ret` has a zeroed element for every
 * disk. Returns the pause of healing that applies. */
enum plan_pause plan_foresee(const struct plan_input *in, struct plan_outlook *ret);

enum plan_fate { PLAN_FATE_HEALS, PLAN_FATE_STAYS_DEGRADED, PLAN_FATE_STOPS };
/* Sets the fate of each group in `ret`, for an input without learners in which this host has died.
 * Returns the bytes that healing would copy. */
uint64_t plan_foresee_host_loss(const struct plan_input *in, uint32_t host, enum plan_fate *ret);

/* The bytes that each shard of a disk is going to receive. */
struct plan_arrivals {
    uint64_t bytes[PLAN_SHARDS_MAX];
};
/* Finds a place for each working copy that is on another class than its group, and has no move
 * yet. The copies of `last_volume` come last. `ret` has a zeroed element for every disk. Returns a
 * disk that lacks the room for a copy of that volume, or PLAN_NONE. */
uint32_t plan_foresee_class_changes(const struct plan_input *in, uint64_t last_volume,
                                    struct plan_arrivals *ret);

/* Returns 0 for NULL and for "". */
uint32_t plan_class_id(const char *name);
/* Returns the purpose with which plan_place() asks for the space of a new group. */
enum space_purpose plan_purpose_of_new(bool is_clone);

#endif
