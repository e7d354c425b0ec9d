/* SPDX-License-Identifier: Apache-2.0 */
/* Replays the WAL at startup (docs/internals/store.md#recovery; ST1, ST2). Starting from the
 * checkpoint, it goes through the records in log order to restore each group's log and applied
 * slot.
 *
 * Replay begins at the WAL's tail, which is older than the checkpoint.
 *  - Entries at or below the checkpoint's applied slot only provide the places of values for peers.
 *  - A slot that the checkpoint names as accepted above its applied slot is LOST until the WAL
 *    supplies its value. Rot can therefore never shorten the log silently.
 *  - An entry above the applied slot that is older than the checkpoint, and that the checkpoint
 *    does not name, was cut. This holds even if the WAL no longer has the CUT record.
 *  - Gaps may appear during replay, when a batch before the tail held entries that a later cut
 *    removed. At the end there must be no gap above the applied slot. */
#include "replica/store/store_internal.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"

#define REPLAY_SLOTS_MAX (1u << 24) /* This is longer than any log that the store accepts. */

static uint32_t ballot_index(struct group *g, const struct ballot *e)
{
    for (uint32_t i = g->n_ballots; i-- > 0;)
        if (ballot_equal(&g->ballots[i], e))
            return i;
    if (g->n_ballots == g->cap_ballots) {
        g->cap_ballots = g->cap_ballots ? 2 * g->cap_ballots : 8;
        g->ballots = store_realloc(g->ballots, g->cap_ballots * sizeof *g->ballots);
    }
    g->ballots[g->n_ballots] = *e;
    return g->n_ballots++;
}

/* Returns NULL if the slot is at or below the floor, or impossibly high. */
static struct slot_info *slot_for(struct group *g, uint64_t slot)
{
    if (slot <= g->log.base.slot || slot - g->log.base.slot > REPLAY_SLOTS_MAX)
        return NULL;
    if (slot > g->last)
        log_extend(g, slot);
    return log_slot(g, slot);
}

static void set_lost(struct group *g, uint64_t slot, const struct ballot *e)
{
    struct slot_info *i = slot_for(g, slot);
    uint32_t b = ballot_index(g, e);
    /* (slot, e) identifies one value, and another record has supplied it. */
    if (!i || (i->state == SLOT_VALUE && i->ballot == b && !i->ref))
        return;
    /* If the slot has a reference, its value was written again, presumably because the slab write
     * failed. The reference is therefore no longer valid. */
    MARK_IF(i->state == SLOT_VALUE && i->ballot == b, "replay: what replaced a reference is lost");
    MARK_IF(i->state == SLOT_VALUE, "replay: LOST replaces a value");
    large_forget(g, slot, i);
    if (i->state == SLOT_VALUE)
        entry_unref(i->entry);
    if (i->state != SLOT_LOST)
        g->n_lost++;
    *i = (struct slot_info){.state = SLOT_LOST, .ballot = b};
}

/* Marks the slots that the checkpoint names above its applied slot as LOST, until the WAL supplies
 * their values. */
static void seed_tail(struct group *g, uint64_t from)
{
    for (uint32_t i = 0; i < g->n_page_tail; i++) {
        const struct run *t = &g->page_tail[i];
        uint64_t slot = t->first > from ? t->first : from;
        for (; slot <= t->last && slot - g->log.base.slot <= REPLAY_SLOTS_MAX; slot++)
            set_lost(g, slot, &t->e);
    }
}

/* The slots that the checkpoint names survive an older cut, because they replaced the entries that
 * were cut. Their own batch may have rotted at the end of the log. */
static void replay_cut(struct store *s, struct group *g, uint64_t slot)
{
    log_cut(g, slot);
    if (slot <= g->page_applied.slot || wal_replay_is_covered(s->wal)) {
        MARK("replay: cut older than the checkpoint");
        seed_tail(g, slot);
    }
}

void replay_seed(struct store *s, struct group *g, const struct group_page *p)
{
    g->log.base = p->floor;
    g->last = p->floor.slot;
    g->applied = p->applied.slot;
    g->page_applied = p->applied;
    g->page_uncommitted = p->uncommitted;
    g->n_page_tail = p->n_tail < GROUP_TAIL_RUNS ? p->n_tail : GROUP_TAIL_RUNS;
    memcpy(g->page_tail, p->tail, g->n_page_tail * sizeof p->tail[0]);
    seed_tail(g, 0);
}

/* ---- the WAL's callbacks ---- */

static void apply_what_can_be(struct store *s, struct group *g)
{
    uint64_t through = g->applied;
    while (through < g->replay_commit && through < g->last) {
        const struct slot_info *i = log_slot(g, through + 1);
        if (i->state != SLOT_VALUE || !i->entry)
            break;
        through++;
    }
    if (through > g->applied)
        store_apply(s, g, through);
}

static void on_group(void *user, const struct wal_group *wg)
{
    struct store *s = user;
    if (store_group(s, wg->group))
        return;
    for (unsigned page = 0; page < GROUPS_MAX; page++) {
        if (s->groups[page])
            continue;
        store_group_new(s, wg, page);
        s->mutations++;
        return;
    }
}

static void on_promise(void *user, const struct wal_promise *p)
{
    struct group *g = store_group(user, p->group);
    if (!g)
        return;
    struct ballot b = {.round = p->round};
    memcpy(b.proposer.b, p->proposer, sizeof b.proposer.b);
    if (ballot_compare(&b, &g->promised) > 0)
        g->promised = b;
    if (p->max_lease_ns > g->max_lease_ns)
        g->max_lease_ns = p->max_lease_ns;
}

static void on_cut(void *user, uint64_t group, uint64_t slot)
{
    struct group *g = store_group(user, group);
    if (g && slot > 0)
        replay_cut(user, g, slot);
}

/* Returns true if the entry was cut: it is older than the checkpoint and above its applied slot,
 * and the checkpoint does not name it. Its CUT may be in a batch that rotted at the end of the log.
 * If a resync emptied the log, no other entry replaces it. */
static bool is_dead(const struct store *s, const struct group *g, uint64_t slot,
                    const struct ballot *e)
{
    if (!wal_replay_is_covered(s->wal) || slot <= g->page_applied.slot)
        return false;
    for (uint32_t i = 0; i < g->n_page_tail; i++) {
        const struct run *t = &g->page_tail[i];
        if (slot >= t->first && slot <= t->last && ballot_equal(e, &t->e))
            return false;
    }
    /* The group page had no room to name the slot. */
    if (g->n_page_tail == GROUP_TAIL_RUNS && slot > g->page_tail[GROUP_TAIL_RUNS - 1].last)
        return false;
    MARK("replay: an entry that was cut before the checkpoint");
    return true;
}

/* Records the slabs of a WRITE_REF. The payload of an unapplied entry has only the blocks outside
 * the slabs. */
static void note_ref(struct store *s, struct group *g, const struct entry *e, const uint32_t *slab)
{
    struct slot_info *i = log_slot(g, e->slot);
    struct slot_ref *ref = store_calloc(1, sizeof *ref);
    ref->n = ref_slabs(e->block, e->nblocks);
    ref->owned = ref->compact = e->slot > g->applied;
    ref->written = true;
    memcpy(ref->slab, slab, ref->n * sizeof *slab);
    for (uint32_t k = 0; k < ref->n; k++)
        if (slab[k] >= s->slabs_total) {
            s->replay_misrefers = true;
            free(ref);
            return;
        }
    i->ref = ref;
    kept_add(s, g, e->slot, ref);
}

static void on_entry(void *user, struct entry *e, struct wal_place place, const uint32_t *slab,
                     bool refill)
{
    struct store *s = user;
    struct group *g = store_group(s, e->group);
    if (!g)
        s->replay_unknown = e->group;
    if (g && is_dead(s, g, e->slot, &e->e))
        return;
    struct slot_info *i = g ? slot_for(g, e->slot) : NULL;
    if (!i)
        return;
    MARK_IF(i->state == SLOT_LOST, "replay: the WAL has what the checkpoint named");
    if (i->state == SLOT_LOST)
        g->n_lost--;
    large_forget(g, e->slot, i);
    entry_unref(i->entry);
    *i = (struct slot_info){.state = SLOT_VALUE, .place = place, .ballot = ballot_index(g, &e->e)};
    if (e->slot > g->applied)
        i->entry = entry_ref(e);
    if (slab)
        note_ref(s, g, e, slab);
    if (refill)
        apply_what_can_be(s, g);
}

static void on_lost(void *user, uint64_t group, uint64_t cut, uint64_t first, uint64_t last,
                    const struct ballot *e)
{
    struct group *g = store_group(user, group);
    if (!g)
        return;
    if (cut)
        replay_cut(user, g, cut);
    for (uint64_t slot = first; slot <= last && last - first < REPLAY_SLOTS_MAX; slot++)
        if (!is_dead(user, g, slot, e))
            set_lost(g, slot, e);
}

/* Entries that are committed at this point of the log are final. Applying them now frees
 * overwritten pages at once. */
static void on_commit(void *user, uint64_t group, uint64_t slot)
{
    struct group *g = store_group(user, group);
    if (!g)
        return;
    if (slot > g->replay_commit)
        g->replay_commit = slot;
    apply_what_can_be(user, g);
}

/* Ignore a record from before the checkpoint, because the checkpoint contains its effect. The
 * resync that it asked for may be complete by now, and a later record may have rotted. */
static void on_needs_resync(void *user, const struct wal_needs_resync *n)
{
    struct store *s = user;
    struct group *g = store_group(s, n->group);
    bool old = g && (n->slot <= g->page_applied.slot || wal_replay_is_covered(s->wal));
    MARK_IF(old, "replay: NEEDS_RESYNC older than the checkpoint");
    if (g && !old)
        g->needs_resync = n->on;
}

/* ---- after the last record ---- */

/* Returns true if the log leads to the last entry that the checkpoint applied. If batches rotted at
 * the end of the log, it may instead lead to entries that they had cut, which were never chosen. */
static bool leads_to_applied(struct group *g)
{
    const struct log_pos *applied = &g->page_applied;
    if (applied->slot <= g->log.base.slot)
        return true;
    const struct slot_info *i = applied->slot <= g->last ? log_slot(g, applied->slot) : NULL;
    return i && i->state != SLOT_NONE && ballot_equal(&g->ballots[i->ballot], &applied->e);
}

/* Raises the floor above missing values. The extents have all data up to the checkpoint's applied
 * slot, so a missing value there only means that peers cannot fetch it from this replica. */
static void settle_floor(struct group *g)
{
    uint64_t floor = g->log.base.slot, applied = g->page_applied.slot;
    bool known = true;
    for (uint64_t slot = floor + 1; slot <= applied && slot <= g->last; slot++) {
        const struct slot_info *i = log_slot(g, slot);
        if (i->state == SLOT_VALUE && known)
            continue;
        floor = slot;
        known = i->state != SLOT_NONE; /* The base needs this slot's ballot. */
    }
    if (!known || !leads_to_applied(g))
        floor = applied;
    if (floor == g->log.base.slot)
        return;
    MARK("replay: floor raised above values that are gone");
    struct log_pos base = g->page_applied;
    if (floor < applied)
        base = (struct log_pos){floor, g->ballots[log_slot(g, floor)->ballot]};
    uint64_t last = g->last;
    for (uint64_t slot = g->log.base.slot + 1; slot <= floor && slot <= last; slot++) {
        struct slot_info *i = log_slot(g, slot);
        if (i->state == SLOT_LOST)
            g->n_lost--;
        large_forget(g, slot, i);
        entry_unref(i->entry);
        *i = (struct slot_info){.state = SLOT_NONE};
    }
    g->log.base = base;
    if (g->last < floor)
        g->last = floor;
}

/* Returns NULL, or the reason why the log is invalid. */
static const char *settle_log(struct group *g)
{
    g->log.n = 0;
    const struct slot_info *before = NULL;
    for (uint64_t slot = g->log.base.slot + 1; slot <= g->last; slot++) {
        const struct slot_info *i = log_slot(g, slot);
        if (i->state == SLOT_NONE)
            return "has a gap";
        if (g->log.n == RUNS_MAX && (!before || before->ballot != i->ballot))
            return "has too many ballot changes";
        runs_append(&g->log, slot, &g->ballots[i->ballot]);
        before = i;
        if (slot <= g->applied || !i->entry || i->entry->kind != ENTRY_MEMBER)
            continue;
        g->uncommitted = i->entry->u[0].membership;
        g->uncommitted.slot = slot;
    }
    /* The checkpoint may have a membership whose entry has lost its value. */
    const struct membership *m = &g->page_uncommitted;
    if (m->n_voters && !g->uncommitted.n_voters && m->slot > g->applied && m->slot <= g->last &&
        log_slot(g, m->slot)->state == SLOT_LOST)
        g->uncommitted = *m;
    if (g->n_lost > LOST_MAX)
        return "has too many lost entries";
    return g->last < g->applied ? "ends before the last applied slot" : NULL;
}

/* P9: a membership is proposed only after the previous membership is committed. A later membership
 * therefore proves that commit, even if the commit is not on disk. */
static void tell_memberships(const struct store *s, struct group *g, struct store_group_state *st)
{
    const struct uuid *self = &s->sb.identity;
    for (uint64_t slot = g->applied + 1; slot < g->uncommitted.slot; slot++) {
        const struct entry *e = log_slot(g, slot)->entry;
        if (!e || e->kind != ENTRY_MEMBER)
            continue;
        MARK("replay: a membership that another one confirms");
        st->retired |= membership_has_voter(&st->committed, self);
        st->committed = e->u[0].membership;
        st->committed.slot = slot;
    }
    st->retired = st->retired && !membership_has_voter(&st->committed, self);
}

static void tell_group(struct store *s, struct group *g)
{
    uint64_t *lost = store_calloc(LOST_MAX, sizeof *lost);
    uint32_t n = 0;
    for (uint64_t slot = g->log.base.slot + 1; slot <= g->last && n < LOST_MAX && g->n_lost > 0;
         slot++)
        if (log_slot(g, slot)->state == SLOT_LOST)
            lost[n++] = slot;
    struct store_group_state st = {
        .group = g->id,
        .size_blocks = g->size_blocks,
        .promised = g->promised,
        .max_lease_ns = g->max_lease_ns,
        .log = &g->log,
        .n_lost = n,
        .lost = lost,
        .committed = g->committed,
        .uncommitted = g->uncommitted,
        .commit = g->applied,
        .needs_resync = g->needs_resync,
        .retired = g->retired,
    };
    tell_memberships(s, g, &st);
    s->cb.on_group(s->cb.user, &st);
    free(lost);
}

/* Marks as used the slabs of large writes that the current map does not have yet, unless neither
 * the overlay nor an entry refers to them any more. */
static bool claim_refs(struct store *s)
{
    list_for_each(n, &s->overlay_regions[s->gen]) {
        const struct region *r = container_of(n, struct region, overlay_link[s->gen]);
        for (unsigned l = 0; l < REGION_LEAVES; l++) {
            const struct oleaf *o = overlay_leaf(r, s->gen, l);
            for (unsigned i = 0; o && o->ref && i < LEAF_SLABS; i++) {
                const struct oref *ref = o->ref[i];
                if (ref && !slab_claim(s, ref->slab))
                    return false;
                if (ref && bit_get(r->entry->mapped, l * LEAF_SLABS + i))
                    slab_is_for_another(s, ref->slab);
            }
        }
    }
    for (unsigned p = 0; p < GROUPS_MAX; p++) {
        struct group *g = s->groups[p];
        for (uint64_t slot = g ? g->applied + 1 : 1; g && slot <= g->last; slot++) {
            const struct slot_ref *ref = log_slot(g, slot)->ref;
            for (uint32_t k = 0; ref && k < ref->n; k++)
                if (!slab_claim(s, ref->slab[k]))
                    return false;
        }
    }
    return true;
}

static void settle(struct store *s)
{
    for (unsigned p = 0; p < GROUPS_MAX; p++) {
        struct group *g = s->groups[p];
        if (!g)
            continue;
        settle_floor(g);
        const char *problem = settle_log(g);
        if (problem) {
            MARK("replay: refused, the log makes no sense");
            opening_done(s, -EBADMSG, "wal: the log of group %llu %s", (unsigned long long)g->id,
                         problem);
            return;
        }
    }
    if (s->replay_misrefers || !claim_refs(s)) {
        MARK("replay: refused, a slab has two owners");
        opening_done(s, -EBADMSG, "wal: an entry refers to a slab that is already in use");
        return;
    }
    s->ready = true;
    tails_count(s);
    slabs_reserve_again(s);
    for (unsigned p = 0; p < GROUPS_MAX; p++)
        if (s->groups[p])
            tell_group(s, s->groups[p]);
    store_publish(s);
    if (store_dirty(s))
        store_touch(s);
    store_schedule_kick(s);
    opening_done(s, 0, NULL);
}

/* ---- uncommitted large writes: each value is loaded from its slabs, or is lost ---- */

static void fill_refs(struct store *s);

static void on_filled(void *user, struct entry *e, int err)
{
    struct store *s = user;
    struct group *g = s->groups[s->fill_page];
    if (err) {
        MARK("replay: the slabs of an entry are rotten");
        struct slot_info *i = log_slot(g, s->fill_slot);
        uint32_t ballot = i->ballot;
        large_forget(g, s->fill_slot, i);
        entry_unref(i->entry);
        *i = (struct slot_info){.state = SLOT_LOST, .ballot = ballot};
        g->n_lost++;
    }
    entry_unref(e);
    s->fill_slot++;
    fill_refs(s);
}

static void fill_refs(struct store *s)
{
    for (; s->fill_page < GROUPS_MAX; s->fill_page++, s->fill_slot = 0) {
        struct group *g = s->groups[s->fill_page];
        if (!g)
            continue;
        /* Skip committed entries that wait for an earlier lost entry. As with applied entries,
         * their slabs may contain newer blocks. */
        if (s->fill_slot <= store_committed(g))
            s->fill_slot = store_committed(g) + 1;
        for (; s->fill_slot <= g->last; s->fill_slot++) {
            const struct slot_ref *ref = log_slot(g, s->fill_slot)->ref;
            if (!ref || !ref->compact)
                continue;
            MARK("replay: an entry's value is read from its slabs");
            large_fill(s, g, s->fill_slot, on_filled, s);
            return;
        }
    }
    settle(s);
}

static void on_done(void *user, int err, const char *why)
{
    struct store *s = user;
    if (err) {
        opening_done(s, err, "wal: %s", why);
        return;
    }
    if (s->dead) /* Applying an entry failed. */
        return;
    if (s->replay_unknown) {
        MARK("replay: refused, creation of a group lost");
        opening_done(s, -EBADMSG,
                     "wal: group %llu has entries, but the record of its creation is lost",
                     (unsigned long long)s->replay_unknown);
        return;
    }
    /* Rot in the newest batches can end the WAL before the redo position. The checkpoint contains
     * the effects of those batches, and names their entries above `applied`. A batch that was
     * written there since may also extend across the redo position. */
    if (s->root->redo_lsn > wal_head_lsn(s->wal))
        s->root->redo_lsn = wal_head_lsn(s->wal);
    s->root->redo_lsn = wal_position_at(s->wal, s->root->redo_lsn).lsn;
    for (unsigned p = 0; p < GROUPS_MAX; p++) {
        struct group *g = s->groups[p];
        if (!g)
            continue;
        /* The commit does not cover entries that are appended to these slots later. */
        if (g->replay_commit > g->last)
            g->replay_commit = g->last;
        apply_what_can_be(s, g);
    }
    fill_refs(s);
}

static bool slab_place(void *user, uint32_t slab, struct dev **ret_dev, uint64_t *ret_off)
{
    struct store *s = user;
    if (slab >= s->slabs_total)
        return false;
    *ret_dev = slab_dev(s, slab);
    *ret_off = slab_offset(s, slab);
    return true;
}

static struct dev *slab_dev_at(void *user, uint32_t i)
{
    struct store *s = user;
    return i < s->sb.n_extents ? s->extents[i].dev : NULL;
}

void replay_begin(struct store *s)
{
    struct wal_replay replay = {
        .on_group = on_group,
        .on_promise = on_promise,
        .on_cut = on_cut,
        .on_entry = on_entry,
        .on_lost = on_lost,
        .on_commit = on_commit,
        .on_needs_resync = on_needs_resync,
        .slab_place = slab_place,
        .slab_dev = slab_dev_at,
        .on_done = on_done,
        .user = s,
    };
    wal_recover(s->wal, s->root, &replay);
}
