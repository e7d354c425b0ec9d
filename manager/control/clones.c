/* SPDX-License-Identifier: Apache-2.0 */
/* Makes the pins in each origin's table agree with the labels of its clones, and finishes deferred
 * deletions of volumes (docs/internals/snapshots.md#the-manager).
 *
 * A clone's record names its origin for as long as the origin may have, or may still get, a pin for
 * it. Only an UNPIN or the end of the origin removes that name. */
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/permit.h"
#include "base/util/must.h"
#include "manager/control/rules.h"

#define CLONES_NAMED 5u

/* N7: a pin may go once its clone is deleted or durably flattened, because both facts stay true. A
 * clone that the catalog lacks may be on disks that are away. */
static bool pin_is_spare(const struct managed_volume *clone)
{
    if (!clone)
        return false;

    const struct label *label = managed_label(clone);
    if (rule_volume_is_deleted(clone))
        return true;

    bool has_no_base = managed_has_label(clone) && label->state == LABEL_LIVE && !label->base.group;
    return has_no_base && rule_is_durable(&clone->first);
}

bool clones_pin_is_orphan(const struct manager *m, const struct pin_row *pin)
{
    const struct managed_volume *clone = managed_peek(m, pin->clone);
    if (!clone || managed_is_reported(clone))
        return !clone;

    /* The record of a creation that was given up has no name. */
    return !clone->record.exists ||
           (clone->record.state == RECORD_CREATING && !*clone->record.name);
}

/* ---- the names of clones ---- */

json_t *clones_list(const struct managed_volume *origin, const struct snapshot_row *only)
{
    json_t *names = json_array();
    const struct managed_volume *v;
    for (unsigned i = 0; i < table_n_pins(origin->snapshots); i++) {
        const struct pin_row *pin = &table_pins(origin->snapshots)[i];
        v = managed_peek(origin->manager, pin->clone);
        if ((only && pin->slot != only->ref.at.slot) || pin_is_spare(v))
            continue;

        json_array_append_new(names, v && *managed_name(v)
                                         ? json_string(managed_name(v))
                                         : json_string(group_key(pin->clone).text));
    }

    /* After `qbd recover`, a clone may lack its pin for a while. */
    for (uint32_t i = 0; origin->is_origin && (v = managed_next(origin->manager, &i));) {
        const struct uuid *id = &managed_label(v)->base.snapshot.id;
        if (managed_lacks_pin(v, origin) &&
            (only ? uuid_equal(id, &only->ref.id) : table_find_id(origin->snapshots, id) != NULL))
            json_array_append_new(names, json_string(managed_name(v)));
    }

    return names;
}

bool clones_are_in_trash(const struct managed_volume *origin, const struct snapshot_row *only)
{
    json_t *names = clones_list(origin, only), *name;
    bool all = true;
    size_t i;
    json_array_foreach(names, i, name) {
        const struct managed_volume *v =
            managed_name_owner(origin->manager, json_string_value(name));
        all &= v && label_is_in_trash(managed_label(v));
    }

    json_decref(names);
    return all;
}

int clones_refuse(struct change *c, const struct snapshot_row *only)
{
    assert(c->needs_snapshots);
    json_t *names = clones_list(c->group->volume, only);

    char text[CLONES_NAMED * (NAME_MAX_BYTES + 2) + 32] = "";
    size_t n = json_array_size(names), len = 0;
    for (size_t i = 0; i < n && i < CLONES_NAMED; i++)
        len += (size_t)snprintf(text + len, sizeof text - len, "%s%.63s", i ? ", " : "",
                                json_string_value(json_array_get(names, i)));
    if (n > CLONES_NAMED)
        snprintf(text + len, sizeof text - len, " and %zu more", n - CLONES_NAMED);

    json_decref(names);
    if (n == 0)
        return 0;

    return change_refuse(c, -EMLINK,
                         "the clone%s %s need%s it; flatten or delete %s first, or " DO_DEFER
                         " to hide it now and free it with the last clone",
                         n > 1 ? "s" : "", text, n > 1 ? "" : "s", n > 1 ? "them" : "that clone");
}

bool clones_release_first(struct change *c, const struct snapshot_row *only)
{
    assert(c->needs_snapshots);
    const struct group_table *table = c->group->volume->snapshots;
    for (unsigned i = 0; i < table_n_pins(table); i++) {
        const struct pin_row *pin = &table_pins(table)[i];
        if ((!only || pin->slot == only->ref.at.slot) &&
            pin_is_spare(managed_find(c->group->manager, pin->clone))) {
            c->table_change = (struct table_change){.verb = TABLE_UNPIN, .clone = pin->clone};
            c->is_prelude = true;
            return true;
        }
    }
    return false;
}

/* ---- commands to an origin ---- */

/* An origin has at most one of these commands. */
struct upkeep {
    struct change change;
    struct managed_volume *origin;
    struct table_change wanted; /* Only for edit_table(). */
};

static int edit_table(struct change *c, struct membership *m)
{
    const struct table_change *wanted = &container_of(c, struct upkeep, change)->wanted;
    const struct managed_volume *clone = managed_find(c->group->manager, wanted->clone);
    const struct snapshot_row *row = table_find_id(c->group->volume->snapshots, &wanted->id);
    c->table_change = *wanted;

    if (wanted->verb == TABLE_PIN && !(clone && managed_needs_base(clone)))
        return change_refuse(c, -ESTALE, "the clone no longer needs its base");
    return wanted->verb == TABLE_DELETE && row ? clones_refuse(c, row) : 0;
}

static int delete_origin(struct change *c, struct membership *m)
{
    m->label.state = LABEL_DELETED;
    return clones_refuse(c, NULL);
}

/* A hidden volume cannot come back, and its clones read only its snapshots. A shrink to the
 * smallest size makes its holders trim the rest (docs/internals/resize.md). */
static int discard_own_data(struct change *c, struct membership *m)
{
    if (!label_is(&m->label, IS_HIDDEN))
        return change_refuse(c, -ESTALE, "it is not hidden");

    MARK("manager: a hidden volume gives up its own data");
    m->size_blocks = label_unit_blocks(&m->label);
    return 0;
}

static void forget_origin(struct managed_volume *clone)
{
    struct volume_record record = clone->record;
    record.base = "";
    int err = managed_update_record(clone, &record);
    assert(err == 0); /* The record exists, and becomes shorter. */
    managed_wake(clone, 0);
}

static void on_upkeep_done(struct change *c, int err)
{
    struct upkeep *u = container_of(c, struct upkeep, change);
    struct managed_volume *origin = u->origin;
    struct manager *m = origin->manager;
    assert(origin->has_upkeep);
    origin->has_upkeep = false;

    if (err == 0 && u->wanted.verb == TABLE_UNPIN) {
        struct managed_volume *clone = managed_find(m, u->wanted.clone);
        if (clone && managed_recorded_origin(clone))
            forget_origin(clone);
    } else if (err == 0 && u->wanted.verb == TABLE_PIN) {
        log_info("volume %s had lost the pin of a clone, and has it again", managed_name(origin));
    } else if (err < 0 && err != -ECANCELED) {
        origin->upkeep_ns = manager_now(m) + manager_backoff_ns(m, origin->first.settled_ns);
        if (error_filter_admits(&m->errors, manager_now(m), c->why.text))
            log_info("volume %s: a change for its clones has to wait: %s", managed_name(origin),
                     remedy_as_commands(c->why.text).text);
    }

    free(u);
}

/* The caller, `v`, is checked again, because this is only one attempt and it may have to wait. */
static void start_upkeep(struct managed_volume *v, struct managed_volume *origin,
                         int (*edit)(struct change *c, struct membership *m),
                         struct table_change wanted)
{
    struct manager *m = v->manager;
    managed_wake(v, m->timing.poll_ns);
    if (origin->has_upkeep || manager_now(m) < origin->upkeep_ns ||
        !rule_has_majority(&origin->first, 0) || managed_label(origin)->level > LEVEL_MAX)
        return;

    struct upkeep *u = must_calloc(1, sizeof *u);
    *u = (struct upkeep){
        {.edit = edit, .done = on_upkeep_done, .needs_snapshots = true}, origin, wanted};
    origin->has_upkeep = true;
    change_start(&u->change, &origin->first);
}

static void command_origin(struct managed_volume *v, struct managed_volume *origin,
                           struct table_change wanted)
{
    start_upkeep(v, origin, edit_table, wanted);
}

/* ---- as a clone ---- */

/* The UNPIN is ordered even without a pin, because it makes a delayed PIN fail. */
static void release_base(struct managed_volume *v, struct managed_volume *origin)
{
    if (origin ? rule_volume_is_deleted(origin) : rule_all_disks_reported(&v->first))
        forget_origin(v);
    else if (origin)
        command_origin(v, origin, (struct table_change){.verb = TABLE_UNPIN, .clone = v->id});
    else
        managed_wake(v, v->manager->timing.command_ns);
}

/* Makes sure that the record of the clone `v` names its origin, and that the origin has a pin for
 * it. `origin` is NULL if the leader does not know that volume. */
static void keep_base(struct managed_volume *v, struct managed_volume *origin)
{
    const struct clone_base *base = &managed_label(v)->base;
    struct group_key origin_key = group_key(base->group);
    struct volume_record record = v->record;
    record.base = origin_key.text;
    if (record.exists && managed_recorded_origin(v) != base->group &&
        managed_update_record(v, &record) < 0)
        managed_wake(v, v->manager->timing.command_ns);

    if (!origin)
        return;

    if (!origin->is_origin)
        managed_wake(origin, 0);
    origin->is_origin = true;

    /* A recovery of the origin may have lost the pin. It can be added again while the origin and
     * the snapshot are still live. */
    const struct snapshot_row *row = table_find_id(origin->snapshots, &base->snapshot.id);
    bool origin_takes_pins =
        managed_knows_snapshots(origin) && managed_is_wanted(origin) && !managed_is_hidden(origin);
    bool is_base_live = row && row->state == SNAPSHOT_LIVE;
    if (origin_takes_pins && managed_lacks_pin(v, origin) && is_base_live &&
        rule_has_majority(&v->first, 0)) {
        command_origin(v, origin,
                       (struct table_change){.verb = TABLE_PIN, .id = row->ref.id, .clone = v->id});
    }
}

/* ---- as an origin ---- */

static bool has_clones(const struct managed_volume *v, const struct snapshot_row *only)
{
    json_t *names = clones_list(v, only);
    bool any = json_array_size(names) > 0;
    json_decref(names);
    return any;
}

/* Takes the next step of a deferred deletion. While clones remain, it frees the data that they do
 * not need: first the snapshots without clones, and then the volume's own blocks. */
static void finish_deletion(struct managed_volume *v)
{
    if (!has_clones(v, NULL)) {
        MARK("manager: a deferred deletion is finished");
        start_upkeep(v, v, delete_origin, (struct table_change){0});
        return;
    }

    for (unsigned i = 0; i < table_n_rows(v->snapshots); i++) {
        const struct snapshot_row *row = &v->snapshots->row[i];
        if (row->state == SNAPSHOT_LIVE && !has_clones(v, row)) {
            command_origin(v, v, (struct table_change){.verb = TABLE_DELETE, .id = row->ref.id});
            return;
        }
    }

    if (v->first.membership.size_blocks > label_unit_blocks(managed_label(v)))
        start_upkeep(v, v, discard_own_data, (struct table_change){0});
}

/* Removes one pin that is no longer needed, or else continues a deferred deletion. */
static void reconcile_origin(struct managed_volume *v)
{
    if (!managed_knows_snapshots(v)) {
        managed_fetch_snapshots(v);
        return;
    }

    for (unsigned i = 0; i < table_n_pins(v->snapshots); i++) {
        uint64_t clone = table_pins(v->snapshots)[i].clone;
        if (pin_is_spare(managed_peek(v->manager, clone))) {
            command_origin(v, v, (struct table_change){.verb = TABLE_UNPIN, .clone = clone});
            return;
        }
    }

    if (managed_is_hidden(v) && !label_is_in_trash(managed_label(v)))
        finish_deletion(v);
}

void clones_reconcile(struct managed_volume *v)
{
    uint64_t recorded = managed_recorded_origin(v);
    if (managed_needs_base(v))
        keep_base(v, managed_find(v->manager, managed_label(v)->base.group));
    else if (recorded && pin_is_spare(v))
        release_base(v, managed_find(v->manager, recorded));

    for (const struct inventory_member *m = group_members(&v->first); m; m = m->next)
        v->is_origin |= m->row.n_pins > 0;
    if ((v->is_origin || managed_is_hidden(v)) && managed_is_wanted(v) &&
        rule_has_majority(&v->first, 0))
        reconcile_origin(v);
}
