/* SPDX-License-Identifier: Apache-2.0 */
/* The leader's volumes, their records in the catalog, and the owners of their names. */
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/control/control.h"
#include "nbdserver/volume/volume.h"

void managed_wake(struct managed_volume *v, uint64_t delay_ns)
{
    group_wake(&v->first, delay_ns);
}

/* Only this file changes the records of volumes, and it calls this function after each change. */
static void read_record(struct managed_volume *v)
{
    v->record = volume_record_get(v->manager->term.catalog, group_key(v->id).text);
}

struct managed_volume *managed_get(struct manager *m, uint64_t id)
{
    struct managed_volume *v = managed_peek(m, id);
    if (!v) {
        assert(m->term.leading);
        v = must_calloc(1, sizeof *v);
        *v = (struct managed_volume){.manager = m, .id = id};
        group_init(&v->first, v, id);
        read_record(v);
        hash_put(&m->term.volumes, id, v);
        managed_wake(v, 0);
    }

    group_follow_reports(&v->first);
    return v;
}

struct managed_volume *managed_find(struct manager *m, uint64_t id)
{
    return managed_peek(m, id) ? managed_get(m, id) : NULL;
}

struct managed_volume *managed_next(const struct manager *m, uint32_t *cursor)
{
    struct managed_volume *v = NULL;
    while (!v && *cursor < m->term.volumes.cap)
        v = m->term.volumes.slot[(*cursor)++].value;
    return v;
}

void managed_wake_all(struct manager *m)
{
    struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));)
        managed_wake(v, 0);
}

bool managed_is_wanted(const struct managed_volume *v)
{
    if (managed_label(v)->flags & LABEL_CATALOG)
        return v->id == v->manager->term.group;
    return managed_has_label(v) && !v->orphan && managed_label(v)->state != LABEL_DELETED &&
           v->record.state != RECORD_DELETED;
}

bool managed_is_reported(const struct managed_volume *v)
{
    for_each_group(g, v)
        if (group_reports(g))
            return true;
    return false;
}

bool managed_is_missing(const struct managed_volume *v)
{
    return !group_reports(&v->first) && v->record.state == RECORD_LIVE;
}

bool managed_is_hidden(const struct managed_volume *v)
{
    return managed_label(v)->flags & LABEL_HIDDEN;
}

const char *managed_name(const struct managed_volume *v)
{
    const char *name = managed_has_label(v) ? managed_label(v)->name : v->record.name;
    return !*name && v->first.next ? v->first.next->membership.label.name : name;
}

bool managed_needs_base(const struct managed_volume *v)
{
    const struct label *label = managed_label(v);
    return managed_has_label(v) && label->base.group && label->state == LABEL_LIVE &&
           v->record.state != RECORD_DELETED;
}

bool managed_lacks_pin(const struct managed_volume *clone, const struct managed_volume *origin)
{
    return managed_label(clone)->base.group == origin->id && managed_needs_base(clone) &&
           !table_find_pin(origin->snapshots, clone->id);
}

/* ---- records and names ---- */

uint64_t managed_recorded_origin(const struct managed_volume *v)
{
    return group_key_parse(v->record.base);
}

/* Makes the volume the owner of the names in its record, unless another volume owns them. */
static void reserve_names(const struct managed_volume *v)
{
    json_t *names = v->manager->term.names;
    if (v->record.state == RECORD_DELETED)
        return;

    const char *owned[] = {v->record.name, v->record.new_name};
    for (size_t i = 0; i < ARRAY_LEN(owned); i++) {
        const char *name = owned[i];
        if (*name && !json_object_get(names, name))
            json_put_count(names, name, v->id);
    }
}

static void release_names(const struct managed_volume *v)
{
    json_t *names = v->manager->term.names;
    const char *owned[] = {v->record.name, v->record.new_name};
    for (size_t i = 0; i < ARRAY_LEN(owned); i++) {
        const char *name = owned[i];
        if (json_count(names, name) == v->id)
            json_object_del(names, name);
    }
}

int managed_update_record(struct managed_volume *v, const struct volume_record *record)
{
    assert(v->manager->term.leading);

    for_each_group(g, v)
        g->described_until_ns = 0;

    release_names(v);
    int err = volume_record_save(v->manager->term.catalog, group_key(v->id).text, record);
    read_record(v);
    reserve_names(v);
    return err;
}

int managed_write_tombstone(struct managed_volume *v)
{
    uint64_t origin = managed_label(v)->base.group;
    struct group_key origin_key = group_key(origin);
    struct volume_record record = v->record;
    record.state = RECORD_DELETED;
    record.name = managed_name(v);
    record.new_name = "";
    record.members = NULL;
    record.move.exists = false;

    /* The tombstone of a clone names its origin, which may still have a pin for it. */
    if (origin && v->record.state != RECORD_DELETED)
        record.base = origin_key.text;

    int err = managed_update_record(v, &record);
    if (err == 0) {
        v->first.settled_ns = manager_now(v->manager);
        v->orphan = false;
        managed_wake(v, 0);
    }
    return err;
}

void managed_delete_record(struct managed_volume *v)
{
    release_names(v);
    catalog_delete(v->manager->term.catalog, VOLUME_KIND, group_key(v->id).text);
    read_record(v);
    managed_wake(v, 0);
}

struct managed_volume *managed_name_owner(struct manager *m, const char *name)
{
    uint64_t id = json_count(m->term.names, name);
    return id ? managed_get(m, id) : NULL;
}

struct managed_volume *managed_name_user(struct manager *m, const char *name)
{
    struct managed_volume *v = managed_name_owner(m, name);

    const struct inventory_group *reports = NULL;
    while (!v && (reports = inventory_find_name(m->inventory, name, reports))) {
        struct managed_volume *labeled = managed_get(m, reports->id);
        const struct label *label = managed_label(labeled);
        if (label->state == LABEL_LIVE && !(label->flags & LABEL_CATALOG) &&
            strcmp(label->name, name) == 0 && labeled->record.state != RECORD_DELETED)
            v = labeled;
    }
    return v;
}

void managed_load_all(struct manager *m)
{
    assert(m->term.leading && !m->term.names);
    json_t *records = catalog_all(m->term.catalog, VOLUME_KIND), *record;
    const char *key;
    m->term.names = json_object();

    json_object_foreach(records, key, record) {
        uint64_t id = group_key_parse(key);
        if (id)
            reserve_names(managed_get(m, id));
    }

    for (uint32_t i = 0; i < m->inventory->n_groups; i++)
        group_notice(m, m->inventory->groups[i]->id);
}

bool manager_leads(const struct manager *m)
{
    return m->term.leading && !m->term.fenced && volume_has_lease(m->term.volume);
}
