/* SPDX-License-Identifier: Apache-2.0 */
/* A shard's members of groups. Each has an acceptor, whose effects become records and replies. */
#ifndef QBD_REPLICA_GROUP_GROUP_H
#define QBD_REPLICA_GROUP_GROUP_H

#include "consensus/acceptor.h"
#include "replica/group/changes.h"
#include "replica/group/contacts.h"
#include "replica/group/credits.h"
#include "replica/group/divergence.h"
#include "replica/group/reports.h"
#include "replica/group/trace.h"

#define CATCHUP_PIECE_BYTES (4u << 20)
#define CATCHUP_PIECE_ENTRIES 1024u
#define GROUP_LABEL_BYTES (sizeof "volume  (part 4294967295)" + NAME_MAX_BYTES + 2)

enum group_state {
    GROUP_UP_TO_DATE,
    GROUP_LEARNER_COMPLETE,
    GROUP_BEHIND,
    GROUP_NEEDS_RESYNC,
    GROUP_RESYNCING,
    GROUP_DIVERGED,
    GROUP_RETIRED,
    GROUP_IN_QUARANTINE,
    GROUP_STORAGE_LOST
};

#define GROUP_STATES (GROUP_STORAGE_LOST + 1)

struct replica_group {
    struct list link; /* In groups.live, groups.quarantined or groups.dropped. */
    enum { GROUP_LIVE, GROUP_QUARANTINED, GROUP_DROPPING, GROUP_DROPPED } life; /* See drop.c. */
    struct replica *replica;
    uint64_t id; /* Its member_key(). Other daemons and people need group_of_key() of it. */
    char label[GROUP_LABEL_BYTES]; /* "volume NAME", for messages. */
    struct acceptor acceptor;
    bool streaming;           /* The group counts in streams.n. */
    struct list starved_link; /* In streams.starved, or linked to itself. */
    uint64_t window_opens_ns; /* Until then the window is closed, while memory is short. */
    uint64_t chosen;          /* The highest slot that a front end has announced as chosen. */
    uint64_t stable;          /* Likewise for the stable slot. It may be above the applied slot. */
    struct list deferred;     /* struct deferred, in order of `after` */
    uint32_t n_store_reads;   /* The front ends' requests that the store is working on. */
    struct contacts contacts;
    uint64_t peer_helped_ns; /* When a peer last sent a useful reply. */
    struct divergence divergence;
    bool is_unproven;       /* It answers no holder (replica/server/proof.h). */
    enum group_state state; /* The state at the last behind_note_state(). */
    uint64_t state_since_ns;
    struct accept_trace trace;
    struct reports reports;
    struct inventory_entry inventory;

    /* The state of the modules above, which they define and allocate. */
    struct behind *behind;
    struct read_list *waiting_reads;
    struct waiting_pulls *waiting_pulls; /* NULL if there are none. */
    struct failed_reads *failed_reads;   /* NULL if there are none. */
    struct verification *verification;   /* NULL if there is none. */
    uint32_t n_repairs;                  /* This group's share of replica.repairs. */
};

/* Returns the group's flow in the shard's fair queues. */
static inline uint64_t group_flow(const struct replica_group *g)
{
    const struct label *label = &g->acceptor.committed.label;
    return label->flags & LABEL_CATALOG ? FAIR_URGENT : label_volume(label, group_of_key(g->id));
}

static inline bool replica_is_coded(const struct replica_group *g)
{
    return label_is_coded(&g->acceptor.committed.label);
}

static inline bool replica_is_witness(const struct replica_group *g)
{
    return member_is_witness(&g->acceptor.identity);
}

static inline uint64_t group_volume(const struct replica_group *g)
{
    return label_volume(&g->acceptor.committed.label, group_of_key(g->id));
}

/* Returns true if a holder will deliver the entries that the member lacks. That needs recent beats,
 * because a broken link can leave a stream open for hours. */
bool group_has_live_stream(const struct replica_group *g);

/* Returns the volume's number for a block of the group. Messages for people must name that one. */
unsigned long long group_volume_block(const struct replica_group *g, uint64_t block);

/* The events of a group that concern the modules above. */
struct groups_handler {
    /* The log lacks the chosen position `target`. The callback must not step the acceptor. */
    void (*on_behind)(struct replica_group *g, const struct log_pos *target);
    void (*on_divergence_changed)(struct replica_group *g);
    void (*on_complete)(struct replica_group *g); /* A resync has ended. */
    void (*on_outvoted)(struct replica_group *g); /* See divergence_is_outvoted(). */
    void (*on_released)(struct replica_group *g); /* A dropped group must be freed now. */
};

struct shard_groups {
    const struct groups_handler *handler;
    struct list live, quarantined;
    struct hash live_by_id, quarantined_by_id;
    struct list dropped; /* Newest first. */
    struct acceptor_effects effects;
    uint8_t *scratch; /* An encoding buffer for a header and WIRE_BODY_MAX bytes. */
};

void group_lists_init(struct replica *r, const struct groups_handler *handler);
/* Calls on_released for all groups. */
void group_lists_free(struct replica *r);
/* Adds a live group, without the state of the modules above. */
struct replica_group *group_new(struct replica *r, const struct acceptor_state *s);
void group_free(struct replica_group *g);
/* Removes the group from groups.live or groups.quarantined. */
void group_unlist(struct replica_group *g);
/* For a request that names no member. Returns the disk's member of the group, or NULL. Of two
 * members, it prefers the one that is not quarantined, and then the one that votes. */
struct replica_group *replica_find_foremost(struct replica *r, uint64_t group);
/* Returns the live member with this member_key(), or NULL. */
struct replica_group *replica_find_group(struct replica *r, uint64_t group);
/* Like replica_find_group(), but also finds a quarantined member. */
struct replica_group *replica_find_member(struct replica *r, uint64_t group);
/* Executes the effects in groups.effects, in order. */
void replica_run_effects(struct replica_group *g);
/* Steps the group's acceptor and executes the resulting effects. */
void replica_step(struct replica_group *g, struct acceptor_event *ev);
/* Encodes a reply now, and keeps it until replica_send_deferred() is called with at least
 * `after`. */
void replica_defer(struct replica_group *g, uint32_t connection, const struct msg *m,
                   uint64_t after);
/* Sends a reply once all records of the group so far are durable. */
void replica_reply_when_durable(struct replica_group *g, const struct caller *c,
                                const struct msg *m);
void replica_send_deferred(struct replica_group *g, uint64_t through);
void replica_discard_deferred(struct replica_group *g);
/*
 * Stores the applied slot and its ballot in *ret. Returns false if the log does not reach back to
 * that slot.
 */
bool replica_applied_pos(const struct replica_group *g, struct log_pos *ret);
/* Moves a member between groups.live and groups.quarantined, and does nothing else. */
void group_set_quarantine(struct replica_group *g, bool on);
/* Returns true for a witness that has all blocks, and no copy beside it on this disk. */
bool group_can_become_copy(const struct replica_group *g);
/* Frees the group if it was dropped and nothing refers to it any more. */
void group_release_if_dropped(struct replica_group *g);

#endif
