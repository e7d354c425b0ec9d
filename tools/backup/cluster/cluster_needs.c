/* SPDX-License-Identifier: Apache-2.0 */
/* Estimates the hosts and the space for the restore of a cluster: see cluster_plan.h. The manager
 * still reserves the exact space of each volume. */
#include "base/proto/disk_class.h"
#include "base/proto/erasure.h"
#include "base/util/json.h"
#include "base/util/units.h"
#include "manager/plan/space.h"
#include "tools/backup/cluster/cluster_plan.h"

/* The sizes come from the target, so their sum must not overflow. */
static void add_bytes(json_t *o, const char *key, uint64_t bytes)
{
    json_put_count(o, key, min_u64(json_count(o, key) + min_u64(bytes, INT64_MAX), INT64_MAX));
}

static void add_volume(json_t *classes, const char *disk_class, const struct planned_volume *v)
{
    bool is_coded = json_object_get(v->properties, "erasure");
    uint64_t n_replicas = min_u64(json_count(v->properties, "replicas"), MEMBERS_MAX);
    uint64_t n_hosts = is_coded ? ERASURE_MEMBERS : max_u64(n_replicas, 1);
    uint64_t member_bytes = v->backup->manifest.data_bytes / (is_coded ? STRIPE_BLOCKS : 1);

    if (!json_object_get(classes, disk_class))
        json_object_set_new(classes, disk_class, json_pack("{ss}", "class", disk_class));
    json_t *need = json_object_get(classes, disk_class);

    json_put_count(need, "hosts", max_u64(json_count(need, "hosts"), n_hosts));
    json_put_flag(need, "witness", json_flag(need, "witness") || n_hosts == 2);
    add_bytes(need, "raw_bytes", n_hosts * member_bytes);
    add_bytes(need, "host_bytes", member_bytes);
}

json_t *cluster_needs_list(const struct cluster_plan *p)
{
    json_auto_t *classes = json_object();
    for (const struct planned_volume *v = p->volume; v < p->volume + p->n; v++) {
        const char *disk_class = class_of_volume(json_text(v->properties, "class"));
        if (v->state != PLANNED_PENDING)
            continue;
        add_volume(classes, CLASS_ANY, v);
        if (*disk_class)
            add_volume(classes, disk_class, v);
    }

    json_t *needs = json_array(), *need;
    const char *name;
    json_object_foreach(classes, name, need)
        json_array_append(needs, need);
    return needs;
}

/* Returns an object that maps each host with a working disk of the class to its room. With NULL,
 * the disks of witnesses count too. */
static json_t *measure_hosts(const json_t *disks, const char *disk_class, enum space_check check)
{
    json_t *rooms = json_object(), *disk;
    size_t i;
    json_array_foreach(disks, i, disk) {
        const char *own_class = json_text(disk, "class");
        bool works = json_text_is(disk, "state", "up") || json_text_is(disk, "state", "slow");
        bool fits = !disk_class || strcmp(own_class, disk_class) == 0 ||
                    (!*class_of_volume(disk_class) && !class_is_witness(own_class));
        if (!works || !fits)
            continue;

        uint64_t limit_bytes =
            space_share(json_count(disk, "capacity_bytes"),
                        check == SPACE_ALL_FREE ? SPACE_FOR_WRITES : SPACE_FOR_VOLUME);
        add_bytes(rooms, json_text(disk, "host"),
                  minus_u64(limit_bytes, json_count(disk, "used_bytes")));
    }
    return rooms;
}

static int check_class(const json_t *need, const json_t *disks, enum space_check check,
                       struct why *why)
{
    const char *disk_class = json_text(need, "class"), *host;
    const char *name = class_of_volume(disk_class), *of_class = *name ? " of the class " : "";
    json_auto_t *rooms = measure_hosts(disks, disk_class, check);
    json_auto_t *all_hosts = measure_hosts(disks, NULL, check);

    if (json_object_size(rooms) < json_count(need, "hosts"))
        return why_set(why,
                       "the volumes need a working disk%s%s on %u hosts, and this cluster has %zu "
                       "such hosts; add hosts, or give all volumes %s",
                       of_class, name, (unsigned)json_count(need, "hosts"), json_object_size(rooms),
                       *name ? "another class with --class" : "fewer copies with --replicas");
    if (json_flag(need, "witness") && json_object_size(all_hosts) < 3)
        return why_set(why, "the volumes with two replicas need a third host for their witness; "
                            "add one, or give all volumes one copy with --replicas 1");

    /* A host takes at most one copy of each volume, so the rest of a large host does not help. */
    uint64_t room_bytes = 0;
    json_t *room;
    json_object_foreach(rooms, host, room)
        room_bytes += min_u64(json_count(rooms, host), json_count(need, "host_bytes"));
    if (check == SPACE_UNCHECKED || room_bytes >= json_count(need, "raw_bytes"))
        return 0;

    return why_set(why,
                   "the copies of the volumes need %s on the disks%s%s, which have room for %s of "
                   "them; add disks%s",
                   units_size(json_count(need, "raw_bytes")).s, of_class, name,
                   units_size(room_bytes).s,
                   check == SPACE_ALL_FREE ? "" : ", or let them use all free space with --force");
}

int cluster_needs_check(const json_t *needs, const json_t *disks, enum space_check check,
                        struct why *why)
{
    for (size_t i = 0; i < json_array_size(needs); i++)
        if (check_class(json_array_get(needs, i), disks, check, why) < 0)
            return -1;
    return 0;
}
