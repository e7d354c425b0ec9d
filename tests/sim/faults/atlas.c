/* SPDX-License-Identifier: Apache-2.0 */
/* See atlas.h. */
#include "tests/sim/faults/atlas.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "replica/group/group.h"
#include "replica/store/store_internal.h"
#include "replica/store/wal/wal_internal.h"
#include "tests/sim/world/disk.h"

void atlas_init(struct atlas *a, struct cluster *c, bool beyond, struct fault_rng *g)
{
    *a = (struct atlas){
        .cluster = c, .beyond = beyond, .victim = (unsigned)fault_draw(g, 0, SIM_REPLICAS - 1)};
}

struct machine *atlas_damaged_node(const struct atlas *a)
{
    return a->damage[a->victim] || a->superblock_copies[a->victim] ? &a->cluster->node[a->victim]
                                                                   : NULL;
}

/* EXEMPT(one_loss_at_a_time) */
struct machine *atlas_choose(struct atlas *a, struct fault_rng *g)
{
    unsigned any = (unsigned)fault_draw(g, 0, SIM_REPLICAS - 1);
    struct cluster *c = a->cluster;
    if (c->may_damage && !c->may_damage(c->user))
        return NULL;
    if (c->sizes.managed && !atlas_damaged_node(a))
        a->victim = c->focus.replica[any];
    struct machine *n = &c->node[a->beyond ? c->focus.replica[any] : a->victim];
    return n->formatting || n->replaced || n->absent || a->damage[n->index] & DAMAGE_STATE ? NULL
                                                                                           : n;
}

/* Returns true if the replica has all chosen entries or can fetch them. It must also know the
 * voters durably, unless the operator was told that a majority does. */
static bool holds_all(struct checks *ck, const struct machine *n, uint64_t *commit)
{
    const struct cluster *c = n->cluster;
    struct replica_group *g = n->ready ? replica_find_group(n->replica, SIM_GROUP) : NULL;
    if (!g || g->acceptor.needs_resync || g->acceptor.n_lost > 0)
        return false;
    *commit = *commit > g->acceptor.commit ? *commit : g->acceptor.commit;
    if (c->finished_move_slot == c->members.slot)
        return true;
    if (g->acceptor.committed.slot != c->members.slot || g->acceptor.has_uncommitted)
        return false;
    return checks_durable_commit(ck, n->index) >= c->members.slot;
}

/* EXEMPT(one_loss_at_a_time) */
bool atlas_may_retire(const struct atlas *a, struct checks *ck, const struct machine *n)
{
    struct cluster *c = a->cluster;
    uint64_t commit = 0;
    unsigned holds = 0;
    if (n->formatting || n->paused)
        return false;
    for (unsigned i = 0; i < c->n_nodes; i++)
        if (a->damage[i] && i != n->index)
            return false;
    for (unsigned i = 0; i < c->members.n_voters; i++) {
        const struct machine *x = cluster_node_of(c, &c->members.voter[i]);
        if (x != n && (!x || !holds_all(ck, x, &commit)))
            return false;
        holds += x != n;
    }
    for (unsigned i = 0; i < c->members.n_voters; i++) {
        const struct machine *x = cluster_node_of(c, &c->members.voter[i]);
        if (x != n && replica_find_group(x->replica, SIM_GROUP)->acceptor.commit + 32 < commit)
            return false;
    }
    return holds >= membership_quorum_size(c->members.n_voters);
}

void atlas_new_disk(struct atlas *a, const struct machine *n)
{
    a->damage[n->index] = 0;
    a->superblock_copies[n->index] = 0;
    a->victim = n->index; /* The new disk has no data that the group depends on. */
}

/*
 * The other replicas must have all committed entries, and each must be within reach of the other's
 * log. Otherwise they would need a resync.
 * EXEMPT(one_loss_at_a_time)
 */
bool atlas_may_lose(const struct atlas *a, const struct machine *n)
{
    if (a->beyond)
        return !n->formatting && !n->replaced;
    if (a->disk_lost || n->index != a->victim || n->formatting)
        return false;
    uint64_t commit = 0, floor = 0;
    for (unsigned pass = 0; pass < 2; pass++) {
        for (unsigned i = 0; i < SIM_REPLICAS; i++) {
            const struct machine *other = &a->cluster->node[i];
            if (other == n)
                continue;
            struct replica_group *g =
                other->ready ? replica_find_group(other->replica, SIM_GROUP) : NULL;
            if (!g || g->acceptor.needs_resync || g->acceptor.n_lost > 0)
                return false;
            if (pass == 1 && (g->acceptor.commit < floor || g->acceptor.commit + 32 < commit))
                return false;
            commit = commit > g->acceptor.commit ? commit : g->acceptor.commit;
            floor = floor > g->acceptor.log.base.slot ? floor : g->acceptor.log.base.slot;
        }
    }
    return true;
}

/* ---- the WAL ---- */

struct found_batch {
    uint64_t lsn, seq, bytes, durable_seq, incarnation, start_lsn;
};

struct batches {
    struct found_batch *batch;
    uint32_t n, cap;
};

static void note_batch(struct batches *all, const struct wal_batch *b)
{
    if (all->n == all->cap) {
        all->cap = all->cap ? 2 * all->cap : 256;
        all->batch = must_realloc(all->batch, all->cap * sizeof all->batch[0]);
    }
    all->batch[all->n++] = (struct found_batch){.lsn = b->lsn,
                                                .seq = b->seq,
                                                .bytes = wal_batch_bytes(b),
                                                .durable_seq = b->durable_seq,
                                                .incarnation = b->incarnation,
                                                .start_lsn = b->start_lsn};
}

/* Batches that would be good if the power failed now and nothing else landed. */
static void find_batches(struct sim_disk *wal, const uint8_t salt[16], struct batches *all)
{
    static _Alignas(8) uint8_t copy[WAL_DESC_PAGES_MAX * BLOCK_SIZE];
    uint64_t size = sim_disk_size(wal);
    for (uint64_t off = 0; off < size; off += BLOCK_SIZE) {
        const struct wal_batch *page = (const void *)sim_disk_page(wal, off, true);
        uint64_t pages = page->desc_pages;
        if (page->magic != WAL_MAGIC || page->lsn % size != off || pages == 0 ||
            pages > WAL_DESC_PAGES_MAX || off + pages * BLOCK_SIZE > size)
            continue;
        const struct wal_batch *b = page;
        if (pages > 1) {
            sim_disk_peek_durable(wal, off, copy, pages * BLOCK_SIZE);
            b = (const void *)copy;
        }
        if (wal_check_batch(salt, size, b->lsn, (const uint8_t *)b, pages * BLOCK_SIZE) ==
            WAL_CHECK_OK)
            note_batch(all, b);
    }
}

/* Keeps the batches of the current log that a durable batch confirms as durable.
 * EXEMPT(unconfirmed_writes) */
static void keep_proven(struct batches *all, uint64_t wal_bytes)
{
    uint64_t incarnation = 0, start = 0, proven = 0, head = 0;
    for (uint32_t i = 0; i < all->n; i++)
        if (all->batch[i].incarnation > incarnation) {
            incarnation = all->batch[i].incarnation;
            start = all->batch[i].start_lsn;
        }
    for (uint32_t i = 0; i < all->n; i++) {
        const struct found_batch *b = &all->batch[i];
        if (b->incarnation != incarnation)
            continue;
        proven = proven > b->durable_seq ? proven : b->durable_seq;
        head = head > b->lsn + b->bytes ? head : b->lsn + b->bytes;
    }
    uint32_t kept = 0;
    for (uint32_t i = 0; i < all->n; i++) {
        const struct found_batch *b = &all->batch[i];
        bool stale = b->incarnation != incarnation && b->lsn >= start;
        if (!stale && b->seq <= proven && b->lsn + wal_bytes > head)
            all->batch[kept++] = *b;
    }
    all->n = kept;
}

static int younger_first(const void *a, const void *b)
{
    const struct found_batch *x = a, *y = b;
    return x->lsn > y->lsn ? -1 : x->lsn < y->lsn;
}

/* Selects the confirmed batch that has `back` newer ones. */
static void take_batch(struct sim_disk *wal, const struct batches *all, uint32_t back,
                       struct spot *ret)
{
    assert(back < all->n);
    const struct found_batch *b = &all->batch[back];
    *ret = (struct spot){.disk = wal, .off = b->lsn % sim_disk_size(wal), .len = b->bytes};
    if (ret->off + ret->len > sim_disk_size(wal)) /* A PAD batch has no payload pages. */
        ret->len = BLOCK_SIZE;
}

/* The superblock as the shard with the group sees it. */
static bool read_superblock(struct machine *n, struct superblock *ret)
{
    static uint8_t image[SUPERBLOCK_BYTES];
    struct superblock all;
    sim_disk_peek(sim_dir_find(n->dir, "superblock"), 0, image, sizeof image);
    if (superblock_pick(image, &all))
        return false;
    superblock_of_shard(&all, n->shard, ret);
    return true;
}

static bool find_proven(struct machine *n, struct batches *all)
{
    struct superblock sb;
    struct sim_disk *wal = sim_dir_find(n->dir, "wal");
    if (!read_superblock(n, &sb))
        return false;
    find_batches(wal, sb.salt, all);
    keep_proven(all, sim_disk_size(wal));
    /* Sort by place, so that the choice does not depend on the order of the search. */
    if (all->n > 0)
        qsort(all->batch, all->n, sizeof *all->batch, younger_first);
    return all->n > 0;
}

bool atlas_wal_batch(struct machine *n, struct fault_rng *g, struct spot *ret)
{
    struct batches all = {0};
    bool found = find_proven(n, &all);
    if (found) { /* Prefer recent batches. */
        uint32_t back = (uint32_t)(fault_chance(g, 2) ? fault_draw(g, 0, all.n - 1)
                                                      : fault_draw_log(g, 1, all.n) - 1);
        take_batch(sim_dir_find(n->dir, "wal"), &all, back, ret);
    }
    free(all.batch);
    return found;
}

unsigned atlas_wal_newest(struct machine *n, unsigned want, struct spot *ret)
{
    struct batches all = {0};
    unsigned count = 0;
    if (find_proven(n, &all))
        for (; count < want && count < all.n; count++)
            take_batch(sim_dir_find(n->dir, "wal"), &all, count, &ret[count]);
    free(all.batch);
    return count;
}

/* ---- extents ---- */

/*
 * The slabs of large writes that are not yet confirmed as durable. As in the newest batch, damage
 * there cannot be distinguished from a torn write.
 */
struct unconfirmed {
    uint8_t slab[1 << 13];
};

static void set_unconfirmed(struct unconfirmed *s, uint32_t slab, bool is)
{
    assert(slab < ARRAY_LEN(s->slab));
    s->slab[slab] = is;
}

/* The batch's descriptor pages, valid until the next call. */
static const struct wal_batch *peek_batch(struct sim_disk *wal, uint64_t off)
{
    static _Alignas(8) uint8_t copy[WAL_DESC_PAGES_MAX * BLOCK_SIZE];
    const struct wal_batch *b = (const void *)copy;
    sim_disk_peek_durable(wal, off, copy, BLOCK_SIZE);
    sim_disk_peek_durable(wal, off, copy, b->desc_pages * (uint64_t)BLOCK_SIZE);
    return b;
}

/* Recovery does not verify the slabs of a record that was copied forward. */
static void unconfirmed_of_batch(struct sim_disk *wal, uint64_t off, struct unconfirmed *s)
{
    struct wal_cursor c;
    const struct wal_record *r;
    wal_cursor_init(&c, peek_batch(wal, off));
    while ((r = wal_cursor_next(&c))) {
        uint32_t n;
        const uint32_t *slab = wal_record_slabs(r, &n);
        for (uint32_t i = 0; i < n && !(r->flags & WAL_REFILL); i++)
            set_unconfirmed(s, slab[i], true);
    }
}

/* All loose slabs, except those that the log refers to in batches below proven_lsn. */
static void unconfirmed_in_memory(const struct store *st, uint64_t proven_lsn,
                                  struct unconfirmed *s)
{
    for (uint32_t i = 0; i < st->allocator.n_units * (UNIT_BLOCKS / SLAB_BLOCKS); i++)
        set_unconfirmed(s, i, allocator_is_loose(&st->allocator, (uint64_t)i * SLAB_BLOCKS));
    groups_for_each_active(g, &st->groups) {
        for (uint64_t slot = g->log.base.slot + 1; slot <= g->log.last; slot++) {
            const struct slot_info *i = slot_at(&g->log, slot);
            bool proven = i->large && !i->large->write && large_is_intact(&st->large, i->large) &&
                          i->place.desc_lsn > 0 && i->place.desc_lsn < proven_lsn;
            for (uint32_t k = 0; proven && k < i->large->n; k++)
                set_unconfirmed(s, i->large->slab[k], false);
        }
    }
}

/* EXEMPT(unconfirmed_writes) */
static void find_unconfirmed(struct machine *n, struct unconfirmed *s)
{
    struct superblock sb;
    struct batches all = {0};
    struct sim_disk *wal = sim_dir_find(n->dir, "wal");
    const struct store *st =
        n->replica && n->replica->store && n->replica->store->env.ready ? n->replica->store : NULL;
    memset(s, 0, sizeof *s);
    if (read_superblock(n, &sb))
        find_batches(wal, sb.salt, &all);
    uint64_t proven = 0, proven_lsn = 0;
    for (uint32_t i = 0; i < all.n; i++)
        proven = proven > all.batch[i].durable_seq ? proven : all.batch[i].durable_seq;
    for (uint32_t i = 0; i < all.n; i++)
        if (all.batch[i].seq <= proven && all.batch[i].lsn + all.batch[i].bytes > proven_lsn)
            proven_lsn = all.batch[i].lsn + all.batch[i].bytes;
    if (st)
        unconfirmed_in_memory(st, proven_lsn, s);
    for (uint32_t i = 0; i < all.n; i++)
        if (all.batch[i].seq > proven)
            unconfirmed_of_batch(wal, all.batch[i].lsn % sim_disk_size(wal), s);
    free(all.batch);
}

static uint32_t slab_of(const struct sim_disk *d, uint64_t off)
{
    return (uint32_t)(image_place(d, off) / SLAB_BLOCKS);
}

static struct spot spot_at(const struct machine *n, uint64_t place, uint32_t nblocks)
{
    struct spot s = {.len = (uint64_t)nblocks * BLOCK_SIZE};
    s.disk = image_locate(main_shard(n), place, &s.off);
    return s;
}

/* The blocks of one kind that may be damaged. */
struct candidates {
    const struct machine *node;
    bool of_map;
    struct unconfirmed unconfirmed;
    uint64_t *place;
    uint32_t n, cap;
};

static void add_candidate(struct candidates *c, uint64_t place)
{
    if (c->unconfirmed.slab[place / SLAB_BLOCKS])
        return;
    c->place = store_reserve(c->place, &c->cap, c->n + 1, sizeof *c->place);
    c->place[c->n++] = place;
}

static void on_pointer(void *user, const struct image_item *item)
{
    struct candidates *c = user;
    if (pointer_has_page(item->pointer) && (item->level != IMAGE_BLOCK) == c->of_map)
        add_candidate(c, item->pointer->place);
}

/* This also finds the blocks of a running checkpoint, and free slabs that peers may ask for. */
static void add_all_written(struct candidates *c)
{
    for (struct sim_disk *d = NULL; (d = sim_dir_next(c->node->dir, d));)
        for (uint64_t off = 0; image_is_extent(d) && off < sim_disk_size(d); off += BLOCK_SIZE)
            if (!sim_disk_is_blank(d, off) &&
                image_looks_like_map(sim_disk_page(d, off, false)) == c->of_map)
                add_candidate(c, image_place(d, off));
}

/* The caller frees ret->place. */
static void find_candidates(struct machine *n, bool of_map, bool in_use, struct candidates *ret)
{
    struct sim_disk *meta = sim_dir_find(n->dir, "meta");
    const struct root *header = meta ? image_header(meta) : NULL;
    *ret = (struct candidates){.node = n, .of_map = of_map};
    if (!header)
        return;
    find_unconfirmed(n, &ret->unconfirmed);
    if (in_use)
        image_walk(main_shard(n), header, on_pointer, ret);
    if (ret->n == 0)
        add_all_written(ret);
}

static bool find_in_extents(struct machine *n, struct fault_rng *g, bool of_map, struct spot *ret)
{
    struct candidates c;
    find_candidates(n, of_map, !fault_chance(g, 3), &c);
    if (c.n > 0)
        *ret = spot_at(n, c.place[fault_draw(g, 0, c.n - 1)], 1);
    free(c.place);
    return c.n > 0;
}

unsigned atlas_all_data(struct machine *n, struct spot *ret, unsigned cap)
{
    struct candidates c;
    unsigned count = 0;
    find_candidates(n, false, true, &c);
    for (; count < c.n && count < cap; count++)
        ret[count] = spot_at(n, c.place[count], 1);
    free(c.place);
    return count;
}

bool atlas_map_page(struct machine *n, struct fault_rng *g, struct spot *ret)
{
    return find_in_extents(n, g, true, ret);
}

bool atlas_data(struct machine *n, struct fault_rng *g, struct spot *ret)
{
    return find_in_extents(n, g, false, ret);
}

bool atlas_next_free(struct machine *n, struct fault_rng *g, struct spot *ret)
{
    if (!n->ready)
        return false;
    const struct allocator *a = &n->replica->store->allocator;
    uint64_t stream = fault_draw(g, 0, ALLOCATOR_STREAMS);
    uint64_t slab = stream < ALLOCATOR_STREAMS ? a->open_slab[stream] : a->cursor[FREE_SLABS];
    if (slab >= a->n_units * (UNIT_BLOCKS / SLAB_BLOCKS))
        return false;
    *ret = spot_at(n, (slab + 1) * SLAB_BLOCKS - fault_draw_log(g, 1, SLAB_BLOCKS), 1);
    return true;
}

/* ---- what large writes brought ---- */

static bool holds_value(const struct spot *s, const uint32_t *crc)
{
    for (uint64_t i = 0; i < s->len / BLOCK_SIZE; i++)
        if (crc32c(sim_disk_page(s->disk, s->off + i * BLOCK_SIZE, false), BLOCK_SIZE) != crc[i])
            return false;
    return true;
}

unsigned atlas_references_of(struct machine *n, const struct spot *batch, struct spot *ret,
                             unsigned cap)
{
    unsigned count = 0;
    struct wal_cursor c;
    const struct wal_record *r;
    wal_cursor_init(&c, peek_batch(batch->disk, batch->off));
    while ((r = wal_cursor_next(&c))) {
        uint32_t n_slabs;
        const uint32_t *slab = wal_record_slabs(r, &n_slabs);
        const struct entry_format *e = (const void *)wal_record_body(r);
        for (uint32_t i = 0; i < n_slabs && count < cap; i++) {
            struct spot s = spot_at(n, (uint64_t)slab[i] * SLAB_BLOCKS,
                                    (uint32_t)min_u64(SLAB_BLOCKS, e->nblocks - i * SLAB_BLOCKS));
            if (s.disk &&
                holds_value(&s, (const uint32_t *)(const void *)(e + 1) + i * SLAB_BLOCKS))
                ret[count++] = s;
        }
    }
    return count;
}

bool atlas_may_overwrite(struct machine *n, const struct spot *s)
{
    static struct unconfirmed unconfirmed;
    find_unconfirmed(n, &unconfirmed);
    for (uint64_t off = s->off / SLAB_BYTES * SLAB_BYTES; off < s->off + s->len; off += SLAB_BYTES)
        if (unconfirmed.slab[slab_of(s->disk, off)])
            return false;
    return true;
}

bool atlas_reference(struct machine *n, struct fault_rng *g, struct spot *ret)
{
    struct batches all = {0};
    struct spot found[REF_SLABS_MAX], batch;
    unsigned count = 0;
    uint32_t first = find_proven(n, &all) ? (uint32_t)fault_draw_log(g, 1, all.n) - 1 : 0;
    for (uint32_t i = first; i < all.n && count == 0; i++) {
        take_batch(sim_dir_find(n->dir, "wal"), &all, i, &batch);
        count = atlas_references_of(n, &batch, found, ARRAY_LEN(found));
    }
    free(all.batch);
    if (count > 0)
        *ret = found[fault_draw(g, 0, count - 1)];
    return count > 0 && atlas_may_overwrite(n, ret);
}

/* ---- the rest ---- */

/* Without --beyond, one copy stays intact, and the replica must start with it.
 * EXEMPT(damaged_disk) */
bool atlas_superblock(struct atlas *a, struct machine *n, struct fault_rng *g, struct spot *ret)
{
    unsigned copy = (unsigned)fault_draw(g, 0, SUPERBLOCK_COPIES - 1),
             all = (1u << SUPERBLOCK_COPIES) - 1;
    unsigned damaged = a->superblock_copies[n->index] | 1u << copy;
    if (damaged == all) {
        if (!a->beyond)
            return false;
        atlas_damaged(a, n, DAMAGE_SUPERBLOCK);
    }
    a->superblock_copies[n->index] = damaged;
    *ret = (struct spot){.disk = sim_dir_find(n->dir, "superblock"),
                         .off = copy * (uint64_t)SUPERBLOCK_STRIDE,
                         .len = BLOCK_SIZE};
    return true;
}

/* Each page that was ever written is equally likely, and the checkpoint headers are more likely. */
bool atlas_meta(struct machine *n, struct fault_rng *g, struct spot *ret)
{
    struct sim_disk *meta = sim_dir_find(n->dir, "meta");
    uint64_t end = fault_chance(g, 4) ? 2 * BLOCK_SIZE : sim_disk_size(meta), found = 0;
    for (uint64_t off = 0; off < end; off += BLOCK_SIZE)
        if (!sim_disk_is_blank(meta, off) && fault_chance(g, (uint32_t)++found))
            *ret = (struct spot){.disk = meta, .off = off, .len = BLOCK_SIZE};
    return found > 0;
}

void atlas_damaged(struct atlas *a, const struct machine *n, enum damage_kind what)
{
    a->damage[n->index] |= what;
}

/* A power failure during its write can make the one copy unreadable that the atlas has spared. */
static bool last_superblock_is_unreadable(const struct atlas *a, const struct machine *n)
{
    unsigned spared = ~a->superblock_copies[n->index] & ((1u << SUPERBLOCK_COPIES) - 1);
    const struct sim_disk *d = sim_dir_find(n->dir, "superblock");
    return d && __builtin_popcount(spared) == 1 &&
           sim_media_spoiled(d, (uint64_t)__builtin_ctz(spared) * SUPERBLOCK_STRIDE, BLOCK_SIZE);
}

/* EXEMPT(damaged_disk) */
bool atlas_excuses_refusal(const struct atlas *a, const struct machine *n)
{
    unsigned damage = a->damage[n->index];
    return damage & (DAMAGE_WAL | DAMAGE_META | DAMAGE_SUPERBLOCK | DAMAGE_STATE) ||
           last_superblock_is_unreadable(a, n) || (damage && image_lacks_table(main_shard(n)));
}
