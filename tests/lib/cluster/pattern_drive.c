/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A drive of any size in little memory, with a crude model of its speed. hardware.py uses it.
 *
 *   pattern-drive FILE GIB MB_PER_S SEEK_US FLUSH_US [POWER]
 *
 * The program mounts itself over FILE with FUSE. Every block reads back as it was written. A block
 * that repeats one 64-bit word takes 9 bytes of memory, and any other block takes 4 KiB.
 *
 * The drive serves one request at a time, in the order of arrival. A request that does not follow
 * the previous one costs a seek, or the time to pass over the gap if that is less. A flush takes
 * its time only if something was written. These delays begin with SIGUSR1.
 *
 * With the file POWER, which holds a struct power, the drive has a volatile write cache. Several
 * drives share that file, so that they lose their power at the same instant. Without power, every
 * request fails. The next open of FILE is the drive's restart, at which it loses its cache.
 */
#define FUSE_USE_VERSION 35
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <fuse_lowlevel.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>

#define BLOCK_BYTES 4096
#define BLOCK_WORDS (BLOCK_BYTES / sizeof(uint64_t))
#define REQUEST_BYTES_MAX (1 << 20)
#define NS_PER_S 1000000000
/* The drive catches up by this much, so that the delays of this program do not lower its rate. */
#define CATCH_UP_NS 1000000

union block {
    uint64_t word;
    void *bytes;
};

/* power.py has the same fields, and controls the drives through them. */
struct power {
    uint64_t is_on;
    uint64_t cut_at_blocks; /* Unless 0, a flush of so many blocks cuts the power instead. */
    uint64_t peak_blocks;   /* The most blocks that a flush has written. */
    uint64_t keep_percent;  /* The chance that a block in the cache survives a cut. */
    uint64_t lost_blocks;   /* The number of blocks that have not survived. */
};

/* A write that is still in the cache. The drive's table already has the new contents, and this has
 * the replaced ones. A flush therefore only has to forget its changes. */
struct change {
    struct change *older;
    uint64_t index;
    union block replaced;
    bool has_bytes;
};

static volatile struct power *power; /* NULL if the drive has no cache. */

static struct {
    struct change *newest;
    uint64_t n_blocks;
} cache;

static struct {
    uint64_t n_blocks;
    union block *blocks;
    bool *has_bytes; /* It says which member of each block is valid. */
    double byte_ns, seek_ns, flush_ns;
    int64_t busy_until_ns;
    off_t head;
    bool is_dirty;
    uint64_t n_opens;
} drive;

static volatile sig_atomic_t has_delays;

static void on_signal(int number)
{
    has_delays = 1;
}

static void spend(double ns)
{
    struct timespec t;

    if (!has_delays)
        return;
    clock_gettime(CLOCK_MONOTONIC, &t);
    int64_t now_ns = t.tv_sec * NS_PER_S + t.tv_nsec;
    if (drive.busy_until_ns < now_ns - CATCH_UP_NS)
        drive.busy_until_ns = now_ns;
    drive.busy_until_ns += (int64_t)ns;
    t = (struct timespec){drive.busy_until_ns / NS_PER_S, drive.busy_until_ns % NS_PER_S};
    if (drive.busy_until_ns > now_ns)
        clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &t, NULL);
}

static void transfer(size_t size, off_t offset)
{
    double pass_ns = (double)(offset - drive.head) * drive.byte_ns;
    bool passes = offset >= drive.head && pass_ns < drive.seek_ns;

    spend((passes ? pass_ns : drive.seek_ns) + (double)size * drive.byte_ns);
    drive.head = offset + (off_t)size;
}

static void set_word(uint64_t i, uint64_t word)
{
    if (drive.has_bytes[i]) {
        free(drive.blocks[i].bytes);
        drive.has_bytes[i] = false;
    }
    /* A discard of the whole drive must not make the kernel allocate the table. */
    if (drive.blocks[i].word != word)
        drive.blocks[i].word = word;
}

static void store_block(uint64_t i, const char *data)
{
    uint64_t word;

    if (memcmp(data, data + sizeof word, BLOCK_BYTES - sizeof word) == 0) {
        memcpy(&word, data, sizeof word);
        set_word(i, word);
        return;
    }
    if (!drive.has_bytes[i]) {
        drive.blocks[i].bytes = malloc(BLOCK_BYTES);
        assert(drive.blocks[i].bytes);
        drive.has_bytes[i] = true;
    }
    memcpy(drive.blocks[i].bytes, data, BLOCK_BYTES);
}

static void load_block(uint64_t i, uint64_t *data)
{
    union block block = drive.blocks[i];

    if (drive.has_bytes[i])
        memcpy(data, block.bytes, BLOCK_BYTES);
    else
        for (size_t k = 0; k < BLOCK_WORDS; k++)
            data[k] = block.word;
}

/* ---- the cache ---- */

/* Moves the contents of a block into the cache, before a write replaces them. */
static void remember_block(uint64_t i)
{
    if (!power)
        return;

    struct change *c = malloc(sizeof *c);
    assert(c);
    *c = (struct change){cache.newest, i, drive.blocks[i], drive.has_bytes[i]};
    drive.has_bytes[i] = false;
    cache.newest = c;
    cache.n_blocks++;
}

static void forget_changes(void)
{
    for (struct change *c; (c = cache.newest); free(c)) {
        cache.newest = c->older;
        if (c->has_bytes)
            free(c->replaced.bytes);
    }
    cache.n_blocks = 0;
}

/* Decides for each block alone, so that writes are also torn and reordered. */
static void lose_cache(void)
{
    bool *has_survived = calloc(drive.n_blocks, sizeof *has_survived);
    assert(has_survived);

    for (struct change *c = cache.newest; c; c = c->older) {
        /* A write that survives covers all older writes to its block. */
        if (has_survived[c->index] || (uint64_t)random() % 100 < power->keep_percent) {
            has_survived[c->index] = true;
            continue;
        }

        set_word(c->index, 0);
        drive.blocks[c->index] = c->replaced;
        drive.has_bytes[c->index] = c->has_bytes;
        c->has_bytes = false;
        power->lost_blocks++;
    }

    free(has_survived);
    forget_changes();
}

/* A cut does the most harm just before a large flush, when the cache is fullest. */
static void flush_cache(void)
{
    uint64_t cut_at_blocks = power->cut_at_blocks;
    if (cut_at_blocks > 0 && cache.n_blocks >= cut_at_blocks)
        power->is_on = false;
    if (!power->is_on)
        return;

    if (cache.n_blocks > power->peak_blocks)
        power->peak_blocks = cache.n_blocks;
    forget_changes();
}

/* ---- requests ---- */

/* Returns true if it has failed the request. The users from before a restart stay cut off. */
static bool fail_without_power(fuse_req_t req, const struct fuse_file_info *file)
{
    bool is_off = power && (!power->is_on || file->fh != drive.n_opens);
    if (is_off)
        fuse_reply_err(req, EIO);
    return is_off;
}

/* The loop device sends only whole blocks of the drive. Returns the index of the first one. */
static uint64_t first_block(size_t size, off_t offset)
{
    uint64_t first = (uint64_t)offset / BLOCK_BYTES;

    assert(size % BLOCK_BYTES == 0 && offset % BLOCK_BYTES == 0);
    assert(first + size / BLOCK_BYTES <= drive.n_blocks);
    return first;
}

static void on_getattr(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *file)
{
    struct stat st = {
        .st_ino = ino,
        .st_mode = S_IFREG | 0600,
        .st_nlink = 1,
        .st_size = (off_t)(drive.n_blocks * BLOCK_BYTES),
    };

    fuse_reply_attr(req, &st, 1e6);
}

static void on_open(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *file)
{
    if (power)
        lose_cache();
    file->fh = ++drive.n_opens;
    file->direct_io = 1;
    fuse_reply_open(req, file);
}

static void on_read(fuse_req_t req, fuse_ino_t ino, size_t size, off_t offset,
                    struct fuse_file_info *file)
{
    static uint64_t data[REQUEST_BYTES_MAX / BLOCK_BYTES][BLOCK_WORDS];
    uint64_t first = first_block(size, offset);

    if (fail_without_power(req, file))
        return;

    assert(size <= sizeof data);
    for (size_t i = 0; i < size / BLOCK_BYTES; i++)
        load_block(first + i, data[i]);
    transfer(size, offset);
    fuse_reply_buf(req, (const char *)data, size);
}

static void on_write(fuse_req_t req, fuse_ino_t ino, const char *data, size_t size, off_t offset,
                     struct fuse_file_info *file)
{
    uint64_t first = first_block(size, offset);

    if (fail_without_power(req, file))
        return;

    for (size_t i = 0; i < size / BLOCK_BYTES; i++) {
        remember_block(first + i);
        store_block(first + i, data + i * BLOCK_BYTES);
    }
    transfer(size, offset);
    drive.is_dirty = true;
    fuse_reply_write(req, size);
}

/* The loop driver sends its discards and its zeroes this way. */
static void on_fallocate(fuse_req_t req, fuse_ino_t ino, int mode, off_t offset, off_t size,
                         struct fuse_file_info *file)
{
    uint64_t first = first_block((size_t)size, offset);

    if (fail_without_power(req, file))
        return;

    for (size_t i = 0; i < (size_t)size / BLOCK_BYTES; i++) {
        remember_block(first + i);
        set_word(first + i, 0);
    }
    fuse_reply_err(req, 0);
}

static void on_fsync(fuse_req_t req, fuse_ino_t ino, int datasync, struct fuse_file_info *file)
{
    if (power && file->fh == drive.n_opens)
        flush_cache();
    if (fail_without_power(req, file))
        return;

    if (drive.is_dirty)
        spend(drive.flush_ns);
    drive.is_dirty = false;
    fuse_reply_err(req, 0);
}

int main(int argc, char **argv)
{
    static const struct fuse_lowlevel_ops ops = {
        .getattr = on_getattr,
        .open = on_open,
        .read = on_read,
        .write = on_write,
        .fallocate = on_fallocate,
        .fsync = on_fsync,
    };
    struct fuse_args args = FUSE_ARGS_INIT(1, argv);

    if (argc != 6 && argc != 7) {
        fputs("Usage: pattern-drive FILE GIB MB_PER_S SEEK_US FLUSH_US [POWER]\n", stderr);
        return 2;
    }
    signal(SIGUSR1, on_signal);
    drive.byte_ns = 1e3 / strtod(argv[3], NULL);
    drive.seek_ns = 1e3 * strtod(argv[4], NULL);
    drive.flush_ns = 1e3 * strtod(argv[5], NULL);
    drive.n_blocks = strtoull(argv[2], NULL, 10) * ((1 << 30) / BLOCK_BYTES);
    drive.blocks = calloc(drive.n_blocks, sizeof *drive.blocks);
    drive.has_bytes = calloc(drive.n_blocks, sizeof *drive.has_bytes);
    assert(drive.blocks && drive.has_bytes);

    if (argc == 7) {
        int fd = open(argv[6], O_RDWR);
        power = mmap(NULL, sizeof *power, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
        assert(power != MAP_FAILED);
    }

    struct fuse_session *session = fuse_session_new(&args, &ops, sizeof ops, NULL);
    return !session || fuse_session_mount(session, argv[1]) != 0 || fuse_session_loop(session) != 0;
}
