/* SPDX-License-Identifier: Apache-2.0 */
/* Decides who may take the space of a shard (docs/reference/space.md#limits). This is the only
 * place with limits for the fill. Its functions are pure.
 *
 * The store's reserve for overwrites, trims and small writes ranks above all purposes, because it
 * is not part of the capacity that a shard reports. */
#ifndef QBD_MANAGER_PLAN_SPACE_H
#define QBD_MANAGER_PLAN_SPACE_H

#include <stdbool.h>
#include <stdint.h>

struct plan_shard {
    uint64_t capacity_bytes, used_bytes;
    /* If it is above the capacity, the shard can grow to this size with the free space of the
     * disk's other shards. The fields with "others" are the sums of those shards. */
    uint64_t limit_bytes;
    uint64_t others_capacity_bytes, others_used_bytes;
    uint32_t regions, regions_max;
    uint32_t groups, groups_max;
    uint32_t open_groups; /* Those with a holder. Only the input of the planner has this number. */
    /* The parts of the used space that deleted volumes can give up. */
    uint64_t trash_bytes, others_trash_bytes;
    uint32_t trash_regions;
    /* The part that healing and the moves under way will free: temporary data and former members.
     */
    uint64_t transient_bytes;
    /* The part that former members have and need not keep, also for a while after their drop. */
    uint64_t freeing_bytes;
};

/* The reason for which space is needed. No purpose may fill a shard further than an earlier one. */
enum space_purpose {
    SPACE_FOR_REDUNDANCY, /* A new member of a group that survives no further failure. */
    SPACE_FOR_WRITES,
    SPACE_FOR_JOB,     /* The peak of a job, such as a restore or a round of a mirror. */
    SPACE_FOR_HEALING, /* Any other member that a group needs, and a clone. */
    SPACE_FOR_SNAPSHOT,
    SPACE_FOR_VOLUME,
    SPACE_FOR_BALANCE, /* An optional move. */
};

struct space_demand {
    enum space_purpose purpose;
    uint64_t bytes, map_bytes;
    bool adds_member;
    bool counts_freed; /* The trash and the transient bytes do not count toward the limit. */
};

enum space_answer {
    SPACE_REFUSED,
    SPACE_AFTER_PURGE, /* The demand fits only if the trash gives up space. */
    SPACE_GRANTED,
};

/* Grants a demand if the shard can store it now, and stays below the purpose's limit. */
enum space_answer space_ask(const struct plan_shard *s, struct space_demand demand);
/* Returns true if the shard's present fill is below the purpose's limit. */
bool space_admits(const struct plan_shard *s, enum space_purpose purpose);
/* Likewise for a fill in percent, or for the number of members alone. */
bool space_admits_fill(double fill_percent, enum space_purpose purpose);
bool space_admits_members(uint32_t n, uint32_t n_max, enum space_purpose purpose);

/* Returns how many bytes the shard can take until it reaches the purpose's limit. The result is
 * negative if the shard is beyond that limit. */
int64_t space_room_bytes(const struct plan_shard *s, enum space_purpose purpose);
/* Returns the shard as it would be after a purge of the whole trash. */
struct plan_shard space_without_trash(struct plan_shard s);

/* Members do not report their maps, so this returns an upper bound. The group has these bytes and
 * this size. All maps of a shard with one of its copies take at most all_maps_bytes. */
uint64_t space_map_bytes(uint64_t bytes, uint64_t size_bytes, uint64_t all_maps_bytes);
/* Returns the fill from which the purpose is refused. */
unsigned space_limit_percent(enum space_purpose purpose);
/* Returns the part of a capacity that the purpose may fill, in the unit of the capacity. */
uint64_t space_share(uint64_t capacity, enum space_purpose purpose);
/* Returns how full a shard is, from 0 to 100, in blocks, in region rows or in groups. */
double plan_fill_percent(const struct plan_shard *s);

#endif
