/* SPDX-License-Identifier: Apache-2.0 */
/* A replica's data directory on a real file system. An interrupted format can be repeated, a
 * directory with data is never formatted, and each refusal says what to do. */

#include <errno.h>
#include <fcntl.h>
#include <linux/magic.h>
#include <sys/file.h>
#include <sys/prctl.h>
#include <sys/vfs.h>
#include <sys/wait.h>
#include <time.h>

#include "base/util/crc32c.h"
#include "replica/store/datadir.h"
#include "replica/store/disk/superblock.h"
#include "replica/store/file_origin.h"
#include "tests/lib/base/uring_fixture.h"
#include "tests/lib/test.h"

#define MIB (UINT64_C(1) << 20)
#define GIB (UINT64_C(1) << 30)
#define TIB (UINT64_C(1) << 40)

extern void __gcov_dump(void) __attribute__((weak));

static const struct uuid cluster = {{0xc1, 1}}, identity = {{0xd1, 2}};
static const struct datadir_geometry geometry = {.wal_bytes = 64 * MIB, .extent_bytes = 64 * MIB};
static struct why why;
static char data[200]; /* the directory */

static void says(const char *text)
{
    if (!strstr(why.text, text))
        fail_msg("\"%s\" instead of \"%s\"", why.text, text);
}

static void fresh(const char *name)
{
    snprintf(data, sizeof data, "%s", in_dir(name));
    why.text[0] = 0;
}

static int format(const struct datadir_geometry *g)
{
    why.text[0] = 0;
    return datadir_format(reactor, data, &cluster, &identity, "replica-1", g, &why);
}

static void format_ok(void)
{
    if (format(&geometry) < 0)
        fail_msg("%s", why.text);
}

static int open_it(struct datadir *d)
{
    why.text[0] = 0;
    return datadir_open(&reactor, 1, data, &cluster, "replica-1", d, &why);
}

static void opens(void)
{
    struct datadir d;
    if (open_it(&d) < 0)
        fail_msg("%s", why.text);
    datadir_close(&d);
}

static void refused(int err, const char *text)
{
    struct datadir d, untouched;
    memset(&d, 0xaa, sizeof d);
    untouched = d;
    assert_int_equal(open_it(&d), err);
    assert_memory_equal(&d, &untouched, sizeof d);
    says(text);
}

static const char *file(const char *name)
{
    static char paths[4][300];
    static unsigned next;
    char *p = paths[next++ % 4];
    snprintf(p, 300, "%s/%s", data, name);
    return p;
}

static void put(const char *name, off_t off, const void *bytes, size_t n)
{
    int fd = open(file(name), O_RDWR);
    assert_true(fd >= 0);
    assert_int_equal(pwrite(fd, bytes, n, off), n);
    close(fd);
}

static void get(const char *name, off_t off, void *bytes, size_t n)
{
    int fd = open(file(name), O_RDONLY);
    assert_true(fd >= 0);
    assert_int_equal(pread(fd, bytes, n, off), n);
    close(fd);
}

static uint8_t saved[SUPERBLOCK_BYTES]; /* the formatted directory's superblock */

static void save(void)
{
    get("superblock", 0, saved, sizeof saved);
}

static void restore(void)
{
    put("superblock", 0, saved, sizeof saved);
}

/* Selects a formatted directory that the tests share. Each test leaves it usable. */
static void use_formatted(void)
{
    fresh("keep");
    if (access(data, F_OK) != 0)
        format_ok();
    save();
}

/* Makes the WAL look as if a replica had written a batch. */
static void write_to_wal(char c)
{
    put("wal", 100, &c, 1);
}

/* ---- formatting ---- */

TEST(a_formatted_directory_opens_and_is_locked)
{
    struct stat st;
    static uint8_t wal[4 * MIB], zeroes[4 * MIB];
    fresh("plain");
    struct datadir_geometry g = {
        .wal_bytes = 65 * MIB, .extent_bytes = 66 * MIB, .capacity_bytes = 200 * MIB};
    assert_int_equal(format(&g), 0);
    assert_int_equal(stat(data, &st), 0);
    assert_int_equal(st.st_mode & 0777, 0700); /* Other users must not read the volumes. */
    get("wal", 0, wal, sizeof wal);
    assert_memory_equal(wal, zeroes, sizeof wal);

    struct datadir d;
    assert_int_equal(open_it(&d), 0);
    const struct superblock *sb = &d.superblock;
    assert_true(uuid_equal(&sb->cluster, &cluster) && uuid_equal(&sb->identity, &identity));
    assert_string_equal(sb->name, "replica-1");
    assert_int_equal(sb->complete, 1);
    assert_int_equal(sb->n_extents, 1);
    assert_int_equal(sb->capacity_bytes, 200 * MIB);
    assert_memory_not_equal(sb->salt, zeroes, sizeof sb->salt);
    assert_int_equal(d.shard[0].wal->size_bytes, 65 * MIB);
    assert_int_equal(d.shard[0].n_extents, 1);
    assert_int_equal(d.shard[0].extents[0]->size_bytes, 66 * MIB);
    assert_int_equal(d.shard[0].meta->size_bytes, meta_file_bytes(&sb->meta));
    assert_true(stat(file("wal"), &st) == 0 && (uint64_t)st.st_blocks * 512 >= 65 * MIB);
    assert_true(stat(file("extents/00000"), &st) == 0 && (uint64_t)st.st_blocks * 512 < MIB);

    /* All files are locked against other daemons. */
    static const char *const names[] = {"superblock", "wal", "meta", "extents/00000"};
    for (unsigned i = 0; i < ARRAY_LEN(names); i++) {
        int fd = open(file(names[i]), O_RDWR);
        assert_int_equal(flock(fd, LOCK_EX | LOCK_NB), -1);
        close(fd);
    }
    assert_int_equal(format(&geometry), -EWOULDBLOCK);
    says("in use by a running daemon");
    datadir_close(&d);
    datadir_close(&d); /* Closing twice is harmless. */

    save();
    assert_int_equal(format(&geometry), -EEXIST);
    says("holds the data of replica-1 (identity d1020000-");
    says("to destroy that data, remove the directory");
    uint8_t now[SUPERBLOCK_BYTES];
    get("superblock", 0, now, sizeof now);
    assert_memory_equal(now, saved, sizeof now);
    opens();
}

TEST(impossible_geometries_are_refused)
{
    static const struct {
        struct datadir_geometry g;
        const char *text;
    } bad[] = {
        {{63 * MIB, 64 * MIB, 0, 0}, "--wal-size must be"},
        {{65537 * MIB, 64 * MIB, 0, 0}, "--wal-size must be"},
        {{64 * MIB + 4096, 64 * MIB, 0, 0}, "--wal-size must be a multiple of 1 MiB"},
        {{64 * MIB, 63 * MIB, 0, 0}, "--extent-size must be"},
        {{64 * MIB, 65537 * MIB, 0, 0}, "--extent-size must be"},
        {{64 * MIB, 64 * MIB + 512, 0, 0}, "--extent-size must be a multiple of 1 MiB"},
        {{64 * MIB, 64 * MIB, 63 * MIB, 0}, "--capacity must be at least one extent"},
        {{64 * MIB, 64 * MIB, 127 * MIB, 2},
         "--capacity must be at least one extent for each shard"},
        {{64 * MIB, 0, 63 * MIB, 0}, "--capacity must be at least one extent"},
        {{64 * MIB, 64 * MIB, 9 * TIB, 2}, "raise or omit --extent-size"},
        {{64 * MIB, 0, 129 * TIB, 2}, "--capacity must be at most 64 TiB for each shard"},
        {{64 * MIB, 64 * MIB, 0, SHARDS_MAX + 1}, "--shards must be at most 16"},
    };
    fresh("geometry");
    for (unsigned i = 0; i < ARRAY_LEN(bad); i++) {
        assert_int_equal(format(&bad[i].g), -EINVAL);
        says(bad[i].text);
        assert_int_equal(access(data, F_OK), -1); /* nothing was begun */
    }
}

static void check_geometry(uint64_t shard_bytes, uint64_t extent_bytes)
{
    struct superblock sb = {.n_extents = 1, .wal_bytes = 64 * MIB, .extent_bytes = extent_bytes};
    datadir_choose_geometry(&sb, shard_bytes);
    assert_true(superblock_geometry_is_valid(&sb));
    assert_true(extent_bytes == 0 || sb.extent_bytes == extent_bytes);
    assert_in_range(sb.extent_bytes, 64 * MIB, 64 * GIB);

    uint64_t extents = shard_bytes / sb.extent_bytes, usable = extents * sb.extent_bytes;
    uint64_t zone_bytes = (uint64_t)ZONE_BLOCKS * BLOCK_SIZE;
    uint64_t rows = (uint64_t)sb.meta.region_pages * ROWS_PER_PAGE;
    assert_in_range(sb.meta.bitmap_pages * zone_bytes, usable, usable + zone_bytes - 1);
    assert_true((rows + ROWS_PER_PAGE) * REGION_BLOCKS * BLOCK_SIZE > 4 * usable && rows >= 32768);
    assert_int_equal(sb.meta.group_pages, GROUPS_MAX);
    assert_true(meta_file_bytes(&sb.meta) <= 73 * MIB + shard_bytes / 10000);
    if (extent_bytes == 0) {
        assert_true(extents <= 1024);
        assert_true(shard_bytes - usable < 64 * MIB || shard_bytes - usable <= shard_bytes / 16);
    }
}

TEST(the_geometry_fits_every_capacity, WITH(NULL, NULL))
{
    for (uint64_t bytes = 64 * MIB; bytes < 64 * TIB; bytes += bytes / 7) {
        check_geometry(bytes, 0);
        if (bytes >= 65 * MIB && bytes / (65 * MIB) <= 65536)
            check_geometry(bytes, 65 * MIB);
    }
    check_geometry(64 * TIB, 0);
    check_geometry(64 * TIB, GIB);

    /* Without a capacity, the file system may be smaller than one extent, or need too many. */
    struct superblock small = {.wal_bytes = 64 * MIB, .extent_bytes = 64 * GIB}, large = small;
    large.extent_bytes = 64 * MIB;
    datadir_choose_geometry(&small, GIB);
    datadir_choose_geometry(&large, 64 * TIB);
    assert_true(superblock_geometry_is_valid(&small));
    assert_int_equal((uint64_t)large.meta.bitmap_pages * ZONE_BLOCKS * BLOCK_SIZE, 4 * TIB);
}

/* ---- a format that ends early ---- */

/* A format creates 4 devices, and writes the checkpoint header and the 4 copies of the
 * superblock. */
enum { CREATES = 4, HEADER, FIRST_COPY, STEPS = FIRST_COPY + 3 };

static struct {
    struct io_vtable io;
    const struct io_vtable *real;
    unsigned step, last;
    bool begun; /* the last step has begun when the process ends */
} cut;

/* Returns a copy of the reactor's functions, which the reactor uses from now on. */
static struct io_vtable *intercept(void)
{
    cut.real = reactor->io;
    cut.io = *cut.real;
    reactor->io = &cut.io;
    return &cut.io;
}

static void leave(void)
{
    if (__gcov_dump)
        __gcov_dump();
    _exit(42);
}

static void cut_create(struct dir *d, const char *name, uint64_t bytes, struct dev_create_op *op)
{
    bool last = ++cut.step == cut.last;
    if (last && !cut.begun)
        leave();
    cut.real->dev_create(d, name, bytes, op);
    if (last)
        leave();
}

static void cut_write(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                      unsigned flags, struct io_op *op)
{
    if (++cut.step == cut.last) {
        if (cut.begun)
            put(d->name, (off_t)off, iov[0].iov_base, 512); /* torn */
        leave();
    }
    cut.real->dev_write(d, iov, n, off, flags, op);
}

/* Formats in a child process, which exits at that step. */
static void format_cut(unsigned step, bool begun)
{
    pid_t pid = fork();
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        if (setup_reactor(NULL) < 0)
            _exit(1);
        intercept()->dev_create = cut_create;
        cut.io.dev_write = cut_write;
        cut.last = step;
        cut.begun = begun;
        _exit(format(&geometry) == 0 ? 0 : 1);
    }
    int status;
    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_true(WIFEXITED(status));
    if (WEXITSTATUS(status) != 42)
        fail_msg("step %u was not reached: %d", step, WEXITSTATUS(status));
}

TEST(an_interrupted_format_can_be_repeated)
{
    static const struct {
        unsigned step;
        bool begun;
    } cuts[] = {{1, true},           {2, false},         {4, false},
                {4, true},           {HEADER, false},    {HEADER, true},
                {FIRST_COPY, false}, {FIRST_COPY, true}, {STEPS, false}};
    for (unsigned i = 0; i < ARRAY_LEN(cuts); i++) {
        char name[32], command[300];
        snprintf(name, sizeof name, "cut-%u", i);
        fresh(name);
        format_cut(cuts[i].step, cuts[i].begun);
        if (cuts[i].step + cuts[i].begun >
            FIRST_COPY) { /* one copy says "complete": all of it is in its first sector */
            opens();
            assert_int_equal(format(&geometry), -EEXIST);
        } else {
            struct datadir d;
            assert_true(open_it(&d) < 0);
            says("run qbd disk add");
            format_ok();
            opens();
        }
        snprintf(command, sizeof command, "rm -r '%s'", data);
        assert_int_equal(system(command), 0);
    }
}

TEST(a_repeated_format_may_have_another_geometry)
{
    fresh("other-geometry");
    format_cut(FIRST_COPY, false);
    struct datadir_geometry g = {.wal_bytes = 66 * MIB, .extent_bytes = 65 * MIB};
    assert_int_equal(format(&g), 0);
    struct datadir d;
    assert_int_equal(open_it(&d), 0);
    assert_int_equal(d.shard[0].wal->size_bytes, 66 * MIB);
    assert_int_equal(d.shard[0].extents[0]->size_bytes, 65 * MIB);
    datadir_close(&d);
}

TEST(each_shard_has_files_of_its_own)
{
    fresh("shards");
    assert_int_equal(datadir_count_shards(data), 1); /* nothing is there: opening says so */
    struct datadir_geometry g = {
        .wal_bytes = 64 * MIB, .extent_bytes = 65 * MIB, .capacity_bytes = 400 * MIB, .shards = 3};
    assert_int_equal(format(&g), 0);
    assert_int_equal(datadir_count_shards(data), 3);
    assert_int_equal(access(file("wal"), F_OK), -1);
    struct datadir d;
    assert_int_equal(open_it(&d), 0);
    assert_int_equal(d.superblock.shard_count, 3);
    for (unsigned i = 0; i < 3; i++) {
        static const char *const wal[] = {"wal.0", "wal.1", "wal.2"}, *const folder[] = {
                                                                          "extents.0", "extents.1",
                                                                          "extents.2"};
        const struct store_devices *s = &d.shard[i];
        assert_int_equal(s->shard, i);
        assert_string_equal(s->wal->name, wal[i]);
        assert_string_equal(s->folder, folder[i]);
        assert_int_equal(s->n_extents, 1);
        assert_int_equal(s->extents[0]->size_bytes, 65 * MIB);
        assert_true(!s->superblock == (i > 0));
        int fd = open(file(wal[i]), O_RDWR);
        assert_int_equal(flock(fd, LOCK_EX | LOCK_NB), -1);
        close(fd);
    }
    datadir_close(&d);
    assert_int_equal(format(&g), -EEXIST);

    /* Without its superblock it is data as long as any shard's log has something. */
    uint8_t nothing[SUPERBLOCK_BYTES] = {0}, byte = 1;
    put("wal.2", 100, &byte, 1);
    put("superblock", 0, nothing, sizeof nothing);
    assert_int_equal(format(&geometry), -EEXIST);
    says("holds data but has no usable superblock");
    byte = 0;
    put("wal.2", 100, &byte, 1);
    format_ok(); /* of one shard: what the other format left is gone */
    assert_int_equal(access(file("wal.2"), F_OK), -1);
    assert_int_equal(access(file("extents.1/00000"), F_OK), -1);
    opens();
}

/* Starts a process that locks the file, as a daemon would. */
static pid_t holder(const char *path)
{
    int fds[2];
    char c;
    assert_int_equal(pipe(fds), 0);
    pid_t pid = fork();
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        int fd = open(path, O_RDONLY);
        if (fd < 0 || flock(fd, LOCK_EX) < 0 || write(fds[1], "x", 1) != 1)
            _exit(1);
        pause();
    }
    close(fds[1]);
    assert_int_equal(read(fds[0], &c, 1), 1);
    close(fds[0]);
    return pid;
}

static void release(pid_t pid)
{
    kill(pid, SIGKILL);
    waitpid(pid, NULL, 0);
}

TEST(a_locked_directory_is_not_formatted)
{
    fresh("two");
    format_cut(3, false);
    pid_t pid = holder(data);
    assert_int_equal(format(&geometry), -EWOULDBLOCK);
    says("another process is formatting");
    release(pid);
    pid = holder(file("wal")); /* a daemon's last I/O may still be landing there */
    assert_int_equal(format(&geometry), -EWOULDBLOCK);
    says("in use by a running daemon");
    assert_int_equal(access(file("meta"), F_OK), 0);
    release(pid);
    format_ok();
    opens();
}

static void fail_write(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                       unsigned flags, struct io_op *op)
{
    cut.real->dev_write(d, iov, n, (uint64_t)INT64_MAX / BLOCK_SIZE * BLOCK_SIZE, flags, op);
}

TEST(a_format_that_fails_says_where)
{
    snprintf(data, sizeof data, "%s", in_dir("no/such"));
    assert_int_equal(format(&geometry), -ENOENT);
    says("cannot create ");
    says("No such file or directory");

    fresh("a-file");
    close(open(data, O_CREAT | O_WRONLY, 0600));
    assert_int_equal(format(&geometry), -ENOTDIR);
    says("cannot open ");

    fresh("blocked");
    assert_int_equal(mkdir(data, 0700), 0);
    close(open(file("extents"), O_CREAT | O_WRONLY, 0600));
    assert_int_equal(format(&geometry), -ENOTDIR);
    says("cannot remove ");
    says("/extents/00000");
    unlink(file("extents"));
    assert_int_equal(mkdir(file("meta"), 0700), 0);
    assert_int_equal(format(&geometry), -EISDIR);
    says("/meta, left by an interrupted format: Is a directory");
    assert_int_equal(rmdir(file("meta")), 0);
    assert_int_equal(mkdir(file("wal.tmp"), 0700), 0);
    assert_int_equal(format(&geometry), -EISDIR);
    says("failed at wal: Is a directory");
    assert_int_equal(rmdir(file("wal.tmp")), 0);

    intercept()->dev_write = fail_write;
    assert_int_not_equal(format(&geometry), 0);
    says("failed at the first checkpoint: ");
    reactor->io = cut.real;
    refused(-EBADMSG, "run qbd disk add");
    format_ok(); /* The failed format has released its locks. */
    opens();
}

/* ---- a directory with data is never formatted ---- */

static void unreadable(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                       struct io_op *op)
{
    cut.real->dev_read(d, iov, n, off + (UINT64_C(1) << 40), op);
}

static uint64_t bad_sector;

static void unreadable_there(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                             struct io_op *op)
{
    if (off <= bad_sector && bad_sector < off + iov[0].iov_len)
        unreadable(d, iov, n, off, op);
    else
        cut.real->dev_read(d, iov, n, off, op);
}

TEST(a_bad_sector_costs_one_copy)
{
    fresh("sector");
    format_ok();
    intercept()->dev_read = unreadable_there;
    for (bad_sector = 0; bad_sector < SUPERBLOCK_BYTES; bad_sector += BLOCK_SIZE)
        opens();
    reactor->io = cut.real;
}

TEST(data_without_a_superblock_are_kept)
{
    use_formatted();
    write_to_wal('x');

    /* Lost, all copies rotten, all zero, cut off: never formatted over, and no message recommends
     * it. */
    static const char *const now[] = {"is missing", "all copies of the superblock are damaged",
                                      "not a qbd data directory", "the file is too short"};
    for (unsigned i = 0; i < ARRAY_LEN(now); i++) {
        uint8_t image[SUPERBLOCK_BYTES];
        memcpy(image, saved, sizeof image);
        if (i == 0)
            assert_int_equal(rename(file("superblock"), file("lost")), 0);
        for (unsigned copy = 0; copy < SUPERBLOCK_COPIES; copy++)
            image[copy * SUPERBLOCK_STRIDE + 100] ^= 1;
        if (i == 1)
            put("superblock", 0, image, sizeof image);
        memset(image, 0, sizeof image);
        if (i == 2)
            put("superblock", 0, image, sizeof image);
        if (i == 3)
            assert_int_equal(truncate(file("superblock"), SUPERBLOCK_BYTES - BLOCK_SIZE), 0);
        refused(i == 0 ? -ENOENT : -EBADMSG, now[i]);
        assert_null(strstr(why.text, "run qbd disk add"));
        assert_int_equal(format(&geometry), -EEXIST);
        says(now[i]);
        says("to destroy that data, remove the directory");
        char c;
        get("wal", 100, &c, 1);
        assert_int_equal(c, 'x');
        if (i == 0)
            assert_int_equal(rename(file("lost"), file("superblock")), 0);
        restore();
        opens();
    }

    /* A disk that reads nothing at all. */
    intercept()->dev_read = unreadable;
    refused(-EBADMSG, "superblock: the file cannot be read");
    assert_null(strstr(why.text, "run qbd disk add"));
    assert_int_equal(format(&geometry), -EIO);
    reactor->io = cut.real;
    opens();
}

TEST(one_good_copy_is_enough)
{
    use_formatted();
    for (unsigned good = 0; good < SUPERBLOCK_COPIES; good++) {
        uint8_t image[SUPERBLOCK_BYTES];
        memset(image, 0x5a, sizeof image);
        memcpy(image + good * SUPERBLOCK_STRIDE, saved + good * SUPERBLOCK_STRIDE,
               SUPERBLOCK_STRIDE);
        put("superblock", 0, image, sizeof image);
        opens();
    }
    restore();
}

/* ---- data of other versions and owners ---- */

static void put_superblock(const struct superblock *s)
{
    struct superblock sealed = *s;
    uint32_t version = s->version;
    superblock_seal(&sealed);
    if (version != DISK_VERSION) { /* sealed as that version would */
        sealed.version = version;
        sealed.crc = 0;
        sealed.crc = crc32c(&sealed, sizeof sealed);
    }
    for (unsigned i = 0; i < SUPERBLOCK_COPIES; i++)
        put("superblock", (off_t)i * SUPERBLOCK_STRIDE, &sealed, sizeof sealed);
}

TEST(another_versions_data_are_refused_and_kept)
{
    struct superblock s;
    char zero = 0;
    use_formatted();
    for (unsigned blank = 0; blank < 2; blank++) { /* even where nothing was written yet */
        write_to_wal(blank ? zero : 'x');
        for (unsigned i = 0; i < 3; i++) {
            static const char *const text[] = {"format version 99 is not supported",
                                               "unknown incompatible features 0x10",
                                               "unknown features 0x20 do not allow writing"};
            memcpy(&s, saved, sizeof s);
            if (i == 0)
                s.version = 99;
            else if (i == 1)
                s.features_incompat = 0x10;
            else
                s.features_ro_compat = 0x20;
            put_superblock(&s);
            refused(-EBADMSG, text[i]);
            assert_null(strstr(why.text, "run qbd disk add"));
            assert_int_equal(format(&geometry), -EEXIST);
            says(text[i]);
        }
    }
    restore();
}

TEST(other_owners_are_named)
{
    struct datadir d;
    struct uuid other = {{0xee}};
    use_formatted();
    assert_int_equal(datadir_open(&reactor, 1, data, &other, "replica-1", &d, &why), -EPERM);
    says("belongs to another cluster (c1010000-");
    assert_int_equal(datadir_open(&reactor, 1, data, &cluster, "replica-2", &d, &why), -EPERM);
    says("belongs to another replica (replica-1, not replica-2)");
    snprintf(data, sizeof data, "%s", in_dir("nothing"));
    refused(-ENOENT, "cannot open ");
    fresh("empty");
    assert_int_equal(mkdir(data, 0700), 0);
    refused(-ENOENT, "is not formatted");
    says("run qbd disk add");
}

/* ---- missing and locked files ---- */

TEST(missing_and_short_files_are_named)
{
    static const char *const names[] = {"wal", "meta", "extents/00000"};
    use_formatted();
    write_to_wal('x');
    for (unsigned i = 0; i < ARRAY_LEN(names); i++) {
        struct stat st;
        assert_int_equal(rename(file(names[i]), file("away")), 0);
        refused(-ENOENT, names[i]);
        says("is missing");
        assert_int_equal(format(&geometry), -EEXIST);
        assert_int_equal(mkdir(file(names[i]), 0700), 0);
        refused(-EISDIR, "cannot open ");
        assert_int_equal(rmdir(file(names[i])), 0);
        assert_int_equal(rename(file("away"), file(names[i])), 0);

        assert_int_equal(stat(file(names[i]), &st), 0);
        assert_int_equal(truncate(file(names[i]), st.st_size - 1), 0);
        refused(-EBADMSG, "shorter than the size in the superblock");
        assert_int_equal(truncate(file(names[i]), st.st_size), 0);
        opens();
    }
    struct superblock s;
    static const uint32_t counts[] = {0, 65537};
    for (unsigned i = 0; i < ARRAY_LEN(counts); i++) {
        memcpy(&s, saved, sizeof s);
        s.n_extents = counts[i];
        put_superblock(&s);
        refused(-EBADMSG, i ? "the superblock has invalid values" : "number of extents (0)");
    }
    s.n_extents = 2; /* The second extent is missing, and the first must be closed again. */
    put_superblock(&s);
    refused(-ENOENT, "extents/00001 is missing");
    restore();
    opens();
}

TEST(a_locked_directory_is_waited_for)
{
    use_formatted();
    pid_t pid = holder(file("meta"));
    pid_t killer = fork();
    if (killer == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        struct timespec ts = {.tv_nsec = 200000000};
        nanosleep(&ts, NULL);
        kill(pid, SIGKILL);
        _exit(0);
    }
    opens(); /* a daemon that was killed a moment ago is no reason to refuse */
    waitpid(killer, NULL, 0);
    waitpid(pid, NULL, 0);
    pid = holder(file("wal"));
    refused(-EWOULDBLOCK, "in use by a running daemon (wal is locked)");
    release(pid);
    opens();
}

EACH_TEST(WITH(setup_reactor, teardown_reactor));
ALL_TESTS(WITH(make_dir, remove_dir));

/* ---- copied files ---- */

static struct file_origin origin_at_start(void)
{
    struct datadir d;
    assert_int_equal(open_it(&d), 0);
    struct file_origin origin = d.shard[0].origin;
    datadir_close(&d);
    return origin;
}

static bool shows_reserved_blocks(void)
{
    struct statfs fs;
    assert_int_equal(statfs(data, &fs), 0);
    uint32_t type = (uint32_t)fs.f_type;
    return type == EXT4_SUPER_MAGIC || type == XFS_SUPER_MAGIC || type == BTRFS_SUPER_MAGIC;
}

TEST(a_wal_that_was_overwritten_in_place_has_another_id)
{
    fresh("overwritten");
    format_ok();
    if (!shows_reserved_blocks()) {
        print_message("SKIP: the test directory is not on ext4, XFS or btrfs\n");
        skip();
    }

    /* Neither the marker nor a write looks like a restore. */
    uint64_t id = origin_at_start().id;
    assert_false(origin_at_start().was_touched);
    write_to_wal(1);
    assert_int_equal(origin_at_start().id, id);

    /* `cp` empties the file before it writes, and `rsync --inplace` sets the length afterward. */
    const uint64_t lengths[] = {0, geometry.wal_bytes};
    for (unsigned i = 0; i < ARRAY_LEN(lengths); i++) {
        assert_int_equal(truncate(file("wal"), (off_t)lengths[i]), 0);
        put("wal", (off_t)geometry.wal_bytes - 1, "", 1);

        /* A start that ends before it has recorded the id must leave the evidence. */
        opens();
        assert_int_not_equal(origin_at_start().id, id);
        id = origin_at_start().id;
    }
}

TEST(a_start_records_the_id_of_version_0_5_while_a_host_may_go_back)
{
    enum { COMMON_FORM = 1, OLD_FORM };
    for (unsigned level = 3; level <= 4; level++) {
        struct file_origin origin = {.id = COMMON_FORM, .aliases = {OLD_FORM}};
        file_origin_follow_level(&origin, level);

        assert_true(origin.expects_record);
        assert_int_equal(origin.id, level == 3 ? OLD_FORM : COMMON_FORM);
        assert_int_equal(origin.aliases[0], level == 3 ? COMMON_FORM : OLD_FORM);
    }
}
