/* SPDX-License-Identifier: Apache-2.0 */
/* The default class of the cluster, and the class of a volume whose label names none
 * (docs/internals/placement.md#classes).
 *
 * A volume gets no class while the cluster has only one, so that an operator can still rename that
 * class or correct a wrong detection. When a second class appears, such a volume keeps the class
 * that its copies have. That class is derived, and not stored, for the same reason. */
#include <stdlib.h>

#include "base/proto/disk_class.h"
#include "base/util/must.h"
#include "manager/catalog/settings_record.h"
#include "manager/control/control.h"

#define HOSTS_FOR_MAJORITY 3u

/* The classes of the disks that take copies. */
struct survey {
    const char **of_disk; /* With the indexes of the inventory. It is NULL for any other disk. */
    json_t *hosts_of;     /* A class -> an object whose keys are the hosts with such a disk. */
    size_t n_hosts;
};

static const char *class_of_disk(const struct manager *m, const struct inventory_node *disk)
{
    const char *name = disk_facts(m, disk).disk_class;
    return name && *name && !class_is_witness(name) ? name : NULL;
}

/* A disk that is away or lost counts, so that a failure changes no volume's class. */
static struct survey survey_take(const struct manager *m)
{
    const struct inventory_nodes *disks = &m->inventory->disks;
    struct survey s = {.of_disk = must_calloc(disks->n + 1, sizeof *s.of_disk),
                       .hosts_of = json_object()};
    json_auto_t *hosts = json_object();

    for (uint32_t i = 0; i < disks->n; i++) {
        const char *name = s.of_disk[i] = class_of_disk(m, disks->at[i]);
        if (!name || inventory_is_removed(disks->at[i]))
            continue;

        if (!json_object_get(s.hosts_of, name))
            json_object_set_new(s.hosts_of, name, json_object());
        json_put_flag(json_object_get(s.hosts_of, name), disks->at[i]->node.host, true);
        json_put_flag(hosts, disks->at[i]->node.host, true);
    }

    s.n_hosts = json_object_size(hosts);
    return s;
}

static void survey_free(struct survey *s)
{
    free(s->of_disk);
    json_decref(s->hosts_of);
}

static bool is_mixed(const struct survey *s)
{
    return json_object_size(s->hosts_of) > 1;
}

/* Returns true if the class alone can hold a volume with the cluster's usual number of copies. */
static bool has_enough_hosts(const struct survey *s, const char *name)
{
    size_t n_hosts = json_object_size(json_object_get(s->hosts_of, name));
    return n_hosts > 0 && n_hosts >= min_u64(s->n_hosts, HOSTS_FOR_MAJORITY);
}

bool classes_are_mixed(const struct manager *m)
{
    struct survey s = survey_take(m);
    bool result = is_mixed(&s);
    survey_free(&s);
    return result;
}

bool classes_have(const struct manager *m, const char *name)
{
    struct survey s = survey_take(m);
    bool result = json_object_get(s.hosts_of, name);
    survey_free(&s);
    return result;
}

/* ---- the class of a volume ---- */

/* Returns the class of all copies, or NULL. A copy on a disk of an unknown class does not count. */
static const char *common_class(const struct survey *s, const struct managed_volume *v)
{
    const char *common = NULL;
    for_each_group(g, v) {
        for (unsigned i = 0; group_is_wanted(g) && i < g->membership.n_voters; i++) {
            const struct uuid *voter = &g->membership.voter[i];
            const struct inventory_node *disk = inventory_find_node(v->manager->inventory, voter);
            if (!disk || disk->node.role != ROLE_REPLICA || member_is_witness(voter))
                continue;

            const char *name = s->of_disk[disk->index];
            if (name && common && strcmp(name, common) != 0)
                return NULL;
            common = name ? name : common;
        }
    }
    return common;
}

static bool allows_any(const struct manager *m)
{
    return strcmp(settings_record_get(m->term.catalog).default_class, CLASS_ANY) == 0;
}

static const char *derive_class(const struct survey *s, const struct managed_volume *v)
{
    const struct label *label = managed_label(v);
    if (label->disk_class[0] || v->record.spans_classes || (label->flags & LABEL_CATALOG))
        return "";

    const char *name = common_class(s, v);
    if (!name)
        return "";

    /* Three copies prove that the class had enough hosts, even if a disk was removed since. */
    bool had_hosts = membership_count_copies(&v->first.membership) >= HOSTS_FOR_MAJORITY;
    return had_hosts || has_enough_hosts(s, name) ? name : "";
}

struct class_name classes_home(const struct managed_volume *v)
{
    struct survey s = survey_take(v->manager);
    struct class_name result;
    TEXT_SET(result.s, allows_any(v->manager) ? "" : derive_class(&s, v));
    survey_free(&s);
    return result;
}

void classes_review(struct manager *m)
{
    struct survey s = survey_take(m);
    bool derives = is_mixed(&s) && !allows_any(m);

    struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));)
        TEXT_SET(v->derived_class, derives ? derive_class(&s, v) : "");
    survey_free(&s);
}

const char *classes_of_volume(const struct managed_volume *v)
{
    const char *own = managed_label(v)->disk_class;
    return *own || v->record.spans_classes ? own : v->derived_class;
}

/* ---- the default class ---- */

static bool is_automatic(const struct settings_record *settings)
{
    return !*settings->default_class || strcmp(settings->default_class, DEFAULT_CLASS_AUTO) == 0;
}

static uint64_t count_volumes(const struct manager *m, const struct survey *s, const char *name)
{
    const struct managed_volume *v;
    uint64_t n = 0;
    for (uint32_t i = 0; (v = managed_next(m, &i));)
        n += strcmp(derive_class(s, v), name) == 0;
    return n;
}

static uint64_t sum_capacity_bytes(const struct manager *m, const struct survey *s,
                                   const char *name)
{
    const struct inventory_nodes *disks = &m->inventory->disks;
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < disks->n; i++)
        if (s->of_disk[i] && strcmp(s->of_disk[i], name) == 0 &&
            !inventory_is_removed(disks->at[i]))
            bytes += inventory_disk_summary(disks->at[i]).capacity_bytes;
    return bytes;
}

/* New disks must not change where new volumes go, so the class of the volumes without one wins. If
 * there are none, the largest class wins, because a small one is usually meant for few volumes. */
static const char *choose_default(const struct manager *m, const struct survey *s)
{
    const char *best = settings_record_get(m->term.catalog).chosen_class, *name;
    if (has_enough_hosts(s, best))
        return best;

    uint64_t most_volumes = 0, most_bytes = 0;
    json_t *hosts;
    best = "";
    json_object_foreach(s->hosts_of, name, hosts) {
        if (!has_enough_hosts(s, name))
            continue;

        uint64_t n_volumes = count_volumes(m, s, name), bytes = sum_capacity_bytes(m, s, name);
        bool is_better = n_volumes == most_volumes ? bytes > most_bytes : n_volumes > most_volumes;
        if (is_better || !*best) {
            best = name;
            most_volumes = n_volumes;
            most_bytes = bytes;
        }
    }
    return best;
}

struct class_name classes_default(const struct manager *m)
{
    struct settings_record settings = settings_record_get(m->term.catalog);
    struct class_name result;
    if (!is_automatic(&settings)) {
        TEXT_SET(result.s, class_of_volume(settings.default_class));
        return result;
    }

    struct survey s = survey_take(m);
    TEXT_SET(result.s, is_mixed(&s) ? choose_default(m, &s) : "");
    survey_free(&s);
    return result;
}

void classes_remember_default(struct manager *m)
{
    struct settings_record settings = settings_record_get(m->term.catalog);
    struct class_name chosen = classes_default(m);

    /* A class that lacks a host for a while is the default again afterward. */
    if (!is_automatic(&settings) || !*chosen.s || classes_have(m, settings.chosen_class))
        return;

    settings.chosen_class = chosen.s;
    if (settings_record_save(m->term.catalog, &settings) < 0)
        log_warning("cannot record the default class %s, so new disks may change it", chosen.s);
}

void classes_follow_rename(struct manager *m, const char *old_name, const char *new_name)
{
    struct settings_record settings = settings_record_get(m->term.catalog);
    const char **name = is_automatic(&settings) ? &settings.chosen_class : &settings.default_class;
    if (!*old_name || strcmp(*name, old_name) != 0 || classes_have(m, old_name) ||
        !classes_have(m, new_name))
        return;

    *name = new_name;
    if (settings_record_save(m->term.catalog, &settings) < 0)
        log_warning("cannot record the default class %s; run `qbd cluster set default-class`",
                    new_name);
}

bool classes_lack_default(const struct manager *m)
{
    struct settings_record settings = settings_record_get(m->term.catalog);
    return is_automatic(&settings) && classes_are_mixed(m) && !*classes_default(m).s;
}
