/* SPDX-License-Identifier: Apache-2.0 */
/* See starts.h. */
#include "replica/store/disk/starts.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "replica/store/common/util.h"

static uint32_t page_crc(const struct starts_page *p)
{
    size_t from = offsetof(struct starts_page, n);
    return crc32c((const uint8_t *)p + from, sizeof *p - from);
}

/* Returns 0 if the page is not valid. */
static uint64_t newest_incarnation(const struct starts_page *p)
{
    if (p->magic != STARTS_MAGIC || p->crc != page_crc(p) || p->n < 1 || p->n > STARTS_KEPT)
        return 0;
    return p->start[p->n - 1].incarnation;
}

static bool has_id(const struct file_origin *origin, uint64_t id)
{
    for (unsigned i = 0; i < FILE_ORIGIN_ALIASES; i++)
        if (origin->aliases[i] == id)
            return true;
    return origin->id == id;
}

static bool files_are_copies(const struct starts_page *p, const struct file_origin *origin)
{
    if (origin->id == 0)
        return false;
    if (p->wal_id == 0)
        return origin->expects_record;
    return !has_id(origin, p->wal_id) || origin->was_touched;
}

/* Adds the current start to the list in memory, and records how far the previous start came. */
static void append_start(struct starts *s)
{
    struct starts_page *p = s->copy;
    uint64_t previous = newest_incarnation(p);
    if (previous == 0)
        *p = (struct starts_page){.magic = STARTS_MAGIC};
    else
        p->start[p->n - 1].batch = s->recovered_batch;

    /* The mark stays until the proof, because the next start finds the id that this one saves. */
    p->is_unproven |= previous != 0 && files_are_copies(p, &s->origin);
    p->wal_id = s->origin.id;

    /* A full list forgets its oldest start. */
    if (p->n == STARTS_KEPT)
        memmove(p->start, p->start + 1, --p->n * sizeof p->start[0]);

    /* The nonce tells this start from a start with the same incarnation that was lost. */
    s->now.incarnation = max_u64(s->now.incarnation, previous + 1);
    io_random(s->dev->reactor, &s->now.nonce, sizeof s->now.nonce);
    p->start[p->n++] = s->now;
    p->crc = page_crc(p);
}

/* The copy that the list came from is written last. */
static void write_next_copy(struct starts *s)
{
    uint64_t copy = (s->source + 1 + s->n_written) % STARTS_COPIES;
    s->iov = (struct iovec){s->copy, BLOCK_SIZE};
    dev_write(s->dev, &s->iov, 1, s->offset + copy * BLOCK_SIZE, IO_DURABLE, &s->op);
}

static void on_written(struct io_op *op)
{
    struct starts *s = container_of(op, struct starts, op);
    if (op->result < 0)
        s->done(s, (int)op->result);
    else if (++s->n_written < STARTS_COPIES)
        write_next_copy(s);
    else
        s->done(s, 0);
}

static void on_read(struct tolerant_read *read)
{
    struct starts *s = container_of(read, struct starts, tolerant_read);
    if (read->err) {
        s->done(s, read->err);
        return;
    }

    /* The first page of the buffer becomes the newer of the two copies. */
    if (newest_incarnation(&s->copy[1]) > newest_incarnation(&s->copy[0])) {
        s->source = 1;
        s->copy[0] = s->copy[1];
    }

    append_start(s);
    write_next_copy(s);
}

void starts_add(struct starts *s, struct dev *dev, uint64_t offset, uint64_t incarnation,
                uint64_t recovered_batch, void (*done)(struct starts *s, int err))
{
    *s = (struct starts){.now.incarnation = incarnation,
                         .origin = s->origin,
                         .copy = store_alloc_pages(STARTS_COPIES),
                         .dev = dev,
                         .offset = offset,
                         .recovered_batch = recovered_batch,
                         .op.fn = on_written,
                         .done = done};
    tolerant_read_start(&s->tolerant_read, dev, offset, s->copy, STARTS_COPIES * BLOCK_SIZE,
                        on_read);
}

bool starts_check(const struct starts *s, const struct stamp *stamp)
{
    const struct starts_page *p = s->copy;
    if (stamp->incarnation < p->start[0].incarnation)
        return true;

    for (uint32_t i = 0; i < p->n; i++) {
        /* The list has no batch for the current start, which still advances. */
        const struct stamp *reached = i + 1 == p->n ? &s->now : &p->start[i];
        if (reached->incarnation != stamp->incarnation || reached->nonce != stamp->nonce)
            continue;

        MARK_IF(reached->batch < stamp->batch, "stamps: the start did not reach the batch");
        return reached->batch >= stamp->batch;
    }

    /* The shard has forgotten a start that another daemon saw. */
    MARK("stamps: the start is not in the list");
    return false;
}

bool starts_is_unproven(const struct starts *s)
{
    return s->copy && s->copy->is_unproven;
}

void starts_set_proven(struct starts *s, void (*done)(struct starts *s, int err))
{
    assert(starts_is_unproven(s) && s->n_written == STARTS_COPIES);
    s->copy->is_unproven = 0;
    s->copy->crc = page_crc(s->copy);
    s->n_written = 0;
    s->done = done;
    write_next_copy(s);
}

void starts_free(struct starts *s)
{
    free(s->copy);
}
