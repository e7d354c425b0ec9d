/* SPDX-License-Identifier: Apache-2.0 */
/* See scrub.h. A region's steps check its pages of heads and of histories. For each chunk, they
 * then check the head's leaf and data, the pages of the history, and the data that only snapshots
 * hold. */
#include "replica/store/repair/scrub.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "replica/store/repair/resync.h"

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
    void (*verify)(struct page_check *check, const struct region *r);
};

/* Reports the blocks that are known to be bad or lost without a read, and notes the blocks whose
 * data must be read. In a snapshot, it skips those that the head or an earlier snapshot has. */
static void collect(struct page_check *check, const struct chunk_view *v)
{
    struct store_scrub *c = check->c;
    uint64_t report[CHUNK_BLOCKS / 64] = {0};
    c->applied = check->op.group->applied;
    c->has_crcs = false;

    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        struct block_state s = blocks_view_block(v, i);
        uint64_t birth = s.pointer.birth;
        if (!c->view)
            c->head_birth[i] = birth;

        /* A bad block always counts, because its birth does not tell which views share it. */
        bool is_own_version = birth >= c->find.from && birth != c->head_birth[i];
        bool is_new = !c->view || is_own_version || s.condition == BLOCK_BAD;
        bool lost = is_new && s.condition == BLOCK_LOST, found = lost || s.condition == BLOCK_BAD;

        c->bound[i] = min_u64(blocks_view_birth_bound(v, i, &s), c->applied);
        bit_assign(c->found, i, found);
        bit_assign(c->lost, i, lost);
        bit_assign(c->seen, i, found || !is_new);
        /* A lost block is reported again, because a replica that has come back may have it. */
        bit_assign(report, i, found && !(lost && blocks_view_change(v, i, birth)));
        bit_assign(c->unread, i,
                   is_new && s.condition == BLOCK_GOOD && s.pointer.state == POINTER_DATA);
    }

    blocks_report_view(check->op.blocks, check->op.group, c->block / CHUNK_BLOCKS, v->slot, report);
}

/* Returns the page if it is in memory. */
static struct cached_page *cached_at(const struct blocks *b, const struct pointer *to)
{
    return pointer_has_page(to) ? page_cache_find(&b->map->cache, to->place) : NULL;
}

/* Loading a page checks it. A page that is cached must be read again, unless it is in use, which
 * may mean that it is about to be written. */
static void verify(struct cached_page *p)
{
    if (p && p->pins == 0 && !p->rotten)
        page_cache_verify(p);
}

static void note_page_result(struct page_check *check, const struct cached_page *p)
{
    if (!p)
        return;

    MARK_IF(p->rotten, "scrub: rotten page of the map");
    MARK_IF(p->bad_on_disk, "scrub: a page of the map is rewritten from memory");
    check->c->page_rotten |= p->rotten;
    check->c->page_rewritten |= p->bad_on_disk;
}

static void verify_head_pages(struct page_check *check, const struct region *r)
{
    struct chunk_view v;
    blocks_view_map(check->op.blocks, check->op.group, check->c->block / CHUNK_BLOCKS, false, &v);
    note_page_result(check, cached_at(check->op.blocks, &v.head));
    collect(check, &v);
}

static void verify_region_pages(struct page_check *check, const struct region *r)
{
    note_page_result(check, cached_at(check->op.blocks, &r->row.heads));
    note_page_result(check, cached_at(check->op.blocks, &r->row.histories));
}

static void verify_history_pages(struct page_check *check, const struct region *r)
{
    const struct blocks *b = check->op.blocks;
    unsigned chunk = check->c->block / CHUNK_BLOCKS % REGION_CHUNKS;
    struct pointer page = map_history_pointer(b->map, r, chunk);
    struct history h;
    map_history(b->map, r, chunk, &h);

    if (page.state == POINTER_HISTORY)
        note_page_result(check, cached_at(b, &page));
    for (uint32_t i = 0; i + 1 < h.n; i++)
        note_page_result(check, cached_at(b, &h.version[i].pointer));
    check->c->read_bytes = (h.n - 1) * BLOCK_SIZE;
}

/* The next snapshot may share the blocks of a deleted one, so the search for them is repeated. */
static void leave_deleted_snapshot(struct store_scrub *c)
{
    MARK("scrub: a snapshot is deleted while it is read");
    memset(c->unread, 0, sizeof c->unread);
    c->view = c->find.from - 1;
}

static void verify_snapshot_pages(struct page_check *check, const struct region *r)
{
    struct chunk_view v;
    if (blocks_refusal_of_view(check->op.blocks, check->op.group, check->c->view)) {
        leave_deleted_snapshot(check->c);
        return;
    }
    blocks_view_at(check->op.blocks, check->op.group, check->c->block / CHUNK_BLOCKS,
                   check->c->view, false, &v);
    collect(check, &v);
}

/* The pages are loaded, and thereby checked. Notes the results and ends the step. */
static void on_page_held(struct map_hold *h)
{
    struct page_check *check = container_of(h, struct page_check, op.hold);
    struct store_scrub *c = check->c;
    struct blocks *b = check->op.blocks;
    const struct group *g = check->op.group;
    int err = blocks_refusal_if_incomplete(b, g);
    const struct region *r =
        err ? NULL : map_find_region(b->map, g->page, c->block / REGION_BLOCKS);

    if (r)
        check->verify(check, r);

    /* Write-back replaces a page that is bad on disk with its intact copy in memory. */
    if (c->page_rewritten)
        blocks_rewrite(b, g, c->block / CHUNK_BLOCKS);
    blocks_op_free(&check->op);
    end_step(c, err);
}

/* Holds the pages that `flags` select for c->view, and passes them to `fn`. */
static void begin_check(struct group *g, struct store_scrub *c, unsigned flags,
                        void (*fn)(struct page_check *check, const struct region *r))
{
    struct page_check *check = blocks_op_new(c->blocks, g, sizeof *check);
    check->c = c;
    check->verify = fn;

    bool held = blocks_op_hold_view(&check->op, c->block / CHUNK_BLOCKS, 1,
                                    c->view ? c->view : VIEW_HEAD, flags, on_page_held);
    c->read_bytes = held ? 0 : BLOCK_SIZE;
    if (held)
        on_page_held(&check->op.hold);
}

/* Returns the chunk's pointer in one of the region's two pages, if that is in memory. */
static struct pointer cached_pointer(const struct store_scrub *c, const struct pointer *page)
{
    const struct cached_page *p = cached_at(c->blocks, page);
    return p && !p->reading ? p->page->pointer[c->block / CHUNK_BLOCKS % REGION_CHUNKS]
                            : (struct pointer){0};
}

static struct cached_page *cached_leaf(const struct store_scrub *c, const struct region *r)
{
    struct pointer head = cached_pointer(c, &r->row.heads);
    return cached_at(c->blocks, &head);
}

static void check_region(struct group *g, const struct region *r, struct store_scrub *c)
{
    verify(cached_at(c->blocks, &r->row.heads));
    verify(cached_at(c->blocks, &r->row.histories));
    begin_check(g, c, HOLD_HEADS_ONLY | HOLD_ALL_VERSIONS, verify_region_pages);
}

static void check_head(struct group *g, const struct region *r, struct store_scrub *c)
{
    c->was_cached = cached_leaf(c, r) != NULL;
    verify(cached_leaf(c, r));
    begin_check(g, c, 0, verify_head_pages);
}

static void check_history(struct group *g, const struct region *r, struct store_scrub *c)
{
    struct pointer history = cached_pointer(c, &r->row.histories);
    struct cached_page *p = cached_at(c->blocks, &history); /* It may be the only frozen leaf. */
    bool lists = p && !p->reading && history.state == POINTER_HISTORY;
    for (unsigned i = 0; lists && i < PAGE_POINTERS; i++)
        verify(cached_at(c->blocks, &p->page->pointer[i]));
    verify(p);
    begin_check(g, c, HOLD_ALL_VERSIONS | HOLD_ONCE, verify_history_pages);
}

static void on_view_found(struct store_find_view *q)
{
    struct store_scrub *c = container_of(q, struct store_scrub, find);
    c->view = q->view;
    c->views_checked = q->view == 0;
    if (q->err || c->views_checked)
        end_step(c, q->err);
    else
        begin_check(groups_find(c->blocks->groups, c->group), c, HOLD_ONCE, verify_snapshot_pages);
}

/* Goes to the next snapshot in which the chunk has changed. */
static void check_snapshot(struct store_scrub *c)
{
    c->find = (struct store_find_view){.group = c->group,
                                       .block = c->block,
                                       .from = c->view + 1,
                                       .skips = true,
                                       .fn = on_view_found};
    resyncs_find_view(c->blocks, &c->find);
}

/* ---- data ---- */

/* Records the result of read_piece(), and ends the step. */
static void on_data(struct store_read *r)
{
    struct store_scrub *c = container_of(r, struct store_scrub, read);
    c->applied = r->applied;
    c->has_crcs = true;

    for (uint32_t i = 0; i < r->nblocks && r->buf; i++) {
        unsigned at = r->block % CHUNK_BLOCKS + i;
        if (bit_get(c->filter.want, i)) {
            bit_clear(c->unread, at);
            /* If an entry has just replaced the block, a snapshot's version is still to be read. */
            if (!c->view)
                c->head_birth[at] = c->filter.birth[i];
        }

        bool lost = bit_get(r->lost, i), bad = bit_get(r->bad, i);
        bool has_data = !bit_get(r->zero, i) && !bit_get(c->filter.omitted, i);
        c->verified_blocks += !lost && !bad && has_data;
        if ((!lost && !bad) || bit_get(c->seen, at))
            continue;

        MARK_IF(bad, "scrub: rotten block");
        bit_set(c->found, at);
        bit_set(c->seen, at);
        bit_assign(c->lost, at, lost);
        c->bound[at] = c->filter.birth[i];
        c->crc[at] = r->crc[i];
        c->has_crcs &= c->bound[at] != 0 && c->crc[at] != 0;
    }

    /* A lost block is reported again, because a replica that has come back may have it. */
    if (bits_any(c->lost, CHUNK_BLOCKS) && !c->view)
        blocks_report(c->blocks, groups_find(c->blocks->groups, c->group), c->block / CHUNK_BLOCKS,
                      c->lost);

    if (r->err == -ESTALE)
        leave_deleted_snapshot(c);

    /* If memory is short, the next step reads the same piece. */
    int err = r->buf || r->err == -ENOMEM || r->err == -ESTALE ? 0 : r->err;
    buf_unref(r->buf);
    end_step(c, err);
}

/* Reads the chunk's next PIECE_BLOCKS data blocks. */
static void read_piece(struct blocks *b, struct store_scrub *c)
{
    uint32_t first = bits_next(c->unread, 0, CHUNK_BLOCKS), last = first, n = 0;
    c->filter = (struct store_read_filter){.most = PIECE_BLOCKS};
    for (uint32_t i = first; i < CHUNK_BLOCKS && n < PIECE_BLOCKS;
         i = bits_next(c->unread, i + 1, CHUNK_BLOCKS), n++) {
        bit_set(c->filter.want, i - first);
        last = i;
    }

    c->read = (struct store_read){.group = c->group,
                                  .view = c->view,
                                  .block = c->block + first,
                                  .nblocks = last - first + 1,
                                  .filter = &c->filter,
                                  .fn = on_data};
    c->read_bytes = n * BLOCK_SIZE;
    blocks_read(b, &c->read);
}

/* Leaves the cache as it was, and goes to the next chunk. */
static void leave_chunk(const struct region *r, struct store_scrub *c)
{
    struct cached_page *leaf = c->was_cached ? NULL : cached_leaf(c, r);
    if (leaf)
        page_cache_chill(leaf);
    c->chunk_checked = c->history_checked = c->views_checked = false;
    c->view = 0;
    c->block += CHUNK_BLOCKS;
}

/* Begins the next step in the current chunk, whose head is checked. Returns false if none is
 * left. */
static bool continue_chunk(struct group *g, const struct region *r, struct store_scrub *c)
{
    if (bits_any(c->unread, CHUNK_BLOCKS)) {
        read_piece(c->blocks, c);
    } else if (!c->history_checked && r->row.histories.state == POINTER_DATA) {
        c->history_checked = true;
        check_history(g, r, c);
    } else if (!c->views_checked && g->snapshots.views) {
        c->history_checked = true;
        check_snapshot(c);
    } else {
        return false;
    }
    return true;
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

    c->blocks = b;
    if (r && c->chunk_checked && continue_chunk(g, r, c))
        return;

    /* Go to the next chunk that is present. */
    uint32_t next = c->block % REGION_BLOCKS / CHUNK_BLOCKS + c->chunk_checked;
    if (r && c->chunk_checked)
        leave_chunk(r, c);
    next = r ? bits_next(r->row.present, next, REGION_CHUNKS) : REGION_CHUNKS;
    if (next == REGION_CHUNKS) {
        end_step(c, err ? err : -ENOENT);
        return;
    }

    /* The region's own pages take the first step. The next call then stays in the same chunk, and
     * checks its head. */
    c->block = c->chunk_block = (uint64_t)r->row.region * REGION_BLOCKS + next * CHUNK_BLOCKS;
    c->chunk_checked = c->region_checked;
    c->region_checked = true;
    (c->chunk_checked ? check_head : check_region)(g, r, c);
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

    /* A client page belongs to the group page with the same index. */
    uint32_t page = s->page.page, clients_page0 = meta_clients_page0(&c->meta->geometry);
    if (page >= clients_page0)
        page -= clients_page0;
    if (page >= groups->n_pages)
        meta_rewrite(c->meta, &s->page);
    else if (groups->by_page[page]) /* A group's pages are written from its image. */
        groups_touch(groups, groups->by_page[page]);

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
    env_end_read(env, s->read_phase);
    end_meta_step(s, 0);
}

/* Position 0 is the superblock. The following positions are those of struct meta_stored, plus 1. A
 * checkpoint that is running does not overwrite the current pages, and the next waits for the
 * read. */
void scrub_meta_next(struct meta_scrub *s, struct store_scrub_meta *m)
{
    struct checkpoint *c = s->checkpoint;
    m->n_bad = m->read_bytes = 0;
    if (s->request) {
        m->err = -EAGAIN;
        m->fn(m);
        return;
    }

    s->request = m;
    env_begin_operation(c->env);
    if (c->env->dead) {
        end_meta_step(s, -EIO);
    } else if (m->page == 0 && (s->is_first_shard || m->needs_superblock)) {
        /* All shards share the superblock, so usually only the first shard checks it. */
        m->page++;
        m->read_bytes = SUPERBLOCK_BYTES;
        s->superblock_check.op = SUPERBLOCK_WRITER_CHECK;
        s->superblock_check.fn = on_superblock_checked;
        superblock_writer_submit(s->superblock_writer, c->env->reactor, &s->superblock_check);
    } else if (c->meta->state != META_IDLE) {
        /* The pages change while a checkpoint commits them. */
        end_meta_step(s, -EAGAIN);
    } else if (!meta_next_stored(c->meta, (uint32_t)minus_u64(m->page, 1), &s->page)) {
        end_meta_step(s, -ENOENT);
    } else {
        m->page = s->page.position + 2;
        m->read_bytes = BLOCK_SIZE;
        if (!s->iov.iov_base)
            s->iov = (struct iovec){store_alloc_pages(1), BLOCK_SIZE};
        s->op.fn = on_meta_read;
        s->read_phase = env_begin_read(c->env);
        dev_read(c->meta->dev, &s->iov, 1, s->page.offset, &s->op);
    }
}

void scrub_meta_free(struct meta_scrub *s)
{
    free(s->iov.iov_base);
}
