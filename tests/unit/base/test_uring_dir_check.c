/* SPDX-License-Identifier: Apache-2.0 */
/* dir_check() on a real file system. cluster/storage_lost has the cases that need mounts. */
#include <fcntl.h>

#include "tests/lib/base/uring_fixture.h"
#include "tests/lib/test.h"

static struct dir *dir;
static struct dev *devs[2];

static void make_file(const char *name)
{
    int fd = open(in_dir(name), O_WRONLY | O_CREAT | O_EXCL, 0600);
    assert_true(fd >= 0);
    assert_int_equal(ftruncate(fd, 2 * BLOCK_SIZE), 0);
    close(fd);
}

static void move(const char *from, const char *to)
{
    assert_int_equal(rename(in_dir(from), in_dir(to)), 0);
}

static void on_checked(struct io_op *op)
{
    reactor->stopping = true;
}

static void expect(enum dir_fault fault, const char *name)
{
    struct dir_check_op check = {.op.fn = on_checked, .devs = devs, .n_devs = ARRAY_LEN(devs)};
    assert_int_equal(dir_check(dir, &check), 0);
    run();
    assert_int_equal(check.op.result, 0);
    assert_int_equal(check.finding.fault, fault);
    assert_string_equal(check.finding.name, name);
}

TEST(finds_each_change_of_a_name)
{
    assert_int_equal(mkdir(in_dir("data"), 0700), 0);
    assert_int_equal(mkdir(in_dir("data/extents"), 0700), 0);
    make_file("data/wal");
    make_file("data/extents/00000");
    assert_int_equal(uring_dir_open(reactor, in_dir("data"), &dir), 0);
    assert_int_equal(uring_dev_open(dir, "wal", 0, &devs[0]), 0);
    assert_int_equal(uring_dev_open(dir, "extents/00000", 0, &devs[1]), 0);
    expect(DIR_INTACT, "");

    move("data", "old");
    expect(DIR_MOVED, "");
    assert_int_equal(mkdir(in_dir("data"), 0700), 0);
    expect(DIR_REPLACED, "");
    move("old", "data");
    expect(DIR_INTACT, "");

    move("data/extents", "data/old");
    expect(DIR_MOVED, "extents/00000");
    move("data/old", "data/extents");
    move("data/wal", "data/old");
    make_file("data/wal");
    expect(DIR_REPLACED, "wal");

    /* The deletion takes precedence, because the operator must not restart the daemon now. */
    assert_int_equal(unlink(in_dir("data/extents/00000")), 0);
    expect(DIR_DELETED, "extents/00000");
    assert_int_equal(truncate(in_dir("data/old"), BLOCK_SIZE), 0);
    expect(DIR_TRUNCATED, "wal");

    uring_dev_close(devs[0]);
    uring_dev_close(devs[1]);
    uring_dir_close(dir);
}

static int gate[2];

static void wait_at_gate(void *arg)
{
    (void)!read(gate[0], arg, 1);
}

static void on_work_done(void *arg)
{
    reactor->stopping = true;
}

TEST(the_loop_runs_while_work_blocks)
{
    char byte = 0;
    assert_int_equal(pipe(gate), 0);
    assert_int_equal(uring_run_blocking(reactor, wait_at_gate, on_work_done, &byte), 0);
    run_for(10 * NS_PER_MS);
    assert_int_equal(write(gate[1], "x", 1), 1);
    run();
    assert_int_equal(byte, 'x');
    close(gate[0]);
    close(gate[1]);
}

EACH_TEST(WITH(setup_reactor, teardown_reactor));
ALL_TESTS(WITH(make_dir, remove_dir));
