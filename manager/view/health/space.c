/* SPDX-License-Identifier: Apache-2.0 */
/* Warns of a cluster that fills up (docs/guide/space.md). The planner fills all disks evenly, so
 * each warning is given once, for the worst disk. */
#include "manager/view/health/health_internal.h"

#define WEEK_S (7.0 * 86400)
/* With this many hosts or fewer, a lost host's replicas have no other place whatever the space. */
#define HOSTS_WITHOUT_SPARE 3u

static const char make_room[] = "Add a disk with `qbd disk add DIR`, or delete snapshots, or trim "
                                "volumes, or delete them with --now. If "
                                "other files fill the file systems of the disks, free space there.";

/* A shard keeps 1/64 of its rows back, and needs some more to give credit. */
bool health_shard_lacks_rows(const struct shard_summary *s)
{
    return (s->flags & SHARD_FULL) && s->regions_max > 0 &&
           s->regions + s->regions_max / 64 + 64 >= s->regions_max;
}

struct plan_shard health_shard_space(const struct inventory_node *disk,
                                     const struct inventory_shard *shard)
{
    const struct shard_summary *s = &shard->summary;
    struct shard_summary all = inventory_disk_summary(disk);
    struct plan_shard space = {.capacity_bytes = s->capacity_bytes,
                               .used_bytes = s->used_bytes,
                               .limit_bytes = s->limit_bytes,
                               .others_capacity_bytes = all.capacity_bytes - s->capacity_bytes,
                               .others_used_bytes = all.used_bytes - s->used_bytes,
                               .regions = s->regions,
                               .regions_max = s->regions_max,
                               .groups = s->groups,
                               .groups_max = s->groups_max};
    /* Under a quota, the file system reports free space that the shard cannot get. */
    if ((s->flags & SHARD_FULL) && !health_shard_lacks_rows(s))
        space.capacity_bytes = space.limit_bytes = space.used_bytes;
    return space;
}

double health_shard_fill_percent(const struct inventory_node *disk,
                                 const struct inventory_shard *shard)
{
    struct plan_shard space = health_shard_space(disk, shard);
    return space.capacity_bytes > 0 ? plan_fill_percent(&space) : 0;
}

double disk_fill_percent(const struct inventory_node *disk)
{
    double most = 0;
    for (uint32_t i = 0; i < disk->n_shards; i++) {
        double percent = health_shard_fill_percent(disk, &disk->shard[i]);
        most = percent > most ? percent : most;
    }
    return most;
}

struct space_user {
    const char *name;
    uint64_t used_bytes, snapshot_bytes;
};

static struct space_user space_on(const struct inventory *inv, const struct inventory_group *root,
                                  const struct inventory_node *disk)
{
    struct space_user sum = {0};
    const struct inventory_group *g;
    for (uint32_t i = 0; (g = inventory_next_part(inv, root, &i));)
        for (const struct inventory_member *m = g->members; m; m = m->next)
            if (m->disk == disk)
                sum = (struct space_user){root->membership.label.name,
                                          sum.used_bytes + m->row.used_bytes,
                                          sum.snapshot_bytes + m->row.snapshot_bytes};
    return sum;
}

/* Names the volume with the most data on the disk, and the one whose snapshots hold the most. */
static struct advice largest_users(const struct health_input *in, const struct inventory_node *disk)
{
    struct space_user data = {0}, held = {0};
    struct advice snapshots = {""};
    for (uint32_t i = 0; i < in->inventory->n_groups; i++) {
        const struct inventory_group *g = in->inventory->groups[i];
        if (label_is_follower(&g->membership.label) || (g->membership.label.flags & LABEL_CATALOG))
            continue;
        struct space_user user = space_on(in->inventory, g, disk);
        data = data.name && data.used_bytes >= user.used_bytes ? data : user;
        held = held.snapshot_bytes >= user.snapshot_bytes ? held : user;
    }
    if (!data.name)
        return snapshots;
    if (held.name)
        snapshots = advice_format(", and the snapshots of %s hold %s (see `qbd snapshot list`)",
                                  held.name, size_text(held.snapshot_bytes).s);
    return advice_format("On %s, the largest volume is %s with %s%s. ", disk->node.name, data.name,
                         size_text(data.used_bytes).s, snapshots.s);
}

static void check_fill(const struct health_input *in, struct problems *p)
{
    const struct inventory_nodes *disks = &in->inventory->disks;
    const struct inventory_node *worst = NULL;
    uint32_t n = 0;
    for (uint32_t i = 0; i < disks->n; i++) {
        const struct inventory_node *disk = disks->at[i];
        for (uint32_t k = 0; k < disk->n_shards; k++)
            if (disk->shard[k].summary.flags & SHARD_FULL)
                health_check_full(in, disk, &disk->shard[k], largest_users(in, disk).s, p);
        if (!disk->up || (inventory_disk_summary(disk).flags & SHARD_FULL) ||
            disk_fill_percent(disk) < FILL_WARNING_PERCENT)
            continue;
        n++;
        if (!worst || disk_fill_percent(disk) > disk_fill_percent(worst))
            worst = disk;
    }
    if (worst)
        problems_add(p, HEALTH_WARNING, "space_low", "",
                     health_is_witness_disk(in, worst)
                         ? health_advice_for_witness_disk(worst).s
                         : advice_format("%s%s", largest_users(in, worst).s, make_room).s,
                     "%" PRIu32 " %s at least %u %% full (%s: %.0f %%); a disk takes no new "
                     "volumes or snapshots from %u %%, and no healing from %u %%",
                     n, n == 1 ? "disk is" : "disks are", FILL_WARNING_PERCENT, worst->node.name,
                     disk_fill_percent(worst), FILL_NO_VOLUMES_PERCENT, FILL_NO_HEALING_PERCENT);
}

static void check_growth(const struct health_input *in, struct problems *p)
{
    const struct inventory_nodes *disks = &in->inventory->disks;
    const char *first = NULL;
    double least_s = WEEK_S;
    for (uint32_t i = 0; i < disks->n; i++) {
        if (health_is_witness_disk(in, disks->at[i])) /* It has a forecast of its own. */
            continue;
        for (uint32_t k = 0; k < disks->at[i]->n_shards; k++) {
            const struct inventory_shard *s = &disks->at[i]->shard[k];
            double room = (double)s->summary.capacity_bytes - (double)s->summary.used_bytes;
            if (s->up && !(s->summary.flags & SHARD_FULL) && room > 0 &&
                room < least_s * s->growth.per_s) {
                least_s = room / s->growth.per_s;
                first = disks->at[i]->node.name;
            }
        }
    }
    if (first)
        problems_add(p, HEALTH_WARNING, "full_soon", "", make_room,
                     "at its present rate, %s will be full in %s", first,
                     duration_text((uint64_t)(least_s * NS_PER_S)).s);
}

static void check_largest_host(const struct health_input *in, struct problems *p)
{
    const struct inventory_nodes *disks = &in->inventory->disks;
    json_t *by_host = json_object();
    uint64_t capacity = 0, used = 0, largest = 0;
    const char *host = "";
    for (uint32_t i = 0; i < disks->n; i++) {
        const struct inventory_node *disk = disks->at[i];
        struct shard_summary sum = inventory_disk_summary(disk);
        if (health_is_witness_disk(in, disk))
            continue;
        used += disk->up ? sum.used_bytes : 0;
        if (!disk->up || disk_marks(in, disk).draining)
            continue;
        capacity += sum.capacity_bytes;
        health_count(by_host, disk->node.host, sum.capacity_bytes);
        uint64_t of_host = (uint64_t)json_number_or(by_host, disk->node.host, 0);
        if (of_host > largest) {
            largest = of_host;
            host = disk->node.host;
        }
    }
    uint64_t room = (capacity - largest) / 100 * FILL_NO_HEALING_PERCENT;
    if (json_object_size(by_host) > HOSTS_WITHOUT_SPARE && used > room)
        problems_add(p, HEALTH_WARNING, "no_room_to_heal", "", make_room,
                     "if the host %s fails, the other hosts lack %s to replace its replicas", host,
                     size_text(used - room).s);
    json_decref(by_host);
}

void health_check_space(const struct health_input *in, struct problems *p)
{
    check_fill(in, p);
    check_growth(in, p);
    check_largest_host(in, p);
}

json_t *health_space_warnings(const struct health_input *in)
{
    struct problems p = {0};
    health_check_space(in, &p);
    return problems_finish(&p);
}

/* ---- the space that is left for data ---- */

uint64_t health_usable_bytes(json_t *rooms, uint64_t n_replicas)
{
    uint64_t usable = 0;
    for (uint64_t step = UINT64_C(1) << 60; step >= BLOCK_SIZE; step /= 2) {
        const char *name;
        json_t *room;
        uint64_t sum = 0;
        json_object_foreach(rooms, name, room) /* A domain can take each byte only once. */
            sum += min_u64((uint64_t)json_integer_value(room), usable + step);
        usable += sum / n_replicas >= usable + step ? step : 0;
    }
    return usable;
}

static bool is_of_class(const struct health_input *in, const struct inventory_node *disk,
                        const char *disk_class)
{
    const char *own = disk_marks(in, disk).disk_class;
    return !inventory_is_removed(disk) && !health_is_witness_disk(in, disk) &&
           (!*disk_class || (own && strcmp(own, disk_class) == 0));
}

uint64_t health_volume_capacity_bytes(const struct health_input *in, const struct label *label)
{
    const struct inventory_nodes *disks = &in->inventory->disks;
    json_t *by_host = json_object();
    uint64_t largest = 0;
    for (uint32_t i = 0; i < disks->n; i++) {
        uint64_t bytes = inventory_disk_summary(disks->at[i]).capacity_bytes;
        if (bytes == 0 || !is_of_class(in, disks->at[i], label->disk_class))
            continue;
        largest = max_u64(largest, bytes);
        health_count(by_host, disks->at[i]->node.host, bytes);
    }
    /* The capacity of a host that has never answered is unknown. */
    uint64_t n_replicas = max_u64(min_u64(label->n_replicas, json_object_size(by_host)), 1);
    uint64_t usable = health_usable_bytes(by_host, n_replicas);
    json_decref(by_host);
    return min_u64(usable, largest * layout_count_groups(label));
}

/* `hosts` has the hosts with a disk for data. */
static uint64_t usual_replicas(const struct health_input *in, json_t *hosts)
{
    for (uint32_t i = 0; json_object_size(hosts) == 2 && i < in->inventory->disks.n; i++) {
        const struct inventory_node *disk = in->inventory->disks.at[i];
        if (!inventory_is_removed(disk) && health_is_witness_disk(in, disk) &&
            !json_object_get(hosts, disk->node.host))
            return 2;
    }
    return json_object_size(hosts) >= 3 ? 3 : 1;
}

/* While a host is away, the volumes go on with the replicas on the other hosts. */
static void set_available(const struct health_input *in, const char *disk_class, json_t *o)
{
    json_t *hosts = json_object(), *racks = json_object();
    json_t *by_host = json_object(), *by_rack = json_object();
    uint64_t witness_room = 0;
    for (uint32_t i = 0; i < in->inventory->disks.n; i++) {
        const struct inventory_node *disk = in->inventory->disks.at[i];
        struct health_disk marks = disk_marks(in, disk);
        struct shard_summary s = inventory_disk_summary(disk);
        uint64_t room =
            s.flags & SHARD_FULL ? 0 : s.capacity_bytes - min_u64(s.capacity_bytes, s.used_bytes);
        witness_room += disk->up && health_is_witness_disk(in, disk) ? room : 0;
        if (!is_of_class(in, disk, disk_class))
            continue;
        health_count(hosts, disk->node.host, 1);
        if (marks.rack)
            health_count(racks, marks.rack, 1);
        if (!disk->up || marks.draining || marks.lost || (s.flags & SHARD_STORAGE_LOST))
            continue;
        health_count(by_host, disk->node.host, room);
        health_count(by_rack, marks.rack ? marks.rack : disk->node.host, room);
    }
    json_t *rooms = json_object_size(racks) >= 3 ? by_rack : by_host;
    uint64_t n_replicas = usual_replicas(in, hosts);
    /* Beside a single server, new data must also fit on the witnesses. */
    if (n_replicas == 2 && json_object_size(rooms) == 1)
        health_count(rooms, "", witness_room);
    health_count(o, "replicas", n_replicas);
    health_count(
        o, "available_bytes",
        health_usable_bytes(rooms, min_u64(n_replicas, max_u64(json_object_size(rooms), 2))));
    json_decref(hosts);
    json_decref(racks);
    json_decref(by_host);
    json_decref(by_rack);
}

void health_add_available(const struct health_input *in, json_t *capacity)
{
    json_t *counts = json_object(), *classes = json_array(), *n_disks;
    const char *name;
    for (uint32_t i = 0; i < in->inventory->disks.n; i++) {
        name = disk_marks(in, in->inventory->disks.at[i]).disk_class;
        if (name && is_of_class(in, in->inventory->disks.at[i], name))
            health_count(counts, name, 1);
    }
    json_object_foreach(counts, name, n_disks) {
        json_t *one = json_pack("{ss sO}", "name", name, "disks", n_disks);
        set_available(in, name, one);
        json_array_append_new(classes, one);
    }
    json_decref(counts);
    set_available(in, "", capacity);
    json_object_set_new(capacity, "classes", health_sort(classes));
}
