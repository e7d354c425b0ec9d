/* SPDX-License-Identifier: Apache-2.0 */
/* The status of the whole cluster: see health_status(). */
#include "base/api/claim.h"
#include "base/proto/client_list.h"
#include "base/proto/permit.h"
#include "base/proto/writer_lock.h"
#include "base/util/uuid.h"
#include "manager/health/health_internal.h"
#include "manager/health/host_checks.h"

#include <errno.h>
#include <stdlib.h>

#define UNFENCED_NAMED 10u

/* Sums over all volumes. */
struct totals {
    uint64_t n_volumes, by_level[HEALTH_ERROR + 1], n_in_use, n_with_clients, n_plain;
    uint64_t size_bytes, provisioned_bytes;
    struct layout_counts layouts;
    uint64_t n_snapshots, n_hidden_snapshots, n_clones, n_hidden, n_rollbacks;
    uint64_t snapshot_bytes, hidden_bytes; /* On all disks that answer. */
    uint64_t n_trashed, trash_bytes;
    uint64_t n_resyncs, resync_done_bytes, resync_left_bytes;
    uint64_t queued_bytes; /* Of the lost copies whose replacement has not begun. */
    int may_fail;
    json_t *hosts_with_disks; /* No other host can have a local copy. */
    uint64_t n_with_user;
    double local_shares; /* The sum over those volumes. */
    uint64_t n_drafts, n_unconnected, n_pending, n_migrating, n_deleted_claims, n_absent_writers;
    /* One example of each. */
    const struct label *draft, *unconnected, *pending, *migrating, *deleted_claim, *absent_writer;
    json_t *attachments; /* A state -> the number of attachments in it. */
    uint64_t n_unfenced;
    char unfenced[UNFENCED_NAMED * (2 * NAME_MAX_BYTES + 8)];
};

static void count_snapshots(const struct health_input *in, struct totals *t,
                            const struct inventory_group *g)
{
    const struct label *label = &g->membership.label;
    bool hidden = label->flags & LABEL_HIDDEN;
    t->n_snapshots += inventory_space(g).n_snapshots;
    t->n_hidden_snapshots += health_count_hidden_snapshots(in, g);
    t->n_clones += label->base.group != 0;
    t->n_hidden += hidden;
    t->n_rollbacks += label->rewrite == LABEL_REWRITE_ROLLBACK;

    /* Only the table says which snapshots still wait for other parts of the volume. */
    const struct group_table *table = NULL;
    if (!label->unsettled_from || !in->snapshots_of || !in->snapshots_of(in->user, g->id, &table))
        return;
    for (unsigned i = 0; i < table_n_rows(table); i++) {
        if (snapshot_has_data(&table->row[i]) &&
            label_snapshot_is_pending(label, table->row[i].ref.at.slot)) {
            t->n_pending++;
            t->pending = label;
        }
    }
}

static void count_part(const struct health_input *in, struct totals *t, const struct verdict *v)
{
    bool hidden = v->lead->membership.label.flags & LABEL_HIDDEN;
    double trash_share = in->trash_share ? in->trash_share(in->user, v->lead->id) : 0;

    for (const struct inventory_member *m = v->group->members; m; m = m->next) {
        if (member_is_witness(&m->row.identity))
            continue;

        uint64_t snapshot_bytes = m->disk->up ? m->row.snapshot_bytes : 0;
        uint64_t trash_bytes = (uint64_t)(trash_share * (double)snapshot_bytes);
        t->trash_bytes += trash_bytes;
        t->snapshot_bytes += snapshot_bytes - trash_bytes;
        t->hidden_bytes += m->disk->up && hidden ? inventory_member_bytes(m) : 0;
    }

    for (unsigned i = 0; i < v->n_copies; i++) {
        const struct copy *c = &v->copy[i];
        bool awaits_learner = c->state == COPY_LOST && !c->is_witness && v->n_copies == v->n_voters;
        if (awaits_learner && v->n_current_copies > 0)
            t->queued_bytes += inventory_stored_bytes(v->group);

        if (c->state != COPY_RESYNCING && c->state != COPY_NEEDS_RESYNC)
            continue;

        t->n_resyncs++;
        t->resync_done_bytes += member_row_resynced_bytes(&c->member->row);
        t->resync_left_bytes += verdict_resync_left_bytes(v, c);
    }
}

static void count_attachments(const struct health_input *in, struct totals *t,
                              const struct inventory_group *g)
{
    json_auto_t *all = health_attachments(in, g);
    json_t *attachment;
    size_t i;

    /* An exclusive volume has two hosts while its guest migrates. */
    const struct label *label = &g->membership.label;
    unsigned n_hosts = 0;
    for (struct host_token h = {0}; label_next_attachment(label, &h);)
        n_hosts++;
    if (label->attached_to[0] && n_hosts > 1) {
        t->n_migrating++;
        t->migrating = label;
    }

    json_array_foreach(all, i, attachment) {
        size_t used = strlen(t->unfenced);
        health_count(t->attachments, json_text_or(attachment, "state", ""), 1);
        if (json_is_false(json_object_get(attachment, "can_be_fenced")) &&
            t->n_unfenced++ < UNFENCED_NAMED)
            snprintf(t->unfenced + used, sizeof t->unfenced - used, "%s%s on %.63s",
                     used ? ", " : "", label->name, json_text_or(attachment, "host", ""));
    }
}

/* Adds a volume to the totals. It replaces *v with the verdicts of the further parts. */
static void count_volume(const struct health_input *in, struct totals *t, struct verdict *v)
{
    const struct membership *m = &v->group->membership;
    uint64_t size_bytes = (uint64_t)m->size_blocks * BLOCK_SIZE;

    if (t->n_volumes++ == 0 || v->may_fail < t->may_fail)
        t->may_fail = v->may_fail;
    t->by_level[v->level]++;

    count_snapshots(in, t, v->group);
    count_attachments(in, t, v->group);

    if (label_is(&m->label, IS_RESTORING)) {
        t->n_drafts++;
        t->draft = &m->label;
    } else if (m->label.attached_to[0] && !v->leased && v->level < HEALTH_ERROR &&
               !health_owner_is_down(in, &m->label)) {
        t->n_unconnected++;
        t->unconnected = &m->label;
    }

    if (label_is(&m->label, IS_LOCKED) && !health_writer_is_connected(in->inventory, v->group)) {
        t->n_absent_writers++;
        t->absent_writer = &m->label;
    }

    struct host_name user = health_user_host(in->inventory, v->group);
    if (json_object_get(t->hosts_with_disks, user.s)) {
        t->n_with_user++;
        t->local_shares += health_local_share(in->inventory, v->group, user.s);
    }

    t->n_in_use += v->leased;
    t->n_with_clients += v->leased && v->n_clients > 0;
    t->n_plain += client_list_count(label_clients(&m->label), ELEMENT_PLAIN) > 0;
    t->size_bytes += size_bytes;
    t->layouts.n_volumes[health_layout_index(&m->label)]++;
    t->provisioned_bytes += size_bytes * max_u64(membership_count_copies(m), m->label.n_replicas) /
                            label_unit_blocks(&m->label);

    do
        count_part(in, t, v);
    while (verdict_next_part(in, v));
}

/* A volume in the trash is only counted, and not checked, because no client waits for it. Its
 * clones report the problems that affect them. */
static void count_trash(const struct inventory *inv, struct totals *t,
                        const struct inventory_group *lead)
{
    const struct inventory_group *g;
    t->n_trashed++;
    for (uint32_t i = 0; (g = inventory_next_part(inv, lead, &i));)
        for (const struct inventory_member *m = g->members; m; m = m->next)
            t->trash_bytes +=
                m->disk->up && !member_is_witness(&m->row.identity) ? inventory_member_bytes(m) : 0;
}

static void count_deleted_claim(struct totals *t, const struct inventory_group *g)
{
    const struct label *label = &g->membership.label;
    if (!claim_is_deleted(label, g->id))
        return;
    t->n_deleted_claims++;
    t->deleted_claim = label;
}

/* Adds the problems of all volumes and of the catalog, and fills in the totals. */
static void check_volumes(const struct health_input *in, struct problems *p, struct totals *t)
{
    const struct inventory *inv = in->inventory;
    const struct inventory_group *catalog = inventory_find_catalog(inv);
    struct verdict v;

    for (uint32_t i = 0; i < inv->disks.n; i++)
        if (!inventory_is_removed(inv->disks.at[i]) && inv->disks.at[i]->node.host[0])
            json_put_flag(t->hosts_with_disks, inv->disks.at[i]->node.host, true);

    for (uint32_t i = 0; i < inv->n_groups; i++) {
        if (!health_is_volume(in, inv->groups[i]))
            continue;
        if (label_is_in_trash(&inv->groups[i]->membership.label)) {
            count_trash(inv, t, inv->groups[i]);
        } else {
            health_check_volume(in, inv->groups[i], p, &v);
            count_volume(in, t, &v);
            count_deleted_claim(t, inv->groups[i]);
        }
    }

    if (catalog)
        health_check_volume(in, catalog, p, &v);

    for (uint32_t i = 0; i < in->n_missing; i++) {
        problems_select(p, in->missing[i].id, in->missing[i].name);
        health_add_missing(in, p);
        t->n_volumes++;
        t->by_level[HEALTH_ERROR]++;
        t->may_fail = t->may_fail < 0 ? t->may_fail : -1;
    }

    problems_select(p, 0, NULL);
}

static void check_daemons(const struct health_input *in, struct problems *p)
{
    const struct inventory *inv = in->inventory;
    if (health_count_up(&inv->disks) == 0) {
        problems_add(p, HEALTH_ERROR, "no_answer", "", "Check the disks' daemons and the network.",
                     "the state of the volumes is unknown until a disk serves");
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
                          "lead; see docs/guide/disaster-recovery.md.%s",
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

/* Adds one problem for each volume with ranges that the primary could not read. The ranges of one
 * volume are adjacent in the array. */
static void check_unreadable(const json_t *mirror, struct problems *p)
{
    const json_t *ranges = json_object_get(mirror, "unreadable_ranges");
    for (size_t i = 0, n; i < json_array_size(ranges); i += n) {
        const json_t *first = json_array_get(ranges, i);
        const char *volume = json_text(first, "volume");
        for (n = 1; i + n < json_array_size(ranges); n++)
            if (!json_text_is(json_array_get(ranges, i + n), "volume", volume))
                break;

        bool is_promoted = json_text_is(mirror, "role", "primary");
        const char *advice =
            is_promoted
                ? "Overwrite the ranges (" SEE_MIRRORS
                  "). Older snapshots may have the data. The warning ends about a minute later."
                : SEE_STATUS " at the primary, and repair or overwrite the data there. " SEE_MIRRORS
                             " for the ranges. Older snapshots here may have the data.";
        problems_add(p, HEALTH_WARNING, "mirror_unreadable", volume, advice,
                     "the %s could not read %" PRIu64 " bytes at offset %" PRIu64
                     "%s, so reads of them fail at this site too; all other data has arrived",
                     is_promoted ? "former primary" : "primary", json_count(first, "length"),
                     json_count(first, "offset"), n > 1 ? " and further ranges" : "");
    }
}

static void check_mirror_room(const json_t *mirror, const char *subject, struct problems *p)
{
    uint64_t room_bytes = json_count(mirror, "room_bytes");
    uint64_t outage_bytes = json_count(mirror, "outage_bytes");
    if (outage_bytes <= room_bytes)
        return;
    problems_add(p, HEALTH_WARNING, "mirror_too_small", subject,
                 DO_ADD_DISK ", free space, or let its schedules keep fewer snapshots. Otherwise a "
                             "long outage costs history, or stops the mirror.",
                 "the secondary of %s has room for a round of %s, but its history shows that an "
                 "outage of two days may need %s",
                 json_text(mirror, "name"), units_size(room_bytes).s, units_size(outage_bytes).s);
}

static void check_mirrors(const struct health_input *in, struct problems *p)
{
    size_t i;
    json_t *m;
    json_array_foreach(in->mirrors, i, m) {
        const char *name = json_text(m, "name");
        const char *first = json_string_value(json_array_get(json_object_get(m, "volumes"), 0));
        const char *paused =
            json_string_value(json_array_get(json_object_get(m, "paused_volumes"), 0));
        const json_t *diverged = json_array_get(json_object_get(m, "diverged_snapshots"), 0);

        if (json_text_is(m, "state", "two_primaries"))
            problems_add(p, HEALTH_ERROR, "mirror_two_primaries", first,
                         "Stop the applications at the site that you give up, and " DO_DEMOTE
                         " there. A snapshot keeps its writes.",
                         "this site and site %s are both the primary of %s, so nothing is mirrored",
                         json_text(m, "site"), name);
        else if (json_text_is(m, "state", "behind"))
            problems_add(p, HEALTH_WARNING, "mirror_behind", first,
                         "Remove the cause, and the mirror continues by itself. " SEE_MIRRORS
                         " for the lag at each site.",
                         "the mirror of %s is behind: %s", name, json_text(m, "error"));
        else if (*json_text(m, "way_back_error"))
            problems_add(p, HEALTH_WARNING, "mirror_no_way_back", first,
                         DO_CREATE_SITE_TOKEN
                         " at the other site, and " DO_ADD_A_SITE
                         " here with that token and a working address. The mirror must have the "
                         "same volumes at both sites (" SEE_MIRRORS ").",
                         "after a switch, this site could not fetch %s: %s", name,
                         json_text(m, "way_back_error"));

        if (paused && json_text_is(m, "role", "secondary"))
            problems_add(p, HEALTH_WARNING, "mirror_paused", paused,
                         DO_UNDELETE_VOLUME " at the site that has deleted it, or destroy it "
                                            "there. If you have added it only here, " DO_ADD_MIRROR
                                            " with the same list at the primary. Until then, its "
                                            "copy and its history stay as they are.",
                         "the mirror with site %s pauses for volume %s, because that was deleted "
                         "or has had no round since it was added; a promotion leaves it out",
                         json_text(m, "site"), paused);

        if (diverged)
            problems_add(
                p, HEALTH_WARNING, "mirror_diverged", first,
                "Clone the snapshot to rescue what you need, and then " DO_DELETE_A_SNAPSHOT ".",
                "%s@%s keeps writes that the other site may never have received", name,
                json_string_value(diverged));

        check_unreadable(m, p);
        check_mirror_room(m, first, p);
    }
}

/* Returns the counts of the schedules, or NULL if they are unknown. */
static json_t *check_schedules(const struct health_input *in, struct problems *p)
{
    size_t i;
    json_t *s;
    if (!in->schedules)
        return NULL;

    json_t *counts = json_pack("{s:i, s:i, s:i}", "total",
                               (int)(json_array_size(in->schedules) + in->n_ok_schedules), "failed",
                               0, "overdue", 0);

    json_array_foreach(in->schedules, i, s) {
        const char *state = json_text_or(s, "state", "failed"),
                   *volume = json_text_or(s, "volume", "");
        if (strcmp(state, "ok") == 0)
            continue;

        health_count(counts, state, 1);
        const char *name = json_text_or(s, "name", "");
        problems_select(p, strtoull(json_text_or(s, "volume_id", "0"), NULL, 10), volume);
        if (strcmp(state, "failed") == 0)
            problems_add(p, HEALTH_WARNING, "schedule_failed", "",
                         "Remove the cause. The schedule tries again by itself. " SEE_SCHEDULES
                         " for the error of each schedule. If a target is full, " SEE_BACKUPS
                         ", and let the schedule keep fewer backups.",
                         "the schedule %s of %s has failed: %s", name, volume,
                         json_text_or(s, "error", ""));
        else
            problems_add(p, HEALTH_WARNING, "schedule_overdue", "",
                         SEE_SCHEDULES ". If the schedule waits for a mirror, follow the advice "
                                       "for that mirror. If it does not catch up otherwise, choose "
                                       "a longer interval, a higher rate or a faster target.",
                         "the schedule %s of %s is overdue: %s", name, volume,
                         json_text_or(s, "error", ""));
    }

    problems_select(p, 0, NULL);
    return counts;
}

static json_t *nodes_json(const struct inventory_nodes *nodes)
{
    json_t *o = json_pack("{s:i, s:i}", "total", 0, "up", (int)health_count_up(nodes));
    for (uint32_t i = 0; i < nodes->n; i++)
        health_count(o, "total", !inventory_is_removed(nodes->at[i]));
    return o;
}

static json_t *volumes_json(const struct totals *t)
{
    json_t *o = json_object();
    health_count(o, "total", t->n_volumes);
    health_count(o, "healthy", t->by_level[HEALTH_OK]);
    health_count(o, "degraded", t->by_level[HEALTH_WARNING]);
    health_count(o, "unavailable", t->by_level[HEALTH_ERROR]);
    health_count(o, "in_use", t->n_in_use);
    health_count(o, "with_clients", t->n_with_clients);
    json_object_set_new(o, "local_share",
                        t->n_with_user ? json_real(t->local_shares / (double)t->n_with_user)
                                       : json_null());
    health_count(o, "size_bytes", t->size_bytes);
    health_count(o, "snapshots", t->n_snapshots);
    health_count(o, "hidden_snapshots", t->n_hidden_snapshots);
    health_count(o, "clones", t->n_clones);
    health_count(o, "hidden", t->n_hidden);
    health_count(o, "trash", t->n_trashed);
    json_object_set_new(o, "may_fail", t->n_volumes ? json_integer(t->may_fail) : json_null());
    return o;
}

static json_t *attachments_json(const struct totals *t)
{
    json_t *all = json_array(), *count;
    const char *state;
    json_object_foreach(t->attachments, state, count)
        json_array_append_new(all, json_pack("{s:s, s:O}", "state", state, "count", count));
    return all;
}

/* A rate needs two samples. Its key is left out until there is one. */
static void count_rate(json_t *o, const char *key, const struct inventory_rate *rate)
{
    if (rate->known && rate->per_s < 1e18)
        health_count(o, key, (uint64_t)rate->per_s);
}

static json_t *clients_json(const struct inventory_nodes *frontends)
{
    json_t *o = json_pack("{s:i}", "connections", 0);
    for (uint32_t i = 0; i < frontends->n; i++) {
        const struct inventory_node *n = frontends->at[i];
        if (!n->up)
            continue;
        health_count(o, "connections", (uint64_t)n->status.n_clients);
        count_rate(o, "read_iops", &n->reads);
        count_rate(o, "write_iops", &n->writes);
        count_rate(o, "read_bytes_per_second", &n->read_bytes);
        count_rate(o, "write_bytes_per_second", &n->written_bytes);
    }
    return o;
}

static void add_disks(json_t *status, const struct health_input *in, const struct totals *t)
{
    const struct inventory_nodes *all = &in->inventory->disks;
    json_t *disks = nodes_json(all), *resync = json_object();
    json_t *capacity = json_pack("{s:i, s:i}", "capacity_bytes", 0, "used_bytes", 0);

    health_count(capacity, "provisioned_bytes", t->provisioned_bytes);
    health_count(capacity, "snapshot_bytes", t->snapshot_bytes);
    health_count(capacity, "trash_bytes", t->trash_bytes);
    health_count(resync, "replicas", t->n_resyncs);
    health_count(resync, "done_bytes", t->resync_done_bytes);
    health_count(resync, "left_bytes",
                 t->n_resyncs > 0 ? t->resync_left_bytes + t->queued_bytes : 0);

    for (uint32_t i = 0; i < all->n; i++) {
        const struct inventory_node *disk = all->at[i];
        if (inventory_is_removed(disk))
            continue;

        health_count(disks, "draining", disk_marks(in, disk).draining);
        health_count(disks, "maintenance", disk_marks(in, disk).maintenance);
        bool is_witness = health_is_witness_disk(in, disk);
        for (uint32_t k = 0; disk->up && k < disk->n_shards; k++) {
            health_count(capacity, is_witness ? "witness_capacity_bytes" : "capacity_bytes",
                         disk->shard[k].summary.capacity_bytes);
            health_count(capacity, is_witness ? "witness_used_bytes" : "used_bytes",
                         disk->shard[k].summary.used_bytes);
            count_rate(resync, "bytes_per_second", &disk->shard[k].resync);
        }
    }

    health_add_available(in, t->layouts, capacity);
    json_object_set_new(status, "disks", disks);
    json_object_set_new(status, "capacity", capacity);
    json_object_set_new(status, "resync", resync);
}

static void add_note(json_t *notes, const char *code, json_t *message)
{
    json_array_append_new(notes, json_pack("{s:s, s:o}", "code", code, "message", message));
}

static json_t *describe_unfenced(const struct totals *t)
{
    return json_sprintf(
        "a fence may not be final for these attachments, which share a token: %s%s; detach them "
        "and attach them again",
        t->unfenced, t->n_unfenced > UNFENCED_NAMED ? " and more (see `qbd volume list`)" : "");
}

static void note_volatile_disks(json_t *notes, const struct inventory *inv)
{
    const char *example = NULL;
    unsigned n = 0;
    for (uint32_t i = 0; i < inv->disks.n; i++) {
        const struct inventory_node *disk = inv->disks.at[i];
        if (inventory_is_removed(disk) || !(disk->shard[0].symptoms & SYMPTOM_VOLATILE))
            continue;
        example = example ? example : disk->node.name;
        n++;
    }

    if (example)
        add_note(notes, "volatile_disks",
                 json_sprintf("disks that can lose acknowledged writes in a reboot or a power "
                              "cut: %u, such as %s; use them only for tests",
                              n, example));
}

/* Each plain connection leads to a disk, which ends it once it knows that encrypt-data is on. The
 * disks therefore show whether any data is still unencrypted. */
static void note_unencrypted_data(json_t *notes, const struct inventory *inv)
{
    const struct inventory_node *late = NULL;
    for (uint32_t i = 0; i < inv->disks.n && !late; i++) {
        const struct inventory_node *disk = inv->disks.at[i];
        if (!inventory_is_removed(disk) && (disk->shard[0].symptoms & SYMPTOM_UNENCRYPTED))
            late = disk;
    }

    if (!book_encrypts_data(inv->book))
        add_note(notes, "unencrypted_data",
                 json_string("encrypt-data is off, so anyone with access to the storage network "
                             "can read and change the volumes"));
    else if (late)
        add_note(notes, "unencrypted_data",
                 json_sprintf("disk %s has not confirmed that it encrypts data again; if this "
                              "lasts, check that it runs and reaches the managers",
                              late->node.name));
}

static void note_deleted_volumes(json_t *notes, const struct totals *t)
{
    if (t->n_hidden > 0)
        add_note(notes, "hidden_volumes",
                 json_sprintf("deleted volumes that clones still need take %s; see `qbd volume "
                              "list --all`",
                              units_size(t->hidden_bytes).s));
    if (t->deleted_claim)
        add_note(notes, "deleted_claims",
                 json_sprintf("volumes of deleted claims that go to the trash with their last "
                              "snapshot: %" PRIu64 "; see `qbd snapshot list %s`",
                              t->n_deleted_claims, t->deleted_claim->name));
}

/* Returns the notes, which are facts that do not affect the health. */
static json_t *notes_json(json_t *status, const struct health_input *in, const struct totals *t)
{
    json_t *notes = json_array(), *disks = json_object_get(status, "disks");
    int64_t capacity = json_number_or(json_object_get(status, "capacity"), "capacity_bytes", 0);

    json_t *missing_hosts = health_describe_missing_hosts(in);
    if (missing_hosts)
        add_note(notes, "too_few_hosts", missing_hosts);

    if (t->n_plain > 0 && !book_requires_tls(in->inventory->book))
        add_note(notes, "plain_access",
                 json_sprintf("%" PRIu64 " %s clients without TLS", t->n_plain,
                              t->n_plain == 1 ? "volume admits" : "volumes admit"));
    note_unencrypted_data(notes, in->inventory);
    note_volatile_disks(notes, in->inventory);

    /* The capacity lacks the disks that do not answer. */
    bool knows_capacity = capacity > 0 && json_count(disks, "up") == json_count(disks, "total");
    if (knows_capacity && t->provisioned_bytes > (uint64_t)capacity)
        add_note(notes, "overcommitted",
                 json_sprintf("the cluster is overcommitted: full volumes would need %.1f times "
                              "its capacity",
                              (double)t->provisioned_bytes / (double)capacity));

    int64_t used = json_number_or(json_object_get(status, "capacity"), "used_bytes", 0);
    if (t->provisioned_bytes > 0 && (uint64_t)used > t->provisioned_bytes + t->trash_bytes)
        add_note(notes, "overhead",
                 json_sprintf("the disks use more than full volumes would, because %sblock maps "
                              "and recently overwritten data also take space",
                              t->snapshot_bytes > 0 ? "snapshots, " : ""));

    note_deleted_volumes(notes, t);
    if (in->n_verifying > 0)
        add_note(
            notes, "former_replicas",
            json_sprintf(
                "former replicas that stay until the others have verified their data: %" PRIu32,
                in->n_verifying));

    if (t->n_rollbacks > 0)
        add_note(notes, "rollback",
                 json_sprintf("%" PRIu64 " %s no client until a rollback has finished",
                              t->n_rollbacks,
                              t->n_rollbacks == 1 ? "volume admits" : "volumes admit"));

    if (t->pending)
        add_note(notes, "snapshots_pending",
                 json_sprintf("snapshots that cannot be used until all parts of their volume have "
                              "taken them: %" PRIu64 "; see `qbd snapshot list %s`",
                              t->n_pending, t->pending->name));

    if (t->draft)
        add_note(
            notes, "incomplete_restores",
            json_sprintf("volumes of unfinished restores: %" PRIu64
                         ", such as %s; unless its restore or import is running, repeat that or "
                         "delete the volume",
                         t->n_drafts, t->draft->name));

    if (t->migrating)
        add_note(notes, "attached_twice",
                 json_sprintf("exclusive volumes that two hosts can write to: %" PRIu64
                              ", such as %s; unless its guest is migrating, detach it on the host "
                              "that does not run the guest",
                              t->n_migrating, t->migrating->name));

    if (t->n_unfenced > 0)
        add_note(notes, "cannot_be_fenced", describe_unfenced(t));

    if (t->unconnected)
        add_note(
            notes, "host_not_connected",
            json_sprintf("volumes that are attached but not open: %" PRIu64
                         ", such as %s on %s; its client has stopped, or that host is unreachable",
                         t->n_unconnected, t->unconnected->name, t->unconnected->attached_to));

    if (t->absent_writer)
        add_note(notes, "writer_not_connected",
                 json_sprintf("volumes whose writer has the lock but no connection: %" PRIu64
                              ", such as %s with %s; unless that machine will connect again, run "
                              "`qbd detach %s --force`",
                              t->n_absent_writers, t->absent_writer->name,
                              label_writer_lock(t->absent_writer).writer.name,
                              t->absent_writer->name));

    if (!in->leader && json_number_or(disks, "up", 0) < json_number_or(disks, "total", 0))
        add_note(notes, "incomplete",
                 json_string("without a manager, a volume is known only if one of its disks "
                             "answers"));
    return notes;
}

json_t *health_status(const struct health_input *in)
{
    const struct inventory *inv = in->inventory;
    struct problems p = {.covers_cluster = true};
    struct totals t = {.attachments = json_object(), .hosts_with_disks = json_object()};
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
    json_t *schedules = check_schedules(in, &p);
    check_mirrors(in, &p);

    json_t *problems = problems_finish(&p);
    json_t *status =
        json_pack("{s:s, s:o, s:s, s:s?, s:o, s:o, s:o, s:o}", "health", health_level_name(p.level),
                  "problems", problems, "cluster", uuid_format(book_cluster(inv->book), id),
                  "leader", in->leader, "managers", nodes_json(&inv->managers), "frontends",
                  nodes_json(&inv->frontends), "volumes", volumes_json(&t), "clients",
                  clients_json(&inv->frontends));

    add_disks(status, in, &t);
    json_object_set_new(status, "attachments", attachments_json(&t));
    json_decref(t.attachments);
    json_decref(t.hosts_with_disks);
    json_object_set(status, "mirrors", in->mirrors);
    if (schedules)
        json_object_set_new(status, "schedules", schedules);

    json_t *upgrade = health_add_versions(in, status), *notes = notes_json(status, in, &t);
    json_t *remote_writers = health_describe_remote_writers(in);
    if (remote_writers)
        add_note(notes, "remote_writers", remote_writers);
    if (upgrade)
        add_note(notes, "upgrade_unfinished", upgrade);

    json_object_set_new(status, "notes", notes);
    return status;
}
