/* SPDX-License-Identifier: Apache-2.0 */
/* Rewrites the first 4 MiB of a device through io_uring in large requests, and reads each write
 * back. Like qemu, it also has a timer in its ring. Each completion interrupts the thread while the
 * nbd driver sends another write in it.
 *
 * With --mixed, it uses the first 24 MiB, and many small requests run beside a few large ones. If
 * the driver gives up the tag of an interrupted write, a small request then soon takes that tag.
 *
 * With --deep, it uses the first 16 MiB, in requests of 1 MiB.
 *
 * Usage: ring_rewrite [--mixed | --deep] FILE. It runs until SIGTERM, and exits with 1 after an
 * error. */
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <liburing.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define PLAIN_AREAS 8u
#define MIXED_AREAS 48u
#define MIXED_LARGE_EVERY 12u
#define LARGE_BYTES (512u << 10) /* It exceeds the socket's buffer, so the sender must wait. */
#define DEEP_AREAS 16u
#define DEEP_BYTES (1u << 20)
#define SMALL_BYTES 4096u
#define SECTOR_BYTES 512u
#define TIMER_NS 100000000

struct area {
    uint64_t offset, n_writes;
    unsigned size_bytes;
    bool is_reading;
    uint64_t *data;
};

static struct io_uring ring;
static int device;
static volatile sig_atomic_t is_over;

static void on_term(int signo)
{
    is_over = signo;
}

/* The first word of each sector names the sector and the write. */
static uint64_t stamp(const struct area *a, unsigned at)
{
    return a->n_writes << 32 | (a->offset + at);
}

static void start(struct area *a, bool is_reading)
{
    struct io_uring_sqe *sqe = io_uring_get_sqe(&ring);
    a->is_reading = is_reading;
    a->n_writes += !is_reading;
    for (unsigned at = 0; at < a->size_bytes; at += SECTOR_BYTES)
        a->data[at / sizeof *a->data] = is_reading ? 0 : stamp(a, at);
    if (is_reading)
        io_uring_prep_read(sqe, device, a->data, a->size_bytes, a->offset);
    else
        io_uring_prep_write(sqe, device, a->data, a->size_bytes, a->offset);
    io_uring_sqe_set_data(sqe, a);
}

static void start_timer(void)
{
    static struct __kernel_timespec interval = {.tv_nsec = TIMER_NS};
    struct io_uring_sqe *sqe = io_uring_get_sqe(&ring);
    io_uring_prep_timeout(sqe, &interval, 0, 0);
    io_uring_sqe_set_data(sqe, NULL);
}

static void check(const struct area *a, int result)
{
    unsigned long long offset = a->offset;
    if (result != (int)a->size_bytes)
        errx(1, "a %s at %llu has failed: %s", a->is_reading ? "read" : "write", offset,
             result < 0 ? strerror(-result) : "it is short");
    for (unsigned at = 0; a->is_reading && at < a->size_bytes; at += SECTOR_BYTES)
        if (a->data[at / sizeof *a->data] != stamp(a, at))
            errx(1, "the sector at %llu does not hold its last write", offset + at);
}

int main(int argc, char **argv)
{
    static struct area areas[MIXED_AREAS];
    unsigned long long n_checked = 0;
    bool is_mixed = argc == 3 && strcmp(argv[1], "--mixed") == 0;
    bool is_deep = argc == 3 && strcmp(argv[1], "--deep") == 0;
    if (argc != 2 && !is_mixed && !is_deep)
        errx(2, "usage: ring_rewrite [--mixed | --deep] FILE");
    const char *path = argv[argc - 1];
    unsigned n_areas = is_mixed ? MIXED_AREAS : is_deep ? DEEP_AREAS : PLAIN_AREAS;
    unsigned large_bytes = is_deep ? DEEP_BYTES : LARGE_BYTES;

    device = open(path, O_RDWR | O_DIRECT);
    if (device < 0 || (errno = -io_uring_queue_init(2 * n_areas, &ring, 0)) > 0)
        err(2, "cannot open %s with io_uring", path);
    signal(SIGTERM, on_term);
    start_timer();
    for (unsigned i = 0; i < n_areas; i++) {
        areas[i].offset = (uint64_t)i * large_bytes;
        areas[i].size_bytes = is_mixed && i % MIXED_LARGE_EVERY ? SMALL_BYTES : large_bytes;
        if (!(areas[i].data = aligned_alloc(areas[i].size_bytes, areas[i].size_bytes)))
            errx(2, "out of memory");
        start(&areas[i], false);
    }
    for (unsigned n_busy = n_areas; n_busy > 0;) {
        struct io_uring_cqe *cqe;
        io_uring_submit_and_wait(&ring, 1);
        for (; io_uring_peek_cqe(&ring, &cqe) == 0; io_uring_cqe_seen(&ring, cqe)) {
            struct area *a = io_uring_cqe_get_data(cqe);
            if (!a) {
                start_timer();
                continue;
            }
            check(a, cqe->res);
            n_checked += a->is_reading;
            if (is_over && a->is_reading)
                n_busy--;
            else
                start(a, !a->is_reading);
        }
    }
    printf("%llu writes, each read back\n", n_checked);
    return 0;
}
