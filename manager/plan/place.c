/* SPDX-License-Identifier: Apache-2.0 */
/* The rules for a member's place, and the placement of new groups. */
#include <errno.h>
#include <stdlib.h>

#include "base/proto/layout.h"
#include "base/util/crc32c.h"
#include "base/util/must.h"
#include "manager/plan/index.h"

#define RANDOM_PROBES 8u
#define RACKS_NEEDED 3u /* With fewer racks, one of them must have a majority. */

struct disk_set place_members(const struct plan_group *g, unsigned without)
{
    struct disk_set set = {0};
    for (unsigned i = 0; i < g->n_voters; i++)
        if (!(without >> i & 1))
            set.disk[set.n++] = g->voter[i].disk;
    for (unsigned i = 0; i < g->n_learners; i++)
        set.disk[set.n++] = g->learner[i].disk;
    return set;
}

struct disk_set place_copies(const struct plan_group *g, unsigned without)
{
    struct disk_set set = place_members(g, without | planner_witness_mask(g));
    /* The learners are the last disks of the set. Replace them by those that are no witnesses. */
    set.n -= g->n_learners;
    for (unsigned i = 0; i < g->n_learners; i++)
        if (!g->learner[i].is_witness)
            set.disk[set.n++] = g->learner[i].disk;
    return set;
}

struct search place_search(const struct plan_group *g, unsigned without, unsigned n_copies)
{
    return (struct search){.group = g,
                           .kept = place_copies(g, without),
                           .witness = place_members(g, without | ~planner_witness_mask(g)),
                           .n_copies = n_copies,
                           .purpose = SPACE_FOR_HEALING,
                           .resyncs = true};
}

struct search place_witness_search(const struct plan_group *g, struct disk_set copies)
{
    return (struct search){.group = g,
                           .kept = copies,
                           .n_copies = 2,
                           .for_witness = true,
                           .purpose = SPACE_FOR_HEALING,
                           .resyncs = true};
}

struct search place_successor(const struct plan_group *g, unsigned voter,
                              enum space_purpose purpose)
{
    struct search s = place_search(g, 1u << voter, planner_copies(g));
    s.for_witness = g->voter[voter].is_witness;
    s.predecessor = &g->voter[voter];
    s.purpose = purpose;

    /* The temporary fragments are kept for a voter that is away, so its successor needs none. */
    if (g->is_coded && g->voter[voter].state == PLAN_MEMBER_COMPLETE)
        s.extra_bytes = g->witness_bytes;
    return s;
}

enum domain { DOMAIN_HOST, DOMAIN_RACK };

static uint32_t domain_of(const struct planner *p, enum domain domain, uint32_t disk)
{
    if (disk == PLAN_NONE)
        return PLAN_NONE;
    return domain == DOMAIN_HOST ? p->in->disks[disk].host : p->in->disks[disk].rack;
}

uint32_t place_domain(const struct planner *p, uint32_t disk)
{
    const struct plan_disk *d = &p->in->disks[disk];
    return p->n_data_racks >= RACKS_NEEDED && d->rack != PLAN_NONE ? p->in->n_disks + d->rack
                                                                   : d->host;
}

/* Counts how many of the n other disks are in the same failure domain as `disk`. */
static unsigned neighbors(const struct planner *p, enum domain domain, uint32_t disk,
                          const uint32_t *others, unsigned n)
{
    uint32_t own = domain_of(p, domain, disk);
    unsigned count = 0;
    for (unsigned i = 0; i < n && own != PLAN_NONE; i++)
        count += domain_of(p, domain, others[i]) == own;
    return count;
}

static unsigned kept_neighbors(const struct planner *p, const struct search *s, enum domain domain,
                               uint32_t disk)
{
    return neighbors(p, domain, disk, s->kept.disk, s->kept.n) +
           neighbors(p, domain, disk, s->witness.disk, s->witness.n);
}

/* A rack that takes only witnesses counts only for a group that can have a voter there. */
static unsigned voters_per_rack(const struct planner *p, const struct plan_group *g,
                                unsigned n_copies)
{
    unsigned n_voters = plan_count_voters(n_copies);
    uint64_t n_racks =
        g->is_catalog ? p->n_racks : min_u64(p->n_racks, p->n_data_racks + n_voters - n_copies);
    return n_racks >= RACKS_NEEDED && n_voters >= 3
               ? (unsigned)membership_failures_tolerated(n_voters, n_voters)
               : 2 * MEMBERS_MAX;
}

unsigned place_host_conflicts(const struct planner *p, const struct disk_set *set)
{
    unsigned n = 0;
    for (unsigned i = 1; i < set->n; i++)
        n += neighbors(p, DOMAIN_HOST, set->disk[i], set->disk, i) > 0;
    return n;
}

unsigned place_rack_conflicts(const struct planner *p, const struct plan_group *g,
                              const struct disk_set *set, unsigned n_copies)
{
    unsigned n = 0;
    for (unsigned i = 1; i < set->n; i++)
        n += neighbors(p, DOMAIN_RACK, set->disk[i], set->disk, i) >=
             voters_per_rack(p, g, n_copies);
    return n;
}

uint32_t plan_class_id(const char *name)
{
    return name && *name ? crc32c(name, strlen(name)) | 1 : 0;
}

/* A silent disk of an unknown class must not lose its members before heal-after. */
bool place_suits_class(const struct planner *p, uint32_t class_id, uint32_t disk)
{
    uint32_t own = p->in->disks[disk].class_id;
    return !p->in->disks[disk].only_witnesses && (class_id == 0 || own == 0 || own == class_id);
}

bool place_suits_member(const struct planner *p, const struct plan_group *g, uint32_t disk,
                        bool is_witness)
{
    return is_witness || g->is_catalog || place_suits_class(p, g->class_id, disk);
}

bool place_is_stray(const struct planner *p, const struct plan_group *g,
                    const struct plan_member *m)
{
    return m->disk != PLAN_NONE && !place_suits_member(p, g, m->disk, m->is_witness);
}

bool place_only_changes_class(const struct planner *p, const struct plan_group *g,
                              const struct plan_member *m)
{
    if (!place_is_stray(p, g, m) || m->state != PLAN_MEMBER_COMPLETE)
        return false;

    const struct plan_disk *d = &p->in->disks[m->disk];
    return !d->only_witnesses && !d->draining && d->condition != PLAN_DISK_FAILING;
}

static bool suits_search(const struct planner *p, const struct search *s, uint32_t disk)
{
    if (s->for_witness || s->group->is_catalog)
        return true;
    if (s->crosses_classes)
        return place_suits_class(p, 0, disk);

    uint32_t class_id = s->group->class_id;
    if (class_id == 0 && p->has_classes && s->predecessor && s->predecessor->disk != PLAN_NONE)
        class_id = p->in->disks[s->predecessor->disk].class_id;
    return place_suits_class(p, class_id, disk);
}

/* T20: a disk may have one copy and one witness of a group. */
static bool has_blocking_member(const struct search *s, uint32_t disk)
{
    const struct plan_group *g = s->group;
    unsigned of_other_role = s->for_witness ? g->former_copies : g->former_witnesses;

    for (unsigned i = 0; i < g->n_voters; i++) {
        const struct plan_member *m = &g->voter[i];
        if (m->disk != disk || m->state == PLAN_MEMBER_FAILED || (s->vacated >> i & 1))
            continue;
        if (m->is_witness == s->for_witness)
            return true;
    }

    for (unsigned i = 0; i < g->n_learners; i++)
        if (g->learner[i].disk == disk)
            return true;

    /* A former member blocks its disk, unless it works and has the other role. */
    for (unsigned i = 0; i < g->n_leftovers; i++)
        if (g->leftover[i] == disk && !(of_other_role >> i & 1))
            return true;
    return false;
}

/* Returns the space that a shard with a complete copy uses beside the data of its members. That is
 * an upper bound for the size of the group's map. */
static uint64_t overhead_of_source(const struct planner *p, const struct plan_group *g)
{
    for (const struct plan_member *m = g->voter; m < g->voter + g->n_voters; m++)
        if (m->state == PLAN_MEMBER_COMPLETE && !m->is_witness && planner_is_up(p, m->disk))
            return minus_u64(planner_shard(p, g, m->disk)->used_bytes,
                             planner_load(p, g, m->disk)->stored_bytes);
    return 0;
}

/* Whatever moves a working copy to its class, it must leave room for the volumes that are there.
 * A copy that returns after healing had its space there before, and may therefore take more. */
static enum space_purpose purpose_of(const struct planner *p, const struct search *s)
{
    if (!s->predecessor || !place_only_changes_class(p, s->group, s->predecessor))
        return s->purpose;

    enum space_purpose limit = s->group->heals_on_any_class ? SPACE_FOR_VOLUME : SPACE_FOR_BALANCE;
    return s->purpose > limit ? s->purpose : limit;
}

static struct space_demand demand_of(const struct planner *p, const struct search *s)
{
    uint64_t bytes = planner_bytes(s->group, s->for_witness) + s->extra_bytes;
    return (struct space_demand){
        .purpose = purpose_of(p, s),
        .bytes = bytes,
        .map_bytes = space_map_bytes(bytes, s->group->size_bytes, overhead_of_source(p, s->group)),
        .adds_member = true,
        .counts_freed = s->counts_freed};
}

bool place_has_room(const struct planner *p, const struct search *s, struct plan_shard shard)
{
    if (s->tolerated >= TOLERATE_FULL)
        return true;
    if (s->tolerated == TOLERATE_NEARLY_FULL)
        return space_admits(&shard, SPACE_FOR_WRITES);
    if (s->group->ignores_data)
        return space_admits_members(shard.groups + 1, shard.groups_max, s->purpose);
    return space_ask(&shard, demand_of(p, s)) >=
           (s->accepts_purge ? SPACE_AFTER_PURGE : SPACE_GRANTED);
}

struct plan_purge place_purge(const struct planner *p, const struct search *s, uint32_t disk)
{
    return (struct plan_purge){.is_needed = true,
                               .disk = disk,
                               .shard = shard_of_group(s->group->id, p->in->disks[disk].n_shards),
                               .demand = demand_of(p, s)};
}

/* Returns FIT_NO_ROOM if the shard is too full as it is, and FIT_BUSY if only the moves into its
 * disk are in the way. */
static enum fit fit_of_space(const struct planner *p, const struct search *s, uint32_t disk)
{
    struct plan_shard shard = *planner_shard(p, s->group, disk);
    const struct shard_load *own = planner_load(p, s->group, disk), *all = p->load[disk].shard;
    uint64_t released = s->accepts_release ? own->releasable_bytes : 0;
    shard.used_bytes = minus_u64(shard.used_bytes, released);

    /* Only a required member counts on space that will be freed. A new group does not, because the
     * voter for which the temporary data is kept may stay away. */
    if (s->is_required)
        shard.transient_bytes = minus_u64(own->temporary_bytes, released) + own->leaving_bytes;

    /* The voters that leave first give their space to the new member. */
    for (unsigned i = 0; s->vacated >> i; i++)
        if ((s->vacated >> i & 1) && s->group->voter[i].disk == disk)
            shard.used_bytes -=
                min_u64(shard.used_bytes, planner_bytes(s->group, s->group->voter[i].is_witness));

    if (!place_has_room(p, s, shard))
        return FIT_NO_ROOM;

    /* Check again with the data that other moves will bring. */
    for (const struct shard_load *l = all; l < all + p->in->disks[disk].n_shards; l++)
        *(l == own ? &shard.used_bytes : &shard.others_used_bytes) += l->arriving_bytes;
    shard.groups += own->arriving_groups;
    shard.open_groups += shard.open_groups > 0 ? own->arriving_groups : 0;
    bool at_limit = s->resyncs && p->load[disk].moves_into >= PLAN_MOVES_INTO_DISK;
    return at_limit || !place_has_room(p, s, shard) ? FIT_BUSY : FIT_OK;
}

static enum fit fit_of_state(const struct planner *p, const struct search *s, uint32_t disk)
{
    bool is_suspect = p->in->disks[disk].condition != PLAN_DISK_SOUND;

    /* The target of a failed move counts as suspect. */
    for (unsigned i = 0; i < s->n_avoided; i++)
        is_suspect |= s->group->memory.avoided[i] == disk;

    if (!planner_is_up(p, disk)) {
        enum tolerance needed = p->load[disk].has_voters ? TOLERATE_DOWN : TOLERATE_EMPTIED;
        return s->tolerated >= needed ? FIT_OK : FIT_DOWN;
    }

    if (is_suspect && s->tolerated < TOLERATE_SUSPECT)
        return FIT_SUSPECT;
    if (p->in->disks[disk].maintenance && s->tolerated < TOLERATE_MAINTENANCE)
        return FIT_MAINTENANCE;
    return fit_of_space(p, s, disk);
}

/* Returns the first rule that keeps the member off the disk, or FIT_OK. It ignores drains. */
static enum fit fit_without_drain(const struct planner *p, const struct search *s, uint32_t disk)
{
    const struct plan_disk *d = &p->in->disks[disk];
    if (d->state == PLAN_DISK_LOST && (d->is_removed || s->tolerated < TOLERATE_LOST))
        return FIT_LEAVING;

    bool suits = suits_search(p, s, disk);
    if (!suits && d->only_witnesses)
        return FIT_LEAVING;

    if (has_blocking_member(s, disk))
        return suits ? FIT_HAS_MEMBER : FIT_OTHER_CLASS;
    if (kept_neighbors(p, s, DOMAIN_HOST, disk) > 0)
        return FIT_SAME_HOST;
    if (!suits)
        return FIT_OTHER_CLASS;

    if (kept_neighbors(p, s, DOMAIN_RACK, disk) >= voters_per_rack(p, s->group, s->n_copies))
        return FIT_SAME_RACK;
    return fit_of_state(p, s, disk);
}

/* An operator's move lasts until all parts have left the disk. It would undo an optional move to
 * that disk, again and again. */
static bool opposes_operator(const struct search *s, uint32_t disk)
{
    const struct plan_group *g = s->group;
    return g->volume_has_move && !g->has_move && disk == g->move_from && !s->is_required;
}

enum fit place_fit(const struct planner *p, const struct search *s, uint32_t disk)
{
    enum fit fit = fit_without_drain(p, s, disk);
    if (!p->in->disks[disk].draining && !opposes_operator(s, disk))
        return fit;

    /* The drain is named as the obstacle only if the disk would otherwise fit. */
    return fit >= FIT_BUSY ? FIT_DRAINING : FIT_LEAVING;
}

/* Finds a random legal disk. If a few probes fail, it looks at every disk.
 * If there is none, *ret is the disk that comes closest. */
static enum fit find_candidate(struct planner *p, const struct search *s, uint32_t *ret)
{
    enum fit best = FIT_LEAVING;
    uint32_t n = p->in->n_disks, disk = 0;
    for (uint32_t i = 0; n > 0 && i < RANDOM_PROBES + n && best != FIT_OK; i++) {
        disk = i < RANDOM_PROBES ? planner_random(p, n) : (disk + 1) % n;
        enum fit fit = place_fit(p, s, disk);
        /* The lowest index wins a tie, so that the status keeps naming the same disk. */
        if (fit > best || (fit == best && disk < *ret)) {
            best = fit;
            *ret = disk;
        }
    }
    return best;
}

/* Returns false if the disks that the search finds will not be used, or are a last resort. */
static bool wants_best(const struct planner *p, const struct search *s)
{
    return !p->only_checks && !s->tolerated &&
           (!s->resyncs || planner_source(p, s->group) != PLAN_NONE);
}

enum fit place_choose(struct planner *p, struct search *s, struct plan_step *step)
{
    if (s->for_witness)
        return witness_choose(p, s, step);

    /* First find any legal disks. */
    const struct search start = *s;
    enum fit fit = FIT_OK;
    while (fit == FIT_OK && s->kept.n < s->n_copies) {
        uint32_t disk = PLAN_NONE;
        fit = find_candidate(p, s, &disk);
        if (fit == FIT_OK)
            s->kept.disk[s->kept.n++] = disk;
        else if (s->n_avoided == 0 && fit > p->obstacle.fit)
            p->obstacle = (struct plan_obstacle){fit, .disk = disk};
    }

    /* Then replace them with the best disks, which may be busy with other moves. */
    bool has_found_disks = s->kept.n > start.kept.n;
    if (has_found_disks && wants_best(p, s) && !choose_best(p, &start, &s->kept) && fit == FIT_OK)
        fit = FIT_BUSY;

    for (unsigned i = start.kept.n; i < s->kept.n; i++)
        step->add[step->n_add++] = s->kept.disk[i];
    return fit;
}

/* A clone is the way back to a snapshot if the disks have no room for a rollback. */
enum space_purpose plan_purpose_of_new(bool is_clone)
{
    return is_clone ? SPACE_FOR_HEALING : SPACE_FOR_VOLUME;
}

/* The group starts degraded, and heals when these disks are back or are replaced. A disk that is
 * too full or lost must not block more than a disk that is switched off. */
static enum fit choose_impaired(struct planner *p, struct search *s, struct plan_step *step)
{
    enum fit fit = FIT_LEAVING;
    while (fit != FIT_OK && s->tolerated < TOLERATE_LOST) {
        s->tolerated++;
        fit = place_choose(p, s, step);
    }
    return fit;
}

/* The parity serves few reads, so each disk should have its share of that position. */
static void choose_parity(const struct planner *p, uint32_t disks[ERASURE_MEMBERS])
{
    uint32_t *parity = &disks[POSITION_PARITY - POSITION_FIRST_BLOCK];
    for (uint32_t *d = disks; d < parity; d++) {
        uint32_t disk = *d;
        if (p->load[disk].parity_excess < p->load[*parity].parity_excess) {
            *d = *parity;
            *parity = disk;
        }
    }
}

/* Like plan_place(), with the caller's planner. */
static int place_group(struct planner *p, const struct plan_group *g,
                       uint32_t ret_disk[MEMBERS_MAX])
{
    struct plan_step step = {0};
    /* A new group has no data. The trash gives up its space when writes need it. */
    struct search s = {.group = g,
                       .n_copies = g->n_wanted,
                       .purpose = plan_purpose_of_new(g->is_new_clone),
                       .counts_freed = true,
                       .accepts_purge = true};

    struct search witness = s;
    assert(g->n_wanted <= MEMBERS_MAX);
    witness.for_witness = g->n_wanted == 2;

    /* Only a minority of the voters may be on impaired disks. */
    enum fit fit = place_choose(p, &s, &step);
    bool is_degraded = fit != FIT_OK;
    if (is_degraded &&
        membership_is_majority(plan_count_voters(g->n_wanted), step.n_add + witness.for_witness))
        fit = choose_impaired(p, &s, &step);

    if (fit == FIT_OK && witness.for_witness) {
        witness.kept = s.kept;
        fit = place_choose(p, &witness, &step);

        /* An impaired copy and an impaired witness would be a majority. */
        if (fit != FIT_OK && !is_degraded)
            fit = choose_impaired(p, &witness, &step);
    }

    if (fit != FIT_OK)
        return fit >= FIT_NO_ROOM ? -ENOSPC : -ENODEV;

    if (g->is_coded)
        choose_parity(p, step.add);
    memcpy(ret_disk, step.add, step.n_add * sizeof step.add[0]);
    return 0;
}

int plan_place(const struct plan_input *in, const struct plan_group *g,
               uint32_t ret_disk[MEMBERS_MAX])
{
    struct planner p;
    planner_init(&p, in);
    int err = place_group(&p, g, ret_disk);
    planner_free(&p);
    return err;
}

unsigned plan_default_copies(const struct plan_input *in, uint32_t class_id)
{
    const struct planner p = {.in = in};
    struct disk_set set = {0};
    for (uint32_t d = 0; d < in->n_disks && set.n < 3; d++) {
        bool stays = !in->disks[d].is_removed && !in->disks[d].draining;
        if (stays && place_suits_class(&p, class_id, d) &&
            neighbors(&p, DOMAIN_HOST, d, set.disk, set.n) == 0)
            set.disk[set.n++] = d;
    }

    return set.n == 2 ? 2 : 3;
}

/* Adds a placed group to the loads and the index, so that the span's next groups take it into
 * account. */
static void count_new_group(struct planner *p, struct placement *placement, const uint32_t *disks)
{
    const struct plan_group *g = placement->group;
    struct disk_set set = {.n = g->n_wanted};
    for (unsigned i = 0; i < plan_count_voters(set.n); i++) {
        bool is_witness = i == set.n;
        set.disk[i] = disks[i];
        if (g->is_coded)
            planner_count_position(p, disks[i], POSITION_FIRST_BLOCK + i);

        if (!planner_is_up(p, disks[i]))
            continue;
        planner_count_member(p, g, disks[i], is_witness);
        planner_load(p, g, disks[i])->arriving_groups++;
        p->totals.expected_bytes += is_witness ? 0 : (double)planner_weight(g);
    }

    index_set_disks(p, placement, set);
}

/* Returns true if the closest disk refuses the group because its shard has too many groups. */
static bool lacks_groups(const struct planner *p, const struct plan_group *g)
{
    const struct plan_shard *s = planner_shard(p, g, p->obstacle.disk);
    uint32_t n = s->groups + planner_load(p, g, p->obstacle.disk)->arriving_groups + 1;
    return !space_admits_members(n, s->groups_max, plan_purpose_of_new(g->is_new_clone));
}

int plan_place_span(const struct plan_input *in, const struct membership *lead,
                    uint32_t (*ret_disk)[MEMBERS_MAX])
{
    struct layout l = layout_of(0, &lead->label);
    const struct layout_span *span = &l.span[l.n_spans - 1];
    struct {
        struct plan_group group;
        struct placement *placement;
    } *added = must_calloc(span->n_groups, sizeof *added);
    struct planner p;
    int err = 0;

    planner_init(&p, in);
    p.n_new_groups = span->n_groups;
    index_build(&p);

    /* All new groups enter the index first, because each choice considers the whole volume. */
    for (uint32_t i = 0; i < span->n_groups; i++) {
        plan_describe(&added[i].group, span->first_group + i, lead);
        added[i].group.volume = l.span[0].first_group;
        added[i].group.n_wanted = lead->label.n_replicas;
        added[i].group.is_new_clone = l.n_spans == 1 && (lead->label.flags & LABEL_CLONE);
        added[i].placement = index_add(&p, &added[i].group);
    }

    for (uint32_t i = 0; i < span->n_groups && err == 0; i++) {
        p.obstacle = NO_OBSTACLE;
        err = place_group(&p, &added[i].group, ret_disk[i]);

        /* Growing stores no data, and the volume's other parts are on such disks too. */
        if (err < 0 && (l.n_spans > 1 || in->ignores_fill)) {
            added[i].group.ignores_data = true;
            p.obstacle = NO_OBSTACLE;
            err = place_group(&p, &added[i].group, ret_disk[i]);
        }

        if (err == 0)
            count_new_group(&p, added[i].placement, ret_disk[i]);
        else if (err == -ENOSPC && lacks_groups(&p, &added[i].group))
            err = -EMFILE;
    }

    planner_free(&p);
    free(added);
    return err;
}
