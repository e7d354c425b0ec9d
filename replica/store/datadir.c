/* SPDX-License-Identifier: Apache-2.0 */
/* Creates and opens a replica's data directory on the host, and refuses a directory that belongs to
 * another replica or cluster. */
#include "replica/store/datadir.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/util/file.h"
#include "base/log/log.h"
#include "base/util/must.h"
#include "base/util/units.h"
#include "base/util/uuid.h"
#include "replica/store/disk/meta_grow.h"
#include "replica/store/disk/tolerant_read.h"
#include "replica/store/disk/superblock.h"
#include "replica/store/file_origin.h"

/* The I/O of a killed daemon may still be in flight. The lock is released when it has ended. */
#define LOCK_WAIT_MS 10000u
#define SHARD_BYTES_MAX (UINT64_C(64) << 40)
/* The region table has rows for this multiple of the capacity, because thin volumes use only parts
 * of their regions. A small disk still gets REGIONS_MIN rows, which cover 8 TiB. */
#define REGIONS_FACTOR 4u
#define REGIONS_MIN 32768u
/* The default size of an extent is doubled until a shard needs no more files than this. */
#define EXTENTS_PREFERRED 1024u
#define EXTENTS_MAX 65536u
#define WAL_BLANK_BYTES (4u << 20)

/* ---- names ---- */

/* Returns a name such as "wal", or "wal.K" if there are several shards. */
static const char *shard_name(const char *what, unsigned shard, unsigned n_shards, char to[24])
{
    if (n_shards == 1)
        snprintf(to, 24, "%s", what);
    else
        snprintf(to, 24, "%s.%u", what, shard);
    return to;
}

static const char *extent_name(const char *folder, uint32_t number, char to[32])
{
    snprintf(to, 32, "%.15s/%05u", folder, number);
    return to;
}

/* ---- reading ---- */

struct reading {
    struct reactor *reactor;
    struct tolerant_read tolerant_read;
};

static void on_read(struct tolerant_read *s)
{
    container_of(s, struct reading, tolerant_read)->reactor->stopping = true;
}

/* Runs the reactor for this one read, which is its only work so far. Returns 0, or -errno if no
 * page could be read. */
static int read_at(struct dev *dev, uint64_t off, struct buf *to, uint32_t len)
{
    struct reading rd = {.reactor = dev->reactor};
    tolerant_read_start(&rd.tolerant_read, dev, off, to->data, len, on_read);
    dev->reactor->stopping = false;
    int err = uring_reactor_run(dev->reactor);
    dev->reactor->stopping = false;

    if (!err)
        err = rd.tolerant_read.err;
    return !err && rd.tolerant_read.n_damaged == len / BLOCK_SIZE ? -EIO : err;
}

/* Returns true if any copy was written by another version of qbd. Such a directory must not be
 * overwritten, even if the rest of it looks invalid. */
static bool is_foreign(const void *image)
{
    struct superblock s;
    for (uint32_t i = 0; i < SUPERBLOCK_COPIES; i++) {
        memcpy(&s, (const uint8_t *)image + (size_t)i * SUPERBLOCK_STRIDE, sizeof s);
        bool has_unknown_features =
            (s.features_incompat & ~FEATURES_INCOMPAT) || s.features_ro_compat;
        if (s.magic == SUPERBLOCK_MAGIC && (s.version != DISK_VERSION || has_unknown_features))
            return true;
    }
    return false;
}

/* Returns NULL, or the reason why there is no usable superblock. */
static const char *read_superblock(struct dev *dev, struct superblock *ret, bool *ret_foreign)
{
    static _Thread_local char unreadable[100];
    struct buf *b = buf_alloc_must(dev->reactor->arena, SUPERBLOCK_BYTES);
    const char *why = "the file is too short";

    if (dev->size_bytes >= SUPERBLOCK_BYTES) {
        int err = read_at(dev, 0, b, SUPERBLOCK_BYTES);
        if (err) {
            snprintf(unreadable, sizeof unreadable, "the file cannot be read: %s", strerror(-err));
            why = unreadable;
        } else {
            why = superblock_pick(b->data, ret);
            *ret_foreign = is_foreign(b->data);
        }
    }

    buf_unref(b);
    return why;
}

/* Like is_blank(), for one WAL. A missing file counts as blank. */
static int wal_is_blank(struct dir *dir, const char *name)
{
    struct dev *dev;
    int err = uring_dev_open(dir, name, 0, &dev);
    if (err)
        return err == -ENOENT ? 1 : err;

    struct buf *b = buf_alloc_must(dir->reactor->arena, BLOCK_SIZE);
    int blank = 1;
    for (uint64_t off = 0; blank == 1 && off < WAL_BLANK_BYTES && off < dev->size_bytes;
         off += BLOCK_SIZE) {
        err = read_at(dev, off, b, BLOCK_SIZE);
        if (err)
            blank = err;
        for (uint32_t i = 0; blank == 1 && i < BLOCK_SIZE; i++)
            if (b->data[i])
                blank = 0;
    }

    buf_unref(b);
    uring_dev_close(dev);
    return blank;
}

/* Returns 1 if no WAL was ever written to, 0 if one was, or -errno if that cannot be determined.
 * Format fills the WALs with zeroes, and a replica first writes to their start. Each lap writes
 * there again, and a batch is shorter than the range that is checked. If the WALs are blank, the
 * directory has no data, whatever other files it has. */
static int is_blank(struct dir *dir)
{
    char name[24];
    int blank = wal_is_blank(dir, "wal");
    for (unsigned i = 0; i < SHARDS_MAX && blank == 1; i++)
        blank = wal_is_blank(dir, shard_name("wal", i, SHARDS_MAX, name));
    return blank;
}

/* ---- format ---- */

enum format_step { FORMAT_WAL, FORMAT_META, FORMAT_EXTENT, FORMAT_SUPERBLOCK, FORMAT_CHECKPOINT };

struct format {
    struct reactor *reactor;
    struct dir *dir;
    struct superblock sb;
    struct store_devices shard[SHARDS_MAX];
    struct dev *extent[SHARDS_MAX];
    struct dev_create_op create;
    enum format_step step;
    unsigned at; /* the shard */
    int err;
    char what[32];
};

static void format_step(struct format *f);

static void on_formatted(void *user, int err)
{
    struct format *f = user;

    /* The shards are formatted in descending order, because the first one completes the superblock.
     */
    if (!err && f->at > 0) {
        f->at--;
        format_step(f);
        return;
    }

    f->err = err;
    snprintf(f->what, sizeof f->what, "the first checkpoint");
    f->reactor->stopping = true;
}

/* Advances through the files of each shard, and then to the superblock. */
static void next_file(struct format *f)
{
    if (f->step != FORMAT_EXTENT) {
        f->step++;
    } else if (++f->at < f->sb.shard_count) {
        f->step = FORMAT_WAL;
    } else {
        f->step = FORMAT_SUPERBLOCK;
        f->at = 0;
    }
}

/* Stores the device of the file that was created, and continues with the next step. */
static void on_created(struct io_op *op)
{
    struct format *f = container_of(op, struct format, create.op);
    struct store_devices *d = &f->shard[f->at];
    if (op->result < 0) {
        f->err = (int)op->result;
        f->reactor->stopping = true;
        return;
    }

    if (f->step == FORMAT_EXTENT) {
        f->extent[f->at] = f->create.dev;
        d->n_extents = 1;
    } else {
        if (f->step == FORMAT_WAL)
            d->wal = f->create.dev;
        else if (f->step == FORMAT_META)
            d->meta = f->create.dev;
        else
            d->superblock = f->create.dev;
    }

    next_file(f);
    if (f->step == FORMAT_CHECKPOINT)
        f->at = f->sb.shard_count - 1; /* the first shard has the superblock */
    format_step(f);
}

static void create(struct format *f, const char *name, uint64_t bytes)
{
    snprintf(f->what, sizeof f->what, "%s", name);
    f->create.sparse = f->step == FORMAT_EXTENT;
    f->create.op.fn = on_created;
    dev_create(f->dir, name, bytes, &f->create);
}

/* The superblock is created last. Until it has `complete` set, the format counts as interrupted. */
static void format_step(struct format *f)
{
    char name[24], extent[32];
    unsigned n = f->sb.shard_count;
    switch (f->step) {
    case FORMAT_WAL:
        create(f, shard_name("wal", f->at, n, name), f->sb.wal_bytes);
        return;
    case FORMAT_META:
        create(f, shard_name("meta", f->at, n, name), meta_file_bytes(&f->sb.meta));
        return;
    case FORMAT_EXTENT:
        create(f, extent_name(shard_name("extents", f->at, n, name), 0, extent),
               f->sb.extent_bytes);
        return;
    case FORMAT_SUPERBLOCK:
        create(f, "superblock", SUPERBLOCK_BYTES);
        return;
    case FORMAT_CHECKPOINT:
        store_format(f->reactor, &f->shard[f->at], &f->sb, on_formatted, f);
        return;
    }
}

static int check_geometry(const struct datadir_geometry *g, struct why *why)
{
    const uint64_t mib = 1 << 20, min = 64 * mib, max = 65536 * mib;
    if (g->wal_bytes < min || g->wal_bytes > max || g->wal_bytes % mib) {
        why_set(why, "--wal-size must be a multiple of 1 MiB from 64 MiB to 64 GiB");
        return -EINVAL;
    }

    bool is_valid_extent =
        g->extent_bytes >= min && g->extent_bytes <= max && g->extent_bytes % mib == 0;
    if (g->extent_bytes && !is_valid_extent) {
        why_set(why, "--extent-size must be a multiple of 1 MiB from 64 MiB to 64 GiB");
        return -EINVAL;
    }

    if (g->shards > SHARDS_MAX) {
        why_set(why, "--shards must be at most %u", SHARDS_MAX);
        return -EINVAL;
    }

    uint64_t shard_bytes = g->capacity_bytes / (g->shards ? g->shards : 1);
    if (g->capacity_bytes && shard_bytes < max_u64(g->extent_bytes, min)) {
        why_set(why, "--capacity must be at least one extent%s",
                g->shards > 1 ? " for each shard" : "");
        return -EINVAL;
    }

    if (shard_bytes > SHARD_BYTES_MAX) {
        why_set(why, "--capacity must be at most %u TiB for each shard; use more --shards",
                (unsigned)(SHARD_BYTES_MAX >> 40));
        return -EINVAL;
    }

    if (g->extent_bytes && shard_bytes / g->extent_bytes > EXTENTS_MAX) {
        why_set(why, "--capacity needs more than %u extents; raise or omit --extent-size",
                EXTENTS_MAX);
        return -EINVAL;
    }
    return 0;
}

/* Returns the size up to which one shard can grow. Without a capacity, the file system may double
 * in size before the shard's bitmap becomes the limit. */
static uint64_t shard_limit(const char *path, const struct superblock *sb)
{
    struct statvfs fs;
    if (sb->capacity_bytes)
        return sb->capacity_bytes / sb->shard_count;
    uint64_t bytes = statvfs(path, &fs) == 0 ? (uint64_t)fs.f_blocks * fs.f_frsize : 0;
    return min_u64(bytes ? 2 * bytes : UINT64_C(1) << 40, SHARD_BYTES_MAX);
}

void datadir_choose_geometry(struct superblock *sb, uint64_t shard_bytes)
{
    if (sb->extent_bytes == 0) {
        sb->extent_bytes = UINT64_C(1) << 30;
        while (shard_bytes / sb->extent_bytes > EXTENTS_PREFERRED)
            sb->extent_bytes *= 2;
        /* Only whole extents fit into a capacity, so a small capacity needs small extents. */
        while (sb->extent_bytes > UINT64_C(64) << 20 && shard_bytes / sb->extent_bytes < 16)
            sb->extent_bytes /= 2;
    }

    uint64_t extents = max_u64(min_u64(shard_bytes / sb->extent_bytes, EXTENTS_MAX), 1);
    uint64_t blocks = extents * (sb->extent_bytes / BLOCK_SIZE);
    uint64_t regions = max_u64(REGIONS_FACTOR * blocks / REGION_BLOCKS, REGIONS_MIN);
    sb->meta = (struct meta_geometry){
        .group_pages = GROUPS_MAX,
        .bitmap_pages = (uint32_t)((blocks + ZONE_BLOCKS - 1) / ZONE_BLOCKS),
        .region_pages = (uint32_t)(regions / ROWS_PER_PAGE),
    };
}

static int report_in_use(const char *path, int err, struct why *why)
{
    why_set(why, "%s: %s", path,
            err == -EWOULDBLOCK
                ? "the directory is in use by a running daemon; stop that daemon first"
                : error_text_dev_open(err));
    return err;
}

/* Returns 0 if the directory is empty or has only the remains of an interrupted format: no usable
 * superblock, and WALs that were never written to. */
static int check_vacant(struct dir *dir, const char *path, struct why *why)
{
    struct dev *dev;
    struct superblock sb;
    const char *problem = "the file is missing";
    bool foreign = false;

    int err = uring_dev_open(dir, "superblock", 0, &dev);
    if (err && err != -ENOENT)
        return report_in_use(path, err, why);
    if (!err) {
        problem = read_superblock(dev, &sb, &foreign);
        uring_dev_close(dev);
    }

    if (!problem) {
        char id[37];
        why_set(why,
                "%s already holds the data of %s (identity %s); to destroy that data, remove the "
                "directory",
                path, sb.name, uuid_format(&sb.identity, id));
        return -EEXIST;
    }

    /* The superblock may be lost or from another version, although the directory has data. */
    int blank = is_blank(dir);
    if (blank < 0)
        return report_in_use(path, blank, why);
    if (!blank || foreign) {
        why_set(why,
                "%s holds data but has no usable superblock (%s); to destroy that data, remove "
                "the directory",
                path, problem);
        return -EEXIST;
    }
    return 0;
}

static int remove_file(const char *path, const char *name, struct why *why)
{
    char file[512];
    snprintf(file, sizeof file, "%s/%s", path, name);
    if (unlink(file) == 0 || errno == ENOENT)
        return 0;
    int err = -errno;
    why_set(why, "cannot remove %s/%s, left by an interrupted format: %s", path, name,
            error_text(err));
    return err;
}

static int remove_shard(const char *path, unsigned shard, unsigned n_shards, struct why *why)
{
    char name[24], extent[32];
    int err = remove_file(
        path, extent_name(shard_name("extents", shard, n_shards, name), 0, extent), why);
    if (!err)
        err = remove_file(path, shard_name("meta", shard, n_shards, name), why);
    return err ? err : remove_file(path, shard_name("wal", shard, n_shards, name), why);
}

/* Removes the files of an interrupted format of any geometry, after check_vacant() has
 * succeeded. */
static int remove_leftovers(const char *path, struct why *why)
{
    int err = remove_file(path, "superblock", why);
    if (!err)
        err = remove_shard(path, 0, 1, why);
    for (unsigned i = 0; i < SHARDS_MAX && !err; i++)
        err = remove_shard(path, i, SHARDS_MAX, why);
    return err;
}

static void close_shard(struct store_devices *d)
{
    struct dev *devs[] = {d->meta, d->wal, d->superblock};
    for (uint32_t i = 0; i < d->n_extents; i++)
        uring_dev_close(d->extents[i]);
    for (unsigned i = 0; i < ARRAY_LEN(devs); i++)
        uring_dev_close(devs[i]);
}

/* Formats the directory, whose lock the caller holds. */
static int format_locked(struct format *f, const char *path, const struct datadir_geometry *g,
                         struct why *why)
{
    int err = check_vacant(f->dir, path, why);
    if (!err)
        err = remove_leftovers(path, why);
    if (err)
        return err;

    f->sb.shard_count = g->shards ? g->shards : 1;
    f->sb.wal_bytes = g->wal_bytes;
    f->sb.extent_bytes = g->extent_bytes;
    f->sb.capacity_bytes = g->capacity_bytes;
    datadir_choose_geometry(&f->sb, shard_limit(path, &f->sb));

    f->sb.formatted_at = io_wall_clock(f->reactor) / NS_PER_S;
    f->sb.generation = 1;
    io_random(f->reactor, f->sb.salt, sizeof f->sb.salt);

    for (unsigned i = 0; i < f->sb.shard_count; i++) {
        f->shard[i].shard = i;
        f->shard[i].extents = &f->extent[i];
        *superblock_extents(&f->sb, i) = 1;
    }

    format_step(f);
    f->reactor->stopping = false;
    err = uring_reactor_run(f->reactor);
    f->reactor->stopping = false;

    if (!err)
        err = f->err;
    if (err)
        why_set(why, "formatting %s failed at %s: %s", path, f->what,
                f->create.why ? f->create.why : error_text(err));
    return err;
}

int datadir_format(struct reactor *r, const char *path, const struct uuid *cluster,
                   const struct uuid *identity, const char *name, const struct datadir_geometry *g,
                   struct why *why)
{
    int err = check_geometry(g, why);
    if (err)
        return err;

    if (mkdir(path, 0700) < 0 && errno != EEXIST) {
        err = -errno;
        why_set(why, "cannot create %s: %s", path, error_text(err));
        return err;
    }

    struct format f = {.reactor = r, .sb = {.cluster = *cluster, .identity = *identity}};
    strncpy(f.sb.name, name, sizeof f.sb.name - 1);
    err = uring_dir_open(r, path, &f.dir);
    if (err) {
        why_set(why, "cannot open %s: %s", path, error_text(err));
        return err;
    }

    /* Two concurrent formats would remove each other's files. */
    int lock = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (lock < 0 || flock(lock, LOCK_EX | LOCK_NB) < 0) {
        err = -errno;
        why_set(why, "%s: %s", path,
                err == -EWOULDBLOCK ? "another process is formatting this directory"
                                    : error_text(err));
    } else {
        err = format_locked(&f, path, g, why);
    }

    for (unsigned i = 0; i < SHARDS_MAX; i++)
        close_shard(&f.shard[i]);
    uring_dir_close(f.dir);
    if (lock >= 0)
        close(lock);
    return err;
}

/* ---- changes without a daemon (docs/internals/store.md#growing-a-disk) ---- */

struct writing {
    struct reactor *reactor;
    int err;
};

static void on_written(void *user, int err)
{
    struct writing *w = user;
    w->err = err;
    w->reactor->stopping = true;
}

static int save_superblock(struct datadir *d, const char *path, struct why *why)
{
    struct writing w = {.reactor = d->shard[0].dir->reactor};
    d->superblock.generation++;
    superblock_seal(&d->superblock);
    superblock_write(d->shard[0].superblock, &d->superblock, on_written, &w);
    int err = uring_reactor_run(w.reactor);
    w.reactor->stopping = false;
    if (err || w.err)
        return why_set(why, "cannot write %s/superblock: %s", path, error_text(err ? err : w.err));
    return 0;
}

int datadir_quarantine(struct datadir *d, const char *path, struct why *why)
{
    superblock_draw_identity(d->shard[0].dir->reactor, &d->superblock);
    return save_superblock(d, path, why);
}

struct meta_paths {
    char current[PATH_MAX], grown[PATH_MAX];
};

static struct meta_paths meta_paths(const struct superblock *sb, const char *path, unsigned shard)
{
    struct meta_paths p;
    char name[24];
    shard_name("meta", shard, sb->shard_count, name);
    snprintf(p.current, sizeof p.current, "%s/%s", path, name);
    snprintf(p.grown, sizeof p.grown, "%s/%s.grown", path, name);
    return p;
}

/* A killed process may have left a superblock that is not durable yet. */
static int sync_superblock(const char *path)
{
    char file[PATH_MAX];
    snprintf(file, sizeof file, "%s/superblock", path);
    int fd = open(file, O_RDONLY | O_CLOEXEC), err = fd < 0 || fsync(fd) < 0 ? -errno : 0;
    if (fd >= 0)
        close(fd);
    return err;
}

/* Puts the grown files in place if the superblock has their geometry, and else removes them. */
static int settle_growth(const struct superblock *sb, const char *path, struct why *why)
{
    int err = 0;
    for (unsigned i = 0; i < sb->shard_count && !err; i++) {
        struct meta_paths p = meta_paths(sb, path, i);
        struct stat st;
        if (access(p.grown, F_OK) < 0 || stat(p.current, &st) < 0)
            continue;

        /* The superblock is the commit point. If it has the new geometry, the old file is too
         * short. */
        bool is_committed = (uint64_t)st.st_size < meta_file_bytes(&sb->meta);
        err = is_committed ? sync_superblock(path) : 0;
        if (err)
            break;

        int result = is_committed ? rename(p.grown, p.current) : unlink(p.grown);
        err = result < 0 ? -errno : file_sync_dir(path);
    }

    if (err)
        why_set(why, "cannot finish the growth of %s: %s", path, error_text(err));
    return err;
}

/* Copies the shard's meta into a new, durable file with the geometry of `next`. */
static int grow_shard(const struct superblock *old, const struct superblock *next, const char *path,
                      unsigned shard)
{
    struct meta_paths p = meta_paths(old, path, shard);
    struct meta_file from = {open(p.current, O_RDONLY | O_CLOEXEC), old->meta};
    if (from.fd < 0)
        return -errno;

    struct meta_file to = {open(p.grown, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600),
                           next->meta};
    int err = to.fd < 0 ? -errno : meta_grow(&from, &to);
    if (to.fd >= 0)
        close(to.fd);
    close(from.fd);
    return err ? err : file_sync_dir(path);
}

uint64_t datadir_limit_bytes(const struct superblock *sb)
{
    uint64_t bytes = (uint64_t)sb->meta.bitmap_pages * ZONE_BLOCKS * BLOCK_SIZE;
    if (sb->capacity_bytes)
        bytes = min_u64(bytes, sb->capacity_bytes / sb->shard_count);
    return bytes / sb->extent_bytes * sb->extent_bytes * sb->shard_count;
}

int datadir_grow(struct datadir *d, const char *path, uint64_t capacity_bytes, struct why *why)
{
    const struct superblock old = d->superblock;
    struct superblock *next = &d->superblock;
    uint64_t most = min_u64(SHARD_BYTES_MAX, EXTENTS_MAX * old.extent_bytes) * old.shard_count;
    if (capacity_bytes && (capacity_bytes < datadir_limit_bytes(&old) || capacity_bytes > most))
        return why_set(why, "the --capacity of %s must be between its present %s and %s", old.name,
                       units_exact_size(datadir_limit_bytes(&old)).s, units_exact_size(most).s);

    next->capacity_bytes = capacity_bytes;
    datadir_choose_geometry(next, shard_limit(path, next));

    /* No section of meta may shrink. */
    next->meta = (struct meta_geometry){
        old.meta.group_pages, (uint32_t)max_u64(next->meta.bitmap_pages, old.meta.bitmap_pages),
        (uint32_t)max_u64(next->meta.region_pages, old.meta.region_pages)};
    assert(superblock_geometry_is_valid(next));

    /* The new files become durable first. The superblock then commits them, and they are renamed
     * last. */
    int err = sync_superblock(path);
    bool moves_pages = meta_file_bytes(&next->meta) > meta_file_bytes(&old.meta);
    for (unsigned i = 0; moves_pages && i < old.shard_count && !err; i++)
        err = grow_shard(&old, next, path, i);
    if (err) {
        settle_growth(&old, path, why);
        return why_set(why, "cannot copy the metadata of %s, which needs %s: %s; it is unchanged",
                       old.name, units_size(old.shard_count * meta_file_bytes(&next->meta)).s,
                       error_text(err));
    }

    return save_superblock(d, path, why) < 0 || settle_growth(next, path, why) < 0 ? -1 : 0;
}

/* ---- open ---- */

/* Opens and locks one file, and explains a failure in `why`. */
static int open_dev(struct dir *d, const char *path, const char *name, struct dev **ret,
                    struct why *why)
{
    int err = uring_dev_open(d, name, 0, ret);
    if (err == -EWOULDBLOCK) {
        log_info("waiting up to %u s for the lock on %s: another daemon is running, or its last "
                 "I/O has not finished",
                 LOCK_WAIT_MS / 1000, path);
        err = uring_dev_open(d, name, LOCK_WAIT_MS, ret);
    }

    if (err == -EWOULDBLOCK)
        why_set(why,
                "%s: the directory is in use by a running daemon (%s is locked); stop that daemon "
                "first",
                path, name);
    else if (err == -ENOENT)
        why_set(why, "%s/%s is missing", path, name);
    else if (err)
        why_set(why, "cannot open %s/%s: %s", path, name, error_text_dev_open(err));
    return err;
}

static int check_owner(const struct superblock *sb, const char *path, const struct uuid *cluster,
                       const char *name, struct why *why)
{
    char id[37];
    if (!uuid_equal(&sb->cluster, cluster)) {
        why_set(why, "%s belongs to another cluster (%s); check which disk is mounted there", path,
                uuid_format(&sb->cluster, id));
        return -EPERM;
    }
    if (strcmp(sb->name, name) != 0) {
        why_set(why,
                "%s belongs to another replica (%s, not %s); check which disk is mounted there",
                path, sb->name, name);
        return -EPERM;
    }
    return 0;
}

static int open_extents(struct store_devices *d, const struct superblock *sb, const char *path,
                        struct why *why)
{
    char name[32];
    if (sb->n_extents == 0 || sb->n_extents > EXTENTS_MAX) {
        why_set(why, "%s: the superblock has an invalid number of extents (%u)", path,
                sb->n_extents);
        return -EBADMSG;
    }

    d->extents = calloc(sb->n_extents, sizeof *d->extents);
    if (!d->extents) {
        why_set(why, "%s: out of memory", path);
        return -ENOMEM;
    }

    for (uint32_t i = 0; i < sb->n_extents; i++) {
        int err = open_dev(d->dir, path, extent_name(d->folder, i, name), &d->extents[i], why);
        if (err)
            return err;
        d->n_extents = i + 1;
        if (d->extents[i]->size_bytes < sb->extent_bytes) {
            why_set(why, "%s/%s is shorter than the size in the superblock", path, name);
            return -EBADMSG;
        }
    }
    return 0;
}

static int open_shard(struct datadir *data, unsigned shard, const char *path, struct why *why)
{
    struct store_devices *d = &data->shard[shard];
    struct superblock sb;
    char wal[24], meta[24], folder[24];
    unsigned n = data->superblock.shard_count;
    superblock_of_shard(&data->superblock, shard, &sb);
    d->shard = shard;
    snprintf(d->folder, sizeof d->folder, "%.15s", shard_name("extents", shard, n, folder));

    int err = open_dev(d->dir, path, shard_name("wal", shard, n, wal), &d->wal, why);
    if (!err)
        err = open_dev(d->dir, path, shard_name("meta", shard, n, meta), &d->meta, why);
    if (err)
        return err;

    char file[PATH_MAX];
    snprintf(file, sizeof file, "%s/%s", path, wal);
    d->origin = file_origin_of(file);

    if (d->wal->size_bytes < sb.wal_bytes || d->meta->size_bytes < meta_file_bytes(&sb.meta)) {
        why_set(why, "%s: %s or %s is shorter than the size in the superblock", path, wal, meta);
        return -EBADMSG;
    }
    return open_extents(d, &sb, path, why);
}

/* Opens the descriptors for cached reads. They are optional, so they come after all required
 * devices. */
static void open_cached(struct datadir *d, const char *path)
{
    for (unsigned k = 0; k < d->superblock.shard_count; k++)
        for (uint32_t i = 0; i < d->shard[k].n_extents; i++)
            if (!uring_dev_open_cached(d->shard[k].dir, d->shard[k].extents[i])) {
                log_warning("%s: too few file descriptors, so reads of %s and later extents bypass "
                            "the page cache; raise LimitNOFILE= in the unit",
                            path, d->shard[k].extents[i]->name);
                return;
            }
}

/* Opens and reads the superblock. If it is not usable, `why` tells an unformatted directory from
 * one that has lost its state. */
static int open_superblock(struct datadir *d, const char *path, struct why *why)
{
    struct store_devices *first = &d->shard[0];
    int err = open_dev(first->dir, path, "superblock", &first->superblock, why);
    if (err && err != -ENOENT)
        return err;

    bool foreign = false;
    const char *problem = err ? NULL : read_superblock(first->superblock, &d->superblock, &foreign);
    if (!err && !problem)
        return 0;
    if (problem)
        why_set(why, "%s: superblock: %s", path, problem);

    /* An interrupted format leaves no superblock, but the superblock may also be lost. Do not
     * advise formatting a directory that has data. */
    int blank = foreign ? -1 : is_blank(first->dir);
    if (blank == 1)
        why_set(why,
                "%s is not formatted (%s): if its file system is not mounted, mount it; otherwise "
                "run qbd disk add",
                path, problem ? problem : "it has no superblock");
    if (blank == 0)
        why_append(why, "state lost, does not vote: replace the disk (qbd rebuild)");
    return err ? err : -EBADMSG;
}

static int open_dir(struct datadir *d, unsigned shard, struct reactor *r, const char *path,
                    struct why *why)
{
    int err = uring_dir_open(r, path, &d->shard[shard].dir);
    if (err)
        why_set(why, "cannot open %s: %s", path, error_text(err));
    return err;
}

/* The kernel refuses writes beyond the limit even inside an existing file. The daemon would fail
 * later, and blame the disk. */
static int check_file_size_limit(const struct superblock *sb, const char *path, struct why *why)
{
    struct rlimit limit;
    uint64_t largest = meta_file_bytes(&sb->meta);
    largest = largest < sb->wal_bytes ? sb->wal_bytes : largest;
    largest = largest < sb->extent_bytes ? sb->extent_bytes : largest;

    if (getrlimit(RLIMIT_FSIZE, &limit) < 0 || limit.rlim_cur >= largest)
        return 0;
    why_set(why,
            "%s has files of %llu bytes, but this process may only write the first %llu; raise "
            "the limit (ulimit -f, LimitFSIZE= in the unit)",
            path, (unsigned long long)largest, (unsigned long long)limit.rlim_cur);
    return -EFBIG;
}

int datadir_open(struct reactor *const *reactors, unsigned n, const char *path,
                 const struct uuid *cluster, const char *name, struct datadir *ret, struct why *why)
{
    struct datadir d = {0};
    int err = open_dir(&d, 0, reactors[0], path, why);
    if (err)
        return err;

    err = open_superblock(&d, path, why);
    if (!err)
        err = check_owner(&d.superblock, path, cluster, name, why);
    if (!err)
        err = check_file_size_limit(&d.superblock, path, why);
    if (!err)
        err = settle_growth(&d.superblock, path, why);

    for (unsigned i = 1; i < d.superblock.shard_count && !err; i++)
        err = open_dir(&d, i, reactors[i % n], path, why);
    for (unsigned i = 0; i < d.superblock.shard_count && !err; i++)
        err = open_shard(&d, i, path, why);

    if (err) {
        datadir_close(&d);
        return err;
    }

    open_cached(&d, path);
    *ret = d;
    return 0;
}

/* The superblock's file stands in for a file that cannot be opened. Its pages fail the checksums,
 * so the store passes over them like over other damage. */
static int open_or_substitute(struct dir *dir, const char *path, const char *name,
                              uint64_t size_bytes, struct dev **ret, struct why *why)
{
    int err = open_dev(dir, path, name, ret, why);
    if (err == -ENOENT || io_is_medium_error(err) || err == -EUCLEAN) {
        log_warning("%s", why->text);
        err = open_dev(dir, path, "superblock", ret, why);
    }
    if (!err)
        (*ret)->size_bytes = size_bytes;
    return err;
}

static int open_shard_read_only(struct datadir *data, unsigned shard, const char *path,
                                struct why *why)
{
    struct store_devices *d = &data->shard[shard];
    struct dir *dir = data->shard[0].dir;
    struct superblock sb;
    struct stat st;
    char name[24], file[32];
    unsigned n = data->superblock.shard_count;
    superblock_of_shard(&data->superblock, shard, &sb);

    /* A growth may be committed although its file is not renamed yet. */
    struct meta_paths meta = meta_paths(&data->superblock, path, shard);
    bool is_grown = access(meta.grown, F_OK) == 0 && stat(meta.current, &st) == 0 &&
                    (uint64_t)st.st_size < meta_file_bytes(&sb.meta);

    d->shard = shard;
    d->extents = must_calloc(sb.n_extents, sizeof(struct dev *));
    snprintf(file, sizeof file, "%s%s", shard_name("meta", shard, n, name),
             is_grown ? ".grown" : "");
    int err = open_or_substitute(dir, path, file, meta_file_bytes(&sb.meta), &d->meta, why);

    if (!err)
        err = open_or_substitute(dir, path, shard_name("wal", shard, n, name), sb.wal_bytes,
                                 &d->wal, why);
    for (shard_name("extents", shard, n, name); !err && d->n_extents < sb.n_extents; d->n_extents++)
        err = open_or_substitute(dir, path, extent_name(name, d->n_extents, file), sb.extent_bytes,
                                 &d->extents[d->n_extents], why);
    return err;
}

int datadir_open_read_only(struct reactor *r, const char *path, struct datadir *ret,
                           struct why *why)
{
    struct datadir d = {0};
    int err = open_dir(&d, 0, r, path, why);
    if (err)
        return err;

    uring_dir_set_read_only(d.shard[0].dir);
    err = open_dev(d.shard[0].dir, path, "superblock", &d.shard[0].superblock, why);
    const char *problem =
        err ? NULL : read_superblock(d.shard[0].superblock, &d.superblock, &(bool){0});
    if (problem) {
        why_set(why, "%s has no usable superblock (%s); leave this disk out", path, problem);
        err = -EBADMSG;
    } else if (err == -ENOENT) {
        why_append(why, "name the data directory of a disk, and check that its drive is mounted");
    }

    for (unsigned i = 0; !err && i < d.superblock.shard_count; i++)
        err = open_shard_read_only(&d, i, path, why);
    if (err)
        datadir_close(&d);
    else
        *ret = d;
    return err;
}

bool datadir_peek(const char *path, struct superblock *ret)
{
    char file[512];
    snprintf(file, sizeof file, "%s/superblock", path);
    uint8_t *image = calloc(1, SUPERBLOCK_BYTES);
    int fd = file_open(file, O_RDONLY | O_CLOEXEC);

    /* An unreadable copy stays blank. */
    for (off_t at = 0; image && fd >= 0 && at < SUPERBLOCK_BYTES; at += SUPERBLOCK_STRIDE)
        (void)!pread(fd, image + at, sizeof *ret, at);
    bool found = image && !superblock_pick(image, ret);

    if (fd >= 0)
        close(fd);
    free(image);
    return found;
}

unsigned datadir_count_shards(const char *path)
{
    struct superblock sb;
    return datadir_peek(path, &sb) ? sb.shard_count : 1;
}

void datadir_close(struct datadir *d)
{
    for (unsigned i = 0; i < SHARDS_MAX; i++) {
        close_shard(&d->shard[i]);
        free(d->shard[i].extents);
        uring_dir_close(d->shard[i].dir);
    }
    memset(d, 0, sizeof *d);
}
