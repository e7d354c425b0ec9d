/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the superblock requests one after the other. See superblock_writer.h. */
#include "replica/store/disk/superblock_writer.h"

#include <errno.h>

#include "base/util/mark.h"

static void begin(struct superblock_writer *writer);

static struct superblock_writer_request *first(const struct superblock_writer *writer)
{
    return container_of(writer->waiting.next, struct superblock_writer_request, link);
}

static void on_answer(struct reactor_msg *m)
{
    struct superblock_writer_request *request =
        container_of(m, struct superblock_writer_request, msg);
    request->fn(request);
}

/* Completes the first request. The next request starts before fn runs, because fn may submit
 * again. */
static void complete(struct superblock_writer *writer, int err)
{
    struct superblock_writer_request *request = first(writer);
    list_remove(&request->link);
    request->err = err;
    request->now = writer->now;

    if (!list_empty(&writer->waiting))
        begin(writer);

    if (request->from == writer->dev->reactor) {
        request->fn(request);
        return;
    }
    request->msg.fn = on_answer;
    reactor_post(writer->dev->reactor, request->from, &request->msg);
}

static void on_written(void *user, int err)
{
    struct superblock_writer *writer = user;
    if (!err)
        writer->now = writer->next;
    complete(writer, err);
}

static void write_next(struct superblock_writer *writer)
{
    superblock_write(writer->dev, &writer->next, on_written, writer);
}

static void on_flushed(struct io_op *op)
{
    complete(container_of(op, struct superblock_writer, op), op->result < 0 ? (int)op->result : 0);
}

/* Continues a CHECK: compares the copies on disk with the current superblock. */
static void on_copies(struct io_op *op)
{
    struct superblock_writer *writer = container_of(op, struct superblock_writer, op);
    struct superblock_writer_request *request = first(writer);
    bool needs_rewrite = false;
    request->n_damaged = 0;
    for (unsigned i = 0; i < SUPERBLOCK_COPIES; i++) {
        const uint8_t *copy = writer->copies->data + (size_t)i * SUPERBLOCK_STRIDE;
        bool is_current = op->result >= 0 && memcmp(copy, &writer->now, sizeof writer->now) == 0;
        needs_rewrite |= !is_current;

        /* An older copy is rewritten too, but it is the result of an interrupted write and no
         * damage. */
        request->n_damaged +=
            !is_current && (op->result < 0 || !superblock_copy_is_older(copy, &writer->now));
    }

    buf_unref(writer->copies);
    writer->copies = NULL;
    if (!needs_rewrite) {
        complete(writer, 0);
        return;
    }

    MARK("scrub: superblock written anew");
    writer->next = writer->now;
    write_next(writer);
}

/* Writes `next` with a higher generation, so that it takes precedence over the old copies. */
static void write_generation(struct superblock_writer *writer)
{
    writer->next.generation++;
    superblock_seal(&writer->next);
    write_next(writer);
}

static void note_level(struct superblock_writer *writer, unsigned level)
{
    writer->next = writer->now;
    writer->next.features_incompat |= format_features(level);
    if (writer->next.features_incompat != writer->now.features_incompat) {
        write_generation(writer);
        return;
    }

    writer->op.fn = on_flushed;
    dev_flush(writer->dev, &writer->op);
}

/* Starts the first request of the queue. */
static void begin(struct superblock_writer *writer)
{
    switch (first(writer)->op) {
    case SUPERBLOCK_WRITER_GROW:
        writer->next = writer->now;
        *superblock_extents(&writer->next, first(writer)->shard) += 1;
        write_generation(writer);
        return;
    case SUPERBLOCK_WRITER_NEW_IDENTITY:
        writer->next = writer->now;
        superblock_draw_identity(writer->dev->reactor, &writer->next);
        write_generation(writer);
        return;
    case SUPERBLOCK_WRITER_LEVEL:
        note_level(writer, first(writer)->level);
        return;
    case SUPERBLOCK_WRITER_CHECK:
        writer->copies = buf_alloc_must(writer->dev->reactor->arena, SUPERBLOCK_BYTES);
        writer->iov = (struct iovec){writer->copies->data, SUPERBLOCK_BYTES};
        writer->op.fn = on_copies;
        dev_read(writer->dev, &writer->iov, 1, 0, &writer->op);
        return;
    }
}

static void take(struct superblock_writer_request *request)
{
    struct superblock_writer *writer = request->superblock_writer;
    bool idle = list_empty(&writer->waiting);
    list_push_back(&writer->waiting, &request->link);
    if (idle)
        begin(writer);
}

static void on_request(struct reactor_msg *m)
{
    take(container_of(m, struct superblock_writer_request, msg));
}

void superblock_writer_submit(struct superblock_writer *writer, struct reactor *from,
                              struct superblock_writer_request *request)
{
    request->superblock_writer = writer;
    request->from = from;

    if (from == writer->dev->reactor) {
        take(request);
        return;
    }

    /* Only the writer's own reactor may use its queue. */
    request->msg.fn = on_request;
    reactor_post(from, writer->dev->reactor, &request->msg);
}

void superblock_writer_init(struct superblock_writer *writer, struct dev *dev,
                            const struct superblock *now)
{
    memset(writer, 0, sizeof *writer);
    writer->dev = dev;
    writer->now = *now;
    list_init(&writer->waiting);
}
