/* SPDX-License-Identifier: Apache-2.0 */
/* Compares the members of one group, and computes their states and the group's redundancy.
 *
 * Invariant: a voter counts only on the evidence of a fresh row. */
#include "base/util/must.h"
#include "manager/health/health_internal.h"
#include "manager/health/host_checks.h"

#include <stdlib.h>

bool health_is_volume(const struct health_input *in, const struct inventory_group *g)
{
    const struct label *label = &g->membership.label;
    return label->state == LABEL_LIVE && !label_is_further(label) &&
           !(label->flags & LABEL_CATALOG) && !(in->is_hidden && in->is_hidden(in->user, g));
}

const char *copy_state_name(enum copy_state state)
{
    static const char *const name[COPY_STATES] = {
        [COPY_UP_TO_DATE] = "up to date",
        [COPY_BEHIND] = "behind",
        [COPY_NEEDS_RESYNC] = "needs resync",
        [COPY_RESYNCING] = "resyncing",
        [COPY_STALLED] = "stalled",
        [COPY_DISK_HANGS] = "disk hangs",
        [COPY_UNREACHABLE] = "unreachable",
        [COPY_DIVERGED] = "diverged",
        [COPY_STORAGE_LOST] = "storage lost",
        [COPY_FAILED] = "failed",
        [COPY_QUARANTINED] = "quarantined",
        [COPY_MISSING] = "missing",
        [COPY_LOST] = "lost",
    };
    return name[state];
}

static enum copy_state state_of_row(const struct verdict *v, const struct copy *c)
{
    const struct member_row *row = &c->member->row;
    if (row->flags & MEMBER_DIVERGED)
        return COPY_DIVERGED;
    if (c->member->shard->summary.flags & SHARD_STORAGE_LOST)
        return COPY_STORAGE_LOST;
    if (!inventory_member_works(c->member))
        return COPY_QUARANTINED;
    if (inventory_disk_hangs(c->member->disk))
        return COPY_DISK_HANGS;

    if (!(row->flags & MEMBER_COMPLETE))
        return row->resync_left_bytes || row->resync_done_bytes ? COPY_RESYNCING
                                                                : COPY_NEEDS_RESYNC;
    if (row->flags & MEMBER_BEHIND)
        return COPY_BEHIND;
    if (health_report_stall(v->serving, c))
        return COPY_STALLED;

    /* The rows were taken at different moments, so the positions in a stream are not comparable.
     * Without a lease, the stream may be a half-open connection of an earlier session. */
    if ((row->flags & MEMBER_IN_STREAM) && (row->leased || row->last >= v->commit))
        return COPY_UP_TO_DATE;

    /* While a holder streams to the others, a member outside the stream cannot replace any of them,
     * so it counts as behind. */
    bool others_stream =
        (v->flags & MEMBER_IN_STREAM) && membership_has_quorum(&v->group->membership, v->n_leases);

    /* A holder keeps entries back from a witness while both copies have them (T2). */
    return !others_stream && (c->is_witness || row->last >= v->commit) ? COPY_UP_TO_DATE
                                                                       : COPY_BEHIND;
}

static enum copy_state state_of_copy(const struct verdict *v, const struct copy *c)
{
    if (c->member)
        return state_of_row(v, c);
    if (!c->disk)
        return COPY_UNREACHABLE;
    if (c->judgment.state <= DISK_LOST)
        return COPY_LOST;
    if (disk_failure(c->disk))
        return COPY_FAILED;
    return c->disk->up ? COPY_MISSING : COPY_UNREACHABLE;
}

bool copy_is_full(const struct copy *c)
{
    /* The catalog's room is reserved. */
    return c->member && (c->member->shard->summary.flags & SHARD_FULL) &&
           !(c->member->row.membership.label.flags & LABEL_CATALOG);
}

bool copy_catches_up(const struct copy *c)
{
    return c->state == COPY_BEHIND || c->state == COPY_NEEDS_RESYNC || c->state == COPY_RESYNCING;
}

const struct copy *verdict_witness(const struct verdict *v)
{
    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++)
        if (c->is_witness)
            return c;
    return NULL;
}

bool copy_reports(const struct copy *c, const char *code)
{
    for (size_t i = 0; i < c->detail->n_problems; i++)
        if (strcmp(c->detail->problems[i].code, code) == 0)
            return true;
    return false;
}

static bool has_lost_its_data(const struct copy *c)
{
    if (c->state == COPY_BEHIND)
        return copy_reports(c, "replica_lost");
    if (c->state == COPY_FAILED)
        return c->disk->status.has_lost_state;
    return c->state == COPY_QUARANTINED || c->state == COPY_MISSING || c->state == COPY_LOST;
}

/* The disks that are assumed to fail. */
struct absence {
    const char *host; /* May be NULL. */
    bool impaired;
    unsigned cut_off; /* A bit for each copy of the verdict. */
};

static bool takes_writes(const struct copy *c, struct absence away)
{
    return c->state == COPY_UP_TO_DATE && !copy_is_full(c) &&
           !(away.impaired && c->judgment.is_impaired) &&
           !(away.host && strcmp(c->member->disk->node.host, away.host) == 0);
}

/* Returns how many of these voters may fail, or a negative number if they have no majority. No
 * margin relies on a witness alone, because each majority includes a copy (T10). */
static int margin_of(const struct verdict *v, const struct uuid *voters, size_t n,
                     struct absence away)
{
    unsigned n_working = 0;
    for (size_t i = 0; i < n; i++)
        for (const struct copy *c = v->copy; c < v->copy + v->n_copies; c++)
            n_working += uuid_equal(&voters[i], c->identity) && takes_writes(c, away) &&
                         !(away.cut_off >> (c - v->copy) & 1);

    return membership_failures_tolerated(n, n_working);
}

static int margin_without(const struct verdict *v, struct absence away)
{
    const struct membership *m = &v->group->membership;
    int margin = margin_of(v, m->voter, m->n_voters, away);

    /* While the voters change, a write needs a majority of the new voters too (P9). */
    for (unsigned i = 0; i < v->n_voters; i++) {
        const struct member_detail *d = v->copy[i].detail;
        if (d->n_uncommitted_voters && v->copy[i].member->row.membership.slot == m->slot) {
            int other = margin_of(v, d->uncommitted_voters, d->n_uncommitted_voters, away);
            margin = other < margin ? other : margin;
        }
    }

    return margin;
}

/* Returns true if the manager or the front end on the host of `from` cannot reach the disk `to`. */
static bool is_path_broken(const struct health_input *in, const struct inventory_node *from,
                           const struct inventory_node *to)
{
    const struct inventory_nodes *managers = &in->inventory->managers;
    for (uint32_t i = 0; from && to && i < managers->n; i++)
        if (strcmp(managers->at[i]->node.host, from->node.host) == 0 &&
            reach_is_broken(in->inventory, managers->at[i], to, in->now_ns))
            return true;

    return from && to && host_checks_path_is_blocked(in, from->node.host, to);
}

bool verdict_works_without(const struct health_input *in, const struct verdict *v, const char *host)
{
    /* Try each voter's host as the place of the holder, which must reach a majority. */
    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++) {
        struct absence away = {host, .impaired = true};

        for (unsigned i = 0; i < v->n_copies; i++)
            if (is_path_broken(in, c->disk, v->copy[i].disk) ||
                is_path_broken(in, v->copy[i].disk, c->disk) ||
                (v->copy[i].disk && disk_marks(in, v->copy[i].disk).maintenance))
                away.cut_off |= 1u << i;

        if (!(away.cut_off >> (c - v->copy) & 1) && takes_writes(c, away) &&
            margin_without(v, away) >= 0)
            return true;
    }
    return false;
}

static void add_copy(const struct health_input *in, struct verdict *v, const struct uuid *identity)
{
    static const struct member_detail none;
    const struct inventory_member *m = inventory_find_member(v->group, identity);
    struct copy *c = &v->copy[v->n_copies++];

    c->identity = identity;
    c->stores_data = membership_stores_data(&v->group->membership, identity);
    c->is_witness = member_is_witness(identity);
    c->member = m && m->shard->up ? m : NULL;
    c->detail = c->member && inventory_row_has_detail(&m->row) && m->detail ? m->detail : &none;
    c->disk = m ? m->disk : inventory_find_node(in->inventory, identity);
    if (c->disk)
        c->judgment = health_judge(in, c->disk);
    c->name = c->disk ? c->disk->node.name : "unknown";

    /* Only working voters count for the group's figures. */
    if (v->n_copies > v->n_voters || !m || !inventory_member_works(m))
        return;
    v->commit = max_u64(v->commit, m->row.commit);
    v->n_clients = (uint32_t)max_u64(v->n_clients, m->row.n_clients);
    v->n_leases += m->row.leased != 0;
    v->flags |= m->row.flags;
}

void verdict_take(const struct health_input *in, const struct inventory_group *g, struct verdict *v)
{
    *v = (struct verdict){.group = g, .lead = g, .n_voters = g->membership.n_voters};
    for (unsigned i = 0; i < g->membership.n_voters; i++)
        add_copy(in, v, &g->membership.voter[i]);
    for (unsigned i = 0; i < g->membership.n_learners; i++)
        add_copy(in, v, &g->membership.learner[i]);

    v->holder = inventory_holder(g, &v->leased);
    verdict_take_reports(v);

    for (unsigned i = 0; i < v->n_copies; i++)
        v->copy[i].state = state_of_copy(v, &v->copy[i]);

    for (unsigned i = 0; i < v->n_voters; i++) {
        const struct copy *c = &v->copy[i];
        v->n_answering += c->member || (c->disk && c->disk->up);
        v->n_up_to_date += c->state == COPY_UP_TO_DATE;
        v->n_witnesses += c->is_witness;
        v->n_current_copies += c->stores_data && c->state == COPY_UP_TO_DATE;
        v->n_lost += has_lost_its_data(c);
        v->n_full += copy_is_full(c);
    }

    v->may_fail = margin_without(v, (struct absence){.impaired = true});

    /* An impaired disk gives no margin, but it may still complete a majority. */
    if (v->may_fail < 0) {
        int present = margin_without(v, (struct absence){0});
        v->may_fail = present < 0 ? present : 0;
    }
}

bool verdict_next_part(const struct health_input *in, struct verdict *v)
{
    uint32_t cursor = v->index + 1;
    const struct inventory_group *lead = v->lead;
    const struct inventory_group *g = inventory_next_part(in->inventory, lead, &cursor);
    if (!g)
        return false;

    verdict_take(in, g, v);
    v->lead = lead;
    v->index = cursor - 1;
    return true;
}

uint64_t verdict_resync_left_bytes(const struct verdict *v, const struct copy *c)
{
    const struct member_row *row = &c->member->row;
    if (row->resync_left_bytes > 0 || (c->state != COPY_RESYNCING && c->state != COPY_NEEDS_RESYNC))
        return row->resync_left_bytes;

    /* A member that replays a peer's log has no stale blocks to count, which is usual for a thin
     * part. Estimate the rest from the data that the group stores. */
    uint64_t stored = inventory_stored_bytes(v->group);
    return stored - min_u64(stored, row->used_bytes + row->snapshot_bytes);
}

static void add_to_share(struct disk_share *s, const struct verdict *v, const struct copy *c)
{
    /* The share shows its worst copy. */
    bool is_first = s->n_parts++ == 0;
    if (is_first || c->state > s->copy.state ||
        (c->state == s->copy.state && c->detail->n_problems > s->copy.detail->n_problems))
        s->copy = *c;
    s->votes |= c < v->copy + v->n_voters;

    if (!c->member)
        return;

    const struct member_row *row = &c->member->row;
    s->position += row->last;
    if (!c->is_witness || c->state != COPY_UP_TO_DATE)
        s->behind += v->commit - min_u64(v->commit, row->last);

    s->raw_bytes += inventory_member_bytes(c->member);
    s->temporary_bytes += inventory_temporary_bytes(c->member);
    s->used_bytes += row->used_bytes;
    s->snapshot_bytes += row->snapshot_bytes;
    s->resync_done_bytes += member_row_resynced_bytes(row);
    s->resync_left_bytes += verdict_resync_left_bytes(v, c);
}

struct disk_share *verdict_shares(const struct health_input *in, const struct verdict *lead,
                                  uint32_t *ret_n)
{
    uint32_t n_parts = layout_count_groups(&lead->group->membership.label), n = 0;
    struct disk_share *all = must_calloc(n_parts * ARRAY_LEN(lead->copy), sizeof *all);
    struct hash by_disk = {0};
    struct verdict v = *lead;

    do {
        for (const struct copy *c = v.copy; c < v.copy + v.n_copies; c++) {
            /* A copy and a witness on the same disk have different shares. */
            uint64_t key = (uintptr_t)c->disk + c->is_witness;
            /* The lead group's members stay apart, even a lost voter and its successor on one
             * disk. */
            struct disk_share *s = v.index > 0 ? hash_get(&by_disk, key) : NULL;
            s = s ? s : &all[n++];
            hash_put(&by_disk, key, s);
            add_to_share(s, &v, c);
        }
    } while (verdict_next_part(in, &v));

    hash_free(&by_disk);
    *ret_n = n;
    return all;
}
