/* SPDX-License-Identifier: Apache-2.0 */
/* The store's main entry points: groups, persistence in the order of the acceptor's effects,
 * durability, apply, values, room and credits. store.h gives the guarantees, and store_internal.h
 * describes the division into files. */
#include "replica/store/store_internal.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/mark.h"

void *store_calloc(size_t n, size_t size)
{
    void *p = calloc(n ? n : 1, size);
    /* A restart is better than an incomplete index. */
    if (!p)
        error_out_of_memory();
    return p;
}

void *store_realloc(void *p, size_t size)
{
    p = realloc(p, size);
    if (!p)
        error_out_of_memory();
    return p;
}

void store_fatal(struct store *s, int err, const char *what)
{
    if (s->dead)
        return;
    s->dead = true;
    if (s->cb.on_fatal)
        s->cb.on_fatal(s->cb.user, err, what);
}

/* ---- groups ---- */

struct group *store_group(const struct store *s, uint64_t id)
{
    for (unsigned i = 0; i < GROUPS_MAX; i++)
        if (s->group_ids[i] == id)
            return id ? s->groups[i] : NULL;
    return NULL;
}

struct group *store_group_new(struct store *s, const struct wal_group *wg, unsigned page)
{
    struct group *g = store_calloc(1, sizeof *g);
    g->store = s;
    g->id = wg->group;
    g->page = page;
    g->size_blocks = wg->size_blocks;
    g->committed = wg->membership;
    for (unsigned i = 0; i < wg->membership.n_learners; i++)
        g->needs_resync |= uuid_equal(&wg->membership.learner[i], &s->sb.identity);
    g->since = GROUP_SINCE_NONE;
    g->image = aligned_alloc(BLOCK_SIZE, sizeof *g->image);
    if (!g->image)
        error_out_of_memory();
    memset(g->image, 0, sizeof *g->image);
    s->groups[page] = g;
    if (s->groups_end <= page)
        s->groups_end = page + 1;
    s->group_ids[page] = g->id;
    return g;
}

bool store_can_create(const struct store *s, uint64_t group)
{
    if (group == 0 || store_group(s, group))
        return false;
    for (unsigned i = 0; i < GROUPS_MAX; i++)
        if (!s->groups[i])
            return true;
    return false;
}

/* ---- tokens: the WAL numbers all groups' records in one order ---- */

uint64_t store_next_token(struct store *s)
{
    return ++s->token;
}

static uint64_t token_for(struct store *s, struct group *g, uint64_t seq)
{
    uint64_t n = s->fifo_tail - s->fifo_head;
    if (n == s->fifo_cap) {
        uint64_t cap = s->fifo_cap ? 2 * s->fifo_cap : 256;
        struct token_record *f = store_calloc(cap, sizeof *f);
        for (uint64_t i = 0; i < n; i++)
            f[(s->fifo_head + i) & (cap - 1)] = s->fifo[(s->fifo_head + i) & (s->fifo_cap - 1)];
        free(s->fifo);
        s->fifo = f;
        s->fifo_cap = cap;
    }
    uint64_t token = store_next_token(s);
    s->fifo[s->fifo_tail++ & (s->fifo_cap - 1)] =
        (struct token_record){.token = token, .seq = seq, .group = g};
    return token;
}

static void needs_resync_durable(struct group *g, uint64_t token)
{
    if (!g->needs_resync_fn || g->needs_resync_token > token)
        return;
    void (*fn)(void *, int) = g->needs_resync_fn;
    g->needs_resync_fn = NULL;
    fn(g->needs_resync_user, 0);
}

void store_wal_durable(void *user, uint64_t token)
{
    struct store *s = user;
    struct group *changed[GROUPS_MAX];
    unsigned n = 0;
    /* If a slab write failed, its entry is durable only when the replacement record in the WAL is
     * (large.c). */
    token = large_on_durable(s, token);
    if (token <= s->durable_token)
        return;
    s->durable_token = token;
    while (s->fifo_head < s->fifo_tail &&
           s->fifo[s->fifo_head & (s->fifo_cap - 1)].token <= token) {
        const struct token_record *t = &s->fifo[s->fifo_head++ & (s->fifo_cap - 1)];
        t->group->durable_seq = t->seq;
        if (!t->group->durable_reported) {
            t->group->durable_reported = true;
            changed[n++] = t->group;
        }
    }
    for (unsigned i = 0; i < n; i++)
        changed[i]->durable_reported = false;
    for (unsigned i = 0; i < n && !s->dead; i++)
        s->cb.on_durable(s->cb.user, changed[i]->id, changed[i]->durable_seq);
    for (unsigned i = 0; i < s->groups_end && !s->dead; i++)
        if (s->groups[i])
            needs_resync_durable(s->groups[i], token);
    if (s->checkpoint.state == CHECKPOINT_COMMIT || s->checkpoint.state == CHECKPOINT_CONFIRM)
        checkpoint_advance(s);
    /* Entries that could not be copied forward before may be copied now. */
    if (s->told_full)
        store_schedule_kick(s);
}

void store_wal_placed(void *user, const struct entry *e, struct wal_place place)
{
    struct store *s = user;
    struct group *g = store_group(s, e->group);
    large_submit(s);
    /* The entry was cut in the meantime. */
    if (!g || e->slot <= g->log.base.slot || e->slot > g->last)
        return;
    struct slot_info *i = log_slot(g, e->slot);
    if (i->entry == e)
        i->place = place;
}

void store_wal_error(void *user, int err)
{
    /* The batch of these writes will never be closed, and closing the store waits for them. */
    large_submit(user);
    store_fatal(user, err, "cannot write the WAL");
}

/* ---- persistence ---- */

static void touch_group(struct store *s, const struct group *g)
{
    store_touch(s);
    if (g->last - g->log.base.slot > STORE_SLOTS_MAX / 2 || g->log.n > RUNS_MAX / 4 * 3)
        store_schedule_kick(s);
}

void store_create_group(struct store *s, const struct wal_group *wg, uint64_t seq)
{
    if (s->dead)
        return;
    assert(s->ready && store_can_create(s, wg->group));
    unsigned page = 0;
    while (s->groups[page])
        page++;
    struct group *g = store_group_new(s, wg, page);
    wal_append_group(s->wal, token_for(s, g, seq), wg);
    store_touch(s);
    store_publish(s);
}

void store_promise(struct store *s, uint64_t group, const struct ballot *b, uint64_t max_lease_ns,
                   uint64_t seq)
{
    struct group *g = store_group(s, group);
    if (s->dead)
        return;
    assert(g && ballot_compare(b, &g->promised) >= 0);
    g->promised = *b;
    if (max_lease_ns > g->max_lease_ns)
        g->max_lease_ns = max_lease_ns;
    wal_append_promise(s->wal, token_for(s, g, seq), group, b, g->max_lease_ns);
    store_touch(s);
}

void store_cut(struct store *s, uint64_t group, uint64_t slot, uint64_t seq)
{
    struct group *g = store_group(s, group);
    if (s->dead)
        return;
    assert(g && slot > g->applied); /* A4: nothing committed is cut */
    assert(g->resync_starting == RESYNC_START_NONE);
    log_cut(g, slot);
    wal_append_cut(s->wal, token_for(s, g, seq), group, slot);
    store_touch(s);
}

static void note_membership(struct group *g, const struct entry *e)
{
    if (e->kind != ENTRY_MEMBER)
        return;
    g->uncommitted = e->u[0].membership;
    g->uncommitted.slot = e->slot;
}

static void log_commit_now(struct store *s, struct group *g)
{
    g->commit_logged = g->applied;
    wal_append_commit(s->wal, store_next_token(s), g->id, store_committed(g));
}

static void log_membership(struct store *s, struct group *g)
{
    log_commit_now(s, g);
    g->membership_token = s->token;
}

/* Writes a COMMIT record every so many slots, and not only at checkpoints. After a restart of the
 * whole cluster, a front end must keep in memory all entries above the highest commit that any
 * replica still knows. */
static void log_commit(struct store *s, struct group *g)
{
    if (g->applied >= g->commit_logged + COMMIT_EVERY_SLOTS)
        log_commit_now(s, g);
}

void store_append(struct store *s, struct entry *e, uint64_t seq)
{
    struct group *g = store_group(s, e->group);
    if (s->dead)
        return;
    assert(g && e->slot == g->last + 1);
    /* Appends wait until the beginning of a resync is durable
     * (docs/internals/resync.md#3-beginning-a-resync). */
    assert(g->resync_starting == RESYNC_START_NONE);
    log_commit(s, g);
    log_extend(g, e->slot);
    *log_slot(g, e->slot) = (struct slot_info){.state = SLOT_VALUE, .entry = entry_ref(e)};
    runs_append(&g->log, e->slot, &e->e);
    note_membership(g, e);
    uint64_t token = token_for(s, g, seq);
    if (!large_append(s, g, e, token))
        wal_append_entry(s->wal, token, e, false);
    slabs_reserve_entry(s, g, e, log_slot(g, e->slot)->ref);
    if (e->kind == ENTRY_WRITE)
        slabs_note_write(s, g);
    touch_group(s, g);
    if (tails_are_long(s))
        tails_count(s);
}

void store_refill(struct store *s, struct entry *e, uint64_t seq)
{
    struct group *g = store_group(s, e->group);
    struct ballot named;
    if (s->dead)
        return;
    assert(g && e->slot > g->applied && paxos_log_at(&g->log, e->slot, &named) &&
           ballot_equal(&named, &e->e));
    struct slot_info *i = log_slot(g, e->slot);
    assert(i->state == SLOT_LOST && g->resync_starting == RESYNC_START_NONE);
    g->n_lost--;
    *i = (struct slot_info){.state = SLOT_VALUE, .entry = entry_ref(e)};
    note_membership(g, e);
    wal_append_entry(s->wal, token_for(s, g, seq), e, true);
    slabs_reserve_entry(s, g, e, NULL);
    touch_group(s, g);
}

void store_needs_resync(struct store *s, uint64_t group, bool on, void (*fn)(void *user, int err),
                        void *user)
{
    struct group *g = store_group(s, group);
    if (s->dead)
        return;
    assert(g);
    /* No log can restore the blocks that the resync has marked stale. */
    if (!on && g->since != GROUP_SINCE_NONE)
        on = true;
    g->needs_resync = on;
    g->needs_resync_token = store_next_token(s);
    g->needs_resync_fn = fn;
    g->needs_resync_user = user;
    wal_append_needs_resync(s->wal, g->needs_resync_token, group, g->applied + 1, on);
    store_touch(s);
    if (on)
        resync_cancel_completion(g);
}

/* ---- apply ---- */

/* Derives `retired` from the memberships, as the acceptor does. The store keeps the flag so that it
 * outlives those memberships. */
void store_set_committed(struct store *s, struct group *g, const struct membership *m)
{
    bool was = membership_has_voter(&g->committed, &s->sb.identity);
    g->committed = *m;
    if (membership_has_voter(m, &s->sb.identity))
        g->retired = false;
    else if (was)
        g->retired = true;
}

static void apply_membership(struct store *s, struct group *g, const struct entry *e)
{
    struct membership m = e->u[0].membership;
    m.slot = e->slot;
    store_set_committed(s, g, &m);
    if (g->uncommitted.n_voters && g->uncommitted.slot <= e->slot)
        memset(&g->uncommitted, 0, sizeof g->uncommitted);
}

/* A6: applies entries in slot order. The caller guarantees that they are committed and locally
 * durable. All of them are in memory. */
void store_apply(struct store *s, struct group *g, uint64_t through)
{
    while (g->applied < through && !s->dead) {
        struct slot_info *i = log_slot(g, g->applied + 1);
        struct entry *e = i->entry;
        assert(i->state == SLOT_VALUE && e);
        if (e->kind == ENTRY_WRITE || e->kind == ENTRY_TRIM || e->kind == ENTRY_ZERO)
            overlay_apply(s, g, e, i->ref);
        else if (e->kind == ENTRY_MEMBER)
            apply_membership(s, g, e);
        g->applied++;
        log_history_add(&g->history, &(struct log_pos){.slot = g->applied, .e = e->e});
        if (i->ref)
            large_applied(s, g, e, i->ref);
        if (!i->pinned) {
            i->entry = NULL;
            entry_unref(e);
        }
    }
    repairs_on_applied(s, g);
    resync_on_applied(s, g);
}

void store_commit(struct store *s, uint64_t group, uint64_t slot)
{
    struct group *g = store_group(s, group);
    assert(g);
    if (s->dead || slot <= g->applied)
        return;
    assert(slot <= g->last && g->resync_starting == RESYNC_START_NONE);
    uint64_t membership = g->committed.slot;
    store_apply(s, g, slot);
    /* Log the commit at once. The voter that is being replaced may be gone, and only a commit
     * replaces it (docs/internals/resync.md#6-membership). */
    if (g->committed.slot != membership && !s->dead)
        log_membership(s, g);
    store_touch(s);
    /* The next checkpoint frees the WAL space of these entries. */
    if (s->told_full)
        store_schedule_kick(s);
    if (s->cb.on_applied && !s->dead)
        s->cb.on_applied(s->cb.user, group, g->applied);
}

uint64_t store_durable_membership(const struct store *s, uint64_t group)
{
    const struct group *g = store_group(s, group);
    return g && g->resync_starting == RESYNC_START_NONE && g->membership_token <= s->durable_token
               ? g->committed.slot
               : 0;
}

uint64_t store_applied(const struct store *s, uint64_t group)
{
    const struct group *g = store_group(s, group);
    return g ? g->applied : 0;
}

const struct log_history *store_history(const struct store *s, uint64_t group)
{
    return &store_group(s, group)->history;
}

const struct divergence_record *store_divergence(const struct store *s, uint64_t group)
{
    return &store_group(s, group)->divergence;
}

void store_set_divergence(struct store *s, uint64_t group, const struct divergence_record *d)
{
    store_group(s, group)->divergence = *d;
    if (s->dead)
        return;
    store_touch(s);
    store_checkpoint(s);
}

/* ---- values ---- */

struct value_read {
    uint64_t group, slot;
    struct ballot e;
    void (*fn)(void *user, struct entry *e, int err);
    void *user;
};

static void on_value(void *user, struct entry *e, int err)
{
    struct value_read *v = user;
    /* Values are named by (slot, e). */
    if (e && (e->group != v->group || e->slot != v->slot || !ballot_equal(&e->e, &v->e))) {
        entry_unref(e);
        e = NULL;
        err = -EIO;
    }
    v->fn(v->user, e, e ? 0 : err == -ESTALE ? -ENOENT : err == -ENOMEM ? -ENOMEM : -EIO);
    free(v);
}

void store_value(struct store *s, uint64_t group, uint64_t slot,
                 void (*fn)(void *user, struct entry *e, int err), void *user)
{
    struct group *g = store_group(s, group);
    struct ballot e;
    if (!g || !paxos_log_at(&g->log, slot, &e) || slot <= g->log.base.slot) {
        fn(user, NULL, -ENOENT);
        return;
    }
    struct slot_info *i = log_slot(g, slot);
    if (i->state == SLOT_LOST) {
        fn(user, NULL, -ENODATA);
        return;
    }
    if (i->entry && !(i->ref && i->ref->compact)) {
        fn(user, entry_ref(i->entry), 0);
        return;
    }
    if (i->ref) {
        large_value(s, g, slot, &e, fn, user);
        return;
    }
    struct value_read *v = store_calloc(1, sizeof *v);
    *v = (struct value_read){.group = group, .slot = slot, .e = e, .fn = fn, .user = user};
    wal_read_entry(s->wal, i->place, on_value, v);
}

/* ---- room, credits and the end of an iteration ---- */

/* The WAL space that is kept for records without data that must not stall: promises, commits and
 * session starts. */
static uint64_t wal_margin(const struct store *s)
{
    uint64_t margin = s->wal_dev->size_bytes / 32;
    return margin < (32u << 20) ? margin : 32u << 20;
}

static bool has_slots(const struct store *s)
{
    for (unsigned i = 0; i < s->groups_end; i++)
        if (s->groups[i] && s->groups[i]->last - s->groups[i]->log.base.slot >= STORE_SLOTS_MAX)
            return false;
    return true;
}

bool store_log_is_full(const struct store *s)
{
    return wal_room(s->wal) < wal_margin(s);
}

bool store_has_reserve(const struct store *s, const struct entry *e)
{
    /* An entry with data must leave room for an entry without data. */
    uint64_t bytes = e->nblocks > 0 ? entry_payload_bytes(e) + WAL_ENTRY_OVERHEAD : 0;
    return s->ready && !s->dead && wal_room(s->wal) >= wal_margin(s) / 2 + bytes && has_slots(s) &&
           (e->nblocks == 0 || !slabs_are_out(s));
}

/* This much space lets a checkpoint copy forward the entries that block the tail, one batch at a
 * time. */
bool store_can_promise(const struct store *s)
{
    return s->ready && !s->dead && wal_left(s->wal) >= wal_reserve(s->wal) / 4 * 3;
}

bool store_has_room_without_slabs(const struct store *s)
{
    if (s->dead || !s->ready || store_log_is_full(s) || tails_are_long(s))
        return false;
    uint64_t overlay = s->overlay_bytes[0] + s->overlay_bytes[1];
    if (overlay > s->options.overlay_bytes)
        return false;
    const struct arena *a = s->reactor->arena;
    if (overlay > 0 && arena_used_bytes(a) > arena_limit_bytes(a) / 8 * 7)
        return false;
    return has_slots(s);
}

static bool has_room(const struct store *s)
{
    return store_has_room_without_slabs(s) && !slabs_are_out(s);
}

bool store_has_room(const struct store *s)
{
    bool room = has_room(s);
    if (!room && !s->told_full) {
        struct store *own = (struct store *)(uintptr_t)s;
        /* These are only notes for checkpoint_wanted() and store_publish(). They do not change the
         * stored state. */
        own->told_full = own->kick_set = true;
    }
    return room;
}

bool store_is_full(const struct store *s)
{
    return s->ready && slabs_are_out(s);
}

void store_publish(struct store *s)
{
    if (!s->ready || s->dead)
        return;
    /* Do not report a full store while it can grow or the next root will free slabs, unless more
     * slabs would not help. */
    uint8_t growing = slabs_would_help(s) && (s->growing || slabs_can_grow(s) ||
                                              (slabs_are_low(s) && slabs_returning(s) > 0));
    bool all = !s->credits_published || growing != s->growing_told;
    if (s->told_full && has_room(s)) {
        s->told_full = false;
        all = true;
    }
    s->credits_published = true;
    s->growing_told = growing;
    uint64_t parts = slabs_parts(s);
    for (unsigned i = 0; i < s->groups_end && s->cb.on_credits; i++) {
        struct group *g = s->groups[i];
        if (!g)
            continue;
        uint64_t limit = g->log.base.slot + STORE_SLOTS_MAX - STORE_SLOTS_MARGIN;
        /* A large credit need not be exact. */
        uint64_t slabs = slabs_share(s, g, parts), old = g->slabs_told, step = old / 64;
        if (!all && limit == g->slot_limit && (slabs == 0) == (old == 0) && slabs <= old + step &&
            slabs + step >= old)
            continue;
        g->slot_limit = limit;
        g->slabs_told = slabs;
        struct credits c = {.slabs = slabs, .slot_limit = limit, .growing = growing};
        s->cb.on_credits(s->cb.user, g->id, &c);
    }
}

static void idle(struct timer *t)
{
    struct store *s = container_of(t, struct store, idle_timer);
    s->idle_set = false;
    if (s->dead || !store_dirty(s))
        return;
    /* Start a checkpoint even in a busy store if writers wait for slabs. The checkpoint either
     * frees the slabs or shows that it cannot. */
    bool awaited = slabs_are_low(s) && slabs_returning(s) > 0;
    MARK_IF(awaited && s->idle_mutations != s->mutations,
            "store: checkpoint for the slabs that others wait for");
    if (s->idle_mutations == s->mutations || awaited) {
        store_checkpoint(s);
        return;
    }
    s->idle_mutations = s->mutations;
    s->idle_set = true;
    timer_set(s->reactor, &s->idle_timer, io_now(s->reactor) + s->options.checkpoint_idle_ns);
}

void store_touch(struct store *s)
{
    s->mutations++;
    if (!s->idle_set) {
        s->idle_set = true;
        s->idle_mutations = s->mutations;
        timer_set(s->reactor, &s->idle_timer, io_now(s->reactor) + s->options.checkpoint_idle_ns);
    }
    if (s->checkpoint.state == CHECKPOINT_IDLE && !s->kick_set && checkpoint_wanted(s, false))
        s->kick_set = true;
}

void store_schedule_kick(struct store *s)
{
    s->kick_set = true;
}

static void try_close(struct store *s)
{
    if (!s->closing || s->checkpoint.state != CHECKPOINT_IDLE || s->growing ||
        !list_empty(&s->readings) || !list_empty(&s->large_writes) ||
        !list_empty(&s->value_reads) || s->probing)
        return;
    if (s->ready && !s->dead && store_dirty(s)) {
        checkpoint_start(s);
        return;
    }
    if (s->close_done) {
        void (*done)(void *) = s->close_done;
        s->close_done = NULL;
        timer_cancel(s->reactor, &s->idle_timer);
        timer_cancel(s->reactor, &s->grow_timer);
        done(s->close_user);
    }
}

static void on_iteration(struct iteration_hook *h)
{
    struct store *s = container_of(h, struct store, hook);
    if (s->growing)
        slabs_pace_growth(s);
    if (!s->kick_set)
        return;
    s->kick_set = false;
    if (s->ready && !s->dead) {
        slabs_maybe_grow(s);
        resync_start_poll(s);
        if (tails_are_long(s))
            tails_count(s);
        if (s->checkpoint.state == CHECKPOINT_IDLE &&
            (s->checkpoint.again || checkpoint_wanted(s, true)) && !slabs_must_grow(s))
            checkpoint_start(s);
        store_publish(s);
        wal_kick(s->wal); /* The WAL's own hook ran before this hook. */
    }
    try_close(s);
}

void store_checkpoint(struct store *s)
{
    s->checkpoint.again = true;
    store_schedule_kick(s);
}

/* ---- clients ---- */

void store_note_client(struct store *s)
{
    s->clients_until_ns = io_iteration_now(s->reactor) + CLIENTS_NS;
}

bool store_has_clients(const struct store *s)
{
    return io_iteration_now(s->reactor) < s->clients_until_ns;
}

/* ---- opening and closing ---- */

struct dev **store_list_devs(const struct store *s, uint32_t *ret_n)
{
    struct dev **devs = store_calloc(s->sb.n_extents + 3, sizeof *devs);
    uint32_t n = 0;
    if (s->superblock_writer == &s->own_superblock_writer)
        devs[n++] = s->superblock_writer->dev;
    devs[n++] = s->meta;
    devs[n++] = s->wal_dev;
    for (uint32_t i = 0; i < s->sb.n_extents; i++)
        devs[n++] = s->extents[i].dev;
    *ret_n = n;
    return devs;
}

int store_open(struct reactor *r, const struct store_devices *d, const struct superblock *sb,
               const struct store_options *o, const struct store_callbacks *cb, struct store **ret)
{
    struct superblock own;
    superblock_of_shard(sb, d->shard, &own);
    if (d->n_extents < own.n_extents || sb->meta_pages <= GROUPS_MAX ||
        sb->meta_pages > META_PAGES_MAX || d->meta->size_bytes < meta_place(sb->meta_pages, 0) ||
        sb->extent_bytes == 0 || sb->extent_bytes % SLAB_BYTES)
        return -EINVAL;
    struct store *s = store_calloc(1, sizeof *s);
    s->reactor = r;
    s->dir = d->dir;
    snprintf(s->folder, sizeof s->folder, "%s", d->folder[0] ? d->folder : "extents");
    s->shard = d->shard;
    s->superblock_writer = d->superblock ? &s->own_superblock_writer : d->superblock_writer;
    if (d->superblock)
        superblock_writer_init(s->superblock_writer, d->superblock, sb);
    s->wal_dev = d->wal;
    s->meta = d->meta;
    s->sb = own;
    s->cb = *cb;
    s->options = *o;
    if (!s->options.overlay_bytes)
        s->options.overlay_bytes = UINT64_C(256) << 20;
    if (!s->options.leaf_cache_bytes)
        s->options.leaf_cache_bytes = UINT64_C(512) << 20;
    if (!s->options.checkpoint_idle_ns)
        s->options.checkpoint_idle_ns = 5 * NS_PER_S;
    if (!s->options.write_back_depth)
        s->options.write_back_depth = 16;
    if (s->options.write_back_depth > WRITE_BACK_DEPTH_MAX)
        s->options.write_back_depth = WRITE_BACK_DEPTH_MAX;
    s->leaf_pages = arena_new(UINT64_MAX);
    if (!s->leaf_pages)
        error_out_of_memory();
    s->leaves_max = s->options.leaf_cache_bytes / CACHED_LEAF_BYTES;
    s->extents = store_calloc(own.n_extents, sizeof *s->extents);
    for (uint32_t i = 0; i < own.n_extents; i++)
        s->extents[i].dev = d->extents[i];
    s->oleaf_pool.size = sizeof(struct oleaf);
    s->oslab_pool.size = sizeof(struct oslab);
    s->reading_pool.size = reading_bytes();
    s->oleaf_array_pool.size = REGION_LEAVES * sizeof(struct oleaf *);
    /* The elements point to struct oslab or struct oref. */
    s->slab_array_pool.size = LEAF_SLABS * sizeof(void *);
    s->oref_pool.size = sizeof(struct oref);
    list_init(&s->large_writes);
    list_init(&s->large_runs);
    list_init(&s->value_reads);
    list_init(&s->readings);
    list_init(&s->disk_probes);
    list_init(&s->leaf_lru);
    list_init(&s->repairs);
    list_init(&s->resyncs);
    list_init(&s->reserved_regions);
    list_init(&s->overlay_regions[0]);
    list_init(&s->overlay_regions[1]);
    s->idle_timer.fn = idle;
    struct wal_callbacks wcb = {.on_durable = store_wal_durable,
                                .on_placed = store_wal_placed,
                                .on_error = store_wal_error,
                                .user = s};
    s->wal = wal_new(r, d->wal, own.salt, &wcb);
    if (!s->wal)
        error_out_of_memory();
    if (s->options.wal_small_in_flight)
        wal_set_small_in_flight(s->wal, s->options.wal_small_in_flight);
    s->hook.fn = on_iteration;
    reactor_add_hook(r, &s->hook);
    *ret = s;
    opening_begin(s);
    return 0;
}

struct superblock_writer *store_superblock_writer(struct store *s)
{
    return s->superblock_writer;
}

void store_close(struct store *s, void (*done)(void *user), void *user)
{
    s->closing = true;
    s->close_done = done;
    s->close_user = user;
    store_schedule_kick(s);
}

void store_free(struct store *s)
{
    if (!s)
        return;
    struct iteration_hook **h = &s->reactor->hooks;
    while (*h && *h != &s->hook)
        h = &(*h)->next;
    if (*h)
        *h = s->hook.next;
    timer_cancel(s->reactor, &s->idle_timer);
    timer_cancel(s->reactor, &s->grow_timer);
    write_pace_end(s);
    wal_free(s->wal);
    repairs_free(s);
    resync_free_all(s);
    disk_probes_free(s);
    write_back_free(s);
    map_free(s);
    free(s->meta_check);
    for (unsigned i = 0; i < GROUPS_MAX; i++) {
        if (!s->groups[i])
            continue;
        log_free(s->groups[i]);
        free(s->groups[i]->image);
        free(s->groups[i]);
    }
    opening_free(s);
    pool_drain(&s->oleaf_pool);
    pool_drain(&s->oslab_pool);
    pool_drain(&s->slab_array_pool);
    pool_drain(&s->reading_pool);
    pool_drain(&s->oleaf_array_pool);
    pool_drain(&s->oref_pool);
    large_free(s);
    slabs_free_memory(s);
    free(s->fifo);
    free(s->root);
    free(s->checkpoint.root);
    free(s->extents);
    free(s);
}

void store_get_stats(const struct store *s, struct store_stats *ret)
{
    *ret = (struct store_stats){
        .slabs_total = s->slabs_total,
        .slabs_free = s->slabs_free,
        .slabs_reserved = s->slabs_reserved,
        .slabs_pending_free = s->n_pending,
        .overlay_bytes = s->overlay_bytes[0] + s->overlay_bytes[1],
        .overlay_peak_bytes = s->overlay_peak_bytes,
        .leaf_cache_bytes = s->n_leaves * CACHED_LEAF_BYTES,
        .dirty_leaves = s->checkpoint.n_leaves,
        .checkpoint = s->root ? s->root->checkpoint : 0,
        .checkpoints_done = s->checkpoints_done,
        .write_back_bytes = s->write_back_bytes,
        .large_bytes = s->large_bytes,
        .bad_blocks = s->bad_blocks,
        .repaired_blocks = s->repaired_blocks,
        .checkpointing = s->checkpoint.state != CHECKPOINT_IDLE,
        .growing = s->growing,
    };
    wal_get_stats(s->wal, &ret->wal);
}
