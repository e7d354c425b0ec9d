/* SPDX-License-Identifier: Apache-2.0 */
/* Reads or writes a disk image from its start to its end. qemu-nbd handles a file, and a stream
 * has raw data. The functions return 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_LIB_TRANSFER_IMAGE_H
#define QBD_TOOLS_LIB_TRANSFER_IMAGE_H

#include <limits.h>
#include <sys/types.h>

#include "tools/lib/common/command.h"

/* The caller sets the first two fields, and zeroes the rest. */
struct image {
    const char *name;        /* A path, or "-" for standard input or output. */
    const char *format;      /* "raw", "qcow2", "vmdk", or NULL to detect it. */
    uint64_t size_bytes;     /* For a stream that is read, it is UINT64_MAX until its end. */
    uint64_t expected_bytes; /* An import fails with any other size. 0 accepts all. */
    uint64_t position;
    char temporary[PATH_MAX]; /* The path of a new file until it is complete, or "". */
    /* Private: */
    struct nbd_handle *nbd; /* NULL for a stream. */
    pid_t server;           /* The process of qemu-nbd, if it is positive. */
    int fd;
    bool follows;
    int lock_fd; /* From partial_lock(), if `temporary` is set. */
};

/* Refuses a damaged image. Without `follows`, it also refuses one that refers to other files. */
MUST_USE int image_open(struct image *im, bool follows, struct why *why);
/* Advances the position past whole blocks that are known to be zero. */
MUST_USE int image_skip_hole(struct image *im, struct why *why);
/* Returns false for a stream. */
static inline bool image_is_file(const struct image *im)
{
    return im->nbd;
}
/* Counts the bytes of a file's blocks that are not zero, and keeps the position. With a NULL
 * `buffer`, it reads only the map, and the result is an upper bound. Otherwise it reads the data
 * through that buffer of IMAGE_COUNT_BYTES. */
#define IMAGE_COUNT_BYTES (1u << 20)
MUST_USE int image_count_data(struct image *im, uint8_t *buffer, uint64_t *ret_bytes,
                              struct why *why);
/* Fills `data`, with zeroes beyond the end of the image. */
MUST_USE int image_read(struct image *im, uint8_t *data, size_t len, struct why *why);

/* Refuses to replace a file. The new file gets its name from image_finish(). */
MUST_USE int image_create(struct image *im, uint64_t size_bytes, struct why *why);
/* The offset must not be below the position. The bytes between them become a hole. */
MUST_USE int image_write(struct image *im, uint64_t offset, const uint8_t *data, size_t len,
                         struct why *why);
MUST_USE int image_finish(struct image *im, struct why *why);

void image_close(struct image *im); /* It removes an unfinished file. */

#endif
