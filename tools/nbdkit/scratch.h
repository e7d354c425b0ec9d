/* SPDX-License-Identifier: Apache-2.0 */
/* An open backup together with the writes of its clients
 * (docs/internals/backup-format.md#open-backups). The written blocks are in the scratch file, which
 * has no name and ends with the process. Several threads may use the struct at the same time.
 *
 * The filter `cow` of nbdkit does the same job, but it examines the whole range of each question
 * about extents. qemu asks about 2 GiB for every extent, and a copy then takes hours.
 *
 * The functions return 0, or a negative errno with the reason in `why`. */
#ifndef QBD_TOOLS_NBDKIT_SCRATCH_H
#define QBD_TOOLS_NBDKIT_SCRATCH_H

#include "tools/nbdkit/reader.h"

/* All fields are private. */
struct scratch {
    struct reader *reader;
    int fd;
    char directory[PATH_MAX];

    /* One write runs at a time, because a write to a part of a block first copies the rest. */
    pthread_mutex_t write_lock;
    uint64_t file_bytes;

    /* A write also takes this lock to change the regions. It is never held during I/O. */
    pthread_mutex_t lock;
    struct scratch_region {
        struct scratch_blocks *blocks; /* NULL if all blocks of the region have one state. */
        bool is_zeroed;                /* That state. */
    } * region;
    size_t n_regions;
};

/* Creates the file in `directory`. The reader must outlive the struct. */
MUST_USE int scratch_init(struct scratch *s, struct reader *reader, const char *directory,
                          struct why *why);
void scratch_clear(struct scratch *s);

/* In these functions, the bytes lie within the volume. */
MUST_USE int scratch_read(struct scratch *s, void *buffer, uint64_t offset, uint64_t length,
                          struct why *why);
/* Writes zeroes if `data` is NULL. */
MUST_USE int scratch_write(struct scratch *s, const void *data, uint64_t offset, uint64_t length,
                           struct why *why);
/* Like reader_extent(). */
struct reader_extent scratch_extent(struct scratch *s, uint64_t offset, uint64_t max_length);

#endif
