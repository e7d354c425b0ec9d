/* SPDX-License-Identifier: Apache-2.0 */
/* See export.h. The NBD server's limit for payloads bounds the memory of the reads. */
#include "nbdserver/volume/snapshot/export.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/uuid.h"

/* The state of a request, in export_request.scratch. */
struct request_reads {
    struct snapshot_export *export;
    struct snapshot_read *read; /* One for each piece of a READ. Other requests have one. */
    uint32_t n;
    struct block_cursor rest; /* The blocks for which no read has begun. */
};
static_assert(sizeof(struct request_reads) <= sizeof(((struct export_request *)0)->scratch),
              "request_reads fits the request's scratch");

static struct request_reads *reads_of(struct export_request *r)
{
    return (struct request_reads *)r->scratch;
}

/* Cancels the request's other reads, and answers it. */
static void request_end(struct export_request *r, int error)
{
    struct request_reads *s = reads_of(r);
    for (uint32_t i = 0; i < s->n; i++) {
        snapshot_read_cancel(&s->read[i]);
        contents_free(&s->read[i].contents);
    }

    free(s->read);
    list_remove(&r->link);
    export_complete(r, error);
}

static void on_read(struct snapshot_read *read, int error);

static void start_read(struct export_request *r, uint32_t i, struct contents contents)
{
    struct request_reads *s = reads_of(r);
    s->read[i] = (struct snapshot_read){
        .contents = contents, .fail_after_ns = r->fail_after_ns, .done = on_read, .user = r};
    if (r->op == EXPORT_BLOCK_STATUS)
        s->read[i].changed_after = r->changed_after;

    r->pending++;
    snapshot_read_start(s->export->reader, &s->read[i]);
}

/* Caches one MiB at a time. No client waits for this data, while clients do wait for reads. */
static void cache_next(struct export_request *r)
{
    struct block_range piece = layout_cut(&reads_of(r)->rest, ENTRY_MAX_BLOCKS);
    start_read(r, 0, contents_new(MSG_CACHE, piece.block, piece.nblocks, 0));
}

static void on_read(struct snapshot_read *read, int error)
{
    struct export_request *r = read->user;
    struct request_reads *s = reads_of(r);
    struct contents *c = &read->contents;
    if (error) {
        request_end(r, EIO); /* A deleted snapshot must never read as zeroes. */
        return;
    }

    if (r->op == EXPORT_READ) {
        r->data[read - s->read] = c->buf;
        c->buf = NULL;
    } else if (r->op == EXPORT_BLOCK_STATUS) {
        export_set_extents(r, c->extent, c->n_extents);
    } else if (s->rest.next < s->rest.end) {
        cache_next(r);
    }

    if (--r->pending == 0)
        request_end(r, 0);
}

static void start_reads(struct export_request *r)
{
    struct request_reads *s = reads_of(r);
    s->rest = export_blocks(r);
    if (r->op == EXPORT_READ)
        r->n_pieces = export_cut(r->offset, (uint32_t)r->length, r->data_off, r->data_len);
    s->n = r->op == EXPORT_READ ? r->n_pieces : 1;
    s->read = must_calloc(s->n, sizeof *s->read);

    if (r->op == EXPORT_BLOCK_STATUS) {
        uint32_t nblocks = (uint32_t)(s->rest.end - s->rest.next);
        start_read(r, 0, contents_new(MSG_BLOCK_STATUS, s->rest.next, nblocks, r->most));
    } else if (r->op == EXPORT_CACHE) {
        cache_next(r);
    } else {
        for (uint32_t i = 0; i < r->n_pieces; i++) {
            struct block_range piece = layout_cut(&s->rest, EXPORT_PIECE_BLOCKS);
            r->data[i] = NULL;
            start_read(r, i, contents_new(MSG_READ, piece.block, piece.nblocks, 0));
        }
    }
}

static void submit(struct export *export, struct export_request *r)
{
    struct snapshot_export *x = container_of(export, struct snapshot_export, export);
    *reads_of(r) = (struct request_reads){.export = x};
    r->pending = 0;
    list_push_back(&x->requests, &r->link);

    if (!x->reader)
        request_end(r, ESHUTDOWN);
    else if (r->op == EXPORT_READ || r->op == EXPORT_BLOCK_STATUS || r->op == EXPORT_CACHE)
        start_reads(r);
    else
        request_end(r, r->op == EXPORT_FLUSH ? 0 : EPERM);
}

void snapshot_export_open(struct snapshot_export *x, const struct snapshot_reader_options *o,
                          uint64_t group, const struct membership *membership,
                          const struct snapshot_row *row)
{
    char cluster[37];
    snprintf(x->name, sizeof x->name, "%s@%s", membership->label.name, row->name);
    snprintf(x->description, sizeof x->description, "qbd %s %s",
             uuid_format(book_cluster(o->book), cluster), x->name);

    x->export = (struct export){.name = x->name,
                                .description = x->description,
                                .size_bytes = row->size_blocks * BLOCK_SIZE,
                                .sector_bytes = label_sector_bytes(&membership->label),
                                .read_only = true,
                                .attached = true,
                                .snapshot = row->ref.id,
                                .submit = submit};

    x->reader = snapshot_reader_open(o, &(struct clone_base){group, row->ref, row->size_blocks},
                                     membership);
    list_init(&x->requests);
}

void snapshot_export_drop_abandoned(struct snapshot_export *x)
{
    list_for_each_safe(l, &x->requests)
        if (container_of(l, struct export_request, link)->abandoned)
            request_end(container_of(l, struct export_request, link), ESHUTDOWN);
}

void snapshot_export_close(struct snapshot_export *x)
{
    struct snapshot_reader *reader = x->reader;
    x->reader = NULL;
    while (!list_empty(&x->requests))
        request_end(container_of(x->requests.next, struct export_request, link), ESHUTDOWN);
    snapshot_reader_close(reader);
}
