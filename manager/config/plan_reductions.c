/* SPDX-License-Identifier: Apache-2.0 */
/* Describes the protections of two documents for base/api/protection.c, which compares them.
 *
 * The routes would judge each change alone. But the operator must see all reductions before the
 * first change, and not those that a later change undoes without a loss. */
#include "base/api/protection.h"
#include "base/proto/client_list.h"
#include "base/rpc/principal.h"
#include "manager/config/plan_internal.h"
#include "manager/schedule/default_schedule.h"
#include "manager/watch/proposal.h"
#include "manager/watch/writers.h"

/* One state of the configuration. */
struct outlook {
    struct manager *manager;
    const json_t *document;
    const json_t *templates; /* They stand for those of the document. */
    json_t *followed;        /* It gets the names of the templates that are in use, or is NULL. */
};

static void add_template(const struct outlook *o, json_t *schedules, const char *name)
{
    json_put_flag(o->followed, name, true);
    json_object_set_new(schedules, name, json_copy(json_object_get(o->templates, name)));
}

static void add_default(const struct outlook *o, json_t *schedules)
{
    const char *name = json_text(json_object_get(o->document, "settings"), DEFAULT_SCHEDULE);
    if (!*name)
        return;
    add_template(o, schedules, name);
    json_put_flag(json_object_get(schedules, name), "by_default", true);
}

static bool gets_default(const struct outlook *o, const char *volume, const json_t *entry,
                         json_t *schedules)
{
    const char *name;
    json_t *settings;
    json_object_foreach(schedules, name, settings) {
        struct schedule s = schedule_decode(NULL);
        s.name = name;
        s.target = json_text(settings, "target");
        if (default_schedule_yields_to(&s))
            return false;
    }

    const struct managed_volume *v = config_find_volume(o->manager, volume);
    return v && default_schedule_concerns(v) &&
           !json_is_false(json_object_get(entry, "default_schedule"));
}

static json_t *describe_volume(const struct outlook *o, const char *volume, const json_t *entry)
{
    json_t *schedules = json_object(), *schedule;
    const char *name;
    json_object_foreach(json_object_get(entry, "schedules"), name, schedule) {
        if (json_flag(schedule, "template"))
            add_template(o, schedules, name);
        else
            json_object_set_new(schedules, name, json_copy(schedule));
    }

    if (gets_default(o, volume, entry, schedules))
        add_default(o, schedules);
    return json_pack("{ss sO* so}", "volume", volume, "replicas",
                     json_object_get(entry, "replicas"), "schedules", schedules);
}

/* The keys of the other subjects have a space, which the name of a volume cannot have. */
static json_t *describe(const struct outlook *o)
{
    json_t *state = json_object(), *defaults = json_object(), *entry;
    const char *name;
    json_object_set_new(state, "the cluster",
                        proposal_describe_settings(json_object_get(o->document, "settings")));
    json_object_foreach(json_object_get(o->document, "volumes"), name, entry)
        json_object_set_new(state, name, describe_volume(o, name, entry));

    add_default(o, defaults);
    json_object_set_new(state, "new volumes",
                        json_pack("{ss so}", "title", "new volumes", "schedules", defaults));
    return state;
}

/* A template without volumes still protects the volumes that will be created from it. */
static void add_unused_templates(json_t *state, const json_t *document, const json_t *followed)
{
    const char *name;
    json_t *template, *unused = json_object();
    json_object_foreach(json_object_get(document, "templates"), name, template)
        if (!json_object_get(followed, name))
            json_object_set(unused, name, template);

    json_object_set_new(
        state, "the templates",
        json_pack("{ss so}", "title", "new volumes of the template", "schedules", unused));
}

/* Only the records know of the backups that a schedule has left in a former target. */
static void add_left_backups(json_t *state, const struct manager *m)
{
    const json_t *record;
    for (struct catalog_cursor at = {0};
         (record = catalog_next(m->term.catalog, SCHEDULE_KIND, &at));) {
        struct schedule s = schedule_decode(record);
        for (unsigned i = 0; s.left_backups > 0 && i < schedule_count_volumes(&s); i++) {
            const struct managed_volume *v =
                managed_peek(m, group_key_parse(schedule_volume(&s, i).text));
            const json_t *subject = v ? json_object_get(state, managed_name(v)) : NULL;
            json_put_count(json_object_get(json_object_get(subject, "schedules"), s.name),
                           "left_backups", s.left_backups);
        }
    }
}

static json_t *schedule_of(const json_t *state, const char *volume, const char *name)
{
    return json_object_get(json_object_get(json_object_get(state, volume), "schedules"), name);
}

static void add_interim_subject(json_t *state, const char *volume, const char *name,
                                json_t *settings)
{
    struct why key;
    why_set(&key, "interim %s %s", volume, name);
    json_object_set_new(state, key.text,
                        json_pack("{ss s{sO}}", "volume", volume, "schedules", name, settings));
}

/* The templates change first. A schedule that is to leave its template may run before it does so,
 * and then deletes what the changed template does not keep. */
static void add_interim_schedules(json_t *before, json_t *interim, json_t *after)
{
    const char *volume, *name;
    json_t *subject, *settings;
    json_object_foreach(interim, volume, subject) {
        json_object_foreach(json_object_get(subject, "schedules"), name, settings) {
            json_t *first = schedule_of(before, volume, name);
            bool passes = first && !json_equal(settings, first) &&
                          !json_equal(settings, schedule_of(after, volume, name));
            if (!passes || !json_object_get(subject, "volume"))
                continue;
            add_interim_subject(before, volume, name, first);
            add_interim_subject(after, volume, name, settings);
        }
    }
}

/* ---- access ---- */

static json_t *list_open_clients(const json_t *clients)
{
    json_t *open = json_array();
    for (size_t i = 0; i < json_array_size(clients); i++)
        if (client_element_kind(json_text_at(clients, i)) & (ELEMENT_ALL | ELEMENT_PLAIN))
            json_array_append_new(open, json_string(json_text_at(clients, i)));
    return open;
}

static bool limits_storage(const struct manager *m, const char *list)
{
    return principal_list_limits_storage(m->book, list) && !client_list_has(list, CLIENT_ALL);
}

static void add_volume_access(json_t *subject, const struct managed_volume *v, json_t *entry,
                              bool requires_tls)
{
    const struct label *label = managed_label(v);
    json_t *clients = json_object_get(entry, "clients");
    char list[LABEL_CLIENTS_BYTES];
    client_list_join(list, clients);

    /* A document does not have the list that the CSI driver maintains, and cannot change it. */
    struct write_access access = {.clients =
                                      config_has_driver_clients(v) ? label_clients(label) : list,
                                  .is_read_only = json_flag(entry, "read_only"),
                                  .requires_tls = requires_tls};

    json_object_set_new(subject, "writers", writers_describe(v, label, access));
    json_object_set_new(subject, "open_clients", list_open_clients(clients));
    json_put_count(subject, "limits_storage", limits_storage(v->manager, access.clients));
    json_put_count(subject, "read_only", access.is_read_only);
    json_put_count(subject, "has_lock", !json_flag(entry, "multi_writer"));
}

/* A volume that the document creates has no data and no writer yet, so it is left out. */
static void add_access(json_t *state, struct manager *m, const json_t *document)
{
    const json_t *settings = json_object_get(document, "settings");
    bool requires_tls = json_text_is(settings, "require-tls", "on");
    json_t *cluster = json_object_get(state, "the cluster");
    json_put_count(cluster, "requires_tls", requires_tls);
    json_put_count(cluster, "makes_backups", !json_flag(document, CONFIG_PAUSED));

    json_auto_t *defaults = client_list_split(json_text(settings, "default-clients"));
    json_object_set_new(json_object_get(state, "new volumes"), "open_clients",
                        list_open_clients(defaults));
    json_put_count(json_object_get(state, "new volumes"), "limits_storage",
                   limits_storage(m, json_text(settings, "default-clients")));

    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        json_t *entry = json_object_get(json_object_get(document, "volumes"), managed_name(v));
        if (entry && managed_has_label(v) && config_describes_volume(v))
            add_volume_access(json_object_get(state, managed_name(v)), v, entry, requires_tls);
    }
}

void plan_reductions(struct planning *p)
{
    struct manager *m = p->manager;
    json_auto_t *present = config_describe(m), *followed = json_object();
    const json_t *old_templates = json_object_get(present, "templates");
    const json_t *new_templates = json_object_get(p->state, "templates");
    json_auto_t *before = describe(&(struct outlook){m, present, old_templates, followed});
    json_auto_t *interim = describe(&(struct outlook){m, present, new_templates, NULL});
    json_auto_t *after = describe(&(struct outlook){m, p->state, new_templates, NULL});

    add_interim_schedules(before, interim, after);
    add_left_backups(before, m);
    add_unused_templates(before, present, followed);
    add_unused_templates(after, p->state, followed);
    add_access(before, m, present);
    add_access(after, m, p->state);
    p->plan->reductions = protection_compare(before, after, &p->plan->accept);
}
