/* SPDX-License-Identifier: Apache-2.0 */
/* See shrink.h. */
#include "manager/routes/volume/shrink.h"

#include <stdio.h>

#include "base/api/snapshot_kind.h"
#include "base/proto/shrink_undo.h"
#include "base/util/units.h"

static bool has_full_table(const struct managed_volume *v)
{
    const struct inventory_group *reports = group_reports(&v->first);
    if (managed_knows_snapshots(v))
        return table_count_snapshots(v->snapshots) >= SNAPSHOTS_MAX;
    return reports && inventory_space(reports).n_snapshots >= SNAPSHOTS_MAX;
}

/* The text is a part of the digest that the caller accepts, so it has no figure that moves. */
static struct why find_obstacle(const struct managed_volume *v, uint32_t keep_s)
{
    const struct inventory_node *full = shortage_refuses_snapshot(v);
    struct why why = {""};

    if (keep_s == 0)
        why_set(&why, "keep-trash is 0s");
    else if (book_settings(v->manager->book).level < SHRINK_UNDO_LEVEL)
        why_set(&why, "an undo needs format level %u", SHRINK_UNDO_LEVEL);
    else if (full)
        why_set(&why, "disk %s has no room for a snapshot", full->node.name);
    else if (has_full_table(v))
        why_set(&why, "the volume has no room for more than %u snapshots", SNAPSHOTS_MAX);
    return why;
}

static struct table_change new_snapshot(struct reactor *reactor, uint32_t keep_s)
{
    struct table_change c = {.verb = TABLE_SNAPSHOT,
                             .owner = shrink_undo_owner(keep_s),
                             .created_at = record_now_s(reactor)};
    io_random(reactor, &c.id, sizeof c.id);

    /* The digits of the id keep two shrinks of one second apart. */
    char time[32];
    struct tm tm = units_utc(c.created_at);
    strftime(time, sizeof time, "%Y%m%d-%H%M%S", &tm);
    snprintf(c.name, sizeof c.name, SNAPSHOT_SHRINK_PREFIX "%s-%.6s", time,
             snapshot_id_text(&c.id).s);
    return c;
}

void shrink_plan(struct shrink *s, const struct managed_volume *v)
{
    /* An import only cuts off the room that its draft has not needed. */
    *s = (struct shrink){0};
    if (label_is(managed_label(v), IS_RESTORING))
        return;

    s->keep_s = settings_keep_trash_s(v->manager);
    s->obstacle = find_obstacle(v, s->keep_s);
    if (!*s->obstacle.text)
        s->snapshot = new_snapshot(v->manager->reactor, s->keep_s);
}

void shrink_edit(struct shrink *s, struct change *c, const struct membership *committed,
                 struct membership *wanted)
{
    bool has_snapshot = s->snapshot.verb == TABLE_SNAPSHOT;
    if (wanted->size_blocks > committed->size_blocks)
        s->grown_from_blocks = committed->size_blocks;

    /* The size may be the work of an earlier attempt whose reply was lost, or of another
     * request. */
    if (wanted->size_blocks >= committed->size_blocks) {
        if (has_snapshot)
            s->is_ordered = table_find_id(c->group->volume->snapshots, &s->snapshot.id);
        return;
    }

    s->is_ordered = true;
    if (!has_snapshot)
        return;

    MARK("manager: a shrink takes a snapshot");
    c->table_change = s->snapshot;
    wanted->label.level = (uint8_t)max_u64(wanted->label.level, SHRINK_UNDO_LEVEL);
}

static bool can_be_undone(const struct shrink *s)
{
    return s->is_ordered && s->snapshot.verb == TABLE_SNAPSHOT;
}

static bool is_final(const struct shrink *s)
{
    return s->is_ordered && *s->obstacle.text;
}

void shrink_note(const struct shrink *s, struct why *note)
{
    if (can_be_undone(s))
        why_append(note, "the snapshot %s can undo the shrink", s->snapshot.name);
    if (is_final(s))
        why_append(note, "the shrink is final, because %s", s->obstacle.text);
}

/* A volume that has its former size again looks restored, although the range reads as zeroes. */
static void warn_of_growth(const struct managed_volume *v, uint64_t from_blocks, json_t *warnings)
{
    for (unsigned i = table_n_rows(v->snapshots); i-- > 0;) {
        const struct snapshot_row *row = &v->snapshots->row[i];
        if (row->state != SNAPSHOT_LIVE || !shrink_undo_owns(row) ||
            row->size_blocks <= from_blocks)
            continue;

        struct why text;
        why_set(&text,
                "a growth does not undo a shrink, and the new range reads as zeroes; to return to "
                "the data from before the shrink, " DO_ROLL_BACK,
                managed_name(v), row->name);
        json_array_append_new(warnings, json_string(remedy_as_commands(text.text).text));
        return;
    }
}

void shrink_describe(const struct shrink *s, const struct operation *op, json_t *volume)
{
    if (s->grown_from_blocks)
        warn_of_growth(op->volume, s->grown_from_blocks, json_object_get(volume, "warnings"));

    if (can_be_undone(s))
        json_object_set_new(volume, "undo",
                            json_pack("{ss sI}", "snapshot", s->snapshot.name, "keep_seconds",
                                      (json_int_t)s->keep_s));

    /* A caller who has accepted the reductions knows this already. */
    if (is_final(s) && !json_object_get(op->rq->query, "accept"))
        json_array_append_new(json_object_get(volume, "warnings"),
                              json_sprintf("the shrink is final, because %s", s->obstacle.text));
}
