/* SPDX-License-Identifier: Apache-2.0 */
/* See resync_harness.h. */
#include "tests/lib/store/resync_harness.h"

#include <errno.h>

#include "base/util/must.h"

/* ---- the processes ---- */

static void begin(struct store_test *t, uint64_t seed, uint32_t n_extents, bool clone)
{
    t_init(t, seed);
    t_set_extents(t, n_extents, 16 * MIB);
    t->options.overlay_bytes = 32 * MIB;
    t_format(t);
    t_start_ok(t);
    (clone ? t_create_clone : t_create)(t, SIZE);
    t_settle(t);
}

static void begin_both(struct resync_test *x, uint64_t seed, bool clone)
{
    *x = (struct resync_test){
        .arena = arena_new(UINT64_MAX), .own_fetch.x = x, .most = CHUNK_BLOCKS};
    begin(&x->source, seed, 4, clone);
    begin(&x->target, seed + 1, 2, clone);
    x->target.may_be_bad = true;
    for (unsigned i = 0; i < FETCHES; i++)
        x->fetch[i].x = x;
}

void x_begin(struct resync_test *x, uint64_t seed)
{
    begin_both(x, seed, false);
}

void x_begin_clone(struct resync_test *x, uint64_t seed)
{
    begin_both(x, seed, true);
}

void x_free(struct resync_test *x)
{
    assert_int_equal(x->target.fatal, 0);
    t_free(&x->source);
    t_free(&x->target);
    for (unsigned i = 0; i < FETCHES; i++)
        buf_unref(x->fetch[i].c.buf);
    buf_unref(x->own_fetch.c.buf);
    arena_free(x->arena); /* It asserts that the target has released all replies. */
}

void x_crash(struct resync_test *x, enum sim_crash how)
{
    t_crash(&x->target, how);
    for (unsigned i = 0; i < FETCHES; i++)
        x->fetch[i].state = FETCH_IDLE;
    x->own_fetch.state = FETCH_IDLE;
}

void x_restart(struct resync_test *x, enum sim_crash how)
{
    x_crash(x, how);
    x->asked = 0;
    x->cursor = 0;
    t_start_ok(&x->target);
    x_check(x);
}

static bool is_gone(const struct resync_test *x)
{
    assert_int_equal(x->target.fatal, 0);
    return x->target.crashed;
}

static void await(struct resync_test *x, const bool *flag)
{
    if (!is_gone(x))
        T_UNTIL(&x->target, *flag || is_gone(x));
}

/* ---- entries ---- */

void x_source(struct resync_test *x, enum entry_kind kind, uint64_t block, uint32_t nblocks)
{
    t_apply(&x->source, 0, kind, block, nblocks);
}

void x_feed(struct resync_test *x)
{
    const struct t_group *from = &x->source.group[0];
    struct t_group *to = &x->target.group[0];
    while (!is_gone(x) && to->last < from->last)
        t_append_spec(&x->target, 0, &from->spec[from->log[to->last + 1]]);
    to->e = max_u64(to->e, from->e);
}

void x_both(struct resync_test *x, enum entry_kind kind, uint64_t block, uint32_t nblocks)
{
    x_source(x, kind, block, nblocks);
    x_feed(x);
    t_commit_all(&x->target);
}

void x_common_past(struct resync_test *x)
{
    x_both(x, ENTRY_WRITE, 0, 60);
    x_both(x, ENTRY_WRITE, 490, 64);
    x_both(x, ENTRY_WRITE, 1100, 30);
    x_both(x, ENTRY_WRITE, 1400, 30);
    x_both(x, ENTRY_WRITE, R + 10, 20);
    x_both(x, ENTRY_WRITE, 2 * R + 600, 40);
    t_checkpoint(&x->source);
    t_checkpoint(&x->target);
}

/* The last two entries stay in the source's overlay. */
void x_missed(struct resync_test *x)
{
    x_source(x, ENTRY_WRITE, 20, 30);
    x_source(x, ENTRY_TRIM, 500, 20);
    x_source(x, ENTRY_WRITE, 1110, 5);
    x_source(x, ENTRY_WRITE, 3000, 40);
    t_checkpoint(&x->source);
    x_source(x, ENTRY_WRITE, 2 * R + 610, 3);
    x_source(x, ENTRY_WRITE, 2 * R + 2990, 10);
}

/* ---- the beginning ---- */

static void set_flag(void *user, int err)
{
    assert_int_equal(err, 0);
    *(bool *)user = true;
}

void x_needs_resync(struct resync_test *x)
{
    x->marked = false;
    if (!is_gone(x))
        store_needs_resync(x->target.store, 1, true, set_flag, &x->marked);
    await(x, &x->marked);
}

static void on_drained(void *user)
{
    struct resync_test *x = user;
    assert_false(overlay_has_group(&x->target.store->overlay, t_store_group(&x->target, 0)->page));
    x->drained = true;
}

void x_drain(struct resync_test *x)
{
    x->drained = false;
    if (!is_gone(x))
        store_drain(x->target.store, 1, on_drained, x);
    await(x, &x->drained);
}

/* It asks for two regions at a time, so that the listing has several parts. */
void x_list(struct resync_test *x)
{
    x->n_listed = 0;
    for (uint32_t n = 2; n == 2; x->n_listed += n) {
        uint32_t from = x->n_listed ? x->listing[x->n_listed - 1].region + 1 : 0;
        n = store_list_regions(x->source.store, 1, from, x->listing + x->n_listed, 2);
    }
}

static void on_started(void *user)
{
    struct resync_test *x = user;
    x->started = true;
    t_resync_start_is_durable(&x->target, 0);
}

static void start_now(void *user)
{
    struct resync_test *x = user;
    const struct t_group *model = &x->source.group[0];
    const struct group *g = t_store_group(&x->source, 0);
    struct store_resync_start start = {.to = slot_index_pos(&g->log, g->applied),
                                       .membership = g->committed,
                                       .table = store_table(x->source.store, 1),
                                       .keep_log = x->keep_log,
                                       .anew = x->anew,
                                       .listing = x->listing,
                                       .n = x->n_listed};
    assert_int_equal(store_resync_start_check(x->target.store, 1, &start), 0);
    uint64_t from = x->anew ? 0 : store_applied(x->target.store, 1);
    uint32_t n = x->keep_log ? 0 : (uint32_t)(g->applied - from);
    struct t_spec *missed = must_calloc(n, sizeof *missed);
    for (uint32_t i = 0; i < n; i++)
        missed[i] = model->spec[model->log[from + 1 + i]];
    t_note_resync_start(&x->target, 0, g->applied, missed, n);
    free(missed);
    x->target.group[0].e = model->e;
    x->asked = 0;
    store_resync_start(x->target.store, 1, &start, on_started, x);
    assert_int_equal(store_applied(x->target.store, 1), g->applied);
}

void x_start_begin(struct resync_test *x, bool keep_log)
{
    x->keep_log = keep_log;
    x->started = false;
    if (!is_gone(x))
        store_drain(x->target.store, 1, start_now, x);
}

void x_start_wait(struct resync_test *x)
{
    await(x, &x->started);
}

void x_start(struct resync_test *x, bool keep_log)
{
    x_needs_resync(x);
    x_drain(x);
    x_list(x);
    x_start_begin(x, keep_log);
    x_start_wait(x);
}

void x_begin_started(struct resync_test *x, uint64_t seed)
{
    x_begin(x, seed);
    x_common_past(x);
    x_missed(x);
    x_start(x, false);
}

/* ---- deltas and stale chunks ---- */

static void on_chunks(struct store_chunks *c)
{
    set_flag(c->user, c->err);
}

struct store_deltas x_get_deltas(struct store_test *t, uint32_t region)
{
    bool done = false;
    struct store_chunks c = {.group = 1, .region = region, .fn = on_chunks, .user = &done};
    store_get_deltas(t->store, &c);
    while (!done)
        assert_true(sim_step(t->world));
    return c.deltas;
}

uint32_t x_take_deltas(struct resync_test *x, uint32_t region, const struct store_deltas *d)
{
    x->answered = false;
    x->chunks = (struct store_chunks){
        .group = 1, .region = region, .fn = on_chunks, .user = &x->answered, .deltas = *d};
    if (!is_gone(x))
        store_take_deltas(x->target.store, &x->chunks);
    await(x, &x->answered);
    return x->chunks.settled;
}

uint32_t x_deltas(struct resync_test *x, uint32_t region)
{
    struct store_deltas d = x_get_deltas(&x->source, region);
    return x_take_deltas(x, region, &d);
}

static void on_stale(struct store_stale *u)
{
    set_flag(u->user, 0);
}

int x_stale(struct resync_test *x, uint64_t block)
{
    x->answered = false;
    x->stale =
        (struct store_stale){.group = 1, .from = block, .fn = on_stale, .user = &x->answered};
    if (!is_gone(x))
        store_stale_next(x->target.store, &x->stale);
    await(x, &x->answered);
    return is_gone(x) ? -EIO : x->stale.err;
}

/* ---- rounds ---- */

static void on_round(struct store_resync *c)
{
    struct fetch *f = container_of(c, struct fetch, c);
    assert_true(c->err == 0 || c->err == -ERANGE || c->err == -ECANCELED);
    f->x->cancelled_rounds += c->err == -ECANCELED;
    f->state = FETCH_IDLE;
    if (c->err == 0 && c->new_view && !c->mismatched)
        f->since = max_u64(f->since, c->from_view - 1);
}

bool x_ask_again(struct fetch *f)
{
    assert_int_equal(f->state, FETCH_IDLE);
    f->c.most = f->x->most;
    if (is_gone(f->x) || !store_resync_begin(f->x->target.store, &f->c))
        return false;
    f->x->freeing_rounds += f->c.most == 0;
    f->state = FETCH_ASKED;
    return true;
}

bool x_ask(struct fetch *f, uint64_t block)
{
    const struct store_stale *u = &f->x->stale;
    if (x_stale(f->x, block) == -EIO)
        return false;
    assert_true(u->err == 0 && u->block == block);
    buf_unref(f->c.buf);
    f->c = (struct store_resync){
        .group = 1, .block = block, .from_view = u->from_view, .fn = on_round};
    memcpy(f->c.want, u->want, sizeof u->want);
    f->since = u->since;
    return x_ask_again(f);
}

static void on_read(struct store_read *r)
{
    set_flag(r->user, r->err == -EBADMSG ? 0 : r->err);
}

static void on_view_found(struct store_find_view *q)
{
    assert_int_equal(q->err, 0);
    q->fn = NULL;
}

static uint64_t find_view(struct store_test *source, const struct store_resync *c)
{
    struct store_find_view q = {.group = 1,
                                .block = c->block,
                                .from = c->compared_view ? c->compared_view : c->from_view,
                                .skips = !c->compared_view,
                                .fn = on_view_found};
    store_find_view(source->store, &q);
    while (q.fn)
        assert_true(sim_step(source->world));
    return q.view;
}

void x_answer(struct fetch *f)
{
    struct store_resync *c = &f->c;
    if (f->state != FETCH_ASKED)
        return;
    bool done = false;
    struct store_read_filter filter = {.most = c->most};
    if (!c->compared_view) {
        filter.since = f->since;
        filter.until = x_state(f->x).resync_start;
    }
    struct store_read r = {.group = 1,
                           .block = c->block,
                           .nblocks = CHUNK_BLOCKS,
                           .view = find_view(&f->x->source, c),
                           .filter = &filter,
                           .fn = on_read,
                           .user = &done};
    memcpy(filter.want, c->want, sizeof c->want);
    store_read(f->x->source.store, &r);
    while (!done)
        assert_true(sim_step(f->x->source.world));

    c->blocks_slot = r.applied;
    c->snapshot = r.view;
    c->table_version = table_version(store_table(f->x->source.store, 1));
    memcpy(c->crc, r.crc, sizeof c->crc);
    memcpy(c->birth, filter.birth, sizeof c->birth);
    memcpy(c->zero, r.zero, sizeof c->zero);
    memcpy(c->omitted, filter.omitted, sizeof c->omitted);
    memcpy(c->bad, r.bad, sizeof c->bad);
    buf_unref(c->buf);
    c->buf = buf_alloc_must(f->x->arena, (c->most + 1) * BLOCK_SIZE);
    c->buf_off = (const uint32_t[]){0, 24, BLOCK_SIZE}[c->block / CHUNK_BLOCKS % 3];
    for (uint32_t i = 0, at = c->buf_off; i < CHUNK_BLOCKS; i++) {
        if (bit_get(c->zero, i) || bit_get(c->omitted, i) || bit_get(c->bad, i))
            continue;
        memcpy(c->buf->data + at, r.buf->data + i * BLOCK_SIZE, BLOCK_SIZE);
        at += BLOCK_SIZE;
        f->x->sent_blocks++;
    }
    buf_unref(r.buf);
    f->state = FETCH_ANSWERED;
}

void x_install(struct fetch *f)
{
    if (is_gone(f->x) || f->state != FETCH_ANSWERED)
        return;
    f->state = FETCH_INSTALLING;
    store_resync_install(f->x->target.store, &f->c);
}

void x_wait(struct fetch *f)
{
    if (!is_gone(f->x))
        T_UNTIL(&f->x->target, f->state == FETCH_IDLE || is_gone(f->x));
}

void x_abandon(struct fetch *f)
{
    if (f->state != FETCH_IDLE && !is_gone(f->x))
        store_resync_abandon(f->x->target.store, &f->c);
    f->state = FETCH_IDLE;
}

void x_round(struct fetch *f, uint64_t block)
{
    assert_true(x_ask(f, block));
    x_answer(f);
    x_install(f);
    x_wait(f);
}

/* ---- a whole resync ---- */

/* It gives up if the store has no room after a checkpoint, or if the disk is full. */
static void fetch_chunk(struct resync_test *x, uint64_t block)
{
    struct fetch *f = &x->own_fetch;
    bool asked = x_ask(f, block);
    for (unsigned rounds = 0; x_wanted(f) > 0; rounds++) {
        assert_true(rounds <= CHUNK_BLOCKS + SNAPSHOTS_MAX);
        if (!asked)
            t_checkpoint(&x->target);
        if (!asked && !x_ask_again(f))
            return;
        x_answer(f);
        x_install(f);
        x_feed(x); /* The reply may be ahead of the target. */
        t_commit_all(&x->target);
        x_wait(f);
        if (is_gone(x) || (f->c.most == 0 && !f->c.in_place && !f->c.new_view))
            return;
        asked = x_wanted(f) > 0 && x_ask_again(f);
    }
}

void x_resync(struct resync_test *x, unsigned n)
{
    for (unsigned tries = 0; n > 0 && x_state(x).stale_chunks > 0; tries++) {
        assert_true(tries < 2000);
        int err = x_stale(x, x->cursor);
        uint32_t region = (uint32_t)(x->stale.block / REGION_BLOCKS);
        if (err) {
            if (x->cursor == 0)
                t_checkpoint(&x->target); /* All stale chunks are settled in the overlay. */
            x->cursor = 0;
        } else if (!(x->asked >> region & 1)) {
            x->asked |= 1u << region;
            x_deltas(x, region);
        } else {
            x->cursor = x->stale.block + CHUNK_BLOCKS;
            fetch_chunk(x, x->stale.block);
            n--;
        }
    }
}

void x_complete(struct resync_test *x)
{
    x->complete = false;
    if (is_gone(x))
        return;
    store_resync_complete(x->target.store, 1, set_flag, &x->complete);
    assert_true(x_state(x).needs_resync); /* The checkpoint header is not durable yet. */
    await(x, &x->complete);
}

void x_finish(struct resync_test *x)
{
    if (x->target.group[0].committed < x->source.group[0].committed)
        x_start(x, false);
    if (x_state(x).needs_resync) {
        x_check(x);
        x_resync(x, 1000);
        x_complete(x);
    }
    x_check_complete(x);
}

/* ---- checks ---- */

struct store_resync_state x_state(struct resync_test *x)
{
    struct store_resync_state state = {0};
    if (!is_gone(x))
        store_resync_state(x->target.store, 1, &state);
    return state;
}

void x_check(struct resync_test *x)
{
    t_check_image(&x->target, 0);
    assert_true(x->damaged || x->target.bad_reported == 0);
}

void x_check_complete(struct resync_test *x)
{
    struct store_resync_state state = x_state(x);
    assert_true(!state.needs_resync && state.stale_chunks == 0 && state.stale_bytes == 0);
    x->target.may_be_bad = false;
    x_check(x);
    x->target.may_be_bad = true;
}

uint32_t x_bad(struct resync_test *x, uint64_t block, uint32_t n)
{
    struct store_read r;
    t_read_now(&x->target, 0, block, n, &r);
    uint32_t bad = bits_count(r.bad, ENTRY_MAX_BLOCKS);
    assert_int_equal(r.err, bad ? -EBADMSG : 0);
    buf_unref(r.buf);
    return bad;
}

/* The WAL still has the old NEEDS_RESYNC record, which must not take effect again. */
void x_end(struct resync_test *x)
{
    struct t_audit audit;
    assert_int_equal(x->target.store->budget.resync_reserved, 0);
    x_both(x, ENTRY_WRITE, 5, 3);
    x_restart(x, SIM_POWER);
    x_check_complete(x);
    x_both(x, ENTRY_TRIM, 0, 64);
    t_stop(&x->target);
    if (x->damaged) /* A replaced page of the map leaks its blocks. */
        t_audit(&x->target, &audit);
    else
        t_audit_clean(&x->target);
    x_restart(x, SIM_KILL);
    x_check_complete(x);
    x_free(x);
}
