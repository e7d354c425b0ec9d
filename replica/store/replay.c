/* SPDX-License-Identifier: Apache-2.0 */
/* Replays the WAL at startup (docs/internals/store.md#recovery). Starting from the
 * checkpoint, it goes through the records in log order to restore each group's log and applied
 * slot.
 *
 * Replay begins at the WAL's tail, which is older than the checkpoint.
 *  - Entries at or below the checkpoint's applied slot only provide the places of values for peers.
 *  - A slot that the checkpoint names as accepted above its applied slot is LOST until the WAL
 *    supplies its value. Rot can therefore never shorten the log silently.
 *  - An entry above the applied slot that is older than the checkpoint, and that the checkpoint
 *    does not name, was cut. This holds even if the WAL no longer has the CUT record.
 *  - A record that is older than the checkpoint, and whose group has no page or a younger page,
 *    belongs to a group that was dropped.
 *  - Gaps may appear during replay, when a batch before the tail held entries that a later cut
 *    removed. At the end there must be no gap above the applied slot. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/store/store_internal.h"

#define REPLAY_SLOTS_MAX (1u << 24) /* This is longer than any log that the store accepts. */

/* The facts about a group that only replay needs. */
struct group_replay {
    struct ballot *ballot; /* See slot_info.ballot. */
    uint32_t n_ballots, cap_ballots;
    /* From the group's page. */
    struct log_pos applied;
    struct membership *uncommitted; /* NULL if there is none. */
    uint32_t n_tail;
    struct run tail[];
};

void replay_refuse(struct store *s, int err, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(s->opening.why.text, sizeof s->opening.why.text, fmt, ap);
    va_end(ap);
    s->env.dead = true;
    s->cb.on_ready(s->cb.user, err, s->opening.why.text);
}

static void end_group_replay(struct group *g)
{
    if (!g->replay)
        return;
    free(g->replay->ballot);
    free(g->replay->uncommitted);
    free(g->replay);
    g->replay = NULL;
}

/* Returns the group of a page, or NULL if the page is free or the group was dropped. */
static struct group *group_at(const struct store *s, uint32_t page)
{
    struct group *g = s->groups.by_page[page];
    return g && !g->dropped ? g : NULL;
}

#define for_each_group(g, s)                                                \
    for (uint32_t g##_page = 0; g##_page < (s)->groups.n_pages; g##_page++) \
        for (struct group *g = group_at(s, g##_page); g; g = NULL)

void replay_free(struct store *s)
{
    for_each_group(g, s)
        end_group_replay(g);
}

/* ---- slots ---- */

/* Returns the index of the ballot in the group's list, and adds it if it is new. */
static uint32_t ballot_index(struct group *g, const struct ballot *e)
{
    struct group_replay *r = g->replay;
    for (uint32_t i = r->n_ballots; i-- > 0;)
        if (ballot_equal(&r->ballot[i], e))
            return i;
    r->ballot = store_reserve(r->ballot, &r->cap_ballots, r->n_ballots + 1, sizeof *r->ballot);
    r->ballot[r->n_ballots] = *e;
    return r->n_ballots++;
}

struct log_pos replay_position(const struct group *g, uint64_t slot)
{
    return (struct log_pos){slot, g->replay->ballot[slot_at(&g->log, slot)->ballot]};
}

/* Returns NULL if the slot is at or below the floor, or impossibly high. */
static struct slot_info *slot_for(struct group *g, uint64_t slot)
{
    if (slot <= g->log.base.slot || slot - g->log.base.slot > REPLAY_SLOTS_MAX || slot > BIRTH_MAX)
        return NULL;
    if (slot > g->log.last)
        slot_index_extend(&g->log, slot);
    return slot_at(&g->log, slot);
}

static void make_lost(struct store *s, struct group *g, uint64_t slot, uint32_t ballot)
{
    groups_clear_slot(&s->groups, g, slot);
    *slot_at(&g->log, slot) = (struct slot_info){.state = SLOT_LOST, .ballot = ballot};
    g->n_lost++;
}

/* Marks the slot as accepted under ballot e, with a lost value. */
static void set_lost(struct store *s, struct group *g, uint64_t slot, const struct ballot *e)
{
    const struct slot_info *i = slot_for(g, slot);
    uint32_t ballot = ballot_index(g, e);
    bool same = i && i->state == SLOT_VALUE && i->ballot == ballot;

    /* (slot, e) identifies one value, and another record has supplied it. But if that record is a
     * reference, the value was written again, presumably because the slab write failed. */
    if (!i || (same && !i->large))
        return;

    MARK_IF(same, "replay: what replaced a reference is lost");
    MARK_IF(i->state == SLOT_VALUE, "replay: LOST replaces a value");
    make_lost(s, g, slot, ballot);
}

/* Marks the slots that the checkpoint names above its applied slot as LOST, until the WAL supplies
 * their values. */
static void seed_tail(struct store *s, struct group *g, uint64_t from)
{
    for (const struct run *t = g->replay->tail; t < g->replay->tail + g->replay->n_tail; t++) {
        uint64_t slot = max_u64(t->first, from);
        for (; slot <= t->last && slot - g->log.base.slot <= REPLAY_SLOTS_MAX; slot++)
            set_lost(s, g, slot, &t->e);
    }
}

void replay_seed(struct store *s, struct group *g, const struct group_page *p)
{
    g->replay = must_calloc(1, sizeof *g->replay + p->n_tail * sizeof p->tail[0]);
    g->replay->applied = p->applied;

    struct membership m = membership_from_head(&p->uncommitted);
    if (m.n_voters > 0)
        g->replay->uncommitted = memcpy(must_calloc(1, sizeof m), &m, sizeof m);

    g->replay->n_tail = p->n_tail;
    memcpy(g->replay->tail, p->tail, p->n_tail * sizeof p->tail[0]);
    seed_tail(s, g, 0);
}

bool replay_seed_clients(struct group *g, const struct clients_page *p)
{
    memcpy(membership_end(&g->committed), p->committed, sizeof p->committed);
    if (g->replay && g->replay->uncommitted)
        memcpy(membership_end(g->replay->uncommitted), p->uncommitted, sizeof p->uncommitted);
    return membership_is_valid(&g->committed) && p->uncommitted[CLIENTS_END_BYTES - 1] == '\0';
}

/* The slots that the checkpoint names survive an older cut, because they replaced the entries that
 * were cut. Their own batch may have rotted at the end of the log. */
static void replay_cut(struct store *s, struct group *g, uint64_t slot)
{
    groups_cut(&s->groups, g, slot);
    if (slot <= g->replay->applied.slot || wal_replay_is_covered(s->wal)) {
        MARK("replay: cut older than the checkpoint");
        seed_tail(s, g, slot);
    }
}

/* Returns true if the entry was cut: it is older than the checkpoint and above its applied slot,
 * and the checkpoint does not name it. Its CUT may be in a batch that rotted at the end of the log.
 * If a resync emptied the log, no other entry replaces it. */
static bool was_cut(const struct store *s, const struct group *g, uint64_t slot,
                    const struct ballot *e)
{
    const struct group_replay *r = g->replay;
    if (!wal_replay_is_covered(s->wal) || slot <= r->applied.slot)
        return false;

    for (const struct run *t = r->tail; t < r->tail + r->n_tail; t++)
        if (slot >= t->first && slot <= t->last && ballot_equal(e, &t->e))
            return false;

    /* The group page had no room to name the slot. */
    if (r->n_tail == GROUP_TAIL_RUNS && slot > r->tail[GROUP_TAIL_RUNS - 1].last)
        return false;

    MARK("replay: an entry that was cut before the checkpoint");
    return true;
}

/* Applies the committed entries up to the first one that has no value. */
static void apply_committed(struct store *s, struct group *g)
{
    uint64_t through = g->applied;
    while (through < g->replayed_commit && through < g->log.last &&
           slot_at(&g->log, through + 1)->entry)
        through++;
    store_apply(s, g, through);
}

/* ---- batches that are lost without a description, in a store that salvages ---- */

static void on_unknown_batches(void *user)
{
    struct store *s = user;
    s->opening.n_skipped++;
    for_each_group(g, s)
        g->salvage.lacks_end = g->salvage.lacks_table = true;
}

/* Takes note of a record that names an entry after such batches. They may have cut any uncommitted
 * entry of another ballot. Only an append shows where the log has continued. */
static void resume_log(struct store *s, struct group *g, const struct log_pos *pos, bool is_append)
{
    if (!g->salvage.lacks_end || wal_replay_is_covered(s->wal) || pos->slot <= group_commit(g))
        return;

    g->salvage.lacks_end = !is_append;
    if (is_append)
        groups_cut(&s->groups, g, pos->slot);
    for (uint64_t slot = group_commit(g) + 1; slot <= g->log.last; slot++)
        if (slot_at(&g->log, slot)->ballot != ballot_index(g, &pos->e))
            groups_clear_slot(&s->groups, g, slot);
}

/* ---- the WAL's callbacks ---- */

/* Returns the group to which the current record belongs, or NULL. */
static struct group *group_of_record(struct store *s, uint64_t id)
{
    struct group *g = groups_find(&s->groups, id);
    bool covered = wal_replay_is_covered(s->wal);
    if (g && covered && wal_replay_lsn(s->wal) < g->created_lsn) {
        MARK("replay: a record of a dropped group with the same id");
        return NULL;
    }

    /* The group's page does not have the effect of a later record, so it must be written again. */
    if (g && !covered)
        groups_touch(&s->groups, g);
    return g;
}

static void on_group(void *user, const struct wal_group *created)
{
    struct store *s = user;

    /* The checkpoint has the group already, unless it was dropped. */
    if (wal_replay_is_covered(s->wal))
        return;

    bool valid = created->group != 0 && created->membership.n_voters > 0 &&
                 membership_is_valid(&created->membership);

    /* For a group that exists, the record means that the member has joined a later recovery. */
    struct group *g = groups_find(&s->groups, created->group);
    if (g && valid && created->membership.label.recoveries > g->committed.label.recoveries)
        store_apply_join(s, g, created);
    if (g)
        return;

    g = valid ? groups_create(&s->groups, created, wal_replay_lsn(s->wal)) : NULL;
    if (g)
        g->replay = must_calloc(1, sizeof *g->replay);
    else
        s->opening.problem = "it creates a group that is invalid or has no page";
    env_note_change(&s->env);
}

static void on_drop(void *user, uint64_t group)
{
    struct store *s = user;
    struct group *g = group_of_record(s, group);
    if (!g)
        return;
    MARK("replay: a group is dropped");
    end_group_replay(g);
    store_forget_group(s, g);
}

static void on_quarantine(void *user, const struct wal_quarantine *q)
{
    struct store *s = user;
    struct group *g = group_of_record(s, q->group);
    if (!g || wal_replay_is_covered(s->wal))
        return;
    g->quarantined = q->on;
    g->identity = q->identity;
}

static void on_promise(void *user, const struct wal_promise *p)
{
    struct group *g = group_of_record(user, p->group);
    if (!g)
        return;

    struct ballot b = {.counter = p->round};
    memcpy(b.proposer.b, p->proposer, sizeof b.proposer.b);
    if (ballot_compare(&b, &g->promised) > 0)
        g->promised = b;
    g->max_lease_ns = max_u64(g->max_lease_ns, p->max_lease_ns);
}

static void on_cut(void *user, uint64_t group, uint64_t slot)
{
    struct group *g = group_of_record(user, group);
    if (g && slot > 0)
        replay_cut(user, g, slot);
}

/* Puts an entry into its slot. It replaces an earlier record of that slot. */
static void on_entry(void *user, struct entry *e, struct wal_place place, const uint32_t *slab,
                     bool refill)
{
    struct store *s = user;
    struct group *g = group_of_record(s, e->group);
    if (!g && !wal_replay_is_covered(s->wal))
        s->opening.unknown_group = e->group;

    if (g)
        resume_log(s, g, &(struct log_pos){e->slot, e->e}, !refill);
    struct slot_info *i = g && !was_cut(s, g, e->slot, &e->e) ? slot_for(g, e->slot) : NULL;
    if (!i)
        return;

    /* A store that salvages also gets damaged values. They must not replace an earlier copy. */
    bool has_earlier_copy = i->entry && ballot_equal(&i->entry->e, &e->e);
    if (s->env.options.salvages && has_earlier_copy && e->payload && entry_verify(e) >= 0)
        return;

    MARK_IF(i->state == SLOT_LOST, "replay: the WAL has what the checkpoint named");
    groups_clear_slot(&s->groups, g, e->slot);
    *i = (struct slot_info){.state = SLOT_VALUE, .place = place, .ballot = ballot_index(g, &e->e)};
    if (slab && !(i->large = large_recover(&s->large, e, slab, e->slot <= g->applied)))
        s->opening.problem = "an entry refers to a slab that does not exist";
    else if (e->slot > g->applied)
        i->entry = entry_ref(e);

    /* A refill may supply the lost entry at which applying has stopped. */
    if (refill)
        apply_committed(s, g);
}

static void on_lost(void *user, uint64_t group, uint64_t cut, uint64_t first, uint64_t last,
                    const struct ballot *e)
{
    struct group *g = group_of_record(user, group);
    if (!g)
        return;

    if (cut)
        replay_cut(user, g, cut);
    resume_log(user, g, &(struct log_pos){first, *e}, false);
    for (uint64_t n = 0; last - first < REPLAY_SLOTS_MAX && n <= last - first; n++)
        if (!was_cut(user, g, first + n, e))
            set_lost(user, g, first + n, e);
}

/* Entries that are committed at this point of the log are final. Applying them now frees
 * overwritten pages at once. */
static void on_commit(void *user, uint64_t group, uint64_t slot)
{
    struct group *g = group_of_record(user, group);
    if (!g || g->salvage.lacks_end)
        return;
    g->replayed_commit = max_u64(g->replayed_commit, slot);
    apply_committed(user, g);
}

/* Ignore a record from before the checkpoint, because the checkpoint contains its effect. The
 * resync that it asked for may be complete by now, and a later record may have rotted. */
static void on_needs_resync(void *user, const struct wal_needs_resync *n)
{
    struct store *s = user;
    struct group *g = group_of_record(s, n->group);
    bool old = g && (n->slot <= g->replay->applied.slot || wal_replay_is_covered(s->wal));
    MARK_IF(old, "replay: NEEDS_RESYNC older than the checkpoint");
    if (g && !old)
        groups_set_needs_resync(&s->groups, g, n->on || g->resync.since != GROUP_SINCE_NONE);
}

/* ---- after the last record ---- */

/* Returns true if the log leads to the last entry that the checkpoint applied. If batches rotted at
 * the end of the log, it may instead lead to entries that they had cut, which were never chosen. */
static bool leads_to_applied(const struct group *g)
{
    const struct log_pos *applied = &g->replay->applied;
    if (applied->slot <= g->log.base.slot)
        return true;
    const struct slot_info *i =
        applied->slot <= g->log.last ? slot_at(&g->log, applied->slot) : NULL;
    return i && i->state != SLOT_NONE && ballot_equal(&g->replay->ballot[i->ballot], &applied->e);
}

/* Raises the floor above missing values. The extents have all data up to the checkpoint's applied
 * slot, so a missing value there only means that peers cannot fetch it from this replica. */
static void settle_floor(struct store *s, struct group *g)
{
    struct log_pos base = g->replay->applied;
    uint64_t floor = g->log.base.slot;
    bool known = true;

    /* Find the last applied slot without a value. If its ballot is unknown too, the next slot
     * becomes the base. */
    for (uint64_t slot = floor + 1; slot <= base.slot && slot <= g->log.last; slot++) {
        const struct slot_info *i = slot_at(&g->log, slot);
        if (i->state == SLOT_VALUE && known)
            continue;
        floor = slot;
        known = i->state != SLOT_NONE; /* The base needs this slot's ballot. */
    }

    if (!known || !leads_to_applied(g))
        floor = base.slot;
    if (floor == g->log.base.slot)
        return;

    MARK("replay: floor raised above values that are gone");
    if (floor < base.slot)
        base = (struct log_pos){floor, g->replay->ballot[slot_at(&g->log, floor)->ballot]};
    groups_set_floor(&s->groups, g, &base);
}

/* Checks the replayed log, and builds its runs of ballots and its uncommitted membership. Returns
 * NULL, or the reason why the log is invalid. */
static const char *settle_log(struct group *g)
{
    for (uint64_t slot = g->log.base.slot + 1; slot <= g->log.last; slot++) {
        const struct slot_info *i = slot_at(&g->log, slot);
        if (i->state == SLOT_NONE)
            return "has a gap";
        if (g->log.n_runs == RUNS_MAX && slot_at(&g->log, slot - 1)->ballot != i->ballot)
            return "has too many ballot changes";

        slot_index_add_ballot(&g->log, slot, &g->replay->ballot[i->ballot]);
        if (slot <= g->applied || !i->entry || i->entry->kind != ENTRY_MEMBER)
            continue;
        groups_set_uncommitted(g, &i->entry->u[0].membership, slot);
    }

    /* The checkpoint may have a membership whose entry has lost its value. */
    const struct membership *m = g->replay->uncommitted;
    bool is_unapplied = m && m->slot > g->applied && m->slot <= g->log.last;
    if (is_unapplied && !g->uncommitted && slot_at(&g->log, m->slot)->state == SLOT_LOST)
        groups_set_uncommitted(g, m, m->slot);

    if (g->n_lost > LOST_MAX)
        return "has too many lost entries";
    return g->log.last < g->applied ? "ends before the last applied slot" : NULL;
}

/* Reserves space for the entries that are not applied. Returns false if their slabs are in use. */
static bool reserve_space(struct store *s, struct group *g)
{
    for (uint64_t slot = g->applied + 1; slot <= g->log.last; slot++) {
        struct slot_info *i = slot_at(&g->log, slot);
        if (i->large && !large_adopt(&s->large, i->large))
            return false;
        if (i->entry)
            store_reserve_entry(s, g, i);
    }
    return true;
}

/* A group whose page still describes it stays clean. It is active until its log is empty. */
static void settle_activity(struct store *s, struct group *g)
{
    bool dirty = g->dirty || g->log.last > g->replay->applied.slot;
    if (dirty || slot_index_length(&g->log) > 0)
        groups_touch(&s->groups, g);
    g->dirty = dirty;
    log_space_note_group(&s->log_space, g);
}

/* Ends the replay of all groups. It refuses to start if a log or the ownership of a slab is
 * invalid. */
static void settle(struct store *s)
{
    bool has_slabs = true;
    for_each_group(g, s) {
        settle_floor(s, g);
        const char *problem = settle_log(g);
        if (problem) {
            MARK("replay: refused, the log makes no sense");
            replay_refuse(s, -EBADMSG, "wal: the log of group %llu %s", (unsigned long long)g->id,
                          problem);
            return;
        }

        has_slabs = has_slabs && reserve_space(s, g);
        settle_activity(s, g);
        end_group_replay(g);
    }

    if (!has_slabs || !large_adopt_applied(&s->large)) {
        MARK("replay: refused, a slab has two owners");
        replay_refuse(s, -EBADMSG, "wal: an entry refers to a slab that is already in use");
        return;
    }

    allocator_make_young(&s->allocator);
    opening_note_start(s);
}

/* Finds the committed membership for the acceptor. A membership is proposed only after the previous
 * membership is committed (P9). A later membership therefore proves that commit, even if the commit
 * is not on disk. */
static void derive_memberships(const struct group *g, struct store_group_state *state)
{
    const struct uuid *self = &g->identity;
    for (uint64_t slot = g->applied + 1; g->uncommitted && slot < g->uncommitted->slot; slot++) {
        const struct entry *e = slot_at(&g->log, slot)->entry;
        if (!e || e->kind != ENTRY_MEMBER ||
            membership_is_later(&state->committed, &e->u[0].membership))
            continue;

        MARK("replay: a membership that another one confirms");
        state->retired |= membership_has_voter(&state->committed, self);
        state->committed = e->u[0].membership;
        state->committed.slot = slot;
    }

    state->retired = state->retired && !membership_has_voter(&state->committed, self);
}

/* Passes the group's recovered state to on_group. `lost` is scratch space. */
static void report_group(struct store *s, const struct group *g, uint64_t lost[LOST_MAX])
{
    struct paxos_log log = {
        .base = g->log.base, .n = g->log.n_runs, .cap = g->log.n_runs, .run = g->log.run};
    struct store_group_state state = {
        .group = g->id,
        .size_blocks = g->size_blocks,
        .promised = g->promised,
        .max_lease_ns = g->max_lease_ns,
        .log = &log,
        .lost = lost,
        .committed = g->committed,
        .uncommitted = g->uncommitted ? *g->uncommitted : (struct membership){0},
        .commit = g->applied,
        .needs_resync = g->resync.needed,
        .retired = g->retired,
        .identity = g->identity,
        .quarantined = g->quarantined,
    };

    for (uint64_t slot = g->log.base.slot + 1; state.n_lost < g->n_lost; slot++)
        if (slot_at(&g->log, slot)->state == SLOT_LOST)
            lost[state.n_lost++] = slot;

    derive_memberships(g, &state);
    s->cb.on_group(s->cb.user, &state);
}

void replay_finish(struct store *s)
{
    uint64_t *lost = must_calloc(LOST_MAX, sizeof *lost);
    s->opening.provisioning = false;
    s->env.ready = true;
    log_space_recount(&s->log_space);

    for_each_group(g, s)
        report_group(s, g, lost);
    free(lost);

    env_kick(&s->env);
    s->cb.on_ready(s->cb.user, 0, NULL);
}

/* ---- uncommitted large writes: each value is loaded from its slabs, or is lost ---- */

static void load_large_values(struct store *s);

static void on_large_value(void *user, int err)
{
    struct store *s = user;
    struct group *g = s->groups.by_page[s->opening.fill_page];
    uint64_t slot = s->opening.fill_slot++;
    MARK_IF(err, "replay: the slabs of an entry are rotten");
    if (err)
        make_lost(s, g, slot, slot_at(&g->log, slot)->ballot);
    if (!s->env.dead)
        load_large_values(s);
}

/* Reads the value of the next uncommitted large write, and ends the replay after the last one. */
static void load_large_values(struct store *s)
{
    struct opening *o = &s->opening;
    for (; o->fill_page < s->groups.n_pages; o->fill_page++, o->fill_slot = 0) {
        const struct group *g = group_at(s, o->fill_page);
        if (!g)
            continue;
        /* A committed entry that waits for an earlier lost entry stays a reference. Damage in its
         * slabs is repaired like that of applied entries. */
        o->fill_slot = max_u64(o->fill_slot, group_commit(g) + 1);
        for (; o->fill_slot <= g->log.last; o->fill_slot++) {
            const struct slot_info *i = slot_at(&g->log, o->fill_slot);
            if (!i->large)
                continue;

            MARK("replay: an entry's value is read from its slabs");
            i->entry->payload =
                buf_alloc_must(s->env.reactor->arena, entry_payload_bytes(i->entry));
            large_read(&s->large, i->large, i->entry, on_large_value, s);
            return;
        }
    }

    settle(s);
}

/* Rot in the newest batches can end the WAL before the positions that the checkpoint names. The
 * checkpoint contains the effects of those batches, and names their entries above `applied`. */
static void settle_positions(struct store *s)
{
    const struct root *header = s->meta.header;
    struct wal_stats wal;
    wal_get_stats(s->wal, &wal);

    s->log_space.tail_lsn = header->tail_lsn;
    /* A batch that was written there since may extend across the redo position. */
    s->log_space.redo_lsn = wal_position_at(s->wal, min_u64(header->redo_lsn, wal.head_lsn)).lsn;

    for_each_group(g, s) {
        /* The log has ended before the group's creation. Its new records must not look like those
         * of a dropped predecessor. */
        if (g->created_lsn > wal.start_lsn) {
            g->created_lsn = wal.start_lsn;
            groups_touch(&s->groups, g);
        }

        /* The commit does not cover entries that are appended to these slots later. */
        g->replayed_commit = min_u64(g->replayed_commit, g->log.last);
        apply_committed(s, g);
    }
}

static void on_done(void *user, int err, const char *why)
{
    struct store *s = user;
    if (s->env.options.salvages) { /* The store never becomes ready, so it never writes. */
        s->cb.on_ready(s->cb.user, s->env.dead ? -EBADMSG : 0, "wal: an entry cannot be applied");
        return;
    }

    if (s->env.dead) /* Applying an entry has failed. */
        return;

    if (err || s->opening.problem) {
        replay_refuse(s, err ? err : -EBADMSG, "wal: %s", err ? why : s->opening.problem);
    } else if (s->opening.unknown_group) {
        MARK("replay: refused, creation of a group lost");
        replay_refuse(s, -EBADMSG,
                      "wal: group %llu has entries, but the record of its creation is lost",
                      (unsigned long long)s->opening.unknown_group);
    } else {
        settle_positions(s);
        load_large_values(s);
    }
}

static bool slab_place(void *user, uint32_t slab, struct dev **ret_dev, uint64_t *ret_off)
{
    const struct extents *x = &((struct store *)user)->extents;
    uint64_t place = (uint64_t)slab * SLAB_BLOCKS;
    if (place >= x->n * x->extent_blocks)
        return false;
    *ret_dev = extents_dev(x, place);
    *ret_off = extents_offset(x, place);
    return true;
}

static struct dev *slab_dev(void *user, uint32_t i)
{
    const struct extents *x = &((struct store *)user)->extents;
    return i < x->n ? x->extent[i]->dev : NULL;
}

void replay_begin(struct store *s)
{
    struct wal_replay replay = {
        .on_group = on_group,
        .on_drop = on_drop,
        .on_quarantine = on_quarantine,
        .on_promise = on_promise,
        .on_cut = on_cut,
        .on_entry = on_entry,
        .on_lost = on_lost,
        .on_commit = on_commit,
        .on_needs_resync = on_needs_resync,
        .on_unknown_batches = s->env.options.salvages ? on_unknown_batches : NULL,
        .slab_place = slab_place,
        .slab_dev = slab_dev,
        .on_done = on_done,
        .user = s,
    };

    for_each_group(g, s) {
        g->salvage.checkpointed = g->applied;
        g->salvage.lacks_writes = s->opening.lacks_rows;
    }
    wal_recover(s->wal, s->meta.header, &replay);
}
