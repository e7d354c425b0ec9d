/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the saved configuration that a restore uses: see cluster_plan.h. A target may have those
 * of several clusters, and a guess could bring back the wrong one. */
#include <stdlib.h>

#include "base/util/json.h"
#include "base/util/units.h"
#include "tools/backup/cluster/cluster_plan.h"
#include "tools/backup/saved_config.h"

#define CLUSTERS_MAX 64u

/* The newest state of one cluster. */
struct candidate {
    json_t *state;
    uint64_t first_ms; /* The sequence of the cluster's oldest state. */
    bool hides_damage; /* A newer state cannot be read. */
};

struct candidates {
    struct candidate at[CLUSTERS_MAX];
    size_t n;
    uint64_t oldest_ms;    /* Of the states that are too new, or 0. */
    struct why unreadable; /* The damage of a cluster that has no intact state, or "". */
};

static const char *id_of(const struct candidate *c)
{
    return json_text(c->state, "cluster");
}

static struct unit_text time_of(const struct candidate *c)
{
    return units_time(json_count(c->state, "sequence") / 1000);
}

static int add_candidate(const struct cluster_plan *p, struct saved_files files,
                         struct candidates *all, struct why *why)
{
    while (files.n > 0 && (int64_t)(files.file[files.n - 1].sequence / 1000) >= p->before_s) {
        uint64_t sequence = files.file[--files.n].sequence;
        all->oldest_ms = all->oldest_ms ? min_u64(all->oldest_ms, sequence) : sequence;
    }
    if (files.n == 0)
        return 0;

    struct candidate c = {.first_ms = files.file->sequence};
    size_t index = 0;
    int err = saved_config_load_newest(p->repo, &files, &index, &c.state, why);
    if (err == -ENOENT)
        all->unreadable = *why;
    if (err)
        return err == -ENOENT ? 0 : -1;

    c.hides_damage = index + 1 < files.n;
    bool is_wanted = strncmp(id_of(&c), p->wanted_cluster, strlen(p->wanted_cluster)) == 0;
    if (is_wanted && all->n < CLUSTERS_MAX)
        all->at[all->n++] = c;
    else
        json_decref(c.state);
    return 0;
}

static int find_candidates(const struct cluster_plan *p, struct candidates *all, struct why *why)
{
    struct saved_files files;
    if (saved_config_list(p->repo, &files, why) < 0)
        return -1;

    int err = 0;
    for (size_t i = 0; !err && i < files.n;) {
        struct saved_files rest = {files.file + i, files.n - i};
        struct saved_files own = saved_config_select(&rest, &rest.file->cluster);
        err = add_candidate(p, own, all, why);
        i += own.n;
    }
    free(files.file);
    return err;
}

/* Returns the time since which `heir` has had a volume of `old`, or 0 if it has none. */
static uint64_t restored_since_ms(const struct candidate *heir, const struct candidate *old)
{
    uint64_t since_ms = 0;
    const char *name;
    json_t *identity;
    json_object_foreach(json_object_get(heir->state, "identities"), name, identity) {
        if (strncmp(json_text(identity, "restored_from"), id_of(old), strlen(id_of(old))) != 0)
            continue;

        /* The time has whole seconds, so the end of that second counts. */
        uint64_t restored_s = min_u64(json_count(identity, "restored_s"), SEQUENCE_MAX / 1000);
        since_ms = min_u64(since_ms ? since_ms : heir->first_ms, (restored_s + 1) * 1000);
    }
    return since_ms;
}

/* Returns true if another cluster was restored from this one, and has taken its place. If this one
 * has written to the target after that restore, the other may be a drill with outdated data. */
static bool is_replaced(const struct cluster_plan *p, const struct candidates *all,
                        const struct candidate *old)
{
    uint64_t last_ms = json_count(old->state, "sequence");
    for (const struct backup *b = p->backups->backup; b < p->backups->backup + p->backups->n; b++)
        if (strcmp(b->manifest.cluster, id_of(old)) == 0)
            last_ms = max_u64(last_ms, b->sequence);

    for (const struct candidate *heir = all->at; heir < all->at + all->n; heir++)
        if (restored_since_ms(heir, old) > last_ms)
            return true;
    return false;
}

static int fail_without_state(const struct cluster_plan *p, const struct candidates *all,
                              struct why *why)
{
    const char *target = p->repo->target->name;
    if (all->unreadable.text[0])
        why_set(why, "%s", all->unreadable.text);
    else if (all->oldest_ms)
        return why_set(why, "%s has no configuration from before %s; the oldest later one is of %s",
                       target, units_time((uint64_t)p->before_s).s,
                       units_time(all->oldest_ms / 1000).s);
    else if (*p->wanted_cluster)
        return why_set(why, "%s has no configuration of the cluster %s; see qbd backup list",
                       target, p->wanted_cluster);
    else
        why_set(why, "%s has no saved configuration, which qbd writes since version 0.5", target);
    return why_append(why, "restore each volume with qbd backup restore --latest");
}

static int fail_with_several(const struct cluster_plan *p, const struct candidates *all,
                             struct why *why)
{
    why_set(why, "%s has the configurations of several clusters, so choose one with --cluster ID",
            p->repo->target->name);
    for (const struct candidate *c = all->at; c < all->at + all->n; c++)
        why_append(why, "%.8s had %zu volumes at %s", id_of(c),
                   json_object_size(json_object_get(c->state, "identities")), time_of(c).s);
    if (all->unreadable.text[0])
        why_append(why, "that of another cluster cannot be read: %s", all->unreadable.text);
    return -1;
}

static int choose(struct cluster_plan *p, const struct candidates *all, struct why *why)
{
    const struct candidate *chosen = NULL;
    size_t n_current = 0;
    for (const struct candidate *c = all->at; c < all->at + all->n; c++) {
        if (is_replaced(p, all, c))
            continue;
        chosen = c;
        n_current++;
    }

    bool may_be_another = all->unreadable.text[0] && !*p->wanted_cluster;
    if (!chosen)
        return fail_without_state(p, all, why);
    if (n_current > 1 || may_be_another)
        return fail_with_several(p, all, why);

    if (chosen->hides_damage)
        json_array_append_new(p->warnings,
                              json_sprintf("a newer configuration is damaged, so the changes after "
                                           "%s are missing; check the list of other backups",
                                           time_of(chosen).s));
    p->state = json_incref(chosen->state);
    return 0;
}

int cluster_choice_load(struct cluster_plan *p, struct why *why)
{
    struct candidates all = {0};
    int err = find_candidates(p, &all, why) < 0 ? -1 : choose(p, &all, why);
    for (size_t i = 0; i < all.n; i++)
        json_decref(all.at[i].state);
    return err;
}
