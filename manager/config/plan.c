/* SPDX-License-Identifier: Apache-2.0 */
/* See plan.h. This file has the order of the changes, and plans the settings and the users.
 *
 * Only the values that differ from the cluster's are checked against the rules of the routes. The
 * cluster may have a value that a request could no longer set, and its own export must apply. */
#include "base/api/protection.h"
#include "base/proto/client_list.h"
#include "manager/catalog/user_record.h"
#include "manager/config/plan_internal.h"
#include "manager/jobs/backup_job.h"

/* ---- settings ---- */

/* The settings that differ, by the time of their change. */
struct setting_changes {
    json_t *first; /* It lifts a restriction that other changes would meet. */
    json_t *early; /* New volumes get these defaults. */
    json_t *last;  /* It would refuse other changes, or act on volumes that are not yet complete. */
};

static int check_default_clients(struct planning *p, const struct place *at, json_t *settings)
{
    char list[LABEL_CLIENTS_BYTES] = "";
    struct why why;
    json_auto_t *clients = client_list_split(json_text(settings, at->key));
    if (settings_check_clients(clients, p->requires_tls, list, &why) < 0)
        return planning_refuse(p, at, "%s", why.text);

    json_put_text(settings, at->key, list);
    return 0;
}

/* Also replaces the value with its stored form. */
static int check_setting(struct planning *p, const struct place *at, json_t *changed)
{
    if (strcmp(at->key, "default-clients") == 0)
        return check_default_clients(p, at, changed);

    /* The document may create the template. */
    json_t *value = json_object_get(changed, at->key);
    if (strcmp(at->key, DEFAULT_SCHEDULE) == 0 &&
        json_object_get(json_object_get(p->state, "templates"), json_string_value(value)))
        return 0;

    /* The two rates are checked against each other, once the second one is known to be valid. */
    json_auto_t *request = json_pack("{so}", at->key, json_copy(value));
    bool is_floor = strcmp(at->key, "resync-floor") == 0;
    if (is_floor && json_object_get(changed, "resync-ceiling"))
        json_object_set(request, "resync-ceiling", json_object_get(changed, "resync-ceiling"));
    if (strcmp(at->key, "resync-ceiling") == 0 && json_object_get(changed, "resync-floor"))
        json_put_text(request, "resync-floor", "default");

    struct why why;
    if (settings_check(p->manager, request, &why) < 0)
        return planning_refuse(p, at, "%s", why.text);
    json_object_set(changed, at->key, json_object_get(request, at->key));
    return 0;
}

static json_t *choose_time(const struct setting_changes *c, const char *key, const char *value)
{
    if (strcmp(key, "require-tls") == 0)
        return strcmp(value, "off") == 0 ? c->first : c->last;
    return strcmp(key, DEFAULT_SCHEDULE) == 0 ? c->last : c->early;
}

static int compare_settings(struct planning *p, json_t *wanted, const struct setting_changes *c)
{
    const struct place *section = PLACE(NULL, "settings");
    const json_t *present = json_object_get(p->state, "settings");
    const char *key;
    json_t *value;
    json_object_foreach(wanted, key, value)
        if (planning_check_type(p, PLACE(section, key), value, JSON_STRING) < 0)
            return -1;

    p->requires_tls =
        json_text_is(present, "require-tls", "on") && !json_text_is(wanted, "require-tls", "off");

    /* In this order, resync-ceiling comes before resync-floor. */
    json_auto_t *changed = config_plan_difference(present, wanted), *keys = json_array();
    json_object_foreach(changed, key, value)
        json_array_append_new(keys, json_string(key));
    json_auto_t *order = config_sort_texts(keys);

    for (size_t i = 0; i < json_array_size(order); i++) {
        key = json_text_at(order, i);
        if (check_setting(p, PLACE(section, key), changed) < 0)
            return -1;
        if (!json_text_is(present, key, json_text(changed, key)))
            json_put_text(choose_time(c, key, json_text(changed, key)), key,
                          json_text(changed, key));
    }
    return 0;
}

static void change_settings(struct planning *p, json_t *members)
{
    planning_change_members(p, "settings", "", json_object_get(p->state, "settings"), members);
}

/* ---- users ---- */

static int plan_user(struct planning *p, const struct place *at, json_t *wanted)
{
    json_t *users = json_object_get(p->state, "users"), *value;
    const json_t *present = json_object_get(users, at->key);
    const char *key;
    if (planning_check_entry(p, at, wanted) < 0)
        return -1;
    json_object_foreach(wanted, key, value)
        if (strcmp(key, "role") != 0)
            return planning_refuse_member(p, PLACE(at, key), json_pack("[s]", "role"));

    if (json_equal(present, wanted))
        return 0;
    if (user_role_parse(json_text(wanted, "role")) == USER_UNKNOWN)
        return planning_refuse(p, PLACE(at, "role"), "the role must be operator, csi or viewer");
    if (present)
        return planning_refuse(p, PLACE(at, "role"),
                               "the user has the role %s, and a role cannot change; delete the "
                               "user first",
                               json_text(present, "role"));

    if (p->rq->token[0])
        return planning_refuse(p, at,
                               "a token may not add users; apply the file on a host with disks");
    if (json_object_size(users) >= USERS_MAX)
        return planning_refuse(p, at, "a cluster can have at most %u users", USERS_MAX);

    planning_add_change(p, "user", at->key, NULL, NULL, wanted);
    json_object_set(users, at->key, wanted);
    return 0;
}

static int plan_users(struct planning *p, json_t *users)
{
    const char *name;
    json_t *user;
    json_object_foreach(users, name, user)
        if (plan_user(p, PLACE(PLACE(NULL, "users"), name), user) < 0)
            return -1;
    return 0;
}

/* ---- the document ---- */

static int check_outline(struct planning *p, json_t *document)
{
    const json_t *version = json_object_get(document, "version");
    const struct place *at = PLACE(NULL, "version");
    if (!version)
        return planning_refuse(p, at, "this member is missing; begin with \"version\": %d",
                               CONFIG_VERSION);
    if (planning_check_type(p, at, version, JSON_INTEGER) < 0)
        return -1;
    if (json_integer_value(version) != CONFIG_VERSION)
        return planning_refuse(p, at, "qbd " QBD_VERSION " reads only the version %d of the file",
                               CONFIG_VERSION);

    json_auto_t *known = json_pack("[ssssss]", "version", "settings", "templates", "volumes",
                                   "users", CONFIG_PAUSED);
    const char *key;
    json_t *value;
    json_object_foreach(document, key, value) {
        if (!json_has_text(known, key))
            return planning_refuse_member(p, PLACE(NULL, key), json_incref(known));
        json_type type = strcmp(key, CONFIG_PAUSED) == 0 ? JSON_TRUE : JSON_OBJECT;
        if (value != version && planning_check_type(p, PLACE(NULL, key), value, type) < 0)
            return -1;
    }
    return 0;
}

static void note_unnamed(struct planning *p, const json_t *document, const char *section,
                         const char *noun)
{
    const char *name;
    json_t *entry;
    json_object_foreach(json_object_get(p->state, section), name, entry)
        if (!json_object_get(json_object_get(document, section), name))
            planning_note(p, "the file lacks the %s %s, which stays", noun, name);
}

/* The schedules of a restored cluster must not write to the targets of the original. */
static void plan_pause(struct planning *p, const json_t *document)
{
    if (!json_flag(document, CONFIG_PAUSED) || backup_pause_is_on(p->manager->term.catalog))
        return;

    json_put_flag(p->state, CONFIG_PAUSED, true);
    json_array_append_new(p->plan->changes,
                          json_pack("{ss ss ss s{ss} ss}", "action", "create", "kind", "pause",
                                    "name", "", "after", "restore", "", "message",
                                    "pause all backups"));
}

static int plan_document(struct planning *p, json_t *document)
{
    json_auto_t *first = json_object(), *early = json_object(), *last = json_object();
    json_t *volumes = json_object_get(document, "volumes");
    if (check_outline(p, document) < 0)
        return -1;

    plan_pause(p, document);
    if (plan_templates(p, json_object_get(document, "templates")) < 0 ||
        compare_settings(p, json_object_get(document, "settings"),
                         &(struct setting_changes){first, early, last}) < 0)
        return -1;

    change_settings(p, first);
    change_settings(p, early);
    if (plan_volumes(p, volumes) < 0 || plan_schedules(p, volumes) < 0)
        return -1;
    change_settings(p, last);
    if (plan_users(p, json_object_get(document, "users")) < 0)
        return -1;

    note_unnamed(p, document, "templates", "template");
    note_unnamed(p, document, "volumes", "volume");
    note_unnamed(p, document, "users", "user");
    return 0;
}

int config_plan_make(const struct api_request *rq, struct config_plan *plan, struct why *why)
{
    *plan = (struct config_plan){.changes = json_array(), .notes = json_array()};
    json_auto_t *state = config_describe(rq->manager), *placements = json_object();
    json_auto_t *drafts = json_object(), *trash = json_object();
    struct planning p = {.manager = rq->manager,
                         .rq = rq,
                         .plan = plan,
                         .why = why,
                         .state = state,
                         .placements = placements,
                         .drafts = drafts,
                         .trash = trash};
    if (plan_document(&p, rq->body) < 0)
        return -1;

    if (json_array_size(plan->changes) > 0) {
        plan_reductions(&p);
    } else {
        plan->reductions = json_array();
        plan->accept = json_string(PROTECTION_NO_REDUCTIONS);
    }
    return 0;
}

void config_plan_free(struct config_plan *plan)
{
    json_decref(plan->changes);
    json_decref(plan->notes);
    json_decref(plan->reductions);
    json_decref(plan->accept);
    *plan = (struct config_plan){0};
}
