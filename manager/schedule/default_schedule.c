/* SPDX-License-Identifier: Apache-2.0 */
/* See default_schedule.h. */
#include "manager/schedule/default_schedule.h"

#include <stdio.h>

#include "base/api/claim.h"
#include "manager/control/mirror.h"
#include "manager/schedule/expiry.h"
#include "manager/schedule/template.h"

/* One tick changes the schedules of this many volumes. Other changes of the catalog would otherwise
 * wait for thousands of writes. */
#define UPDATES_MAX 64u
/* The rest of the catalog stays free for the operator's records. */
#define RECORDS_MAX (CATALOG_BLOCKS / 8 * 7)

/* Proxmox VE reserves this form of a name for the scratch data of its own backups. */
static bool is_temporary(const char *name)
{
    const char *dot = strrchr(name, '.');
    int length = 0;
    return dot && sscanf(dot, ".vm-%*[0-9]-fleece-%*[0-9]%n", &length) == 0 && !dot[length];
}

bool default_schedule_concerns(const struct managed_volume *v)
{
    const struct label *label = managed_label(v);
    if (v->record.state != RECORD_LIVE || (label->flags & LABEL_CATALOG))
        return false;
    if (!managed_has_label(v))
        return true;

    bool is_deleted = !label_is_visible(label) || claim_is_deleted(label, v->id);
    bool is_secondary = label->mirror_role != MIRROR_PRIMARY;
    return !is_deleted && !is_secondary && !label_is(label, IS_RESTORING) &&
           !is_temporary(label->name);
}

/* A mirror sets its history by itself, and that must not leave a promoted volume without backups.
 */
bool default_schedule_yields_to(const struct schedule *s)
{
    bool is_history = strcmp(s->name, MIRROR_HISTORY) == 0 && !*s->target;
    return !schedule_is_default(s) && !is_history;
}

static bool has_declined(const struct managed_volume *v, const json_t *records)
{
    for (size_t i = 0; i < json_array_size(records); i++) {
        struct schedule s = schedule_decode(json_array_get(records, i));
        if (default_schedule_yields_to(&s))
            return true;
    }
    return !v->record.default_schedule;
}

bool default_schedule_is_wanted(const struct managed_volume *v, const json_t *records)
{
    return default_schedule_concerns(v) && !has_declined(v, records);
}

/* The caller owns the array. */
static json_t *find_records(const struct managed_volume *v)
{
    const struct catalog *c = v->manager->term.catalog;
    struct group_key id = group_key(v->id);
    json_t *records = json_array(), *record;

    for (struct catalog_cursor at = {0}; (record = catalog_next(c, SCHEDULE_KIND, &at));)
        if (schedule_record_covers(record, id.text))
            json_array_append(records, record);
    return records;
}

/* A leader that fails while it moves a record leaves two. This prefers the one to be removed. */
static bool find_default(const json_t *records, const char *template, struct schedule *ret)
{
    bool is_found = false;
    for (size_t i = 0; i < json_array_size(records); i++) {
        struct schedule s = schedule_decode(json_array_get(records, i));
        if (!schedule_is_default(&s) || (is_found && strcmp(s.name, template) == 0))
            continue;
        *ret = s;
        is_found = true;
    }
    return is_found;
}

bool default_schedule_exists(const struct managed_volume *v)
{
    json_auto_t *records = find_records(v);
    return find_default(records, "", &(struct schedule){0});
}

static bool has_room(const struct managed_volume *v, const json_t *records,
                     const struct schedule *settings)
{
    const struct catalog *c = v->manager->term.catalog;
    size_t n_records = json_object_size(catalog_all(c, VOLUME_KIND)) +
                       json_object_size(catalog_all(c, SCHEDULE_KIND)) +
                       json_object_size(catalog_all(c, EXPIRY_KIND));
    struct group_key id = group_key(v->id);

    return n_records < RECORDS_MAX && (json_array_size(records) == 0 ||
                                       settings->keep <= schedule_room(c, id.text, settings->name));
}

/* A schedule from the former default template keeps its tag, so that its snapshots and backups
 * still expire. Returns false if the volume cannot get the schedule. */
static bool follow(struct managed_volume *v, const struct schedule *settings,
                   const struct schedule *old)
{
    struct manager *m = v->manager;
    struct catalog *c = m->term.catalog;
    struct schedule_key key = schedule_key(group_key(v->id).text, settings->name);
    uint64_t now_s = record_now_s(m->reactor);
    struct why why;

    json_auto_t *changes = template_apply(c, settings->name, old, now_s, manager_random(m), &why);
    if (!changes || catalog_get(c, SCHEDULE_KIND, key.text))
        return false;
    template_make_default(changes, settings, old, now_s);

    /* The new record is complete with one write. If the leader fails after that, the next one
     * deletes the old record. */
    json_t *members = old ? json_copy(catalog_get(c, SCHEDULE_KIND, old->key)) : json_object();
    json_object_del(members, "kind");
    json_object_del(members, "key");
    json_object_update(members, changes);
    if (catalog_update(c, SCHEDULE_KIND, key.text, members) < 0)
        return false;

    if (old)
        catalog_delete(c, SCHEDULE_KIND, old->key);
    return true;
}

/* Returns true if it has changed the catalog. */
static bool update(struct managed_volume *v, const json_t *records, const char *template)
{
    struct catalog *c = v->manager->term.catalog;
    struct schedule old, settings;
    bool has_old = find_default(records, template, &old);
    bool is_current = has_old && strcmp(old.name, template) == 0;
    v->lacks_default_schedule = false;

    bool is_left_over = has_old && !is_current &&
                        catalog_get(c, SCHEDULE_KIND, schedule_key(old.volume.text, template).text);
    if (has_old && (!*template || has_declined(v, records) || is_left_over)) {
        catalog_delete(c, SCHEDULE_KIND, old.key);
        return true;
    }

    /* A schedule that exists only pauses in the trash or at a secondary. Without its label, nothing
     * says that a volume is not in such a state. */
    bool needs_new = !has_old && managed_has_label(v) && default_schedule_is_wanted(v, records);
    if (!*template || is_current || (!has_old && !needs_new))
        return false;

    v->lacks_default_schedule = !template_read(c, template, &settings) ||
                                (!has_old && !has_room(v, records, &settings)) ||
                                !follow(v, &settings, has_old ? &old : NULL);
    return !v->lacks_default_schedule;
}

void default_schedule_update(struct managed_volume *v)
{
    json_auto_t *records = find_records(v);
    update(v, records, settings_default_schedule(v->manager));
}

void default_schedule_tick(struct manager *m)
{
    const char *template = settings_default_schedule(m);
    json_auto_t *index = schedule_index(m->term.catalog);
    struct managed_volume *v;
    unsigned n_updates = 0;
    if (!*template && json_object_size(index) == 0)
        return;

    for (uint32_t i = 0; n_updates < UPDATES_MAX && (v = managed_next(m, &i));)
        if (v->record.state == RECORD_LIVE)
            n_updates += update(v, json_object_get(index, group_key(v->id).text), template);
}
