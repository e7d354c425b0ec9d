/* SPDX-License-Identifier: Apache-2.0 */
/* The target's side of a resync: accepting deltas, finding stale blocks and installing a source's
 * blocks (docs/internals/resync.md#4-fetching-stale-blocks).
 *
 * A source's block is a fact about the slots from its birth through the view that it was read from
 * (docs/internals/snapshots.md#resync). A reply as of slot D is used only if
 * applied >= D >= resync_start. A local block with the source's birth and checksum is the same
 * version, and stays where it is.
 *
 * A full disk may be unable to reach D, so its exchanges do not wait for it. They use the blocks
 * that were born at or before `applied`, which are the same at both slots.
 *
 * Only the caller's request knows which views and blocks of a chunk are finished. The disk records
 * only that the whole chunk is settled. After a crash, the installed blocks are found to be
 * unchanged. */
#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "replica/store/repair/resync.h"

/* The part of the overlay that resyncs may take. */
#define OVERLAY_FRACTION 4u

/* The resync waits for the write-back of its blocks, so do not wait until the store is idle. */
static void write_back_soon(struct resyncs *r)
{
    if (r->checkpoint->state == CHECKPOINT_IDLE && r->blocks->overlay->active.n_chunks > 0)
        env_request_checkpoint(r->blocks->env);
}

/* Lets write-back clear the stale mark together with the chunk's blocks. */
static struct overlay_chunk *settle(struct blocks *b, const struct group *g, uint64_t chunk)
{
    struct overlay_chunk *c = blocks_change(b, g, chunk);
    c->settled = true;
    b->map->group[g->page].settled_chunks++;
    return c;
}

/* Returns the first view at or after the slot. */
static uint64_t view_from(const struct group *g, uint64_t slot)
{
    return views_next(g->snapshots.views, slot);
}

/* ---- deltas ---- */

struct delivery {
    struct blocks_op op;
    struct resyncs *resyncs;
    struct store_chunks *c;
};

/* Returns true if the chunk can be emptied without a look at its leaf, because no entry has touched
 * it since the resync began, here or at the source. A region's first page of heads takes its block
 * for good, so it must not come from the reserve. */
static bool may_empty(const struct resyncs *r, const struct region *region,
                      const struct chunk_view *v, uint64_t changed_at)
{
    enum budget_level level =
        region->row.heads.state == POINTER_DATA ? RESERVE_FREEING : RESERVE_CREDIT;

    bool has_new_entries = changed_at > v->resync_start || v->head.birth > v->resync_start;
    bool is_in_overlay = v->newer || v->older;
    return !has_new_entries && !is_in_overlay && budget_spare(r->budget, level) > 0;
}

/* A rotten page of a stale chunk is not reported for repair, so the resync must fetch the chunk. A
 * rotten leaf that has left the cache is found again by the next read or scrub. */
static bool is_damaged(const struct blocks *b, const struct chunk_view *v)
{
    const struct cached_page *leaf =
        v->head.state == POINTER_DATA ? page_cache_find(&b->map->cache, v->head.place) : NULL;
    return v->damage || v->head.state == POINTER_UNKNOWN || (leaf && leaf->rotten);
}

/* Returns true if the delta settles the chunk. */
static bool take_delta(struct delivery *d, uint64_t chunk)
{
    struct blocks *b = d->op.blocks;
    struct group *g = d->op.group;
    unsigned i = chunk % REGION_CHUNKS;
    uint64_t changed_at = d->c->deltas.changed_at[i];
    struct chunk_view v;
    blocks_view_map(b, g, chunk, true, &v);
    if (!v.stale)
        return false;

    /* The chunk needs no blocks if it has not changed since this replica fell behind, or if it has
     * only temporary fragments that are stable. A delta of 0 means "never written", which is a
     * change unless the source is a witness. */
    struct region *region = map_find_region(b->map, g->page, d->c->region);
    bool is_unchanged = (changed_at > 0 || d->c->is_partial) && changed_at <= g->resync.since;
    bool is_stable = group_is_coded(g) && v.omits_through > 0 && changed_at <= v.omits_through;
    if (is_stable) /* A checkpoint frees the empty regions only of active groups. */
        groups_touch(b->groups, g);
    if ((is_unchanged || is_stable) && !is_damaged(b, &v)) {
        /* A running checkpoint would save the mark's removal with its older stable slot. */
        if (!is_unchanged && changed_at > g->checkpoint.stable &&
            d->resyncs->checkpoint->state != CHECKPOINT_IDLE)
            settle(b, g, chunk);
        else
            map_set_stale(b->map, region, i, false);
        env_note_change(b->env);
        return true;
    }

    if (is_unchanged && d->c->is_partial) /* The witness does not know the contents. */
        return false;

    /* A chunk that is all zero at the source is emptied, unless a snapshot sees its data from
     * before the trim. */
    if (!bit_get(d->c->deltas.zero, i) || !may_empty(d->resyncs, region, &v, changed_at))
        return false;
    if (view_from(g, g->resync.since + 1) < changed_at) {
        MARK("resync: a snapshot may hold what a delta would free");
        return false;
    }

    MARK_IF(v.head.state == POINTER_DATA, "resync: a delta frees a chunk");
    struct pointer hole = {.state = changed_at ? POINTER_HOLE : POINTER_NEVER, .birth = changed_at};
    blocks_put_chunk(b, g, chunk, &hole, g->resync.start);
    settle(b, g, chunk);
    b->overlay->active.frees_space |= v.head.state == POINTER_DATA;
    damage_clear(b->damage, g->page, chunk * CHUNK_BLOCKS, CHUNK_BLOCKS);
    return true;
}

static void on_delivery_held(struct map_hold *h)
{
    struct delivery *d = container_of(h, struct delivery, op.hold);
    struct store_chunks *c = d->c;
    struct group *g = d->op.group;
    c->err = blocks_refusal(d->op.blocks, g);

    /* Deltas from before the start of the resync could miss a change. */
    bool usable = !c->err && !g->resync.paused && c->deltas.applied >= g->resync.start;
    for (unsigned i = 0; i < REGION_CHUNKS && usable; i++)
        c->settled += take_delta(d, h->chunk + i);

    g->resync.unchanged_blocks += (uint64_t)c->settled * CHUNK_BLOCKS;
    blocks_op_free(&d->op);
    c->fn(c);
}

void resyncs_take_deltas(struct resyncs *r, struct store_chunks *c)
{
    struct group *g = groups_find(r->blocks->groups, c->group);
    c->settled = 0;
    c->err = blocks_refusal(r->blocks, g);
    if (c->err || !map_find_region(r->blocks->map, g->page, c->region)) {
        c->fn(c);
        return;
    }

    struct delivery *d = blocks_op_new(r->blocks, g, sizeof *d);
    d->resyncs = r;
    d->c = c;
    if (blocks_op_hold(&d->op, (uint64_t)c->region * REGION_CHUNKS, REGION_CHUNKS, HOLD_HEADS_ONLY,
                       on_delivery_held))
        on_delivery_held(&d->op.hold);
}

/* ---- finding stale blocks ---- */

struct scan {
    struct blocks_op op;
    struct resyncs *resyncs;
    struct store_stale *query;
    uint64_t resync_start, chunk;
};

static void end_scan(struct scan *s, int err)
{
    struct store_stale *query = s->query;
    query->err = err;
    query->block = s->chunk * CHUNK_BLOCKS;
    if (err == -ENOENT && query->from == 0 && !s->op.group->resync.paused)
        write_back_soon(s->resyncs); /* All remaining stale chunks are settled in the overlay. */
    blocks_op_free(&s->op);
    query->fn(query);
}

/* Advances s->chunk to a stale chunk. Returns false if there is none. */
static bool find_chunk(struct scan *s)
{
    const struct group *g = s->op.group;
    for (uint64_t chunk = s->chunk;
         (chunk = map_next_stale(s->op.blocks->map, g->page, chunk)) != UINT64_MAX; chunk++) {
        struct chunk_view v;
        blocks_view(s->op.blocks, g, chunk, &v);
        s->chunk = chunk;
        if (v.stale)
            return true;
    }
    return false;
}

/* Looks at the held chunk. Returns true if that has ended the scan. */
static bool scan_chunk(struct scan *s)
{
    const struct group *g = s->op.group;
    struct store_stale *query = s->query;
    struct chunk_view v;
    int err = blocks_refusal(s->op.blocks, g);
    if (err || g->resync.paused || g->resync.start != s->resync_start) {
        end_scan(s, err ? err : -ECANCELED);
        return true;
    }

    blocks_view_map(s->op.blocks, g, s->chunk, false, &v);
    bool has_snapshots = view_from(g, 0) != VIEW_HEAD;
    query->since = v.omits_through;
    query->from_view = g->resync.since + 1;

    /* With snapshots, a block that is valid in the volume may still be stale in an earlier view. */
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        struct block_state b = blocks_view_block(&v, i);
        bit_assign(query->want, i, b.condition == BLOCK_STALE || (v.stale && has_snapshots));
        if (b.condition == BLOCK_STALE && b.pointer.state == POINTER_DATA && !g->resync.anew)
            query->since = max_u64(query->since, b.pointer.birth);
    }

    if (bits_any(query->want, CHUNK_BLOCKS)) {
        end_scan(s, 0);
        return true;
    }

    MARK_IF(v.stale, "resync: entries have overwritten a whole chunk");
    if (v.stale)
        settle(s->op.blocks, g, s->chunk);
    s->chunk++;
    return false;
}

static void on_scan_held(struct map_hold *h);

static void scan(struct scan *s)
{
    while (find_chunk(s)) {
        if (s->query->chunk_only) {
            end_scan(s, 0);
            return;
        }
        if (!blocks_op_hold(&s->op, s->chunk, 1, 0, on_scan_held) || scan_chunk(s))
            return;
    }
    end_scan(s, -ENOENT);
}

static void on_scan_held(struct map_hold *h)
{
    struct scan *s = container_of(h, struct scan, op.hold);
    if (!scan_chunk(s))
        scan(s);
}

void resyncs_stale_next(struct resyncs *r, struct store_stale *query)
{
    struct group *g = groups_find(r->blocks->groups, query->group);
    query->err = blocks_refusal(r->blocks, g);
    if (query->err) {
        query->fn(query);
        return;
    }

    struct scan *s = blocks_op_new(r->blocks, g, sizeof *s);
    s->resyncs = r;
    s->query = query;
    s->resync_start = g->resync.start;
    s->chunk = (query->from + CHUNK_BLOCKS - 1) / CHUNK_BLOCKS;
    scan(s);
}

/* ---- exchanges: one request to a source, and its reply ---- */

struct exchange {
    struct blocks_op op;
    struct list link;
    struct resyncs *resyncs;
    struct store_resync *c;
    uint32_t most, reserved; /* Blocks of data, and blocks on disk. */
    uint64_t view;           /* The local view that the exchange holds. */
    bool full; /* The exchange only frees blocks, or replaces blocks that have a place. */
    enum { EXCHANGE_ASKED, EXCHANGE_WAITING, EXCHANGE_LOADING } state;
    struct buf *buf; /* The data, aligned to pages from first_page on, or NULL. */
    uint32_t first_page;
};

/* Decides how many data blocks the exchange may have, and sets *ret_full if the disk is full.
 * `pages` is the need for pages of the map. Returns false if the caller must wait. */
static bool find_space(struct resyncs *r, struct store_resync *c, uint32_t pages, bool *ret_full)
{
    /* While the store grows, writes of clients get the first new blocks. */
    bool grows = extents_can_grow(r->budget->extents);
    uint64_t need = c->most + pages + (grows ? CHARGE_MAX_BLOCKS : 0);
    *ret_full = c->most == 0 || budget_spare(r->budget, RESERVE_CREDIT) < need;
    if (!*ret_full)
        return true;

    /* Blocks that are replaced in place need their reservation only until the next checkpoint. */
    if (c->most > 0 && c->in_place && !grows) {
        MARK("resync: blocks that have a place borrow from the reserve");
        c->most = (uint32_t)min_u64(c->most,
                                    minus_u64(budget_spare(r->budget, RESERVE_OVERWRITE), pages));
        return c->most > 0;
    }

    /* It is better to wait if space is about to come. */
    bool has_pending_work = r->requested_bytes > 0 || r->blocks->overlay->active.need > 0 ||
                            r->checkpoint->state != CHECKPOINT_IDLE;
    if (c->most > 0 && (grows || (has_pending_work && budget_expects_space(r->budget))))
        return false;

    MARK("resync: the disk is full, so a round only frees blocks");
    c->most = 0;
    return budget_spare(r->budget, RESERVE_FREEING) >= pages;
}

static bool has_memory(const struct resyncs *r, uint64_t bytes)
{
    const struct overlay *overlay = r->blocks->overlay;
    uint64_t limit = r->blocks->env->options.overlay_bytes;
    uint64_t taken =
        r->requested_bytes + overlay->active.resynced_bytes + overlay->frozen.resynced_bytes;

    /* A single request is always allowed, so that a small overlay does not stop the resync. */
    return overlay_bytes(overlay) <= limit &&
           (taken == 0 || taken + bytes <= limit / OVERLAY_FRACTION);
}

bool resyncs_exchange_begin(struct resyncs *r, struct store_resync *c)
{
    struct group *g = groups_find(r->blocks->groups, c->group);
    if (blocks_refusal(r->blocks, g) || r->blocks->env->closing || g->resync.paused)
        return false;

    if (!has_memory(r, (uint64_t)c->most * BLOCK_SIZE)) {
        MARK("resync: waits for write-back");
        write_back_soon(r);
        return false;
    }

    bool full;
    uint32_t pages = blocks_put_pages(g);
    if (!find_space(r, c, pages, &full)) {
        MARK("resync: waits for space");
        if (!extents_can_grow(r->budget->extents))
            write_back_soon(r);
        return false;
    }

    struct exchange *exchange = c->pending = blocks_op_new(r->blocks, g, sizeof *exchange);
    *exchange = (struct exchange){.op = exchange->op,
                                  .resyncs = r,
                                  .c = c,
                                  .most = c->most,
                                  .reserved = c->most + pages,
                                  .full = full};

    list_push_back(&r->exchanges, &exchange->link);
    r->requested_bytes += (uint64_t)exchange->most * BLOCK_SIZE;
    r->budget->resync_reserved += exchange->reserved;
    env_kick(r->blocks->env); /* The store may have to grow. */
    return true;
}

static void exchange_free(struct exchange *exchange)
{
    struct resyncs *r = exchange->resyncs;
    r->requested_bytes -= (uint64_t)exchange->most * BLOCK_SIZE;
    r->budget->resync_reserved -= exchange->reserved;
    exchange->op.group->resync.n_waiting -= exchange->state == EXCHANGE_WAITING;

    env_note_room(r->blocks->env);
    buf_unref(exchange->buf);
    list_remove(&exchange->link);
    blocks_op_free(&exchange->op);
}

void resyncs_free(struct resyncs *r)
{
    list_for_each_safe(n, &r->exchanges)
        exchange_free(container_of(n, struct exchange, link));
}

void resyncs_exchange_abandon(struct store_resync *c)
{
    exchange_free(c->pending);
    c->pending = NULL;
}

static void end_exchange(struct exchange *exchange, int err)
{
    struct store_resync *c = exchange->c;
    resyncs_exchange_abandon(c);
    c->err = err;
    c->fn(c);
}

/* ---- installing a reply ---- */

static bool has_data(const struct store_resync *c, unsigned i)
{
    bool is_unavailable = bit_get(c->bad, i) || bit_get(c->lost, i) || bit_get(c->unrecoverable, i);
    return !is_unavailable && !bit_get(c->zero, i) && !bit_get(c->omitted, i);
}

/* Returns the last slot for which the reply's blocks are known to hold. */
static uint64_t valid_through(const struct exchange *exchange)
{
    const struct store_resync *c = exchange->c;
    return min_u64(c->snapshot ? c->snapshot : c->blocks_slot, exchange->op.group->applied);
}

/* Returns true if replacing `own` with a block of this birth leaves `own` to a snapshot. */
static bool is_kept_by_snapshot(const struct group *g, const struct pointer *own, uint64_t birth)
{
    return views_see(g->snapshots.views, own->birth, birth);
}

/* An entry after the reply's slot may have written a block whose data or pointer was then
 * damaged. */
static bool is_too_old(const struct chunk_view *v, const struct pointer *own, unsigned i,
                       uint64_t blocks_slot)
{
    return (damage_is_bad(v->damage, i) && blocks_slot < v->damage->since) ||
           (own->state == POINTER_UNKNOWN && blocks_slot < own->birth);
}

enum outcome { BLOCK_KEPT, BLOCK_REPLACED, BLOCK_STILL_WANTED, BLOCK_REJECTED };

/* Decides about a block that no source can read. The local version stays if the sources' bound on
 * the birth shows that it is current (V5). Otherwise the map keeps that bound, for a later repair
 * from a former member. */
static enum outcome decide_unavailable(const struct exchange *exchange, const struct pointer *own,
                                       unsigned i, struct pointer *ret)
{
    const struct store_resync *c = exchange->c;
    const struct region *region = map_find_region(
        exchange->op.blocks->map, exchange->op.group->page, c->block / REGION_BLOCKS);
    uint64_t bound = c->birth[i] ? c->birth[i] : UINT64_MAX;
    bool is_known = own->state != POINTER_UNKNOWN && own->state != POINTER_LOST;
    if (is_known && (bound < c->from_view || bound <= own->birth)) {
        MARK("resync: the target keeps a block that no source can read");
        return BLOCK_KEPT;
    }

    ret->state = bit_get(c->lost, i) ? POINTER_LOST : POINTER_UNKNOWN;
    ret->birth =
        min_u64(max_u64(bound, c->from_view), min_u64(region->changed_at, valid_through(exchange)));
    return BLOCK_REPLACED;
}

/* Decides about a block that reads as zeroes at the source, and sets the state of `to`. `same` says
 * that the local version `own` is undamaged and has the source's birth. */
static enum outcome decide_zero(const struct exchange *exchange, const struct chunk_view *v,
                                const struct pointer *own, bool same, struct pointer *to)
{
    if (pointer_reads_zero(own) && (same || (pointer_equal(own, to) && !v->damage)))
        return BLOCK_KEPT;

    /* On a full disk, a hole that frees nothing must not take a new leaf. */
    if (exchange->most == 0 &&
        (!v->leaf || is_kept_by_snapshot(exchange->op.group, own, to->birth)))
        return BLOCK_STILL_WANTED;
    return BLOCK_REPLACED;
}

/* Decides about a stale block. `page` is the index of its data, if it has any. For BLOCK_REPLACED,
 * *ret is its new state. */
static enum outcome decide_block(const struct exchange *exchange, const struct chunk_view *v,
                                 unsigned i, uint32_t page, struct overlay_block *ret)
{
    const struct store_resync *c = exchange->c;
    const struct group *g = exchange->op.group;
    struct pointer own = blocks_view_block(v, i).pointer, *to = &ret->pointer;
    bool same = !damage_is_bad(v->damage, i) && own.birth == c->birth[i];
    *ret = (struct overlay_block){.pointer.birth = c->birth[i]};

    /* The snapshot was deleted in the meantime, and the next view has a later version. */
    if (c->snapshot && min_u64(own.birth, exchange->view) > c->snapshot)
        return BLOCK_KEPT;

    /* A temporary fragment is needless if it is stable, even if the source cannot supply it. */
    if (group_is_coded(g)) {
        bool is_stable = c->birth[i] > 0 && c->birth[i] <= v->omits_through;
        if (is_stable && own.state == POINTER_NEVER)
            return BLOCK_KEPT;
        if (same && own.state == POINTER_DATA && !has_data(c, i))
            return BLOCK_KEPT; /* The source's checksum may be that of another fragment. */
    }

    /* Another source may have a block that is bad at this one. */
    if (bit_get(c->bad, i) && !bit_get(c->unrecoverable, i))
        return BLOCK_STILL_WANTED;
    if (!c->snapshot && !bit_get(c->unrecoverable, i) && is_too_old(v, &own, i, c->blocks_slot))
        return BLOCK_REJECTED;
    if (bit_get(c->unrecoverable, i) || bit_get(c->lost, i))
        return decide_unavailable(exchange, &own, i, to);

    /* A block cannot be born after the slot of the read, and a block with data has a birth. */
    if (c->birth[i] > (c->snapshot ? c->snapshot : c->blocks_slot) ||
        (c->birth[i] == 0 && !bit_get(c->zero, i)))
        return BLOCK_REJECTED;

    /* A witness needs no stable block. */
    if (group_is_witness(g) && own.state == POINTER_NEVER && c->birth[i] <= g->stable)
        return BLOCK_KEPT;

    /* Only a full disk installs a reply before it has applied the reply's slot. */
    if (c->birth[i] > g->applied)
        return BLOCK_STILL_WANTED;

    /* Without data, the reply can only confirm the local version. */
    if (bit_get(c->omitted, i))
        return same && own.state == POINTER_DATA && own.crc == c->crc[i] ? BLOCK_KEPT
                                                                         : BLOCK_STILL_WANTED;

    if (bit_get(c->zero, i)) {
        to->state = c->birth[i] ? POINTER_HOLE : POINTER_NEVER;
        return decide_zero(exchange, v, &own, same, to);
    }

    ret->buf = exchange->buf;
    to->state = POINTER_DATA;
    to->place = exchange->first_page + page;
    to->crc = c->crc[i];
    bool good = page < exchange->most && crc32c(overlay_data(ret), BLOCK_SIZE) == c->crc[i];
    return good ? BLOCK_REPLACED : BLOCK_REJECTED;
}

/* Installs the source's version of block i. `frees` says that this releases the block's place. */
static void replace(struct exchange *exchange, unsigned i, const struct overlay_block *to,
                    bool frees)
{
    struct blocks *b = exchange->op.blocks;
    struct group *g = exchange->op.group;
    blocks_put(b, g, exchange->c->block + i, to, valid_through(exchange));
    b->overlay->active.frees_space |= frees;

    /* A block that no source could supply becomes an ordinary damaged block. */
    if (to->pointer.state == POINTER_UNKNOWN && !exchange->c->snapshot)
        damage_mark(b->damage, g->page, exchange->c->block + i, g->resync.start);

    if (!to->buf)
        return;
    b->overlay->active.resynced_bytes += BLOCK_SIZE;
    g->resync.resynced_blocks++;
    exchange->c->installed++;
}

/* A block that a witness lacks is unchanged (T6). If it is damaged here, the witness cannot help.
 */
static enum outcome decide_absent(struct store_resync *c, const struct chunk_view *v, unsigned i)
{
    if (blocks_view_block(v, i).pointer.state != POINTER_UNKNOWN && !damage_is_bad(v->damage, i))
        return BLOCK_KEPT;
    MARK("witness: it lacks a block that is damaged at the target");
    bit_set(c->bad, i);
    return BLOCK_STILL_WANTED;
}

/* Decides about each wanted block, and installs those that the reply replaces. Returns the number
 * of blocks that were finished without data. */
static uint32_t install_blocks(struct exchange *exchange)
{
    struct store_resync *c = exchange->c;
    const struct group *g = exchange->op.group;
    struct chunk_view v;
    blocks_view_at(exchange->op.blocks, g, c->block / CHUNK_BLOCKS, exchange->view, false, &v);

    uint32_t unchanged = 0;
    c->in_place = true;
    for (uint32_t i = 0, page = 0; i < CHUNK_BLOCKS; page += has_data(c, i++)) {
        struct overlay_block to = {0};
        if (!bit_get(c->want, i))
            continue;
        struct block_state own = blocks_view_block(&v, i);
        bool is_absent = c->is_partial && bit_get(c->zero, i) && c->birth[i] == 0;
        enum outcome outcome;
        if (own.condition != BLOCK_STALE) /* It has become valid, for example through an entry. */
            outcome = BLOCK_KEPT;
        else if (is_absent)
            outcome = decide_absent(c, &v, i);
        else
            outcome = decide_block(exchange, &v, i, page, &to);

        c->rejected |= outcome == BLOCK_REJECTED;
        if (outcome == BLOCK_STILL_WANTED || outcome == BLOCK_REJECTED) {
            /* A full disk can fetch the remaining blocks only if each can reuse its old place. */
            uint64_t birth = bit_get(c->bad, i) ? valid_through(exchange) : c->birth[i];
            c->in_place &= pointer_has_place(&own.pointer) && birth <= g->applied &&
                           !is_kept_by_snapshot(g, &own.pointer, birth);
            continue;
        }

        bit_clear(c->want, i);
        unchanged += outcome == BLOCK_KEPT || !to.buf;
        MARK_IF(outcome == BLOCK_KEPT && own.pointer.state == POINTER_DATA,
                "resync: a block is unchanged");

        if (outcome == BLOCK_KEPT)
            continue;
        replace(exchange, i, &to, !to.buf && pointer_has_place(&own.pointer));
        /* The change has made `v` invalid. */
        blocks_view_at(exchange->op.blocks, g, c->block / CHUNK_BLOCKS, exchange->view, false, &v);
    }

    MARK_IF(c->installed > 0, "resync: block range installed");
    return unchanged;
}

static void begin_view(struct store_resync *c, uint64_t from)
{
    c->from_view = from;
    c->compared_view = 0;
    c->in_place = false;
    memset(c->want, 0xff, sizeof c->want);
}

/* No block of the reply's view is wanted any more. The next view follows a snapshot, and the volume
 * itself ends the chunk. */
static void finish_view(struct exchange *exchange)
{
    struct store_resync *c = exchange->c;
    const struct group *g = exchange->op.group;
    struct chunk_view v;
    blocks_view(exchange->op.blocks, g, c->block / CHUNK_BLOCKS, &v);
    if (!v.stale)
        return;

    /* The source may have passed over a snapshot whose deletion is not applied here. */
    if (g->applied < c->blocks_slot && c->table_version != table_version(g->snapshots.table)) {
        MARK("resync: a full disk cannot reach the source's table");
        begin_view(c, c->from_view);
        c->most = 0;
    } else if (c->snapshot) {
        MARK("resync: a snapshot's version of a chunk is finished");
        begin_view(c, c->snapshot + 1);
        c->new_view = true;
    } else {
        settle(exchange->op.blocks, g, c->block / CHUNK_BLOCKS);
    }
}

/* Equal births prove nothing about another history, so all its versions are removed first. */
static void wipe(struct exchange *exchange)
{
    struct blocks *b = exchange->op.blocks;
    const struct group *g = exchange->op.group;
    struct chunk_view v;
    blocks_view(b, g, exchange->c->block / CHUNK_BLOCKS, &v);
    exchange->c->wiped = true;
    if (!v.stale)
        return;

    MARK("resync: the versions of another history are removed");
    /* Its births are below `start`. A fact through `start` would make the blocks count as exact. */
    blocks_put_chunk(b, g, exchange->c->block / CHUNK_BLOCKS, &(struct pointer){0},
                     g->resync.start - 1);
    b->overlay->active.frees_space = true;
}

/* Installs the blocks at one instant. */
static void install(struct exchange *exchange)
{
    struct store_resync *c = exchange->c;
    if (exchange->op.group->resync.anew && !c->wiped)
        wipe(exchange);

    uint32_t unchanged = install_blocks(exchange);
    bool finished = !bits_any(c->want, CHUNK_BLOCKS);

    /* The statistics count each block once, in its last exchange for the volume itself. */
    if (!c->snapshot && (exchange->most > 0 || c->in_place || finished))
        exchange->op.group->resync.unchanged_blocks += unchanged;
    if (finished)
        finish_view(exchange);
    end_exchange(exchange, 0);
}

static void set_waiting(struct exchange *exchange)
{
    map_release(&exchange->op.hold);
    exchange->state = EXCHANGE_WAITING;
    exchange->op.group->resync.n_waiting++;
}

/* Returns true if the reply may be installed. It must wait until its slot is applied, except on a
 * full disk, which may be unable to reach that slot. */
static bool is_ready(const struct exchange *exchange)
{
    const struct group *g = exchange->op.group;
    const struct store_resync *c = exchange->c;
    bool may_be_early = exchange->full && !bits_any(c->lost, CHUNK_BLOCKS) &&
                        !bits_any(c->unrecoverable, CHUNK_BLOCKS);
    return !g->resync.paused && !exchange->op.blocks->env->dead &&
           (may_be_early || g->applied >= c->blocks_slot);
}

static void on_exchange_held(struct map_hold *h);

/* The reply's view may have been deleted, and a snapshot may have been taken of the head. The next
 * view then stands for it. Returns true if its pages are in memory. */
static bool hold_view(struct exchange *exchange)
{
    exchange->view = view_from(exchange->op.group, exchange->c->compared_view);
    return blocks_op_hold_view(&exchange->op, exchange->c->block / CHUNK_BLOCKS, 1, exchange->view,
                               0, on_exchange_held);
}

static void on_exchange_held(struct map_hold *h)
{
    struct exchange *exchange = container_of(h, struct exchange, op.hold);
    if (!is_ready(exchange))
        set_waiting(exchange);
    else if (exchange->view == view_from(exchange->op.group, exchange->c->compared_view) ||
             hold_view(exchange))
        install(exchange);
}

/* Ends a waiting exchange that is ready, or starts to read its pages of the map. */
static void resume(struct exchange *exchange)
{
    struct store_resync *c = exchange->c;
    exchange->op.group->resync.n_waiting--;
    exchange->state = EXCHANGE_LOADING;

    /* The reply is older than the resync, or belongs to a view that is finished. */
    if (c->blocks_slot < exchange->op.group->resync.start ||
        (c->snapshot && c->snapshot < c->from_view)) {
        end_exchange(exchange, -ERANGE);
        return;
    }

    /* `want` describes the view of the earlier replies, and this reply may cover only those
     * blocks. */
    if (c->compared_view && c->snapshot != c->compared_snapshot) {
        MARK("resync: a later round has brought another view");
        begin_view(c, c->from_view);
        c->new_view = c->mismatched = true;
        end_exchange(exchange, 0);
        return;
    }

    if (!c->compared_view)
        c->compared_view = c->snapshot ? c->snapshot : c->blocks_slot + 1;
    c->compared_snapshot = c->snapshot;
    if (hold_view(exchange))
        install(exchange);
}

/* Write-back passes the buffer's pages to the disk without a copy, so they must be aligned. */
static void take_data(struct exchange *exchange)
{
    const struct store_resync *c = exchange->c;
    size_t bytes = 0;
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++)
        bytes += has_data(c, i) ? BLOCK_SIZE : 0;
    if (bytes == 0)
        return;

    if (c->buf_off % BLOCK_SIZE == 0) {
        exchange->buf = buf_ref(c->buf);
        exchange->first_page = c->buf_off / BLOCK_SIZE;
        return;
    }
    exchange->buf = buf_alloc_must(exchange->op.blocks->env->reactor->arena, bytes);
    memcpy(exchange->buf->data, c->buf->data + c->buf_off, bytes);
}

void resyncs_exchange_install(struct store_resync *c)
{
    struct exchange *exchange = c->pending;
    assert(exchange->state == EXCHANGE_ASKED);
    c->rejected = c->new_view = c->mismatched = false;
    c->installed = 0;

    take_data(exchange);
    set_waiting(exchange);
    MARK_IF(exchange->op.group->applied < c->blocks_slot,
            "resync: block range waits until applied");
    if (is_ready(exchange))
        resume(exchange);
}

/* Each search begins at the start, because a callback may begin or abandon other exchanges. */
static struct exchange *find_exchange(const struct resyncs *r, const struct group *g, bool ready)
{
    list_for_each(n, &r->exchanges) {
        struct exchange *exchange = container_of(n, struct exchange, link);
        if (exchange->op.group != g)
            continue;
        if (!ready || (exchange->state == EXCHANGE_WAITING && is_ready(exchange)))
            return exchange;
    }
    return NULL;
}

void resyncs_resume_exchanges(struct resyncs *r, struct group *g)
{
    for (struct exchange *exchange;
         g->resync.n_waiting > 0 && (exchange = find_exchange(r, g, true));)
        resume(exchange);
}

void resyncs_cancel_exchanges(struct resyncs *r, struct group *g)
{
    assert(g->resync.paused); /* Otherwise a callback could begin another exchange. */
    for (struct exchange *exchange; (exchange = find_exchange(r, g, false));)
        end_exchange(exchange, -ECANCELED);
}
