/* SPDX-License-Identifier: Apache-2.0 */
/* Reads or writes a disk image from its start to its end. qemu-nbd handles the formats of files.
 * The data of a raw file does not pass through it. A stream and an NBD export have raw data too.
 * The functions return 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_LIB_IMAGE_IMAGE_H
#define QBD_TOOLS_LIB_IMAGE_IMAGE_H

#include <limits.h>
#include <sys/types.h>

#include "tools/lib/common/command.h"
#include "tools/lib/image/contents.h"
#include "tools/lib/image/nbd_source.h"
#include "tools/lib/image/source_use.h"

/* The caller sets the first six fields, and zeroes the rest. */
struct image {
    const char *name;        /* A path, "-" for standard input or output, or an NBD URI to read. */
    const char *format;      /* One of IMAGE_FORMATS, or NULL to detect it. */
    uint64_t expected_bytes; /* An import fails with any other size. 0 accepts all. */
    bool follows;            /* The image may refer to other files. */
    bool allows_short;       /* It may be shorter than its contents say. */
    uint64_t sector_bytes;   /* The sector size that the user has given, or 0. */

    uint64_t size_bytes; /* For a stream that is read, it is UINT64_MAX until its end. */
    uint64_t position;
    struct contents contents; /* From image_check_start(). */
    bool is_read_twice;       /* image_check_end() reads all data again. */
    char temporary[PATH_MAX]; /* The path of a new file until it is complete, or "". */

    /* Private: */
    struct nbd_source source; /* A stream and a new raw file do not connect it. */
    pid_t server;             /* The process of qemu-nbd, if it is positive. */
    int fd;
    int lock_fd;           /* From partial_lock(), if `temporary` is set. */
    uint64_t stored_bytes; /* The space of the file, which sets the limits of qemu's programs. */
    uint64_t cached_bytes; /* What was written since the page cache was last emptied. */
    struct source_use use;
    uint64_t checksum; /* Of the data that was read, if is_read_twice is set. */
    bool tests_type;   /* The data is raw, and the user has not said so. */
    struct contents_type type;
};

#define IMAGE_BUFFER_BYTES (4u << 20)

/* Refuses an image that is damaged, incomplete or in use, as far as that shows without its data. */
MUST_USE int image_open(struct image *im, struct why *why);
/* Refuses data that is no disk, or too short. `head` has the result of the first image_read(), with
 * at least CONTENTS_HEAD_BYTES. */
MUST_USE int image_check_start(struct image *im, const uint8_t *head, struct why *why);
/* Follows the last image_read(), and refuses an image that has ended too early or has changed. It
 * needs a buffer of IMAGE_BUFFER_BYTES. */
MUST_USE int image_check_end(struct image *im, uint8_t *buffer, struct why *why);

/* Advances the position past whole blocks that are known to be zero. */
MUST_USE int image_skip_hole(struct image *im, struct why *why);
/* Returns false for a stream. */
static inline bool image_has_map(const struct image *im)
{
    return im->source.nbd;
}
/* Counts the footprint of the blocks that are not zero, and keeps the position. It needs a map.
 * With a NULL `buffer`, it reads only that, and the result is an upper bound. Otherwise it reads
 * the data through that buffer of IMAGE_BUFFER_BYTES. */
MUST_USE int image_count_data(struct image *im, uint8_t *buffer, uint64_t *ret_bytes,
                              struct why *why);
/* Fills `data`, with zeroes beyond the end of the image. */
MUST_USE int image_read(struct image *im, uint8_t *data, size_t len, struct why *why);

/* Refuses to replace a file, and a name that promises another format. The new file gets its name
 * from image_finish(). */
MUST_USE int image_create(struct image *im, uint64_t size_bytes, struct why *why);
/* The offset must not be below the position. The bytes between them become a hole. */
MUST_USE int image_write(struct image *im, uint64_t offset, const uint8_t *data, size_t len,
                         struct why *why);
MUST_USE int image_finish(struct image *im, struct why *why);

void image_close(struct image *im); /* It removes an unfinished file. */

#endif
