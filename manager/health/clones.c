/* SPDX-License-Identifier: Apache-2.0 */
/* Describes a clone's base, and finds the problems that the clone has through its bases. */
#include "manager/health/health_internal.h"

/* Returns the base's row in the origin's table, or NULL. *ret_gone says whether the snapshot is
 * known to exist no more. */
static const struct snapshot_row *find_row(const struct health_input *in,
                                           const struct clone_base *base, bool *ret_gone)
{
    const struct inventory_group *g = inventory_find_group(in->inventory, base->group);
    struct health_facts origin = health_facts(in, base->group);
    const struct snapshot_row *row = table_find_id(origin.snapshots, &base->snapshot.id);

    /* A missing row proves that only in a current table of a group with a majority. */
    bool has_majority = g && membership_has_quorum(&g->membership, inventory_working_voters(g));
    *ret_gone = (g && g->membership.label.state == LABEL_DELETED) ||
                (origin.has_current_snapshots && has_majority && !(row && snapshot_has_data(row)));
    return row;
}

json_t *health_describe_base(const struct health_input *in, const struct clone_base *base)
{
    if (!base->group)
        return json_null();

    bool gone;
    const struct inventory_group *g = inventory_find_group(in->inventory, base->group);
    const struct snapshot_row *row = find_row(in, base, &gone);
    return json_pack("{s:o?, s:o, s:s?, s:s}", "volume",
                     g ? json_lossy_string(g->membership.label.name) : NULL, "volume_id",
                     json_sprintf("%" PRIu64, base->group), "snapshot",
                     row && row->name[0] ? row->name : NULL, "snapshot_id",
                     snapshot_id_text(&base->snapshot.id).s);
}

uint32_t health_count_hidden_snapshots(const struct health_input *in,
                                       const struct inventory_group *lead)
{
    const struct group_table *table = health_facts(in, lead->id).snapshots;
    uint32_t n = 0;
    for (unsigned i = 0; i < table_n_rows(table); i++)
        n += table->row[i].state == SNAPSHOT_HIDDEN;

    /* The table may be older than the count that the disks report. */
    return (uint32_t)min_u64(n, inventory_space(lead).n_snapshots);
}

/* Returns how many members can serve the group's snapshots. Any complete copy can, even without a
 * majority. A coded group needs two members, so its first member does not count. */
static int count_sources(const struct health_input *in, const struct inventory_group *g)
{
    int n = g && label_is_coded(&g->membership.label) ? -1 : 0, n_cut_off = 0;
    for (const struct inventory_member *m = g ? g->members : NULL; m; m = m->next) {
        if (!(m->row.flags & MEMBER_COMPLETE) ||
            !membership_stores_data(&g->membership, &m->row.identity))
            continue;
        n += inventory_member_works(m);
        n_cut_off +=
            !inventory_member_works(m) && reach_is_cut_off(in->inventory, m->disk, in->now_ns);
    }

    /* Members that only this inventory cannot reach count as at most one source. */
    return n > 0 ? n : n + n_cut_off > 0;
}

/* Returns the lowest count_sources() among the origin's groups. The stripe sets beyond the end of
 * the snapshot do not matter to its clones. */
static int count_fewest_sources(const struct health_input *in, const struct inventory_group *lead,
                                uint64_t size_blocks)
{
    if (!lead)
        return 0;

    struct layout layout = layout_of(lead->id, &lead->membership.label);
    int fewest = count_sources(in, lead);
    for (uint32_t i = 1;
         i < layout.n_groups && layout_stripe_set_of(&layout, i).block < size_blocks; i++) {
        int n = count_sources(in, inventory_find_group(in->inventory, layout_group(&layout, i)));
        fewest = n < fewest ? n : fewest;
    }
    return fewest;
}

void health_check_bases(const struct health_input *in, struct verdict *v, struct problems *p)
{
    const struct clone_base *base = &v->group->membership.label.base;

    /* The origin may itself be a clone, so follow the chain of bases. */
    for (unsigned depth = 0; base && base->group && depth < CLONE_DEPTH_MAX; depth++) {
        const struct inventory_group *g = inventory_find_group(in->inventory, base->group);
        const char *name = g ? g->membership.label.name : "";

        bool gone;
        find_row(in, base, &gone);
        int may_fail = gone ? -1 : count_fewest_sources(in, g, base->size_blocks) - 1;
        v->may_fail = may_fail < v->may_fail ? may_fail : v->may_fail;

        if (gone)
            problems_add(p, HEALTH_ERROR, "base_gone", name,
                         "Copy what the clones have written, restore the rest from a backup, and "
                         "then delete the clones.",
                         "a snapshot that is the base of clones no longer exists, so they cannot "
                         "read the blocks that they have not written");
        else if (may_fail < 0)
            problems_add(p, HEALTH_ERROR, "base_unavailable", name,
                         "Bring back the disks of the origin. If it was deleted by force, restore "
                         "the clones from a backup.",
                         "no replica of the origin of clones answers with all its data, so they "
                         "cannot read the blocks that they have not written");

        base = g ? &g->membership.label.base : NULL;
    }
}
