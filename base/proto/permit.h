/* SPDX-License-Identifier: Apache-2.0 */
/* The table of a volume's conditions and of the actions that they allow
 * (docs/reference/conditions.md). The manager, the holder and the admission of clients ask it.
 *
 * Several conditions can hold at once, and each of them must allow every action of a change. A
 * volume without a condition is an ordinary one, which allows every action that has a name. Rights,
 * space, layouts, and rules about several volumes or one particular snapshot are decided elsewhere.
 */
#ifndef QBD_BASE_PROTO_PERMIT_H
#define QBD_BASE_PROTO_PERMIT_H

#include "base/proto/table.h"
#include "base/util/why.h"

/* If several conditions refuse an action, the first one gives the reason. Each of the first four
 * excludes all others. */
enum volume_condition {
    IS_CREATING,
    IS_IN_TRASH,
    IS_HIDDEN, /* Its deletion is deferred until its last clone is gone. */
    IS_DELETED,
    IS_RESTORING, /* It is a draft (base/proto/draft.h). */
    IS_MIRRORED,  /* A mirror lists it, in any role. Only the catalog knows this. */
    IS_DEMOTED,
    IS_RECEIVING,
    IS_COMPLETE,
    IS_ROLLING_BACK,
    IS_FLATTENING,
    IS_ATTACHED, /* Exclusively. */
    IS_SHARED,   /* Hosts have attached it with --shared, and have tokens of their own. */
    IS_LOCKED,   /* A client has the writer's lock (base/proto/writer_lock.h). */
    IS_READ_ONLY,
    /* Its claim was deleted, and its snapshots keep it (base/api/claim.h). Only the manager checks
     * this. */
    IS_DELETED_CLAIM,
    N_VOLUME_CONDITIONS,
};

/* A set of conditions has this bit for each of them. */
#define CONDITION(c) (UINT32_C(1) << (c))
#define CONDITIONS_ALL (CONDITION(N_VOLUME_CONDITIONS) - 1)
#define CONDITIONS_OF_MIRROR                                                    \
    (CONDITION(IS_MIRRORED) | CONDITION(IS_DEMOTED) | CONDITION(IS_RECEIVING) | \
     CONDITION(IS_COMPLETE))

/* Healing, moves, detaching, fencing and the release of a pin are maintenance. They are not listed
 * as actions, because no condition may prevent them. */
enum volume_action {
    ACTION_CONNECT = 1 << 0, /* An NBD client uses the present contents. */
    ACTION_ATTACH = 1 << 1,
    ACTION_SET = 1 << 2,           /* Any property that has no action of its own. */
    ACTION_PLACE = 1 << 3,         /* Sets the number of replicas, or the class of their disks. */
    ACTION_SET_READ_ONLY = 1 << 4, /* Turns it on. */
    ACTION_RENAME = 1 << 5,
    ACTION_GROW = 1 << 6,
    ACTION_SHRINK = 1 << 7,
    ACTION_SNAPSHOT = 1 << 8,
    ACTION_READ_SNAPSHOT = 1 << 9, /* Backups and exports do so. */
    ACTION_DELETE_SNAPSHOT = 1 << 10,
    ACTION_CLONE = 1 << 11,
    ACTION_FLATTEN = 1 << 12,
    ACTION_ROLL_BACK = 1 << 13,
    ACTION_CANCEL = 1 << 14, /* Ends a flatten or a rollback early. */
    ACTION_SCHEDULE = 1 << 15,
    ACTION_MIRROR = 1 << 16, /* Lists the volume in a mirror. */
    ACTION_DEMOTE = 1 << 17,
    ACTION_FOLLOW = 1 << 18, /* Any other change of the role in a mirror, such as a promotion. */
    ACTION_TRASH = 1 << 19,
    ACTION_UNDELETE = 1 << 20,
    ACTION_DESTROY = 1 << 21, /* Deletes it for good, at once or deferred. */
    ACTION_FINISH_CREATION = 1 << 22,
    ACTION_SET_SECTOR_SIZE = 1 << 23,
    ACTION_UNKNOWN = 1 << 24, /* A difference that has no name. It is always refused. */
};

struct permit_row {
    const char *name;
    uint32_t allows; /* A set of enum volume_action. */
    /* The further actions of the condition's owner: the restore, the mirror, or a repair. */
    uint32_t owner_may;
    int error;
    /* The reason and the way forward. VOLUME, HOST and WRITER are placeholders. */
    const char *refusal;
};

extern const struct permit_row permit_rows[N_VOLUME_CONDITIONS];

/* Returns the set of conditions that the label of a lead group shows. */
uint32_t label_conditions(const struct label *label);

static inline bool label_is(const struct label *label, enum volume_condition c)
{
    return label_conditions(label) & CONDITION(c);
}

/* Returns the set of actions that turn `from` into `to`. Both are memberships of a lead group. */
uint32_t permit_actions(const struct membership *from, const struct membership *to,
                        const struct table_change *table_change);

/* Sets `why` to the refusal of a condition that holds. */
void permit_explain(enum volume_condition c, const struct label *label, struct why *why);

/* Returns 0 if all `conditions` allow all `actions`. The caller is the owner of the conditions in
 * `owned`. Otherwise it returns -errno, and sets `why` to a clause that calls the volume "it". */
MUST_USE int permit_check(const struct label *label, uint32_t conditions, uint32_t owned,
                          uint32_t actions, struct why *why);

#endif
