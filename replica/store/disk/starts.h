/* SPDX-License-Identifier: Apache-2.0 */
/* The list of a shard's starts, against which stamps are checked (docs/internals/stamps.md).
 *
 * The list is no part of a checkpoint, because recovery may use an older checkpoint header without
 * having lost anything.
 *
 * Invariants:
 *  - Both copies have the current start before any stamp names it.
 *  - A write never overwrites the only copy of the newest list. */
#ifndef QBD_REPLICA_STORE_DISK_STARTS_H
#define QBD_REPLICA_STORE_DISK_STARTS_H

#include "replica/store/disk/format.h"
#include "replica/store/disk/tolerant_read.h"

#define FILE_ORIGIN_ALIASES 10u

/* What the file system tells about a shard's WAL before a start. All zero means nothing. */
struct file_origin {
    uint64_t id; /* A copy of the file has another one. */
    /* The ids that other kernels or version 0.5 may have given to the same file, and zeroes. */
    uint64_t aliases[FILE_ORIGIN_ALIASES];
    bool was_touched; /* Its attributes were set after the last write, as a restore does. */
    /* All disks of the cluster record the id, so a list without one comes from an old backup. */
    bool expects_record;
};

struct starts {
    /* The current stamp. The owner raises `batch` before it acknowledges a batch's records. */
    struct stamp now;
    struct file_origin origin; /* The owner sets it before starts_add(). */
    /* The remaining fields are private. */
    struct starts_page *copy; /* STARTS_COPIES pages. The first becomes the current list. */
    struct dev *dev;
    uint64_t offset, recovered_batch;
    unsigned source, n_written;
    struct tolerant_read tolerant_read;
    struct io_op op;
    struct iovec iov;
    void (*done)(struct starts *s, int err);
};

/* Reads the list at this byte offset, durably adds a start with at least this incarnation, and then
 * calls `done` with 0 or -errno. If no copy is valid, the list begins again. */
void starts_add(struct starts *s, struct dev *dev, uint64_t offset, uint64_t incarnation,
                uint64_t recovered_batch, void (*done)(struct starts *s, int err));
/* Returns false if the stamp proves that the shard has lost durable state. A stamp that is older
 * than the list proves nothing. */
bool starts_check(const struct starts *s, const struct stamp *stamp);
/* Returns true if a start has found copied files, and starts_set_proven() has not followed. */
bool starts_is_unproven(const struct starts *s);
/* Ends that state at once, and calls `done` with 0 or -errno when the list on the disk says so. */
void starts_set_proven(struct starts *s, void (*done)(struct starts *s, int err));
void starts_free(struct starts *s);

#endif
