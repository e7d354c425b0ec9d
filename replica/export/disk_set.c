/* SPDX-License-Identifier: Apache-2.0 */
/* See disk_set.h. */
#include "replica/export/disk_set.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdlib.h>

#include "base/proto/layout.h"
#include "base/util/must.h"
#include "base/util/units.h"

/* An export reads each page of the map once. */
#define MAP_CACHE_BYTES (4u << 20)

struct opened_shard {
    struct disk_set *set;
    const struct superblock *superblock;
    struct store *store;
    char name[NAME_MAX_BYTES + 24];
};

void disk_set_warn(struct disk_set *set, const char *format, ...)
{
    struct why line;
    va_list ap;
    va_start(ap, format);
    vsnprintf(line.text, sizeof line.text, format, ap);
    va_end(ap);
    set->on_warning(set, line.text);
}

/* ---- choosing a log ---- */

/* Sorts by group, and puts the best log first (P2, P15). */
static int compare_members(const void *x, const void *y)
{
    const struct salvage_member *a = x, *b = y;
    if (a->group != b->group)
        return a->group < b->group ? -1 : 1;
    if (a->recoveries != b->recoveries)
        return a->recoveries > b->recoveries ? -1 : 1;
    if (a->is_outvoted != b->is_outvoted)
        return a->is_outvoted ? 1 : -1;
    return log_pos_compare(&b->last, &a->last);
}

/* X3: returns true if the member's applied entries do not contradict the chosen log. Births are
 * comparable only within one log. */
static bool agrees_with(const struct salvage_member *m, const struct salvage_member *chosen)
{
    /* A recovery uses slots again, so a member from before it needs a proof. */
    if (m->recoveries != chosen->recoveries)
        return salvage_log_contains(chosen, &m->applied);

    return !log_history_conflict(m->history, chosen->history) &&
           log_pos_compare(&m->applied, &chosen->last) <= 0 && m->applied.slot <= chosen->last.slot;
}

/* X4: counts those of the given voters that can prove where the log ends. Unlike in a takeover, an
 * incomplete voter counts. Its log has all entries that its vote has chosen, and each block is
 * judged by itself. */
static unsigned count_voters(const struct stored_group *g, const struct uuid *voter, unsigned n)
{
    unsigned count = 0;
    for (const struct salvage_member *m = g->member; m < g->member + g->n_members; m++)
        for (unsigned i = 0; i < n; i++)
            count += uuid_equal(&voter[i], &m->identity) && !m->is_quarantined && !m->lacks_end;
    return count;
}

/* P9: while a membership is not known to be committed, the old voters may decide too. */
static void judge_majority(struct stored_group *g, const struct salvage_member *newest)
{
    const struct membership *m = g->membership;
    int spare = membership_failures_tolerated(m->n_voters, count_voters(g, m->voter, m->n_voters));
    if (newest->n_former > 0) {
        int former = membership_failures_tolerated(
            newest->n_former, count_voters(g, newest->former, newest->n_former));
        spare = former < spare ? former : spare;
    }

    g->has_majority = spare >= 0;
    g->has_spare_voter = spare > 0;
}

/* Chooses the group's membership and its table of snapshots from those of its members. */
static void choose_description(struct stored_group *g)
{
    /* Of equal memberships, one that is known to be committed is better, because it needs no
     * majority of the former voters. */
    const struct salvage_member *newest = g->member;
    for (const struct salvage_member *m = g->member; m < g->member + g->n_members; m++)
        if (membership_is_later(m->membership, newest->membership) ||
            (!membership_is_later(newest->membership, m->membership) && m->n_former == 0))
            newest = m;

    g->membership = newest->membership;
    judge_majority(g, newest);

    /* Take a table of the membership's version. If there is none, take the longest one. */
    for (const struct salvage_member *m = g->member; m < g->member + g->n_members; m++) {
        bool is_exact =
            !m->lacks_table && table_version(m->table) == g->membership->label.table_version;
        if (is_exact || (!g->has_exact_table && table_n_rows(m->table) > table_n_rows(g->table)))
            g->table = m->table;
        g->has_exact_table |= is_exact;
    }
}

/* Makes a group from its n members, of which the first has the best log. It leaves out those that
 * contradict this log, and lets the others apply their entries. */
static struct stored_group assemble_group(struct salvage_member *member, uint32_t n)
{
    struct stored_group g = {.id = member->group, .member = member, .n_members = 1};
    for (uint32_t i = 1; i < n; i++)
        if (agrees_with(&member[i], member))
            member[g.n_members++] = member[i];

    /* The member with the chosen log must advance last. */
    for (uint32_t i = g.n_members; i-- > 0;)
        salvage_advance(&member[i], member);
    choose_description(&g);
    return g;
}

/* ---- opening ---- */

/* When the last shard is open, sorts the members into groups and tells the owner. */
static void end_opening(struct disk_set *set)
{
    if (--set->n_opening > 0)
        return;

    struct salvage_member *member = set->member;
    if (member)
        qsort(member, set->n_members, sizeof *member, compare_members);
    set->group = must_calloc(set->n_members + 1, sizeof *set->group);

    for (uint32_t first = 0, end; member && first < set->n_members; first = end) {
        for (end = first; end < set->n_members && member[end].group == member[first].group;)
            end++;
        set->group[set->n_groups++] = assemble_group(member + first, end - first);
    }
    set->on_open(set);
}

static void collect_members(const struct opened_shard *shard)
{
    struct disk_set *set = shard->set;
    struct salvage_report report = salvage_get_report(shard->store);
    struct salvage_member m;

    if (report.n_damaged > 0)
        disk_set_warn(set, "%s has damaged metadata or log records, which are skipped",
                      shard->name);
    if (report.is_torn)
        disk_set_warn(set,
                      "the log of %s ends with an unreadable record. That is normal after a power "
                      "failure. If damage is the cause, the last writes may be missing",
                      shard->name);

    for (uint32_t cursor = 0; salvage_next_member(shard->store, &cursor, &m);) {
        /* A disk that went back in time has a new identity (docs/internals/stamps.md). */
        m.is_quarantined |= !uuid_same_disk(&m.identity, &shard->superblock->identity);
        set->member = store_reserve(set->member, &set->cap_members, set->n_members + 1, sizeof m);
        set->member[set->n_members++] = m;
    }
}

static void on_ready(void *user, int err, const char *why)
{
    struct opened_shard *shard = user;
    if (err)
        disk_set_warn(shard->set, "%s is left out: %s", shard->name, why);
    else
        collect_members(shard);
    end_opening(shard->set);
}

static void on_fatal(void *user, int err, const char *what)
{
    struct opened_shard *shard = user;
    disk_set_warn(shard->set, "%s supplies no further data: %s: %s", shard->name, what,
                  strerror(-err));
}

static void open_shard(struct disk_set *set, const struct stopped_disk *disk, unsigned index)
{
    struct opened_shard *shard = &set->shard[set->n_shards++];
    struct store_devices devices = disk->shard[index];
    struct store_options options = {.map_cache_bytes = MAP_CACHE_BYTES, .salvages = true};
    struct store_callbacks cb = {.on_ready = on_ready, .on_fatal = on_fatal, .user = shard};

    *shard = (struct opened_shard){.set = set, .superblock = disk->superblock};
    snprintf(shard->name, sizeof shard->name, "%s", disk->superblock->name);
    if (disk->superblock->shard_count > 1)
        snprintf(shard->name, sizeof shard->name, "%s (shard %u)", disk->superblock->name, index);

    devices.superblock = disk->shard[0].superblock;
    set->n_opening++;
    if (store_open(set->reactor, &devices, disk->superblock, &options, &cb, &shard->store) < 0)
        on_ready(shard, -EINVAL, "its files do not match its superblock");
}

int disk_set_open(struct disk_set *set, struct why *why)
{
    for (uint32_t i = 0; i < set->n_disks; i++) {
        for (uint32_t k = 0; k < i; k++) {
            const struct superblock *a = set->disk[k].superblock, *b = set->disk[i].superblock;
            if (!uuid_equal(&a->cluster, &b->cluster))
                return why_set(why,
                               "the disks %s and %s belong to different clusters; name only the "
                               "disks of one cluster",
                               a->name, b->name);
            if (uuid_equal(&a->identity, &b->identity))
                return why_set(why, "two of the directories are the disk %s; leave one of them out",
                               a->name);
        }
    }

    set->shard = must_calloc((size_t)set->n_disks * SHARDS_MAX, sizeof *set->shard);
    set->n_opening = 1; /* Keeps the opening from ending before all shards have begun. */
    for (uint32_t i = 0; i < set->n_disks; i++)
        for (unsigned k = 0; k < set->disk[i].superblock->shard_count; k++)
            open_shard(set, &set->disk[i], k);
    end_opening(set);
    return 0;
}

void disk_set_free(struct disk_set *set)
{
    for (uint32_t i = 0; i < set->n_members; i++)
        salvage_free_member(&set->member[i]);
    for (uint32_t i = 0; i < set->n_shards; i++)
        store_free(set->shard[i].store);
    free(set->member);
    free(set->group);
    free(set->shard);
}

/* ---- volumes ---- */

static int compare_id(const void *id, const void *group)
{
    uint64_t a = *(const uint64_t *)id, b = ((const struct stored_group *)group)->id;
    return a < b ? -1 : a > b;
}

const struct stored_group *disk_set_find_group(const struct disk_set *set, uint64_t id)
{
    return bsearch(&id, set->group, set->n_groups, sizeof *set->group, compare_id);
}

static uint64_t volume_of(const struct stored_group *g)
{
    return label_volume(&g->membership->label, g->id);
}

const struct stored_group *disk_set_find_volume(const struct disk_set *set, uint64_t id)
{
    const struct stored_group *best = disk_set_find_group(set, id);
    if (best)
        return best;
    for (const struct stored_group *g = set->group; g < set->group + set->n_groups; g++)
        if (volume_of(g) == id && (!best || layout_count_groups(&g->membership->label) >
                                                layout_count_groups(&best->membership->label)))
            best = g;
    return best;
}

uint64_t disk_set_volume_blocks(const struct stored_group *g)
{
    const struct label *label = &g->membership->label;
    return label_is_further(label) ? layout_of(g->id, label).n_blocks
                                   : membership_size(g->membership, g->member->created_blocks);
}

static bool describes_volume(const struct disk_set *set, const struct stored_group *g)
{
    return !(g->membership->label.flags & LABEL_CATALOG) &&
           disk_set_find_volume(set, volume_of(g)) == g;
}

/* Returns how well the volume matches a name: 3 for its id, 2 for its name, 1 for a name that it
 * had before its deletion, and otherwise 0. */
static unsigned match_name(const struct stored_group *g, const char *name)
{
    const struct label *l = &g->membership->label;
    char id[24];
    snprintf(id, sizeof id, "%" PRIu64, volume_of(g));
    if (strcmp(name, id) == 0)
        return 3;
    if (strcmp(name, l->name) == 0)
        return l->state == LABEL_DELETED ? 1 : 2;
    return label_is_in_trash(l) && strcmp(name, l->trash.name) == 0;
}

int disk_set_resolve(const struct disk_set *set, const char *name, struct stored_volume *ret,
                     struct why *why)
{
    const char *at = strchrnul(name, '@');
    struct stored_volume found = {0};
    char volume[2 * NAME_MAX_BYTES];
    unsigned best = 1, n = 0;
    snprintf(volume, sizeof volume, "%.*s", (int)(at - name), name);

    /* Count the volumes with the best match. */
    for (const struct stored_group *g = set->group; g < set->group + set->n_groups; g++) {
        unsigned match = match_name(g, volume);
        if (match < best || !describes_volume(set, g))
            continue;
        n = match == best ? n + 1 : 1;
        best = match;
        found.group = g;
    }

    if (n == 0)
        return why_set(why, "these disks have no volume %s", volume);
    if (n > 1)
        return why_set(why, "these disks have %u volumes named %s; give the id instead", n, volume);

    if (*at) {
        struct uuid id;
        found.snapshot = table_find_name(found.group->table, at + 1);
        if (!found.snapshot && snapshot_id_parse(at + 1, &id))
            found.snapshot = table_find_id(found.group->table, &id);
        if (!found.snapshot || !snapshot_has_data(found.snapshot))
            return why_set(why, "these disks have no snapshot %s", name);
    }

    *ret = found;
    return 0;
}

void disk_set_print_volumes(const struct disk_set *set, FILE *to)
{
    for (const struct stored_group *g = set->group; g < set->group + set->n_groups; g++) {
        const struct label *l = &g->membership->label;
        if (!describes_volume(set, g))
            continue;

        const char *remark = "";
        if (label_is_in_trash(l))
            remark = ", in the trash";
        else if (l->state == LABEL_DELETED || l->flags & LABEL_HIDDEN)
            remark = ", deleted";
        fprintf(to, "%s (id %" PRIu64 ", %s%s)\n", label_is_in_trash(l) ? l->trash.name : l->name,
                volume_of(g), units_size(disk_set_volume_blocks(g) * BLOCK_SIZE).s, remark);

        for (unsigned i = 0; i < table_n_rows(g->table); i++) {
            const struct snapshot_row *row = &g->table->row[i];
            if (snapshot_has_data(row))
                fprintf(to, "  @%s (id %s)\n", row->state == SNAPSHOT_LIVE ? row->name : "-",
                        snapshot_id_text(&row->ref.id).s);
        }
    }
}
