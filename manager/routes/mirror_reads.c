/* SPDX-License-Identifier: Apache-2.0 */
/* The steps with which a mirror's run reads, at its own site or at the other one
 * (docs/internals/mirror.md#steps). None of them opens a volume. */
#include <inttypes.h>
#include <stdlib.h>

#include "base/api/mirror_batch.h"
#include "base/api/lost_sector.h"
#include "base/util/must.h"
#include "base/util/uuid.h"
#include "manager/routes/routes.h"
#include "manager/schedule/schedule.h"
#include "nbdserver/volume/snapshot/reader.h"

/* Each batch takes up to 4 MiB of the manager's buffers, which its catalog needs too. */
#define BATCHES_MAX 24u
static_assert(TURNS_PER_SITE * BATCHES_PER_TURN <= BATCHES_MAX, "no turn waits for a buffer");
#define READS_PER_BATCH 16u

/* ---- list ---- */

struct listing {
    struct operation op;
    char key[NAME_MAX_BYTES];
    uint64_t began_ms; /* By the wall clock. */
};

static json_t *describe_rows(const struct group_table *t, uint32_t owner)
{
    json_t *rows = json_array();
    for (unsigned i = 0; i < table_n_rows(t); i++) {
        const struct snapshot_row *row = &t->row[i];
        if (row->owner == owner && (mirror_owns(row) || row->state == SNAPSHOT_LIVE))
            json_array_append_new(
                rows, json_pack("{ss sI sb}", "id", snapshot_id_text(&row->ref.id).s, "size_blocks",
                                (json_int_t)row->size_blocks, "has_data", snapshot_has_data(row)));
    }
    return rows;
}

static json_t *describe_volume(const struct operation *op, const struct mirror_record *record,
                               const struct managed_volume *v)
{
    const struct label *l = managed_label(v);
    uint64_t recoveries = 0;
    for_each_group(g, v)
        recoveries += g->membership.label.recoveries;

    json_t *o = json_pack("{ss so}", "role", mirror_role_name(l->mirror_role), "snapshots",
                          describe_rows(v->snapshots, MIRROR_OWNER_ROUND));
    json_put_count(o, "size_blocks", v->first.membership.size_blocks);
    json_put_count(o, "sector_bytes", label_sector_bytes(l));
    json_put_count(o, "recoveries", recoveries);
    json_put_flag(o, "is_idle", mirror_is_idle(v, op->started_ns));

    /* The remaining fields are only for a run at this site. */
    if (op->rq->site[0])
        return o;

    json_put_text(o, "id", group_key(v->id).text);
    json_object_set_new(o, "lost", json_deep_copy(mirror_lost_ranges(v)));
    json_put_count(o, "history_room",
                   schedule_room(v->manager->term.catalog, group_key(v->id).text, MIRROR_HISTORY));
    json_put_flag(o, "is_left_behind", mirror_has_left_behind(record, v));

    json_object_set_new(o, "token", json_sprintf("%" PRIx64, l->token));
    json_object_set_new(o, "partial", describe_rows(v->snapshots, MIRROR_OWNER_PARTIAL));
    json_object_set_new(o, "diverged", describe_rows(v->snapshots, MIRROR_OWNER_DIVERGED));
    if (json_flag(op->rq->body, "all_snapshots"))
        json_object_set_new(o, "all_snapshots", mirror_describe_snapshots(v));

    json_put_text(o, "rollback",
                  l->rewrite == LABEL_REWRITE_ROLLBACK ? "running"
                  : l->rollback_state == ROLLBACK_DONE ? "done"
                                                       : "failed");
    if (l->rollback_state == ROLLBACK_NO_SPACE)
        json_put_count(o, "need_bytes", l->rollback_need_bytes);
    return o;
}

/* Returns true if the volume has a majority, and its newest snapshot is known and complete.
 * Otherwise the operation has ended, or continues later with `again`. */
static bool is_ready(struct operation *op, const struct mirror_record *record, const char *name,
                     operation_step_fn *again)
{
    struct managed_volume *v = mirror_volume(op->manager, record, name);
    if (v)
        managed_find(op->manager, v->id); /* It takes the newest reports. */
    const struct snapshot_row *newest = v ? mirror_newest_row(v->snapshots) : NULL;

    if (!v)
        operation_fail(op, 503, "unavailable", "volume %s is deleted, or no disk reports it", name);
    else if (!rule_has_majority(&v->first, 0))
        operation_retry(op, again, "volume %s has no majority of its replicas", name);
    else if (!managed_knows_snapshots(v))
        operation_fetch_snapshots(op, v, false, again);
    else if (newest && label_snapshot_is_pending(managed_label(v), newest->ref.at.slot))
        operation_retry(op, again, "some parts of volume %s lack its newest snapshot", name);
    else
        return true;
    return false;
}

static void reply_listing(struct operation *op)
{
    const struct listing *l = container_of(op, struct listing, op);
    struct manager *m = op->manager;
    json_t *stored = catalog_get(m->term.catalog, MIRROR_KIND, l->key), *id;
    struct mirror_record record = mirror_record_decode(stored);
    json_auto_t *volumes = json_object();
    json_auto_t *deleted = json_array();
    struct join_token token = {0};
    char text[JOIN_TOKEN_TEXT_MAX];
    const char *name;

    json_object_foreach(record.volumes, name, id) {
        /* A secondary that is not created yet has no id. */
        if (json_string_length(id) == 0)
            continue;
        if (mirror_deleted_volume(m, &record, name)) {
            json_array_append_new(deleted, json_string(name));
            continue;
        }

        if (!is_ready(op, &record, name, reply_listing))
            return;
        json_object_set_new(volumes, name,
                            describe_volume(op, &record, mirror_volume(m, &record, name)));
    }

    json_t *reply = json_pack("{so sO sI}", "volumes", volumes, "deleted", deleted, "now_ms",
                              (json_int_t)l->began_ms);
    volumes = NULL;
    json_put_flag(reply, "has_order", record.order != ORDER_NONE);

    /* A local run gets the mirror's record. The other site gets the present addresses and keys of
     * the managers. */
    if (!op->rq->site[0]) {
        struct site_record site = site_record_get(m->term.catalog, record.site);
        json_object_set_new(reply, "saved_names", json_deep_copy(site.saved_names));
        json_object_set_new(reply, "mirror", json_deep_copy(stored));
        json_put_count(reply, "every_s", mirror_every_s(m, &record));
        json_put_text(reply, "cluster", uuid_format(book_cluster(m->book), text));
    } else if (principals_fill_token(m, NULL, &token)) {
        join_token_format(&token, text);
        json_put_text(reply, "managers", text);
    }

    api_reply(op->rq, 200, reply);
}

void mirror_step_list(struct api_request *rq, const struct mirror_record *record)
{
    struct listing *l = operation_start(rq, sizeof *l, "list the volumes of the mirror");
    TEXT_SET(l->key, record->key);
    l->began_ms = io_wall_clock(rq->manager->reactor) / NS_PER_MS;
    operation_refresh(&l->op, COLLECT_ROWS, reply_listing);
}

/* ---- changes, hashes and blocks ---- */

struct reading {
    struct operation op;
    struct mirror_batch batch;
    struct snapshot_reader *reader; /* The batch counts in n_batches while it is set. */
    uint8_t *buffer;
    uint32_t n_started, n_done; /* In blocks. */
    struct snapshot_read read[READS_PER_BATCH];
    /* The indexes of the batch's blocks that each read has yet to deliver. */
    struct read_share {
        uint32_t next, end;
    } share[READS_PER_BATCH];
};

/* Hashes or encodes the blocks that were read. It runs in the thread of the connection. */
static void finish_reply(struct api_request *rq)
{
    struct api_response *r = &rq->response;
    uint8_t *buffer = (uint8_t *)r->text;
    uint32_t n = (uint32_t)(r->binary_bytes / BLOCK_SIZE);
    *r = (struct api_response){.status = r->status};

    if (json_text_is(rq->body, "step", "hashes"))
        r->json = json_pack("{so}", "hashes", mirror_batch_hashes(buffer, n));
    else
        r->text = mirror_batch_encode(buffer, n, json_text(rq->body, "hashes"), &r->binary_bytes);
    free(buffer);
}

static void on_read(struct snapshot_read *read, int error);

static void read_blocks(struct reading *r, struct snapshot_read *read, uint32_t n)
{
    uint64_t block = r->batch.block[r->share[read - r->read].next];
    *read = (struct snapshot_read){
        .contents = contents_new(MSG_READ, block, n, 0), .done = on_read, .user = r};
    snapshot_read_start(r->reader, read);
}

/* Assigns the next run of adjacent blocks of the batch to an idle read, and starts it. */
static void start_read(struct reading *r, struct snapshot_read *read)
{
    uint32_t i = r->n_started;
    if (i == r->batch.n)
        return;

    /* The next chunk may belong to another part. */
    uint32_t n = (uint32_t)min_u64(mirror_batch_run(&r->batch, i),
                                   CHUNK_BLOCKS - r->batch.block[i] % CHUNK_BLOCKS);

    r->n_started += n;
    r->share[read - r->read] = (struct read_share){i, i + n};
    read_blocks(r, read, n);
}

/* Copies the result of a read into the batch's buffer, and flags the blocks that are lost. */
static void take_blocks(struct reading *r, const struct snapshot_read *read, struct read_share *s)
{
    const struct contents *c = &read->contents;
    const struct uuid *cluster = book_cluster(r->op.manager->book);
    uint8_t *is_lost = mirror_batch_lost_flags(r->buffer, r->batch.n);

    for (size_t i = 0; i < c->nblocks; i++, s->next++) {
        uint8_t *to = r->buffer + (size_t)s->next * BLOCK_SIZE;
        if (c->buf && !read->is_damaged)
            memcpy(to, c->buf->data + i * BLOCK_SIZE, BLOCK_SIZE);
        is_lost[s->next] = read->is_damaged || lost_sector_is_among(to, BLOCK_SIZE, cluster,
                                                                    (c->block + i) * BLOCK_SIZE);
    }
    r->n_done += c->nblocks;
}

/* Y16: only damage makes a block lost. Replicas that do not answer fail the request. After damage,
 * the read continues block by block. */
static void on_read(struct snapshot_read *read, int error)
{
    struct reading *r = read->user;
    struct api_request *rq = r->op.rq;
    struct read_share *s = &r->share[read - r->read];

    if (error && !read->is_damaged) {
        operation_fail(&r->op, 503, "unavailable", "%s at byte %" PRIu64 "; " SEE_STATUS,
                       error == ENOENT ? "the snapshot was deleted" : "no replica can read it",
                       read->contents.block * BLOCK_SIZE);
        return;
    }

    /* A damaged read of several blocks delivers nothing, because it does not say which block is
     * lost. */
    if (!error || read->contents.nblocks == 1)
        take_blocks(r, read, s);

    contents_free(&read->contents);
    if (s->next < s->end)
        read_blocks(r, read, 1);
    else
        start_read(r, read);

    /* When the batch is complete, the buffer passes to the response, and finish_reply() frees it.
     */
    if (r->n_done < r->batch.n)
        return;

    rq->response = (struct api_response){.text = (char *)r->buffer,
                                         .binary_bytes = (size_t)r->batch.n * BLOCK_SIZE,
                                         .finish = finish_reply};
    r->buffer = NULL;
    api_reply(rq, 200, NULL);
}

static void end_reading(struct operation *op)
{
    struct reading *r = container_of(op, struct reading, op);
    for (unsigned i = 0; i < READS_PER_BATCH; i++) {
        snapshot_read_cancel(&r->read[i]);
        contents_free(&r->read[i].contents);
    }

    op->manager->mirrors->n_batches -= r->reader != NULL;
    snapshot_reader_close(r->reader);
    free(r->buffer);
}

/* Y2: a site reads only the snapshots of the mirror. */
static const struct snapshot_row *find_row(const struct api_request *rq,
                                           const struct managed_volume *v, const char *key)
{
    struct uuid id;
    const struct snapshot_row *row = v && snapshot_id_parse(json_text(rq->body, key), &id)
                                         ? table_find_id(v->snapshots, &id)
                                         : NULL;
    return !rq->site[0] || mirror_owns(row) ? row : NULL;
}

static void begin_reading(struct operation *op)
{
    struct reading *r = container_of(op, struct reading, op);
    struct api_request *rq = op->rq;
    struct manager *m = op->manager;
    const struct managed_volume *v = managed_peek(m, op->query.volume);
    const struct snapshot_row *row = find_row(rq, v, "snapshot");
    const char *since = json_text_or(rq->body, "since", NULL);
    size_t n_digits = strlen(json_text(rq->body, "hashes"));

    if (!row || !snapshot_has_data(row) || (since && !find_row(rq, v, "since"))) {
        operation_fail(op, 404, "not_found", "the snapshot was deleted");
    } else if (json_text_is(rq->body, "step", "changes")) {
        operation_end(op);
        changes_list(rq, v, json_text(rq->body, "snapshot"), since, json_count(rq->body, "block"));
    } else if (!mirror_batch_from_json(json_object_get(rq->body, "blocks"), &r->batch) ||
               r->batch.block[r->batch.n - 1] >= row->size_blocks ||
               (n_digits && n_digits != (size_t)r->batch.n * BATCH_HASH_DIGITS)) {
        operation_fail(op, 400, "invalid", "the list of blocks or of hashes is not valid");
    } else if (m->mirrors->n_batches == BATCHES_MAX) {
        operation_retry(op, begin_reading, "the manager is reading for too many rounds");
    } else {
        if (!m->mirrors->rpc)
            m->mirrors->rpc = rpc_new(m->reactor, m->book, &m->self, m->tls);

        m->mirrors->n_batches++;
        r->buffer = must_calloc(1, BATCH_BUFFER_BYTES);
        r->reader = snapshot_reader_open(
            &(struct snapshot_reader_options){m->reactor, m->mirrors->rpc, m->book,
                                              m->timing.command_ns},
            &(struct clone_base){v->id, row->ref, row->size_blocks}, &v->first.membership);

        why_set(&op->why, "its replicas have not answered in time");
        for (unsigned i = 0; i < READS_PER_BATCH; i++)
            start_read(r, &r->read[i]);
    }
}

void mirror_step_read(struct api_request *rq, const struct managed_volume *v)
{
    struct reading *r = operation_start(rq, sizeof *r, "read volume %s", managed_name(v));
    r->op.on_end = end_reading;
    operation_fetch_snapshots(&r->op, v, false, begin_reading);
}
