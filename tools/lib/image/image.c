/* SPDX-License-Identifier: Apache-2.0 */
/* Opens and reads a disk image: see image.h. */
#include "tools/lib/image/image.h"

#include <fcntl.h>
#include <inttypes.h>
#include <libgen.h>
#include <libnbd.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/util/crc32c.h"
#include "base/util/text.h"
#include "tools/lib/common/sandbox.h"
#include "tools/lib/image/image_format.h"
#include "tools/lib/image/image_internal.h"
#include "tools/lib/transfer/footprint.h"
#include "tools/lib/transfer/partial.h"
#include "tools/lib/transfer/target.h"
#include "tools/lib/transfer/task.h"

#define POLL_MS 100
#define AS_RAW "add --format raw to import these bytes as they are"
#define AS_SNAPSHOT \
    "take a snapshot in its cluster with qbd snapshot create, and import the export VOLUME@NAME"

const char *image_title(const struct image *im)
{
    return strcmp(im->name, "-") == 0 ? "the stream" : im->name;
}

int image_fail(const struct image *im, const char *verb, int error, struct why *why)
{
    return why_set(why, "cannot %s %s: %s", verb, image_title(im), strerror(error ? error : EIO));
}

/* Sleeps for `ms`, and tells the user about a wait that has become long. */
static int wait_for_other_end(const struct image *im, bool writes, uint64_t ms, uint64_t began_ms,
                              struct why *why)
{
    struct why reason;
    why_set(&reason, "no program %s %s", writes ? "reads from" : "writes to", image_title(im));
    return task_retry_after(ms, began_ms, reason.text, why);
}

int image_await_stream(const struct image *im, short event, struct why *why)
{
    uint64_t began_ms = clock_now_ms();
    if (task_check(why) < 0)
        return -1;

    while (poll(&(struct pollfd){.fd = im->fd, .events = event}, 1, POLL_MS) <= 0)
        if (wait_for_other_end(im, event == POLLOUT, 0, began_ms, why) < 0)
            return -1;
    return 0;
}

/* A blocking open would wait for the other end, and no signal would end that. */
static int open_fifo(struct image *im, bool writes, struct why *why)
{
    int flags = (writes ? O_WRONLY : O_RDONLY) | O_CLOEXEC;
    uint64_t began_ms = clock_now_ms();
    while ((im->fd = open(im->name, flags | O_NONBLOCK)) < 0 && errno == ENXIO)
        if (wait_for_other_end(im, writes, POLL_MS, began_ms, why) < 0)
            return -1;

    return im->fd < 0 || fcntl(im->fd, F_SETFL, flags) < 0 ? image_fail(im, "open", errno, why) : 0;
}

int image_open_stream(struct image *im, bool writes, struct why *why)
{
    struct stat st;
    if (strcmp(im->name, "-") == 0)
        im->fd = writes ? STDOUT_FILENO : STDIN_FILENO;
    else if (stat(im->name, &st) < 0 || !S_ISFIFO(st.st_mode))
        return 0;
    else if (open_fifo(im, writes, why) < 0)
        return -1;

    if (isatty(im->fd))
        return why_set(why, "a terminal cannot carry an image; use a pipe or a file");
    if (im->format && strcmp(im->format, "raw") != 0)
        return why_set(why, "a pipe can carry only raw data; use a file for %s", im->format);
    return 1;
}

/* ---- opening ---- */

/* Explains a path that does not exist. It may mean a source that another program can reach. */
static int refuse_missing(const struct image *im, struct why *why)
{
    const char *name = im->name;
    if (errno != ENOENT || !target_looks_remote(name))
        return image_fail(im, "read", errno, why);

    why_set(why, "%s is no local file and no NBD URI", name);
    if (strncmp(name, "rbd:", 4) == 0)
        return why_append(why, "for an image of Ceph, run rbd export POOL/IMAGE - | qbd volume "
                               "import - NAME --size BYTES, with the size from rbd info");
    if (strncmp(name, "nbd:", 4) == 0)
        return why_append(why, "write nbd://HOST:PORT/EXPORT or nbd+unix:///EXPORT?socket=PATH");
    if (strncmp(name, "http", 4) == 0 || strncmp(name, "ftp", 3) == 0 ||
        strncmp(name, "s3:", 3) == 0)
        return why_append(why, "download it, and import the file");
    return why_append(why, "copy it to this host, or serve it with qemu-nbd --read-only and import "
                           "nbd://HOST:PORT");
}

/* The suffix counts more than the contents: a guest can write any header into a raw image, and an
 * image with a damaged header looks raw. */
static int open_file(struct image *im, struct why *why)
{
    char path[PATH_MAX]; /* qemu would take a relative path such as nbd:x for a protocol. */
    uint8_t start[BLOCK_SIZE] = {0};

    if (!realpath(im->name, path))
        return refuse_missing(im, why);
    if ((im->fd = open(path, O_RDONLY | O_CLOEXEC)) < 0 || read(im->fd, start, sizeof start) < 0)
        return image_fail(im, "read", errno, why);
    if (source_use_begin(&im->use, im->fd, im->name, why) < 0)
        return -1;

    const char *detected = image_format_of_data(start), *named = image_format_of_name(im->name);
    im->format = im->format ? im->format : named ? named : detected;
    bool is_raw = strcmp(im->format, "raw") == 0;
    im->tests_type &= is_raw;
    if (im->tests_type && strcmp(detected, "raw") != 0)
        return why_set(why,
                       "%s is named like a raw image, but its data has the format %s; correct its "
                       "name, or " AS_RAW,
                       im->name, detected);

    /* The names of backing files are relative to the image's real path. */
    const char *source = im->follows ? path : SANDBOX_FILE;
    if (image_check_file(im, source, start, why) < 0 || image_start_server(im, source, why) < 0)
        return -1;

    /* qemu rounds the length of a raw file up to a sector, which would hide a cut. */
    if (is_raw) {
        im->source.size_bytes =
            min_u64(im->source.size_bytes, (uint64_t)lseek(im->fd, 0, SEEK_END));
        im->source.raw_fd = im->fd;
    }
    im->size_bytes = im->source.size_bytes;
    return 0;
}

static int open_uri(struct image *im, struct why *why)
{
    struct why cause;
    if (im->format && strcmp(im->format, "raw") != 0)
        return why_set(why, "an NBD export has raw data; let its server read the format %s",
                       im->format);

    if (nbd_source_connect_uri(&im->source, im->name, &cause) < 0)
        return why_set(why,
                       "cannot open %s: %.400s; check the address, the export's name, and that "
                       "the server admits this host; TLS needs nbds://...?tls-certificates=DIR, "
                       "and an attached volume of qbd needs a snapshot, as in VOLUME@NAME",
                       im->name, cause.text);

    im->format = "raw";
    im->size_bytes = im->source.size_bytes;
    im->is_read_twice = nbd_source_is_volume(&im->source);

    /* A front end serves a volume read-only while another machine has the writer's lock. */
    if (im->is_read_twice && nbd_is_read_only(im->source.nbd) == 1)
        return why_set(why, "%s is read-only, so another machine may be using it; " AS_SNAPSHOT,
                       im->name);
    return 0;
}

int image_open(struct image *im, struct why *why)
{
    im->tests_type = !im->format;
    im->size_bytes = UINT64_MAX;
    if (nbd_source_is_uri(im->name))
        return open_uri(im, why);

    int is_stream = image_open_stream(im, false, why);
    if (is_stream <= 0)
        return is_stream < 0 ? -1 : open_file(im, why);

    im->format = "raw";
    return source_use_begin(&im->use, im->fd, image_title(im), why);
}

void image_close(struct image *im)
{
    image_stop_server(im);
    source_use_end(&im->use);
    if (im->fd > STDERR_FILENO)
        close(im->fd);
    if (im->temporary[0]) {
        unlink(im->temporary);
        partial_release(dirname(im->temporary), im->lock_fd);
    }
}

/* ---- reading ---- */

static int explain_failed_read(const struct image *im, const struct why *cause, struct why *why)
{
    if (task_check(why) < 0)
        return -1;
    if (im->server > 0)
        return why_set(why,
                       "%s is damaged or unreadable after byte %" PRIu64
                       " of its contents (%.200s); get it again",
                       im->name, im->position, cause->text);
    return why_set(why,
                   "cannot read %s after byte %" PRIu64
                   ": %.200s; check that server, and repeat the import",
                   im->name, im->position, cause->text);
}

int image_skip_hole(struct image *im, struct why *why)
{
    struct nbd_source_range data;
    struct why cause;
    if (!image_has_map(im))
        return 0;
    if (nbd_source_find_data(&im->source, im->position, &data, &cause) < 0)
        return explain_failed_read(im, &cause, why);

    im->position = max_u64(im->position, data.start - data.start % NBD_SOURCE_ALIGN_BYTES);
    return 0;
}

static int read_stream(struct image *im, uint8_t *data, size_t len, struct why *why)
{
    for (size_t done = 0; done < len && im->size_bytes == UINT64_MAX;) {
        if (image_await_stream(im, POLLIN, why) < 0)
            return -1;
        ssize_t n = read(im->fd, data + done, len - done);
        if (n < 0)
            return image_fail(im, "read", errno, why);

        done += (size_t)n;
        if (n == 0)
            im->size_bytes = im->position + done;
    }

    return task_check(why); /* Ctrl-C also ends the writer, which looks like the end of the data. */
}

/* The sum does not depend on the holes, or on the order of the blocks. */
static void add_to_checksum(struct image *im, const uint8_t *data, size_t len)
{
    for (size_t at = 0; at < len; at += BLOCK_SIZE) {
        uint64_t block = (im->position + at) / BLOCK_SIZE;
        if (!bytes_are_zero(data + at, BLOCK_SIZE))
            im->checksum += (2 * block + 1) * (crc32c(data + at, BLOCK_SIZE) + UINT64_C(1));
    }
}

int image_read(struct image *im, uint8_t *data, size_t len, struct why *why)
{
    struct why cause;
    if (!image_has_map(im) && read_stream(im, data, len, why) < 0)
        return -1;

    size_t n = min_u64(len, im->size_bytes - im->position);
    if (image_has_map(im) && nbd_source_read(&im->source, data, n, im->position, &cause) < 0)
        return explain_failed_read(im, &cause, why);

    memset(data + n, 0, len - n);
    if (im->is_read_twice)
        add_to_checksum(im, data, n);
    im->position += n;
    return 0;
}

static int count_by_map(struct image *im, uint64_t *ret_bytes, struct why *why)
{
    struct footprint footprint = {0};
    struct why cause;

    for (struct nbd_source_range r = {0}; r.end < im->size_bytes;) {
        if (nbd_source_find_data(&im->source, r.end, &r, &cause) < 0)
            return explain_failed_read(im, &cause, why);
        if (r.end > r.start)
            footprint_add(&footprint, r.start, r.end - r.start);
    }

    *ret_bytes = footprint_bytes(&footprint);
    return 0;
}

/* Reads the whole image, and leaves its position and its checksum as they were. */
static int read_again(struct image *im, uint8_t *buffer, uint64_t *ret_data_bytes,
                      uint64_t *ret_checksum, struct why *why)
{
    uint64_t position = im->position, checksum = im->checksum;
    struct footprint footprint = {0};

    nbd_source_forget_map(&im->source);
    for (im->position = im->checksum = 0; im->position < im->size_bytes;) {
        uint64_t before = im->position;
        if (task_check(why) < 0 || image_skip_hole(im, why) < 0)
            return -1;

        uint64_t offset = im->position;
        if (image_read(im, buffer, IMAGE_BUFFER_BYTES, why) < 0)
            return -1;
        footprint_add_data(&footprint, offset, buffer, IMAGE_BUFFER_BYTES);
        task_advance(im->position - before);
    }

    *ret_data_bytes = footprint_bytes(&footprint);
    *ret_checksum = im->checksum;
    im->position = position;
    im->checksum = checksum;
    return 0;
}

int image_count_data(struct image *im, uint8_t *buffer, uint64_t *ret_bytes, struct why *why)
{
    uint64_t checksum;
    assert(image_has_map(im));
    return buffer ? read_again(im, buffer, ret_bytes, &checksum, why)
                  : count_by_map(im, ret_bytes, why);
}

/* ---- judging the data ---- */

static int check_type(struct image *im, const uint8_t *head, struct why *why)
{
    const char *format = image_format_of_data(head);
    if (strcmp(format, "raw") != 0)
        return why_set(why,
                       "%s has the format %s, which qbd reads only from a file; import the file, "
                       "or " AS_RAW,
                       image_title(im), format);

    if (im->contents.name[0])
        return 0;
    if (contents_of_file(head, min_u64(im->size_bytes, CONTENTS_HEAD_BYTES), &im->type, why) < 0)
        return -1;

    if (im->type.is_certain)
        return why_set(why,
                       "%s is no disk, but has the type \"%s\"; unpack it or convert it with "
                       "qemu-img convert, and import the disk image, or " AS_RAW,
                       image_title(im), im->type.text);

    if (im->server > 0 && image_format_is_foreign(im->name))
        return why_set(why,
                       "%s is named like an archive or another format, and does not begin like a "
                       "disk; unpack it or convert it, or " AS_RAW,
                       im->name);
    return 0;
}

/* An MBR counts sectors, and does not say how large they are. A device with large sectors may also
 * hold the disk of a guest with small ones, whose partitions would not fit it. */
static void choose_sector_of_mbr(struct image *im)
{
    struct contents *c = &im->contents;
    uint64_t large_bytes =
        min_u64(c->min_bytes, UINT64_MAX / BLOCK_SIZE) * (BLOCK_SIZE / SMALL_SECTOR_BYTES);
    struct source_device device = source_use_device(&im->use);

    bool fits_large_device = strcmp(im->format, "raw") == 0 && device.sector_bytes == BLOCK_SIZE &&
                             large_bytes <= device.size_bytes;
    if (im->sector_bytes ? im->sector_bytes != BLOCK_SIZE : !fits_large_device)
        return;

    c->sector_bytes = BLOCK_SIZE;
    c->min_bytes = large_bytes;
    TEXT_SET(c->name, "partition table with sectors of 4096 bytes");
}

/* The size of a stream is UINT64_MAX until its end has been read. */
static int check_length(const struct image *im, struct why *why)
{
    uint64_t bytes = im->size_bytes;
    if (bytes == UINT64_MAX)
        return 0;
    if (bytes == 0)
        return why_set(why, "%s is empty", image_title(im));

    if (im->expected_bytes && bytes != im->expected_bytes)
        return why_set(why,
                       "the image has %" PRIu64 " bytes instead of %" PRIu64
                       "; get it again if it is incomplete; --size only checks the length, so for "
                       "another size omit it, and run qbd volume resize after the import",
                       bytes, im->expected_bytes);

    if (!im->allows_short && contents_check_length(&im->contents, image_title(im), bytes, why) < 0)
        return -1;

    if (im->tests_type && !im->contents.states_end && bytes % SMALL_SECTOR_BYTES != 0)
        return why_set(why,
                       "%s is incomplete or no disk: its length of %" PRIu64
                       " bytes is no multiple of 512%s%s; get the disk image again, or " AS_RAW,
                       image_title(im), bytes, im->type.text[0] ? ", and it looks like " : "",
                       im->type.text);
    return 0;
}

int image_check_start(struct image *im, const uint8_t *head, struct why *why)
{
    if (contents_of_disk(head, &im->contents, why) < 0)
        return -1;
    if (im->contents.has_mbr)
        choose_sector_of_mbr(im);

    if (im->tests_type && im->size_bytes > 0 && check_type(im, head, why) < 0)
        return -1;
    return check_length(im, why);
}

int image_check_end(struct image *im, uint8_t *buffer, struct why *why)
{
    uint64_t data_bytes, checksum = im->checksum;
    if (check_length(im, why) < 0 || source_use_check(&im->use, image_title(im), why) < 0)
        return -1;

    /* If two readings are equal, the volume had these contents at the moment between them. */
    if (im->is_read_twice && read_again(im, buffer, &data_bytes, &checksum, why) < 0)
        return -1;
    if (checksum != im->checksum)
        return why_set(why, "%s is in use: it was written during the import; " AS_SNAPSHOT,
                       im->name);
    return 0;
}
