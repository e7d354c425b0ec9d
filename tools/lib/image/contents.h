/* SPDX-License-Identifier: Apache-2.0 */
/* Tells from the first bytes of a source what it holds, and how long it must be.
 *
 * A pipe shows only its start before the copy begins, so every kind of source is judged by that.
 * The bytes are untrusted. */
#ifndef QBD_TOOLS_LIB_IMAGE_CONTENTS_H
#define QBD_TOOLS_LIB_IMAGE_CONTENTS_H

#include "base/proto/membership.h"
#include "base/util/why.h"

#define CONTENTS_HEAD_BYTES (1u << 20)

struct contents {
    char name[64];       /* Such as "partition table" or "ext4 header". It is "" if unknown. */
    uint64_t min_bytes;  /* The disk had at least this length. */
    uint64_t used_bytes; /* The same, without the free space and the backup table of a GPT. */
    bool states_end;     /* min_bytes covers all data, and not only a header. */
    bool has_mbr;        /* min_bytes comes from an MBR, and assumes small sectors. */
    uint32_t sector_bytes;
};

struct contents_type {
    char text[100];  /* Such as "7-zip archive data", or "" if the data is of no known type. */
    bool is_certain; /* Otherwise a disk with random data or with a pattern can look the same. */
};

/* `head` has CONTENTS_HEAD_BYTES, with zeroes beyond the source's end. Returns 0 or -1. */
MUST_USE int contents_of_disk(const uint8_t *head, struct contents *ret, struct why *why);
/* Finds the type of a file that is no disk, from its first `len` bytes. Returns 0 or -1. */
MUST_USE int contents_of_file(const uint8_t *head, size_t len, struct contents_type *ret,
                              struct why *why);
/* Refuses a source of `bytes` that is shorter than its contents say. Returns 0 or -1. */
MUST_USE int contents_check_length(const struct contents *c, const char *source, uint64_t bytes,
                                   struct why *why);

#endif
