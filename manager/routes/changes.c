/* SPDX-License-Identifier: Apache-2.0 */
/* The route that lists the blocks which changed between two snapshots. It reads only the map of the
 * newer snapshot, from any replica, and does not open the volume. */
#include <errno.h>

#include "base/util/parse.h"
#include "manager/routes/routes.h"
#include "nbdserver/volume/snapshot/reader.h"

#define EXTENTS_PER_REPLY 4096u
#define BLOCKS_PER_READ (1u << 24)

struct comparison {
    struct operation op;
    struct snapshot_reader *reader;
    struct snapshot_read read;
    uint64_t since_slot, next_block, end_block;
    const char *snapshot, *since;
    json_t *extents;
};

/* Appends an extent, or extends the last one if the two are adjacent. */
static void add_extent(json_t *extents, uint64_t offset, uint64_t length)
{
    json_t *last = json_array_get(extents, json_array_size(extents) - 1);
    if (last && json_count(last, "offset") + json_count(last, "length") == offset)
        json_integer_set(json_object_get(last, "length"),
                         (json_int_t)(json_count(last, "length") + length));
    else
        json_array_append_new(extents, json_pack("{sI sI}", "offset", (json_int_t)offset, "length",
                                                 (json_int_t)length));
}

static void reply(struct comparison *c)
{
    bool more = c->next_block < c->end_block;
    api_reply(c->op.rq, 200,
              json_pack("{sO so?}", "extents", c->extents, "next_offset",
                        more ? json_integer((json_int_t)c->next_block * BLOCK_SIZE) : NULL));
}

static void read_next(struct comparison *c);

static void on_read(struct snapshot_read *read, int error)
{
    struct comparison *c = read->user;
    const struct manager *m = c->op.manager;

    if (error) {
        operation_fail(&c->op, error == ENOENT ? 404 : 503,
                       error == ENOENT ? "not_found" : "unavailable", "%s",
                       error == ENOENT ? "the snapshot was deleted"
                                       : "no replica can read its map; " SEE_STATUS);
        return;
    }

    /* Without an older snapshot to compare with, each block that has data is listed. */
    for (uint32_t i = 0; i < read->contents.n_extents; i++) {
        const struct status_extent *e = &read->contents.extent[i];
        if (c->since ? e->flags & STATUS_EXTENT_CHANGED : !(e->flags & STATUS_EXTENT_ZERO))
            add_extent(c->extents, c->next_block * BLOCK_SIZE, (uint64_t)e->nblocks * BLOCK_SIZE);
        c->next_block += e->nblocks;
    }
    contents_free(&read->contents);

    /* A reply ends well before the request times out. The caller continues at next_offset. */
    if (json_array_size(c->extents) >= EXTENTS_PER_REPLY ||
        manager_now(m) - c->op.started_ns > m->timing.request_ns / 4)
        reply(c);
    else
        read_next(c);
}

static void read_next(struct comparison *c)
{
    if (c->next_block >= c->end_block) {
        reply(c);
        return;
    }

    uint32_t n = (uint32_t)min_u64(c->end_block - c->next_block, BLOCKS_PER_READ);
    c->read = (struct snapshot_read){
        .contents = contents_new(MSG_BLOCK_STATUS, c->next_block, n, STATUS_EXTENTS_PER_MESSAGE),
        .changed_after = c->since_slot,
        .done = on_read,
        .user = c};
    snapshot_read_start(c->reader, &c->read);
}

static void begin(struct operation *op)
{
    struct comparison *c = container_of(op, struct comparison, op);
    struct manager *m = op->manager;
    const struct managed_volume *v = managed_find(m, op->query.volume);

    const struct snapshot_row *newer = snapshots_find(op, v, c->snapshot, /* or_bookmark */ false);
    if (!newer)
        return;
    const struct snapshot_row *older =
        c->since ? snapshots_find(op, v, c->since, /* or_bookmark */ true) : NULL;
    if (c->since && !older)
        return;

    if (older && older->ref.at.slot > newer->ref.at.slot) {
        operation_fail(op, 400, "invalid", "%s is the newer one; name the older snapshot first",
                       older->name[0] ? older->name : snapshot_id_text(&older->ref.id).s);
        return;
    }

    c->since_slot = older ? older->ref.at.slot : 0;
    c->end_block = newer->size_blocks;
    c->reader = snapshot_reader_open(
        &(struct snapshot_reader_options){m->reactor, m->rpc, m->book, m->timing.command_ns},
        &(struct clone_base){v->id, newer->ref, newer->size_blocks}, &v->first.membership);
    /* This becomes the error if the operation times out. */
    why_set(&op->why, "its replicas have not answered in time");

    read_next(c);
}

static void end(struct operation *op)
{
    struct comparison *c = container_of(op, struct comparison, op);
    snapshot_read_cancel(&c->read);
    contents_free(&c->read.contents);
    snapshot_reader_close(c->reader);
    json_decref(c->extents);
}

void changes_list(struct api_request *rq, const struct managed_volume *v, const char *snapshot,
                  const char *since, uint64_t first_block)
{
    struct comparison *c =
        operation_start(rq, sizeof *c, "compare snapshots of %s", managed_name(v));
    c->snapshot = snapshot;
    c->since = since;
    c->next_block = first_block;
    c->extents = json_array();
    c->op.on_end = end;
    operation_fetch_snapshots(&c->op, v, false, begin);
}

void route_get_changes(struct api_request *rq)
{
    const struct managed_volume *v = request_volume(rq);
    const char *offset_text = json_text(rq->query, "offset");
    uint64_t offset = 0;
    if (!v || !request_check_name(rq, "snapshot in `since`", json_text(rq->query, "since")))
        return;

    if (*offset_text && (parse_size(offset_text, &offset) < 0 || offset % BLOCK_SIZE)) {
        api_fail(rq, 400, "invalid", "the offset must be a multiple of 4096");
        return;
    }

    changes_list(rq, v, rq->second_argument, json_text(rq->query, "since"), offset / BLOCK_SIZE);
}
