/* SPDX-License-Identifier: Apache-2.0 */
/* Lists a part of the volumes: see health_volumes(). Only the volumes of that part become JSON,
 * which is the most costly step. */
#include "manager/view/health/health_internal.h"

#include <stdlib.h>

struct match {
    const char *name;
    uint64_t id;
    const struct inventory_group *group; /* NULL for a missing volume. */
};

static int compare_matches(const void *a, const void *b)
{
    const struct match *x = a, *y = b;
    int order = strcmp(x->name, y->name);
    return order ? order : (x->id > y->id) - (x->id < y->id);
}

static bool matches_verdict(const struct volume_selection *s, const struct verdict *v)
{
    bool resyncs = false, has_disk = false;
    for (const struct copy *c = v->copy; c < v->copy + v->n_copies; c++) {
        resyncs |= c->state == COPY_RESYNCING || c->state == COPY_NEEDS_RESYNC;
        has_disk |= strcmp(c->name, s->disk) == 0;
    }
    return (resyncs || !s->resyncing) && (has_disk || !*s->disk) &&
           (!*s->health || strcmp(s->health, volume_health_name(v->level)) == 0);
}

static bool matches_group(const struct health_input *in, const struct volume_selection *s,
                          const struct inventory_group *g, struct problems *scratch)
{
    const struct label *label = &g->membership.label;
    struct verdict v;
    if (!strcasestr(label->name, s->search) || (s->base && label->base.group != s->base) ||
        (!s->hidden && (label->flags & LABEL_HIDDEN)) || !health_is_volume(in, g))
        return false;
    if (!*s->health && !*s->disk && !s->resyncing)
        return true;
    health_check_volume(in, g, scratch, &v);
    return matches_verdict(s, &v);
}

static bool matches_missing(const struct volume_selection *s, const struct health_missing *volume)
{
    return strcasestr(volume->name, s->search) && !s->base &&
           matches_verdict(s, &(struct verdict){.level = HEALTH_ERROR});
}

json_t *health_volumes(const struct health_input *in, const struct volume_selection *s,
                       uint32_t *ret_total)
{
    const struct inventory *inv = in->inventory;
    struct match *all = calloc_must((size_t)inv->n_groups + in->n_missing + 1, sizeof *all);
    struct problems scratch = {0};
    uint32_t n = 0;
    for (uint32_t i = 0; i < inv->n_groups; i++) {
        const struct inventory_group *g = inv->groups[i];
        if (matches_group(in, s, g, &scratch))
            all[n++] = (struct match){g->membership.label.name, g->id, g};
    }
    json_decref(problems_finish(&scratch));
    for (uint32_t i = 0; i < in->n_missing; i++)
        if (matches_missing(s, &in->missing[i]))
            all[n++] = (struct match){in->missing[i].name, in->missing[i].id, NULL};
    qsort(all, n, sizeof *all, compare_matches);
    json_t *array = json_array();
    for (uint64_t i = s->offset; i < n && i - s->offset < s->limit; i++)
        json_array_append_new(array, all[i].group ? health_volume(in, all[i].group, s->detailed)
                                                  : health_missing_volume(&(struct health_missing){
                                                        all[i].id, all[i].name}));
    free(all);
    *ret_total = n;
    return array;
}
