/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the superblock requests one after the other. See superblock_writer.h. */
#include "replica/store/disk/superblock_writer.h"

#include <errno.h>

#include "base/util/mark.h"

static void begin(struct superblock_writer *k);

static struct superblock_writer_request *first(const struct superblock_writer *k)
{
    return container_of(k->waiting.next, struct superblock_writer_request, link);
}

static void on_answer(struct reactor_msg *m)
{
    struct superblock_writer_request *q = container_of(m, struct superblock_writer_request, msg);
    q->fn(q);
}

/* Completes the first request. The next request starts before fn runs, because fn may submit
 * again. */
static void complete(struct superblock_writer *k, int err)
{
    struct superblock_writer_request *q = first(k);
    list_remove(&q->link);
    q->err = err;
    q->now = k->now;
    if (!list_empty(&k->waiting))
        begin(k);
    if (q->from == k->dev->reactor) {
        q->fn(q);
        return;
    }
    q->msg.fn = on_answer;
    reactor_post(k->dev->reactor, q->from, &q->msg);
}

static void on_written(void *user, int err)
{
    struct superblock_writer *k = user;
    if (!err)
        k->now = k->next;
    complete(k, err);
}

static void write_next(struct superblock_writer *k)
{
    superblock_write(k->dev, &k->next, on_written, k);
}

static void on_flushed(struct io_op *op)
{
    complete(container_of(op, struct superblock_writer, op), op->result < 0 ? (int)op->result : 0);
}

static void on_copies(struct io_op *op)
{
    struct superblock_writer *k = container_of(op, struct superblock_writer, op);
    struct superblock_writer_request *q = first(k);
    bool wrong = false;
    q->n_damaged = 0;
    for (unsigned i = 0; i < SUPERBLOCK_COPIES; i++) {
        const uint8_t *copy = k->copies->data + (size_t)i * SUPERBLOCK_STRIDE;
        bool ok = op->result >= 0 && memcmp(copy, &k->now, sizeof k->now) == 0;
        wrong |= !ok;
        q->n_damaged += !ok && (op->result < 0 || !superblock_copy_is_older(copy, &k->now));
    }
    buf_unref(k->copies);
    k->copies = NULL;
    if (!wrong) {
        complete(k, 0);
        return;
    }
    MARK("scrub: superblock written anew");
    k->next = k->now;
    write_next(k);
}

static void write_generation(struct superblock_writer *k)
{
    k->next.generation++;
    superblock_seal(&k->next);
    write_next(k);
}

static void begin(struct superblock_writer *k)
{
    switch (first(k)->op) {
    case SUPERBLOCK_WRITER_FLUSH:
        k->op.fn = on_flushed;
        dev_flush(k->dev, &k->op);
        return;
    case SUPERBLOCK_WRITER_GROW:
        k->next = k->now;
        *superblock_extents(&k->next, first(k)->shard) += 1;
        write_generation(k);
        return;
    case SUPERBLOCK_WRITER_NEW_IDENTITY:
        k->next = k->now;
        superblock_draw_identity(k->dev->reactor, &k->next);
        write_generation(k);
        return;
    case SUPERBLOCK_WRITER_LEVEL:
        k->next = k->now;
        k->next.features_incompat |= format_features(first(k)->level);
        write_generation(k);
        return;
    case SUPERBLOCK_WRITER_CHECK:
        k->copies = buf_alloc_must(k->dev->reactor->arena, SUPERBLOCK_BYTES);
        k->iov = (struct iovec){k->copies->data, SUPERBLOCK_BYTES};
        k->op.fn = on_copies;
        dev_read(k->dev, &k->iov, 1, 0, &k->op);
        return;
    }
}

static void take(struct superblock_writer_request *q)
{
    struct superblock_writer *k = q->superblock_writer;
    bool idle = list_empty(&k->waiting);
    list_push_back(&k->waiting, &q->link);
    if (idle)
        begin(k);
}

static void on_request(struct reactor_msg *m)
{
    take(container_of(m, struct superblock_writer_request, msg));
}

void superblock_writer_submit(struct superblock_writer *k, struct reactor *from,
                              struct superblock_writer_request *q)
{
    q->superblock_writer = k;
    q->from = from;
    if (from == k->dev->reactor) {
        take(q);
        return;
    }
    q->msg.fn = on_request;
    reactor_post(from, k->dev->reactor, &q->msg);
}

void superblock_writer_init(struct superblock_writer *k, struct dev *dev,
                            const struct superblock *now)
{
    memset(k, 0, sizeof *k);
    k->dev = dev;
    k->now = *now;
    list_init(&k->waiting);
}
