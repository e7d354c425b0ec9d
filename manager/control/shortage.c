/* SPDX-License-Identifier: Apache-2.0 */
/* Applies the rules of manager/plan/space.h to the trash and to snapshots. It decides
 * which volume must leave the trash before its time (docs/internals/cluster.md#the-trash), and
 * changes nothing.
 *
 * Invariant: a volume is chosen only if it and older entries together end a shortage, and those
 * older entries alone do not (M20). Space whose amount is unknown counts as none. */
#include <stdlib.h>

#include "base/proto/mirror.h"
#include "base/proto/permit.h"
#include "base/util/must.h"
#include "manager/control/rules.h"

#define REGION_BYTES ((uint64_t)REGION_BLOCKS * BLOCK_SIZE)
/* A full shard needs this much to give credit for the largest write. */
#define WRITE_ROOM_BYTES (2ull * CHARGE_MAX_BLOCKS * BLOCK_SIZE)
#define WRITE_ROOM_ROWS (CHARGE_MAX_BLOCKS / (1 + CHARGE_MAP_PAGES))

/* The deleted volumes that a purge can free, beginning with the oldest. A volume in use stands for
 * its snapshots that can undo a shrink. */
struct entries {
    struct managed_volume **at;
    uint32_t n;
};

/* What one shard would get back. */
struct gain {
    uint64_t bytes, bytes_of_other_shards;
    uint64_t least_rows, most_rows;
    uint32_t parts;
};

struct need {
    const struct inventory_node *disk;
    const struct inventory_shard *shard;
    bool is_for_writes;           /* Room for a write suffices. Otherwise the fill must fall. */
    uint64_t lacking_bytes;       /* Members that are behind take this much of the freed space. */
    uint64_t most_rows;           /* The rows that all members of the shard could have. */
    const struct manager *healer; /* If it is set, room for its term.purge suffices. */
};

/* ---- the entries ---- */

/* Returns the entry to purge first in order to free the volume, or NULL. Clones go first. */
static struct managed_volume *first_to_purge(struct managed_volume *v)
{
    for (unsigned i = 0; i < table_n_pins(v->snapshots); i++) {
        struct managed_volume *clone = managed_peek(v->manager, table_pins(v->snapshots)[i].clone);
        if (clone && (clone = first_to_purge(clone)))
            return clone;
    }
    return trash_may_purge(v) && !trash_has_pins(v) ? v : NULL;
}

static uint64_t age_ns(const struct managed_volume *entry)
{
    const struct snapshot_row *undo = undo_find_oldest(entry);
    return undo ? undo_age_ns(entry, undo) : trash_age_ns(entry);
}

static uint64_t date_s(const struct managed_volume *entry)
{
    const struct snapshot_row *undo = undo_find_oldest(entry);
    return undo ? undo->created_at : managed_label(entry)->trash.deleted_s;
}

/* Sorts the oldest entry first. A new leader finds equal ages for the entries that were never
 * saved, so the date of the deletion breaks a tie. */
static int by_age(const void *pa, const void *pb)
{
    const struct managed_volume *a = *(void *const *)pa, *b = *(void *const *)pb;
    uint64_t x = age_ns(a), y = age_ns(b);
    uint64_t a_s = date_s(a), b_s = date_s(b);
    if (x / NS_PER_S == y / NS_PER_S && a_s != b_s)
        return a_s < b_s ? -1 : 1;

    return x != y ? (x > y ? -1 : 1) : (a->id > b->id) - (a->id < b->id);
}

static bool is_entry(struct managed_volume *v)
{
    return managed_is_hidden(v) ? trash_can_free(v) && first_to_purge(v)
                                : undo_find_oldest(v) != NULL;
}

static struct entries list_entries(struct manager *m)
{
    struct entries e = {must_calloc(m->inventory->n_groups + 1, sizeof(void *)), 0};
    struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));)
        if (group_members(&v->first) && is_entry(v))
            e.at[e.n++] = v;
    qsort(e.at, e.n, sizeof(void *), by_age);
    return e;
}

/* ---- whether a purge suffices ---- */

static uint64_t stored_bytes(const struct inventory_member *m)
{
    return m->row.used_bytes + m->row.snapshot_bytes;
}

static uint64_t least_rows(const struct inventory_member *m)
{
    return (m->row.used_bytes + REGION_BYTES - 1) / REGION_BYTES;
}

static uint64_t most_rows(const struct inventory_member *m)
{
    return (m->row.membership.size_blocks + REGION_BLOCKS - 1) / REGION_BLOCKS;
}

static bool is_current(const struct inventory_member *m)
{
    return (m->row.flags & (MEMBER_COMPLETE | MEMBER_BEHIND)) == MEMBER_COMPLETE;
}

/* Returns how much a member that is new or behind has yet to receive. */
static uint64_t lacking_bytes(const struct inventory_member *m)
{
    uint64_t most = 0;
    if (is_current(m) || !membership_stores_data(&m->group->membership, &m->row.identity))
        return 0;

    for (const struct inventory_member *peer = m->group->members; peer; peer = peer->next)
        most = max_u64(most, stored_bytes(peer));
    return most - stored_bytes(m);
}

uint64_t shortage_lacking_bytes(const struct inventory_shard *shard)
{
    uint64_t sum = 0;
    list_for_each(l, &shard->members)
        sum += lacking_bytes(container_of(l, struct inventory_member, shard_link));
    return sum;
}

static uint64_t missing_write_room(const struct inventory_shard *shard)
{
    return shard->summary.flags & SHARD_FULL ? WRITE_ROOM_BYTES : 0;
}

static void add_gain(const struct need *need, const struct managed_volume *v, struct gain *sum)
{
    for_each_group(g, v) {
        for (const struct inventory_member *m = group_members(g); m; m = m->next) {
            if (m->shard != need->shard) {
                sum->bytes_of_other_shards += m->disk == need->disk ? inventory_member_bytes(m) : 0;
                continue;
            }
            sum->bytes += inventory_member_bytes(m) + (need->is_for_writes ? 0 : lacking_bytes(m));
            sum->least_rows += least_rows(m);
            sum->most_rows += most_rows(m);
            sum->parts++;
        }
    }
}

static void add_gain_of_snapshots(const struct need *need, const struct managed_volume *v,
                                  enum trash_snapshots which, struct gain *sum)
{
    double share = trash_share_of_snapshots(v, which);
    for_each_group(g, v) {
        for (const struct inventory_member *m = group_members(g); m; m = m->next) {
            uint64_t bytes = (uint64_t)(share * (double)m->row.snapshot_bytes);
            if (m->shard == need->shard)
                sum->bytes += bytes;
            else if (m->disk == need->disk)
                sum->bytes_of_other_shards += bytes;
        }
    }
}

/* Adds the snapshots that end with entry i. Those of one origin count for the newest of its clones,
 * because they may share their data, and several clones may share one snapshot. */
static void add_gain_of_base(const struct need *need, const struct entries *e, uint32_t i,
                             struct gain *sum)
{
    const struct managed_volume *origin = trash_origin_of_kept_base(e->at[i]);
    if (!origin)
        return;

    for (uint32_t newer = i + 1; newer < e->n; newer++)
        if (managed_is_hidden(e->at[newer]) &&
            managed_label(e->at[newer])->base.group == origin->id &&
            trash_origin_of_kept_base(e->at[newer]))
            return;

    add_gain_of_snapshots(need, origin, TRASH_BASES, sum);
}

/* A full shard also reports a problem if its limit is the file system, which all shards share. */
static bool shards_share_space(const struct inventory_shard *full)
{
    return (full->summary.flags & SHARD_HAS_PROBLEM) &&
           !(full->symptoms & ~(uint32_t)(SYMPTOM_UNENCRYPTED | SYMPTOM_VOLATILE));
}

/* Returns true if this gain would end the shortage. */
static bool suffices(const struct need *need, const struct gain *gain)
{
    struct plan_shard s =
        need->healer ? moves_shard_space(need->healer, need->disk, need->healer->term.purge.shard)
                     : health_shard_space(need->disk, need->shard);

    /* Members do not report their rows of the region table. The entries have at least the rows that
     * the other members cannot have. */
    uint64_t rows =
        max_u64(gain->least_rows, minus_u64(s.regions, need->most_rows - gain->most_rows));

    if (need->is_for_writes && health_shard_lacks_rows(&need->shard->summary))
        return rows >= WRITE_ROOM_ROWS;
    if (need->is_for_writes)
        return gain->bytes + (shards_share_space(need->shard) ? gain->bytes_of_other_shards : 0) >=
               need->lacking_bytes + WRITE_ROOM_BYTES;

    /* Judge the shard as it would be after the purge. */
    s.used_bytes = minus_u64(s.used_bytes + need->lacking_bytes, gain->bytes);
    s.others_used_bytes = minus_u64(s.others_used_bytes, gain->bytes_of_other_shards);
    s.regions = (uint32_t)minus_u64(s.regions, rows);
    if (need->healer) {
        /* The remaining entries count as free for the limit, but the new member must fit now. */
        struct space_demand demand = need->healer->term.purge.demand;
        demand.purpose = SPACE_FOR_WRITES;
        return space_ask(&s, demand) == SPACE_GRANTED;
    }

    /* Otherwise, the shard must be able to take one new volume. */
    s.groups = (uint32_t)minus_u64(s.groups + 1, gain->parts);
    return space_admits(&s, SPACE_FOR_VOLUME);
}

/* Returns the newest of the oldest entries that together suffice, or NULL. After its purge, the
 * next search passes over the older entries that are not needed. */
static struct managed_volume *choose(const struct entries *e, struct need need)
{
    struct gain sum = {0};
    list_for_each(l, &need.shard->members) {
        const struct inventory_member *m = container_of(l, struct inventory_member, shard_link);
        need.most_rows += most_rows(m);
        need.lacking_bytes += need.is_for_writes ? 0 : lacking_bytes(m);
    }

    for (uint32_t i = 0; i < e->n && !suffices(&need, &sum); i++) {
        bool is_deleted = managed_is_hidden(e->at[i]);
        if (is_deleted) {
            add_gain(&need, e->at[i], &sum);
            add_gain_of_base(&need, e, i, &sum);
        } else {
            add_gain_of_snapshots(&need, e->at[i], TRASH_SHRINKS, &sum);
        }

        if (suffices(&need, &sum))
            return is_deleted ? first_to_purge(e->at[i]) : e->at[i];
    }
    return NULL;
}

/* ---- the kinds of shortage ---- */

/* T9, E7: beside a witness or in a coded group, each copy that is up to date needs room. */
static bool needs_each_copy(const struct membership *m)
{
    return membership_count_witnesses(m) > 0 || label_is_coded(&m->label);
}

/* The writer of such a volume is a restore, an import or a round, for which no entry is purged. */
static bool is_written_by_job(const struct manager *m, const struct inventory_group *g)
{
    const struct managed_group *known = group_peek(m, g->id);
    const struct label *label = known ? managed_label(known->volume) : &g->membership.label;
    return label_is(label, IS_RESTORING) ||
           (label->mirror_role != MIRROR_PRIMARY && !label->rewrite);
}

/* Finds a purge that lets a group in use write again. */
static struct shortage find_for_writes(const struct entries *e, const struct inventory_group *g)
{
    const struct membership *voters = &g->membership;
    struct shortage found = {0}, of_copy = {0};
    unsigned n_with_room = 0, n_relieved = 0;
    bool is_in_use;
    inventory_holder(g, &is_in_use);
    if (!is_in_use || (voters->label.flags & (LABEL_CATALOG | LABEL_HIDDEN)))
        return found;

    for (unsigned i = 0; i < voters->n_voters; i++) {
        const struct inventory_member *m = inventory_find_member(g, &voters->voter[i]);
        if (!inventory_member_works(m))
            continue;
        if (!(m->shard->summary.flags & SHARD_FULL)) {
            n_with_room++;
            continue;
        }

        struct managed_volume *v =
            choose(e, (struct need){m->disk, m->shard, true, .lacking_bytes = lacking_bytes(m)});
        n_relieved += v != NULL;
        if (v && (!found.entry || by_age(&v, &found.entry) < 0))
            found = (struct shortage){v, m->disk, .stops_writes = true};

        /* The group also waits for each copy that it cannot write without. */
        if (!needs_each_copy(voters) || member_is_witness(&m->row.identity) || !is_current(m))
            continue;
        of_copy = (struct shortage){v, m->disk, .stops_writes = v != NULL};
        if (!v)
            return of_copy;
    }

    if (!membership_has_quorum(voters, n_with_room + n_relieved))
        return (struct shortage){0};

    /* A copy that the group needs comes first. The other voters need a purge only if those with
     * room are no majority. */
    return of_copy.entry || membership_has_quorum(voters, n_with_room) ? of_copy : found;
}

/* Returns true if the shard refuses writes, or has no place for a new volume. A high fill alone is
 * no reason, because another program may take the space only for a while. */
static bool is_short(const struct inventory_shard *shard)
{
    const struct shard_summary *s = &shard->summary;
    return shard->up && ((s->flags & SHARD_FULL) ||
                         !space_admits_members(s->groups + 1, s->groups_max, SPACE_FOR_VOLUME));
}

/* A trim under a snapshot needs space and frees none, so a full shard stops the trim of a shrink.
 * The reports count the untrimmed range as data of the volume, and choose() does not see it. */
static struct managed_volume *find_stopped_trim(const struct entries *e,
                                                const struct inventory_shard *full)
{
    for (uint32_t i = 0; i < e->n; i++) {
        struct managed_volume *v = e->at[i];
        if (managed_is_hidden(v) || label_untrimmed_end(managed_label(v)) == 0)
            continue;

        /* A trim that waits for a part, or that does without this disk, gains nothing. */
        if (rule_find_stalled_further(v) || !shortage_refuses_snapshot(v))
            continue;

        for_each_group(g, v)
            for (const struct inventory_member *m = group_members(g); m; m = m->next)
                if (m->shard == full)
                    return v;
    }
    return NULL;
}

static struct shortage find_on_shard(const struct manager *m, const struct entries *e,
                                     const struct inventory_node *disk,
                                     const struct inventory_shard *shard)
{
    list_for_each(l, &shard->members) {
        if (!(shard->summary.flags & SHARD_FULL))
            break;
        const struct inventory_group *g =
            container_of(l, struct inventory_member, shard_link)->group;
        if (is_written_by_job(m, g))
            continue;
        struct shortage found = find_for_writes(e, g);
        if (found.entry)
            return found;
    }

    struct managed_volume *stopped =
        shard->summary.flags & SHARD_FULL ? find_stopped_trim(e, shard) : NULL;
    if (stopped)
        return (struct shortage){stopped, disk, .stops_writes = true};

    /* No purge would let a group write again. One may still make room for new volumes. */
    return (struct shortage){choose(e, (struct need){.disk = disk, .shard = shard}), .disk = disk};
}

static struct shortage find_for_healing(struct manager *m, const struct entries *e)
{
    const struct plan_purge *purge = &m->term.purge;
    const struct inventory_node *disk = m->inventory->disks.at[purge->disk];
    if (purge->shard >= disk->n_shards || !disk->shard[purge->shard].up)
        return (struct shortage){0};

    const struct inventory_shard *shard = &disk->shard[purge->shard];
    struct need need = {disk, shard, .lacking_bytes = missing_write_room(shard), .healer = m};
    return (struct shortage){choose(e, need), disk, .stops_healing = true};
}

struct shortage shortage_find(struct manager *m)
{
    struct entries e = {0};
    struct shortage best = {0};

    /* A shortage that stops writes comes first, and then one that stops healing. */
    for (uint32_t i = 0; i < m->inventory->disks.n; i++) {
        const struct inventory_node *disk = m->inventory->disks.at[i];
        for (uint32_t k = 0; k < disk->n_shards && !best.stops_writes; k++) {
            if (!is_short(&disk->shard[k]))
                continue;
            if (!e.at)
                e = list_entries(m);
            struct shortage found = find_on_shard(m, &e, disk, &disk->shard[k]);
            if (!best.entry || found.stops_writes)
                best = found;
        }
    }

    if (m->term.purge.is_needed && !best.stops_writes) {
        if (!e.at)
            e = list_entries(m);
        struct shortage found = find_for_healing(m, &e);
        best = found.entry ? found : best;
    }

    free(e.at);
    return best;
}

const struct inventory_node *shortage_find_disk(const struct managed_volume *v)
{
    for_each_group(g, v)
        for (const struct inventory_member *m = group_members(g); m; m = m->next)
            if (is_short(m->shard) ||
                !space_admits_fill(health_shard_fill_percent(m->disk, m->shard), SPACE_FOR_VOLUME))
                return m->disk;
    return NULL;
}

/* ---- the space that the trash can give up ---- */

static void count_member(const struct inventory_member *m, struct plan_disk *d)
{
    for (uint32_t i = 0; i < d->n_shards; i++) {
        bool is_own = m->shard == &m->disk->shard[i];
        *(is_own ? &d->shard[i].trash_bytes : &d->shard[i].others_trash_bytes) +=
            inventory_member_bytes(m) + (is_own ? lacking_bytes(m) : 0);
        d->shard[i].trash_regions += is_own ? (uint32_t)least_rows(m) : 0;
    }
}

static void count_snapshots(const struct inventory_member *m, double share, struct plan_disk *d)
{
    for (uint32_t i = 0; i < d->n_shards; i++) {
        bool is_own = m->shard == &m->disk->shard[i];
        *(is_own ? &d->shard[i].trash_bytes : &d->shard[i].others_trash_bytes) +=
            (uint64_t)(share * (double)m->row.snapshot_bytes);
    }
}

/* As in choose(), members that are behind take the freed space before any new demand gets it. */
static void subtract_lacking(const struct inventory_shard *shard, struct plan_shard *s)
{
    uint64_t lacking = missing_write_room(shard) + shortage_lacking_bytes(shard);
    s->trash_bytes = minus_u64(s->trash_bytes, lacking);
}

void shortage_count_trash(const struct manager *m, struct plan_disk *disks)
{
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        bool is_whole = trash_can_free(v);
        double share = trash_share_of_snapshots(v, TRASH_ALL);
        if (!is_whole && share == 0)
            continue;

        for_each_group(g, v) {
            for (const struct inventory_member *each = group_members(g); each; each = each->next) {
                if (is_whole)
                    count_member(each, &disks[each->disk->index]);
                else
                    count_snapshots(each, share, &disks[each->disk->index]);
            }
        }
    }

    for (uint32_t i = 0; i < m->inventory->disks.n; i++)
        for (uint32_t k = 0; k < disks[i].n_shards; k++)
            if (disks[i].shard[k].trash_bytes > 0)
                subtract_lacking(&m->inventory->disks.at[i]->shard[k], &disks[i].shard[k]);
}

/* ---- snapshots ---- */

static bool takes_snapshot(const struct inventory_member *m, const struct plan_disk *with_trash)
{
    struct plan_shard s = with_trash ? with_trash[m->disk->index].shard[m->shard - m->disk->shard]
                                     : health_shard_space(m->disk, m->shard);
    struct space_demand demand = {.purpose = SPACE_FOR_SNAPSHOT, .counts_freed = true};
    return member_is_witness(&m->row.identity) || space_ask(&s, demand) != SPACE_REFUSED;
}

/* Returns a disk that is too full for a snapshot and that the group's writes need, or NULL. After a
 * snapshot, overwrites need space. They continue without a minority of the voters, unless each copy
 * that is up to date needs room (T9, E7). */
static const struct inventory_node *find_needed_disk(const struct managed_group *g,
                                                     const struct plan_disk *with_trash)
{
    const struct membership *voters = &g->membership;
    const struct inventory_node *full = NULL;
    unsigned n_with_room = 0;
    for (const struct inventory_member *m = group_members(g); m; m = m->next) {
        if (!inventory_member_works(m) || !membership_has_voter(voters, &m->row.identity))
            continue;
        if (takes_snapshot(m, with_trash))
            n_with_room++;
        else if (needs_each_copy(voters) && is_current(m))
            return m->disk;
        else
            full = m->disk;
    }
    return membership_has_quorum(voters, n_with_room) ? NULL : full;
}

static const struct inventory_node *find_refusing_disk(const struct managed_volume *v,
                                                       const struct plan_disk *with_trash)
{
    const struct inventory_node *full = NULL;
    for_each_group(g, v)
        if (!full && group_is_wanted(g))
            full = find_needed_disk(g, with_trash);
    return full;
}

/* Counting the trash visits all volumes, so it is only done if it can change the answer. */
const struct inventory_node *shortage_refuses_snapshot(const struct managed_volume *v)
{
    const struct inventory_nodes *all = &v->manager->inventory->disks;
    if (!find_refusing_disk(v, NULL))
        return NULL;

    struct plan_disk *disks = must_calloc(all->n, sizeof *disks);
    for (uint32_t i = 0; i < all->n; i++)
        for (uint32_t *k = &disks[i].n_shards; *k < all->at[i]->n_shards; ++*k)
            disks[i].shard[*k] = health_shard_space(all->at[i], &all->at[i]->shard[*k]);

    shortage_count_trash(v->manager, disks);
    const struct inventory_node *full = find_refusing_disk(v, disks);
    free(disks);
    return full;
}
