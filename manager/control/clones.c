/* SPDX-License-Identifier: Apache-2.0 */
/* Makes the pins in each origin's table agree with the labels of its clones, and finishes deferred
 * deletions of volumes (docs/internals/snapshots.md#the-manager).
 *
 * A clone's record names its origin for as long as the origin may have, or may still get, a pin for
 * it. Only an UNPIN or the end of the origin removes that name. */
#include <stdio.h>
#include <stdlib.h>

#include "manager/control/rules.h"

#define CLONES_NAMED 5u

bool group_needs_base(const struct tracked *t)
{
    const struct label *label = &t->membership.label;
    return t->membership.n_voters && label->base.group && label->state == LABEL_LIVE &&
           group_record_state(t) != RECORD_DELETED;
}

/* N7: both facts stay true. A clone that the catalog lacks may be on disks that are away. */
static bool pin_is_spare(const struct tracked *clone)
{
    if (!clone)
        return false;
    const struct label *label = &clone->membership.label;
    return rule_volume_is_deleted(clone) ||
           (clone->membership.n_voters && label->state == LABEL_LIVE && !label->base.group &&
            rule_is_durable(clone));
}

bool pin_is_orphan(const struct manager *m, const struct pin_row *pin)
{
    const struct tracked *clone = hash_get(&m->term.groups, pin->clone);
    if (!clone || group_reports(clone))
        return !clone;
    /* The record of a creation that was given up has no name. */
    return !group_record(clone) || (group_record_state(clone) == RECORD_CREATING &&
                                    !json_object_get(group_record(clone), "name"));
}

static bool lacks_pin(const struct tracked *clone, const struct tracked *origin)
{
    return clone->membership.label.base.group == origin->id && group_needs_base(clone) &&
           !table_find_pin(origin->table, clone->id);
}

void clones_wake_unpinned(const struct tracked *origin)
{
    struct tracked *t;
    for (uint32_t i = 0; origin->is_origin && (t = groups_next(origin->manager, &i));)
        if (lacks_pin(t, origin))
            group_wake(t, 0);
}

/* ---- the names of clones ---- */

json_t *clones_list(const struct tracked *origin, const struct snapshot_row *only)
{
    json_t *names = json_array();
    const struct tracked *t;
    for (unsigned i = 0; i < table_n_pins(origin->table); i++) {
        const struct pin_row *pin = &table_pins(origin->table)[i];
        t = hash_get(&origin->manager->term.groups, pin->clone);
        if ((only && pin->slot != only->ref.at.slot) || pin_is_spare(t))
            continue;
        json_array_append_new(names, t && *group_name(t) ? json_string(group_name(t))
                                                         : json_string(group_key(pin->clone).text));
    }
    /* After `qbd recover`, a clone may lack its pin for a while. */
    for (uint32_t i = 0; origin->is_origin && (t = groups_next(origin->manager, &i));) {
        const struct uuid *id = &t->membership.label.base.snapshot.id;
        if (lacks_pin(t, origin) &&
            (only ? uuid_equal(id, &only->ref.id) : table_find_id(origin->table, id) != NULL))
            json_array_append_new(names, json_string(group_name(t)));
    }
    return names;
}

int clones_refuse(struct change *c, const struct snapshot_row *only)
{
    json_t *names = clones_list(c->group, only);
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
                         "the clone%s %s need%s it; flatten or delete %s first, or use --deferred "
                         "to hide it now and free it with the last clone",
                         n > 1 ? "s" : "", text, n > 1 ? "" : "s", n > 1 ? "them" : "that clone");
}

bool clones_release_first(struct change *c, const struct snapshot_row *only)
{
    const struct group_table *table = c->group->table;
    for (unsigned i = 0; i < table_n_pins(table); i++) {
        const struct pin_row *pin = &table_pins(table)[i];
        if ((!only || pin->slot == only->ref.at.slot) &&
            pin_is_spare(group_find(c->group->manager, pin->clone))) {
            c->table_change = (struct table_change){.verb = TABLE_UNPIN, .clone = pin->clone};
            c->is_prelude = true;
            return true;
        }
    }
    return false;
}

/* ---- orders to an origin ---- */

/* An origin has at most one of these orders. With TABLE_KEEP, the order deletes the origin. */
struct upkeep {
    struct change change;
    struct tracked *origin;
    struct table_change wanted;
};

static int edit_origin(struct change *c, struct membership *m)
{
    const struct table_change *wanted = &container_of(c, struct upkeep, change)->wanted;
    const struct tracked *clone = group_find(c->group->manager, wanted->clone);
    const struct snapshot_row *row = table_find_id(c->group->table, &wanted->id);
    c->table_change = *wanted;
    if (wanted->verb == TABLE_KEEP)
        m->label.state = LABEL_DELETED;
    if (wanted->verb == TABLE_PIN && !(clone && group_needs_base(clone)))
        return change_refuse(c, -ESTALE, "the clone no longer needs its base");
    return wanted->verb == TABLE_KEEP || (wanted->verb == TABLE_DELETE && row)
               ? clones_refuse(c, row)
               : 0;
}

static void forget_origin(struct tracked *clone)
{
    int err = group_update_record(clone, json_pack("{sn}", "base"));
    assert(err == 0); /* The record exists, and becomes shorter. */
    group_wake(clone, 0);
}

static void on_upkeep_done(struct change *c, int err)
{
    struct upkeep *u = container_of(c, struct upkeep, change);
    struct tracked *origin = u->origin;
    struct manager *m = origin->manager;
    origin->has_upkeep = false;
    if (err == 0 && u->wanted.verb == TABLE_UNPIN) {
        struct tracked *clone = group_find(m, u->wanted.clone);
        if (clone && group_recorded_origin(clone))
            forget_origin(clone);
    } else if (err == 0 && u->wanted.verb == TABLE_PIN) {
        log_info("volume %s had lost the pin of a clone, and has it again", group_name(origin));
    } else if (err < 0 && err != -ECANCELED) {
        origin->upkeep_ns = manager_now(m) + manager_backoff_ns(m, origin->settled_ns);
        if (error_filter_admits(&m->errors, manager_now(m), c->why))
            log_info("volume %s: a change for its clones has to wait: %s", group_name(origin),
                     c->why);
    }
    free(u);
}

/* The caller, `t`, is checked again, because this is only one attempt and it may have to wait. */
static void order_origin(struct tracked *t, struct tracked *origin, struct table_change wanted)
{
    struct manager *m = t->manager;
    group_wake(t, m->timing.poll_ns);
    if (origin->has_upkeep || manager_now(m) < origin->upkeep_ns || !rule_has_majority(origin, 0) ||
        origin->membership.label.level > LEVEL_MAX)
        return;
    struct upkeep *u = calloc_must(1, sizeof *u);
    *u = (struct upkeep){
        {.edit = edit_origin, .done = on_upkeep_done, .needs_table = true}, origin, wanted};
    origin->has_upkeep = true;
    change_start(&u->change, origin);
}

/* ---- as a clone ---- */

/* The UNPIN is ordered even without a pin, because it makes a delayed PIN fail. */
static void release_base(struct tracked *t, struct tracked *origin)
{
    if (origin ? rule_volume_is_deleted(origin) : rule_all_disks_reported(t))
        forget_origin(t);
    else if (origin)
        order_origin(t, origin, (struct table_change){.verb = TABLE_UNPIN, .clone = t->id});
    else
        group_wake(t, t->manager->timing.order_ns);
}

static void keep_base(struct tracked *t, struct tracked *origin)
{
    const struct clone_base *base = &t->membership.label.base;
    if (group_record(t) && group_recorded_origin(t) != base->group &&
        group_update_record(t, json_pack("{ss}", "base", group_key(base->group).text)) < 0)
        group_wake(t, t->manager->timing.order_ns);
    if (!origin)
        return;
    if (!origin->is_origin)
        group_wake(origin, 0);
    origin->is_origin = true;
    const struct snapshot_row *row = table_find_id(origin->table, &base->snapshot.id);
    if (group_has_table(origin) && group_is_wanted(origin) && !group_is_hidden(origin) &&
        lacks_pin(t, origin) && row && row->state == SNAPSHOT_LIVE && rule_has_majority(t, 0)) {
        order_origin(t, origin,
                     (struct table_change){.verb = TABLE_PIN, .id = row->ref.id, .clone = t->id});
    }
}

/* ---- as an origin ---- */

static bool has_clones(const struct tracked *t, const struct snapshot_row *only)
{
    json_t *names = clones_list(t, only);
    bool any = json_array_size(names) > 0;
    json_decref(names);
    return any;
}

static void finish_deletion(struct tracked *t)
{
    if (!has_clones(t, NULL)) {
        MARK("manager: a deferred deletion is finished");
        order_origin(t, t, (struct table_change){.verb = TABLE_KEEP});
        return;
    }
    for (unsigned i = 0; i < table_n_rows(t->table); i++) {
        const struct snapshot_row *row = &t->table->row[i];
        if (row->state == SNAPSHOT_LIVE && !has_clones(t, row)) {
            order_origin(t, t, (struct table_change){.verb = TABLE_DELETE, .id = row->ref.id});
            return;
        }
    }
}

static void tend_origin(struct tracked *t)
{
    if (!group_has_table(t)) {
        group_fetch_table(t);
        return;
    }
    for (unsigned i = 0; i < table_n_pins(t->table); i++) {
        uint64_t clone = table_pins(t->table)[i].clone;
        if (pin_is_spare(hash_get(&t->manager->term.groups, clone))) {
            order_origin(t, t, (struct table_change){.verb = TABLE_UNPIN, .clone = clone});
            return;
        }
    }
    if (group_is_hidden(t))
        finish_deletion(t);
}

void clones_reconcile(struct tracked *t)
{
    const struct inventory_group *g = group_reports(t);
    uint64_t recorded = group_recorded_origin(t);
    if (group_needs_base(t))
        keep_base(t, group_find(t->manager, t->membership.label.base.group));
    else if (recorded && pin_is_spare(t))
        release_base(t, group_find(t->manager, recorded));

    for (const struct inventory_member *m = g ? g->members : NULL; m; m = m->next)
        t->is_origin |= m->row.n_pins > 0;
    if ((t->is_origin || group_is_hidden(t)) && group_is_wanted(t) && rule_has_majority(t, 0))
        tend_origin(t);
}
