/* SPDX-License-Identifier: Apache-2.0 */
/* Ballots, labels and memberships, and the meaning of each count of members.
 *
 * A vote and a copy of the data are different things. Code outside consensus/ asks the functions
 * of this header about either, and never divides a number of voters itself. */
#ifndef QBD_BASE_PROTO_MEMBERSHIP_H
#define QBD_BASE_PROTO_MEMBERSHIP_H

#include "base/util/types.h"

/* Ballots order proposers, first by counter and then by proposer ID. No proposer uses the counter
 * 0. See docs/internals/protocol.md#state. */
struct ballot {
    uint64_t counter;
    struct uuid proposer;
};

/* Higher counters are rejected as corrupt, because no proposer could ever outbid them. */
#define BALLOT_COUNTER_MAX (UINT64_C(1) << 62)

static inline int ballot_compare(const struct ballot *a, const struct ballot *b)
{
    if (a->counter != b->counter)
        return a->counter < b->counter ? -1 : 1;
    return memcmp(a->proposer.b, b->proposer.b, sizeof a->proposer.b);
}

static inline bool ballot_equal(const struct ballot *a, const struct ballot *b)
{
    return ballot_compare(a, b) == 0;
}

/* A position in a group's log: a slot and the ballot under which its entry was FIRST proposed.
 * Slots start at 1. Slot 0 with the zero ballot is the beginning of every log. */
struct log_pos {
    uint64_t slot;
    struct ballot e;
};

#define MEMBERS_MAX 7
/* The largest size of a group, in blocks. It is limited by the region numbers on disk. */
#define GROUP_BLOCKS_MAX (UINT64_C(1) << 46)

/* A member is one disk's replica of one group. Its identity begins with this many bytes of its
 * disk's identity. The next four bytes are drawn for this member alone, so an identity that has
 * left a membership never returns. The last byte is its position, which it keeps for life. */
#define MEMBER_DISK_BYTES 11
#define MEMBER_POSITION_BYTE 15

/* Says which part of the group's data a member stores. Unless the group is coded, all values
 * below POSITION_SECOND_WITNESS mean a full copy. */
enum member_position {
    POSITION_COPY = 0,
    /* In a coded group: one fragment of each stripe (base/proto/erasure.h). */
    POSITION_FIRST_BLOCK = 1,
    POSITION_SECOND_BLOCK = 2,
    POSITION_PARITY = 3,
    /* The same roles, for a member that has begun beside another one. */
    POSITION_SECOND_COPY = 253,
    POSITION_SECOND_WITNESS = 254,
    POSITION_WITNESS = 255, /* Only the blocks that a copy may lack (docs/internals/witness.md). */
};

static inline struct uuid member_identity(const struct uuid *disk, uint32_t random,
                                          enum member_position position)
{
    struct uuid member = *disk;
    memcpy(member.b + MEMBER_DISK_BYTES, &random, sizeof random);
    member.b[MEMBER_POSITION_BYTE] = (uint8_t)position;
    return member;
}

static inline unsigned member_position(const struct uuid *member)
{
    return member->b[MEMBER_POSITION_BYTE];
}

/* The argument must be the identity of a member, and not that of a disk. */
static inline bool member_is_witness(const struct uuid *member)
{
    return member->b[MEMBER_POSITION_BYTE] >= POSITION_SECOND_WITNESS;
}

/* While a disk changes its role, it has a copy and a witness of one group. Exactly one of them is
 * a second member, and it remains one for life (docs/internals/witness.md#changing-the-role). */
#define SECOND_MEMBER_KEY_BIT (UINT64_C(1) << 63) /* No group's id has this bit. */

static inline bool member_is_second(const struct uuid *member)
{
    return member->b[MEMBER_POSITION_BYTE] == POSITION_SECOND_COPY ||
           member->b[MEMBER_POSITION_BYTE] == POSITION_SECOND_WITNESS;
}

static inline uint64_t group_of_key(uint64_t key)
{
    return key & ~SECOND_MEMBER_KEY_BIT;
}

/* Returns the number that takes the place of the group's id on the member's disk. */
static inline uint64_t member_key(uint64_t group, const struct uuid *member)
{
    return group_of_key(group) | (member_is_second(member) ? SECOND_MEMBER_KEY_BIT : 0);
}

/* Returns the key of the other member that the same disk may have of the group. */
static inline uint64_t member_sibling_key(uint64_t key)
{
    return key ^ SECOND_MEMBER_KEY_BIT;
}

/* Returns true if two identities, of members or of disks, belong to the same disk. */
static inline bool uuid_same_disk(const struct uuid *a, const struct uuid *b)
{
    return memcmp(a->b, b->b, MEMBER_DISK_BYTES) == 0;
}

enum label_state {
    LABEL_LIVE = 0,
    LABEL_CREATING = 1, /* The volume admits no client yet. */
    LABEL_DELETED = 2,  /* This state is final. */
};

#define SMALL_SECTOR_BYTES 512u

enum label_flag {
    LABEL_READ_ONLY = 1,
    LABEL_CATALOG = 2, /* The volume is the managers' catalog, and is never exported. */
    /* The volume was created as a clone, so its members tell blocks that were never written from
     * zeroes. The flag stays when the clone is flattened. */
    LABEL_CLONE = 4,
    /* The volume is in the trash, or its deletion was deferred. It only serves its clones. */
    LABEL_HIDDEN = 8,
    /* Devices have sectors of SMALL_SECTOR_BYTES instead of BLOCK_SIZE. The flag changes only
     * while no client is connected. It also applies to the volume's snapshots. */
    LABEL_SMALL_SECTORS = 16,
    LABEL_CSI = 32, /* A login with the role csi may change the volume. */
    /* An operator has made the attachment, so its host needs no element in the list of clients. */
    LABEL_ADMITS_ATTACHED = 64,
    LABEL_MULTI_WRITER = 128, /* The volume has no writer's lock (base/proto/writer_lock.h). */
};
/* These flags may change whenever a volume admits ACTION_SET (base/proto/permit.h). */
#define LABEL_SETTABLE_FLAGS (LABEL_CSI | LABEL_MULTI_WRITER)

/* Identifies a snapshot. All zeroes mean "none". */
struct snapshot_ref {
    struct uuid id;    /* It is random, and is never used again. */
    struct log_pos at; /* The entry that took the snapshot. */
};

/* The snapshot from which a clone reads the blocks that it has not written. All zeroes mean
 * "none". */
struct clone_base {
    uint64_t group;
    struct snapshot_ref snapshot;
    uint64_t size_blocks; /* The snapshot's. The base reads as zeroes beyond it. */
};

#define CLONE_DEPTH_MAX 8 /* The longest chain of bases. */

/* A rewrite, which every holder of the volume continues (docs/internals/snapshots.md). */
enum label_rewrite {
    LABEL_REWRITE_NONE = 0,
    LABEL_REWRITE_FLATTEN = 1,
    LABEL_REWRITE_ROLLBACK = 2, /* The volume admits no client. */
};

/* The phase of the label's rollback, or the outcome of the last one. */
enum rollback_state {
    ROLLBACK_NONE = 0,
    ROLLBACK_CHECKING = 1,   /* No block has changed yet. */
    ROLLBACK_RECHECKING = 2, /* It checks, but has replaced a rollback that had begun to copy. */
    ROLLBACK_COPYING = 3,
    ROLLBACK_DONE = 4,
    ROLLBACK_PARTIAL = 5, /* It was canceled after the copy had begun. */
    /* With the following outcomes, no block has changed. */
    ROLLBACK_CANCELED = 6,
    ROLLBACK_UNREADABLE = 7,
    ROLLBACK_NO_SPACE = 8,
};

/* The rates that all clients of a volume may use together. 0 means no limit. */
struct rate_limit {
    uint32_t iops;
    uint32_t kib_per_s;
};

/* Describes a hidden volume that can still be undeleted. Any other volume has the keep_s 0. */
struct trash_entry {
    uint32_t keep_s;           /* How long the volume stays in the trash. */
    uint32_t deleted_s;        /* Since the epoch. The expiry does not depend on it. */
    char name[NAME_MAX_BYTES]; /* The name that the volume had. */
};

/* The level from which a credential writes from one machine (docs/internals/machines.md). */
#define MACHINES_LEVEL 4u
#define LABEL_BOOTS_MAX 16u

/* The machines that write with the volume's credentials. 0 means that none is recorded. A volume in
 * the trash has no writers, so this struct takes the place of struct trash_entry. */
struct label_machines {
    uint32_t zero;            /* It overlaps trash_entry.keep_s. */
    uint32_t lock_place : 31; /* See struct writer_claim. It stays after a release. */
    /* The label's own token has ended, although the volume is shared and has no new one. */
    uint32_t token_is_retired : 1;
    uint32_t boot[LABEL_BOOTS_MAX]; /* For the attached hosts, in their order (client_list.h). */
};
static_assert(sizeof(struct label_machines) == sizeof(struct trash_entry), "they share a place");

#define SPANS_MAX 18u
#define LAYOUT_WIDTH_MAX 8u
#define LAYOUT_GROUPS_MAX 1024u

/* Groups of a volume that were created together (base/proto/layout.h). */
struct span {
    uint64_t first_group;       /* The other groups have the following ids. */
    uint32_t group_chunks : 18; /* The size of each group, in MiB. */
    uint32_t n_rows : 10;       /* The number of stripe sets. */
    uint32_t width : 4;         /* The groups in each stripe set. */
} __attribute__((packed, aligned(4)));

static inline uint32_t span_n_groups(const struct span *s)
{
    return (uint32_t)s->n_rows * s->width;
}

#define DISK_CLASS_BYTES 16
#define LABEL_CLIENTS_BYTES 2128

/* A group's description of itself (docs/internals/cluster.md). Texts are padded with NULs. */
struct label {
    char name[NAME_MAX_BYTES];
    /* The host to which the volume is attached exclusively, or "" if the volume is shared. */
    char attached_to[NAME_MAX_BYTES];
    uint64_t token; /* The fencing token. Client connections end when it changes. */
    /* Managers use the catalog with the highest generation. In a further group, it is the lead
     * group's count of recoveries when the further group was created. */
    uint64_t generation;
    uint32_t recoveries; /* `qbd recover` raises it. Slots are comparable only at equal counts. */
    uint8_t state;       /* enum label_state */
    uint8_t flags;       /* enum label_flag */
    uint8_t n_replicas;  /* The copies that the operator wants. Two come with a witness. */
    uint8_t level;       /* The format level that a daemon needs to use the group. */
    struct clone_base base;
    /* The slot of the snapshot of the current or last rollback, and the last slot before it. */
    uint64_t rollback_to, rollback_from;
    uint32_t table_version;     /* Counts the changes of the group's table (base/proto/table.h). */
    uint8_t rewrite;            /* enum label_rewrite */
    uint8_t rollback_state : 6; /* enum rollback_state */
    /* The next two bits need ROLLBACK_JOB_LEVEL. With the first one, the job that rolls back a list
     * keeps clients out, also before and after the volume's own rewrite. */
    uint8_t closed_by_job : 1;
    uint8_t left_incomplete : 1; /* See label_has_half_rollback(). */
    uint8_t n_data_fragments;    /* STRIPE_BLOCKS in a coded group, or else 0. It never changes. */
    uint8_t mirror_role;         /* enum mirror_role (base/proto/mirror.h) */
    union {
        uint64_t rollback_room_bytes; /* For the check: the disks' free space, or 0 to ignore it. */
        uint64_t rollback_need_bytes; /* With ROLLBACK_NO_SPACE. */
        uint64_t rollback_bad_offset; /* With ROLLBACK_UNREADABLE: the first byte of the chunk. */
    };
    /* The fields up to `span` tie the groups of a volume together (docs/internals/wide.md). */
    uint64_t lead_group; /* In a further group, the id of its lead group. In a lead group, 0. */
    /* The lead group raises it for each change that the further groups must repeat. They then copy
     * it. */
    uint64_t change_number;
    /* In a lead group: 0, or the slot of the first change that some further group may not have
     * repeated. */
    uint64_t unsettled_from;
    uint32_t handled_recoveries; /* The count of recoveries that a holder has acted upon. */
    union {
        /* In a further group: the lead group may list it only at this version of its table. */
        uint32_t lead_table_version;
        uint32_t untrimmed_end_mib; /* In a lead group. See label_untrimmed_end(). */
    };
    struct span span[SPANS_MAX]; /* Unused spans are zero. */
    struct rate_limit limit;
    union {
        struct trash_entry trash;       /* If its keep_s is not 0. */
        struct label_machines machines; /* Otherwise. See label_machines(). */
    };
    char disk_class[DISK_CLASS_BYTES]; /* The class of the disks that it may use, or "" for all. */
    /* See base/proto/client_list.h and writer_lock.h. It is the last field, because a disk stores
     * its end apart. */
    char clients[LABEL_CLIENTS_BYTES];
};
static_assert(sizeof(struct label) == 2720, "label has no padding");

/* The level of a label that uses no later format. It is independent of the cluster's level. */
#define LABEL_BASE_LEVEL 1u

/* The level of the jobs that roll back and clone lists, and of their bits in the label. */
#define ROLLBACK_JOB_LEVEL 3u

/* Returns true if a rollback keeps all clients out. */
static inline bool label_is_rolling_back(const struct label *l)
{
    return l->rewrite == LABEL_REWRITE_ROLLBACK || l->closed_by_job;
}

/* Returns true if a canceled rollback has changed a part of the volume, or other volumes of its
 * list. That lasts until a rollback finishes, or until an operator accepts the contents. */
static inline bool label_has_half_rollback(const struct label *l)
{
    return l->rollback_state == ROLLBACK_PARTIAL || l->left_incomplete;
}

static inline void label_accept_half_rollback(struct label *l)
{
    l->left_incomplete = false;
    if (l->rollback_state == ROLLBACK_PARTIAL)
        l->rollback_state = ROLLBACK_NONE;
}

/* The erasure code (docs/internals/erasure.md). */
#define ERASURE_LEVEL 2u
#define ERASURE_MEMBERS 3u
#define STRIPE_BLOCKS 2u

static inline bool label_is_coded(const struct label *l)
{
    return l->n_data_fragments != 0;
}

/* Returns the number of blocks of which the group's size and entries are multiples. A member keeps
 * one block for so many blocks of data. */
static inline uint32_t label_unit_blocks(const struct label *l)
{
    return label_is_coded(l) ? STRIPE_BLOCKS : 1;
}

static inline bool label_is_further(const struct label *l)
{
    return l->lead_group != 0;
}

/* Returns the id of the volume to which the group with this label belongs. */
static inline uint64_t label_volume(const struct label *l, uint64_t group)
{
    return label_is_further(l) ? l->lead_group : group;
}

/* After a shrink, the lead group's label says how far data may still lie beyond the volume's end
 * (docs/internals/resize.md). */
#define SHRINK_UNIT_BLOCKS UINT64_C(256)

/* Returns the block at which the untrimmed range ends, or 0 if there is no such range. */
static inline uint64_t label_untrimmed_end(const struct label *l)
{
    return label_is_further(l) ? 0 : l->untrimmed_end_mib * SHRINK_UNIT_BLOCKS;
}

/* The spans of a volume cover at most 2^28 MiB, so the end fits. */
static inline void label_set_untrimmed_end(struct label *lead, uint64_t block)
{
    lead->untrimmed_end_mib = (uint32_t)((block + SHRINK_UNIT_BLOCKS - 1) / SHRINK_UNIT_BLOCKS);
}

/* Returns true if `qbd recover` has changed the group, and no holder has acted upon that yet. It
 * matters only in a volume with further groups. */
static inline bool label_is_newly_recovered(const struct label *l)
{
    return l->handled_recoveries != l->recoveries;
}

/* A recovered lead group may have forgotten change numbers, so each count of recoveries has its own
 * range. */
static inline uint64_t label_first_change_number(uint32_t recoveries)
{
    return (uint64_t)recoveries << 32;
}

/* Returns true if some group may still lack the snapshot that the lead group has taken at this
 * slot. */
static inline bool label_snapshot_is_pending(const struct label *lead, uint64_t slot)
{
    return lead->unsettled_from != 0 && slot >= lead->unsettled_from;
}

static inline bool label_is_in_trash(const struct label *l)
{
    return l->trash.keep_s > 0 && l->state == LABEL_LIVE;
}

/* Returns zeroes for a volume in the trash. */
static inline const struct label_machines *label_machines(const struct label *l)
{
    static const struct label_machines none;
    return l->trash.keep_s == 0 ? &l->machines : &none;
}

/* Returns the struct for a change, which gives the label MACHINES_LEVEL. */
static inline struct label_machines *label_edit_machines(struct label *l)
{
    assert(l->trash.keep_s == 0);
    l->level = (uint8_t)max_u64(l->level, MACHINES_LEVEL);
    return &l->machines;
}

static inline uint32_t label_sector_bytes(const struct label *l)
{
    return l->flags & LABEL_SMALL_SECTORS ? SMALL_SECTOR_BYTES : BLOCK_SIZE;
}

/* Says how far a shard had durably come. A disk that was restored or copied cannot confirm a newer
 * stamp of itself. All zeroes mean "none". */
struct stamp {
    uint64_t incarnation; /* Counts the shard's starts. */
    uint64_t nonce;       /* Drawn at that start. */
    uint64_t batch;       /* The last durable WAL batch. */
};

/* A group's voters, learners, size and label from a given slot on. The layout is fixed, because a
 * MEMBER entry contains this struct on the wire and on disk. */
struct membership {
    uint64_t slot; /* the entry's slot; 0 for the group's initial membership */
    uint8_t n_voters;
    uint8_t n_learners;
    uint64_t size_blocks : 48; /* 0 means the size at creation (docs/guide/volumes.md) */
    struct uuid voter[MEMBERS_MAX];
    struct uuid learner[MEMBERS_MAX];
    struct label label;
};
static_assert(sizeof(struct membership) == 16 + 2 * MEMBERS_MAX * 16 + sizeof(struct label),
              "membership has no padding");

/* The size of the smallest quorum. Only consensus/ and the functions below use it. */
static inline unsigned membership_quorum_size(unsigned n_voters)
{
    return n_voters / 2 + 1;
}

/* Returns how many of the `n_working` voters may still fail before the rest is no quorum. The
 * result is negative if they are no quorum now. */
static inline int membership_failures_tolerated(unsigned n_voters, unsigned n_working)
{
    return (int)n_working - (int)membership_quorum_size(n_voters);
}

/* Returns true if `n` of a group's `n_voters` voters are a quorum. Any two quorums share a voter.
 * This says nothing about the number of copies. */
static inline bool membership_is_majority(unsigned n_voters, unsigned n)
{
    return membership_failures_tolerated(n_voters, n) >= 0;
}

static inline bool membership_has_quorum(const struct membership *m, unsigned n)
{
    return membership_is_majority(m->n_voters, n);
}

/* Returns true if the voters other than `n_absent` of them are a quorum. */
static inline bool membership_has_quorum_without(const struct membership *m, unsigned n_absent)
{
    return n_absent < m->n_voters && membership_has_quorum(m, m->n_voters - n_absent);
}

static inline bool membership_has_voter(const struct membership *m, const struct uuid *identity)
{
    for (unsigned i = 0; i < m->n_voters && i < MEMBERS_MAX; i++)
        if (uuid_equal(&m->voter[i], identity))
            return true;
    return false;
}

static inline bool membership_has_learner(const struct membership *m, const struct uuid *identity)
{
    for (unsigned i = 0; i < m->n_learners && i < MEMBERS_MAX; i++)
        if (uuid_equal(&m->learner[i], identity))
            return true;
    return false;
}

static inline bool membership_lists(const struct membership *m, const struct uuid *identity)
{
    return membership_has_voter(m, identity) || membership_has_learner(m, identity);
}

/* Returns true if the member counts as a full copy of the group's blocks. A learner does not. */
static inline bool membership_stores_data(const struct membership *m, const struct uuid *identity)
{
    return membership_has_voter(m, identity) && !member_is_witness(identity);
}

static inline unsigned membership_count_copies(const struct membership *m)
{
    unsigned n = 0;
    for (unsigned i = 0; i < m->n_voters && i < MEMBERS_MAX; i++)
        n += membership_stores_data(m, &m->voter[i]);
    return n;
}

/* Counts only voters. */
static inline unsigned membership_count_witnesses(const struct membership *m)
{
    return m->n_voters - membership_count_copies(m);
}

/* Returns true if a voter or a learner is a witness. */
static inline bool membership_lists_witness(const struct membership *m)
{
    for (unsigned i = 0; i < MEMBERS_MAX; i++)
        if ((i < m->n_voters && member_is_witness(&m->voter[i])) ||
            (i < m->n_learners && member_is_witness(&m->learner[i])))
            return true;
    return false;
}

/* Returns true if some member keeps blocks only until the stable slot passes them. */
static inline bool membership_has_stable_slot(const struct membership *m)
{
    return label_is_coded(&m->label) || membership_lists_witness(m);
}

/* Returns the voter at a position of a coded group. Only a recovery leaves a position without a
 * voter, and the result is then NULL. */
static inline const struct uuid *membership_voter_at(const struct membership *m, unsigned position)
{
    for (unsigned i = 0; i < m->n_voters && i < MEMBERS_MAX; i++)
        if (member_position(&m->voter[i]) == position)
            return &m->voter[i];
    return NULL;
}

/* Returns true if `a` supersedes `b`. Both are committed memberships of one group. */
static inline bool membership_is_later(const struct membership *a, const struct membership *b)
{
    if (a->label.recoveries != b->label.recoveries)
        return a->label.recoveries > b->label.recoveries;
    return a->slot > b->slot;
}

/* Returns true if both memberships have the same voters, in any order. */
static inline bool membership_same_voters(const struct membership *a, const struct membership *b)
{
    bool same = a->n_voters == b->n_voters;
    for (unsigned i = 0; same && i < a->n_voters; i++)
        same = membership_has_voter(b, &a->voter[i]);
    return same;
}

static inline uint64_t membership_size(const struct membership *m, uint64_t created_blocks)
{
    return m->size_blocks ? m->size_blocks : created_blocks;
}

#endif
