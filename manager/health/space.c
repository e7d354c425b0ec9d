/* SPDX-License-Identifier: Apache-2.0 */
/* Warns of a cluster that fills up (docs/guide/space.md). The planner fills all disks evenly, so
 * each warning is given once, for the worst disk. */
#include "manager/health/health_internal.h"

#include "base/proto/erasure.h"

#define WEEK_S (7.0 * 86400)
/* With this many hosts or fewer, a lost host's replicas have no other place whatever the space. */
#define HOSTS_WITHOUT_SPARE 3u
/* A shard keeps a part of its rows back, and needs at most so many further rows to give credit. */
#define ROWS_KEPT_DIVISOR 64u
#define ROWS_FOR_CREDIT 64u

static const char make_room[] =
    DO_ADD_DISK ", or delete snapshots, or trim volumes, or " DO_DESTROY_VOLUMES
                ". If other files fill the file systems of the disks, free space there.";

bool health_shard_lacks_rows(const struct shard_summary *s)
{
    return (s->flags & SHARD_FULL) && s->regions_max > 0 &&
           s->regions + s->regions_max / ROWS_KEPT_DIVISOR + ROWS_FOR_CREDIT >= s->regions_max;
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

double health_disk_fill_percent(const struct inventory_node *disk)
{
    double most = 0;
    for (uint32_t i = 0; i < disk->n_shards; i++) {
        double percent = health_shard_fill_percent(disk, &disk->shard[i]);
        most = percent > most ? percent : most;
    }
    return most;
}

/* ---- the resource that is short ---- */

enum resource { RESOURCE_BYTES, RESOURCE_ROWS, RESOURCE_PLACES };

/* Returns the resource that determines the shard's fill. */
static enum resource scarcest(const struct inventory_node *disk,
                              const struct inventory_shard *shard)
{
    struct plan_shard s = health_shard_space(disk, shard);
    double percent = plan_fill_percent(&s);
    if (shard->summary.flags & SHARD_FULL)
        return health_shard_lacks_rows(&shard->summary) ? RESOURCE_ROWS : RESOURCE_BYTES;

    /* A resource determines the fill if the fill is lower without it. */
    s.groups = 0;
    if (plan_fill_percent(&s) < percent)
        return RESOURCE_PLACES;
    s.regions = 0;
    return plan_fill_percent(&s) < percent ? RESOURCE_ROWS : RESOURCE_BYTES;
}

static const struct inventory_shard *fullest_shard(const struct inventory_node *disk)
{
    const struct inventory_shard *most = disk->shard;
    for (const struct inventory_shard *s = most; s < disk->shard + disk->n_shards; s++)
        if (health_shard_fill_percent(disk, s) > health_shard_fill_percent(disk, most))
            most = s;
    return most;
}

enum measure { DATA_BYTES, SNAPSHOT_BYTES, ROWS, PARTS };

/* Returns how much of the measure a volume takes on the disk. */
static uint64_t measure_on(const struct inventory *inv, const struct inventory_group *lead,
                           const struct inventory_node *disk, enum measure measure)
{
    const struct inventory_group *g;
    uint64_t sum = 0;
    if (measure == ROWS) {
        json_t *store = json_object_get(disk->status.json, "store");
        return (uint64_t)json_number_or(json_object_get(store, "regions_by_volume"),
                                        advice_format("%" PRIu64, lead->id).s, 0);
    }

    for (uint32_t i = 0; (g = inventory_next_part(inv, lead, &i));)
        for (const struct inventory_member *m = g->members; m; m = m->next)
            if (m->disk == disk)
                sum += measure == PARTS        ? 1
                       : measure == DATA_BYTES ? inventory_member_bytes(m) - m->row.snapshot_bytes
                                               : m->row.snapshot_bytes;
    return sum;
}

/* The volumes that take a resource on one disk. */
struct users {
    const char *largest; /* NULL if no volume uses any. */
    uint64_t of_largest, of_trash;
    uint32_t n;
};

static struct users find_users(const struct health_input *in, const struct inventory_node *disk,
                               enum measure measure)
{
    struct users u = {0};
    for (uint32_t i = 0; i < in->inventory->n_groups; i++) {
        const struct inventory_group *g = in->inventory->groups[i];
        const struct label *label = &g->membership.label;
        if (label_is_further(label) || (label->flags & LABEL_CATALOG))
            continue;

        uint64_t amount = measure_on(in->inventory, g, disk, measure);
        u.n += amount > 0;
        u.of_trash += label_is_in_trash(label) ? amount : 0;
        u.largest = amount > u.of_largest ? label->name : u.largest;
        u.of_largest = max_u64(u.of_largest, amount);
    }
    return u;
}

/* Returns sentences that name the largest users of the disk's space. */
static struct advice users_of_bytes(const struct health_input *in,
                                    const struct inventory_node *disk)
{
    struct users data = find_users(in, disk, DATA_BYTES),
                 held = find_users(in, disk, SNAPSHOT_BYTES);
    struct advice text = {""};

    if (data.largest)
        text = advice_format("On %s, the largest volume is %s with %s. ", disk->node.name,
                             data.largest, units_size(data.of_largest).s);
    if (held.largest)
        text = advice_format("%sThere, the snapshots of %s hold %s (" SEE_SNAPSHOTS "). ", text.s,
                             held.largest, units_size(held.of_largest).s, held.largest);
    if (data.of_trash + held.of_trash > 0)
        text = advice_format("%sThe trash holds %s. ", text.s,
                             units_size(data.of_trash + held.of_trash).s);
    return text;
}

static struct advice advice_for(const struct health_input *in, const struct inventory_node *disk,
                                enum resource resource)
{
    const char *name = disk->node.name;
    if (resource != RESOURCE_PLACES && health_is_witness_disk(in, disk))
        return health_advice_for_witness_disk(disk);
    if (resource == RESOURCE_BYTES)
        return advice_format("%s%s", users_of_bytes(in, disk).s, make_room);

    struct users u = find_users(in, disk, resource == RESOURCE_ROWS ? ROWS : PARTS);
    struct advice most = {""};
    if (u.largest)
        most = advice_format("The volume %s uses the most: %" PRIu64 ". ", u.largest, u.of_largest);

    if (resource == RESOURCE_ROWS)
        return advice_format(
            "Each 256 MiB of a volume that ever held data takes a row. %s" DO_DESTROY_VOLUMES
            ", or " DO_RAISE_CAPACITY " on %s, or " DO_ADD_DISK ". Trims do not help.",
            most.s, name, disk->node.host);
    return advice_format(
        "Each part of a volume takes a place, even if it is empty, and %s has parts "
        "of %" PRIu32 " volume%s. %s" DO_DESTROY_VOLUMES ", or " DO_ADD_DISK ". Trims do not help.",
        name, u.n, u.n == 1 ? "" : "s", most.s);
}

static void check_full(const struct health_input *in, const struct inventory_node *disk,
                       const struct inventory_shard *s, struct problems *p)
{
    if (s->up && health_shard_lacks_rows(&s->summary))
        problems_add(
            p, HEALTH_WARNING, "disk_full", disk->node.name, advice_for(in, disk, RESOURCE_ROWS).s,
            "its region table is full, because its volumes were written in too many places");
    else if (s->summary.flags & SHARD_FULL)
        health_check_full(in, disk, s, users_of_bytes(in, disk).s, p);
}

/* ---- warnings ---- */

/* Reports each full disk, and gives one warning for all disks that are nearly full. */
static void check_fill(const struct health_input *in, struct problems *p)
{
    const struct inventory_nodes *disks = &in->inventory->disks;
    const struct inventory_node *worst = NULL;
    uint32_t n = 0;
    for (uint32_t i = 0; i < disks->n; i++) {
        const struct inventory_node *disk = disks->at[i];
        for (uint32_t k = 0; k < disk->n_shards; k++)
            check_full(in, disk, &disk->shard[k], p);

        if (!disk->up || (inventory_disk_summary(disk).flags & SHARD_FULL) ||
            space_admits_fill(health_disk_fill_percent(disk), SPACE_FOR_BALANCE))
            continue;

        n++;
        if (!worst || health_disk_fill_percent(disk) > health_disk_fill_percent(worst))
            worst = disk;
    }

    if (!worst)
        return;

    static const char *const names[] = {[RESOURCE_BYTES] = "its space",
                                        [RESOURCE_ROWS] = "the rows of its region table",
                                        [RESOURCE_PLACES] = "its places for parts"};
    enum resource resource = scarcest(worst, fullest_shard(worst));
    problems_add(p, HEALTH_WARNING, "space_low", "", advice_for(in, worst, resource).s,
                 "%" PRIu32 " %s at least %u %% full (%s: %.0f %% of %s); a disk takes no new "
                 "volumes or snapshots from %u %%, and only urgent healing from %u %%",
                 n, n == 1 ? "disk is" : "disks are", space_limit_percent(SPACE_FOR_BALANCE),
                 worst->node.name, health_disk_fill_percent(worst), names[resource],
                 space_limit_percent(SPACE_FOR_VOLUME), space_limit_percent(SPACE_FOR_HEALING));
}

/* Warns of the shard that will be full first, if that happens within a week. */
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
            bool has_room = s->up && !(s->summary.flags & SHARD_FULL) && room > 0;
            if (has_room && room < least_s * s->growth.per_s) {
                least_s = room / s->growth.per_s;
                first = disks->at[i]->node.name;
            }
        }
    }

    if (first)
        problems_add(p, HEALTH_WARNING, "full_soon", "", make_room,
                     "at its present rate, %s will be full in %s", first,
                     units_duration((uint64_t)(least_s * NS_PER_S)).s);
}

/* Warns if the other hosts would lack the room to replace the replicas of the largest host. */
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

    uint64_t room = space_share(capacity - largest, SPACE_FOR_HEALING);
    if (json_object_size(by_host) > HOSTS_WITHOUT_SPARE && used > room)
        problems_add(p, HEALTH_WARNING, "no_room_to_heal", "", make_room,
                     "if the host %s fails, the other hosts lack %s to replace its replicas", host,
                     units_size(used - room).s);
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
    /* A binary search for the largest amount of which n_replicas copies fit. */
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

    /* No group can be larger than a disk. */
    return min_u64(usable, largest * layout_count_groups(label)) * label_unit_blocks(label);
}

/* Returns the number of replicas that the status assumes for its available space. `hosts` has the
 * hosts with a disk for data. Two of them mean two replicas if a third host has a witness disk. */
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

/* Returns how much data with n_replicas fits into the rooms. While a host is away, the volumes
 * continue with the replicas on the other hosts. */
static uint64_t room_for_replicas(json_t *rooms, uint64_t witness_room, uint64_t n_replicas)
{
    json_auto_t *all = json_copy(rooms);
    /* Beside a single server, new data must also fit on the witnesses. */
    if (n_replicas == 2 && json_object_size(all) == 1)
        json_object_set_new(all, "", json_integer((json_int_t)witness_room));
    return health_usable_bytes(all, min_u64(n_replicas, max_u64(json_object_size(all), 2)));
}

unsigned health_layout_index(const struct label *label)
{
    return label_is_coded(label) ? LAYOUT_CODED : (unsigned)min_u64(label->n_replicas, MEMBERS_MAX);
}

/* The space that is left on the disks of one class, or on all disks. */
struct space_left {
    json_t *rooms; /* A failure domain -> its free bytes. The caller releases it. */
    uint64_t witness_room, used_bytes;
    uint64_t n_replicas; /* The number that the status assumes. */
};

/* The class "" stands for all disks. */
static struct space_left measure_space(const struct health_input *in, const char *disk_class)
{
    json_auto_t *hosts = json_object(), *racks = json_object();
    json_auto_t *by_host = json_object(), *by_rack = json_object();
    struct space_left left = {0};

    for (uint32_t i = 0; i < in->inventory->disks.n; i++) {
        const struct inventory_node *disk = in->inventory->disks.at[i];
        struct health_disk marks = disk_marks(in, disk);
        struct shard_summary s = inventory_disk_summary(disk);
        uint64_t room =
            s.flags & SHARD_FULL ? 0 : s.capacity_bytes - min_u64(s.capacity_bytes, s.used_bytes);
        left.witness_room += disk->up && health_is_witness_disk(in, disk) ? room : 0;

        if (!is_of_class(in, disk, disk_class))
            continue;

        health_count(hosts, disk->node.host, 1);
        left.used_bytes += disk->up ? s.used_bytes : 0;
        if (marks.rack)
            health_count(racks, marks.rack, 1);

        if (!disk->up || marks.draining || marks.lost || (s.flags & SHARD_STORAGE_LOST))
            continue;
        health_count(by_host, disk->node.host, room);
        health_count(by_rack, marks.rack ? marks.rack : disk->node.host, room);
    }

    /* With three or more racks, the failure domains are the racks. */
    left.rooms = json_incref(json_object_size(racks) >= 3 ? by_rack : by_host);
    left.n_replicas = usual_replicas(in, hosts);
    return left;
}

static uint64_t room_for_layout(const struct space_left *left, uint64_t layout)
{
    bool is_coded = layout == LAYOUT_CODED;
    uint64_t bytes =
        room_for_replicas(left->rooms, left->witness_room, is_coded ? ERASURE_MEMBERS : layout);

    /* Without the third host, the other two also keep temporary fragments. */
    if (is_coded && json_object_size(left->rooms) >= ERASURE_MEMBERS)
        bytes *= STRIPE_BLOCKS;
    return bytes;
}

uint64_t health_volume_free_bytes(const struct health_input *in, const struct label *label)
{
    struct space_left left = measure_space(in, label->disk_class);
    uint64_t bytes = room_for_layout(&left, health_layout_index(label));
    json_decref(left.rooms);
    return bytes;
}

static json_t *describe_layouts(const struct space_left *left, struct layout_counts counts)
{
    json_t *array = json_array();
    for (unsigned layout = 0; layout <= MEMBERS_MAX; layout++) {
        if (counts.n_volumes[layout] == 0)
            continue;

        json_t *o = layout == LAYOUT_CODED ? json_pack("{ss}", "erasure", ERASURE_NAME)
                                           : json_pack("{si}", "replicas", layout);
        json_put_count(o, "available_bytes", room_for_layout(left, layout));
        json_put_count(o, "volumes", counts.n_volumes[layout]);
        json_array_append_new(array, o);
    }
    return array;
}

static void put_available(json_t *o, const struct space_left *left)
{
    json_put_count(o, "replicas", left->n_replicas);
    json_put_count(o, "available_bytes", room_for_layout(left, left->n_replicas));
}

static json_t *describe_classes(const struct health_input *in)
{
    json_auto_t *counts = json_object();
    json_t *classes = json_array(), *n_disks;
    const char *name;

    for (uint32_t i = 0; i < in->inventory->disks.n; i++) {
        name = disk_marks(in, in->inventory->disks.at[i]).disk_class;
        if (name && is_of_class(in, in->inventory->disks.at[i], name))
            health_count(counts, name, 1);
    }

    json_object_foreach(counts, name, n_disks) {
        struct space_left left = measure_space(in, name);
        json_t *one = json_pack("{ss sO}", "name", name, "disks", n_disks);
        json_put_count(one, "used_bytes", left.used_bytes);
        put_available(one, &left);
        json_array_append_new(classes, one);
        json_decref(left.rooms);
    }
    return health_sort(classes);
}

void health_add_available(const struct health_input *in, struct layout_counts layouts,
                          json_t *capacity)
{
    struct space_left left = measure_space(in, "");
    json_object_set_new(capacity, "layouts", describe_layouts(&left, layouts));
    put_available(capacity, &left);
    json_decref(left.rooms);

    json_object_set_new(capacity, "classes", describe_classes(in));
    if (in->default_class[0])
        json_put_text(capacity, "default_class", in->default_class);
}

/* ---- the hosts that a new volume needs ---- */

/* A volume gets three replicas by default, or two and a witness (plan_default_copies()). */
#define HOSTS_FOR_DEFAULT_VOLUME 3u

struct advice health_describe_missing_hosts(const struct health_input *in)
{
    if (!in->disks) /* Only the leader knows which disks are witnesses or are drained. */
        return (struct advice){""};

    json_auto_t *all = json_object(), *with_data = json_object();
    for (uint32_t i = 0; i < in->inventory->disks.n; i++) {
        const struct inventory_node *disk = in->inventory->disks.at[i];
        if (inventory_is_removed(disk) || disk_marks(in, disk).draining)
            continue;
        json_put_flag(all, disk->node.host, true);
        if (!health_is_witness_disk(in, disk))
            json_put_flag(with_data, disk->node.host, true);
    }

    /* A volume has at most one witness, so further hosts without data do not help. */
    bool has_witness = json_object_size(all) > json_object_size(with_data);
    size_t n_hosts = json_object_size(with_data) + has_witness;
    if (n_hosts >= HOSTS_FOR_DEFAULT_VOLUME)
        return (struct advice){""};

    size_t n_missing = HOSTS_FOR_DEFAULT_VOLUME - n_hosts;
    return advice_format("%zu more %s for volumes that survive the failure of a host; see `qbd "
                         "cluster token` and `qbd cluster join`%s; until then, " DO_ONE_REPLICA,
                         n_missing, n_missing == 1 ? "host is needed" : "hosts are needed",
                         has_witness ? "" : ", or " DO_ADD_WITNESS);
}
