/* SPDX-License-Identifier: Apache-2.0 */
/* Makes sure that the file or the device of an import does not change while it is read. A copy of a
 * disk that changes is worse than that after a power cut, because its parts have different ages.
 *
 * The functions return 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_LIB_IMAGE_SOURCE_USE_H
#define QBD_TOOLS_LIB_IMAGE_SOURCE_USE_H

#include "base/util/why.h"

/* A zeroed struct watches nothing. */
struct source_use {
    int fd; /* For a device, it keeps others from mounting it. */
    uint64_t stamp[2];
    struct source_part *parts; /* The further files of an image. */
};

/* Refuses a source that is in use. It ignores one that is neither a file nor a block device. */
MUST_USE int source_use_begin(struct source_use *u, int fd, const char *name, struct why *why);
/* Does the same for a further file of the source, such as a backing file. */
MUST_USE int source_use_add(struct source_use *u, const char *path, struct why *why);
/* Fails if a program that holds no lock has written to the source since then. */
MUST_USE int source_use_check(const struct source_use *u, const char *name, struct why *why);

struct source_device {
    uint64_t size_bytes;
    int sector_bytes;
};
/* Returns zeroes unless the source is a block device. */
struct source_device source_use_device(const struct source_use *u);

/* Claims the block device that an export will overwrite. It ignores any other kind of file. */
MUST_USE int source_use_claim_output(struct source_use *u, int fd, uint64_t bytes, struct why *why);
void source_use_end(struct source_use *u);

#endif
