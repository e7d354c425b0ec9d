/* SPDX-License-Identifier: Apache-2.0 */
/* The status of the whole cluster: see health_status(). */
#include "base/util/uuid.h"
#include "manager/health/host_checks.h"
#include "manager/health/totals_internal.h"

#include <errno.h>

/* Adds the problems of all volumes and of the catalog, and fills in the totals. */
static void check_volumes(const struct health_input *in, struct problems *p, struct totals *t)
{
    const struct inventory *inv = in->inventory;
    const struct inventory_group *catalog = inventory_find_catalog(inv);
    struct verdict v;

    for (uint32_t i = 0; i < inv->n_groups; i++) {
        if (!health_is_volume(in, inv->groups[i]))
            continue;
        if (label_is_in_trash(&inv->groups[i]->membership.label)) {
            totals_add_trash(inv, t, inv->groups[i]);
        } else {
            health_check_volume(in, inv->groups[i], p, &v);
            totals_add_volume(in, t, &v);
        }
    }

    if (catalog)
        health_check_volume(in, catalog, p, &v);

    for (uint32_t i = 0; i < in->n_missing; i++) {
        problems_select(p, in->missing[i].id, in->missing[i].name);
        health_add_missing(in, p);
        totals_add_missing(t);
    }

    problems_select(p, 0, NULL);
}

static bool knows_a_volume(const struct health_input *in)
{
    for (uint32_t i = 0; i < in->inventory->n_groups; i++)
        if (health_is_volume(in, in->inventory->groups[i]))
            return true;
    return false;
}

/* A disk without volumes that answers must not make an outage look like an empty cluster. */
static bool all_data_is_silent(const struct health_input *in)
{
    const struct inventory *inv = in->inventory;
    bool knows_nothing = !in->leader && !knows_a_volume(in);
    return health_count_up(&inv->disks) == 0 || (knows_nothing && inventory_find_silent_disk(inv));
}

static void check_daemons(const struct health_input *in, struct problems *p)
{
    const struct inventory *inv = in->inventory;
    if (all_data_is_silent(in)) {
        problems_add(p, HEALTH_ERROR, "no_answer", "", "Check the disks' daemons and the network.",
                     "the state of the volumes is unknown until a disk with data serves");
        health_blame_silence(in, NULL, "no_answer", "", p);
    }

    for (uint32_t i = 0; i < inv->disks.n; i++) {
        if (!inventory_is_removed(inv->disks.at[i])) {
            health_check_disk(in, inv->disks.at[i], p);
            health_check_paths(in, inv->disks.at[i], NULL, p);
            health_check_scrub(inv->disks.at[i], 0, p);
        }
    }

    for (uint32_t i = 0; i < inv->frontends.n; i++) {
        if (!inventory_is_removed(inv->frontends.at[i])) {
            health_check_silence(in, inv->frontends.at[i], p);
            health_check_frontend(inv->frontends.at[i], p);
        }
    }

    for (uint32_t i = 0; i < inv->managers.n; i++)
        if (!inventory_is_removed(inv->managers.at[i]))
            health_check_silence(in, inv->managers.at[i], p);
}

static const char *advice_for_leader(const struct inventory *inv)
{
    if (health_count_up(&inv->managers) == 0)
        return "Start a manager.";
    if (!inventory_find_catalog(inv))
        return "No disk that answers has the catalog. Start all disks. If the catalog is lost, run "
               "`qbd cluster rebuild-catalog`.";
    return "A manager takes over within seconds if the catalog has a majority. Otherwise, read the "
           "managers' logs.";
}

static void add_obstacle(const struct health_input *in, struct plan_obstacle o, struct problems *p)
{
    const char *cause = health_obstacle_cause(o);
    if (o.fit < FIT_SAME_RACK || o.fit > FIT_NO_ROOM)
        problems_add(p, HEALTH_WARNING, "no_placement", "", health_obstacle_remedy(o).s,
                     "a new replica is needed, but %s", cause);
    else
        problems_add(p, HEALTH_WARNING, "no_placement", in->inventory->disks.at[o.disk]->node.name,
                     health_obstacle_remedy(o).s, "this disk is needed for a new replica, but %s",
                     cause);
}

static void check_former_members(const struct health_input *in, struct problems *p)
{
    for (uint32_t i = 0; i < in->n_kept; i++) {
        const struct health_former *f = &in->kept[i];
        problems_select(p, f->volume, f->volume_name);
        if (!f->obstacle) {
            problems_add(p, HEALTH_ERROR, "log_diverged", f->disk,
                         "Its replica is kept until you decide. To switch the volume to those "
                         "writes, stop using it and " DO_RECOVER_GIVEN_UP
                         "; its present data is then kept instead. To discard them, " SEE_ORPHANS
                         " and " DO_DELETE_AN_ORPHAN ".",
                         "a recovery has given this disk up, and it may have acknowledged writes "
                         "that the recovered volume lacks");
            continue;
        }
        problems_add(
            p, HEALTH_WARNING, "former_replica_kept", f->disk,
            "Keep this disk running, and solve the other problems first. It takes no new copy of "
            "the volume meanwhile. To give up the replica and its blocks, " SEE_ORPHANS
            " and " DO_DELETE_AN_ORPHAN ".",
            "a former replica is not deleted, because %s", f->obstacle);
    }
    problems_select(p, 0, NULL);
}

static void check_late_hosts(const struct health_input *in, struct problems *p)
{
    json_t *name;
    size_t i;
    json_array_foreach(in->late_hosts, i, name)
        problems_add(p, HEALTH_WARNING, "host_late", json_string_value(name),
                     "Start all its daemons where they reach the other hosts, or remove the host. "
                     "If they run, read their logs, and switch the removed machine off.",
                     "this host has not confirmed that it has saved the removal of a key, so it "
                     "could admit that key while it is cut off from the other hosts");
}

static bool has_closed_disk(const struct inventory *inv)
{
    for (uint32_t i = 0; i < inv->disks.n; i++)
        if (!inv->disks.at[i]->up && inv->disks.at[i]->error == -EBUSY)
            return true;
    return false;
}

static void check_management(const struct health_input *in, struct problems *p)
{
    const struct inventory *inv = in->inventory;
    if (in->leader)
        return;

    struct advice addresses = health_advice_for_silent_managers(inv);
    problems_add(p, HEALTH_WARNING, "no_manager", "",
                 advice_format("%s%s", advice_for_leader(inv), addresses.s).s,
                 "no leading manager answers, so healing and changes of volumes wait; I/O "
                 "does not need a manager");

    /* A silent disk may have the catalog, so a new one could give up all settings in vain. */
    bool awaits_catalog = health_count_up(&inv->managers) > 0 && !inventory_find_catalog(inv);
    if (awaits_catalog || has_closed_disk(inv))
        health_blame_silence(
            in, NULL, "no_manager",
            advice_format(" If all disks with the catalog are lost, no manager can "
                          "lead; see docs/guide/recovery.md.%s",
                          addresses.s)
                .s,
            p);
}

/* These problems follow from those of the disks, so check_daemons() must come first. */
static void check_healing(const struct health_input *in, struct problems *p)
{
    if (in->heal_pause != PLAN_PAUSE_NONE && !health_host_explains_pause(in))
        problems_add(p, HEALTH_WARNING, "healing_paused", "",
                     "Check the power and the network. If a disk is really lost, " DO_REBUILD_A_DISK
                     ".",
                     "automatic healing is paused, because %s", health_pause_text(in->heal_pause));

    for (uint32_t i = 0; i < in->n_unplaced; i++) {
        const struct inventory_group *g = inventory_find_group(in->inventory, in->unplaced[i].id);
        const struct inventory_group *lead =
            g ? inventory_find_group(in->inventory, label_volume(&g->membership.label, g->id))
              : NULL;
        if (!lead || label_is_in_trash(&lead->membership.label) ||
            health_explains_obstacle(in, g, in->unplaced[i].obstacle.fit, p))
            continue;

        problems_select(p, lead->id,
                        health_is_volume(in, lead) ? lead->membership.label.name : NULL);
        add_obstacle(in, in->unplaced[i].obstacle, p);
    }
    problems_select(p, 0, NULL);
}

static void check_orphans(const struct health_input *in, struct problems *p)
{
    if (in->n_orphans > 0)
        problems_add(p, HEALTH_WARNING, "orphans", "",
                     SEE_ORPHANS ". Start the missing disks of those that you need. For each of "
                                 "the others, " DO_DELETE_AN_ORPHAN ".",
                     "replicas that belong to no known volume take space: %" PRIu32, in->n_orphans);

    if (in->n_orphan_pins > 0)
        problems_add(p, HEALTH_WARNING, "orphan_pins", "",
                     "Start all disks. If the clones are gone for good, " SEE_ORPHANS
                     " and " DO_DELETE_AN_ORPHAN ".",
                     "snapshots are kept for clones that no disk reports: %" PRIu32,
                     in->n_orphan_pins);
}

json_t *health_status(const struct health_input *in)
{
    struct problems p = {.covers_cluster = true};
    struct totals t = totals_begin(in);
    char id[37];

    /* The order matters, because a problem keeps its first description, and later checks look for
     * the problems of earlier ones. */
    health_check_certificates(in, &p);
    health_check_layout(in, &p);
    check_daemons(in, &p);
    check_management(in, &p);
    check_healing(in, &p);
    check_orphans(in, &p);
    check_former_members(in, &p);
    check_late_hosts(in, &p);
    host_checks_check(in, &p);
    health_check_space(in, &p);
    check_volumes(in, &p, &t);
    health_check_outages(in, &p);
    health_check_leftovers(in, &p);
    t.schedules = health_check_schedules(in, &p);
    health_check_targets(in, &p);
    t.backups = health_check_backups(in, &p);
    health_check_mirrors(in, &p);

    json_t *status = json_object();
    json_put_text(status, "health", health_level_name(p.level));
    json_object_set_new(status, "problems", problems_finish(&p));
    json_put_text(status, "cluster", uuid_format(book_cluster(in->inventory->book), id));
    json_object_set_new(status, "leader", json_text_or_null(in->leader ? in->leader : ""));
    totals_encode(in, &t, status);
    if (in->leader)
        json_object_set_new(status, "mirrors", mirror_statuses_encode(&in->mirrors));
    health_add_versions(in, status);
    json_object_set_new(status, "notes", notes_describe(in, &t));

    totals_free(&t);
    return status;
}
