/* SPDX-License-Identifier: Apache-2.0 */
/* Foresees what the death of a host would mean: see overview_host_loss(). */
#include <stdlib.h>

#include "base/proto/client_list.h"
#include "base/util/must.h"
#include "manager/watch/watch.h"

#define NAMES_MAX 100u /* Each list has the first names, and a count of all. */

/* Adds a set of names to the result, as the members KIND_volumes and KIND_count. */
static void put_names(json_t *o, const char *kind, json_t *set)
{
    char key[32];
    json_t *names = json_array(), *value;
    const char *name;
    json_object_foreach(set, name, value)
        if (json_array_size(names) < NAMES_MAX)
            json_array_append_new(names, json_string(name));

    snprintf(key, sizeof key, "%s_volumes", kind);
    json_object_set_new(o, key, names);
    snprintf(key, sizeof key, "%s_count", kind);
    json_put_count(o, key, json_object_size(set));
}

static json_t *find_attached(const struct manager *m, const char *host)
{
    json_t *names = json_object();
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));)
        if (managed_is_wanted(v) && label_find_attachment(managed_label(v), host, NULL))
            json_object_set_new(names, managed_name(v), json_true());
    return names;
}

/* Changes the planner's input as the death of the host would, once its disks are given up. */
static void assume_death(struct moves_state *s, uint32_t host)
{
    for (struct plan_disk *d = s->disks; d < s->disks + s->input.n_disks; d++) {
        d->state = d->host == host ? PLAN_DISK_LOST : d->state;
        d->declared_lost |= d->host == host;
    }

    for (struct plan_group *g = s->groups; g < s->groups + s->input.n_groups; g++) {
        g->n_learners = 0;
        for (struct plan_member *v = g->voter; v < g->voter + g->n_voters; v++)
            if (v->disk != PLAN_NONE && s->disks[v->disk].host == host)
                v->state = PLAN_MEMBER_INCOMPLETE;
    }
}

json_t *overview_host_loss(struct manager *m, const char *host)
{
    struct moves_state s;
    moves_collect_state(m, &s);
    bool has_disks = json_object_get(s.hosts, host);
    uint32_t number = has_disks ? (uint32_t)json_count(s.hosts, host) : PLAN_NONE;
    enum plan_fate *fates = must_calloc(s.input.n_groups, sizeof *fates);
    assume_death(&s, number);
    uint64_t copy_bytes = plan_foresee_host_loss(&s.input, number, fates);

    json_auto_t *attached = find_attached(m, host);
    json_auto_t *stopped = json_object(), *unhealed = json_object();
    bool stops_catalog = false;
    for (uint32_t i = 0; i < s.input.n_groups; i++) {
        const struct managed_volume *v = s.managed[i]->volume;
        if (s.groups[i].is_catalog)
            stops_catalog |= fates[i] == PLAN_FATE_STOPS;
        else if (fates[i] != PLAN_FATE_HEALS && !s.groups[i].is_deleted)
            json_object_set_new(fates[i] == PLAN_FATE_STOPS ? stopped : unhealed, managed_name(v),
                                json_true());
    }
    free(fates);
    moves_free_state(&s);

    /* The worst part decides for its volume. */
    const char *name;
    json_t *value;
    json_object_foreach(stopped, name, value)
        json_object_del(unhealed, name);

    json_t *o = json_object();
    put_names(o, "attached", attached);
    put_names(o, "stopped", stopped);
    put_names(o, "unhealed", unhealed);
    json_put_flag(o, "stops_catalog", stops_catalog);
    json_put_count(o, "copy_bytes", copy_bytes);
    return o;
}
