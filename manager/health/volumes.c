/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the problems of one volume. A fault of a disk is attributed to that disk's problem, so that
 * each cause appears once. */
#include "manager/health/health_internal.h"

#include <errno.h>

#include "base/proto/disk_class.h"

static bool is_catalog(const struct verdict *v)
{
    return v->group->membership.label.flags & LABEL_CATALOG;
}

static const char advice_to_export[] = " As a last resort, `qbd-replica export` copies the volume "
                                       "out of stopped disks, even damaged or full ones.";

/* Returns the advice for a group that has lost its majority for good. */
static struct advice advice_to_recover(const struct verdict *v)
{
    const struct copy *best = NULL;
    const char *way_out = is_catalog(v) ? "" : advice_to_export;

    if (verdict_is_coded(v))
        return advice_format("One disk has only half of the data. If a second one still has its "
                             "fragments, even in quarantine, start it and " DO_RECOVER_VOLUME
                             ". Otherwise restore a backup.%s",
                             v->lead->membership.label.name, way_out);

    /* The best survivor is the complete copy with the longest log. */
    for (unsigned i = 0; i < v->n_voters; i++) {
        const struct copy *c = &v->copy[i];
        if (c->stores_data && c->member && (c->member->row.flags & MEMBER_COMPLETE) &&
            (!best || c->member->row.last > best->member->row.last))
            best = c;
    }

    if (!best && v->n_witnesses > 0)
        return advice_format("A witness has no copy of the data. Start a disk that still has a "
                             "copy for `qbd recover`, or restore a backup.%s",
                             way_out);
    if (!best)
        return advice_format("Start a disk that still has the data. `qbd recover` needs it. If "
                             "necessary, it accepts a replica that has not finished its resync.%s",
                             way_out);

    const struct label *label = &v->lead->membership.label;
    struct advice recover = layout_count_groups(label) == 1
                                ? advice_format(DO_RECOVER_FROM, best->name, label->name)
                                : advice_format(DO_RECOVER_VOLUME, label->name);
    return advice_format("If their data cannot be restored, check what a recovery would lose: %s.",
                         recover.s);
}

/* Counts the voters that do not answer this inventory, but that a front end can use. */
static unsigned count_hidden_voters(const struct health_input *in, const struct verdict *v)
{
    unsigned n = 0;
    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++) {
        if (c->state != COPY_UNREACHABLE || !c->disk || health_report_stall(v->serving, c))
            continue;

        /* A daemon that has just begun to refuse connections has died, even if no report says so
         * yet. */
        bool may_run = c->disk->error == -ETIMEDOUT || reach_is_steady(c->disk, in->now_ns);
        n += (may_run && verdict_holder_hears(v, c, in->now_ns)) ||
             reach_is_cut_off(in->inventory, c->disk, in->now_ns);
    }
    return n;
}

/* T9: writes fail if an up-to-date copy has no space, because the witness replaces only a copy that
 * is away. The same holds for the voters of a coded group (E7). */
static bool has_full_copy_beside_witness(const struct verdict *v)
{
    if (v->n_witnesses == 0 && !verdict_is_coded(v))
        return false;

    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++)
        if (!c->is_witness && c->state == COPY_UP_TO_DATE && copy_is_full(c))
            return true;
    return false;
}

static const char bring_back[] = "Bring back the disks that the other problems name.";

static void add_no_majority(const struct health_input *in, const struct verdict *v,
                            struct problems *p)
{
    bool is_first = !problems_have(p, "no_majority", "");
    problems_add(p, HEALTH_ERROR, "no_majority", "",
                 advice_format("%s%s", bring_back, advice_to_export).s,
                 "requests wait, because no majority of the replicas is up to date");

    /* The problem keeps its first description, which may be that of a witness. */
    if (is_first)
        health_blame_silence(in, &v->group->membership, "no_majority",
                             " As a last resort for a volume without a majority, `qbd-replica "
                             "export` copies it out of stopped disks.",
                             p);
    else
        health_narrow_blame(in, &v->group->membership, "no_majority", p);
}

static void add_catalog_unavailable(const struct health_input *in, const struct verdict *v,
                                    bool is_lost, struct problems *p)
{
    /* Without a leader, no operator can declare those disks lost. */
    static const char or_recover[] =
        " If a majority of the catalog's disks is lost, no manager can lead; first check what a "
        "recovery would lose: " DO_RECOVER_CATALOG ".";
    problems_add(p, HEALTH_WARNING, "catalog_unavailable", "",
                 is_lost ? advice_to_recover(v).s : advice_format("%s%s", bring_back, or_recover).s,
                 "the catalog has no majority, so no manager can lead");

    if (is_lost)
        return;
    health_blame_silence(in, &v->group->membership, "catalog_unavailable", or_recover, p);

    /* Without any manager, the catalog's majority would not bring a leader. */
    if (health_count_up(&in->inventory->managers) > 0)
        health_blame_silence(in, &v->group->membership, "no_manager", "", p);
}

/* This error leaves the volume available, because reads, overwrites and trims work. */
static void add_no_space(struct problems *p)
{
    enum health_level level = p->volume_level;
    problems_add(p, HEALTH_ERROR, "no_space", "",
                 "Make room on the disks that the other problems name: delete snapshots, "
                 "or " DO_DESTROY_A_VOLUME ". Or " DO_ADD_DISK ".",
                 "no space: writes that need space fail with ENOSPC, or wait if they are a "
                 "guest's");
    problems_keep_available(p, level);
}

/* Adds the problem of a part that cannot take writes, for lack of space or of a majority. */
static void check_majority(const struct health_input *in, struct verdict *v, struct problems *p)
{
    bool has_majority = membership_has_quorum(&v->group->membership, v->n_up_to_date);
    bool lost = !membership_has_quorum_without(&v->group->membership, v->n_lost);
    bool is_full = v->n_full > 0 && (v->may_fail < 0 || has_full_copy_beside_witness(v));

    if (has_majority && is_full && !health_check_witness_full(v, p))
        add_no_space(p);
    else if (has_majority)
        return;
    else if (membership_has_quorum(&v->group->membership,
                                   v->n_up_to_date + count_hidden_voters(in, v)))
        v->may_fail = 0; /* A front end may still reach a majority. */
    else if (is_catalog(v))
        add_catalog_unavailable(in, v, lost, p);
    else if (lost)
        problems_add(p, HEALTH_ERROR, "majority_lost", "", advice_to_recover(v).s,
                     "a majority is lost: too many replicas have lost their data");
    else if (!health_check_witness_alone(v, p))
        add_no_majority(in, v, p);
}

/* Adds a problem if a front end reports that this copy makes no progress. The front end's path to
 * the disk may be broken while the collector's path is not. */
static void check_stalls(const struct health_input *in, const struct verdict *v,
                         const struct copy *c, struct problems *p)
{
    /* In these cases the disk itself says why it makes no progress. */
    if (!inventory_member_works(c->member) || c->state == COPY_DISK_HANGS ||
        (c->member->shard->summary.flags & SHARD_FULL))
        return;

    for (unsigned i = 0; i < v->n_reports; i++) {
        const struct relayed_report *report = v->report[i];
        const struct reported_stall *stall = health_report_stall(report, c);
        if (!stall)
            continue;

        /* If no front end serves, the reports of those that try are the best evidence. */
        bool is_bystander = v->serving ? report != v->serving : report->role == REPORT_STANDBY;
        if (is_bystander || report->role == REPORT_STOPPED || health_report_is_obsolete(in, report))
            continue;

        const struct inventory_node *frontend = health_find_frontend(in, report->name);
        if (frontend && health_check_paths(in, c->member->disk, frontend->node.host, p))
            continue;

        problems_add(p, HEALTH_WARNING, "replica_stalled", c->name,
                     "Check the disk, and test the network from the front end with large packets "
                     "(ping -M do -s SIZE).",
                     "%s has been waiting for it for %" PRId64 " s: %s", report->name,
                     stall->for_ms / 1000, stall->reason);
    }
}

/* Adds a general problem for a voter that is not up to date. */
static void check_state(const struct copy *c, struct problems *p)
{
    static const char replaced[] = "The manager replaces it if the other replicas are a majority.";
    if (!c->disk)
        problems_add(p, HEALTH_WARNING, "disk_down", "",
                     "Start all disks. A running disk announces itself.",
                     "a replica is on a disk that is not in the address book");
    else if (copy_catches_up(c))
        problems_add(p, HEALTH_WARNING, "replica_not_up_to_date", c->name,
                     "Wait for it to catch up.", "it is not up to date: %s",
                     copy_state_name(c->state));
    else if (c->state == COPY_DISK_HANGS) /* The disk's own description has not arrived yet. */
        problems_add(p, HEALTH_WARNING, "disk_hung", c->name, "Check the kernel log on its host.",
                     "its disk or its file system does not respond");
    else
        problems_add(p, HEALTH_WARNING, "replica_lost", c->name, replaced, "its replica is %s",
                     copy_state_name(c->state));
}

/* A diverged log is an error: clients may read old data in place of acknowledged writes, and each
 * new write is lost if the operator keeps the other side. */
static void check_divergence(const struct verdict *v, const struct copy *c, struct problems *p)
{
    if (c->state != COPY_DIVERGED && !copy_reports(c, "log_diverged"))
        return;

    enum health_level level = p->volume_level;
    /* If the replica has described the problem, this only raises its level. */
    problems_add(p, is_catalog(v) ? HEALTH_WARNING : HEALTH_ERROR, "log_diverged", c->name,
                 "Keep its data, and " SEE_ITS_VOLUME " for the next step.",
                 "its log contradicts that of another replica");

    problems_keep_available(p, level);
}

static void check_copy(const struct health_input *in, const struct verdict *v, const struct copy *c,
                       bool votes, struct problems *p)
{
    uint64_t before = p->n_added;
    if (c->disk && votes && !inventory_is_removed(c->disk))
        health_check_disk(in, c->disk, p);

    if (c->member) {
        health_check_full(in, c->member->disk, c->member->shard, "", p);
        health_check_scrub(c->member->disk, v->group->id, p);
        problems_add_reported(p, c->name, c->detail->problems, c->detail->n_problems);
        check_divergence(v, c, p);
        problems_add_bad_key(p, c->name, c->detail->bad_key);
        check_stalls(in, v, c, p);
    }

    /* The state alone is reported only if no problem above has explained it. */
    if (votes && c->state != COPY_UP_TO_DATE && p->n_added == before)
        check_state(c, p);
}

/* Returns the flags of the part's voters if no member has a detail that describes them, and
 * otherwise 0. The collector fetches only a limited number of details. */
static uint32_t undescribed_flags(const struct verdict *v)
{
    for (unsigned i = 0; i < v->n_copies; i++)
        if (v->copy[i].detail->json)
            return 0;
    return v->flags;
}

static void check_undescribed(uint32_t flags, struct problems *p)
{
    static const char advice[] = SEE_ITS_VOLUME " for the cause.";
    if ((flags & MEMBER_CLIENTS_WAIT) && p->volume_level < HEALTH_ERROR)
        problems_add(p, HEALTH_ERROR, "requests_wait", "", advice,
                     "a front end reports that requests wait or fail");
    else if ((flags & MEMBER_HAS_PROBLEM) && p->volume_level == HEALTH_OK)
        problems_add(p, HEALTH_WARNING, "status_unreadable", "", advice,
                     "a replica or a front end reports a problem");
}

static void check_rewrite(const struct health_input *in, const struct verdict *v,
                          struct problems *p)
{
    const struct label *l = &v->group->membership.label;
    const char *why =
        l->rewrite || l->closed_by_job ? health_facts(in, v->group->id).rewrite_obstacle : NULL;
    const char *verb = label_is_rolling_back(l) ? "rollback" : "flatten";

    if (why)
        problems_add(p, HEALTH_ERROR, "job_stalled", "",
                     advice_format("Remove the cause, or " DO_CANCEL_REWRITE ".", verb, l->name,
                                   v->group->id)
                         .s,
                     "the %s of %s makes no progress, because %s", verb, l->name, why);
}

/* Returns true if too few voters can read the block. A coded group needs two readable fragments of
 * the block's stripe. */
static bool fails_everywhere(const struct verdict *v, const struct unreadable_block *read)
{
    int64_t n_needed = label_unit_blocks(&v->group->membership.label), unit = n_needed * BLOCK_SIZE;
    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++) {
        bool fails = !c->stores_data || (c->state != COPY_UP_TO_DATE && c->state != COPY_BEHIND);
        const struct unreadable_block *own = c->detail->failed_reads;
        for (size_t k = 0; k < c->detail->n_failed_reads; k++)
            fails |= own[k].offset / unit == read->offset / unit &&
                     strcmp(own[k].snapshot, read->snapshot) == 0;

        if (!fails && --n_needed == 0)
            return false;
    }
    return true;
}

/* Reports the first block that no replica can read. This error leaves the volume available. */
static void check_failed_reads(const struct verdict *v, struct problems *p)
{
    for (unsigned i = 0; i < v->n_voters; i++) {
        for (size_t k = 0; k < v->copy[i].detail->n_failed_reads; k++) {
            const struct unreadable_block *read = &v->copy[i].detail->failed_reads[k];
            if (!fails_everywhere(v, read))
                continue;

            enum health_level level = p->volume_level;
            problems_add(p, HEALTH_ERROR, "data_unreadable", "",
                         advice_format("Start all disks and " DO_SCRUB
                                       ", which lists all such blocks. Overwrite them with data "
                                       "from a backup%s, or delete the snapshot that has them.",
                                       verdict_is_coded(v) ? ", in aligned writes of 8 KiB" : "")
                             .s,
                         "no replica can read the block at byte %" PRId64 " of %s%s%s",
                         read->offset, v->lead->membership.label.name, *read->snapshot ? "@" : "",
                         read->snapshot);
            problems_keep_available(p, level);
            return;
        }
    }
}

static unsigned count_voters_on(const struct verdict *v, const char *host)
{
    unsigned n = 0;
    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++)
        n += c->disk && c->state != COPY_LOST && strcmp(c->disk->node.host, host) == 0;
    return n;
}

/* The planner never gives a host two voters of a group, but a drive can move to another host. In a
 * cluster of one host, no volume is expected to survive the failure of that host. */
static void check_shared_host(const struct health_input *in, const struct verdict *v,
                              const char *host, struct problems *p)
{
    unsigned n = count_voters_on(v, host);
    bool has_other_host = false, has_free_host = false;

    for (uint32_t i = 0; n > 1 && !has_free_host && i < in->inventory->disks.n; i++) {
        const struct inventory_node *disk = in->inventory->disks.at[i];
        if (inventory_is_removed(disk) || strcmp(disk->node.host, host) == 0)
            continue;
        has_other_host = true;
        has_free_host = count_voters_on(v, disk->node.host) == 0;
    }

    if (!has_other_host)
        return;
    problems_add(
        p, HEALTH_WARNING, has_free_host ? "too_few_replicas" : "no_placement", host,
        has_free_host
            ? "The manager moves a replica to another host that has a usable disk with "
              "room. If none has, add a disk or a host."
            : "Add a host with `qbd cluster join`. The manager then moves a replica there.",
        "this host has %u of the %u replicas of %s, so its failure would %s", n, v->n_voters,
        is_catalog(v) ? "the catalog" : "a volume",
        membership_has_quorum_without(&v->group->membership, n) ? "take several at once"
        : is_catalog(v)                                         ? "leave no leading manager"
                                                                : "stop the volume");
}

static bool is_in_rack(const struct health_input *in, const struct inventory_node *disk,
                       const char *rack)
{
    const char *own = disk_marks(in, disk).rack;
    return own && strcmp(own, rack) == 0;
}

/* As in the planner, a rack counts if it has a disk that stays and takes copies. */
static bool has_two_other_racks(const struct health_input *in, const char *rack)
{
    const char *other = NULL;
    for (uint32_t i = 0; i < in->inventory->disks.n; i++) {
        const struct inventory_node *disk = in->inventory->disks.at[i];
        struct health_disk marks = disk_marks(in, disk);
        if (!marks.rack || !*marks.rack || strcmp(marks.rack, rack) == 0)
            continue;

        bool is_leaving = marks.lost || marks.gone || marks.draining || inventory_is_removed(disk);
        if (is_leaving || class_is_witness(marks.disk_class))
            continue;

        if (other && strcmp(other, marks.rack) != 0)
            return true;
        other = marks.rack;
    }
    return false;
}

/* Returns true if the disk's rack has a majority of the voters. The planner avoids this, but a host
 * can change its rack. */
static bool check_shared_rack(const struct health_input *in, const struct verdict *v,
                              const struct inventory_node *disk, struct problems *p)
{
    const char *rack = disk_marks(in, disk).rack;
    unsigned n = 0;
    for (const struct copy *c = v->copy; rack && *rack && c < v->copy + v->n_voters; c++)
        n += c->disk && c->state != COPY_LOST && is_in_rack(in, c->disk, rack);

    /* If all these voters are on one host, check_shared_host() reports that. */
    if (n <= count_voters_on(v, disk->node.host) ||
        membership_has_quorum_without(&v->group->membership, n))
        return false;

    /* With fewer than three racks, no group is expected to survive the failure of a rack. */
    if (has_two_other_racks(in, rack))
        problems_add(p, HEALTH_WARNING, "too_few_replicas", advice_format("rack %s", rack).s,
                     "The manager moves a replica to another rack that has a free host with room. "
                     "If none has, add a disk or a host there.",
                     "this rack has %u of the %u replicas of %s, so its failure would %s", n,
                     v->n_voters, is_catalog(v) ? "the catalog" : "a volume",
                     is_catalog(v) ? "leave no leading manager" : "stop the volume");
    return true;
}

static void check_copy_count(const struct health_input *in, const struct verdict *v,
                             struct problems *p)
{
    const struct membership *m = &v->group->membership;
    if (membership_count_copies(m) >= v->lead->membership.label.n_replicas)
        return;

    /* The loss of a disk stays one problem after a coded group has dropped that disk. */
    uint64_t before = p->n_added;
    const struct inventory_node *vacated = health_vacated_disk(in, m);
    if (vacated)
        health_check_disk(in, vacated, p);

    if (p->n_added == before)
        problems_add(p, HEALTH_WARNING, "too_few_replicas", "",
                     "The manager adds replicas if enough hosts have a disk with room.",
                     "there are fewer replicas than wanted");
}

void health_check_part(const struct health_input *in, struct verdict *v, struct problems *p)
{
    check_majority(in, v, p);
    for (unsigned i = 0; i < v->n_copies; i++)
        check_copy(in, v, &v->copy[i], i < v->n_voters, p);

    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++)
        if (c->disk)
            check_shared_host(in, v, c->disk->node.host, p);
    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++)
        if (c->disk && check_shared_rack(in, v, c->disk, p))
            break;

    if (!is_catalog(v))
        check_copy_count(in, v, p);
    if (!is_catalog(v) && count_hidden_voters(in, v) == 0)
        health_check_witness(in, v, p);
    check_failed_reads(v, p);
}

void health_add_missing(const struct health_input *in, struct problems *p)
{
    problems_add(p, HEALTH_ERROR, "volume_missing", "",
                 "Bring back its disks. If they are lost, " DO_GIVE_UP_A_VOLUME
                 ". If only some parts are lost, " DO_RECOVER_REST ", which keeps the others.",
                 "no disk that answers has a replica");
    health_blame_silence(in, NULL, "volume_missing", "", p);
}

/* W17: a volume is as weak as the weakest part that its lead group lists. */
static void weigh_part(struct verdict *volume, const struct verdict *part)
{
    struct weakest_part *w = &volume->weakest;
    int own = membership_failures_tolerated(part->n_voters, part->n_up_to_date);
    int least = membership_failures_tolerated(w->n_voters, w->n_up_to_date);
    volume->may_fail = part->may_fail < volume->may_fail ? part->may_fail : volume->may_fail;

    if (w->n_alike == 0 || own < least ||
        (own == least && part->n_current_copies < w->n_current_copies)) {
        w->n_witnesses = part->n_witnesses;
        w->n_current_copies = part->n_current_copies;
        w->n_voters = part->n_voters;
        w->n_up_to_date = part->n_up_to_date;
        w->n_answering = part->n_answering;
        w->n_alike = 0;
    }

    w->n_alike += part->n_voters == w->n_voters && part->n_up_to_date == w->n_up_to_date &&
                  part->n_current_copies == w->n_current_copies;
    w->n_lost = (unsigned)max_u64(w->n_lost, part->n_lost);
    w->n_full = (unsigned)max_u64(w->n_full, part->n_full);
}

/* Checks each part of the volume, and finds the weakest. Returns the flags of the members whose
 * details are missing. */
static uint32_t check_parts(const struct health_input *in, struct verdict *volume,
                            struct problems *p)
{
    const struct label *label = &volume->lead->membership.label;
    struct verdict part = *volume;
    uint32_t flags = 0;

    volume->may_fail = MEMBERS_MAX;
    p->n_parts = layout_count_groups(label);
    bool has_more = true;

    for (p->part = 0; p->part < p->n_parts; p->part++) {
        if (has_more && part.index == p->part) {
            health_check_part(in, &part, p);
            weigh_part(volume, &part);
            flags |= undescribed_flags(&part);
            has_more = verdict_next_part(in, &part);
        } else {
            /* No disk reports this part, so none of its voters is up to date. */
            unsigned n_witnesses = label->n_replicas == 2, n = label->n_replicas + n_witnesses;
            health_add_missing(in, p);
            weigh_part(volume, &(struct verdict){.n_voters = n,
                                                 .n_witnesses = n_witnesses,
                                                 .may_fail = membership_failures_tolerated(n, 0)});
        }
    }

    p->n_parts = 0;
    return flags;
}

void health_check_volume(const struct health_input *in, const struct inventory_group *g,
                         struct problems *p, struct verdict *v)
{
    verdict_take(in, g, v);
    problems_select(p, g->id, is_catalog(v) ? NULL : g->membership.label.name);

    uint32_t undescribed = check_parts(in, v, p);
    if (!is_catalog(v)) {
        health_check_bases(in, v, p);
        health_check_reports(in, v, p);
        check_undescribed(undescribed, p);
    }

    /* A stalled rewrite leaves the volume available, unless a rollback keeps clients out. */
    bool serves = p->volume_level < HEALTH_ERROR && !label_is_rolling_back(&g->membership.label);
    check_rewrite(in, v, p);
    health_check_half_rollback(g, p);
    health_check_attachments(in, g, p); /* Other hosts could still use the volume. */
    v->level = serves && p->volume_level == HEALTH_ERROR ? HEALTH_WARNING : p->volume_level;

    problems_select(p, 0, NULL);
}
