/* SPDX-License-Identifier: Apache-2.0 */
/* The other members that a group knows. A pointer to a contact is valid until the contacts are
 * updated. */
#ifndef QBD_REPLICA_GROUP_CONTACTS_H
#define QBD_REPLICA_GROUP_CONTACTS_H

#include "replica/peer/peer.h"

struct replica;
struct replica_group;

/* A group's knowledge of one of its members on another disk. */
struct contact {
    struct peer *first;
    struct uuid member;
    /* The latest membership that is known to list the member. */
    uint64_t slot;
    uint32_t recoveries;
    /* Since the last progress of catch-up: the member has answered, its log no longer reaches back,
     * or it is not ahead of this replica. */
    bool asked, too_old, behind;
    uint64_t omits_through; /* For a witness, the last stable slot that it has reported. */
    bool absent;            /* Its disk has answered that it does not have the member. */
    bool incomplete;        /* Its last reply to BLOCKS has said that it needs a resync. */
    bool owes_history;      /* Its HISTORY is still to come. */
    const char *obstacle;   /* Why its last reply did not help, or NULL. */
    /* Its answer to PROOF. The positions are those of its first answer. */
    struct contact_proof {
        bool has_answered, is_unproven;
        struct log_pos last, commit;
    } proof;
    /* The member as a source of the running resync. */
    struct resync_source {
        uint64_t asked_bytes;
        uint64_t avoid_until_ns;
        /* The member hangs or needs a resync itself. Until this time, no request waits for blocks
         * that it may have later. */
        uint64_t unavailable_until_ns;
        uint64_t refuses_since_ns; /* Its first refusal since it last sent blocks, or 0. */
    } source;
};

struct contacts {
    struct contact *contact;
    uint32_t n;
    /*
     * Ask every member that can be found, because the voters of the committed membership did
     * not help. That membership may be old, and all its other voters may have been replaced.
     */
    bool asks_all;
    /* The search for a later membership. */
    uint32_t search_cursor; /* For book_next(). */
    bool search_repeats;    /* The next step asks the same disks again. */
    uint64_t search_at_ns;
    /* The latest membership that the search has found. */
    uint64_t found_slot;
    unsigned n_found_voters;
};

#define contacts_for_each(c, g)                     \
    for (struct contact *c = (g)->contacts.contact; \
         c && c < (g)->contacts.contact + (g)->contacts.n; c++)

/* Adds the members of the group's memberships, and follows the address book. */
void contacts_update(struct replica_group *g);
/* Returns the group's contact on the peer's disk. It is NULL only if the group never used it. */
struct contact *contact_of(const struct replica_group *g, const struct peer *p);
/* Returns true if the member is a committed voter, and the address book has its disk. */
bool contact_votes(const struct replica_group *g, const struct contact *c);
/* Records the stable slot of the peer's reply. Returns true if the reply leaves out blocks, because
 * it is from a witness. */
bool contact_note_stable(struct replica_group *g, const struct peer *p, uint64_t stable);
/* Returns true if the contact is a witness that has freed blocks which this member needs (T6). */
bool contact_lacks_blocks(const struct replica_group *g, const struct contact *c);
/* Asks the next few disks of the cluster for a later membership. It limits its own rate. */
void contacts_search(struct replica_group *g);
/* Handles an answer to that search. */
void contacts_on_found(struct replica *r, const struct find_reply *reply);
/* Updates the contacts, and returns the number of peers that may have data that this replica lacks.
 * They are the committed voters, or all contacts if contacts.asks_all is set. */
unsigned contacts_count_peers(struct replica_group *g);
/* Returns true if the contact is one of those peers. */
bool contact_may_help(const struct replica_group *g, const struct contact *c);
/* Returns the i-th of those peers, or NULL. */
struct peer *contacts_peer(struct replica_group *g, unsigned i);
/* Returns true if n members are a quorum of this member's own or of the latest found membership.
 * The group may have fewer voters than when this member fell behind. */
bool contacts_are_quorum(const struct replica_group *g, unsigned n);

#endif
