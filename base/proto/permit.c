/* SPDX-License-Identifier: Apache-2.0 */
/* See permit.h. A row lists the actions that it allows, so a new action is refused until each row
 * names it.
 * tests/failures/conditions.c has the expected result of each command in each condition. */
#include "base/proto/permit.h"

#include <errno.h>
#include <stdio.h>

#include "base/proto/client_list.h"
#include "base/proto/draft.h"
#include "base/proto/mirror.h"
#include "base/proto/writer_lock.h"
#include "base/util/text.h"

/* After a recovery, the manager restores a volume's size and pins, and makes its name unique. */
#define REPAIR (ACTION_GROW | ACTION_RENAME | ACTION_CLONE)
#define SETTINGS (ACTION_SET | ACTION_PLACE)
/* These actions change neither the present contents nor their users. */
#define HISTORY \
    (ACTION_READ_SNAPSHOT | ACTION_DELETE_SNAPSHOT | ACTION_CLONE | ACTION_SCHEDULE | ACTION_MIRROR)
#define USE (ACTION_CONNECT | ACTION_ATTACH | ACTION_SET_READ_ONLY | ACTION_GROW)
#define REWRITE (ACTION_FLATTEN | ACTION_CANCEL)
#define DELETE (ACTION_TRASH | ACTION_DESTROY)
#define ROUND (ACTION_FOLLOW | ACTION_SHRINK | ACTION_ROLL_BACK | ACTION_CANCEL | REPAIR)

#define SECONDARY_REFUSAL \
    "it is the secondary of a mirror; use the primary or a clone, or run `qbd mirror promote`"

/* clang-format off */
const struct permit_row permit_rows[N_VOLUME_CONDITIONS] = {
    [IS_CREATING] = {"creating",
        ACTION_FINISH_CREATION | ACTION_PLACE | ACTION_DESTROY,
        0,
        ENOENT, "it is being created; wait for that"},
    [IS_IN_TRASH] = {"in trash",
        ACTION_PLACE | ACTION_DELETE_SNAPSHOT | ACTION_UNDELETE | ACTION_DESTROY,
        ACTION_GROW | ACTION_RENAME,
        EIDRM, "it was deleted, and is in the trash; run `qbd volume undelete VOLUME` first"},
    [IS_HIDDEN] = {"hidden",
        ACTION_PLACE | ACTION_DELETE_SNAPSHOT | ACTION_DESTROY,
        ACTION_GROW | ACTION_SHRINK | ACTION_RENAME,
        EIDRM, "it was deleted, and stays only for its clones; use one of those"},
    [IS_DELETED] = {"deleted",
        0,
        0,
        EIDRM, "it was deleted; see `qbd volume list`"},
    [IS_RESTORING] = {"restoring",
        SETTINGS | ACTION_RENAME | ACTION_DELETE_SNAPSHOT | ACTION_CANCEL | ACTION_DESTROY,
        ACTION_CONNECT | ACTION_ATTACH | ACTION_SHRINK | REPAIR,
        EPERM, "only a restore may use it, because it is incomplete; repeat the restore, or accept "
               "its contents with `qbd volume rename`"},
    [IS_MIRRORED] = {"mirrored",
        SETTINGS | HISTORY | USE | REWRITE | ACTION_SNAPSHOT | ACTION_SHRINK | ACTION_ROLL_BACK |
            ACTION_DEMOTE | DELETE,
        ROUND,
        EINVAL, "it belongs to a mirror; first take it out with `qbd mirror add` and a shorter "
                "list, or run `qbd mirror remove` at both sites"},
    [IS_DEMOTED] = {"demoted",
        SETTINGS | HISTORY | DELETE | ACTION_RENAME | ACTION_SNAPSHOT | ACTION_DEMOTE |
            ACTION_SET_SECTOR_SIZE,
        ROUND,
        EINVAL, SECONDARY_REFUSAL},
    [IS_RECEIVING] = {"receiving",
        SETTINGS | HISTORY | DELETE | ACTION_RENAME | ACTION_SET_SECTOR_SIZE,
        ROUND | ACTION_SNAPSHOT | ACTION_CONNECT,
        EINVAL, SECONDARY_REFUSAL},
    [IS_COMPLETE] = {"complete",
        SETTINGS | HISTORY | DELETE | ACTION_RENAME | ACTION_SNAPSHOT | ACTION_SET_SECTOR_SIZE,
        ROUND,
        EINVAL, SECONDARY_REFUSAL},
    [IS_ROLLING_BACK] = {"rolling back",
        SETTINGS | HISTORY | ACTION_RENAME | ACTION_ROLL_BACK | ACTION_CANCEL | ACTION_DESTROY,
        0,
        EINPROGRESS, "it is being rolled back; wait for that, or run `qbd volume rollback VOLUME "
                     "--cancel`"},
    [IS_FLATTENING] = {"flattening",
        SETTINGS | HISTORY | USE | REWRITE | DELETE | ACTION_RENAME | ACTION_SET_SECTOR_SIZE,
        0,
        EINPROGRESS, "it is being flattened; wait for that, or run `qbd volume flatten VOLUME "
                     "--cancel`"},
    [IS_ATTACHED] = {"attached",
        SETTINGS | HISTORY | USE | REWRITE | ACTION_RENAME | ACTION_SNAPSHOT | ACTION_SHRINK,
        ACTION_DEMOTE,
        EPERM, "it is attached to HOST; run `qbd detach VOLUME` there first"},
    [IS_SHARED] = {"shared",
        SETTINGS | HISTORY | USE | REWRITE | ACTION_RENAME | ACTION_SNAPSHOT | ACTION_SHRINK,
        ACTION_DEMOTE,
        EPERM, "it is attached to HOST; run `qbd detach VOLUME` there first, or run `qbd detach "
               "VOLUME --host HOST --force` on a host with disks"},
    [IS_LOCKED] = {"locked",
        SETTINGS | HISTORY | USE | REWRITE | ACTION_RENAME | ACTION_SNAPSHOT,
        ACTION_DEMOTE,
        EPERM, "it is in use by WRITER, which has the writer's lock; disconnect that machine "
               "first, or run `qbd detach VOLUME --force` if it is dead"},
    [IS_READ_ONLY] = {"read-only",
        SETTINGS | HISTORY | USE | REWRITE | DELETE | ACTION_RENAME | ACTION_SNAPSHOT |
            ACTION_SET_SECTOR_SIZE,
        0,
        EINVAL, "it is read-only; run `qbd volume set VOLUME read-only off` first"},
    [IS_DELETED_CLAIM] = {"deleted claim",
        SETTINGS | REWRITE | DELETE | ACTION_CONNECT | ACTION_RENAME | ACTION_READ_SNAPSHOT |
            ACTION_DELETE_SNAPSHOT | ACTION_CLONE,
        REPAIR,
        EINVAL, "its claim was deleted, and it stays only for its snapshots; to keep it, run `qbd "
                "volume rename VOLUME NAME`"},
};
/* clang-format on */

/* ---- conditions ---- */

uint32_t label_conditions(const struct label *l)
{
    /* Each of the first four conditions excludes all others. */
    if (l->state != LABEL_LIVE)
        return CONDITION(l->state == LABEL_CREATING ? IS_CREATING : IS_DELETED);
    if (l->flags & LABEL_HIDDEN)
        return CONDITION(label_is_in_trash(l) ? IS_IN_TRASH : IS_HIDDEN);

    struct host_token first = {0};
    struct writer_lock lock = label_writer_lock(l);
    const bool holds[N_VOLUME_CONDITIONS] = {
        [IS_RESTORING] = draft_has_name(l->name),
        [IS_DEMOTED] = l->mirror_role == MIRROR_DEMOTED,
        [IS_RECEIVING] = l->mirror_role == MIRROR_RECEIVING,
        [IS_COMPLETE] = l->mirror_role == MIRROR_COMPLETE,
        [IS_ROLLING_BACK] = label_is_rolling_back(l),
        [IS_FLATTENING] = l->rewrite == LABEL_REWRITE_FLATTEN,
        [IS_ATTACHED] = l->attached_to[0],
        [IS_SHARED] = !l->attached_to[0] && label_next_attachment(l, &first),
        [IS_LOCKED] = writer_lock_is_held(&lock) && writer_lock_applies(l),
        [IS_READ_ONLY] = l->flags & LABEL_READ_ONLY,
    };

    uint32_t all = 0;
    for (unsigned c = 0; c < N_VOLUME_CONDITIONS; c++)
        all |= holds[c] ? CONDITION(c) : 0;
    return all;
}

/* ---- actions ----
 *
 * Each function returns the actions that some fields need to change from `a` to `b`. It also copies
 * those fields from `b` to `rest`, which begins as a copy of `a`. A difference between `rest` and
 * `b` that remains at the end belongs to no known action. */

#define TAKE(field) memcpy(&rest->field, &b->field, sizeof rest->field)
#define DIFFERS(field) (memcmp(&a->field, &b->field, sizeof a->field) != 0)

static void take_flags(struct label *rest, const struct label *b, uint8_t flags)
{
    rest->flags = (uint8_t)((rest->flags & ~flags) | (b->flags & flags));
}

/* A move into or out of the trash changes the name too, which does not count as a rename. */
static uint32_t lifetime_actions(const struct label *a, const struct label *b, struct label *rest)
{
    bool was_hidden = a->flags & LABEL_HIDDEN, is_hidden = b->flags & LABEL_HIDDEN;
    uint32_t actions = was_hidden == is_hidden && DIFFERS(name) ? ACTION_RENAME : 0;
    if (DIFFERS(state))
        actions |= b->state == LABEL_DELETED ? ACTION_DESTROY
                   : b->state == LABEL_LIVE  ? ACTION_FINISH_CREATION
                                             : ACTION_UNKNOWN;

    /* Outside the trash, the entry's place has the machines, which no condition restricts. */
    bool has_entry = a->trash.keep_s != 0 || b->trash.keep_s != 0;
    if (was_hidden && !is_hidden)
        actions |= ACTION_UNDELETE;
    else if (was_hidden != is_hidden || (has_entry && DIFFERS(trash)))
        actions |= label_is_in_trash(b) ? ACTION_TRASH : ACTION_DESTROY;

    TAKE(name);
    TAKE(state);
    TAKE(trash);
    take_flags(rest, b, LABEL_HIDDEN);
    return actions;
}

static uint32_t client_actions(const struct label *a, const struct label *b, struct label *rest)
{
    uint32_t actions = strcmp(label_clients(a), label_clients(b)) != 0 ? ACTION_SET : 0;

    /* Only a new attachment is an action. No condition may prevent a detach, or a change of the
     * writer's lock, which shares the field `clients`. */
    if (b->attached_to[0] && !a->attached_to[0])
        actions |= ACTION_ATTACH;
    for (struct host_token t = {0}; label_next_attachment(b, &t);)
        actions |= label_find_attachment(a, t.host, NULL) ? 0 : ACTION_ATTACH;

    TAKE(clients);
    TAKE(attached_to);
    TAKE(token);
    take_flags(rest, b, LABEL_ADMITS_ATTACHED);
    return actions;
}

static uint32_t property_actions(const struct label *a, const struct label *b, struct label *rest)
{
    uint32_t actions = DIFFERS(n_replicas) || DIFFERS(disk_class) ? ACTION_PLACE : 0;
    if (DIFFERS(limit) || ((a->flags ^ b->flags) & LABEL_SETTABLE_FLAGS))
        actions |= ACTION_SET;
    if ((a->flags ^ b->flags) & LABEL_READ_ONLY)
        actions |= b->flags & LABEL_READ_ONLY ? ACTION_SET_READ_ONLY : ACTION_SET;
    if ((a->flags ^ b->flags) & LABEL_SMALL_SECTORS)
        actions |= ACTION_SET_SECTOR_SIZE;
    if (DIFFERS(mirror_role))
        actions |= a->mirror_role == MIRROR_PRIMARY ? ACTION_DEMOTE : ACTION_FOLLOW;

    TAKE(n_replicas);
    TAKE(limit);
    TAKE(disk_class);
    TAKE(mirror_role);
    take_flags(rest, b, LABEL_READ_ONLY | LABEL_SETTABLE_FLAGS | LABEL_SMALL_SECTORS);
    return actions;
}

static uint32_t rewrite_actions(const struct label *a, const struct label *b, struct label *rest)
{
    uint32_t actions = 0;
    if (b->rewrite == LABEL_REWRITE_ROLLBACK && (DIFFERS(rewrite) || DIFFERS(rollback_to)))
        actions = ACTION_ROLL_BACK;
    else if (DIFFERS(rewrite))
        actions = b->rewrite == LABEL_REWRITE_FLATTEN ? ACTION_FLATTEN : ACTION_CANCEL;
    if (a->closed_by_job != b->closed_by_job)
        actions |= b->closed_by_job ? ACTION_ROLL_BACK : ACTION_CANCEL;

    rest->closed_by_job = b->closed_by_job;
    rest->left_incomplete = b->left_incomplete;
    TAKE(rewrite);
    TAKE(rollback_to);
    TAKE(rollback_room_bytes);
    return actions;
}

/* The holder sets or checks these fields by itself. */
static void take_bookkeeping(const struct label *b, struct label *rest)
{
    TAKE(level);
    TAKE(span);
    TAKE(table_version);
    TAKE(rollback_from);
    rest->rollback_state = b->rollback_state;
    TAKE(change_number);
    TAKE(unsettled_from);
    TAKE(handled_recoveries);
    TAKE(untrimmed_end_mib);
}

static uint32_t table_actions(const struct table_change *c)
{
    switch (c->verb) {
    case TABLE_KEEP:
    case TABLE_UNPIN:
        return 0;
    case TABLE_SNAPSHOT:
        return ACTION_SNAPSHOT;
    case TABLE_DELETE:
    case TABLE_BOOKMARK:
    case TABLE_HIDE:
        return ACTION_DELETE_SNAPSHOT;
    case TABLE_PIN:
        return ACTION_CLONE;
    default:
        return ACTION_UNKNOWN;
    }
}

uint32_t permit_actions(const struct membership *from, const struct membership *to,
                        const struct table_change *table_change)
{
    const struct label *a = &from->label, *b = &to->label;
    struct label rest = *a;
    uint32_t actions = lifetime_actions(a, b, &rest);
    actions |= client_actions(a, b, &rest);
    actions |= property_actions(a, b, &rest);
    actions |= rewrite_actions(a, b, &rest);
    actions |= table_actions(table_change);
    take_bookkeeping(b, &rest);

    if (to->size_blocks < from->size_blocks)
        actions |= ACTION_SHRINK;
    /* A rollback includes the growth to the size of its snapshot. */
    if (to->size_blocks > from->size_blocks && !(actions & ACTION_ROLL_BACK))
        actions |= ACTION_GROW;

    /* A field that no function has copied must not change. */
    return memcmp(&rest, b, sizeof rest) == 0 ? actions : actions | ACTION_UNKNOWN;
}

/* ---- the decision ---- */

void permit_explain(enum volume_condition c, const struct label *l, struct why *why)
{
    struct host_token first = {0};
    struct writer_lock lock = label_writer_lock(l);
    struct writer_name writer = writer_whole_name(l, &lock.writer);
    size_t used = 0;
    label_next_attachment(l, &first);

    for (const char *at = permit_rows[c].refusal; *at && used < sizeof why->text;) {
        const char *value = NULL;
        if (strncmp(at, "VOLUME", strlen("VOLUME")) == 0)
            value = label_is_in_trash(l) ? l->trash.name : l->name;
        else if (strncmp(at, "HOST", strlen("HOST")) == 0)
            value = first.host;
        else if (strncmp(at, "WRITER", strlen("WRITER")) == 0)
            value = writer.s;

        used += (size_t)snprintf(why->text + used, sizeof why->text - used, "%.*s",
                                 value ? NAME_MAX_BYTES : 1, value ? value : at);
        at += value ? strspn(at, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") : 1;
    }
}

int permit_check(const struct label *label, uint32_t conditions, uint32_t owned, uint32_t actions,
                 struct why *why)
{
    if (actions & ACTION_UNKNOWN) {
        why_set(why, "the command changes a fixed property, such as its base; "
                     "make a new volume instead");
        return -EINVAL;
    }

    /* Each condition that holds must allow all actions. The first that does not gives the reason.
     */
    for (unsigned c = 0; c < N_VOLUME_CONDITIONS; c++) {
        const struct permit_row *row = &permit_rows[c];
        uint32_t allowed = row->allows | (owned & CONDITION(c) ? row->owner_may : 0);
        if ((conditions & CONDITION(c)) && (actions & ~allowed)) {
            assert(row->error > 0);
            permit_explain(c, label, why);
            return -row->error;
        }
    }
    return 0;
}
