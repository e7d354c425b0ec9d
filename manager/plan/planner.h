/* SPDX-License-Identifier: Apache-2.0 */
/* The working state of one call of the planner, which its files share. */
#ifndef QBD_MANAGER_PLAN_PLANNER_H
#define QBD_MANAGER_PLAN_PLANNER_H

#include "base/proto/msg.h"
#include "manager/plan/plan.h"

/* Rebalancing starts at this distance from the mean fill, in percentage points. */
#define REBALANCE_START_POINTS 10

#define NO_OBSTACLE ((struct plan_obstacle){.fit = FIT_LEAVING, .disk = PLAN_NONE})

struct shard_load {
    /* The sum of its groups, where a thin group counts as at least a quarter of its size. */
    uint64_t weight_bytes;
    uint64_t witnessed_bytes;  /* The weight of the groups whose witness it has. */
    uint64_t stored_bytes;     /* The data of its members, after all moves. */
    uint64_t local_bytes;      /* Likewise, of its local copies. */
    uint64_t temporary_bytes;  /* What its voters keep for voters that are away. */
    uint64_t releasable_bytes; /* The part of that for which planner_can_release() holds. */
    /* What the moves under way, and those planned so far, will bring and take. */
    uint64_t arriving_bytes, leaving_bytes;
    uint32_t arriving_groups, leaving_groups;
};

struct disk_load {
    uint32_t moves_into, moves_from;
    bool has_voters;
    bool needs_release;    /* Healing waits until its releasable bytes are free. */
    int32_t parity_excess; /* It is positive if over a third of its coded voters keep parity. */
    struct shard_load shard[PLAN_SHARDS_MAX];
};

/* Sums over the disks that may receive members of a class. */
struct class_totals {
    uint32_t class_id, n_disks;
    double capacity_bytes, free_bytes, expected_bytes;
};

struct planner {
    const struct plan_input *in;
    struct disk_load *load; /* One for each disk. */
    uint64_t random;
    uint32_t n_racks;      /* Racks with a disk that stays in the cluster. */
    uint32_t n_data_racks; /* Those of them that take copies. */
    bool has_classes;      /* The disks that take copies have several classes. */
    struct plan_output out;
    uint32_t steps_cap;
    bool *has_step;                /* One for each group. */
    struct plan_obstacle obstacle; /* The closest miss of the searches for the present group. */
    bool makes_room;               /* A move with the reason PLAN_ROOM is under way. */
    bool repairs;                  /* A degraded group has a move, or waits for its turn. */
    uint64_t n_visits;
    bool only_checks;      /* The caller asks whether a place exists, and not for the best one. */
    uint32_t n_new_groups; /* Those of the span that is being placed. */
    struct plan_index *index;    /* See index.h. */
    struct class_totals totals;  /* Of the class that was used last. */
    uint32_t *shuffled;          /* All disks, in any order. */
    uint32_t *targets_in_domain; /* The disks that may receive members, by place_domain(). */
};

/* The disks of a group's voters after a change. */
struct disk_set {
    unsigned n;
    uint32_t disk[2 * MEMBERS_MAX];
};

static inline bool disk_set_has(const struct disk_set *set, uint32_t disk)
{
    for (unsigned i = 0; i < set->n; i++)
        if (set->disk[i] == disk)
            return true;
    return false;
}

/* Returns the bit of the voter that is a witness, or 0. */
static inline unsigned planner_witness_mask(const struct plan_group *g)
{
    unsigned mask = 0;
    for (unsigned i = 0; i < g->n_voters; i++)
        mask |= (unsigned)g->voter[i].is_witness << i;
    return mask;
}

static inline unsigned planner_copies(const struct plan_group *g)
{
    return g->n_voters - (planner_witness_mask(g) != 0);
}

static inline unsigned planner_wanted(const struct plan_group *g)
{
    return g->is_catalog || g->n_wanted == 0 ? planner_copies(g) : g->n_wanted;
}

static inline uint64_t planner_bytes(const struct plan_group *g, bool is_witness)
{
    return is_witness ? g->witness_bytes : g->used_bytes;
}

/* ---- plan.c, which describes these functions ---- */

unsigned planner_copies_to_heal(const struct planner *p, const struct plan_group *g);
enum fit planner_find_successor(struct planner *p, const struct plan_group *g, unsigned voter,
                                struct plan_step *step);
struct plan_obstacle planner_explain_obstacle(const struct planner *p, const struct plan_group *g,
                                              unsigned lost);

/* ---- planner.c ---- */

void planner_init(struct planner *p, const struct plan_input *in);
void planner_free(struct planner *p);
uint32_t planner_random(struct planner *p, uint32_t below);
int planner_compare_u64(const void *a, const void *b);
/* Returns what the group adds to shard_load.weight_bytes. */
static inline uint64_t planner_weight(const struct plan_group *g)
{
    return max_u64(g->used_bytes, g->is_catalog ? 0 : g->size_bytes / 4);
}

/* Adds a member to the weight of its shard. */
void planner_count_member(struct planner *p, const struct plan_group *g, uint32_t disk,
                          bool is_witness);
/* Adds a voter of a coded group to disk_load.parity_excess. */
void planner_count_position(struct planner *p, uint32_t disk, unsigned position);
/* Returns true if the group's voter on this disk is a witness. */
bool planner_has_witness_on(const struct plan_group *g, uint32_t disk);
/* Notes that the group's member will leave the disk. */
void planner_count_leaving(struct planner *p, const struct plan_group *g, uint32_t disk);
/* These functions return the shard that has or would get the group. The disk must be up. */
static inline const struct plan_shard *planner_shard(const struct planner *p,
                                                     const struct plan_group *g, uint32_t disk)
{
    return &p->in->disks[disk].shard[shard_of_group(g->id, p->in->disks[disk].n_shards)];
}

static inline struct shard_load *planner_load(const struct planner *p, const struct plan_group *g,
                                              uint32_t disk)
{
    return &p->load[disk].shard[shard_of_group(g->id, p->in->disks[disk].n_shards)];
}

static inline bool planner_is_up(const struct planner *p, uint32_t disk)
{
    return disk != PLAN_NONE && p->in->disks[disk].state == PLAN_DISK_UP &&
           p->in->disks[disk].n_shards > 0;
}

/* Returns true if the disk is up and may receive members. */
bool planner_is_target(const struct planner *p, uint32_t disk);
/* Returns true if an operator has given the lost disk up. A disk that only reports the loss of its
 * storage returns when its file system is mounted again, and its vote then counts. */
bool planner_is_given_up(const struct planner *p, uint32_t disk);
/* Returns the complete copy's disk with the fewest resyncs, or PLAN_NONE if all are busy. */
uint32_t planner_source(const struct planner *p, const struct plan_group *g);
/* Removes the disks that may start no further resync from the list. Returns its new length. */
uint32_t planner_drop_busy(const struct planner *p, uint32_t *disks, uint32_t n);
/* Returns true if a majority of the voters is complete. */
bool planner_has_majority(const struct plan_group *g);
/* Returns a mask of the voters that do not work, and whose disks an operator has given up. */
unsigned planner_lost_voters(const struct planner *p, const struct plan_group *g);
/* E15: returns true if no voter of the coded group will ever need its temporary fragments. */
bool planner_can_release(const struct planner *p, const struct plan_group *g);
/* Appends the step, and counts its new learners against the limits. */
void planner_add_step(struct planner *p, const struct plan_group *g, struct plan_step step);
/* Appends a step with one learner, whose purpose is to free space on `from`. */
void planner_add_move(struct planner *p, const struct plan_group *g, enum plan_reason reason,
                      uint32_t from, uint32_t to);

/* ---- place.c ---- */

/* The disks that a new group accepts for a minority of its voters. Each value includes the earlier
 * ones. A dead disk without voters comes late, because a voter makes it count as a failure. */
enum tolerance {
    TOLERATE_NOTHING,
    TOLERATE_MAINTENANCE,
    TOLERATE_SUSPECT,
    TOLERATE_DOWN,
    TOLERATE_NEARLY_FULL,
    TOLERATE_FULL,
    TOLERATE_EMPTIED,
    TOLERATE_LOST,
};

struct search {
    const struct plan_group *group;
    /* The new member must not share a failure domain with these copies, or with the witness. */
    struct disk_set kept, witness;
    unsigned n_copies; /* After the change. */
    bool for_witness;  /* The search is for one witness instead of the missing copies. */
    unsigned vacated;  /* These voters would leave first, so their disks can take the member. */
    /* The voter that the member replaces, or NULL. In a group without a class, the new copy keeps
     * the class of this voter's disk. */
    const struct plan_member *predecessor;
    bool crosses_classes; /* A disk of any class will do. */
    enum space_purpose purpose;
    bool counts_freed;    /* As in space_demand. */
    bool accepts_purge;   /* A disk fits even if the trash must first give up space. */
    bool accepts_release; /* Likewise, for its releasable bytes. */
    uint64_t extra_bytes; /* The member needs this much beside its data. */
    bool is_required;     /* The group lacks this member, or a voter must leave. */
    bool resyncs;         /* The limit of moves into a disk applies. */
    unsigned n_avoided;   /* This many of the group's avoided disks are passed over. */
    enum tolerance tolerated;
};

/* Returns the search for the copies that the group lacks without these voters. */
struct search place_search(const struct plan_group *g, unsigned without, unsigned n_copies);
/* Returns the search for a witness beside these copies. */
struct search place_witness_search(const struct plan_group *g, struct disk_set copies);
/* Returns the search for the successor of a voter. */
struct search place_successor(const struct plan_group *g, unsigned voter,
                              enum space_purpose purpose);
/* Returns a number below 2 * n_disks for the disk's rack, or for its host if racks do not count. */
uint32_t place_domain(const struct planner *p, uint32_t disk);
/* Returns true if the disk may have copies of a volume with this class. */
bool place_suits_class(const struct planner *p, uint32_t class_id, uint32_t disk);
bool place_suits_member(const struct planner *p, const struct plan_group *g, uint32_t disk,
                        bool is_witness);
/* Returns true for a copy on a disk that does not suit its group. */
bool place_is_stray(const struct planner *p, const struct plan_group *g,
                    const struct plan_member *m);
/* Returns true for a stray copy that is in no danger where it is. */
bool place_only_changes_class(const struct planner *p, const struct plan_group *g,
                              const struct plan_member *m);
bool place_has_room(const struct planner *p, const struct search *s, struct plan_shard shard);
/* Returns the purge after which the disk has room for the search. */
struct plan_purge place_purge(const struct planner *p, const struct search *s, uint32_t disk);
/* Returns the disks of the voters that are not in `without`, and those of the learners. */
struct disk_set place_members(const struct plan_group *g, unsigned without);
/* Likewise, but without witnesses. */
struct disk_set place_copies(const struct plan_group *g, unsigned without);
/* These functions count the disks that break a rule for a group of n_copies. */
unsigned place_host_conflicts(const struct planner *p, const struct disk_set *set);
unsigned place_rack_conflicts(const struct planner *p, const struct plan_group *g,
                              const struct disk_set *set, unsigned n_copies);
enum fit place_fit(const struct planner *p, const struct search *s, uint32_t disk);
/* Chooses a witness, or disks until s->kept has s->n_copies, and appends them to step->add. Returns
 * FIT_OK, or the best fit of any disk for the member that found no place. */
enum fit place_choose(struct planner *p, struct search *s, struct plan_step *step);

/* ---- classes.c ---- */

/* Returns true if a disk of another class could take the copy that the group lacks without these
 * voters. */
bool classes_other_would_fit(const struct planner *p, const struct plan_group *g, unsigned without);
/* Returns true if the group has a copy on another class, and no working disk has its own. */
bool classes_own_is_gone(const struct planner *p, const struct plan_group *g);
/* Like place_choose(), for a search that may cross classes. It tries only the disks that need no
 * crossing, and a failure changes nothing. */
enum fit classes_choose_own(struct planner *p, struct search *s, struct plan_step *step);

/* ---- choose.c ---- */

/* Sets p->totals. */
void choose_sum_up_class(struct planner *p, uint32_t class_id);
/* Replaces *disks, which is a legal extension of s->kept, with the best one of the same size.
 * Returns false if the move should wait for a disk that has other moves. */
bool choose_best(struct planner *p, const struct search *s, struct disk_set *disks);
/* Returns true if these disks should not form another copyset. It needs the index. */
bool choose_has_enough_copysets(const struct planner *p, const struct disk_set *disks);
/* Returns true if the group should stay with the others of its volume, which has one copy. */
bool choose_packs(struct planner *p, const struct plan_group *g);
/* Returns true if `to` has less of the group's stripe set than `from`, or than its capacity calls
 * for. */
bool choose_keeps_stripe_set_spread(struct planner *p, const struct plan_group *g, uint32_t from,
                                    uint32_t to);

/* Adds moves that take a volume with one copy off the disk that has the least of it, if its other
 * disks have room. The volume must have no move. */
void choose_gather(struct planner *p, const struct plan_group *lead);

/* ---- witness.c ---- */

/* Like place_choose(), for a witness. */
enum fit witness_choose(struct planner *p, const struct search *s, struct plan_step *step);
/* The next functions fill in a step for a group that has found no disk without a member. They
 * return FIT_OK, FIT_BUSY if the step must wait, or a lower value if it would not help. */
/* Moves the witness, if its disk has room for a third copy only without it. */
enum fit witness_give_disk(struct planner *p, const struct plan_group *g, struct plan_step *step);
/* Begins to replace a copy whose successor fits only on the witness's host or rack. The reason is
 * PLAN_HEAL, PLAN_DRAIN or PLAN_MOVE. The last one only moves the witness. */
enum fit witness_make_way(struct planner *p, const struct plan_group *g, unsigned voter,
                          enum plan_reason reason, enum space_purpose purpose,
                          struct plan_step *step);

/* ---- room.c ---- */

/* Adds moves of other groups, after which each missing member of the search has a disk with room.
 * Returns true if the caller should wait for such moves, or for the space of former members. */
bool room_make(struct planner *p, const struct search *s);
/* Asks for temporary fragments to be released, or else for a purge of the trash, if a disk then has
 * room for the search. Returns true if the caller should wait. */
bool room_reclaim(struct planner *p, const struct search *s);
/* Adds the steps that release those fragments. Call it after all calls of room_reclaim(). */
void room_release(struct planner *p);
/* Adds moves from shards that refuse a purpose to shards that will still admit it. It considers the
 * purposes from SPACE_FOR_HEALING to `last`. */
void room_relieve(struct planner *p, enum space_purpose last);
/* Returns the last of those purposes that the shard admits, or else the first one. */
enum space_purpose room_last_purpose(const struct plan_shard *s);

/* ---- rebalance.c ---- */

/* Adds moves that even out the fill, or else spread stripe sets and gather volumes with one copy.
 * Returns true while it evens out the fill. */
bool rebalance(struct planner *p, bool moves_under_way);
/* Returns true if the group is idle, and all its voters are complete and on sound disks. */
bool rebalance_may_move(const struct planner *p, const struct plan_group *g);
/* Returns how many copies of the group's stripe set the disk's capacity calls for. It needs the
 * index. */
double rebalance_stripe_set_share(struct planner *p, const struct plan_group *g, uint32_t disk);
/* Returns how many more copies the disk has than that share. An even spread keeps this number
 * below 1. It needs the index. */
double rebalance_stripe_set_excess(struct planner *p, const struct plan_group *g, uint32_t disk);

/* ---- locality.c ---- */

void locality_add_moves(struct planner *p);
/* Returns true for a local copy that must not move merely to even out the fill. Its disk must be
 * up. */
bool locality_keeps(struct planner *p, const struct plan_group *g, unsigned voter);

#endif
