/* The superblock's requests, one after the other: see replica/store/disk/superblock_writer.h. */
#include "replica/store/disk/superblock_writer.h"

#include <errno.h>

#include "base/util/mark.h"

static void begin(struct keeper *k);

static struct keeper_request *first(const struct keeper *k)
{
    return container_of(k->waiting.next, struct keeper_request, link);
}

static void on_answer(struct reactor_msg *m)
{
    struct keeper_request *q = container_of(m, struct keeper_request, msg);
    q->fn(q);
}

/* The next one begins first: fn may ask again. */
static void over(struct keeper *k, int err)
{
    struct keeper_request *q = first(k);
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
    struct keeper *k = user;
    if (!err)
        k->now = k->next;
    over(k, err);
}

static void write_next(struct keeper *k)
{
    superblock_write(k->dev, &k->next, on_written, k);
}

static void on_flushed(struct io_op *op)
{
    over(container_of(op, struct keeper, op), op->result < 0 ? (int)op->result : 0);
}

static void on_copies(struct io_op *op)
{
    struct keeper *k = container_of(op, struct keeper, op);
    struct keeper_request *q = first(k);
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
        over(k, 0);
        return;
    }
    MARK("scrub: superblock written anew");
    k->next = k->now;
    write_next(k);
}

static void begin(struct keeper *k)
{
    switch (first(k)->wish) {
    case KEEPER_FLUSH:
        k->op.fn = on_flushed;
        dev_flush(k->dev, &k->op);
        return;
    case KEEPER_GROW:
        k->next = k->now;
        *superblock_extents(&k->next, first(k)->shard) += 1;
        k->next.generation++;
        superblock_seal(&k->next);
        write_next(k);
        return;
    case KEEPER_CHECK:
        k->copies = buf_alloc_must(k->dev->reactor->arena, SUPERBLOCK_BYTES);
        k->iov = (struct iovec){k->copies->data, SUPERBLOCK_BYTES};
        k->op.fn = on_copies;
        dev_read(k->dev, &k->iov, 1, 0, &k->op);
        return;
    }
}

static void take(struct keeper_request *q)
{
    struct keeper *k = q->keeper;
    bool idle = list_empty(&k->waiting);
    list_push_back(&k->waiting, &q->link);
    if (idle)
        begin(k);
}

static void on_request(struct reactor_msg *m)
{
    take(container_of(m, struct keeper_request, msg));
}

void keeper_ask(struct keeper *k, struct reactor *from, struct keeper_request *q)
{
    q->keeper = k;
    q->from = from;
    if (from == k->dev->reactor) {
        take(q);
        return;
    }
    q->msg.fn = on_request;
    reactor_post(from, k->dev->reactor, &q->msg);
}

void keeper_init(struct keeper *k, struct dev *dev, const struct superblock *now)
{
    memset(k, 0, sizeof *k);
    k->dev = dev;
    k->now = *now;
    list_init(&k->waiting);
}
