/* SPDX-License-Identifier: Apache-2.0 */
/* Writes a disk image: see image.h. */
#include <fcntl.h>
#include <inttypes.h>
#include <libnbd.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "tools/lib/common/sandbox.h"
#include "tools/lib/image/image_format.h"
#include "tools/lib/image/image_internal.h"
#include "tools/lib/transfer/partial.h"
#include "tools/lib/transfer/target.h"

#define WRITE_BEHIND_BYTES (16u << 20)

static int format_file(const struct image *im, const char *path, struct why *why)
{
    char options[64];

    /* Without force_size, qemu rounds a vpc image up to a geometry. */
    snprintf(options, sizeof options, "size=%" PRIu64 "%s", im->size_bytes,
             strcmp(im->format, "vpc") == 0 ? ",force_size=on" : "");
    const char *argv[] = {"qemu-img", "create", "-f", im->format, "-o", options, path, NULL};
    return image_run_qemu(im, argv, NULL, NULL, why) == 0 ? 0 : -1;
}

int image_create(struct image *im, uint64_t size_bytes, struct why *why)
{
    char path[PATH_MAX];
    struct stat st;

    /* A limit on the size of files must give an error, after which the command cleans up. */
    signal(SIGXFSZ, SIG_IGN);

    int is_stream = image_open_stream(im, true, why);
    im->size_bytes = size_bytes;
    if (is_stream)
        return is_stream < 0 ? -1 : source_use_claim_output(&im->use, im->fd, size_bytes, why);

    if (target_looks_remote(im->name))
        return why_set(why,
                       "%s looks like the address of a server; give - as the file and pipe it to "
                       "ssh, or begin a local file of this name with ./",
                       im->name);
    if (stat(im->name, &st) == 0 && (S_ISBLK(st.st_mode) || S_ISCHR(st.st_mode)))
        return why_set(why, "%s is a device; to overwrite it, give - as the file and add >%s",
                       im->name, im->name);
    if (lstat(im->name, &st) == 0)
        return why_set(why, "%s already exists; remove it, or choose another name", im->name);

    im->format = image_format_of_export(im->name, im->format, why);
    if (!im->format)
        return -1;

    /* A vmdk image contains the name of its file, so only the directory is temporary. */
    snprintf(path, sizeof path, "%s%s.partial-XXXXXX", im->name[0] == '/' ? "" : "./", im->name);
    if (!mkdtemp(path))
        return image_fail(im, "create", errno, why);
    im->lock_fd = partial_lock(path);

    const char *slash = strrchr(im->name, '/');
    if (snprintf(im->temporary, PATH_MAX, "%s/%s", path, slash ? slash + 1 : im->name) >=
            PATH_MAX ||
        (im->fd = open(im->temporary, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600)) < 0)
        return image_fail(im, "create", errno, why);

    if (strcmp(im->format, "raw") == 0)
        return ftruncate(im->fd, (off_t)size_bytes) < 0 ? image_fail(im, "create", errno, why) : 0;

    snprintf(path, sizeof path, ".%s", strrchr(im->temporary, '/'));
    if (format_file(im, path, why) < 0 || image_start_server(im, SANDBOX_FILE, why) < 0)
        return -1;

    if (im->source.size_bytes != size_bytes)
        return why_set(why, "the format %s cannot have the size of this volume; choose qcow2",
                       im->format);
    return 0;
}

/* The drive writes one batch while the next one is collected, and the earlier batches leave the
 * page cache. Unlike O_DIRECT, this works on every file system, and joins scattered blocks. */
static int write_behind(struct image *im, uint64_t written_bytes, struct why *why)
{
    im->cached_bytes += written_bytes;
    if (im->cached_bytes < WRITE_BEHIND_BYTES)
        return 0;
    im->cached_bytes = 0;

    /* A pipe has no cache. Any other error must count now, because fsync() would not repeat it. */
    if (sync_file_range(im->fd, 0, 0, SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE) < 0)
        return errno == ESPIPE || errno == ENOSYS ? 0 : image_fail(im, "write to", errno, why);
    posix_fadvise(im->fd, 0, 0, POSIX_FADV_DONTNEED);
    return 0;
}

static int write_raw_file(struct image *im, uint64_t offset, const uint8_t *data, size_t len,
                          struct why *why)
{
    for (size_t done = 0; done < len;) {
        ssize_t n = pwrite(im->fd, data + done, len - done, (off_t)(offset + done));
        if (n < 0)
            return image_fail(im, "write to", errno, why);
        done += (size_t)n;
    }
    return write_behind(im, len, why);
}

/* With NULL as `data`, it writes zeroes. */
static int write_stream(struct image *im, const uint8_t *data, uint64_t len, struct why *why)
{
    static const uint8_t zeroes[64 << 10];
    for (uint64_t done = 0; done < len;) {
        if (image_await_stream(im, POLLOUT, why) < 0)
            return -1;
        ssize_t n = write(im->fd, data ? data + done : zeroes, min_u64(len - done, sizeof zeroes));
        if (n < 0)
            return image_fail(im, "write to", errno, why);
        if (write_behind(im, (uint64_t)n, why) < 0)
            return -1;
        done += (uint64_t)n;
    }

    im->position += len;
    return 0;
}

int image_write(struct image *im, uint64_t offset, const uint8_t *data, size_t len, struct why *why)
{
    assert(offset >= im->position);
    if (im->source.nbd)
        return nbd_pwrite(im->source.nbd, data, len, offset, 0) < 0
                   ? image_fail(im, "write to", nbd_get_errno(), why)
                   : write_behind(im, len, why);
    if (im->temporary[0])
        return write_raw_file(im, offset, data, len, why);
    return write_stream(im, NULL, offset - im->position, why) < 0
               ? -1
               : write_stream(im, data, len, why);
}

/* The stream may lead to a file or a device, which reports a failed write only in a sync. */
static int finish_stream(struct image *im, struct why *why)
{
    if (write_stream(im, NULL, im->size_bytes - im->position, why) < 0)
        return -1;
    return fsync(im->fd) == 0 || errno == EINVAL ? 0 : image_fail(im, "write to", errno, why);
}

int image_finish(struct image *im, struct why *why)
{
    if (!im->temporary[0])
        return finish_stream(im, why);

    if (im->source.nbd && nbd_flush(im->source.nbd, 0) < 0)
        return image_fail(im, "write to", nbd_get_errno(), why);
    image_stop_server(im);

    /* The data must be durable before the file has its name. */
    if (fsync(im->fd) < 0)
        return image_fail(im, "write to", errno, why);
    posix_fadvise(im->fd, 0, 0, POSIX_FADV_DONTNEED);

    /* NFS cannot rename without replacing. */
    bool is_named = renameat2(AT_FDCWD, im->temporary, AT_FDCWD, im->name, RENAME_NOREPLACE) == 0 ||
                    (errno == EINVAL && rename(im->temporary, im->name) == 0);
    return is_named && fsync(im->fd) == 0 ? 0 : image_fail(im, "create", errno, why);
}
