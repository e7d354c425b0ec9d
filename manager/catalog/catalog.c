/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the catalog's records in memory and writes their changes to its volume.
 *
 * Invariants:
 * - One request is in flight at a time, so the volume always holds a prefix of the changes.
 * - A record never changes in place. A queued write therefore only holds a reference to it.
 * - Callbacks run from the timer, never from inside the volume's code. */
#include "manager/catalog/catalog.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "manager/catalog/record.h"
#include "nbdserver/volume/common/export.h"

/* An aligned range of this many blocks is written atomically, by one log entry. */
#define BATCH_BLOCKS 16u

/* A write of a block, or a sync if `done` is set. */
struct queued {
    struct list link;
    uint32_t block;
    json_t *record; /* NULL frees the block. */
    void (*done)(void *user, int err);
    void *user;
};

struct catalog {
    struct reactor *reactor;
    struct export *export;
    struct catalog_callbacks cb;
    struct timer timer;
    json_t *records; /* kind -> key -> record */
    json_t *blocks;  /* kind -> key -> block number */
    uint8_t used[CATALOG_BLOCKS];
    uint32_t n_unwritten[CATALOG_BLOCKS];
    struct list queue;

    struct export_client client;
    struct export_request request;
    enum { REQUEST_NONE, REQUEST_SUBMITTED, REQUEST_COMPLETED } state;
    uint32_t n_loaded, n_invalid;
    uint32_t singly_until; /* Blocks below this number are read one by one, after an error. */
    bool stopped;
};

static void wake(struct catalog *c)
{
    if (!c->stopped)
        timer_set(c->reactor, &c->timer, io_now(c->reactor));
}

static void index_set(json_t *index, const char *kind, const char *key, json_t *value)
{
    if (!json_object_get(index, kind))
        json_object_set_new(index, kind, json_object());
    if (json_object_set_new(json_object_get(index, kind), key, value) < 0)
        must_fail();
}

/* Returns CATALOG_BLOCKS if there is no such record. */
static uint32_t block_of(const struct catalog *c, const char *kind, const char *key)
{
    json_t *block = json_object_get(json_object_get(c->blocks, kind), key);
    return block ? (uint32_t)json_integer_value(block) : CATALOG_BLOCKS;
}

/* Takes the reference to the record. */
static void remember(struct catalog *c, uint32_t block, json_t *record)
{
    const char *kind = json_text(record, "kind"), *key = json_text(record, "key");
    c->used[block] = 1;
    index_set(c->blocks, kind, key, json_integer(block));
    index_set(c->records, kind, key, record);
}

static void enqueue(struct catalog *c, struct queued item)
{
    struct queued *q = must_realloc(NULL, sizeof *q);
    *q = item;
    if (!q->done)
        c->n_unwritten[q->block]++;
    list_push_back(&c->queue, &q->link);
    wake(c);
}

static void dequeue(struct catalog *c, int err)
{
    struct queued *q = container_of(list_pop_front(&c->queue), struct queued, link);
    if (q->done)
        q->done(q->user, err);
    else if (err == 0)
        c->n_unwritten[q->block]--;
    json_decref(q->record);
    free(q);
}

json_t *catalog_all(const struct catalog *c, const char *kind)
{
    return json_object_get(c->records, kind);
}

json_t *catalog_get(const struct catalog *c, const char *kind, const char *key)
{
    return json_object_get(catalog_all(c, kind), key);
}

json_t *catalog_next(const struct catalog *c, const char *kind, struct catalog_cursor *at)
{
    json_t *all = catalog_all(c, kind);
    void *present = at->has_begun ? at->next : json_object_iter(all);
    *at = (struct catalog_cursor){.has_begun = true, .next = json_object_iter_next(all, present)};
    return json_object_iter_value(present);
}

bool catalog_is_durable(const struct catalog *c, const char *kind, const char *key)
{
    uint32_t block = block_of(c, kind, key);
    return block < CATALOG_BLOCKS && c->n_unwritten[block] == 0;
}

static json_t *changed_record(json_t *old, const char *kind, const char *key, json_t *changes)
{
    json_t *record = old ? json_copy(old) : json_pack("{ss ss}", "kind", kind, "key", key);
    const char *name;
    json_t *value;
    json_object_foreach(changes, name, value) {
        assert(strcmp(name, "kind") != 0 && strcmp(name, "key") != 0);
        if (json_is_null(value))
            json_object_del(record, name);
        else /* The value may belong to a request, which another thread frees. */
            json_object_set_new(record, name, json_deep_copy(value));
    }

    return record;
}

int catalog_update(struct catalog *c, const char *kind, const char *key, json_t *changes)
{
    json_t *old = catalog_get(c, kind, key);
    json_t *record = changed_record(old, kind, key, changes);
    json_decref(changes);

    uint8_t encoded[BLOCK_SIZE];

    /* A new record takes the first free block. */
    const uint8_t *unused = old ? NULL : memchr(c->used, 0, CATALOG_BLOCKS);
    int err = old || unused ? catalog_record_encode(record, encoded) : -ENOSPC;
    if (err < 0 || json_equal(old, record)) {
        json_decref(record);
        return err;
    }

    uint32_t block = old ? block_of(c, kind, key) : (uint32_t)(unused - c->used);
    enqueue(c, (struct queued){.block = block, .record = json_incref(record)});
    remember(c, block, record);
    return 0;
}

void catalog_delete(struct catalog *c, const char *kind, const char *key)
{
    uint32_t block = block_of(c, kind, key);
    if (block == CATALOG_BLOCKS)
        return;

    c->used[block] = 0;
    enqueue(c, (struct queued){.block = block});
    json_object_del(json_object_get(c->blocks, kind), key);
    json_object_del(catalog_all(c, kind), key); /* This may free `key`. */
}

void catalog_sync(struct catalog *c, void (*done)(void *user, int err), void *user)
{
    enqueue(c, (struct queued){.done = done, .user = user});
}

void catalog_cancel(struct catalog *c, void *user)
{
    list_for_each_safe(p, &c->queue) {
        struct queued *q = container_of(p, struct queued, link);
        if (q->done && q->user == user) {
            list_remove(p);
            free(q);
        }
    }
}

/* ---- requests to the volume ---- */

static void on_request_done(struct export_request *r)
{
    struct catalog *c = r->user;
    c->state = REQUEST_COMPLETED;
    wake(c);
}

/* Writes the blocks in `data`, or reads if it is NULL. */
static void submit(struct catalog *c, uint32_t block, uint32_t n_blocks, struct buf *data)
{
    c->request = (struct export_request){
        .client = &c->client,
        .op = data ? EXPORT_WRITE : EXPORT_READ,
        .offset = (uint64_t)block * BLOCK_SIZE,
        .length = (uint64_t)n_blocks * BLOCK_SIZE,
        .n_pieces = data ? 1 : 0,
        .data = {data},
        .data_len = {data ? n_blocks * BLOCK_SIZE : 0},
        .done = on_request_done,
        .user = c,
    };

    c->state = REQUEST_SUBMITTED;
    export_submit(c->export, &c->request);
}

/* Changes of consecutive blocks share a write, which speeds up the adoption of many volumes. */
static void submit_write(struct catalog *c, uint32_t first)
{
    struct buf *data = buf_alloc_must(c->reactor->arena, (size_t)BATCH_BLOCKS * BLOCK_SIZE);
    uint32_t n = 0;
    list_for_each(p, &c->queue) {
        const struct queued *q = container_of(p, struct queued, link);

        /* The write ends at a sync, at a gap, and at the end of an aligned range. */
        if (q->done || q->block != first + n || (n > 0 && q->block % BATCH_BLOCKS == 0))
            break;

        uint8_t *block = memset(data->data + (size_t)n++ * BLOCK_SIZE, 0, BLOCK_SIZE);
        int err = q->record ? catalog_record_encode(q->record, block) : 0;
        assert(err == 0);
    }

    submit(c, first, n, data);
}

static void release_request(struct catalog *c)
{
    for (uint32_t i = 0; i < c->request.n_pieces; i++)
        buf_unref(c->request.data[i]);
    c->request.n_pieces = 0;
    c->state = REQUEST_NONE;
}

static void skip_invalid_block(struct catalog *c)
{
    c->used[c->n_loaded++] = 1;
    c->n_invalid++;
}

static void load_block(struct catalog *c, const uint8_t *data)
{
    json_t *record = NULL;
    int err = data ? catalog_record_decode(data, &record) : -ENOENT;
    if (err == -ENOENT) {
        c->n_loaded++;
    } else if (err < 0 || catalog_get(c, json_text(record, "kind"), json_text(record, "key"))) {
        /* The block is malformed, or repeats the key of an earlier record. */
        json_decref(record);
        skip_invalid_block(c);
    } else {
        remember(c, c->n_loaded++, record);
    }
}

/* A block that all replicas have lost costs only its own record. */
static int complete_read(struct catalog *c, const struct export_request *r)
{
    if (r->error == EIO && r->length > BLOCK_SIZE)
        /* Read the range again block by block, to find the damaged ones. */
        c->singly_until = c->n_loaded + CHUNK_BLOCKS;
    else if (r->error == EIO)
        skip_invalid_block(c);
    else if (r->error)
        return r->error;

    for (uint32_t i = 0; !r->error && i < r->n_pieces; i++)
        for (uint32_t at = 0; at < r->data_len[i]; at += BLOCK_SIZE)
            load_block(c, r->data[i] ? r->data[i]->data + r->data_off[i] + at : NULL);
    return 0;
}

static void complete(struct catalog *c)
{
    bool read = c->request.op == EXPORT_READ;
    int error = read ? complete_read(c, &c->request) : c->request.error;
    release_request(c);

    if (error) {
        c->stopped = true;
        c->cb.on_failed(c->cb.user, error > 0 ? -error : -EIO);
    } else if (!read) {
        for (uint64_t at = 0; at < c->request.length; at += BLOCK_SIZE)
            dequeue(c, 0);
    } else if (c->n_loaded == CATALOG_BLOCKS) {
        c->cb.on_loaded(c->cb.user, c->n_invalid);
    }
}

/* Completes the last request, and submits the next one. All blocks are loaded before the first
 * change is written. */
static void on_timer(struct timer *t)
{
    struct catalog *c = container_of(t, struct catalog, timer);
    if (c->state == REQUEST_COMPLETED)
        complete(c);

    while (!c->stopped && c->state == REQUEST_NONE) {
        if (c->n_loaded < CATALOG_BLOCKS) {
            submit(c, c->n_loaded, c->n_loaded < c->singly_until ? 1 : CHUNK_BLOCKS, NULL);
            return;
        }

        if (list_empty(&c->queue))
            return;
        const struct queued *q = container_of(c->queue.next, struct queued, link);

        /* A sync is complete when it reaches the head of the queue. */
        if (q->done)
            dequeue(c, 0);
        else
            submit_write(c, q->block);
    }
}

struct catalog *catalog_open(struct reactor *r, struct export *x,
                             const struct catalog_callbacks *cb)
{
    struct catalog *c = must_calloc(1, sizeof *c);
    c->reactor = r;
    c->export = x;
    c->cb = *cb;
    c->timer.fn = on_timer;
    c->records = json_object();
    c->blocks = json_object();

    list_init(&c->queue);
    wake(c);
    return c;
}

void catalog_close(struct catalog *c)
{
    c->stopped = true;
    c->request.abandoned = true;
    timer_cancel(c->reactor, &c->timer);
    while (!list_empty(&c->queue))
        dequeue(c, -ESHUTDOWN);
}

void catalog_free(struct catalog *c)
{
    if (!c)
        return;

    /* The waiting syncs get no callback. */
    list_for_each(p, &c->queue)
        container_of(p, struct queued, link)->done = NULL;

    catalog_close(c);
    release_request(c);
    json_decref(c->records);
    json_decref(c->blocks);
    free(c);
}
