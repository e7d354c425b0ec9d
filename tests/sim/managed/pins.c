/* SPDX-License-Identifier: Apache-2.0 */
/* Checks N7 (docs/internals/snapshots.md) on the messages of the daemons: a live clone's origin
 * exists, and has its pin and its snapshot. A manager acts only on what a message has told it, so
 * the checker knows every fact that can justify a command. */
#include <inttypes.h>

#include "tests/sim/managed/managed.h"

static void fail_clone(struct managed *s, const struct group *clone, const char *text)
{
    managed_fail(s, "N7: clone %s (%" PRIu64 "): %s", clone->membership.label.name, clone->id,
                 text);
}

static struct group *find_group(const struct managed *s, uint64_t id)
{
    struct group *g = s->groups;
    while (g && g->id != id)
        g = g->next;
    return g;
}

static bool needs(const struct group *clone, const struct group *origin)
{
    const struct label *label = &clone->membership.label;
    return clone->lead == clone && label->state == LABEL_LIVE && label->base.group == origin->id;
}

static unsigned count_clones(const struct managed *s, const struct group *origin)
{
    unsigned n = 0;
    for (const struct group *g = s->groups; g; g = g->next)
        n += needs(g, origin);
    return n;
}

static void on_command(struct managed *s, struct group *g, const struct group_command *command)
{
    const struct label *wanted = &command->membership.label;
    const struct group *origin = find_group(s, wanted->base.group);
    struct group *clone = find_group(s, command->table_change.clone);
    if (command->table_change.verb == TABLE_PIN && clone && !clone->pin_revision) {
        clone->pin_revision = command->membership.slot + 1;
        checker_volume_of(s, clone)->pin_ordered = true;
    }
    if (command->table_change.verb == TABLE_UNPIN && clone) {
        clone->unpinned = true;
        MARK_IF(!clone->pin_revision, "pins: an UNPIN has no PIN before it");
    }
    if (origin && wanted->state == LABEL_LIVE && g->membership.label.state == LABEL_CREATING &&
        (!g->pin_revision || origin->membership.slot < g->pin_revision))
        fail_clone(s, g, "it is to become live before its pin is committed");
}

static void on_table(struct managed *s, const struct group *origin, const struct table_reply *r)
{
    if (r->status != SOURCE_OK || membership_is_later(&origin->membership, &r->membership))
        return;
    const struct group_table *table = table_reply_table(r);
    for (const struct group *g = s->groups; g; g = g->next) {
        if (!needs(g, origin))
            continue;
        const struct snapshot_ref *base = &g->membership.label.base.snapshot;
        const struct snapshot_row *row = table_find_id(table, &base->id);
        const struct pin_row *pin = table_find_pin(table, g->id);
        if (!row || !snapshot_has_data(row) || !pin || pin->slot != base->at.slot)
            fail_clone(s, g, "its origin lacks its snapshot or its pin");
    }
}

void pins_on_message(struct managed *s, const struct msg *m)
{
    struct group *g = find_group(s, m->group);
    if (g && m->type == MSG_COMMAND && m->u.command->verb == COMMAND_CHANGE)
        on_command(s, g, m->u.command);
    else if (g && m->type == MSG_TABLE_REPLY)
        on_table(s, g, m->u.table_reply);
    for (g = s->groups; g; g = g->next) {
        const struct label *label = &g->membership.label;
        if (g->lead != g || label->state != LABEL_LIVE || !label->base.group)
            continue;
        if (g->unpinned)
            fail_clone(s, g, "it is live, but the removal of its pin was ordered");
        else if (find_group(s, label->base.group)->membership.label.state == LABEL_DELETED)
            fail_clone(s, g, "its origin was deleted");
    }
}

const char *pins_check_end(const struct managed *s, const struct group *g)
{
    const struct label *label = &g->membership.label;
    unsigned n_clones = count_clones(s, g);
    if (g->lead != g || label->state != LABEL_LIVE)
        return NULL;
    if (label_is_in_trash(label))
        return "it has not left the trash";
    if (label->unsettled_from)
        return "it has not settled";
    if (label->rewrite)
        return "its rewrite is not finished";
    if ((label->flags & LABEL_HIDDEN) && n_clones == 0)
        return "its deferred deletion is not finished";
    return g->n_pins != n_clones ? "it does not have exactly one pin for each clone" : NULL;
}
