/* SPDX-License-Identifier: Apache-2.0 */
/* See repair.h. */
#include "replica/store/repair/repair.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "base/util/must.h"

struct waiting_repair {
    struct list link;
    struct group *group;
    struct store_repair request;
    struct buf *buf; /* The copy of the data, or NULL for a zero block. */
};

void repairs_init(struct repairs *r, struct blocks *blocks, const struct budget *budget)
{
    *r = (struct repairs){.blocks = blocks, .budget = budget};
    list_init(&r->waiting);
}

void repairs_free(struct repairs *r)
{
    for (struct list *n; (n = list_pop_front(&r->waiting));) {
        struct waiting_repair *w = container_of(n, struct waiting_repair, link);
        buf_unref(w->buf);
        free(w);
    }
}

/* A block and its pages of the map may need new places. */
static bool has_space(const struct repairs *r, const struct group *g, uint64_t block)
{
    return budget_spare(r->budget, RESERVE_OVERWRITE) >= 1 + blocks_put_pages(g) &&
           map_make_region(r->blocks->map, g->page, block / REGION_BLOCKS);
}

/* Checks a peer's version of the head's block against the damage that is known here. */
static int check_head(const struct repairs *r, const struct waiting_repair *w)
{
    const struct store_repair *q = &w->request;
    const struct group *g = w->group;
    const struct chunk_damage *d = damage_find(r->blocks->damage, g->page, q->block / CHUNK_BLOCKS);
    unsigned i = q->block % CHUNK_BLOCKS;
    if (!damage_is_bad(d, i))
        return -ESTALE;
    if (q->blocks_slot < d->since)
        return -ERANGE;

    /* A divergent block is repaired only with the majority's contents. */
    if (damage_is_divergent(d, i) && d->right_crc &&
        d->right_crc[i] != (w->buf ? q->crc : CRC32C_ZERO_BLOCK)) {
        MARK("repair: the peer differs from the majority too");
        return -EBADMSG;
    }
    return 0;
}

/* Returns 0 if the block was installed, and -EAGAIN if it must wait. */
static int try_install(struct repairs *r, const struct waiting_repair *w)
{
    const struct store_repair *q = &w->request;
    const struct group *g = w->group;
    /* Nothing is installed while a resync moves the log position. */
    if (g->resync.paused)
        return -EAGAIN;

    int err = q->snapshot ? 0 : check_head(r, w);
    if (err)
        return err;

    /* The peer's version must be from after the last resync began, and this replica must have
     * reached its slot. */
    if (q->blocks_slot < g->resync.start)
        return -ERANGE;
    if (g->applied < q->blocks_slot)
        return -EAGAIN;
    if (!has_space(r, g, q->block))
        return -ENOSPC;

    /* The peer's block holds through its snapshot. For the volume it holds through the applied
     * slot, because a later entry would have cleared the mark of damage. */
    struct overlay_block to = {.pointer.birth = q->birth, .buf = w->buf};
    to.pointer.state = w->buf ? POINTER_DATA : q->birth ? POINTER_ZERO : POINTER_NEVER;
    to.pointer.crc = w->buf ? q->crc : 0;

    MARK_IF(q->snapshot, "repair: a block of a snapshot");
    blocks_put(r->blocks, g, q->block, &to, q->snapshot ? q->snapshot : g->applied);
    r->repaired_blocks++;
    return 0;
}

static void finish(struct waiting_repair *w, int err)
{
    buf_unref(w->buf);
    if (w->request.done)
        w->request.done(w->request.user, err);
    free(w);
}

/* Validates the peer's block, and copies its data. A block cannot be born after the slot at which
 * it was read. */
static int copy_data(struct repairs *r, struct waiting_repair *w)
{
    const struct store_repair *q = &w->request;
    if (q->birth > (q->snapshot ? q->snapshot : q->blocks_slot) || q->snapshot > q->blocks_slot ||
        q->block >= GROUP_BLOCKS_MAX)
        return -EBADMSG;

    if (!q->data)
        return 0;
    if (q->birth == 0 || crc32c(q->data, BLOCK_SIZE) != q->crc)
        return -EBADMSG;

    w->buf = buf_alloc(r->blocks->env->reactor->arena, BLOCK_SIZE);
    if (!w->buf)
        return -ENOMEM;
    memcpy(w->buf->data, q->data, BLOCK_SIZE);
    return 0;
}

static void install_or_wait(struct repairs *r, struct waiting_repair *w)
{
    int err = w->group->dropped ? -ECANCELED : try_install(r, w);
    if (err != -EAGAIN) {
        finish(w, err);
        return;
    }

    MARK("repair: block range waits until applied");
    w->group->n_repairs++;
    list_push_back(&r->waiting, &w->link);
}

void repairs_submit(struct repairs *r, const struct store_repair *request)
{
    struct waiting_repair *w = must_calloc(1, sizeof *w);
    w->group = groups_find(r->blocks->groups, request->group);
    w->request = *request;

    int err = blocks_refusal(r->blocks, w->group);
    if (!err)
        err = copy_data(r, w);
    if (err)
        finish(w, err);
    else
        install_or_wait(r, w);
}

/* Moves the group's repairs up to `slot` to another list, because their callbacks may submit
 * further repairs. */
static void take_waiting(struct repairs *r, struct group *g, uint64_t slot, struct list *ret)
{
    list_init(ret);
    list_for_each_safe(n, &r->waiting) {
        const struct waiting_repair *w = container_of(n, struct waiting_repair, link);
        if (w->group != g || w->request.blocks_slot > slot)
            continue;
        list_remove(n);
        list_push_back(ret, n);
        g->n_repairs--;
    }
}

void repairs_resume(struct repairs *r, struct group *g)
{
    struct list ready;
    if (g->n_repairs == 0 || g->resync.paused)
        return;
    take_waiting(r, g, g->applied, &ready);
    for (struct list *n; (n = list_pop_front(&ready));)
        install_or_wait(r, container_of(n, struct waiting_repair, link));
}

void repairs_cancel(struct repairs *r, struct group *g)
{
    struct list cancelled;
    take_waiting(r, g, UINT64_MAX, &cancelled);
    for (struct list *n; (n = list_pop_front(&cancelled));)
        finish(container_of(n, struct waiting_repair, link), -ECANCELED);
}

/* ---- after a comparison with peers ---- */

bool repairs_mark_divergent(struct repairs *r, uint64_t group, uint64_t block, uint32_t crc)
{
    struct blocks *b = r->blocks;
    struct group *g = groups_find(b->groups, group);
    struct chunk_view v;
    if (blocks_refusal_if_incomplete(b, g))
        return false;

    blocks_view(b, g, block / CHUNK_BLOCKS, &v);

    /* A block with a change in the overlay is about to be written back. */
    if (blocks_view_change(&v, block % CHUNK_BLOCKS, 0) ||
        !map_make_region(b->map, g->page, block / REGION_BLOCKS))
        return false;

    MARK("scrub: block divergent");
    uint64_t bits[CHUNK_BLOCKS / 64] = {0};
    bit_set(bits, block % CHUNK_BLOCKS);
    damage_mark_divergent(b->damage, g->page, block, g->applied, crc);
    groups_touch(b->groups, g); /* Its page must restart the scrub. */
    blocks_report(b, g, block / CHUNK_BLOCKS, bits);
    return true;
}

bool repairs_lose(struct repairs *r, uint64_t group, uint64_t block, uint64_t blocks_slot)
{
    struct blocks *b = r->blocks;
    const struct group *g = groups_find(b->groups, group);
    if (blocks_refusal_if_incomplete(b, g) || g->resync.paused)
        return false;

    struct chunk_damage *d = damage_find(b->damage, g->page, block / CHUNK_BLOCKS);

    /* The peers' reports must not be older than the damage or the last resync. */
    if (!damage_is_bad(d, block % CHUNK_BLOCKS) || blocks_slot < d->since ||
        blocks_slot < g->resync.start)
        return false;

    MARK("repair: no replica has the block");
    /* The disk may deliver the block again, and a former member's version needs its checksum. Only
     * contents that are known to be wrong are erased. */
    if (!damage_is_divergent(d, block % CHUNK_BLOCKS)) {
        bit_set(d->lost, block % CHUNK_BLOCKS);
        return true;
    }

    if (!has_space(r, g, block))
        return false;
    blocks_put(b, g, block, &(struct overlay_block){.pointer.state = POINTER_LOST}, g->applied);
    return true;
}
