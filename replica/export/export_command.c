/* SPDX-License-Identifier: Apache-2.0 */
/* See export_command.h. The image gets its name only when it is durable and the list of its ranges
 * is written, so an interrupted export leaves nothing that looks like a result. */
#include "replica/export/export_command.h"

#include <fcntl.h>
#include <inttypes.h>
#include <libgen.h>
#include <limits.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/util/file.h"
#include "base/util/must.h"
#include "base/util/units.h"
#include "replica/export/extract.h"
#include "replica/store/datadir.h"

#define EXIT_INCOMPLETE 3

static const char *const verdict_texts[EXTRACT_VERDICTS] = {
    [EXTRACT_UNFINISHED] = "unfinished: the volume was being replaced with other contents",
    [EXTRACT_NO_MAJORITY] = "unconfirmed: disks that were not given may have newer data",
    [EXTRACT_OUTDATED] = "outdated: newer data may be damaged, or only on other disks",
    [EXTRACT_MISSING] = "missing: these disks have no intact data, so the image has zeroes",
};

struct export_command {
    const char *name, *image;
    char partial[PATH_MAX];
    int fd, err;
    struct disk_set set;
    uint64_t size_bytes, data_bytes, listed_bytes;
    bool is_terminal, shows_progress;
    uint64_t progress_ns; /* When the progress is shown next. */
};

static void clear_progress(struct export_command *c)
{
    if (c->shows_progress)
        fputs("\r\033[K", stderr);
    c->shows_progress = false;
}

static void on_progress(void *user, uint64_t offset)
{
    struct export_command *c = user;
    uint64_t now = io_now(c->set.reactor);
    if (now < c->progress_ns)
        return;

    clear_progress(c);
    c->progress_ns = now + (c->is_terminal ? 1 : 10) * NS_PER_S;
    c->shows_progress = c->is_terminal;
    fprintf(stderr, "%s: %s of %s, with %s of data%s", c->name, units_size(offset).s,
            units_size(c->size_bytes).s, units_size(c->data_bytes).s, c->is_terminal ? "" : "\n");
}

static void on_warning(struct disk_set *set, const char *text)
{
    clear_progress(container_of(set, struct export_command, set));
    fprintf(stderr, "qbd-replica: warning: %s\n", text);
}

static void on_range(void *user, uint64_t offset, uint64_t length, enum extract_verdict verdict)
{
    struct export_command *c = user;
    clear_progress(c);
    c->listed_bytes += length;
    printf("%" PRIu64 " %" PRIu64 " %s\n", offset, length, verdict_texts[verdict]);
}

static int on_data(void *user, uint64_t offset, const uint8_t *data, size_t length)
{
    struct export_command *c = user;
    for (size_t done = 0; done < length;) {
        ssize_t n = pwrite(c->fd, data + done, length - done, (off_t)(offset + done));
        if (n < 0)
            return -errno;
        done += (size_t)n;
    }
    c->data_bytes += length;
    return 0;
}

static void on_open(struct disk_set *set)
{
    set->reactor->stopping = true;
}

static void on_done(void *user, int err)
{
    struct export_command *c = user;
    c->err = err;
    c->set.reactor->stopping = true;
}

/* Runs until on_open() or on_done(). */
static void run_reactor(struct reactor *r)
{
    int err = r->stopping ? 0 : uring_reactor_run(r);
    r->stopping = false;
    if (err) { /* Reads may be in flight, so nothing can be freed. */
        fprintf(stderr, "qbd-replica: the event loop failed: %s\n", strerror(-err));
        _exit(EXIT_FAILURE);
    }
}

/* ---- the image ---- */

static int create_partial(struct export_command *c, struct why *why)
{
    if (snprintf(c->partial, sizeof c->partial, "%s.partial", c->image) >= (int)sizeof c->partial)
        return why_set(why, "the path of the image is too long");

    c->fd = open(c->partial, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (c->fd < 0 && errno == EEXIST)
        return why_set(why, "%s exists; remove it if it is left from an interrupted export",
                       c->partial);
    if (c->fd < 0)
        return why_set(why, "cannot create %s: %s", c->partial, error_text(-errno));
    return 0;
}

static void on_signal(int signo, void *user)
{
    struct export_command *c = user;
    unlink(c->partial);
    clear_progress(c);
    fprintf(stderr, "qbd-replica: the export was interrupted, so there is no image\n");
    _exit(128 + signo);
}

/* Makes the image durable and gives it its name, without replacing a file. Returns 0 or -errno. */
static int publish(struct export_command *c)
{
    if (fsync(c->fd) < 0)
        return -errno;

    /* link() is only the fallback for NFS, which lacks RENAME_NOREPLACE. It would not work
     * everywhere, because exFAT has no hard links. */
    if (renameat2(AT_FDCWD, c->partial, AT_FDCWD, c->image, RENAME_NOREPLACE) < 0 &&
        (errno != EINVAL || link(c->partial, c->image) < 0 || unlink(c->partial) < 0))
        return -errno;

    char folder[PATH_MAX];
    return file_sync_dir(dirname(strcpy(folder, c->partial)));
}

static int write_image(struct export_command *c, const struct stored_volume *v, struct why *why)
{
    static const int signals[] = {SIGINT, SIGTERM};
    struct extract_callbacks cb = {on_data, on_range, on_progress, on_done, c};
    if (create_partial(c, why) < 0)
        return -1;

    c->size_bytes = extract_size_bytes(v);
    c->progress_ns = io_now(c->set.reactor) + NS_PER_S;
    c->err = ftruncate(c->fd, (off_t)c->size_bytes) < 0 ? -errno : 0;
    if (!c->err)
        c->err = uring_on_signals(c->set.reactor, signals, ARRAY_LEN(signals), on_signal, c);

    if (!c->err) {
        extract_start(&c->set, v, &cb);
        run_reactor(c->set.reactor);
        clear_progress(c);
    }

    /* An image without its list of ranges could pass for complete, so it is not published. */
    bool is_listed = fflush(stdout) == 0 && !ferror(stdout);
    if (!c->err && is_listed)
        c->err = publish(c);
    close(c->fd);
    if (!c->err && is_listed)
        return 0;

    unlink(c->partial);
    if (!c->err)
        return why_set(why, "cannot write the list of ranges to standard output");
    return why_set(why, "cannot write %s, an image of %s: %s; choose another file system", c->image,
                   units_size(c->size_bytes).s, error_text(c->err));
}

static int report_failure(const struct why *why)
{
    fprintf(stderr, "qbd-replica: %s\n", why->text);
    return EXIT_FAILURE;
}

/* Opens the disks, finds the volume and writes its image. Returns the exit status. */
static int export_from_set(struct export_command *c)
{
    struct stored_volume v;
    struct why why;
    if (disk_set_open(&c->set, &why) < 0)
        return report_failure(&why);

    if (c->is_terminal)
        fputs("Reading the logs of the disks", stderr);
    c->shows_progress = c->is_terminal;
    run_reactor(c->set.reactor);
    clear_progress(c);

    if (disk_set_resolve(&c->set, c->name, &v, &why) < 0) {
        fprintf(stderr, "qbd-replica: %s. Their volumes and snapshots are:\n", why.text);
        disk_set_print_volumes(&c->set, stderr);
        return EXIT_FAILURE;
    }

    if (write_image(c, &v, &why) < 0)
        return report_failure(&why);

    /* An import cannot always tell the sector size from the image, and a partition table depends on
     * it. */
    fprintf(stderr, "To import the image, give qbd volume import the option --sector-size %u\n",
            label_sector_bytes(&v.group->membership->label));

    if (c->listed_bytes == 0) {
        fprintf(stderr, "%s is a complete image of %s: %s, with %s of data\n", c->image, c->name,
                units_size(c->size_bytes).s, units_size(c->data_bytes).s);
        return EXIT_SUCCESS;
    }

    fprintf(stderr,
            "qbd-replica: %s is an INCOMPLETE image of %s: the listed ranges (offset and length in "
            "bytes) cover %s of %s; add its other disks if they exist\n",
            c->image, c->name, units_size(c->listed_bytes).s, units_size(c->size_bytes).s);
    return EXIT_INCOMPLETE;
}

int export_command_run(const char *name, const char *image, char *const *dirs)
{
    struct export_command c = {.name = name,
                               .image = image,
                               .set = {.on_warning = on_warning, .on_open = on_open},
                               .is_terminal = isatty(STDERR_FILENO)};
    struct uring_options options = {.arena_limit_bytes = UINT64_MAX};
    struct why why;
    const char *text;
    uint32_t n = 1;

    if (lstat(image, &(struct stat){0}) == 0) {
        why_set(&why, "%s exists; remove it, or choose another name for the image", image);
        return report_failure(&why);
    }
    if (uring_reactor_new(&options, &c.set.reactor, &text) < 0) {
        why_set(&why, "%s", text);
        return report_failure(&why);
    }

    while (dirs[n])
        n++;
    struct datadir *data = must_calloc(n, sizeof *data);
    struct stopped_disk *disk = must_calloc(n, sizeof *disk);
    int err = 0;
    for (uint32_t i = 0; i < n && !err; i++) {
        err = datadir_open_read_only(c.set.reactor, dirs[i], &data[i], &why);
        disk[i] = (struct stopped_disk){&data[i].superblock, data[i].shard};
    }

    c.set.disk = disk;
    c.set.n_disks = n;
    int status = err ? report_failure(&why) : export_from_set(&c);

    disk_set_free(&c.set);
    for (uint32_t i = 0; i < n; i++)
        datadir_close(&data[i]);
    free(disk);
    free(data);
    uring_reactor_free(c.set.reactor);
    return status;
}
