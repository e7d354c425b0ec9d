/* SPDX-License-Identifier: Apache-2.0 */
/* See admission.h.
 *
 * Invariants:
 * - The trash counts as used for a job's peak, so an admitted job causes no purge.
 * - A reservation is stored as the size that the volume will reach. Its unused part therefore needs
 *   no report from the job, and a new leader can compute it too.
 * - A reservation counts only while its job shows signs of life. */
#include "manager/space/admission.h"

#include <stdlib.h>

#include "base/api/snapshot_kind.h"
#include "base/proto/client_list.h"
#include "base/util/must.h"
#include "base/util/units.h"
#include "manager/control/mirror.h"
#include "manager/control/rules.h"
#include "manager/history/events.h"

/* A restore or an import has this long to connect to its draft, or to connect again. */
#define DRAFT_SILENT_POLLS 30u
#define ROUND_SILENT_POLLS 5u

/* The limit of this purpose applies to the fill after the job. */
static const enum space_purpose purposes[] = {
    [JOB_NONE] = SPACE_FOR_WRITES,     [JOB_DRAFT] = SPACE_FOR_VOLUME,
    [JOB_ROUND] = SPACE_FOR_SNAPSHOT,  [JOB_FLATTEN] = SPACE_FOR_WRITES,
    [JOB_ROLLBACK] = SPACE_FOR_WRITES,
};

/* ---- reservations ---- */

uint64_t admission_stored_bytes(const struct managed_volume *v)
{
    const struct inventory_group *lead = group_reports(&v->first);
    if (!lead)
        return 0;

    struct inventory_space space = inventory_volume_space(v->manager->inventory, lead);
    return space.used_bytes + space.snapshot_bytes;
}

/* A job of an earlier leader gets as much time for a sign of life as a new one. */
static void load_reservation(struct managed_volume *v)
{
    if (v->job.is_loaded || v->record.state != RECORD_LIVE)
        return;
    v->job.is_loaded = true;

    /* This version cannot tell whether an unknown job still runs, so it holds no space for it. */
    const struct reservation *saved = &v->record.reservation;
    if (saved->job == JOB_NONE || saved->job == JOB_UNKNOWN)
        return;

    v->job.kind = saved->job;
    v->job.is_forced = saved->is_forced;
    v->job.peak_bytes = saved->peak_bytes;
    v->job.stored_bytes = saved->stored_bytes;
    v->job.seen_ns = manager_now(v->manager);
}

/* A round needs no record, because it ends with the leader's term. */
static void set_reservation(struct managed_volume *v, enum job_kind kind, bool is_forced,
                            uint64_t peak_bytes)
{
    uint64_t stored_bytes = admission_stored_bytes(v) + peak_bytes;
    v->job = (struct volume_job){.kind = kind,
                                 .is_loaded = true,
                                 .is_forced = is_forced,
                                 .peak_bytes = peak_bytes,
                                 .stored_bytes = stored_bytes,
                                 .seen_ns = manager_now(v->manager)};

    bool is_durable = kind != JOB_NONE && kind != JOB_ROUND;
    bool has_record = v->record.reservation.exists;
    if (v->record.state != RECORD_LIVE || (!is_durable && !has_record))
        return;

    struct volume_record record = v->record;
    record.reservation = (struct reservation){.exists = is_durable,
                                              .job = kind,
                                              .is_forced = is_forced,
                                              .peak_bytes = peak_bytes,
                                              .stored_bytes = stored_bytes};
    if (managed_update_record(v, &record) < 0)
        log_warning("cannot record the space that volume %s has reserved, so another leader would "
                    "not know it",
                    managed_name(v));
}

void admission_reserve(const struct job *job)
{
    for (const struct job_need *n = job->needs; n < job->needs + job->n_needs; n++)
        set_reservation(n->volume, job->kind, job->is_forced, n->peak_bytes);
}

void admission_keep_round(struct managed_volume *v)
{
    if (v->job.kind == JOB_ROUND)
        v->job.seen_ns = manager_now(v->manager);
}

void admission_end_round(struct managed_volume *v)
{
    if (v->job.kind == JOB_ROUND)
        set_reservation(v, JOB_NONE, false, 0);
}

static bool is_draft(const struct managed_volume *v)
{
    return managed_is_wanted(v) && label_is(managed_label(v), IS_RESTORING);
}

static bool has_client(const struct managed_volume *v)
{
    for (const struct inventory_member *m = group_members(&v->first); m; m = m->next)
        if (inventory_member_works(m) && m->row.leased && m->row.n_clients > 0)
            return true;
    return false;
}

static bool was_seen_within(const struct managed_volume *v, unsigned n_polls)
{
    return manager_now(v->manager) - v->job.seen_ns < n_polls * v->manager->timing.poll_ns;
}

/* An operation on the volume may be about to put the rewrite into the label. */
static bool has_rewrite(const struct managed_volume *v, enum label_rewrite rewrite)
{
    return managed_is_wanted(v) && (managed_label(v)->rewrite == rewrite || v->n_operations > 0);
}

static bool is_running(const struct managed_volume *v)
{
    switch (v->job.kind) {
    case JOB_DRAFT:
        return is_draft(v) && (has_client(v) || was_seen_within(v, DRAFT_SILENT_POLLS));
    case JOB_ROUND:
        return was_seen_within(v, ROUND_SILENT_POLLS);
    case JOB_FLATTEN:
        return has_rewrite(v, LABEL_REWRITE_FLATTEN);
    case JOB_ROLLBACK:
        return has_rewrite(v, LABEL_REWRITE_ROLLBACK) || managed_label(v)->closed_by_job;
    default:
        return false;
    }
}

static uint64_t reserved_bytes(const struct managed_volume *v)
{
    if (!is_running(v))
        return 0;
    return min_u64(minus_u64(v->job.stored_bytes, admission_stored_bytes(v)), v->job.peak_bytes);
}

/* ---- snapshots that expire ---- */

bool admission_snapshot_expires(const struct group_table *t, const struct snapshot_row *row)
{
    enum snapshot_kind kind = snapshot_kind_of(row);
    bool has_clones = table_count_pins(t, row->ref.at.slot) > 0;
    return !has_clones && (kind == KIND_SCHEDULE || !snapshot_kind_is_offered(kind) ||
                           row->state == SNAPSHOT_HIDDEN);
}

uint64_t admission_expiring_bytes(const struct managed_volume *v)
{
    const struct group_table *t = v->snapshots;
    const struct inventory_group *lead = group_reports(&v->first);
    if (!t || !lead)
        return 0;

    for (unsigned i = 0; i < table_n_rows(t); i++)
        if (snapshot_has_data(&t->row[i]) && !admission_snapshot_expires(t, &t->row[i]))
            return 0;
    return inventory_volume_space(v->manager->inventory, lead).snapshot_bytes;
}

/* ---- from the bytes of a volume to those of the shards ---- */

/* An amount of bytes for each shard of a disk. An array has the indexes of the inventory. */
struct disk_load {
    double shard[INVENTORY_SHARDS_MAX];
};

static struct disk_load *new_loads(const struct manager *m)
{
    return must_calloc(m->inventory->disks.n + 1, sizeof(struct disk_load));
}

static uint32_t shard_index(const struct inventory_member *m)
{
    return (uint32_t)(m->shard - m->disk->shard);
}

/* Estimates how much a job writes to this part, relative to the other parts. A rollback copies data
 * that only snapshots hold, and a flatten copies the range of the base. */
static double weight_of(const struct managed_group *g, enum job_kind kind)
{
    if (!group_is_wanted(g) || !group_reports(g))
        return 0;
    if (kind == JOB_ROLLBACK)
        return (double)inventory_space(group_reports(g)).snapshot_bytes + 1;

    const struct membership *lead = &g->volume->first.membership;
    struct layout layout = layout_of(g->volume->id, &lead->label);
    struct stripe_set set = layout_stripe_set_of(&layout, g->index);
    uint64_t end_block = kind == JOB_FLATTEN ? lead->label.base.size_blocks : lead->size_blocks;
    return (double)stripe_set_blocks_before(&set, g->index, end_block) + 1;
}

/* A witness stores new blocks only while a copy is missing. */
static bool stores_new_blocks(const struct managed_group *g, const struct inventory_member *m)
{
    return inventory_member_works(m) && membership_has_voter(&g->membership, &m->row.identity) &&
           (!member_is_witness(&m->row.identity) || rule_count_copies(g) < 2);
}

/* A voter of a coded group keeps half of the data, but all of it while another voter is missing. */
static double stored_fraction(const struct managed_group *g)
{
    return rule_count_copies(g) < ERASURE_MEMBERS ? 1
                                                  : 1.0 / label_unit_blocks(&g->membership.label);
}

/* Distributes the bytes over the shards as a job of this kind distributes its data. */
static void distribute(struct disk_load *loads, const struct managed_volume *v, enum job_kind kind,
                       double bytes)
{
    double total = 0;
    for_each_group(g, v)
        total += weight_of(g, kind);
    if (total == 0)
        return;

    for_each_group(g, v) {
        double weight = weight_of(g, kind);
        for (const struct inventory_member *m = group_members(g); m && weight > 0; m = m->next)
            if (stores_new_blocks(g, m))
                loads[m->disk->index].shard[shard_index(m)] +=
                    bytes * weight / total * stored_fraction(g);
    }
}

/* Returns a shard with a further load, which may be negative. The load of the disk's other shards
 * matters if they share a file system. */
static struct plan_shard with_load(struct plan_shard s, const struct disk_load *load,
                                   uint32_t shard)
{
    double own = (double)s.used_bytes + load->shard[shard];
    double others = (double)s.others_used_bytes;
    for (uint32_t i = 0; i < INVENTORY_SHARDS_MAX; i++)
        others += i == shard ? 0 : load->shard[i];

    const double most = (double)(INT64_MAX / 2);
    s.used_bytes = (uint64_t)(own < 0 ? 0 : own < most ? own : most);
    s.others_used_bytes = (uint64_t)(others < 0 ? 0 : others < most ? others : most);
    return s;
}

/* ---- the summary of all disks ---- */

struct space_summary {
    struct manager *manager;
    struct plan_disk *disks;    /* Only their shards are set. */
    struct disk_load *healing;  /* What the members that are new or behind have yet to receive. */
    struct disk_load *reserved; /* The unused reservations of all jobs. */
};

static void summarize_disk(struct space_summary *s, const struct inventory_node *disk)
{
    struct plan_disk *d = &s->disks[disk->index];
    d->n_shards = disk->n_shards;
    for (uint32_t i = 0; i < disk->n_shards; i++) {
        d->shard[i] = moves_shard_space(s->manager, disk, i);
        d->shard[i].groups = 0; /* A job needs no further place for a member. */
        s->healing[disk->index].shard[i] = (double)shortage_lacking_bytes(&disk->shard[i]);
    }
}

/* The summary lacks the changes of class. */
static struct space_summary *summarize_reservations(struct manager *m)
{
    const struct inventory_nodes *disks = &m->inventory->disks;
    struct space_summary *s = must_calloc(1, sizeof *s);
    *s = (struct space_summary){m, must_calloc(disks->n + 1, sizeof *s->disks), new_loads(m),
                                new_loads(m)};
    for (uint32_t i = 0; i < disks->n; i++)
        summarize_disk(s, disks->at[i]);

    struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        load_reservation(v);
        if (v->job.kind != JOB_NONE)
            distribute(s->reserved, v, v->job.kind, (double)reserved_bytes(v));
    }
    return s;
}

static void reserve_class_changes(struct space_summary *s)
{
    struct moves_state state;
    moves_collect_state(s->manager, &state);
    struct plan_arrivals *arrivals = must_calloc(state.input.n_disks, sizeof *arrivals);
    plan_foresee_class_changes(&state.input, 0, arrivals);

    for (uint32_t i = 0; i < state.input.n_disks; i++)
        for (uint32_t k = 0; k < state.disks[i].n_shards; k++)
            s->reserved[i].shard[k] += (double)arrivals[i].bytes[k];

    free(arrivals);
    moves_free_state(&state);
}

struct space_summary *admission_summarize(struct manager *m)
{
    struct space_summary *s = summarize_reservations(m);
    if (classes_are_mixed(m))
        reserve_class_changes(s);
    return s;
}

void admission_summary_free(struct space_summary *s)
{
    if (!s)
        return;
    free(s->disks);
    free(s->healing);
    free(s->reserved);
    free(s);
}

/* Returns the member's shard as it will be when its healing has ended. */
static struct plan_shard healed_shard(const struct space_summary *s,
                                      const struct inventory_member *m)
{
    uint32_t disk = m->disk->index, shard = shard_index(m);
    return with_load(s->disks[disk].shard[shard], &s->healing[disk], shard);
}

static bool is_full(const struct inventory_member *m)
{
    return m->shard->summary.flags & SHARD_FULL;
}

/* Returns true if the group can write with only n_with_room of its voters (T9, E7). */
static bool can_write_with(const struct managed_group *g, unsigned n_with_room)
{
    const struct membership *voters = &g->membership;
    bool needs_each_copy = membership_count_witnesses(voters) > 0 || label_is_coded(&voters->label);
    return !needs_each_copy && membership_has_quorum(voters, n_with_room);
}

/* Returns true if the member's shard limits the peak of a job. A full minority takes no more data,
 * so it blocks no more than disks that are switched off. */
static bool limits_peak(const struct managed_group *g, const struct inventory_member *member)
{
    if (!group_is_wanted(g) || !stores_new_blocks(g, member))
        return false;
    if (!is_full(member))
        return true;

    unsigned n_with_room = 0;
    for (const struct inventory_member *m = group_members(g); m; m = m->next)
        n_with_room += stores_new_blocks(g, m) && !is_full(m);
    return !can_write_with(g, n_with_room);
}

/* ---- the decision ---- */

/* The loads that a job adds to the present use. */
struct forecast {
    const struct space_summary *summary;
    struct disk_load *peak, *final;
};

static bool job_has_volume(const struct job *job, const struct managed_volume *v)
{
    for (unsigned i = 0; i < job->n_needs; i++)
        if (job->needs[i].volume == v)
            return true;
    return false;
}

/* The history of one mirror must not stop the rounds of all others until it has expired. */
static void count_other_histories(struct forecast *f, const struct job *job)
{
    const struct manager *m = f->summary->manager;
    struct mirror_record record;
    for (struct catalog_cursor at = {0}; mirror_record_next(m->term.catalog, &at, &record);) {
        struct mirror_volumes volumes = mirror_volumes(m, &record);
        for (unsigned i = 0; i < volumes.n; i++) {
            const struct managed_volume *v = volumes.at[i];
            if (managed_label(v)->mirror_role != MIRROR_PRIMARY && !job_has_volume(job, v))
                distribute(f->final, v, JOB_ROUND, -(double)admission_expiring_bytes(v));
        }
    }
}

/* Computes the loads at the job's peak and after its end. The caller frees both arrays. */
static struct forecast make_forecast(const struct space_summary *s, const struct job *job,
                                     bool counts_other_jobs)
{
    const struct manager *m = s->manager;
    struct forecast f = {s, new_loads(m), new_loads(m)};
    if (counts_other_jobs) {
        memcpy(f.peak, s->reserved, m->inventory->disks.n * sizeof *f.peak);
        memcpy(f.final, s->reserved, m->inventory->disks.n * sizeof *f.final);
    }

    for (const struct job_need *n = job->needs; n < job->needs + job->n_needs; n++) {
        const struct managed_volume *v = n->volume;

        /* The job replaces the earlier reservation of its own volume. */
        double replaced = counts_other_jobs ? (double)reserved_bytes(v) : 0;
        distribute(f.peak, v, v->job.kind, -replaced);
        distribute(f.final, v, v->job.kind, -replaced);
        distribute(f.peak, v, job->kind, (double)n->peak_bytes - (double)n->given_up_bytes);
        distribute(f.final, v, job->kind, (double)n->peak_bytes - (double)n->freed_bytes);
    }
    if (job->kind == JOB_ROUND)
        count_other_histories(&f, job);
    return f;
}

static struct shortfall judge_shard(const struct inventory_member *m, struct plan_shard space,
                                    enum space_purpose purpose)
{
    if (space_admits(&space, purpose))
        return (struct shortfall){0};

    int64_t room_bytes = space_room_bytes(&space, purpose);
    uint64_t missing_bytes = room_bytes > 0 ? 0 : (uint64_t)-room_bytes + BLOCK_SIZE;
    return (struct shortfall){m->disk, missing_bytes, .purpose = purpose};
}

static struct shortfall worse_of(struct shortfall a, struct shortfall b)
{
    return !a.disk || (b.disk && b.bytes > a.bytes) ? b : a;
}

static bool is_on_own_class(const struct managed_group *g, const struct inventory_member *m)
{
    const char *name = disk_facts(g->volume->manager, m->disk).disk_class;
    return name && strcmp(name, classes_of_volume(g->volume)) == 0;
}

static struct shortfall judge_peak(const struct forecast *f, const struct managed_group *g,
                                   enum space_purpose purpose)
{
    struct shortfall worst = {0};
    for (const struct inventory_member *m = group_members(g); m; m = m->next) {
        /* The limit for a change of class protects only the disks of the new class. */
        if (!limits_peak(g, m) || (purpose == SPACE_FOR_BALANCE && !is_on_own_class(g, m)))
            continue;

        struct plan_shard space =
            with_load(healed_shard(f->summary, m), &f->peak[m->disk->index], shard_index(m));
        worst = worse_of(worst, judge_shard(m, space, purpose));
    }
    return worst;
}

/* As for new volumes and snapshots, the trash counts as free, and a minority may be too full. */
static struct shortfall judge_final(const struct forecast *f, const struct managed_group *g,
                                    enum space_purpose purpose)
{
    struct shortfall worst = {0};
    unsigned n_with_room = 0;
    for (const struct inventory_member *m = group_members(g); m; m = m->next) {
        if (!group_is_wanted(g) || !stores_new_blocks(g, m))
            continue;

        struct plan_shard space = space_without_trash(
            with_load(healed_shard(f->summary, m), &f->final[m->disk->index], shard_index(m)));
        struct shortfall lack = judge_shard(m, space, purpose);
        n_with_room += !lack.disk;
        worst = worse_of(worst, lack);
    }

    return can_write_with(g, n_with_room) ? (struct shortfall){0} : worst;
}

/* Returns true for the flatten of a clone whose base is not bound to the clone's class. */
static bool changes_class(const struct job *job)
{
    if (job->kind != JOB_FLATTEN || job->is_forced)
        return false;

    const struct managed_volume *clone = job->needs[0].volume, *base = clone;
    struct manager *m = clone->manager;
    if (!classes_are_mixed(m) || !*classes_of_volume(clone))
        return false;

    for (unsigned depth = 0; depth < CLONE_DEPTH_MAX && managed_label(base)->base.group; depth++) {
        base = managed_find(m, managed_label(base)->base.group);
        if (!base || strcmp(classes_of_volume(base), classes_of_volume(clone)) != 0)
            return true;
    }
    return false;
}

/* Returns the worst lack of space. A forced job only has to fit at its peak. Any other job must
 * stay below one limit at its peak, and below the limit of its kind after its end. */
static struct shortfall judge(const struct space_summary *s, const struct job *job,
                              bool counts_other_jobs)
{
    struct forecast f = make_forecast(s, job, counts_other_jobs);
    struct shortfall worst = {0};
    bool has_class_limit = changes_class(job);

    for (const struct job_need *n = job->needs; n < job->needs + job->n_needs; n++) {
        if (n->peak_bytes == 0) /* The job only frees space in this volume. */
            continue;
        for_each_group(g, n->volume) {
            if (job->is_forced) {
                worst = worse_of(worst, judge_peak(&f, g, SPACE_FOR_WRITES));
            } else {
                worst = worse_of(worst, judge_peak(&f, g, SPACE_FOR_JOB));
                worst = worse_of(worst, judge_final(&f, g, purposes[job->kind]));
                if (has_class_limit)
                    worst = worse_of(worst, judge_peak(&f, g, SPACE_FOR_BALANCE));
            }
        }
    }

    free(f.peak);
    free(f.final);
    return worst;
}

/* The manager stops these jobs when a forced one takes their space. */
static void ignore_stoppable_jobs(struct space_summary *s, const struct job *forced)
{
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(s->manager, &i));) {
        bool can_be_stopped = !v->job.is_forced && v->job.kind != JOB_ROLLBACK;
        if (can_be_stopped && is_running(v) && !job_has_volume(forced, v))
            distribute(s->reserved, v, v->job.kind, -(double)reserved_bytes(v));
    }
}

/* Returns the fraction of the volume's snapshot bytes that a shortage frees, but that stays when a
 * user empties the trash. */
static double share_of_shrinks(const struct managed_volume *v)
{
    return trash_share_of_snapshots(v, TRASH_ALL) - trash_share_of_snapshots(v, TRASH_BASES);
}

static void put_back_snapshots(const struct inventory_member *m, double share, struct plan_disk *d)
{
    uint64_t bytes = (uint64_t)(share * (double)m->row.snapshot_bytes);
    for (uint32_t k = 0; k < d->n_shards; k++) {
        bool is_own = k == shard_index(m);
        *(is_own ? &d->shard[k].used_bytes : &d->shard[k].others_used_bytes) += bytes;
        *(is_own ? &d->shard[k].trash_bytes : &d->shard[k].others_trash_bytes) += bytes;
    }
}

static void assume_empty_trash(struct space_summary *s)
{
    for (uint32_t i = 0; i < s->manager->inventory->disks.n; i++) {
        for (uint32_t k = 0; k < s->disks[i].n_shards; k++) {
            struct plan_shard *shard = &s->disks[i].shard[k];
            *shard = space_without_trash(*shard);
            shard->trash_bytes = shard->others_trash_bytes = shard->trash_regions = 0;
        }
    }

    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(s->manager, &i));) {
        double share = share_of_shrinks(v);
        if (share <= 0)
            continue;
        for_each_group(g, v)
            for (const struct inventory_member *m = group_members(g); m; m = m->next)
                put_back_snapshots(m, share, &s->disks[m->disk->index]);
    }
}

/* Returns the volume whose shrinks keep the most space on the disk, or NULL. A rollback may need
 * those snapshots of its own volumes, so they do not count. */
static const struct managed_volume *find_shrunk(const struct manager *m, const struct job *job,
                                                const struct inventory_node *disk)
{
    const struct managed_volume *v, *found = NULL;
    double most_bytes = 0;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        double share = share_of_shrinks(v), bytes = 0;
        if (share <= 0 || (job->kind == JOB_ROLLBACK && job_has_volume(job, v)))
            continue;

        for_each_group(g, v)
            for (const struct inventory_member *each = group_members(g); each; each = each->next)
                bytes += each->disk == disk ? share * (double)each->row.snapshot_bytes : 0;
        if (bytes > most_bytes) {
            most_bytes = bytes;
            found = v;
        }
    }
    return found;
}

/* Returns the share of a job's bytes that one copy of the group stores. */
static uint64_t share_of_group(const struct managed_volume *v, uint64_t group, enum job_kind kind,
                               uint64_t bytes)
{
    double own = 0, total = 0;
    if (bytes == 0)
        return 0;

    for_each_group(g, v) {
        total += weight_of(g, kind);
        own += g->id == group ? weight_of(g, kind) / label_unit_blocks(managed_label(v)) : 0;
    }
    return own > 0 ? (uint64_t)((double)bytes * own / total) : 0;
}

/* The data goes to other disks than the present ones, so only the planner can tell if it fits. A
 * job of this kind adds `job_bytes` to the volume. */
static const struct inventory_node *find_full_in_class(struct managed_volume *v,
                                                       const char *disk_class, unsigned n_replicas,
                                                       enum job_kind kind, uint64_t job_bytes)
{
    struct manager *m = v->manager;
    struct space_summary *s = summarize_reservations(m);
    struct moves_state state;
    moves_collect_state(m, &state);

    for (uint32_t i = 0; i < state.input.n_disks; i++)
        for (uint32_t k = 0; k < state.disks[i].n_shards; k++)
            state.disks[i].shard[k] = with_load(state.disks[i].shard[k], &s->reserved[i], k);

    for (struct plan_group *g = state.groups; g < state.groups + state.input.n_groups; g++) {
        if (g->volume != v->id)
            continue;
        g->class_id = plan_class_id(disk_class);
        g->n_wanted = n_replicas ? (uint8_t)n_replicas : g->n_wanted;
        g->used_bytes += share_of_group(v, g->id, kind, job_bytes);
    }

    struct plan_arrivals *arrivals = must_calloc(state.input.n_disks, sizeof *arrivals);
    uint32_t full_disk = plan_foresee_class_changes(&state.input, v->id, arrivals);
    MARK_IF(full_disk != PLAN_NONE, "manager: a change of class does not fit");

    free(arrivals);
    moves_free_state(&state);
    admission_summary_free(s);
    return full_disk == PLAN_NONE ? NULL : m->inventory->disks.at[full_disk];
}

const struct inventory_node *admission_check_class(struct managed_volume *v, const char *disk_class,
                                                   unsigned n_replicas)
{
    load_reservation(v);
    return find_full_in_class(v, disk_class, n_replicas, v->job.kind, reserved_bytes(v));
}

/* Judges the copies that have yet to move to the class of their volume. */
static struct shortfall judge_strays(const struct job_need *flatten)
{
    struct class_name name;
    TEXT_SET(name.s, classes_of_volume(flatten->volume));
    return (struct shortfall){
        .disk = find_full_in_class(flatten->volume, name.s, 0, JOB_FLATTEN, flatten->peak_bytes),
        .purpose = SPACE_FOR_BALANCE,
        .is_for_strays = true};
}

struct shortfall admission_check(struct manager *m, const struct job *job)
{
    struct space_summary *s = admission_summarize(m);
    shortage_count_trash(m, s->disks);
    if (job->is_forced)
        ignore_stoppable_jobs(s, job);

    struct shortfall lack = judge(s, job, true);

    /* Further judgments tell the user why the job does not fit. */
    lack.is_for_other_jobs = lack.disk && !judge(s, job, false).disk;

    assume_empty_trash(s);
    lack.is_for_trash = lack.disk && !judge(s, job, true).disk;
    lack.shrunk = lack.disk ? find_shrunk(m, job, lack.disk) : NULL;
    admission_summary_free(s);
    return !lack.disk && changes_class(job) ? judge_strays(job->needs) : lack;
}

struct shortfall admission_request(struct manager *m, const struct job *job)
{
    struct shortfall lack = admission_check(m, job);
    MARK_IF(lack.disk, "manager: a job does not fit");
    if (!lack.disk)
        admission_reserve(job);
    return lack;
}

/* Returns how many bytes a job may write until the member's shard reaches the limit. `share` has
 * the fraction of the job's data that each shard of the disk gets. */
static double room_on_shard(struct plan_shard space, const struct disk_load *share, uint32_t shard,
                            bool is_forced)
{
    if (is_forced)
        space = space_without_trash(space);
    int64_t room_bytes = space_room_bytes(&space, is_forced ? SPACE_FOR_WRITES : SPACE_FOR_JOB);
    return room_bytes > 0 ? (double)room_bytes / share->shard[shard] : 0;
}

/* Returns the largest peak that a job on these volumes may have. The shard that would reach its
 * limit first decides. */
static uint64_t find_room(const struct space_summary *s, enum job_kind kind, bool is_forced,
                          struct managed_volume *const *volumes, unsigned n_volumes)
{
    const struct manager *m = s->manager;
    struct disk_load *shares = new_loads(m), *others = new_loads(m);
    double total = 0, least = (double)INT64_MAX;
    memcpy(others, s->reserved, m->inventory->disks.n * sizeof *others);

    /* Each volume gets a share of the job in proportion to its data. Its own reservation does not
     * count against it. */
    for (unsigned i = 0; i < n_volumes; i++)
        total += (double)admission_stored_bytes(volumes[i]) + 1;

    for (unsigned i = 0; i < n_volumes; i++) {
        const struct managed_volume *v = volumes[i];
        distribute(shares, v, kind, ((double)admission_stored_bytes(v) + 1) / total);
        distribute(others, v, v->job.kind, -(double)reserved_bytes(v));
    }

    for (unsigned i = 0; i < n_volumes; i++) {
        for_each_group(g, volumes[i]) {
            for (const struct inventory_member *each = group_members(g); each; each = each->next) {
                if (!limits_peak(g, each))
                    continue;
                uint32_t disk = each->disk->index, shard = shard_index(each);
                struct plan_shard space =
                    is_forced ? s->disks[disk].shard[shard]
                              : with_load(healed_shard(s, each), &others[disk], shard);
                double room = room_on_shard(space, &shares[disk], shard, is_forced);
                least = room < least ? room : least;
            }
        }
    }

    free(shares);
    free(others);
    return least < (double)INT64_MAX ? (uint64_t)least : UINT64_MAX;
}

uint64_t admission_room_bytes(const struct space_summary *s, enum job_kind kind,
                              struct managed_volume *const *volumes, unsigned n_volumes)
{
    return find_room(s, kind, false, volumes, n_volumes);
}

uint64_t admission_room_for_rollback(struct managed_volume *v, bool is_forced)
{
    struct space_summary *s = admission_summarize(v->manager);
    if (is_forced)
        shortage_count_trash(v->manager, s->disks);
    uint64_t room_bytes = find_room(s, JOB_ROLLBACK, is_forced, &v, 1);
    admission_summary_free(s);

    /* In the label, 0 means no limit. A rollback that needs no space passes with any value. */
    return room_bytes == UINT64_MAX ? 0 : max_u64(room_bytes, 1);
}

struct why admission_explain(struct shortfall lack)
{
    struct why text;
    unsigned percent = space_limit_percent(lack.purpose);

    if (lack.is_for_strays)
        why_set(&text,
                "disk %s would become at least %u %% full when the volume moves to its class",
                lack.disk->node.name, percent);
    else if (lack.bytes == 0)
        why_set(&text, "the region table of disk %s is at least %u %% full", lack.disk->node.name,
                percent);
    else
        why_set(&text, "disk %s lacks %s, because it would become at least %u %% full%s",
                lack.disk->node.name, units_size(lack.bytes).s, percent,
                lack.is_for_other_jobs ? " together with the other jobs that are running" : "");

    if (lack.is_for_trash)
        why_append(&text, "the trash holds enough space, which `qbd trash empty` frees");
    else if (lack.shrunk)
        why_append(&text, "deleting the snapshots that can undo a shrink of %s frees space there",
                   managed_name(lack.shrunk));
    return text;
}

/* ---- stopping a job ---- */

const struct inventory_node *admission_stopping_disk(const struct managed_volume *v)
{
    return v->job.stopping_disk;
}

struct why admission_explain_stop(const struct inventory_node *disk)
{
    struct why text;
    why_set(&text, "disk %s is %.0f %% full, and clients and healing need the rest",
            disk->node.name, health_disk_fill_percent(disk));
    return text;
}

/* Returns true if a group waits for a new member that would fit on this shard without the draft. */
static bool blocks_healing(const struct space_summary *s, const struct inventory_member *draft)
{
    const struct managed_group *g;
    struct plan_shard now = healed_shard(s, draft), without = now;
    without.used_bytes = minus_u64(now.used_bytes, inventory_member_bytes(draft));

    for (uint32_t i = 0; (g = groups_next(s->manager, &i));) {
        bool waits_for_disk =
            g->unplaced && g->obstacle.fit == FIT_NO_ROOM && g->obstacle.disk == draft->disk->index;
        bool waits_for_shard = waits_for_disk && group_reports(g) &&
                               shard_of_group(g->id, draft->disk->n_shards) == shard_index(draft);
        if (!waits_for_shard || g->volume->id == draft->group->id)
            continue;

        int64_t bytes = (int64_t)inventory_stored_bytes(group_reports(g));
        if (space_room_bytes(&now, SPACE_FOR_HEALING) < bytes &&
            space_room_bytes(&without, SPACE_FOR_HEALING) >= bytes)
            return true;
    }
    return false;
}

static const struct inventory_node *find_stopping_disk(const struct space_summary *s,
                                                       const struct managed_volume *v)
{
    for_each_group(g, v) {
        for (const struct inventory_member *m = group_members(g); m; m = m->next) {
            if (!limits_peak(g, m))
                continue;

            struct plan_shard space = healed_shard(s, m);
            if (!space_admits(&space, SPACE_FOR_JOB) || (is_draft(v) && blocks_healing(s, m)))
                return m->disk;
        }
    }
    return NULL;
}

/* A caller of the API need not state a need, so this asks the label. A rollback never stops,
 * because a partly restored volume is of no use. */
static bool may_stop(const struct managed_volume *v)
{
    /* A reservation includes the maps, which the volume's own size leaves out. */
    bool needs_nothing =
        is_running(v) && reserved_bytes(v) <= space_map_bytes(v->job.peak_bytes, 0, 0);
    if (v->job.is_forced || needs_nothing)
        return false;

    const struct label *label = managed_label(v);
    bool flattens = v->job.kind == JOB_FLATTEN && label->rewrite == LABEL_REWRITE_FLATTEN;
    bool receives = label->mirror_role == MIRROR_RECEIVING && !label->rewrite;
    return managed_is_wanted(v) && (is_draft(v) || flattens || receives);
}

static void announce_stop(struct managed_volume *v, const char *job, const char *advice)
{
    struct manager *m = v->manager;
    struct why text;
    if (v->job.has_announced_stop)
        return;
    v->job.has_announced_stop = true;

    why_set(&text, "stopped the %s of volume %s, because %s; %s", job, managed_name(v),
            admission_explain_stop(v->job.stopping_disk).text, advice);
    events_add(m->reactor, m->term.catalog,
               &(struct event){.severity = "warning",
                               .code = "job_stopped",
                               .message = text.text,
                               .volume_id = v->id});
}

/* A round stops by itself, when the leader refuses its next step. */
static void stop_job(struct managed_volume *v)
{
    struct membership wanted = v->first.membership;
    if (group_is_busy(&v->first) || v->n_operations > 0 || !rule_has_majority(&v->first, 0))
        return;

    if (is_draft(v) && has_client(v)) {
        /* The command loses its connection, and learns the reason when it asks for the token. */
        announce_stop(v, "restore or import", "free space, and repeat the command");
        change_fence_draft(v);
    } else if (v->job.kind == JOB_FLATTEN) {
        announce_stop(v, "flattening", "free space, and repeat `qbd volume flatten`");
        wanted.label.rewrite = LABEL_REWRITE_NONE;
        change_in_background(&v->first, &wanted);
    }
}

/* A draft keeps its reservation on record, because a command that has only stalled may continue. */
static void review_reservation(struct managed_volume *v)
{
    load_reservation(v);
    if (v->job.kind == JOB_NONE || !managed_has_label(v))
        return;

    if (v->job.kind == JOB_DRAFT && has_client(v))
        v->job.seen_ns = manager_now(v->manager);
    if (v->job.kind == JOB_DRAFT ? !is_draft(v) : !is_running(v))
        set_reservation(v, JOB_NONE, false, 0);
}

void admission_tick(struct manager *m)
{
    struct space_summary *s = NULL;
    struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        review_reservation(v);
        v->job.stopping_disk = NULL;
        if (!may_stop(v))
            continue;

        s = s ? s : summarize_reservations(m);
        v->job.stopping_disk = find_stopping_disk(s, v);
        if (v->job.stopping_disk)
            stop_job(v);
    }
    admission_summary_free(s);
}
