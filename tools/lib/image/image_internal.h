/* SPDX-License-Identifier: Apache-2.0 */
/* What the parts of image.h share. Unless noted, the functions return 0, or -1 with `why`. */
#ifndef QBD_TOOLS_LIB_IMAGE_IMAGE_INTERNAL_H
#define QBD_TOOLS_LIB_IMAGE_IMAGE_INTERNAL_H

#include "base/util/json.h"
#include "tools/lib/image/image.h"

/* ---- image.c ---- */

/* Returns the name for messages. */
const char *image_title(const struct image *im);
int image_fail(const struct image *im, const char *verb, int error, struct why *why);
/* Returns 1 if the image is a stream, which is then open, and 0 if not. */
MUST_USE int image_open_stream(struct image *im, bool writes, struct why *why);
/* Waits in poll(), because a signal would not end a read or a write of a pipe. */
MUST_USE int image_await_stream(const struct image *im, short event, struct why *why);

/* ---- image_qemu.c ---- */

/* Receives each line of a program's output. */
struct image_lines {
    int (*take)(void *user, const char *line, struct why *why);
    void *user;
};

/* Runs qemu-img, and returns its exit status, or -1. `why` gets the first line of its errors. Its
 * output goes to `lines`, or as JSON to `ret`, or nowhere if both are NULL. For a new image, the
 * program runs in the image's directory. */
MUST_USE int image_run_qemu(const struct image *im, const char *const argv[],
                            const struct image_lines *lines, json_t **ret, struct why *why);
/* Starts qemu-nbd for the image, and connects im->source to it. */
MUST_USE int image_start_server(struct image *im, const char *path, struct why *why);
void image_stop_server(struct image *im);

/* ---- image_check.c ---- */

/* Refuses an image file that is damaged, incomplete or encrypted, or that refers to other files
 * without permission. qemu finds it at `path`, and `start` has its first block. */
MUST_USE int image_check_file(struct image *im, const char *path, const uint8_t *start,
                              struct why *why);

/* ---- image_qcow2.c ---- */

/* Returns the least length of a qcow2 file that has its tables and its compressed clusters whole.
 * Returns UINT64_MAX if a table cannot be read. */
uint64_t image_qcow2_min_bytes(int fd);

#endif
