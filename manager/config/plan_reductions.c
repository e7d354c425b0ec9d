/* SPDX-License-Identifier: Apache-2.0 */
/* Describes the protections of two documents for base/api/protection.c, which compares them.
 *
 * The routes would judge each change alone. But the operator must see all reductions before the
 * first change, and only those that remain after the last one. */
#include "base/api/protection.h"
#include "manager/config/plan_internal.h"
#include "manager/watch/proposal.h"

/* `followed` gets the names of the templates that the volume follows. */
static json_t *describe_volume(const json_t *document, const char *name, const json_t *entry,
                               json_t *followed)
{
    const json_t *templates = json_object_get(document, "templates");
    json_t *schedules = json_object(), *schedule;
    const char *key;
    json_object_foreach(json_object_get(entry, "schedules"), key, schedule) {
        if (json_flag(schedule, "template")) {
            json_put_flag(followed, key, true);
            schedule = json_object_get(templates, key);
        }
        json_object_set_new(schedules, key, json_copy(schedule));
    }

    return json_pack("{ss sO* so}", "volume", name, "replicas", json_object_get(entry, "replicas"),
                     "schedules", schedules);
}

/* The keys of the other subjects have a space, which the name of a volume cannot have. */
static json_t *describe(const json_t *document, json_t *followed)
{
    json_t *state = json_object(), *entry;
    const char *name;
    json_object_set_new(state, "the cluster",
                        proposal_describe_settings(json_object_get(document, "settings")));
    json_object_foreach(json_object_get(document, "volumes"), name, entry)
        json_object_set_new(state, name, describe_volume(document, name, entry, followed));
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

void plan_reductions(struct planning *p)
{
    json_auto_t *present = config_describe(p->manager);
    json_auto_t *followed = json_object(), *followed_later = json_object();
    json_auto_t *before = describe(present, followed);
    json_auto_t *after = describe(p->state, followed_later);

    add_left_backups(before, p->manager);
    add_unused_templates(before, present, followed);
    add_unused_templates(after, p->state, followed);
    p->plan->reductions = protection_compare(before, after, &p->plan->accept);
}
