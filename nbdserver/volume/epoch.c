/* SPDX-License-Identifier: Apache-2.0 */
/*
 * How the followers repeat the root's changes, how the volume settles, and what follows a recovery
 * (docs/internals/wide.md#snapshots-clones-and-jobs).
 *
 * Each step is derived from the committed labels and tables, and is an ordinary command. Any holder
 * can therefore continue the work, and nothing is ever undone.
 */
#include "base/rpc/salvage.h"
#include "base/util/mark.h"
#include "base/util/text.h"
#include "nbdserver/volume/volume_internal.h"

#define SWEEP_AT_ONCE 32u /* Half of a thread's session starts. */
/* A follower that takes longer than this no longer keeps the sweep from the next one. */
#define SWEEP_PATIENCE_NS (2 * NS_PER_S)
#define RETRY_NS (100 * NS_PER_MS)

static const struct label *root_label(const struct volume *v)
{
    return &v->root->membership.label;
}

/* The root's table must be current. */
static const struct snapshot_row *find_pending(const struct volume *v)
{
    const struct group_table *t = v->root->snapshot_table.copy;
    for (unsigned i = 0; i < table_n_rows(t); i++)
        if (label_snapshot_is_pending(root_label(v), t->row[i].ref.at.slot))
            return &t->row[i];
    return NULL;
}

/* A command that has failed is repeated only after a pause, or for another revision. */
static bool may_command(struct own_commands *last, const struct group_session *g)
{
    uint64_t now = io_now(g->reactor);
    if (g->change.state != CHANGE_NONE || g->proposer->has_uncommitted ||
        (last->slot == g->membership.slot && now < last->retry_ns))
        return false;
    *last = (struct own_commands){g->membership.slot, now + RETRY_NS};
    return true;
}

/* ---- following (W8) ---- */

/* Returns the number of changes that the follower's table needs, and sets the first one. Deletions
 * come first, so that the table always has room. */
static unsigned compare_tables(const struct volume *v, const struct group_table *own,
                               struct table_change *ret)
{
    const struct group_table *root = v->root->snapshot_table.copy;
    unsigned n = 0;
    for (unsigned i = 0; i < table_n_rows(own); i++)
        if (!table_find_id(root, &own->row[i].ref.id) && n++ == 0)
            *ret = (struct table_change){.verb = TABLE_DELETE, .id = own->row[i].ref.id};
    for (unsigned i = 0; i < table_n_rows(own); i++) {
        const struct snapshot_row *row = table_find_id(root, &own->row[i].ref.id);
        if (row && !snapshot_has_data(row) && snapshot_has_data(&own->row[i]) && n++ == 0)
            *ret = (struct table_change){.verb = TABLE_BOOKMARK, .id = row->ref.id};
    }
    for (unsigned i = 0; i < table_n_rows(root); i++) {
        const struct snapshot_row *row = &root->row[i];
        bool is_pending = label_snapshot_is_pending(root_label(v), row->ref.at.slot);
        if (!is_pending || row->state != SNAPSHOT_LIVE || table_find_id(own, &row->ref.id) ||
            n++ > 0)
            continue;
        *ret = (struct table_change){.verb = TABLE_SNAPSHOT,
                                     .owner = row->owner,
                                     .id = row->ref.id,
                                     .created_at = row->created_at};
        /* A snapshot that the root has hidden keeps its name in a follower. */
        TEXT_SET(ret->name,
                 table_find_name(own, row->name) ? snapshot_id_text(&row->ref.id).s : row->name);
    }
    return n;
}

static void copy_epoch(const struct follower *f, struct label *to)
{
    const struct label *root = root_label(f->volume);
    to->epoch = root->epoch;
    to->handled_recoveries = to->recoveries;
    to->base = root->base;
    TEXT_SET(to->name, root->name);
    if (root->job != LABEL_JOB_ROLLBACK)
        return;
    const struct snapshot_row *row =
        table_find_slot(f->volume->root->snapshot_table.copy, root->rollback_to);
    row = row ? table_find_id(f->session->snapshot_table.copy, &row->ref.id) : NULL;
    MARK_IF(!row, "wide: a follower lacks the snapshot of a rollback");
    to->token = root->token;
    to->rollback_to = row ? row->ref.at.slot : 0;
}

/* W16: the clients from before a recovery must not see the group go back in time, and a pending
 * snapshot would no longer be one cut. */
static bool recovery_is_fenced(const struct follower *f)
{
    return root_label(f->volume)->token != f->token_at_recovery && !find_pending(f->volume) &&
           !f->volume->root->proposer->has_uncommitted;
}

static void follow(struct follower *f)
{
    struct group_session *g = f->session;
    bool has_root_table = snapshot_table_fetch(f->volume->root);
    if (!snapshot_table_fetch(g) || !has_root_table ||
        (label_is_newly_recovered(&g->membership.label) && !recovery_is_fenced(f)) ||
        !may_command(&f->own_commands, g))
        return;
    struct group_command c = {.verb = COMMAND_CHANGE, .membership = g->membership};
    unsigned n = compare_tables(f->volume, g->snapshot_table.copy, &c.table_change);
    MARK_IF(n > 1, "wide: a follower repeats several changes");
    c.membership.label.table_version += n > 0;
    if (n <= 1)
        copy_epoch(f, &c.membership.label);
    if (commands_submit(g, &c, NULL, NULL)) {
        g->change.may_block_writes = true;
        g->change.starts_rollback = c.membership.label.token != g->membership.label.token;
    }
}

static void observe(struct follower *f)
{
    struct group_session *g = f->session;
    struct volume *v = f->volume;
    const struct label *own = &g->membership.label, *root = root_label(v);
    if (label_is_newly_recovered(own) && f->noticed_recoveries != own->recoveries) {
        f->noticed_recoveries = own->recoveries;
        f->token_at_recovery = root->token;
        f->durable_epoch = 0;
        v->followers.sweep_is_due = true;
    }
    if (own->epoch > root->epoch) {
        v->has_successor = true;
    } else if (own->epoch < root->epoch || label_is_newly_recovered(own)) {
        follow(f);
    } else if (f->durable_epoch != own->epoch && commands_confirm_membership(g)) {
        f->durable_epoch = own->epoch;
        v->followers.sweep_is_due = true;
    }
}

/* Only the holder's own commands may block writes. Those of a manager only move the group. */
static void begin_change(struct group_session *g)
{
    struct member_change *c = &g->change;
    struct label label = c->command.membership.label;
    label.level = g->membership.label.level;
    label.n_replicas = g->membership.label.n_replicas;
    if (c->may_block_writes || (memcmp(&label, &g->membership.label, sizeof label) == 0 &&
                                c->command.membership.size_blocks == g->membership.size_blocks &&
                                c->command.table_change.verb == TABLE_KEEP))
        c->state = CHANGE_WAITING;
    else
        change_end(g, EINVAL, "a command for a part of a volume can change only its members");
}

void epoch_pump_follower(struct follower *f)
{
    struct group_session *g = f->session;
    bool is_current = f->durable_epoch == root_label(f->volume)->epoch &&
                      g->membership.label.epoch == f->durable_epoch &&
                      !label_is_newly_recovered(&g->membership.label);
    if (g->change.state == CHANGE_PROPOSED)
        change_confirm(g);
    if (!is_current && session_has_lease(g))
        observe(f);
    if (g->change.state == CHANGE_RECEIVED && change_check(g))
        begin_change(g);
    if (g->change.state == CHANGE_WAITING)
        change_propose(g);
}

/* ---- the sweep ---- */

static bool awaits_fence(const struct follower *f)
{
    return f->session && f->noticed_recoveries > f->session->membership.label.handled_recoveries;
}

bool epoch_needs(const struct follower *f, uint64_t now)
{
    const struct label *root = root_label(f->volume);
    uint64_t open_all_ns = f->volume->followers.open_all_ns;
    return awaits_fence(f) || salvage_needs(f) ||
           (root->unsettled_from != 0 && f->durable_epoch != root->epoch) ||
           (!f->was_confirmed && open_all_ns != 0 && now >= open_all_ns);
}

void epoch_open_all(struct volume *v, uint64_t at_ns)
{
    if (v->followers.open_all_ns != 0 && v->followers.open_all_ns <= at_ns)
        return;
    v->followers.open_all_ns = at_ns;
    v->followers.sweep_is_due = true;
}

struct follower *epoch_find_unopened(struct volume *v)
{
    for (uint32_t i = 1; i < v->layout.n_groups; i++)
        if (!follower_at(v, i)->was_confirmed || awaits_fence(follower_at(v, i)))
            return follower_at(v, i);
    return NULL;
}

/* `f` is a follower that was recovered, or NULL for the root, whose recovery has drawn a token. */
static void handle_recovery(struct volume *v, const struct follower *f)
{
    if (!snapshot_table_fetch(v->root) || (f && recovery_is_fenced(f)))
        return;
    struct group_command c = {.flags = COMMAND_FORCE, .membership = v->root->membership};
    int n_adopted = f ? 0 : salvage_next(v, &c.table_change);
    if (n_adopted < 0 || !may_command(&v->followers.own_commands, v->root))
        return;
    struct label *to = &c.membership.label;
    const struct snapshot_row *pending = find_pending(v);
    if (pending) {
        MARK("wide: a recovery deletes a pending snapshot");
        log_warning("volume %s: the unfinished snapshot %s is deleted, because a part of the "
                    "volume was recovered",
                    v->env.name, pending->name);
        c.table_change = (struct table_change){.verb = TABLE_DELETE, .id = pending->ref.id};
    } else if (f) {
        log_warning("volume %s was recovered, so the clients of the volume are disconnected",
                    f->session->name.s);
        to->token = session_random(v->root) | 1;
    } else if (n_adopted > 0) {
        log_warning("volume %s: the snapshot %s has lost its blocks in part 0; the rest is kept",
                    v->env.name, c.table_change.name);
    } else {
        to->handled_recoveries = to->recoveries;
    }
    change_submit_own(v, &c);
}

static void open_needed(struct volume *v, uint64_t now)
{
    uint32_t n_busy = 0;
    list_for_each(l, &v->followers.open) {
        struct follower *f = container_of(l, struct follower, open_link);
        n_busy += epoch_needs(f, now) && now - f->opened_ns < SWEEP_PATIENCE_NS;
        if (awaits_fence(f))
            handle_recovery(v, f);
    }
    for (uint32_t i = 1; i < v->layout.n_groups && n_busy < SWEEP_AT_ONCE; i++) {
        struct follower *f = follower_at(v, i);
        if (!f->session && epoch_needs(f, now)) {
            follower_open(v, i);
            n_busy++;
        }
    }
}

/* W11: the volume settles when every group durably has the root's epoch. */
static void settle(struct volume *v)
{
    for (uint32_t i = 1; i < v->layout.n_groups; i++)
        if (follower_at(v, i)->durable_epoch != root_label(v)->epoch)
            return;
    if (!may_command(&v->followers.own_commands, v->root))
        return;
    MARK("wide: a volume settles");
    struct group_command c = {.membership = v->root->membership};
    c.membership.label.unsettled_from = 0;
    change_submit_own(v, &c);
}

void epoch_sweep(struct volume *v)
{
    v->followers.sweep_is_due = false;
    if (!session_has_lease(v->root) || root_label(v)->state == LABEL_DELETED)
        return;
    if (label_is_newly_recovered(root_label(v))) {
        if (salvage_is_due(root_label(v)))
            open_needed(v, io_now(v->reactor));
        handle_recovery(v, NULL);
        return;
    }
    salvage_end(v);
    open_needed(v, io_now(v->reactor));
    if (root_label(v)->unsettled_from != 0)
        settle(v);
}
