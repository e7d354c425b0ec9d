/* SPDX-License-Identifier: Apache-2.0 */
/* See scrub.h. A region's steps check its page of heads, and then for each chunk its leaf and its
 * data. */
#include "replica/store/repair/scrub.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"

#define PIECE_BLOCKS 32u /* 128 KiB */

uint32_t scrub_next_region(const struct blocks *b, const struct group *g, uint64_t from)
{
    const struct map_group *regions = &b->map->group[g->page];
    uint32_t i = map_lower_bound(regions, from);
    return i < regions->n ? regions->ref[i].number : UINT32_MAX;
}

static void end_step(struct store_scrub *c, int err)
{
    c->err = err;
    c->fn(c);
}

/* ---- pages of the map ---- */

struct page_check {
    struct blocks_op op;
    struct store_scrub *c;
    bool of_heads;
};

/* Reports the blocks that are known to be bad or lost without a read, and notes the blocks whose
 * data must be read. */
static void collect(struct page_check *k, const struct chunk_view *v)
{
    struct store_scrub *c = k->c;
    uint64_t report[CHUNK_BLOCKS / 64] = {0};
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        struct block_state s = view_block(v, i);
        bool lost = s.condition == BLOCK_LOST, found = lost || s.condition == BLOCK_BAD;
        bit_assign(c->found, i, found);
        bit_assign(c->lost, i, lost);
        /* A replica that has come back may have a lost block. */
        bit_assign(report, i, found && !(lost && view_change(v, i)));
        bit_assign(c->unread, i, s.condition == BLOCK_GOOD && s.pointer.state == POINTER_DATA);
    }
    memcpy(c->seen, c->found, sizeof c->seen);
    blocks_report(k->op.blocks, k->op.group, c->block / CHUNK_BLOCKS, report);
}

static void judge_page(struct page_check *k)
{
    struct blocks *b = k->op.blocks;
    const struct group *g = k->op.group;
    struct store_scrub *c = k->c;
    uint64_t chunk = c->block / CHUNK_BLOCKS;
    struct chunk_view v;
    blocks_view_map(b, g, chunk, k->of_heads, &v);
    const struct cached_page *p =
        k->of_heads ? map_heads(b->map, map_find_region(b->map, g->page, chunk / REGION_CHUNKS))
                    : map_leaf(b->map, &v.head);
    c->page_rotten = p && p->rotten;
    c->page_rewritten = p && p->bad_on_disk;
    MARK_IF(c->page_rotten, "scrub: rotten page of the map");
    MARK_IF(c->page_rewritten, "scrub: a page of the map is rewritten from memory");
    if (!k->of_heads)
        collect(k, &v);
    if (c->page_rewritten)
        blocks_rewrite(b, g, chunk);
}

static void on_page_held(struct map_hold *h)
{
    struct page_check *k = container_of(h, struct page_check, op.hold);
    struct store_scrub *c = k->c;
    int err = blocks_refusal_if_incomplete(k->op.blocks, k->op.group);
    if (!err)
        judge_page(k);
    blocks_op_free(&k->op);
    end_step(c, err);
}

/* Returns the region's page of heads, or the chunk's leaf, if it is in memory. */
static struct cached_page *find_cached(const struct blocks *b, const struct region *r,
                                       uint64_t block, bool of_heads)
{
    const struct page_cache *cache = &b->map->cache;
    struct cached_page *heads = page_cache_find(cache, r->row.heads.place);
    if (of_heads || !heads || heads->reading)
        return of_heads ? heads : NULL;
    const struct pointer *head = &heads->page->pointer[block / CHUNK_BLOCKS % REGION_CHUNKS];
    return head->state == POINTER_DATA ? page_cache_find(cache, head->place) : NULL;
}

/* Loading a page checks it. A page that is cached must be read again, unless it is in use, which
 * may mean that it is about to be written. */
static void check_page(struct blocks *b, struct group *g, const struct region *r,
                       struct store_scrub *c, bool of_heads)
{
    struct page_check *k = blocks_op_new(b, g, sizeof *k);
    struct cached_page *cached = find_cached(b, r, c->block, of_heads);
    k->c = c;
    k->of_heads = of_heads;
    c->was_cached = cached != NULL;
    if (cached && cached->pins == 0 && !cached->rotten)
        page_cache_verify(cached);
    bool held = blocks_op_hold(&k->op, c->block / CHUNK_BLOCKS, 1, of_heads ? HOLD_HEADS_ONLY : 0,
                               on_page_held);
    c->read_bytes = held ? 0 : BLOCK_SIZE;
    if (held)
        on_page_held(&k->op.hold);
}

/* ---- data ---- */

static void on_data(struct store_read *r)
{
    struct store_scrub *c = container_of(r, struct store_scrub, read);
    for (uint32_t i = 0; i < r->nblocks && r->buf; i++) {
        unsigned at = r->block % CHUNK_BLOCKS + i;
        bool lost = bit_get(r->lost, i), bad = bit_get(r->bad, i);
        c->verified_blocks += !lost && !bad && !bit_get(r->zero, i);
        if ((!lost && !bad) || bit_get(c->seen, at))
            continue;
        MARK_IF(bad, "scrub: rotten block");
        bit_set(c->found, at);
        bit_set(c->seen, at);
        bit_assign(c->lost, at, lost);
    }
    /* If memory is short, the piece is left for the next pass. */
    int err = r->buf || r->err == -ENOMEM ? 0 : r->err;
    buf_unref(r->buf);
    end_step(c, err);
}

/* Reads the chunk's next PIECE_BLOCKS data blocks, with the holes between them. */
static void read_piece(struct blocks *b, struct store_scrub *c)
{
    uint32_t first = bits_next(c->unread, 0, CHUNK_BLOCKS), last = first, n = 0;
    for (uint32_t i = first; i < CHUNK_BLOCKS && n < PIECE_BLOCKS;
         i = bits_next(c->unread, i, CHUNK_BLOCKS), n++) {
        bit_clear(c->unread, i);
        last = i;
    }
    c->read = (struct store_read){
        .group = c->group, .block = c->block + first, .nblocks = last - first + 1, .fn = on_data};
    c->read_bytes = n * BLOCK_SIZE;
    blocks_read(b, &c->read);
}

/* Leaves the cache as it was, and goes to the next chunk. */
static void leave_chunk(const struct blocks *b, const struct region *r, struct store_scrub *c)
{
    struct cached_page *leaf = c->was_cached ? NULL : find_cached(b, r, c->block, false);
    if (leaf)
        page_cache_chill(leaf);
    c->chunk_checked = false;
    c->block += CHUNK_BLOCKS;
}

void scrub_next(struct blocks *b, struct store_scrub *c)
{
    struct group *g = groups_find(b->groups, c->group);
    int err = blocks_refusal_if_incomplete(b, g);
    const struct region *r =
        err ? NULL : map_find_region(b->map, g->page, c->block / REGION_BLOCKS);
    c->read_bytes = c->verified_blocks = 0;
    c->page_rewritten = c->page_rotten = false;
    memset(c->found, 0, sizeof c->found);
    memset(c->lost, 0, sizeof c->lost);
    if (r && bits_any(c->unread, CHUNK_BLOCKS)) {
        read_piece(b, c);
        return;
    }
    uint32_t next = c->block % REGION_BLOCKS / CHUNK_BLOCKS + c->chunk_checked;
    if (r && c->chunk_checked)
        leave_chunk(b, r, c);
    next = r ? bits_next(r->row.present, next, REGION_CHUNKS) : REGION_CHUNKS;
    if (next == REGION_CHUNKS) {
        end_step(c, err ? err : -ENOENT);
        return;
    }
    bool of_heads = !c->region_checked;
    c->block = c->chunk_block = (uint64_t)r->row.region * REGION_BLOCKS + next * CHUNK_BLOCKS;
    c->region_checked = true;
    c->chunk_checked = !of_heads;
    check_page(b, g, r, c, of_heads);
}

/* ---- meta ---- */

static void end_meta_step(struct meta_scrub *s, int err)
{
    struct store_scrub_meta *m = s->request;
    s->request = NULL;
    env_end_operation(s->checkpoint->env);
    m->err = err;
    m->fn(m);
}

static void on_superblock_checked(struct superblock_writer_request *q)
{
    struct meta_scrub *s = container_of(q, struct meta_scrub, superblock_check);
    if (q->err)
        env_fail(s->checkpoint->env, q->err, "cannot write the superblock");
    s->request->n_bad = q->n_damaged;
    end_meta_step(s, 0);
}

static void rewrite_meta_page(struct meta_scrub *s)
{
    struct checkpoint *c = s->checkpoint;
    struct groups *groups = c->blocks->groups;
    MARK("scrub: meta page written anew");
    s->request->n_bad = 1;
    if (s->page.page >= groups->n_pages)
        meta_rewrite(c->meta, &s->page);
    else if (groups->by_page[s->page.page]) /* A group's page is written from its image. */
        group_touch(groups, groups->by_page[s->page.page]);
    env_note_change(c->env);
    env_request_checkpoint(c->env);
}

static void on_meta_read(struct io_op *op)
{
    struct meta_scrub *s = container_of(op, struct meta_scrub, op);
    struct store_env *env = s->checkpoint->env;
    bool good = op->result >= 0 && crc32c(s->iov.iov_base, BLOCK_SIZE) == s->page.crc;
    if (!good && !env->dead)
        rewrite_meta_page(s);
    env_end_read(env, s->epoch);
    end_meta_step(s, 0);
}

/* Position 0 is the superblock. The following positions are those of struct meta_stored, plus 1. A
 * checkpoint that is running does not overwrite the current pages, and the next waits for the
 * read. */
void meta_scrub_next(struct meta_scrub *s, struct store_scrub_meta *m)
{
    struct checkpoint *c = s->checkpoint;
    assert(!s->request);
    s->request = m;
    m->n_bad = m->read_bytes = 0;
    env_begin_operation(c->env);
    if (c->env->dead) {
        end_meta_step(s, -EIO);
    } else if (m->page == 0 && s->superblock_writer) {
        m->page++;
        m->read_bytes = SUPERBLOCK_BYTES;
        s->superblock_check.op = SUPERBLOCK_WRITER_CHECK;
        s->superblock_check.fn = on_superblock_checked;
        superblock_writer_submit(s->superblock_writer, c->env->reactor, &s->superblock_check);
    } else if (c->meta->state != META_IDLE) {
        end_meta_step(s, -EAGAIN);
    } else if (!meta_next_stored(c->meta, (uint32_t)minus_u64(m->page, 1), &s->page)) {
        end_meta_step(s, -ENOENT);
    } else {
        m->page = s->page.position + 2;
        m->read_bytes = BLOCK_SIZE;
        if (!s->iov.iov_base)
            s->iov = (struct iovec){store_alloc_pages(1), BLOCK_SIZE};
        s->op.fn = on_meta_read;
        s->epoch = env_begin_read(c->env);
        dev_read(c->meta->dev, &s->iov, 1, s->page.offset, &s->op);
    }
}

void meta_scrub_free(struct meta_scrub *s)
{
    free(s->iov.iov_base);
}
