/* SPDX-License-Identifier: Apache-2.0 */
/* Plans the templates and the schedules. An entry replaces all their settings, as a request does.
 */
#include "manager/config/plan_internal.h"
#include "manager/schedule/encryption.h"
#include "manager/schedule/time_of_day.h"

/* ---- the settings of both ---- */

static int check_member(struct planning *p, const struct place *at, const json_t *value,
                        bool is_template)
{
    const struct config_member *member;
    for (member = config_schedule_members; member->name; member++)
        if (strcmp(member->name, at->key) == 0)
            return planning_check_type(p, at, value, member->type);

    json_t *known = is_template ? json_array() : json_pack("[ss]", "template", "volumes");
    for (member = config_schedule_members; member->name; member++)
        json_array_append_new(known, json_string(member->name));
    return planning_refuse_member(p, at, known);
}

/* Returns the settings as the cluster would report them, or NULL after a refusal. */
static json_t *read_settings(struct planning *p, const struct place *at, json_t *entry,
                             bool is_template)
{
    json_auto_t *request = json_copy(entry);
    if (!is_template)
        json_object_del(request, "volumes");

    const char *key;
    json_t *value;
    json_object_foreach(request, key, value)
        if (check_member(p, PLACE(at, key), value, is_template) < 0)
            return NULL;
    if (!json_object_get(request, "every") || !json_object_get(request, "keep")) {
        planning_refuse(p, at, "it needs the members every and keep");
        return NULL;
    }

    struct why why;
    enum encryption_choice choice =
        encryption_take_choice(p->manager->term.catalog, request, false, &why);
    if (choice == ENCRYPTION_NOT_CHOSEN)
        why_set(&why, "the cluster has not used this target yet; add key_file, or "
                      "\"no_encryption\": true");

    json_t *settings = choice == ENCRYPTION_CHOSEN ? config_normalize_request(request, &why) : NULL;
    if (!settings)
        planning_refuse(p, at, "%s", why.text);
    return settings;
}

/* Checks what a valid entry needs of the cluster. */
static int check_needs(struct planning *p, const struct place *at, const json_t *wanted)
{
    const char *zone = time_of_day_zone(json_text(wanted, "at"));
    if (*zone && !time_of_day_knows_zone(zone))
        return planning_refuse(p, PLACE(at, "at"),
                               "the host %s knows no time zone %s; use a name such as "
                               "Europe/Berlin, and install the package tzdata",
                               p->manager->self.host, zone);

    bool is_shared_template = json_flag(wanted, "template") && json_object_get(wanted, "volumes");
    if ((*zone || is_shared_template) &&
        book_settings(p->manager->book).level < ZONES_AND_LISTS_LEVEL)
        return planning_refuse(p, at, "%s needs format level %u; " DO_UPGRADE " first",
                               *zone ? "a time zone" : "a template for several volumes",
                               ZONES_AND_LISTS_LEVEL);
    return 0;
}

int plan_templates(struct planning *p, json_t *templates)
{
    json_t *all = json_object_get(p->state, "templates"), *entry;
    const char *name;
    json_object_foreach(templates, name, entry) {
        const struct place *at = PLACE(PLACE(NULL, "templates"), name);
        json_t *present = json_object_get(all, name);
        if (json_equal(present, entry))
            continue;
        if (planning_check_entry(p, at, entry) < 0)
            return -1;

        json_auto_t *wanted = read_settings(p, at, entry, true);
        if (!wanted)
            return -1;
        if (json_equal(present, wanted))
            continue;
        if (check_needs(p, at, wanted) < 0)
            return -1;

        planning_add_change(p, "template", name, NULL, present, wanted);
        json_object_set(all, name, wanted);
    }
    return 0;
}

/* ---- the schedules of volumes ---- */

/* One schedule of the document. */
struct wish {
    const struct place *at;
    const char *name;
    json_t *volumes; /* The sorted names of those that the cluster has or gets. */
    json_t *wanted;
};

static json_t *schedules_of(const json_t *volumes, const char *volume)
{
    return json_object_get(json_object_get(volumes, volume), "schedules");
}

static json_t *planned_schedules(const struct planning *p, const char *volume)
{
    return schedules_of(json_object_get(p->state, "volumes"), volume);
}

/* Returns the volumes of a schedule that stands under `own`, or NULL after a refusal. */
static json_t *read_volumes(struct planning *p, const struct place *schedule, const json_t *entry,
                            const char *own)
{
    const struct place *at = PLACE(schedule, "volumes");
    const json_t *in_file = json_object_get(p->rq->body, "volumes");
    json_t *list = json_object_get(entry, "volumes");
    json_auto_t *names = list ? json_incref(list) : json_pack("[s]", own), *found = json_array();
    if (planning_check_type(p, at, names, JSON_ARRAY) < 0)
        return NULL;
    if (!json_has_text(names, own) || json_array_size(names) > SNAPSHOT_VOLUMES_MAX) {
        planning_refuse(p, at, "it must name up to %u volumes, including %s", SNAPSHOT_VOLUMES_MAX,
                        own);
        return NULL;
    }

    for (size_t i = 0; i < json_array_size(names); i++) {
        const char *name = json_text_at(names, i);
        if (planning_check_type(p, at, json_array_get(names, i), JSON_STRING) < 0)
            return NULL;

        if (planned_schedules(p, name)) {
            json_array_append(found, json_array_get(names, i));
        } else if (!json_object_get(in_file, name)) {
            planning_refuse(p, at, "neither the file nor the cluster has the volume %.70s", name);
            return NULL;
        }
    }
    return config_sort_texts(found);
}

static json_t *read_follower(struct planning *p, const struct place *at, json_t *entry)
{
    if (!json_flag(entry, "template") ||
        json_object_size(entry) > (json_object_get(entry, "volumes") ? 2u : 1u))
        planning_refuse(p, at,
                        "a schedule that follows the template with its name has \"template\": "
                        "true, and no settings");
    else if (!json_object_get(json_object_get(p->state, "templates"), at->key))
        planning_refuse(p, at, "neither the file nor the cluster has a template with this name");
    else
        return json_pack("{sb}", "template", true);
    return NULL;
}

/* `claimed` maps "VOLUME/NAME" to the entry that the document has for it so far. */
static int claim(struct planning *p, const struct wish *w, json_t *claimed)
{
    for (size_t i = 0; i < json_array_size(w->volumes); i++) {
        struct why key;
        why_set(&key, "%s/%s", json_text_at(w->volumes, i), w->name);
        const json_t *earlier = json_object_get(claimed, key.text);
        if (earlier && !json_equal(earlier, w->wanted))
            return planning_refuse(p, w->at,
                                   "the file gives the volume %s another schedule with this name",
                                   json_text_at(w->volumes, i));
        json_object_set(claimed, key.text, w->wanted);
    }
    return 0;
}

/* Finds the volume through which the route reaches the schedule that the wish replaces. */
static int find_replaced(struct planning *p, const struct wish *w, const char **ret_volume)
{
    const char *volume = json_text_at(w->volumes, 0);
    const json_t *replaced = NULL;
    for (size_t i = 0; i < json_array_size(w->volumes); i++) {
        const char *name = json_text_at(w->volumes, i);
        const json_t *own = json_object_get(planned_schedules(p, name), w->name);
        if (own && replaced && own != replaced)
            return planning_refuse(p, w->at,
                                   "the volumes %s and %s have separate schedules with this name; "
                                   "delete one of them first",
                                   volume, name);
        if (own && !replaced) {
            replaced = own;
            volume = name;
        }
    }

    *ret_volume = volume;
    return 0;
}

static int check_permission(struct planning *p, const struct wish *w)
{
    struct why why;
    for (size_t i = 0; i < json_array_size(w->volumes); i++) {
        const struct managed_volume *v =
            config_find_volume(p->manager, json_text_at(w->volumes, i));
        if (v && permission_check(v, 0, ACTION_SCHEDULE, &why) < 0)
            return planning_refuse(p, w->at, "the volume %s cannot get it now: %s", managed_name(v),
                                   why.text);
    }
    return 0;
}

static int plan_wish(struct planning *p, const struct wish *w)
{
    const char *volume = NULL;
    if (find_replaced(p, w, &volume) < 0)
        return -1;

    json_auto_t *present = json_incref(json_object_get(planned_schedules(p, volume), w->name));
    if (json_equal(present, w->wanted))
        return 0;
    if (check_needs(p, w->at, w->wanted) < 0 || check_permission(p, w) < 0)
        return -1;
    planning_add_change(p, "schedule", w->name, volume, present, w->wanted);

    /* A volume that the new list leaves out loses the schedule. */
    const json_t *former = json_object_get(present, "volumes");
    for (size_t i = 0; i < json_array_size(former); i++)
        json_object_del(planned_schedules(p, json_text_at(former, i)), w->name);
    for (size_t i = 0; i < json_array_size(w->volumes); i++)
        json_object_set(planned_schedules(p, json_text_at(w->volumes, i)), w->name, w->wanted);
    return 0;
}

static int plan_schedule(struct planning *p, const struct place *at, const char *volume,
                         json_t *entry, json_t *claimed)
{
    if (planning_check_entry(p, at, entry) < 0)
        return -1;

    json_auto_t *wanted = json_object_get(entry, "template") ? read_follower(p, at, entry)
                                                             : read_settings(p, at, entry, false);
    json_auto_t *volumes = wanted ? read_volumes(p, at, entry, volume) : NULL;
    if (!volumes)
        return -1;
    if (json_array_size(volumes) > 1)
        json_object_set(wanted, "volumes", volumes);

    /* It is empty if the document does not create its volumes. */
    const struct wish w = {at, at->key, volumes, wanted};
    if (json_array_size(volumes) == 0)
        return 0;
    return claim(p, &w, claimed) < 0 ? -1 : plan_wish(p, &w);
}

/* The rule of schedule_check_room(), for all planned schedules of a volume. */
static int check_room(struct planning *p, const char *volume)
{
    const struct place *at = PLACE(PLACE(PLACE(NULL, "volumes"), volume), "schedules");
    json_t *all = planned_schedules(p, volume), *entry;
    const char *name;
    uint64_t n_snapshots = 0;
    json_object_foreach(all, name, entry) {
        if (json_flag(entry, "template"))
            entry = json_object_get(json_object_get(p->state, "templates"), name);
        n_snapshots += json_count(entry, "keep") + SCHEDULE_EXTRA_SNAPSHOTS;
    }

    if (json_object_size(all) > SCHEDULES_PER_VOLUME_MAX)
        return planning_refuse(p, at, "a volume can have %u schedules", SCHEDULES_PER_VOLUME_MAX);
    if (n_snapshots > SCHEDULE_KEEP_MAX + SCHEDULE_EXTRA_SNAPSHOTS)
        return planning_refuse(p, at,
                               "together they may keep %u snapshots, less %u for each further "
                               "schedule; keep fewer",
                               SCHEDULE_KEEP_MAX, SCHEDULE_EXTRA_SNAPSHOTS);
    return 0;
}

static void note_unnamed(struct planning *p, const char *volume, const json_t *claimed)
{
    const char *name;
    json_t *entry;
    json_object_foreach(planned_schedules(p, volume), name, entry) {
        struct why key;
        why_set(&key, "%s/%s", volume, name);
        if (!json_object_get(claimed, key.text))
            planning_note(p, "the file lacks the schedule %s of volume %s, which stays", name,
                          volume);
    }
}

int plan_schedules(struct planning *p, json_t *volumes)
{
    json_auto_t *claimed = json_object();
    const char *volume, *name;
    json_t *entry, *schedule;
    json_object_foreach(volumes, volume, entry) {
        const struct place *at = PLACE(PLACE(PLACE(NULL, "volumes"), volume), "schedules");
        json_object_foreach(schedules_of(volumes, volume), name, schedule)
            if (plan_schedule(p, PLACE(at, name), volume, schedule, claimed) < 0)
                return -1;
    }

    json_object_foreach(json_object_get(p->state, "volumes"), volume, entry) {
        if (check_room(p, volume) < 0)
            return -1;
        if (json_object_get(volumes, volume))
            note_unnamed(p, volume, claimed);
    }
    return 0;
}
