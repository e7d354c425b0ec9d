/* SPDX-License-Identifier: Apache-2.0 */
/* Tests that each completion is handled once while the kernel refuses submissions. */
#include "base/uring/uring_internal.h"

#include "tests/lib/base/uring_fixture.h"
#include "tests/lib/test.h"

static unsigned let_in; /* If not 0, a submission is refused after this many. */

/* In liburing's place. */
int io_uring_submit(struct io_uring *ring)
{
    if (let_in > 0 && --let_in == 0)
        return -EAGAIN; /* the kernel has no memory for requests */
    return io_uring_submit_and_wait(ring, 0);
}

#define QUEUE 1024u /* so many submissions wait in the ring's queue at most */
#define FIRST (2 * QUEUE + 1)
#define MORE (3 * QUEUE)

struct counted {
    struct io_op op;
    unsigned n;
};

static struct counted first[FIRST], more[MORE];
static unsigned n_done;
static struct dev *dev;

static void on_op(struct io_op *op)
{
    container_of(op, struct counted, op)->n++;
    if (++n_done == FIRST + MORE)
        reactor->stopping = true;
}

/* An allocation on a block device does nothing, and completes at once. */
static void begin(struct counted *c, void (*fn)(struct io_op *op))
{
    c->op.fn = fn;
    dev_allocate(dev, 0, BLOCK_SIZE, &c->op);
}

/* The last of the completions that were in the ring when the iteration began. */
static void on_last(struct io_op *op)
{
    let_in = 2;
    for (unsigned i = 0; i < MORE; i++)
        begin(&more[i], on_op);
    assert_int_equal(let_in, 0);
    on_op(op);
}

TEST(each_completion_is_handled_once)
{
    struct dir *dir;
    FILE *f = fopen(in_dir("file"), "w");
    assert_non_null(f);
    fclose(f);
    assert_int_equal(truncate(in_dir("file"), BLOCK_SIZE), 0);
    assert_int_equal(uring_dir_open(reactor, dir_path, &dir), 0);
    assert_int_equal(uring_dev_open(dir, "file", 0, &dev), 0);
    ((struct uring_dev *)dev)->is_block_device = true;
    for (unsigned i = 0; i < FIRST; i++)
        begin(&first[i], i == 2 * QUEUE - 1 ? on_last : on_op);
    run();
    for (unsigned i = 0; i < FIRST; i++)
        assert_int_equal(first[i].n, 1);
    for (unsigned i = 0; i < MORE; i++)
        assert_int_equal(more[i].n, 1);
    uring_dev_close(dev);
    uring_dir_close(dir);
}

EACH_TEST(WITH(setup_reactor, teardown_reactor));
ALL_TESTS(WITH(make_dir, remove_dir));
