/* SPDX-License-Identifier: Apache-2.0 */
/*
 * BLOCK_STATUS and CACHE, the requests that go to a replica but transfer no data.
 *
 * Both are sent to one replica with a watermark, like a READ (nbdserver/volume/group/read.c). A replica
 * describes as much of the range as it can in one reply, and the client asks again for the rest.
 */
#include "nbdserver/volume/volume_internal.h"

static uint64_t first_block(const struct export_request *r)
{
    return r->offset / BLOCK_SIZE;
}

static struct volume_op *op_ask(struct volume *v, struct export_request *r)
{
    struct volume_op *op = op_new(v, &v->group[0], r);
    op->state = OP_READ;
    return op;
}

/* ---- BLOCK_STATUS ---- */

static void block_status_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    if (!error)
        export_set_extents(op->request, read->extent, read->n_status_extents);
    op_finish(op->group->volume, op, error);
}

void block_status_submit(struct volume *v, struct export_request *r)
{
    struct volume_op *op = op_ask(v, r);
    uint64_t first = first_block(r), n = export_end_block(r) - first;
    assert(r->most >= 1 && r->most <= STATUS_EXTENTS_PER_MESSAGE &&
           r->data[0]->cap >= r->most * sizeof(struct export_extent));
    volume_read_begin(op->group, &op->read,
                      &(struct volume_read){.ask = MSG_BLOCK_STATUS,
                                            .block = first,
                                            .nblocks = (uint32_t)min_u64(n, UINT32_MAX),
                                            .most = r->most,
                                            .done = block_status_done});
}

/* ---- CACHE ---- */

static void cache_done(struct volume_read *read, int error);

/* Caches one piece at a time. No client waits for this data, while clients do wait for reads. */
static void cache_next(struct volume_op *op)
{
    struct request_state *s = request_state(op->request);
    uint64_t n = ENTRY_MAX_BLOCKS - s->next % ENTRY_MAX_BLOCKS, block = s->next;
    n = n < s->end - s->next ? n : s->end - s->next;
    s->next += n;
    volume_read_begin(
        op->group, &op->read,
        &(struct volume_read){
            .ask = MSG_CACHE, .block = block, .nblocks = (uint32_t)n, .done = cache_done});
}

static void cache_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    const struct request_state *s = request_state(op->request);
    if (error || s->next == s->end || op->request->abandoned)
        op_finish(op->group->volume, op, error);
    else
        cache_next(op);
}

void cache_submit(struct volume *v, struct export_request *r)
{
    struct request_state *s = request_state(r);
    s->next = first_block(r);
    s->end = export_end_block(r);
    if (s->end - s->next > EXPORT_CACHE_MAX_BLOCKS)
        s->end = s->next + EXPORT_CACHE_MAX_BLOCKS;
    cache_next(op_ask(v, r));
}
