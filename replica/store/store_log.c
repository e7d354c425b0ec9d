/* SPDX-License-Identifier: Apache-2.0 */
/* The groups' logs: persistence in the order of the acceptor's effects, durability, apply, room and
 * values. store.h describes the functions. Every change of a log passes through this file, which
 * asserts the caller's side of the contract. */
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/store/write/stable.h"
#include "replica/store/store_internal.h"

#define COMMIT_EVERY_SLOTS 64u
/* Credits end this far before a log's limit, for streams that do not depend on them. */
#define SLOTS_MARGIN 4096u
/* Front ends cut requests at multiples of 256 KiB (F8). A batch waits for the parts of 1 MiB. */
#define REQUEST_CUT_BLOCKS 64u
#define REQUEST_AWAITED_BYTES (1u << 20)

/* Returns a group that must exist, and records that its page is about to change. */
static struct group *changed_group(struct store *s, uint64_t id)
{
    struct group *g = store_existing_group(s, id);
    groups_touch(&s->groups, g);
    env_note_change(&s->env);
    return g;
}

/* ---- durability ---- */

static struct awaited_record *awaited_at(const struct store *s, uint64_t index)
{
    return &s->awaited.record[index & (s->awaited.cap - 1)];
}

/* Returns the token for a record whose durability is to be reported. */
static uint64_t await_record(struct store *s, struct group *g, uint64_t seq)
{
    if (s->awaited.tail - s->awaited.head == s->awaited.cap) {
        uint64_t cap = s->awaited.cap ? 2 * s->awaited.cap : 256;
        struct awaited_record *ring = must_calloc(cap, sizeof *ring);
        for (uint64_t index = s->awaited.head; index < s->awaited.tail; index++)
            ring[index & (cap - 1)] = *awaited_at(s, index);
        free(s->awaited.record);
        s->awaited.record = ring;
        s->awaited.cap = cap;
    }

    uint64_t token = env_next_token(&s->env);
    *awaited_at(s, s->awaited.tail++) =
        (struct awaited_record){.token = token, .seq = seq, .group = g};
    return token;
}

void store_charge(struct store *s, uint32_t bytes)
{
    if (s->awaited.head == s->awaited.tail)
        return;
    awaited_at(s, s->awaited.tail - 1)->charged_bytes += bytes;
    s->awaited.charged_bytes += bytes;
}

uint64_t store_charged_bytes(const struct store *s)
{
    return s->awaited.charged_bytes;
}

uint64_t store_flush_ns(const struct store *s)
{
    struct wal_stats stats;
    wal_get_stats(s->wal, &stats);
    return stats.flush_ns;
}

static void call_once(struct callback *c)
{
    struct callback copy = *c;
    c->fn = NULL;
    if (copy.fn)
        copy.fn(copy.user, 0);
}

static void report_durable(struct store *s, struct group *g)
{
    uint64_t seq = g->durable_seq;
    bool has_news = seq > 0 || g->has_recorded;
    g->durable_seq = 0;
    g->has_recorded = false;

    if (has_news && !g->dropped)
        s->cb.on_durable(s->cb.user, g->id, seq);
    if (!s->env.dead && g->awaited_token <= s->env.durable_token)
        call_once(g->dropped ? &g->on_dropped : &g->resync.on_marked);
}

/* Reports the records up to the token as durable, with one call for each group. */
void store_on_wal_durable(void *user, uint64_t token)
{
    struct store *s = user;
    struct list changed;
    list_init(&changed);

    /* A failed write of slabs holds back the records from its batch on. */
    token = large_on_durable(&s->large, token);
    if (token <= s->env.durable_token)
        return;

    s->env.durable_token = token;
    env_note_room(&s->env);

    while (s->awaited.head < s->awaited.tail && awaited_at(s, s->awaited.head)->token <= token) {
        const struct awaited_record *r = awaited_at(s, s->awaited.head++);
        s->awaited.charged_bytes -= r->charged_bytes;
        s->awaited.large_bytes -= r->large_bytes;
        if (r->seq > 0)
            r->group->durable_seq = r->seq;
        r->group->recorded = max_u64(r->group->recorded, r->commit);
        r->group->has_recorded |= r->commit > 0;
        if (list_empty(&r->group->durable_link))
            list_push_back(&changed, &r->group->durable_link);
    }

    /* The stamp must cover the batch before any reply does. No reply depends on the other batches,
     * so losing them at the end of the log is harmless. */
    if (!list_empty(&changed))
        s->starts.now.batch = wal_durable_seq(s->wal);

    for (struct list *n; (n = list_pop_front(&changed));)
        if (!s->env.dead)
            report_durable(s, container_of(n, struct group, durable_link));
}

void store_on_wal_placed(void *user, const struct entry *e, struct wal_place place)
{
    struct store *s = user;
    struct group *g = groups_find(&s->groups, e->group);
    large_submit(&s->large); /* The batch is closed, so its slabs are complete. */

    /* The entry may have been cut in the meantime. */
    bool is_in_log = g && e->slot > g->log.base.slot && e->slot <= g->log.last;
    if (is_in_log && slot_at(&g->log, e->slot)->entry == e)
        slot_at(&g->log, e->slot)->place = place;
}

void store_on_wal_error(void *user, int err)
{
    struct store *s = user;
    env_fail(&s->env, err, "cannot write the WAL");
}

unsigned store_count_wal_competitors(void *user)
{
    const struct store *s = user;
    bool has_checkpoint = s->checkpoint.state != CHECKPOINT_IDLE;
    return s->env.n_reads[0] + s->env.n_reads[1] +
           (has_checkpoint ? s->env.options.write_back_depth : 0);
}

void store_on_large_rewritten(void *user, const struct entry *e)
{
    struct store *s = user;
    const struct group *g = groups_find(&s->groups, e->group);
    struct slot_info *info = slot_at(&g->log, e->slot);

    assert(info->entry == e && info->large);
    large_forget(&s->large, info->large);
    info->large = NULL;
    /* The blocks are in the WAL now, so write-back will need places for them. */
    store_reserve_entry(s, g, info);
}

/* ---- groups ---- */

bool store_can_create(const struct store *s, uint64_t group)
{
    return group != 0 && !groups_find(&s->groups, group) && s->groups.n_used < s->groups.n_pages;
}

void store_create_group(struct store *s, const struct wal_group *created, uint64_t seq)
{
    if (s->env.dead)
        return;

    assert(s->env.ready && store_can_create(s, created->group));
    struct group *g = groups_create(&s->groups, created, wal_head_lsn(s->wal));
    wal_append_group(s->wal, await_record(s, g, seq), created);
    env_note_change(&s->env);
}

void store_forget_group(struct store *s, struct group *g)
{
    groups_drop(&s->groups, g);
    damage_forget_group(&s->damage, g->page);
    resyncs_forget_group(&s->resyncs, g);
    env_note_change(&s->env);
    env_note_room(&s->env);
}

void store_drop_group(struct store *s, uint64_t group, void (*fn)(void *user, int err), void *user)
{
    struct group *g = groups_find(&s->groups, group);
    assert(g || s->env.dead);
    if (!g)
        return;

    g->on_dropped = (struct callback){fn, user};
    g->awaited_token = await_record(s, g, 0);
    wal_append_drop(s->wal, g->awaited_token, group);

    /* A successor with the same id must begin in a later batch (group_page.created_lsn). */
    wal_cut_position(s->wal);
    store_forget_group(s, g);
}

void store_quarantine(struct store *s, const struct wal_quarantine *q, uint64_t seq)
{
    if (s->env.dead)
        return;

    struct group *g = changed_group(s, q->group);
    g->quarantined = q->on;
    g->identity = q->identity;
    wal_append_quarantine(s->wal, await_record(s, g, seq), q);
    repairs_cancel(&s->repairs, g);
}

void store_apply_join(struct store *s, struct group *g, const struct wal_group *joined)
{
    g->quarantined = false;
    g->identity = joined->identity;
    groups_set_committed(g, &joined->membership);
    groups_set_needs_resync(&s->groups, g, true);
    groups_touch(&s->groups, g);
    env_note_change(&s->env);
}

void store_join_group(struct store *s, const struct wal_group *joined, uint64_t seq)
{
    if (s->env.dead)
        return;

    struct group *g = store_existing_group(s, joined->group);
    store_apply_join(s, g, joined);
    g->membership_token = await_record(s, g, seq);
    wal_append_group(s->wal, g->membership_token, joined);
    g->resync.on_marked.fn = NULL;
    resyncs_cancel_completion(g);
}

/* ---- persistence ---- */

void store_promise(struct store *s, uint64_t group, const struct ballot *b, uint64_t max_lease_ns,
                   uint64_t seq)
{
    if (s->env.dead)
        return;

    struct group *g = changed_group(s, group);
    assert(ballot_compare(b, &g->promised) >= 0);
    g->promised = *b;
    g->max_lease_ns = max_u64(g->max_lease_ns, max_lease_ns);
    wal_append_promise(s->wal, await_record(s, g, seq), group, b, g->max_lease_ns);
}

void store_cut(struct store *s, uint64_t group, uint64_t slot, uint64_t seq)
{
    if (s->env.dead)
        return;

    struct group *g = changed_group(s, group);
    assert(slot > g->applied); /* A4: nothing committed is cut. */
    assert(g->resync.starting == RESYNC_START_NONE);
    groups_cut(&s->groups, g, slot);
    wal_append_cut(s->wal, await_record(s, g, seq), group, slot);
    env_note_room(&s->env);
}

/* A large write has taken its data blocks already. If the region table is full, applying the entry
 * will fail. */
void store_reserve_entry(struct store *s, const struct group *g, struct slot_info *info)
{
    const struct entry *e = info->entry;
    groups_reserve(&s->groups, info, budget_charge(g, e) - (info->large ? e->nblocks : 0));
    struct entry_ranges to = entry_ranges_of(e);
    for (unsigned k = 0; k < to.n && group_needs_regions(g, e, to.block[k]); k++) {
        map_make_region(&s->map, g->page, to.block[k] / REGION_BLOCKS);
        map_make_region(&s->map, g->page, (to.block[k] + to.nblocks - 1) / REGION_BLOCKS);
    }
}

static void append_commit(struct store *s, struct group *g)
{
    g->logged_commit = g->applied;
    wal_append_commit(s->wal, env_next_token(&s->env), g->id, group_commit(g));
}

/* Applying an entry can return reservations, for example if it trims blocks that are not written
 * back yet. A crash undoes that unless the commit is in the WAL. The commits must therefore precede
 * an entry that may need the returned space, or write-back could lack room after the crash (N6). */
static void log_commits_before(struct store *s, const struct group *g, const struct entry *e)
{
    uint64_t spare = budget_spare(&s->budget, RESERVE_TRIM);
    if (s->returned_blocks == 0 || s->returned_blocks + budget_charge(g, e) <= spare)
        return;

    groups_for_each_active(other, &s->groups) {
        /* The commit of a group whose resync is beginning could apply entries that were never
         * chosen. */
        bool may_log = !other->dropped && other->resync.starting == RESYNC_START_NONE;
        if (may_log && other->applied > other->logged_commit)
            append_commit(s, other);
    }
    s->returned_blocks = 0;
}

/* The slot gets the entry in the form in which this member stores it. */
static struct slot_info *set_value(struct store *s, struct group *g, struct entry *e)
{
    /* Appends wait until the beginning of a resync is durable
     * (docs/internals/resync.md#3-beginning-a-resync). */
    assert(g->resync.starting == RESYNC_START_NONE && e->slot <= BIRTH_MAX);

    struct slot_info *info = slot_at(&g->log, e->slot);
    *info = (struct slot_info){
        .state = SLOT_VALUE,
        .entry = erasure_split(s->env.reactor->arena, e, member_position(&g->identity))};
    if (e->kind == ENTRY_MEMBER)
        groups_set_uncommitted(g, &e->u[0].membership, e->slot);
    return info;
}

/* Returns NULL if the WRITE, which is the newest awaited record, must go to the WAL instead. */
static struct large_value *append_to_slabs(struct store *s, struct group *g, struct entry *e,
                                           uint64_t token)
{
    budget_note_write(&s->budget, g);
    if (entry_ranges_of(e).nblocks < SLAB_BLOCKS)
        return NULL;

    awaited_at(s, s->awaited.tail - 1)->large_bytes = (uint32_t)entry_payload_bytes(e);
    s->awaited.large_bytes += entry_payload_bytes(e);

    if (!large_is_cheaper(&s->large, s->awaited.large_bytes))
        return NULL;
    struct large_value *v =
        budget_ask_for_slabs(&s->budget, e) ? large_append(&s->large, e, token) : NULL;
    MARK_IF(!v, "large: no slabs to spare, written twice");
    return v;
}

/* Returns true if a WRITE is probably followed by another part of its request: it ends where front
 * ends cut requests, and recent requests were longer. */
static bool may_continue(const struct store *s, const struct entry *e)
{
    return e->kind == ENTRY_WRITE && (e->block + e->nblocks) % REQUEST_CUT_BLOCKS == 0 &&
           s->awaited.large_bytes < min_u64(s->large.load_bytes, REQUEST_AWAITED_BYTES);
}

void store_append(struct store *s, struct entry *e, uint64_t seq)
{
    if (s->env.dead)
        return;

    struct group *g = changed_group(s, e->group);
    assert(e->slot == g->log.last + 1);
    assert((e->kind == ENTRY_WRITE) == (e->payload != NULL));

    /* After a restart of the whole cluster, a front end must keep in memory all entries above the
     * highest commit that any replica still knows. So appends log the commit too, and not only
     * checkpoints. */
    if (g->applied >= g->logged_commit + COMMIT_EVERY_SLOTS)
        append_commit(s, g);
    log_commits_before(s, g, e);

    slot_index_extend(&g->log, e->slot);
    slot_index_add_ballot(&g->log, e->slot, &e->e);
    struct slot_info *info = set_value(s, g, e);
    e = info->entry;

    /* A large write may go to slabs. Every other entry goes to the WAL with its payload. */
    uint64_t token = await_record(s, g, seq);
    if (e->kind == ENTRY_WRITE)
        info->large = append_to_slabs(s, g, e, token);
    if (!info->large)
        wal_append_entry(s->wal, token, e, false);
    if (!info->large && may_continue(s, e))
        wal_expect_write(s->wal);

    store_reserve_entry(s, g, info);
    log_space_note_group(&s->log_space, g);
    log_space_recount(&s->log_space);
}

void store_refill(struct store *s, struct entry *e, uint64_t seq)
{
    if (s->env.dead)
        return;

    struct group *g = changed_group(s, e->group);
    struct log_pos named = slot_index_pos(&g->log, e->slot);
    assert(e->slot > g->applied && ballot_equal(&named.e, &e->e) &&
           slot_at(&g->log, e->slot)->state == SLOT_LOST);

    log_commits_before(s, g, e);
    g->n_lost--;
    struct slot_info *info = set_value(s, g, e);
    e = info->entry;
    wal_append_entry(s->wal, await_record(s, g, seq), e, true);
    store_reserve_entry(s, g, info);
}

void store_needs_resync(struct store *s, uint64_t group, bool on, void (*fn)(void *user, int err),
                        void *user)
{
    if (s->env.dead)
        return;

    struct group *g = changed_group(s, group);

    /* No log can restore the blocks that a resync has marked stale. */
    on |= g->resync.since != GROUP_SINCE_NONE;
    groups_set_needs_resync(&s->groups, g, on);
    g->resync.on_marked = (struct callback){fn, user};
    g->awaited_token = await_record(s, g, 0);
    wal_append_needs_resync(s->wal, g->awaited_token, group, g->applied + 1, on);

    if (on)
        resyncs_cancel_completion(g);
}

void store_set_divergence(struct store *s, uint64_t group, const struct divergence_record *d)
{
    changed_group(s, group)->divergence = *d;
    store_checkpoint(s);
}

const struct peer_stamps *store_peer_stamps(const struct store *s, uint64_t group)
{
    return &store_existing_group(s, group)->stamps;
}

void store_set_peer_stamps(struct store *s, uint64_t group, const struct peer_stamps *stamps)
{
    changed_group(s, group)->stamps = *stamps;
}

/* ---- apply ---- */

/* The table follows every entry, even if a learner ignores its membership. */
static void apply_membership(struct store *s, struct group *g, const struct entry *e)
{
    struct membership m = e->u[0].membership;
    const struct table_change *change = &e->u[0].table_change;
    const struct group_table *table = g->snapshots.table;
    m.slot = e->slot;
    if (change->verb != TABLE_KEEP || m.label.table_version != table_version(table))
        groups_set_table(&s->groups, g,
                         table_apply(table, change, &m, &(struct log_pos){e->slot, e->e}));

    groups_set_committed(g, &m);
    if (g->uncommitted && g->uncommitted->slot <= e->slot)
        groups_set_uncommitted(g, NULL, 0);
}

/* Applies entries in slot order (A6). The overlay takes over each entry's reservation. */
void store_apply(struct store *s, struct group *g, uint64_t through)
{
    while (g->applied < through && !s->env.dead) {
        struct slot_info *info = slot_at(&g->log, g->applied + 1);
        struct entry *e = info->entry;
        assert(info->state == SLOT_VALUE && e);
        if (e->kind == ENTRY_MEMBER)
            apply_membership(s, g, e);
        else if (e->nblocks > 0)
            blocks_apply(&s->blocks, g, e, info->large);

        g->applied++;
        /* Only a stable entry arrives empty (T4). */
        if (e->kind == ENTRY_EMPTY)
            stable_raise(&s->blocks, &s->budget, g, e->slot);
        log_history_add(&g->history, &(struct log_pos){.slot = g->applied, .e = e->e});

        groups_reserve(&s->groups, info, 0);
        if (info->large)
            large_applied(&s->large, info->large);

        /* The value can be read from the disk from now on, unless its record is being copied
         * forward. */
        if (!info->copied) {
            info->entry = NULL;
            entry_unref(e);
        }
    }
}

/* The place of an entry that was copied forward is that of its copy, which may be in flight. */
static bool is_durable(const struct store *s, const struct slot_info *info)
{
    return info->copied ||
           (info->place.desc_lsn > 0 && info->place.desc_lsn < wal_durable_lsn(s->wal));
}

void store_commit(struct store *s, uint64_t group, uint64_t slot)
{
    if (s->env.dead || slot <= store_applied(s, group))
        return;

    struct group *g = changed_group(s, group);
    assert(slot <= g->log.last && g->resync.starting == RESYNC_START_NONE);
    assert(is_durable(s, slot_at(&g->log, slot)));

    uint64_t membership = g->committed.slot;
    uint32_t recoveries = g->committed.label.recoveries;
    uint64_t reserved = budget_reserved(&s->budget);
    store_apply(s, g, slot);
    s->returned_blocks += minus_u64(reserved, budget_reserved(&s->budget));

    /* Log the commit of a membership at once. The voter that is being replaced may be gone, and
     * only a commit replaces it (docs/internals/resync.md#6-membership). */
    bool has_new_membership =
        g->committed.slot != membership || g->committed.label.recoveries != recoveries;
    if (has_new_membership && !s->env.dead) {
        append_commit(s, g);
        g->membership_token = s->env.token;
    }

    log_space_note_group(&s->log_space, g);
    env_note_room(&s->env);
    /* Blocks from peers may have waited for this slot. */
    repairs_resume(&s->repairs, g);
    resyncs_resume_exchanges(&s->resyncs, g);

    if (s->cb.on_applied && !s->env.dead && !g->dropped)
        s->cb.on_applied(s->cb.user, group, g->applied);
}

uint64_t store_durable_membership(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    bool durable =
        g && g->resync.starting == RESYNC_START_NONE && g->membership_token <= s->env.durable_token;
    return durable ? g->committed.slot : 0;
}

uint64_t store_known_commit(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    return g ? group_commit(g) : 0;
}

bool store_is_checkpointed(const struct store *s, uint64_t group)
{
    const struct group *g = store_existing_group(s, group);
    return !g->dirty && !g->checkpoint.image;
}

uint64_t store_unapplied_bytes(const struct store *s, uint64_t group)
{
    const struct group *g = store_existing_group(s, group);
    uint64_t bytes = 0;
    for (uint64_t slot = g->applied + 1; slot <= g->log.last; slot++) {
        const struct slot_info *info = slot_at(&g->log, slot);
        if (info->entry && !info->large)
            bytes += entry_payload_bytes(info->entry);
    }
    return bytes;
}

uint64_t store_applied(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    return g ? g->applied : 0;
}

const struct log_history *store_history(const struct store *s, uint64_t group)
{
    return &store_existing_group(s, group)->history;
}

const struct divergence_record *store_divergence(const struct store *s, uint64_t group)
{
    return &store_existing_group(s, group)->divergence;
}

/* ---- the stable slot ---- */

void store_record_commit(struct store *s, uint64_t group, uint64_t wanted)
{
    if (s->env.dead)
        return;
    struct group *g = store_existing_group(s, group);

    /* Only the commits of complete copies make a slot stable (T1). */
    bool counts =
        membership_has_stable_slot(&g->committed) && !group_is_witness(g) && !g->resync.needed;
    if (!counts || g->recording >= min_u64(wanted, g->applied) || !store_can_promise(s))
        return;

    g->recording = g->logged_commit = g->applied;
    uint64_t token = await_record(s, g, 0);
    awaited_at(s, s->awaited.tail - 1)->commit = g->applied;
    wal_append_commit(s->wal, token, g->id, group_commit(g));
    env_kick(&s->env);
}

uint64_t store_recorded(const struct store *s, uint64_t group)
{
    return store_existing_group(s, group)->recorded;
}

void store_raise_stable(struct store *s, uint64_t group, uint64_t slot)
{
    stable_raise(&s->blocks, &s->budget, store_existing_group(s, group), slot);
}

uint64_t store_stable(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    return g ? g->stable : 0;
}

bool store_has_stable_entries(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    if (!g || g->stable > 0)
        return true;

    for (uint64_t slot = g->applied + 1; slot <= g->log.last; slot++) {
        const struct entry *e = slot_at(&g->log, slot)->entry;
        if (e && e->kind == ENTRY_EMPTY)
            return true;
    }
    return false;
}

bool store_awaits_stable(const struct store *s, uint64_t group)
{
    const struct group *g = groups_find(&s->groups, group);
    return g && g->stable < g->applied && stable_has_regions(&s->map, g);
}

/* ---- room and credits ---- */

static bool is_running(const struct store *s)
{
    return s->env.ready && !s->env.dead;
}

/* Returns `granted`. A refusal makes checkpoints urgent, and leads to on_room. */
static bool note_answer(struct store *s, bool granted)
{
    if (!granted && !s->env.caller_waits) {
        s->env.caller_waits = true;
        env_kick(&s->env);
    }
    return granted;
}

bool store_has_room(struct store *s)
{
    const struct arena *a = s->env.reactor->arena;
    uint64_t overlay = overlay_bytes(&s->overlay);

    /* Short memory counts only if a checkpoint can free some of it. */
    bool has_memory = overlay == 0 || arena_used_bytes(a) <= arena_limit_bytes(a) / 8 * 7;
    bool overlay_has_room = overlay <= s->env.options.overlay_bytes && has_memory;
    return note_answer(s, is_running(s) && log_space_has_room(&s->log_space) && overlay_has_room);
}

bool store_has_reserve(struct store *s, const struct entry *e)
{
    return note_answer(s, is_running(s) && log_space_has_margin(&s->log_space, e));
}

uint32_t store_can_take(struct store *s, struct entry *const *e, uint32_t n)
{
    uint32_t fit = is_running(s) ? budget_admits(&s->budget, e, n) : 0;

    /* The length of a group's log is limited too. */
    const struct group *g = fit > 0 ? groups_find(&s->groups, e[0]->group) : NULL;
    while (g && fit > 0 && e[fit - 1]->slot > g->log.base.slot + STORE_SLOTS_MAX)
        fit--;

    note_answer(s, fit == n);
    return fit;
}

bool store_can_take_recovered(struct store *s, struct entry *e)
{
    const struct group *g = groups_find(&s->groups, e->group);
    bool fits_log = g && e->slot <= g->log.base.slot + STORE_SLOTS_MAX;
    if (is_running(s) && fits_log && budget_admits_recovered(&s->budget, e))
        return true;
    return store_can_take(s, &e, 1) == 1;
}

/* This much space lets a checkpoint copy forward the entries that block the tail, one batch at a
 * time. */
bool store_can_promise(const struct store *s)
{
    return is_running(s) && wal_left(s->wal) >= wal_reserve(s->wal) / 4 * 3;
}

bool store_is_out_of_regions(const struct store *s)
{
    return budget_is_out_of_rows(&s->budget);
}

bool store_is_full(const struct store *s)
{
    return s->env.ready && !budget_expects_space(&s->budget) &&
           (store_is_out_of_regions(s) || budget_is_low(&s->budget));
}

void store_set_streams(struct store *s, uint32_t n)
{
    s->budget.n_streams = n;
    env_kick(&s->env);
}

void store_credits(struct store *s, uint64_t group, struct credits *ret)
{
    const struct group *g = groups_find(&s->groups, group);
    *ret = (struct credits){0};
    if (!g)
        return;
    budget_credits(&s->budget, g, ret);
    ret->slot_limit = g->log.base.slot + STORE_SLOTS_MAX - SLOTS_MARGIN;

    /* F8: only the full window invites entries of 1 MiB. If the WAL got nothing smaller, its flush
     * would seem as slow as their transfer, and they would be written twice for good. The load is
     * below one batch here, so half of the window is plenty. */
    ret->window_shift = s->large.wal_was_cheaper;
}

/* ---- values ---- */

struct value_read {
    struct blocks_op op;
    struct store *store;
    struct log_pos pos;
    struct entry *entry;
    void (*fn)(void *user, struct entry *e, int err);
    void *user;
};

/* Returns the slot if it still has the entry that was asked for, or NULL. */
static const struct slot_info *slot_of_read(const struct value_read *v)
{
    const struct slot_index *log = &v->op.group->log;
    struct ballot e;
    bool same = v->pos.slot > log->base.slot && slot_index_ballot(log, v->pos.slot, &e) &&
                ballot_equal(&e, &v->pos.e);
    return same ? slot_at(log, v->pos.slot) : NULL;
}

/* Returns a new reference to a stored entry as it was proposed. */
static struct entry *value_of(const struct store *s, const struct group *g, struct entry *stored)
{
    return erasure_join(s->env.reactor->arena, stored, member_position(&g->identity));
}

static void end_value_read(void *user, int err)
{
    struct value_read v = *(struct value_read *)user;
    const struct slot_info *info = slot_of_read(&v);
    if (err == -ESTALE && info && info->large) { /* Do not read the slabs again. */
        MARK("large: a value was overwritten where it stood");
        large_mark_gone(&v.store->large, info->large);
    }

    struct entry *value = err ? NULL : value_of(v.store, v.op.group, v.entry);
    blocks_op_free(user);
    entry_unref(v.entry);
    v.fn(v.user, value, err == -ESTALE && !info ? -ENOENT : err);
}

/* Continues store_value() with the entry's record from the WAL. The record of a large write has no
 * payload, which is then read from its slabs. */
static void on_record(void *user, struct entry *e, int err)
{
    struct value_read *v = user;
    const struct slot_info *info = slot_of_read(v);
    v->entry = e;

    if (err) /* -ESTALE means that the WAL's tail has passed the record. */
        end_value_read(v, err == -ESTALE ? -ENOENT : err == -ENOMEM ? err : -EIO);
    else if (e->group != v->op.group->id || e->slot != v->pos.slot ||
             !ballot_equal(&e->e, &v->pos.e))
        end_value_read(v, -EIO);
    else if (e->kind == ENTRY_EMPTY) /* It has no contents, so it is useless to a peer (T5). */
        end_value_read(v, -ESTALE);
    else if (e->kind != ENTRY_WRITE || e->payload) /* The record has the whole value. */
        end_value_read(v, 0);
    else if (!info || !info->large || info->large->n != format_ref_slabs(e->nblocks))
        end_value_read(v, info ? -EAGAIN : -ENOENT); /* The slot has changed during the read. */
    else if (!large_is_intact(&v->store->large, info->large))
        end_value_read(v, -ESTALE);
    else if (!(e->payload = buf_alloc(v->store->env.reactor->arena, entry_payload_bytes(e))))
        end_value_read(v, -ENOMEM);
    else
        large_read(&v->store->large, info->large, e, end_value_read, v);
}

void store_value(struct store *s, uint64_t group, uint64_t slot,
                 void (*fn)(void *user, struct entry *e, int err), void *user)
{
    struct group *g = groups_find(&s->groups, group);
    const struct slot_info *info =
        g && slot > g->log.base.slot && slot <= g->log.last ? slot_at(&g->log, slot) : NULL;

    if (!info || info->state == SLOT_LOST) {
        fn(user, NULL, info ? -ENODATA : -ENOENT);
    } else if (info->entry && info->entry->kind == ENTRY_EMPTY) {
        /* A witness got this entry without its contents, so it is useless to a peer (T5). */
        fn(user, NULL, -ESTALE);
    } else if (info->entry &&
               (info->entry->payload || !info->large)) { /* The whole value is in memory. */
        fn(user, value_of(s, g, info->entry), 0);
    } else if (info->large && !large_is_intact(&s->large, info->large)) {
        MARK("large: a value is gone");
        fn(user, NULL, -ESTALE);
    } else if (info->copied) { /* The record's new place is not durable yet. */
        fn(user, NULL, -EAGAIN);
    } else {
        struct value_read *v = blocks_op_new(&s->blocks, g, sizeof *v);
        *v = (struct value_read){
            .op = v->op, .store = s, .pos = slot_index_pos(&g->log, slot), .fn = fn, .user = user};
        wal_read_entry(s->wal, info->place, on_record, v);
    }
}
