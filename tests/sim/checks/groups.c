/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps track of the disks, the groups and the members that the checkers follow.
 *
 * A volume, which may be a catalog, is known from its first CREATE. A member is known from the
 * record in its WAL. A group without a name is private to one disk (workload/side_groups.h). Its id
 * is not unique, so each creation starts a new group. */
#include "base/util/must.h"
#include "tests/sim/checks/internal.h"

struct ck_disk *ck_disk_of(struct checks *ck, const struct sim_shard *shard)
{
    const struct machine *n = shard->node;
    struct ck_disk **place = &ck->disk[n->index][shard->index], *old = *place;
    if (old && old->number == n->disks)
        return old;
    if (old)
        old->gone = true;
    struct ck_disk *disk = *place = must_calloc(1, sizeof *disk);
    sim_bury(disk);
    *disk = (struct ck_disk){.ck = ck,
                             .node = n,
                             .shard = shard,
                             .number = n->disks,
                             .wal = sim_dir_find(shard->dir, "wal"),
                             .meta = sim_dir_find(shard->dir, "meta"),
                             .wal_bytes = ck->cluster->sizes.wal_bytes,
                             .seq = 1};
    ck_note_process(disk);
    return disk;
}

/* ---- groups ---- */

static struct ck_group *new_group(struct checks *ck, struct models *models, uint64_t id,
                                  struct membership first, uint64_t size_blocks)
{
    struct ck_group *grp = must_calloc(1, sizeof *grp);
    struct model *origin = models_find(models, first.label.base.group);
    first.size_blocks = membership_size(&first, size_blocks);
    *grp = (struct ck_group){.checks = ck,
                             .cluster = ck->cluster,
                             .id = id,
                             .model = models_find(models, id),
                             .n_members = 1};
    if (!grp->model)
        grp->model =
            models_add(models, id, &first,
                       origin ? model_find_id(origin, &first.label.base.snapshot.id) : NULL);
    grp->members = store_reserve(NULL, &grp->cap_members, 1, sizeof *grp->members);
    grp->members[0].m = first;
    sim_bury(grp);
    return grp;
}

struct ck_group *ck_find_volume(const struct checks *ck, uint64_t id)
{
    struct ck_group *grp = ck->volumes;
    while (grp && grp->id != id)
        grp = grp->next;
    return grp;
}

struct ck_group *ck_note_volume(struct checks *ck, uint64_t id, const struct membership *m,
                                uint64_t size_blocks)
{
    struct ck_group *grp = ck_find_volume(ck, id);
    if (grp || !m->label.name[0])
        return grp;
    grp = new_group(ck, &ck->models, id, *m, size_blocks);
    grp->next = ck->volumes;
    return ck->volumes = grp;
}

struct ck_open *ck_open_of(struct ck_group *grp, uint32_t conn)
{
    for (uint32_t i = grp->n_open; i-- > 0;)
        if (grp->open[i].conn == conn)
            return &grp->open[i];
    grp->open = store_reserve(grp->open, &grp->cap_open, grp->n_open + 1, sizeof *grp->open);
    return &grp->open[grp->n_open++];
}

/* ---- members ---- */

struct ck_view *ck_view_on(const struct ck_disk *disk, uint64_t key)
{
    struct ck_view *v = disk->views;
    while (v && v->key != key)
        v = v->next;
    return v;
}

struct ck_view *ck_view_of_page(const struct ck_disk *disk, const struct group_page *g)
{
    struct ck_view *v = g ? ck_view_on(disk, g->group) : NULL;
    return ck_is_followed(v) && uuid_equal(&g->identity, &v->identity) &&
                   g->created_lsn >= v->earliest_lsn
               ? v
               : NULL;
}

/* The members of a copied disk share their indices with the originals, so each counts once. */
static struct ck_view *new_view(struct ck_disk *disk, struct ck_group *grp,
                                const struct uuid *identity)
{
    struct ck_view *v = must_calloc(1, sizeof *v), **link = &disk->views;
    *v = (struct ck_view){.group = grp,
                          .disk = disk,
                          .node = disk->node,
                          .identity = *identity,
                          .key = member_key(grp->id, identity),
                          .told = true};
    sim_bury(v);
    while (*link && (*link)->key != v->key)
        link = &(*link)->next;
    if (*link) {
        (*link)->dropped = (*link)->replaced = true;
        v->earliest_lsn = (*link)->created_lsn + 1;
        v->next = (*link)->next;
    }
    while (v->index < grp->n_views && !uuid_equal(&grp->view[v->index]->identity, identity))
        v->index++;
    assert(v->index < CK_MEMBERS && "a group does not get new members without end");
    if (v->index == grp->n_views)
        grp->view[grp->n_views++] = v;
    return *link = v;
}

void ck_member_created(struct ck_disk *disk, const struct wal_group *g, uint64_t lsn)
{
    struct ck_view *v = ck_view_on(disk, g->group);
    if (v && !v->dropped && uuid_equal(&v->identity, &g->identity))
        return;
    struct ck_group *grp =
        ck_note_volume(disk->ck, group_of_key(g->group), &g->membership, g->size_blocks);
    if (!grp) {
        struct models *own = must_calloc(1, sizeof *own);
        own->cluster = disk->ck->cluster;
        grp = new_group(disk->ck, own, g->group, g->membership, g->size_blocks);
        grp->is_private = true;
    }
    v = new_view(disk, grp, &g->identity);
    v->created_lsn = lsn;
    ck_check_level(v);
    if (g->membership.slot == 0) {
        v->founded = must_calloc(1, sizeof *v->founded);
        *v->founded = g->membership;
    }
    v->checkpoint_incomplete = membership_has_learner(&g->membership, &g->identity);
}

struct ck_view *ck_view_of_sender(struct ck_disk *disk, uint64_t key)
{
    struct ck_view *v = ck_view_on(disk, key);
    /* Damage may have hidden the record of the creation from the checker. */
    struct ck_group *grp = disk->damaged ? ck_find_volume(disk->ck, group_of_key(key)) : NULL;
    const struct acceptor *a = grp ? peek_acceptor_by_key(disk->node, key) : NULL;
    if (a && (!v || !uuid_equal(&v->identity, &a->identity)))
        v = new_view(disk, grp, &a->identity);
    if (v)
        v->group->view[v->index] = v;
    return v;
}
