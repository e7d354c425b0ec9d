/* SPDX-License-Identifier: Apache-2.0 */
/* See recovery.h. */
#include "tools/lib/admin/recovery.h"

#include <stdio.h>

#include "base/proto/mirror.h"
#include "tools/lib/admin/recovery_internal.h"
#include "tools/lib/admin/recovery_parts.h"
#include "tools/lib/common/outcome.h"

/* ---- the groups of a volume ---- */

static int recover_group(const struct recovery *r, struct why *why)
{
    if (recovery_is_coded(r))
        return recovery_run_pair(r, why);
    if (recovery_check_survivor(r, why) < 0 || recovery_describe(r, why) < 0)
        return -1;
    outcome_flush_stdout();
    return r->request->accepted ? recovery_perform(r, why) : 0;
}

/* Returns the given-up member with the latest membership, or that of --from, or NULL. */
static const struct inventory_member *find_given_up(const struct recovery *r)
{
    const struct inventory_member *best = NULL;
    for (const struct inventory_member *m = r->group->members; m; m = m->next) {
        bool was_given_up =
            m->row.membership.label.recoveries < r->group->membership.label.recoveries;
        if (!was_given_up)
            continue;

        bool is_later = best && best->disk != r->disk &&
                        membership_is_later(&m->row.membership, &best->row.membership);
        if (!best || m->disk == r->disk || is_later)
            best = m;
    }
    return best;
}

/* Returns the current group as it looks without the members of other recoveries, or NULL. */
static const struct inventory_group *select_given_up(struct recovery *r)
{
    const struct inventory_member *chosen = find_given_up(r);
    struct inventory_member *copy = r->side_members;
    if (!chosen)
        return NULL;

    r->side = (struct inventory_group){.id = r->group->id, .membership = chosen->row.membership};
    for (const struct inventory_member *m = r->group->members; m; m = m->next) {
        if (m->row.membership.label.recoveries != r->side.membership.label.recoveries ||
            copy == r->side_members + ARRAY_LEN(r->side_members))
            continue;

        if (membership_is_later(&m->row.membership, &r->side.membership))
            r->side.membership = m->row.membership;
        *copy = *m;
        copy->group = &r->side;
        copy->next = r->side.members;
        r->side.members = copy++;
    }
    return &r->side;
}

/* Makes the group the current one. Its first survivor is NULL only if no disk has the group. */
static void enter_group(struct recovery *r, uint64_t id, struct part_name name)
{
    r->group = inventory_find_group(r->inv, id);
    if (r->group && r->request->given_up)
        r->group = select_given_up(r);

    r->name = name;
    r->survivor = r->partner = NULL;
    for (const struct inventory_member *m = r->group ? r->group->members : NULL; m; m = m->next) {
        const struct inventory_member *s = r->survivor;
        if (s && s->disk == m->disk && member_is_witness(&m->row.identity))
            continue; /* The disk also has a copy. */

        /* The disk of --from wins. Otherwise the usable member with the highest commit does. */
        bool is_better = s && s->disk != r->disk && recovery_can_survive(m) &&
                         (!recovery_can_survive(s) || m->row.commit > s->row.commit);
        if (!s || m->disk == r->disk || is_better)
            r->survivor = m;
    }
}

/* Compares incomplete copies. A voter lacks only recent writes, while a learner may lack anything.
 */
static bool lacks_less(const struct inventory_member *a, const struct inventory_member *b)
{
    bool votes = membership_has_voter(&a->group->membership, &a->row.identity);
    if (votes != membership_has_voter(&b->group->membership, &b->row.identity))
        return votes;
    return a->row.resync_left_bytes != b->row.resync_left_bytes
               ? a->row.resync_left_bytes < b->row.resync_left_bytes
               : a->row.commit > b->row.commit;
}

/* Prefers a member with all data, then a member that is still listed, and then the better log. A
 * member that is no longer listed has old data, which is still better than none. */
static void choose_best_survivor(struct recovery *r)
{
    struct why ignored; /* recovery_check_survivor() reports a disk that cannot be asked. */
    for (const struct inventory_member *m = r->group->members; m; m = m->next) {
        const struct inventory_member *s = r->survivor;
        if (recovery_has_some_data(m) && !recovery_has_all_data(s)) {
            bool is_less_incomplete =
                !recovery_has_some_data(s) || (s->disk != r->disk && lacks_less(m, s));
            if (is_less_incomplete)
                r->survivor = m;
        }

        if (m == r->survivor || !recovery_has_all_data(m))
            continue;
        json_t *own = recovery_ask_member(r, r->survivor, &ignored),
               *other = recovery_ask_member(r, m, &ignored);
        if (!recovery_has_all_data(r->survivor) ||
            (recovery_can_survive(m) &&
             (!recovery_can_survive(r->survivor) || recovery_has_better_log(other, own))))
            r->survivor = m;
        json_decref(own);
        json_decref(other);
    }
}

/* Founds an empty part in place of a part without a survivor, if --zero-lost allows that. */
static int replace_lost(const struct recovery *r, const struct membership *lead, uint32_t index,
                        struct why *why)
{
    const char *name = lead->label.name;
    if (recovery_check_no_resync(r, why) < 0)
        return -1;

    if (!r->request->zeroes_lost)
        return why_set(why,
                       "%s of part %u of %s; start its disks, or give up its data with --volume %s "
                       "--zero-lost. If a disk refuses to start, first %s",
                       recovery_is_coded(r) ? "no two disks that answer have matching fragments"
                                            : "no disk that answers has data",
                       index, name, name, recovery_advice_to_export);

    printf("%s: part %u has no survivor, so it will read as %s, and its part of each snapshot is "
           "lost\n",
           name, index, lead->label.base.group ? "the base of the clone" : "zeroes");
    if (index == 0)
        printf(
            "%s: warning: this part has described the volume. The volume and its "
            "snapshots will have a size of %llu bytes. Set its clients, limits and class again\n",
            name, (unsigned long long)lead->size_blocks * BLOCK_SIZE);

    if (!r->request->accepted)
        return 0;

    outcome_if_interrupted("%s", recovery_outcome_unknown);
    int err = parts_found_anew(r->inv, lead, index, recovery_next_count(r), why);
    *r->has_recovered |= !err;
    return err;
}

/* The lead group comes last, so that no client uses the volume before all its groups are recovered.
 */
static int recover_parts(struct recovery *r, const struct membership *lead, struct why *why)
{
    const struct inventory_member *source[LAYOUT_GROUPS_MAX];
    struct layout layout = layout_of(0, &lead->label);
    unsigned n = 0, n_failed = 0;
    for (uint32_t i = layout.n_groups; i-- > 0;) {
        enter_group(r, layout_group(&layout, i), layout_part_name(lead->label.name, i));
        source[i] = r->request->given_up ? NULL : r->survivor;
        if (r->group ? recovery_check_need(r, &(struct why){""}) < 0 : r->request->given_up)
            continue;

        n++;
        parts_print_range(lead, i);
        if (r->group && !recovery_is_coded(r))
            choose_best_survivor(r);
        if (recovery_is_coded(r) && recovery_choose_pair(r, why) < 0)
            return -1;

        bool survives = recovery_is_coded(r) ? r->partner != NULL
                                             : r->survivor && recovery_has_some_data(r->survivor);
        /* A coded part has a snapshot for certain only if its older member has it. */
        const struct inventory_member *oldest = recovery_is_coded(r) ? r->partner : r->survivor;
        source[i] =
            oldest && recovery_has_all_data(oldest) && !r->request->given_up ? oldest : NULL;

        if ((survives ? recover_group(r, why) : replace_lost(r, lead, i, why)) < 0) {
            printf("%s: failed: %s\n", r->name.s, why->text);
            n_failed++;
        }
    }

    if (n == 0)
        return why_set(why, "all parts of %s have a majority%s, so no recovery is needed",
                       lead->label.name,
                       label_is_coded(&lead->label) ? " or get it by a running resync" : "");

    if (!r->request->given_up)
        parts_print_outcome(r->inv, lead, source);
    else if (n < layout.n_groups)
        printf("%s: warning: the result is NOT crash-consistent, because only %u of the %u parts "
               "have a given-up replica that answers\n",
               lead->label.name, n, layout.n_groups);
    return n_failed ? why_set(why,
                              "%u of the %u parts of %s that lack a majority cannot be recovered, "
                              "as listed above",
                              n_failed, n, lead->label.name)
                    : 0;
}

/* The present replicas are a majority, so nothing else would stop their holder. */
static int check_no_holder(const struct recovery *r, uint64_t id, struct why *why)
{
    const struct inventory_group *lead = inventory_find_group(r->inv, id);
    for (const struct inventory_member *m = lead ? lead->members : NULL; m; m = m->next)
        if (inventory_member_works(m) && m->row.leased)
            return why_set(why,
                           "%s has a lease of %s; detach the volume or stop that front end, %sand "
                           "run this command again in a few seconds",
                           m->row.holder, lead->membership.label.name,
                           lead->membership.label.mirror_role == MIRROR_PRIMARY
                               ? "raise --every of its mirror to a minute at the other site, "
                               : "");
    return 0;
}

static int recover_volume(struct recovery *r, uint64_t id, struct why *why)
{
    struct membership lead = parts_find_lead(r->inv, id);
    if (r->request->given_up && check_no_holder(r, id, why) < 0)
        return -1;

    if (layout_count_groups(&lead.label) > 1)
        return recover_parts(r, &lead, why);

    enter_group(r, id, layout_part_name(lead.label.name, 0));
    if (!r->survivor || recovery_check_need(r, why) < 0)
        return -1;

    if (!r->disk && !recovery_is_coded(r))
        choose_best_survivor(r);
    if (recovery_is_coded(r) && recovery_choose_pair(r, why) < 0)
        return -1;
    return recover_group(r, why);
}

/* ---- selecting volumes ---- */

/* Makes the group the current one, and returns the id of its volume. Returns 0 if the group is not
 * on the disk of --from, or is of no use any more. */
static uint64_t enter_candidate(struct recovery *r, const struct inventory_group *g)
{
    uint64_t volume = label_volume(&g->membership.label, g->id);
    const struct inventory_group *lead = inventory_find_group(r->inv, volume);
    const struct label *label = &(lead ? lead : g)->membership.label;
    enter_group(r, g->id, layout_part_name(label->name, 0));
    bool is_useful = label->state != LABEL_DELETED &&
                     (!(label->flags & LABEL_CATALOG) || g == inventory_find_catalog(r->inv));
    return r->survivor && is_useful && (!r->disk || r->survivor->disk == r->disk) ? volume : 0;
}

static const char *search_scope_text(const struct recovery *r)
{
    return r->disk ? r->request->from : "the reachable part of the cluster";
}

static int recover_one(struct recovery *r, struct why *why)
{
    const char *name = r->request->volume;
    uint64_t found = 0;
    for (uint32_t i = 0; i < r->inv->n_groups; i++) {
        uint64_t volume = enter_candidate(r, r->inv->groups[i]);
        char id[24];
        snprintf(id, sizeof id, "%llu", (unsigned long long)volume);
        bool has_name = volume != 0 && (strcmp(name, r->name.s) == 0 || strcmp(name, id) == 0);
        if (!has_name)
            continue;

        if (found != 0 && found != volume)
            return why_set(why,
                           "%s has several volumes named %s; give the id %llu or %s to --volume",
                           search_scope_text(r), name, (unsigned long long)found, id);
        found = volume;
    }

    if (found == 0 && r->request->given_up)
        return why_set(why, "%s has no replica of %s that a recovery has given up",
                       search_scope_text(r), name);
    if (found == 0)
        return why_set(why, "%s has no data of %s; recover from another disk", search_scope_text(r),
                       name);
    return recover_volume(r, found, why);
}

static int recover_all(struct recovery *r, struct why *why)
{
    struct hash done = {0};
    unsigned n = 0, n_failed = 0;
    for (uint32_t i = 0; i < r->inv->n_groups; i++) {
        uint64_t volume = enter_candidate(r, r->inv->groups[i]);
        if (volume == 0 || hash_get(&done, volume))
            continue;

        bool is_former_member =
            !recovery_is_coded(r) &&
            !membership_lists(&r->group->membership, &r->survivor->row.identity);
        if (is_former_member || recovery_check_need(r, &(struct why){""}) < 0)
            continue;

        hash_put(&done, volume, r);
        n++;
        if (recover_volume(r, volume, why) < 0) {
            printf("%s: failed: %s\n", r->name.s, why->text);
            n_failed++;
        }
    }
    hash_free(&done);

    if (n == 0)
        return why_set(why,
                       "%s has no volume that lacks a majority, so there is nothing to recover",
                       search_scope_text(r));
    return n_failed
               ? why_append(why, "%u of %u recoveries have failed, as listed above", n_failed, n)
               : 0;
}

int recovery_run(const struct inventory *inv, const struct recovery_request *request,
                 bool *has_recovered, struct why *why)
{
    struct recovery r = {.inv = inv,
                         .has_recovered = has_recovered,
                         .request = request,
                         .leases_end_ms =
                             clock_now_ms() + 2 * (uint64_t)book_settings(inv->book).lease_ms};

    /* A new disk may have taken over the name of a lost disk, so a disk that answers is preferred.
     */
    for (uint32_t i = 0; request->from && i < inv->disks.n; i++)
        if (strcmp(inv->disks.at[i]->node.name, request->from) == 0 && !(r.disk && r.disk->up))
            r.disk = inv->disks.at[i];

    if (request->from && !r.disk)
        return why_set(why, "the cluster has no disk %s; qbd status lists the disks",
                       request->from);
    if (r.disk && !r.disk->up)
        return why_set(why,
                       "%s does not answer (%s); start it, because the recovery uses its data. If "
                       "it was removed or has lost its host, run qbd disk adopt DRIVE",
                       request->from, r.disk->why.text);

    return request->volume ? recover_one(&r, why) : recover_all(&r, why);
}
