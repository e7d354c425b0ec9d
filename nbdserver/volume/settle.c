/* SPDX-License-Identifier: Apache-2.0 */
/*
 * How the further groups repeat the lead group's changes, how the volume settles, and what
 * follows a recovery (docs/internals/wide.md#snapshots-clones-and-rewrites).
 *
 * Each step is derived from the committed labels and tables, and is an ordinary command. Any holder
 * can therefore continue the work, and nothing is ever undone.
 */
#include "base/proto/snapshot_recovery.h"
#include "base/util/mark.h"
#include "base/util/text.h"
#include "nbdserver/volume/control_internal.h"

#define OPEN_AT_ONCE 32u /* Half of a thread's session starts. */
/* A further group that takes longer than this no longer delays the opening of the next one. */
#define OPEN_PATIENCE_NS (2 * NS_PER_S)
#define RETRY_NS (100 * NS_PER_MS)

static const struct label *lead_label(const struct volume *v)
{
    return &v->lead->membership.label;
}

/* Returns a snapshot that some group may still lack. The lead group's table must be current. */
static const struct snapshot_row *find_pending(const struct volume *v)
{
    const struct group_table *t = v->lead->snapshot_table.copy;
    for (unsigned i = 0; i < table_n_rows(t); i++)
        if (label_snapshot_is_pending(lead_label(v), t->row[i].ref.at.slot))
            return &t->row[i];
    return NULL;
}

/* A command that has failed is repeated only after a pause, or for another revision. */
static bool may_command(struct own_commands *last, const struct group_session *g)
{
    uint64_t now = io_now(g->reactor);
    bool is_changing = g->change.state != CHANGE_NONE || g->proposer->has_uncommitted;
    bool must_pause = last->slot == g->membership.slot && now < last->retry_ns;
    if (is_changing || must_pause)
        return false;

    *last = (struct own_commands){g->membership.slot, now + RETRY_NS};
    return true;
}

/* ---- repeating the changes of the lead group ---- */

/* Returns the number of changes that the further group's table needs, and sets the first one.
 * Deletions come first, so that the table always has room. */
static unsigned compare_tables(const struct volume *v, const struct group_table *own,
                               struct table_change *ret)
{
    const struct group_table *lead = v->lead->snapshot_table.copy;
    unsigned n = 0;

    /* The snapshots that the lead group has deleted. */
    for (unsigned i = 0; i < table_n_rows(own); i++)
        if (!table_find_id(lead, &own->row[i].ref.id) && n++ == 0)
            *ret = (struct table_change){.verb = TABLE_DELETE, .id = own->row[i].ref.id};

    /* The snapshots that have become bookmarks in the lead group. */
    for (unsigned i = 0; i < table_n_rows(own); i++) {
        const struct snapshot_row *row = table_find_id(lead, &own->row[i].ref.id);
        if (row && !snapshot_has_data(row) && snapshot_has_data(&own->row[i]) && n++ == 0)
            *ret = (struct table_change){.verb = TABLE_BOOKMARK, .id = row->ref.id};
    }

    /* The pending snapshots that this group lacks. W16: a settled snapshot is never taken again,
     * because it would get other contents. */
    for (unsigned i = 0; i < table_n_rows(lead); i++) {
        const struct snapshot_row *row = &lead->row[i];
        bool is_pending = label_snapshot_is_pending(lead_label(v), row->ref.at.slot);
        if (!is_pending || row->state != SNAPSHOT_LIVE || table_find_id(own, &row->ref.id))
            continue;
        if (n++ > 0)
            continue;

        *ret = (struct table_change){.verb = TABLE_SNAPSHOT,
                                     .owner = row->owner,
                                     .id = row->ref.id,
                                     .created_at = row->created_at};
        /* A snapshot that the lead group has hidden keeps its name in a further group. */
        TEXT_SET(ret->name,
                 table_find_name(own, row->name) ? snapshot_id_text(&row->ref.id).s : row->name);
    }

    return n;
}

/* Copies the change number into a further group's next label, with the fields that it covers. */
static void copy_change_number(const struct further_group *f, struct label *to)
{
    const struct label *lead = lead_label(f->volume);
    to->change_number = lead->change_number;
    to->handled_recoveries = to->recoveries;
    to->base = lead->base;
    TEXT_SET(to->name, lead->name);
    if (lead->rewrite != LABEL_REWRITE_ROLLBACK)
        return;

    /* W12: the slots of different logs are unrelated, so the snapshot of the rollback is found by
     * its id. */
    const struct snapshot_row *row =
        table_find_slot(f->volume->lead->snapshot_table.copy, lead->rollback_to);
    row = row ? table_find_id(f->session->snapshot_table.copy, &row->ref.id) : NULL;
    MARK_IF(!row, "wide: a further group lacks the snapshot of a rollback");
    to->token = lead->token;
    to->rollback_to = row ? row->ref.at.slot : 0;
}

/* Returns true if a recovered further group may be used again. W16: that needs a new token, because
 * earlier clients must not see the group go back in time. It also needs the deletion of the pending
 * snapshots, which would no longer show one instant, and the trim of S6 in the label. */
static bool recovery_is_fenced(const struct further_group *f)
{
    return lead_label(f->volume)->token != f->token_at_recovery && !find_pending(f->volume) &&
           !f->volume->lead->proposer->has_uncommitted && !f->volume->shrink.must_repeat;
}

/* Submits the next command that brings a further group up to the lead group's change number. */
static void follow_lead_group(struct further_group *f)
{
    struct group_session *g = f->session;

    /* Both tables are requested before the first one is awaited. */
    bool has_lead_table = snapshot_table_fetch(f->volume->lead);
    if (!snapshot_table_fetch(g) || !has_lead_table)
        return;
    if (label_is_newly_recovered(&g->membership.label) && !recovery_is_fenced(f))
        return;
    if (!may_command(&f->own_commands, g))
        return;

    struct group_command c = {.verb = COMMAND_CHANGE, .membership = g->membership};
    unsigned n = compare_tables(f->volume, g->snapshot_table.copy, &c.table_change);
    MARK_IF(n > 1, "wide: a further group repeats several changes");
    c.membership.label.table_version += n > 0;

    /* W8: a command carries one change of the table, and only the last one copies the change
     * number. */
    if (n <= 1)
        copy_change_number(f, &c.membership.label);

    if (commands_submit(g, &c, NULL, NULL)) {
        g->change.may_block_writes = true;
        g->change.starts_rollback = c.membership.label.token != g->membership.label.token;
    }
}

/* Compares the group's change number with that of the lead group, and acts on the difference. */
static void compare_with_lead_group(struct further_group *f)
{
    struct group_session *g = f->session;
    struct volume *v = f->volume;
    const struct label *own = &g->membership.label, *lead = lead_label(v);

    /* W16: after a recovery of the group, the lead group must replace its present token. */
    if (label_is_newly_recovered(own) && f->noticed_recoveries != own->recoveries) {
        f->noticed_recoveries = own->recoveries;
        f->token_at_recovery = lead->token;
        f->durable_change_number = 0;
        shrink_repeat(v);
        v->further_groups.settle_is_due = true;
    }

    if (own->change_number > lead->change_number) {
        /* W8: only a later holder can have raised the number. */
        v->has_successor = true;
    } else if (own->change_number < lead->change_number || label_is_newly_recovered(own)) {
        follow_lead_group(f);
    } else if (f->durable_change_number != own->change_number && commands_confirm_membership(g)) {
        f->durable_change_number = own->change_number;
        v->further_groups.settle_is_due = true;
    }
}

/* Admits a received change of a further group, or refuses it. A manager's command may only move the
 * group. The holder's own commands, which have may_block_writes, may change more. */
static void begin_change(struct group_session *g)
{
    struct member_change *c = &g->change;

    /* The format level and the number of replicas are the only fields that a manager may change. */
    struct label label = c->command.membership.label;
    label.level = g->membership.label.level;
    label.n_replicas = g->membership.label.n_replicas;
    bool changes_only_members = memcmp(&label, &g->membership.label, sizeof label) == 0 &&
                                c->command.membership.size_blocks == g->membership.size_blocks &&
                                c->command.table_change.verb == TABLE_KEEP;

    if (c->may_block_writes || changes_only_members)
        c->state = CHANGE_WAITING;
    else
        commands_end_change(g, EINVAL,
                            "a command for a part of a volume can change only its members");
}

void settle_pump_further(struct further_group *f)
{
    struct group_session *g = f->session;
    bool is_current = f->durable_change_number == lead_label(f->volume)->change_number &&
                      g->membership.label.change_number == f->durable_change_number &&
                      !label_is_newly_recovered(&g->membership.label);

    if (g->change.state == CHANGE_PROPOSED)
        commands_confirm_change(g);
    if (!is_current && session_has_lease(g))
        compare_with_lead_group(f);
    if (g->change.state == CHANGE_RECEIVED && commands_check_change(g))
        begin_change(g);
    if (g->change.state == CHANGE_WAITING)
        commands_propose_change(g);
}

/* ---- recoveries and settling ---- */

/* Submits the lead group's next command after a recovery (W16). `f` is the further group that was
 * recovered, or NULL for the lead group, whose recovery has already drawn a new token. */
static void handle_recovery(struct volume *v, const struct further_group *f)
{
    if (!snapshot_table_fetch(v->lead) || (f && recovery_is_fenced(f)))
        return;

    struct group_command c = {.flags = COMMAND_FORCE, .membership = v->lead->membership};
    int n_adopted = f ? 0 : snapshot_recovery_next(v, &c.table_change);
    if (n_adopted < 0 || !may_command(&v->further_groups.own_commands, v->lead))
        return;

    struct label *to = &c.membership.label;
    const struct snapshot_row *pending = find_pending(v);
    if (pending) {
        /* The recovered group may lack writes, so the snapshot would not show one instant. */
        MARK("wide: a recovery deletes a pending snapshot");
        log_warning("volume %s: the unfinished snapshot %s is deleted, because a part of the "
                    "volume was recovered",
                    v->env.name, pending->name);
        c.table_change = (struct table_change){.verb = TABLE_DELETE, .id = pending->ref.id};
    } else if (f) {
        /* Connected clients would keep caches of writes that the group has lost. */
        log_warning("volume %s was recovered, so the clients of the volume are disconnected",
                    f->session->name.s);
        to->token = session_random(v->lead) | 1;
    } else if (n_adopted > 0) {
        log_warning("volume %s: the snapshot %s has lost its blocks in part 0; the rest is kept",
                    v->env.name, c.table_change.name);
    } else {
        /* No step is left for the lead group. */
        to->handled_recoveries = to->recoveries;
    }

    change_submit_own(v, &c);
}

/* Opens the further groups that the holder's own work needs, a limited number at a time. It also
 * continues the handling of those that were recovered. */
static void open_needed(struct volume *v, uint64_t now)
{
    uint32_t n_busy = 0;
    list_for_each(l, &v->further_groups.open) {
        struct further_group *f = container_of(l, struct further_group, open_link);
        n_busy += further_is_needed(f, now) && now - f->opened_ns < OPEN_PATIENCE_NS;
        if (further_awaits_fence(f))
            handle_recovery(v, f);
    }

    for (uint32_t i = 1; i < v->layout.n_groups && n_busy < OPEN_AT_ONCE; i++) {
        struct further_group *f = further_at(v, i);
        if (!f->session && further_is_needed(f, now)) {
            further_open(v, i);
            n_busy++;
        }
    }
}

/* W11: the volume settles when every group durably has the lead group's change number. */
static void settle(struct volume *v)
{
    for (uint32_t i = 1; i < v->layout.n_groups; i++)
        if (further_at(v, i)->durable_change_number != lead_label(v)->change_number)
            return;
    if (!may_command(&v->further_groups.own_commands, v->lead))
        return;

    MARK("wide: a volume settles");
    struct group_command c = {.membership = v->lead->membership};
    c.membership.label.unsettled_from = 0;
    change_submit_own(v, &c);
}

void settle_pump(struct volume *v)
{
    v->further_groups.settle_is_due = false;
    if (!session_has_lease(v->lead) || lead_label(v)->state == LABEL_DELETED)
        return;

    /* A recovered lead group comes first. It needs its further groups only to adopt their
     * snapshots. */
    if (label_is_newly_recovered(lead_label(v))) {
        if (snapshot_recovery_is_due(lead_label(v)))
            open_needed(v, io_now(v->reactor));
        handle_recovery(v, NULL);
        return;
    }

    snapshot_recovery_end(v);
    open_needed(v, io_now(v->reactor));
    if (lead_label(v)->unsettled_from != 0)
        settle(v);
}
