/* SPDX-License-Identifier: Apache-2.0 */
/* See rules.h. One log decides about a volume's snapshots, pins and rewrites, so these rules can
 * keep every snapshot that a clone or a rollback needs (N7).
 */
#include "nbdserver/volume/rules.h"

#include <errno.h>

#include "base/proto/layout.h"
#include "base/proto/permit.h"
#include "base/proto/shrink_undo.h"
#include "base/proto/snapshot_recovery.h"
#include "base/util/mark.h"

static int refuse(int error, const char *why, const char **ret_why)
{
    *ret_why = why;
    return error;
}

bool rules_starts_rollback(const struct label *from, const struct label *to)
{
    if (to->rewrite != LABEL_REWRITE_ROLLBACK)
        return false;

    /* Each rollback has its own token, so a new token replaces one to the same snapshot. */
    return from->rewrite != LABEL_REWRITE_ROLLBACK || from->rollback_to != to->rollback_to ||
           from->token != to->token;
}

static bool starts_rewrite(const struct label *from, const struct label *to)
{
    return rules_starts_rollback(from, to) ||
           (to->rewrite != LABEL_REWRITE_NONE && to->rewrite != from->rewrite);
}

bool rules_ends_service(const struct label *from, const struct label *to)
{
    return to->state == LABEL_DELETED || (to->flags & ~from->flags & LABEL_HIDDEN) ||
           rules_starts_rollback(from, to);
}

/* A client learns the sector size only when it connects. */
bool rules_ends_connections(const struct label *from, const struct label *to)
{
    return rules_ends_service(from, to) || label_sector_bytes(from) != label_sector_bytes(to);
}

bool rules_need_table(const struct membership *from, const struct group_command *command)
{
    const struct label *to = &command->membership.label;
    return command->table_change.verb != TABLE_KEEP || to->state == LABEL_DELETED ||
           starts_rewrite(&from->label, to);
}

/* Returns true if the change gives a lead group that was founded anew a snapshot which its further
 * groups still have. */
static bool adopts_snapshot(const struct label *old_label, const struct table_change *c)
{
    return c->owner == SNAPSHOT_RECOVERY_OWNER && snapshot_recovery_is_due(old_label);
}

/* A command does not say who has ordered it, so only the manager can tell the owner of a condition
 * from a user. Likewise, only the manager knows which tokens of a shared volume are in use. */
int rules_permit(const struct membership *from, const struct group_command *command,
                 struct why *why)
{
    uint32_t conditions = label_conditions(&from->label) & ~CONDITION(IS_SHARED);
    /* The other parts have that snapshot already, so only a rewrite delays it. */
    if (adopts_snapshot(&from->label, &command->table_change))
        conditions &= CONDITION(IS_FLATTENING) | CONDITION(IS_ROLLING_BACK);
    return permit_check(&from->label, conditions, CONDITIONS_ALL,
                        permit_actions(from, &command->membership, &command->table_change), why);
}

static bool is_in_use(const struct label *l)
{
    return l->state == LABEL_LIVE && !(l->flags & (LABEL_HIDDEN | LABEL_CATALOG));
}

/* A label without spans describes one group of any size, which no span can follow. */
static bool keeps_spans(const struct label *old_label, const struct label *new_label)
{
    return old_label->lead_group == new_label->lead_group &&
           memcmp(old_label->span, new_label->span,
                  layout_of(0, old_label).n_spans * sizeof old_label->span[0]) == 0;
}

/* W11: a snapshot is usable only when all groups have it. */
static int check_settled(const struct label *old_label, const struct snapshot_row *row,
                         const char **why)
{
    if (row && label_snapshot_is_pending(old_label, row->ref.at.slot))
        return refuse(EAGAIN,
                      "some parts of the volume have not taken the snapshot yet; see qbd status",
                      why);
    return 0;
}

static int check_label(const struct label *old_label, const struct label *new_label,
                       const struct group_table *table, const char **why)
{
    if (!keeps_spans(old_label, new_label))
        return refuse(EINVAL, "the parts of a volume cannot be removed or replaced", why);
    /* Only the start of a rollback ends the connections of the clients. */
    if (new_label->closed_by_job > old_label->closed_by_job &&
        !rules_starts_rollback(old_label, new_label))
        return refuse(EINVAL, "a job can close a volume only by starting a rollback", why);
    if (new_label->state == LABEL_DELETED && table_n_pins(table) > 0)
        return refuse(EMLINK, "clones need the volume; flatten or delete them first", why);
    return 0;
}

/* Checks a command that starts a flatten or a rollback. */
static int check_new_rewrite(const struct membership *from, const struct group_table *table,
                             const struct group_command *command, const char **why)
{
    const struct membership *to = &command->membership;
    const struct label *old_label = &from->label, *new_label = &to->label;

    if (!is_in_use(new_label))
        return refuse(ENOENT, "the volume is being deleted", why);
    if (command->table_change.verb != TABLE_KEEP || to->size_blocks < from->size_blocks)
        return refuse(EINVAL, "a command that starts a job cannot also change the table or shrink",
                      why);

    if (new_label->rewrite == LABEL_REWRITE_FLATTEN && table_count_snapshots(table) > 0)
        return refuse(EMLINK, "the snapshots of the clone need its base; delete them first", why);
    if (new_label->rewrite == LABEL_REWRITE_FLATTEN)
        return 0;

    /* The remaining rules concern a rollback. */
    const struct snapshot_row *row = table_find_slot(table, new_label->rollback_to);
    if (!row || row->state != SNAPSHOT_LIVE)
        return refuse(ENOENT, "the volume has no such snapshot", why);
    if (snapshot_recovery_has_adopted(row))
        return refuse(EINVAL,
                      "the snapshot has lost its blocks in part 0 of the volume; rescue the rest "
                      "with qbd backup create --salvage",
                      why);

    /* W13: the new token shuts out all clients, and identifies the rollback. */
    if (old_label->token == new_label->token)
        return refuse(EINVAL, "a rollback needs a new token", why);
    return check_settled(old_label, row, why);
}

static int check_table_change(const struct label *old_label, const struct group_table *table,
                              const struct group_command *command, const char **why)
{
    const struct table_change *c = &command->table_change;
    const struct label *new_label = &command->membership.label;
    bool adds = c->verb == TABLE_SNAPSHOT || c->verb == TABLE_PIN;

    if (adopts_snapshot(old_label, c))
        return -table_check(table, c, why);
    if (adds && !is_in_use(new_label))
        return refuse(ENOENT, "the volume is being deleted", why);

    const struct snapshot_row *row = table_find_id(table, &c->id);

    bool is_rollback_source =
        row && label_is_rolling_back(old_label) && row->ref.at.slot == old_label->rollback_to;
    if (!adds && is_rollback_source)
        return refuse(EINPROGRESS,
                      "the volume is being rolled back to this snapshot; wait for that, or "
                      "cancel it",
                      why);

    int error = -table_check(table, c, why);
    if (error)
        return error;

    /* W11: no snapshot is taken while the volume is unsettled. A further group may still have a
     * deleted snapshot with this id, and would keep its data. */
    bool is_unsettled = old_label->unsettled_from != 0 ||
                        (label_is_newly_recovered(old_label) && layout_count_groups(old_label) > 1);
    if (c->verb == TABLE_SNAPSHOT && is_unsettled)
        return refuse(EAGAIN,
                      "some parts of the volume have not followed its last change yet; see qbd "
                      "status",
                      why);

    return c->verb == TABLE_PIN ? check_settled(old_label, row, why) : 0;
}

static bool shrinks_with_snapshot(const struct membership *from,
                                  const struct group_command *command)
{
    return command->table_change.verb == TABLE_SNAPSHOT &&
           command->membership.size_blocks < from->size_blocks;
}

int rules_check(const struct membership *from, const struct group_table *table,
                const struct group_command *command, const char **ret_why)
{
    const struct label *old_label = &from->label, *new_label = &command->membership.label;
    if (!table_change_is_valid(&command->table_change))
        return refuse(EINVAL, "the requested change of the table is invalid", ret_why);
    if (shrinks_with_snapshot(from, command) && new_label->level < SHRINK_UNDO_LEVEL)
        return refuse(EINVAL, "a shrink can take a snapshot only from format level 4 on", ret_why);

    int error = check_label(old_label, new_label, table, ret_why);
    if (!error && starts_rewrite(old_label, new_label))
        error = check_new_rewrite(from, table, command, ret_why);
    return error ? error : check_table_change(old_label, table, command, ret_why);
}

/* A command chooses only the snapshot and the room of a new rollback. The holder derives the state,
 * because only the committed label tells whether blocks may have changed. */
static void complete_rollback(const struct label *old_label, struct label *new_label)
{
    bool runs = old_label->rewrite == LABEL_REWRITE_ROLLBACK;
    bool has_copied = runs && old_label->rollback_state != ROLLBACK_CHECKING;
    new_label->rollback_from = old_label->rollback_from;

    if (rules_starts_rollback(old_label, new_label)) {
        MARK_IF(has_copied, "rewrite: a rollback replaces one that has copied blocks");
        new_label->rollback_state = has_copied ? ROLLBACK_RECHECKING : ROLLBACK_CHECKING;
        return;
    }

    new_label->rollback_to = old_label->rollback_to;
    new_label->rollback_room_bytes = old_label->rollback_room_bytes;

    /* An operator may accept the contents that a canceled rollback has left. */
    bool accepts =
        old_label->rollback_state == ROLLBACK_PARTIAL && new_label->rollback_state == ROLLBACK_NONE;
    if (!accepts)
        new_label->rollback_state = old_label->rollback_state;

    /* The command cancels the rollback. */
    if (runs && new_label->rewrite != LABEL_REWRITE_ROLLBACK)
        new_label->rollback_state = has_copied ? ROLLBACK_PARTIAL : ROLLBACK_CANCELED;
}

void rules_complete(const struct membership *from, struct group_command *command)
{
    struct label *new_label = &command->membership.label;
    new_label->table_version =
        from->label.table_version + (command->table_change.verb != TABLE_KEEP);

    /* S8: the holder supplies the former size, because it has the committed one. */
    bool can_be_undone = shrinks_with_snapshot(from, command);
    MARK_IF(can_be_undone, "volume: a shrink takes a snapshot");
    if (command->table_change.verb == TABLE_SNAPSHOT)
        shrink_undo_set_former_blocks(&command->table_change,
                                      can_be_undone ? from->size_blocks : 0);

    /* No client will read a hidden volume, and its clones read only its snapshots. */
    if ((new_label->flags & LABEL_HIDDEN) && new_label->rewrite != LABEL_REWRITE_NONE) {
        MARK("rewrite: ends because the volume is hidden");
        new_label->rewrite = LABEL_REWRITE_NONE;
    }
    if (new_label->flags & LABEL_HIDDEN)
        new_label->closed_by_job = false;
    complete_rollback(&from->label, new_label);
}

void rules_raise_change_number(const struct membership *from, struct group_command *command)
{
    const struct label *old_label = &from->label;
    struct label *new_label = &command->membership.label;
    uint32_t verb = command->table_change.verb;

    /* Only the lead group's table has the pins. */
    bool changes_snapshots = verb != TABLE_KEEP && verb != TABLE_PIN;
    bool changes_copied_field = strcmp(old_label->name, new_label->name) != 0 ||
                                old_label->base.group != new_label->base.group ||
                                old_label->handled_recoveries != new_label->handled_recoveries;
    bool concerns_further_groups =
        changes_snapshots || rules_starts_rollback(old_label, new_label) || changes_copied_field;

    /* An adopted snapshot must not be pending. The end of the adoption raises the change number. */
    if (!concerns_further_groups || layout_count_groups(new_label) == 1 ||
        snapshot_recovery_is_due(new_label))
        return;

    new_label->change_number =
        max_u64(old_label->change_number, label_first_change_number(old_label->recoveries)) + 1;
    /* After a recovery, the label may name a slot that the log has lost. */
    if (old_label->unsettled_from == 0 || old_label->unsettled_from > from->slot)
        new_label->unsettled_from = from->slot + 1;
}
