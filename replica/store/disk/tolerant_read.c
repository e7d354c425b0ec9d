/* SPDX-License-Identifier: Apache-2.0 */
/* A read that fails is repeated page by page.
 *
 * Invariant: a page counts as damaged only if several reads of it failed, and the disk delivered
 * another page right before the last attempt. A disk that has died or delivers nothing for a while
 * therefore gives an error, and never looks like an empty log. */
#include "replica/store/disk/tolerant_read.h"

#include "base/util/mark.h"

#define TRIES 3u
/* The most unreadable pages in one read. A higher number indicates a failing disk rather than
 * sectors that were being written during a power failure. */
#define DAMAGED_MAX 64u
#define DAMAGED_BYTE 0xBD

static void read_page(struct tolerant_read *s);

static void begin(struct tolerant_read *s, uint64_t off, uint64_t len, void (*fn)(struct io_op *op))
{
    s->op.fn = fn;
    s->iov = (struct iovec){s->to + s->at, len};
    dev_read(s->dev, &s->iov, 1, off, &s->op);
}

static int result(const struct tolerant_read *s)
{
    if (s->op.result < 0)
        return (int)s->op.result;
    return s->op.result == (int64_t)s->iov.iov_len ? 0 : -EIO;
}

static void complete(struct tolerant_read *s, int err)
{
    s->err = err;
    s->fn(s);
}

static void on_test_page(struct io_op *op)
{
    struct tolerant_read *s = container_of(op, struct tolerant_read, op);
    int err = result(s);
    if (!err) {
        /* The disk works, so the failure of the current page counts. */
        s->failures++;
        s->failed_tests = 0;
    } else if (!io_is_medium_error(err) || ++s->failed_tests == TRIES) {
        complete(s, err);
        return;
    }

    read_page(s);
}

/* Tests whether the disk delivers any page at all. Each attempt uses another page, because the test
 * page may be bad too. The data goes into the buffer of the failed page. */
static void read_test_page(struct tolerant_read *s)
{
    uint64_t pages = s->dev->size_bytes / BLOCK_SIZE;
    uint64_t page =
        (s->off + s->at) / BLOCK_SIZE + pages * (1 + s->failures + s->failed_tests) / (2 * TRIES);
    begin(s, page % pages * BLOCK_SIZE, BLOCK_SIZE, on_test_page);
}

static void on_page(struct io_op *op)
{
    struct tolerant_read *s = container_of(op, struct tolerant_read, op);
    int err = result(s);

    /* This is more than a bad sector. */
    if (err && (!io_is_medium_error(err) || s->n_damaged == DAMAGED_MAX)) {
        complete(s, err);
        return;
    }

    /* A page counts as damaged only after several failures while other pages were readable. */
    if (err && s->failures < TRIES) {
        read_test_page(s);
        return;
    }
    if (err) {
        MARK("tolerant read: a page can't be read");
        memset(s->to + s->at, DAMAGED_BYTE, BLOCK_SIZE);
        s->n_damaged++;
    }

    s->at += BLOCK_SIZE;
    s->failures = s->failed_tests = 0;
    if (s->at < s->len)
        read_page(s);
    else
        complete(s, 0);
}

static void read_page(struct tolerant_read *s)
{
    begin(s, s->off + s->at, BLOCK_SIZE, on_page);
}

static void on_whole_range(struct io_op *op)
{
    struct tolerant_read *s = container_of(op, struct tolerant_read, op);
    int err = result(s);
    if (io_is_medium_error(err))
        read_page(s);
    else
        complete(s, err);
}

void tolerant_read_start(struct tolerant_read *s, struct dev *dev, uint64_t off, void *to,
                         uint64_t len, void (*fn)(struct tolerant_read *s))
{
    *s = (struct tolerant_read){.fn = fn, .dev = dev, .to = to, .off = off, .len = len};
    begin(s, off, len, on_whole_range);
}

bool tolerant_read_is_filler(const uint8_t *page)
{
    return page[0] == DAMAGED_BYTE && memcmp(page, page + 1, BLOCK_SIZE - 1) == 0;
}
