/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the contract of io.h on the io_uring reactor, with real files. test_uring_conn.c tests the
 * connections. */

#include <errno.h>
#include <fcntl.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/uring/uring.h"
#include "tests/lib/base/uring_fixture.h"
#include "tests/lib/test.h"

/* ---- time ---- */

static unsigned fired[16], n_fired;

struct probe {
    struct timer timer;
    unsigned id;
    uint64_t due;
};

static void on_probe(struct timer *t)
{
    struct probe *p = container_of(t, struct probe, timer);
    assert_true(io_now(reactor) >= p->due);
    fired[n_fired++] = p->id;
    if (p->id == 9)
        reactor->stopping = true;
}

TEST(timers_fire_in_order_and_never_early)
{
    struct probe p[10] = {0};
    uint64_t now = io_now(reactor);
    n_fired = 0;
    for (unsigned i = 0; i < 10; i++) {
        p[i].timer.fn = on_probe;
        p[i].id = i;
        p[i].due = now + (i == 1 ? 0 : i * 2 * NS_PER_MS);
        timer_set(reactor, &p[i].timer, i == 1 ? 0 : p[i].due);
    }
    timer_cancel(reactor, &p[5].timer);
    p[2].due = now + 9 * NS_PER_MS;
    timer_set(reactor, &p[2].timer, p[2].due); /* now between 4 and 6 */
    run();
    static const unsigned expected[] = {1, 0, 3, 4, 2, 6, 7, 8, 9};
    assert_int_equal(n_fired, ARRAY_LEN(expected));
    assert_memory_equal(fired, expected, sizeof expected);
}

static unsigned n_iterations;

static void count_iteration(struct iteration_hook *h)
{
    n_iterations++;
}

static void on_nudge(int signo, void *user)
{
    timer_set(reactor, user, io_now(reactor) + NS_PER_MS);
}

/* The ring's timeout outlives a sleep. A signal interrupts the sleep for a late timer and sets an
 * earlier one, so the timeout must move. */
TEST(an_earlier_timer_shortens_the_sleep)
{
    static const int nudge[] = {SIGALRM};
    struct timer late = {.fn = on_watchdog}, soon = {.fn = stop_soon};
    struct iteration_hook counter = {.fn = count_iteration};
    n_iterations = 0;
    assert_int_equal(uring_on_signals(reactor, nudge, 1, on_nudge, &soon), 0);
    reactor_add_hook(reactor, &counter);
    timer_set(reactor, &late, io_now(reactor) + 60 * NS_PER_S);
    ualarm(20000, 0);
    assert_int_equal(uring_reactor_run(reactor), 0);
    assert_in_range(n_iterations, 2, 10);
    timer_cancel(reactor, &late);
    reactor->hooks = NULL;
}

static char hook_order[8];

static void hook_a(struct iteration_hook *h)
{
    strncat(hook_order, "a", sizeof hook_order - strlen(hook_order) - 1);
}

static void hook_b(struct iteration_hook *h)
{
    strncat(hook_order, "b", sizeof hook_order - strlen(hook_order) - 1);
    reactor->stopping = true;
}

TEST(hooks_run_in_each_iteration_in_their_order)
{
    static struct iteration_hook a, b;
    a = (struct iteration_hook){.fn = hook_a};
    b = (struct iteration_hook){.fn = hook_b};
    reactor_add_hook(reactor, &a);
    reactor_add_hook(reactor, &b);
    hook_order[0] = 0;
    run();
    run();
    assert_string_equal(hook_order, "abab");
    reactor->hooks = NULL;
}

TEST(random_numbers_and_clocks_work)
{
    uint8_t a[300] = {0}, b[300] = {0};
    io_random(reactor, a, sizeof a);
    io_random(reactor, b, sizeof b);
    assert_memory_not_equal(a, b, sizeof a);
    uint64_t t = io_now(reactor);
    assert_true(io_now(reactor) >= t);
    assert_true(io_wall_clock(reactor) > 1700000000ull * NS_PER_S);
}

static unsigned n_signals;

static void on_signal(int signo, void *user)
{
    assert_ptr_equal(user, &n_signals);
    assert_true(signo == SIGUSR1 || signo == SIGUSR2);
    if (++n_signals == 2)
        reactor->stopping = true;
    else
        raise(SIGUSR2);
}

TEST(signals_come_through_the_loop)
{
    static const int signals[] = {SIGUSR1, SIGUSR2};
    n_signals = 0;
    assert_int_equal(uring_on_signals(reactor, signals, 2, on_signal, &n_signals), 0);
    raise(SIGUSR1);
    assert_int_equal(n_signals, 0); /* blocked: it waits for the loop */
    run();
    assert_int_equal(n_signals, 2);
}

/* ---- devices ---- */

static struct dir *dir;
static _Alignas(4096) uint8_t written[3 << 20], read_back[3 << 20];

static void on_op(struct io_op *op)
{
    reactor->stopping = true;
}

static int64_t finish(struct io_op *op)
{
    assert_non_null(op->fn);
    run();
    return op->result;
}

static struct dev *create(const char *name, uint64_t size)
{
    struct dev_create_op op = {.op.fn = on_op};
    dev_create(dir, name, size, &op);
    assert_int_equal(finish(&op.op), 0);
    assert_non_null(op.dev);
    return op.dev;
}

static int64_t create_fails(const char *name, uint64_t size)
{
    struct dev_create_op op = {.op.fn = on_op, .dev = (void *)1};
    dev_create(dir, name, size, &op);
    int64_t r = finish(&op.op);
    assert_null(op.dev);
    return r;
}

static int64_t rw(struct dev *d, bool write, void *p, size_t n, uint64_t off, unsigned flags)
{
    struct io_op op = {.fn = on_op};
    struct iovec iov = {p, n};
    if (write)
        dev_write(d, &iov, 1, off, flags, &op);
    else
        dev_read(d, &iov, 1, off, &op);
    return finish(&op);
}

TEST(a_new_device_stores_written_data)
{
    struct dev *d = create("extents/00000", 3 << 20);
    assert_int_equal(d->size_bytes, 3 << 20);
    assert_string_equal(d->name, "extents/00000");
    struct stat st;
    assert_int_equal(stat(in_dir("extents/00000"), &st), 0);
    assert_int_equal(st.st_size, 3 << 20);
    assert_int_equal(stat(in_dir("extents/00000.tmp"), &st), -1);

    memset(written, 0xff, 3 << 20);
    assert_int_equal(rw(d, false, written, 3 << 20, 0, 0), 3 << 20);
    for (size_t i = 0; i < 3 << 20; i++)
        assert_int_equal(written[i], 0);

    /* Test a durable write, a gathered write of 300 pieces in reverse order, a flush and a
     * scattered read. */
    pattern(written, 3 << 20, 1);
    assert_int_equal(rw(d, true, written, 64 << 10, 0, IO_DURABLE), 64 << 10);
    struct iovec iov[300];
    for (unsigned i = 0; i < 300; i++)
        iov[i] = (struct iovec){written + (64 << 10) + (299 - i) * 4096, 4096};
    struct io_op op = {.fn = on_op};
    dev_write(d, iov, 300, 64 << 10, 0, &op);
    assert_int_equal(finish(&op), 300 * 4096);
    dev_flush(d, &op);
    assert_int_equal(finish(&op), 0);
    memset(read_back, 0, 3 << 20);
    for (unsigned i = 0; i < 300; i++)
        iov[i].iov_base = read_back + (64 << 10) + (299 - i) * 4096;
    dev_read(d, iov, 300, 64 << 10, &op);
    assert_int_equal(finish(&op), 300 * 4096);
    assert_int_equal(rw(d, false, read_back, 64 << 10, 0, 0), 64 << 10);
    assert_memory_equal(written, read_back, (64 << 10) + 300 * 4096);

    dev_discard(d, 4096, 8192, &op);
    assert_int_equal(finish(&op), 0);
    uring_dev_close(d);

    /* It is there after the next start. */
    assert_int_equal(uring_dev_open(dir, "extents/00000", 0, &d), 0);
    assert_int_equal(d->size_bytes, 3 << 20);
    assert_int_equal(rw(d, false, read_back, 4096, 0, 0), 4096);
    assert_memory_equal(written, read_back, 4096);
    /* Beyond the end, wholly and in part: an error, never a short read. */
    assert_int_equal(rw(d, false, read_back, 4096, 3 << 20, 0), -EIO);
    assert_int_equal(rw(d, false, read_back, 8192, (3 << 20) - 4096, 0), -EIO);
    uring_dev_close(d);
}

static int64_t read_cached(struct dev *d, void *p, size_t n, uint64_t off)
{
    struct io_op op = {.fn = on_op};
    dev_read_cached(d, &(struct iovec){p, n}, 1, off, &op);
    return finish(&op);
}

static unsigned n_counted;

static void on_counted(struct io_op *op)
{
    assert_int_equal(op->result, 4096);
    n_counted++;
    reactor->stopping = true;
}

TEST(a_cached_read_sees_every_completed_write)
{
    struct dev *d = create("extents/cached", 1 << 20);
    for (unsigned round = 0; round < 100; round++) {
        /* All blocks are cached. One is written while cached reads and read-ahead cover its
         * neighbors. */
        uint64_t at = round * 7 % 16 * 4096;
        assert_int_equal(read_cached(d, read_back, 64 << 10, 0), 64 << 10);
        pattern(written, 4096, round);
        struct io_op write = {.fn = on_counted}, before = {.fn = on_counted},
                     behind = {.fn = on_counted};
        n_counted = 0;
        dev_write(d, &(struct iovec){written, 4096}, 1, at, round % 2 ? IO_DURABLE : 0, &write);
        dev_read_cached(d, &(struct iovec){read_back, 4096}, 1, (at + 60 * 4096) % (64 << 10),
                        &before);
        dev_read_cached(d, &(struct iovec){read_back + 4096, 4096}, 1, at + 4096, &behind);
        while (n_counted < 3)
            run();
        assert_int_equal(read_cached(d, read_back, 4096, at), 4096);
        assert_memory_equal(written, read_back, 4096);
        assert_int_equal(rw(d, false, read_back, 4096, at, 0), 4096);
        assert_memory_equal(written, read_back, 4096);
    }
    assert_int_equal(read_cached(d, read_back, 8192, (1 << 20) - 4096), -EIO); /* beyond the end */
    uring_dev_close(d);
}

TEST(a_look_into_the_cache_returns_the_data_or_no_error_of_the_drive)
{
    struct dev *d = create("extents/look", 1 << 20);
    struct io_op op = {.fn = on_op};
    pattern(written, 4096, 9);
    assert_int_equal(rw(d, true, written, 4096, 8192, IO_DURABLE), 4096);
    assert_int_equal(read_cached(d, read_back, 4096, 8192), 4096);

    memset(read_back, 0, 4096);
    dev_read_if_cached(d, &(struct iovec){read_back, 4096}, 1, 8192, &op);
    int64_t result = finish(&op);
    if (result == 4096)
        assert_memory_equal(written, read_back, 4096);
    else
        assert_int_equal(result, -EOPNOTSUPP);

    dev_read_if_cached(d, &(struct iovec){read_back, 8192}, 1, (1 << 20) - 4096, &op);
    assert_int_equal(finish(&op), result == 4096 ? -EAGAIN : -EOPNOTSUPP);
    uring_dev_close(d);
}

static bool has_two_descriptors(const char *name)
{
    unsigned n = 0;
    struct stat want, st;
    assert_int_equal(stat(in_dir(name), &want), 0);
    for (int fd = 0; fd < 256; fd++)
        n += fstat(fd, &st) == 0 && st.st_dev == want.st_dev && st.st_ino == want.st_ino;
    return n == 2;
}

TEST(cached_reads_are_direct_where_there_is_no_descriptor)
{
    struct dev *d = create("extents/few", 1 << 20);
    assert_true(has_two_descriptors("extents/few"));
    pattern(written, 4096, 5);
    assert_int_equal(rw(d, true, written, 4096, 8192, 0), 4096);
    uring_dev_close(d);
    assert_int_equal(uring_dev_open(dir, "extents/few", 0, &d), 0);
    struct rlimit was, few = {10, 10};
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &was), 0);
    few.rlim_max = was.rlim_max;
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &few), 0);
    assert_false(uring_dev_open_cached(dir, d));
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &was), 0);
    assert_false(has_two_descriptors("extents/few"));
    assert_int_equal(read_cached(d, read_back, 4096, 8192), 4096);
    assert_memory_equal(written, read_back, 4096);
    assert_true(uring_dev_open_cached(dir, d));
    assert_true(uring_dev_open_cached(dir, d));
    assert_true(has_two_descriptors("extents/few"));
    memset(read_back, 0, 4096);
    assert_int_equal(read_cached(d, read_back, 4096, 8192), 4096);
    assert_memory_equal(written, read_back, 4096);
    uring_dev_close(d);
}

TEST(short_reads_are_continued)
{
    /* The end of the file comes in the middle of the third of five pieces: two blocks and a half
     * are read, two of them count, and the rest is an error. */
    int fd = open(in_dir("odd"), O_CREAT | O_RDWR, 0600);
    assert_int_equal(ftruncate(fd, 5 * 4096), 0);
    struct dev *d;
    assert_int_equal(uring_dev_open(dir, "odd", 0, &d), 0);
    assert_int_equal(ftruncate(fd, 2 * 4096 + 2048), 0);
    uint8_t *p = aligned_alloc(4096, 5 * 4096);
    struct iovec iov[5];
    for (unsigned i = 0; i < 5; i++)
        iov[i] = (struct iovec){p + i * 4096, 4096};
    struct io_op op = {.fn = on_op};
    dev_read(d, iov, 5, 0, &op);
    assert_int_equal(finish(&op), -EIO);
    uring_dev_close(d);
    close(fd);
    free(p);
}

TEST(bad_devices_are_refused)
{
    static const char *const names[] = {
        "",
        ".",
        "..",
        "../x",
        "/x",
        "x/",
        "a/b/c",
        "a/../b",
        ".hidden",
        "a/.b",
        "0123456789012345678901234567890123456789012345678901234567890123"};
    struct dev *d = NULL;
    for (unsigned i = 0; i < ARRAY_LEN(names); i++) {
        assert_int_equal(create_fails(names[i], 4096), -EINVAL);
        assert_int_equal(uring_dev_open(dir, names[i], 0, &d), -EINVAL);
    }
    assert_int_equal(create_fails("x", 0), -EINVAL);
    assert_int_equal(create_fails("x", 4097), -EINVAL);
    assert_int_equal(uring_dev_open(dir, "none", 0, &d), -ENOENT);
    int64_t r = create_fails("huge", UINT64_C(1) << 50);
    assert_true(r == -ENOSPC || r == -EFBIG);
    struct stat st;
    assert_int_equal(stat(in_dir("huge"), &st), -1);
    assert_int_equal(stat(in_dir("huge.tmp"), &st), -1);
    d = create("twice", 8192);
    assert_int_equal(create_fails("twice", 8192), -EEXIST); /* locked */
    uring_dev_close(d);
    d = NULL;
    assert_int_equal(create_fails("twice", 4096), -EEXIST); /* of another size */
    assert_int_equal(stat(in_dir("twice"), &st), 0);
    assert_int_equal(st.st_size, 8192);
    assert_int_equal(mkdir(in_dir("folder"), 0700), 0);
    assert_int_equal(create_fails("folder", 4096), -EEXIST);
    assert_int_equal(symlink("twice", in_dir("link")), 0);
    assert_int_equal(create_fails("link", 8192), -EEXIST);
    struct dir *none;
    assert_int_equal(uring_dir_open(reactor, in_dir("nothing"), &none), -ENOENT);
    assert_int_equal(uring_dir_open(reactor, in_dir("twice"), &none), -ENOTDIR);
    assert_null(d);
}

/* The process crashed after creating the file, and before recording it. */
TEST(a_leftover_blank_device_is_adopted)
{
    struct stat before, after;
    uring_dev_close(create("left", 3 << 20));
    assert_int_equal(stat(in_dir("left"), &before), 0);
    struct dev *d = create("left", 3 << 20);
    assert_int_equal(stat(in_dir("left"), &after), 0);
    assert_int_equal(before.st_ino, after.st_ino);
    int fd = open(in_dir("left"), O_RDWR);
    assert_int_equal(flock(fd, LOCK_EX | LOCK_NB), -1); /* and locked */
    uring_dev_close(d);

    /* A single byte that is not zero may be user data. */
    static const off_t at[] = {0, (2 << 20) - 1, (3 << 20) - 1};
    for (unsigned i = 0; i < ARRAY_LEN(at); i++) {
        char c = 'x';
        assert_int_equal(pwrite(fd, &c, 1, at[i]), 1);
        assert_int_equal(create_fails("left", 3 << 20), -EEXIST);
        assert_int_equal(pread(fd, &c, 1, at[i]), 1);
        assert_int_equal(c, 'x');
        c = 0;
        assert_int_equal(pwrite(fd, &c, 1, at[i]), 1);
    }
    close(fd);
    uring_dev_close(create("left", 3 << 20));
}

/* Starts a process that locks `path`, and reports that through *ret_fd. */
static pid_t holder(const char *path, int *ret_fd)
{
    int fds[2];
    char c;
    assert_int_equal(pipe(fds), 0);
    pid_t pid = fork();
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL); /* A failed test must leave no process behind. */
        int fd = open(path, O_RDWR);
        if (fd < 0 || flock(fd, LOCK_EX) < 0 || write(fds[1], "x", 1) != 1)
            _exit(1);
        pause();
        _exit(0);
    }
    close(fds[1]);
    assert_int_equal(read(fds[0], &c, 1), 1);
    *ret_fd = fds[0];
    return pid;
}

TEST(a_locked_device_is_refused_then_waited_for)
{
    struct dev *d;
    int fd, status;
    uring_dev_close(create("locked", 4096));
    pid_t pid = holder(in_dir("locked"), &fd);
    uint64_t before = io_now(reactor);
    assert_int_equal(uring_dev_open(dir, "locked", 0, &d), -EWOULDBLOCK);
    assert_int_equal(uring_dev_open(dir, "locked", 30, &d), -EWOULDBLOCK);
    assert_true(io_now(reactor) - before >= 30 * NS_PER_MS);
    kill(pid, SIGKILL);
    assert_int_equal(uring_dev_open(dir, "locked", 10000, &d), 0);
    waitpid(pid, &status, 0);
    close(fd);

    /* This process's lock keeps other processes out from the creation on. */
    int other = open(in_dir("locked"), O_RDWR);
    assert_int_equal(flock(other, LOCK_EX | LOCK_NB), -1);
    assert_int_equal(errno, EWOULDBLOCK);
    uring_dev_close(d);
    assert_int_equal(flock(other, LOCK_EX | LOCK_NB), 0);
    close(other);
    d = create("locked2", 4096);
    other = open(in_dir("locked2"), O_RDWR);
    assert_int_equal(flock(other, LOCK_EX | LOCK_NB), -1);
    close(other);
    uring_dev_close(d);
}

/* A child process stands in for a kernel worker thread that still refers to the open file. */
TEST(closing_releases_the_lock_at_once)
{
    struct dev *d = create("released", 4096);
    pid_t pid = fork();
    assert_true(pid >= 0);
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        pause();
    }
    uring_dev_close(d);
    int err = uring_dev_open(dir, "released", 0, &d);
    kill(pid, SIGKILL);
    waitpid(pid, NULL, 0);
    assert_int_equal(err, 0);
    uring_dev_close(d);
}

/* The delay changes neither results nor reads, and can be turned off. */
TEST(slow_writes_are_answered_late)
{
    struct dev_slowness s = {.on = true, .delay_ns = 30 * NS_PER_MS};
    struct dev *d = create("slow", 8 * 4096);
    pattern(written, 8 * 4096, 1);
    uring_dev_slow(d, &s);
    uint64_t begun = io_now(reactor);
    assert_int_equal(rw(d, true, written, 4 * 4096, 0, IO_DURABLE), 4 * 4096);
    assert_true(io_now(reactor) - begun >= 30 * NS_PER_MS);
    s.delay_ns = 0;
    s.factor = 300;
    begun = io_now(reactor);
    assert_int_equal(rw(d, true, written + 4 * 4096, 2 * 4096, 4 * 4096, IO_DURABLE), 2 * 4096);
    assert_true(io_now(reactor) - begun >= NS_PER_MS); /* no device is durable within 3 us */
    /* A write that began before the delay was turned off is still delayed. */
    s.factor = 0;
    s.delay_ns = 30 * NS_PER_MS;
    struct io_op op = {.fn = on_op};
    struct iovec iov = {written + 6 * 4096, 4096};
    begun = io_now(reactor);
    dev_write(d, &iov, 1, 6 * 4096, IO_DURABLE, &op);
    s.on = false;
    assert_int_equal(finish(&op), 4096);
    assert_true(io_now(reactor) - begun >= 30 * NS_PER_MS);
    s.delay_ns = 3600 * NS_PER_S; /* the watchdog would see it */
    assert_int_equal(rw(d, true, written + 7 * 4096, 4096, 7 * 4096, IO_DURABLE), 4096);
    s.on = true;
    assert_int_equal(rw(d, false, read_back, 8 * 4096, 0, 0), 8 * 4096);
    assert_memory_equal(written, read_back, 8 * 4096);
    uring_dev_slow(d, NULL);
    assert_int_equal(rw(d, true, written, 4096, 0, IO_DURABLE), 4096);
    uring_dev_close(d);
}

static unsigned n_done;

static void on_one_of_many(struct io_op *op)
{
    assert_int_equal(op->result, 4096);
    if (--n_done == 0)
        reactor->stopping = true;
}

/* More than the submission and the completion queue hold. */
TEST(any_number_of_operations_may_be_in_flight)
{
    enum { N = 20000 };
    struct dev *d = create("many", 64 * 4096);
    struct io_op *ops = calloc(N, sizeof *ops);
    struct iovec *iov = calloc(N, sizeof *iov);
    uint8_t *p = aligned_alloc(4096, 64 * 4096);
    n_done = N;
    for (unsigned i = 0; i < N; i++) {
        ops[i].fn = on_one_of_many;
        iov[i] = (struct iovec){p + i % 64 * 4096, 4096};
        dev_read(d, &iov[i], 1, i % 64 * 4096, &ops[i]);
    }
    assert_int_equal(n_done, N); /* never from inside the call */
    run();
    assert_int_equal(n_done, 0);
    uring_dev_close(d);
    free(p);
    free(iov);
    free(ops);
}

static unsigned creates_left;

static void on_created(struct io_op *op)
{
    assert_int_equal(op->result, 0);
    if (--creates_left == 0)
        reactor->stopping = true;
}

TEST(several_devices_are_made_at_once)
{
    struct dev_create_op ops[4] = {0};
    char name[16];
    creates_left = 4;
    for (unsigned i = 0; i < 4; i++) {
        ops[i].op.fn = on_created;
        snprintf(name, sizeof name, "set/%u", i);
        ops[i].sparse = i == 3;
        dev_create(dir, name, 2 << 20, &ops[i]);
    }
    run();
    for (unsigned i = 0; i < 4; i++) {
        assert_int_equal(ops[i].dev->size_bytes, 2 << 20);
        uring_dev_close(ops[i].dev);
    }
}

struct reader {
    struct io_op op;
    struct dev *d;
    struct iovec iov;
    unsigned n;
    bool enough;
};

static void read_again(struct io_op *op)
{
    struct reader *r = container_of(op, struct reader, op);
    assert_int_equal(op->result, 4096);
    r->n++;
    if (r->enough)
        reactor->stopping = true;
    else
        dev_read(r->d, &r->iov, 1, 0, op);
}

/* The creation yields to the reactor's own operations, but still finishes. */
TEST(devices_are_made_beside_other_work)
{
    struct reader r = {
        .op.fn = read_again, .d = create("busy", 4096), .iov = {aligned_alloc(4096, 4096), 4096}};
    dev_read(r.d, &r.iov, 1, 0, &r.op);
    struct dev *d = create("beside", 24 << 20);
    assert_true(r.n > 0);
    uring_dev_close(d);
    r.enough = true;
    run(); /* until the last read is in */
    uring_dev_close(r.d);
    free(r.iov.iov_base);
}

/* ---- sparse devices ---- */

#define SPARSE_BYTES (UINT64_C(64) << 30)

static int64_t create_sparse(struct dev **ret)
{
    struct dev_create_op op = {.op.fn = on_op, .sparse = true};
    dev_create(dir, "sparse", SPARSE_BYTES, &op);
    int64_t result = finish(&op.op);
    *ret = op.dev;
    return result;
}

/* Rounds down, because the file system's own blocks count too. */
static uint64_t sparse_allocated_mib(void)
{
    struct stat st;
    assert_int_equal(stat(in_dir("sparse"), &st), 0);
    assert_int_equal(st.st_size, SPARSE_BYTES);
    return (uint64_t)st.st_blocks * 512 >> 20;
}

TEST(space_is_allocated_and_returned)
{
    const uint64_t off = SPARSE_BYTES - (8 << 20);
    struct io_op op = {.fn = on_op};
    struct dev *d, *other;
    assert_int_equal(create_sparse(&d), 0);
    assert_int_equal(create_sparse(&other), -EEXIST); /* it is locked */
    assert_int_equal(sparse_allocated_mib(), 0);

    dev_allocate(d, off, 4 << 20, &op);
    assert_int_equal(finish(&op), 0);
    assert_int_equal(sparse_allocated_mib(), 4);
    pattern(written, 8192, 1);
    assert_int_equal(rw(d, true, written, 8192, off + (2 << 20) - 4096, 0), 8192);
    dev_allocate(d, off, 8 << 20, &op);
    assert_int_equal(finish(&op), 0);
    assert_int_equal(sparse_allocated_mib(), 8);
    assert_int_equal(read_cached(d, read_back, 8192, off + (2 << 20) - 4096), 8192);
    assert_memory_equal(written, read_back, 8192);

    /* The hole ends between the two blocks, which are now in the page cache. */
    dev_discard(d, off, 2 << 20, &op);
    assert_int_equal(finish(&op), 0);
    assert_int_equal(sparse_allocated_mib(), 6);
    memset(written, 0, 4096);
    assert_int_equal(read_cached(d, read_back, 8192, off + (2 << 20) - 4096), 8192);
    assert_memory_equal(written, read_back, 8192);
    assert_int_equal(rw(d, false, read_back, 8192, off + (2 << 20) - 4096, 0), 8192);
    assert_memory_equal(written, read_back, 8192);

    /* Adoption finds data behind a hole, and allocates nothing. */
    uring_dev_close(d);
    assert_int_equal(create_sparse(&d), -EEXIST);
    assert_int_equal(uring_dev_open(dir, "sparse", 0, &d), 0);
    assert_int_equal(rw(d, true, written, 4096, off + (2 << 20), 0), 4096);
    uring_dev_close(d);
    assert_int_equal(create_sparse(&d), 0);
    assert_int_equal(sparse_allocated_mib(), 6);
    uring_dev_close(d);
}

/* ---- the end of a reactor ---- */

static void never(struct io_op *op)
{
    fail_msg("called after the reactor's end");
}

TEST(freeing_waits_for_operations_in_flight)
{
    struct dev *d = create("inflight", 1 << 20);
    static struct io_op ops[256];
    static struct dev_create_op making;
    struct iovec iov[256];
    uint8_t *p = aligned_alloc(4096, 1 << 20);
    memset(p, 0x77, 1 << 20);
    for (unsigned i = 0; i < 256; i++) {
        ops[i] = (struct io_op){.fn = never};
        iov[i] = (struct iovec){p + i * 4096, 4096};
        dev_write(d, &iov[i], 1, i * 4096, IO_DURABLE, &ops[i]);
    }
    making = (struct dev_create_op){.op.fn = never};
    dev_create(dir, "never", UINT64_C(1) << 30, &making);
    dev_create(dir, "/", 4096, &making);
    reactor->stopping = true;
    assert_int_equal(uring_reactor_run(reactor), 0);
    uring_reactor_free(reactor);
    /* The sanitizer detects a write that still uses this buffer. */
    free(p);
    struct stat st;
    assert_int_equal(stat(in_dir("never"), &st), -1);
    assert_int_equal(stat(in_dir("never.tmp"), &st), -1);
    reactor = NULL;
    uring_dev_close(d);
}

/* ---- a kernel without io_uring ---- */

/* In a child process, makes io_uring_setup() fail for rings with more than `max_entries`. Checks
 * that the message of uring_reactor_new() contains `says`, or that it succeeds if that is NULL. */
static void limit_rings(unsigned max_entries, int error, const char *says)
{
    pid_t pid = fork();
    if (pid == 0) {
        struct sock_filter filter[] = {
            BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
            BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_io_uring_setup, 0, 3),
            BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[0])),
            BPF_JUMP(BPF_JMP | BPF_JGT | BPF_K, max_entries, 0, 1),
            BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | (unsigned)error),
            BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        };
        struct sock_fprog prog = {.len = ARRAY_LEN(filter), .filter = filter};
        if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) < 0 ||
            prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &prog) < 0)
            _exit(77);

        struct uring_options opt = {.arena_limit_bytes = 1 << 20};
        struct reactor *r = NULL;
        const char *why = NULL;
        int err = uring_reactor_new(&opt, &r, &why);
        if (!says)
            _exit(err != 0);
        _exit(err != -error || r || !why || !strstr(why, says) || strchr(why, '\n'));
    }

    int status;
    waitpid(pid, &status, 0);
    assert_true(WIFEXITED(status));
    if (WEXITSTATUS(status) == 77)
        skip(); /* no seccomp here */
    assert_int_equal(WEXITSTATUS(status), 0);
}

static void forbidden(int error, const char *says)
{
    limit_rings(0, error, says);
}

TEST(a_reactor_starts_although_memory_is_too_fragmented_for_a_large_ring)
{
    limit_rings(128, ENOMEM, NULL);
}

TEST(a_kernel_without_io_uring_gives_one_clear_line)
{
    forbidden(ENOSYS, "CONFIG_IO_URING");
    forbidden(EPERM, "seccomp");
    forbidden(EACCES, "SELinux");
    forbidden(EBUSY, strerror(EBUSY));
    forbidden(ENOMEM, "memlock");
    forbidden(EINVAL, "too old");
    forbidden(EMFILE, "ulimit -n");
}

static int setup_dir(void **state)
{
    memset(read_back, 0xee, sizeof read_back);
    if (setup_reactor(state))
        return -1;
    return uring_dir_open(reactor, dir_path, &dir);
}

static int teardown_dir(void **state)
{
    uring_dir_close(dir);
    return teardown_reactor(state);
}

EACH_TEST(WITH(setup_dir, teardown_dir));
ALL_TESTS(WITH(make_dir, remove_dir));
