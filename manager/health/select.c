/* SPDX-License-Identifier: Apache-2.0 */
/* Lists a part of the volumes: see health_volumes(). Only the volumes of that part become JSON,
 * which is the most costly step. */
#include "base/util/must.h"
#include "manager/health/health_internal.h"

#include <stdlib.h>

struct match {
    const char *name;
    uint64_t id;
    const struct inventory_group *group; /* NULL for a missing volume. */
    double rank;
};

static int compare_matches(const void *a, const void *b)
{
    const struct match *x = a, *y = b;
    int order = x->rank != y->rank ? (x->rank > y->rank ? 1 : -1) : strcmp(x->name, y->name);
    return order ? order : (x->id > y->id) - (x->id < y->id);
}

enum health_level health_volume_level(const struct health_input *in,
                                      const struct inventory_group *g)
{
    struct problems scratch = {0};
    struct verdict v;
    health_check_volume(in, g, &scratch, &v);
    problems_free(&scratch);
    return v.level;
}

/* Sets m->rank to the volume's value for the sort key. Returns false for an unknown key. */
static bool find_rank(const struct health_input *in, const char *key, struct match *m)
{
    const struct inventory_group *g = m->group;
    if (strcmp(key, "health") == 0)
        m->rank = g ? health_volume_level(in, g) : HEALTH_ERROR;
    else if (strcmp(key, "size_bytes") == 0)
        m->rank = g ? (double)g->membership.size_blocks : 0;
    else if (strcmp(key, "used_bytes") == 0)
        m->rank = g ? (double)inventory_volume_space(in->inventory, g).used_bytes : 0;
    else if (strcmp(key, "snapshots") == 0)
        m->rank = g ? inventory_space(g).n_snapshots : 0;
    else if (strcmp(key, "name") != 0)
        return health_load_figure(
            g ? health_volume_usage(in, g->id, NULL) : (struct traffic_rates){0}, key, &m->rank);
    return true;
}

bool health_can_sort(const char *key)
{
    return !*key || find_rank(NULL, key + (*key == '-'), &(struct match){0});
}

static void sort_matches(const struct health_input *in, const char *key, struct match *all,
                         uint32_t n)
{
    /* The ranks are still zero, so this sorts by name. */
    qsort(all, n, sizeof *all, compare_matches);
    if (!*key)
        return;

    for (uint32_t i = 0; i < n; i++) {
        all[i].rank = i; /* It stays if the key is the name. */
        find_rank(in, key + (*key == '-'), &all[i]);
        all[i].rank *= *key == '-' ? -1 : 1;
    }

    qsort(all, n, sizeof *all, compare_matches);
}

static bool matches_verdict(const struct health_input *in, const struct volume_selection *s,
                            struct verdict *v)
{
    if (*s->health && strcmp(s->health, health_volume_level_name(v->level)) != 0)
        return false;

    bool resyncs = false, has_disk = false;
    do {
        for (const struct copy *c = v->copy; c < v->copy + v->n_copies; c++) {
            resyncs |= c->state == COPY_RESYNCING || c->state == COPY_NEEDS_RESYNC;
            has_disk |= strcmp(c->name, s->disk) == 0;
        }
    } while (verdict_next_part(in, v));

    return (resyncs || !s->resyncing) && (has_disk || !*s->disk);
}

static bool matches_group(const struct health_input *in, const struct volume_selection *s,
                          const struct inventory_group *g, struct problems *scratch)
{
    const struct label *label = &g->membership.label;
    struct verdict v;
    if (!strcasestr(label->name, s->search) || (s->base && label->base.group != s->base))
        return false;

    bool is_left_out =
        s->trash ? !label_is_in_trash(label) : !s->hidden && (label->flags & LABEL_HIDDEN);
    is_left_out |= s->without_trash && label_is_in_trash(label);
    if (is_left_out || !health_is_volume(in, g))
        return false;

    /* The verdict is costly, so it is only taken if a condition needs it. */
    if (!*s->health && !*s->disk && !s->resyncing)
        return true;
    health_check_volume(in, g, scratch, &v);
    return matches_verdict(in, s, &v);
}

static bool matches_missing(const struct health_input *in, const struct volume_selection *s,
                            const struct health_missing *volume)
{
    return strcasestr(volume->name, s->search) && !s->base && !s->trash &&
           matches_verdict(in, s, &(struct verdict){.level = HEALTH_ERROR});
}

json_t *health_volumes(const struct health_input *in, const struct volume_selection *s,
                       uint32_t *ret_total)
{
    const struct inventory *inv = in->inventory;
    struct match *all = must_calloc((size_t)inv->n_groups + in->n_missing + 1, sizeof *all);
    struct problems scratch = {0};
    uint32_t n = 0;

    for (uint32_t i = 0; i < inv->n_groups; i++) {
        const struct inventory_group *g = inv->groups[i];
        if (matches_group(in, s, g, &scratch))
            all[n++] = (struct match){g->membership.label.name, g->id, g, 0};
    }
    problems_free(&scratch);

    for (uint32_t i = 0; i < in->n_missing; i++)
        if (matches_missing(in, s, &in->missing[i]))
            all[n++] = (struct match){in->missing[i].name, in->missing[i].id, NULL, 0};

    sort_matches(in, s->sort ? s->sort : "", all, n);
    json_t *array = json_array();
    for (uint64_t i = s->offset; i < n && i - s->offset < s->limit; i++)
        json_array_append_new(array, all[i].group ? health_volume(in, all[i].group, s->detailed)
                                                  : health_missing_volume(&(struct health_missing){
                                                        all[i].id, all[i].name}));

    free(all);
    *ret_total = n;
    return array;
}
