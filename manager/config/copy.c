/* SPDX-License-Identifier: Apache-2.0 */
/* See copy.h. The contents map each kind to its keys, and each key to members of its record. */
#include "manager/config/copy.h"

#include <stdlib.h>

#include "manager/catalog/user_record.h"
#include "manager/config/document.h"
#include "manager/control/rules.h"
#include "manager/schedule/expiry.h"
#include "manager/schedule/template.h"

/* The disks of a volume may be away during a rebuild. Records of these kinds keep its part of the
 * copy meanwhile, with the same key and members. */
#define AWAITED_VOLUME_KIND "awaited-volume"
#define AWAITED_SCHEDULE_KIND "awaited-schedule"

/* Returns the members of a record that are in the list, or those that are not. */
static json_t *select_members(json_t *record, const char *const *list, bool are_listed)
{
    json_t *selected = json_object(), *value;
    const char *member;
    json_object_foreach(record, member, value) {
        const char *const *name = list;
        while (*name && strcmp(*name, member) != 0)
            name++;
        bool is_identity = strcmp(member, "kind") == 0 || strcmp(member, "key") == 0;
        if (!is_identity && (*name != NULL) == are_listed)
            json_object_set(selected, member, value);
    }
    return selected;
}

static json_t *select_settings(json_t *record)
{
    return select_members(record, (const char *const[]){"version", "level", NULL}, false);
}

static json_t *select_expiry(json_t *record)
{
    return select_members(record, (const char *const[]){"retry_s", "error", NULL}, false);
}

static json_t *select_template(json_t *record)
{
    return select_members(record, (const char *const[]){NULL}, false);
}

/* An old copy may have a user who was deleted since, so a copy has no passwords. */
static json_t *select_user(json_t *record)
{
    return select_members(record, (const char *const[]){"role", "created_s", "created_by", NULL},
                          true);
}

static json_t *select_volume(json_t *record)
{
    static const char *const choices[] = {"locality",
                                          "heal_on_any_class",
                                          "spans_classes",
                                          "default_schedule",
                                          "restored_from",
                                          "restored_s",
                                          "claim",
                                          "claim_options",
                                          NULL};
    return select_members(record, choices, true);
}

/* The progress changes with each run, and would be outdated in a copy. */
static json_t *select_schedule(json_t *record)
{
    static const char *const choices[] = {
        "every_s",          "at",   "keep", "keep_backups", "rate_bytes", "target",
        "key_file",         "list", "tag",  "left_backups", "by_default", "template_tag",
        "template_version", NULL};

    /* The leader derives such a schedule again, and no snapshot has its tag yet. */
    struct schedule s = schedule_decode(record);
    return schedule_awaits_first_run(&s) ? json_object() : select_members(record, choices, true);
}

/* ---- making a copy ---- */

static void collect(const struct catalog *c, const char *kind, json_t *(*select)(json_t *record),
                    json_t *into)
{
    const char *key;
    json_t *record;
    json_object_foreach(catalog_all(c, kind), key, record) {
        json_auto_t *members = select(record);
        if (json_object_size(members) > 0)
            json_object_set(into, key, members);
    }
}

json_t *copy_collect(const struct manager *m)
{
    const struct catalog *c = m->term.catalog;
    json_t *templates = json_object(), *users = json_object(), *expiries = json_object();
    json_t *volumes = json_object(), *schedules = json_object();
    collect(c, TEMPLATE_KIND, select_template, templates);
    collect(c, USER_KIND, select_user, users);
    collect(c, EXPIRY_KIND, select_expiry, expiries);
    collect(c, AWAITED_VOLUME_KIND, select_volume, volumes);
    collect(c, VOLUME_KIND, select_volume, volumes);
    collect(c, AWAITED_SCHEDULE_KIND, select_schedule, schedules);
    collect(c, SCHEDULE_KIND, select_schedule, schedules);

    struct cluster_settings shared = book_settings(m->book);
    return json_pack("{sI sI so so so so so so}", "book_generation", (json_int_t)shared.generation,
                     "book_version", (json_int_t)shared.version, SETTINGS_KIND,
                     select_settings(catalog_get(c, SETTINGS_KIND, "cluster")), TEMPLATE_KIND,
                     templates, USER_KIND, users, VOLUME_KIND, volumes, SCHEDULE_KIND, schedules,
                     EXPIRY_KIND, expiries);
}

/* ---- the records that need a volume ---- */

/* Returns true until the catalog has adopted the volume, or knows that it no longer exists. */
static bool is_awaited(struct manager *m, const char *id)
{
    const struct managed_volume *v = managed_peek(m, group_key_parse(id));
    return v ? !v->record.exists : !rule_all_disks_reported(&managed_get(m, m->term.group)->first);
}

/* These two functions return 0 if the members are loaded or needless, -EAGAIN while a volume is
 * awaited, or an error of catalog_update(). */

static int load_volume(struct manager *m, const char *key, json_t *members)
{
    struct managed_volume *v = managed_peek(m, group_key_parse(key));
    if (!v || v->record.state != RECORD_LIVE)
        return is_awaited(m, key) ? -EAGAIN : 0;

    json_auto_t *merged = select_volume(members);
    json_object_update(merged, catalog_get(m->term.catalog, VOLUME_KIND, key));
    struct volume_record record = volume_record_decode(merged);
    moves_wake(m);
    return managed_update_record(v, &record);
}

static int load_schedule(struct manager *m, const char *key, json_t *members)
{
    struct catalog *c = m->term.catalog;
    json_auto_t *choices = select_schedule(members), *stored = json_copy(choices);
    struct schedule s;
    json_put_text(stored, "key", key);
    if (!schedule_read(stored, &s))
        return -EINVAL;

    /* The scheduler would take a volume that it does not know for a destroyed one. */
    for (unsigned i = 0; i < schedule_count_volumes(&s); i++) {
        struct group_key id = schedule_volume(&s, i);
        if (is_awaited(m, id.text))
            return -EAGAIN;

        /* A volume may have got the default schedule while the rest of its list was awaited. */
        struct schedule_key present = schedule_find_key(c, id.text, s.name);
        struct schedule namesake = schedule_get(c, present.text);
        if (schedule_is_default(&namesake) && !schedule_is_default(&s))
            catalog_delete(c, SCHEDULE_KIND, present.text);
        else if (catalog_get(c, SCHEDULE_KIND, present.text))
            return 0;
    }

    /* It begins like a new schedule, but its tag makes it the owner of its earlier snapshots and
     * backups. */
    json_auto_t *request = config_schedule_request(&s);
    json_object_del(request, "no_encryption");
    json_t *record = schedule_configure(NULL, request, record_now_s(m->reactor),
                                        strtoull(s.tag, NULL, 16), &(struct why){0});
    if (!record)
        return -EINVAL;
    json_object_update(record, choices);
    return catalog_update(c, SCHEDULE_KIND, key, record);
}

static const struct dependent {
    const char *kind, *awaited_kind;
    json_t *(*select)(json_t *record);
    int (*load)(struct manager *m, const char *key, json_t *members);
} dependents[] = {
    {VOLUME_KIND, AWAITED_VOLUME_KIND, select_volume, load_volume},
    {SCHEDULE_KIND, AWAITED_SCHEDULE_KIND, select_schedule, load_schedule},
};

void copy_load_awaited(struct manager *m)
{
    struct catalog *c = m->term.catalog;
    json_t *record;
    for (const struct dependent *d = dependents; d < dependents + ARRAY_LEN(dependents); d++)
        for (struct catalog_cursor at = {0}; (record = catalog_next(c, d->awaited_kind, &at));)
            if (d->load(m, json_text(record, "key"), record) == 0)
                catalog_delete(c, d->awaited_kind, json_text(record, "key"));
}

/* ---- loading a copy ---- */

/* Each change of the settings raises their version in the address book, and so does each rebuild.
 */
static bool has_latest_settings(const struct manager *m, const json_t *contents)
{
    struct cluster_settings shared = book_settings(m->book);
    return shared.version + json_count(contents, "book_generation") <=
           json_count(contents, "book_version") + shared.generation;
}

/* Takes the reference to `members`. */
static int load_settings(struct manager *m, json_t *members)
{
    const json_t *present = catalog_get(m->term.catalog, SETTINGS_KIND, "cluster");
    json_t *lacking = json_object(), *value;
    const char *name;
    json_object_foreach(members, name, value)
        if (!json_object_get(present, name) &&
            !settings_contradict_book(m, name, json_text(members, name)))
            json_object_set(lacking, name, value);

    json_decref(members);
    return catalog_update(m->term.catalog, SETTINGS_KIND, "cluster", lacking);
}

/* Returns the number of records that it has added. */
static unsigned load_records(struct catalog *c, const json_t *contents, const char *kind,
                             json_t *(*select)(json_t *record), struct copy_outcome *o)
{
    unsigned n = 0;
    const char *key;
    json_t *members;
    json_object_foreach(json_object_get(contents, kind), key, members) {
        if (catalog_get(c, kind, key))
            continue;
        int err = catalog_update(c, kind, key, select(members));
        n += err == 0;
        o->n_lost += err < 0;
    }
    return n;
}

static void load_dependents(struct manager *m, const json_t *contents, struct copy_outcome *o)
{
    const char *key;
    json_t *members;
    for (const struct dependent *d = dependents; d < dependents + ARRAY_LEN(dependents); d++) {
        json_object_foreach(json_object_get(contents, d->kind), key, members) {
            int err = d->load(m, key, members);
            if (err == -EAGAIN)
                err = catalog_update(m->term.catalog, d->awaited_kind, key, d->select(members));
            o->n_lost += err < 0;
        }
    }
}

struct copy_outcome copy_load(struct manager *m, json_t *contents)
{
    struct copy_outcome o = {.n_schedules =
                                 json_object_size(json_object_get(contents, SCHEDULE_KIND))};
    json_t *settings = select_settings(json_object_get(contents, SETTINGS_KIND));

    /* The operator may have taken a client out of the list since. */
    if (!has_latest_settings(m, contents))
        o.skips_default_clients = json_object_del(settings, "default-clients") == 0;

    /* A crash keeps the first changes. A pause of the backups must therefore come before the
     * schedules, and the default schedule after them, or it would give them new tags. */
    json_t *first = json_copy(settings);
    json_object_del(first, DEFAULT_SCHEDULE);
    o.n_lost += load_settings(m, first) < 0;

    o.n_templates = load_records(m->term.catalog, contents, TEMPLATE_KIND, select_template, &o);
    o.n_users = load_records(m->term.catalog, contents, USER_KIND, select_user, &o);
    load_dependents(m, contents, &o);
    o.n_lost += load_settings(m, settings) < 0;
    load_records(m->term.catalog, contents, EXPIRY_KIND, select_expiry, &o);
    return o;
}
