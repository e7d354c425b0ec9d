/* SPDX-License-Identifier: Apache-2.0 */
/* The superblock writer serializes the superblock updates of a running replica. All shards share
 * one writer, which runs in the reactor of the first shard (docs/internals/threads.md).
 *
 * Invariants:
 *  - The device works on one request at a time, in the order of arrival.
 *  - A new extent count is durable before the callback runs. */
#ifndef QBD_REPLICA_STORE_DISK_SUPERBLOCK_WRITER_H
#define QBD_REPLICA_STORE_DISK_SUPERBLOCK_WRITER_H

#include "replica/store/disk/superblock.h"

struct superblock_writer {
    struct dev *dev;
    struct superblock now, next; /* The current superblock, and the one being written. */
    struct buf *copies;          /* The buffer of a CHECK. */
    struct io_op op;
    struct iovec iov;
    struct list waiting; /* Of struct superblock_writer_request. The first is in progress. */
};

enum superblock_op {
    SUPERBLOCK_WRITER_GROW, /* Adds one extent to the shard's count. */
    /* Reads all copies, and rewrites them if any differs from the current superblock. */
    SUPERBLOCK_WRITER_CHECK,
    /* Draws a new identity for the disk. */
    SUPERBLOCK_WRITER_NEW_IDENTITY,
    /* Notes that the disk may hold data of the format level `level`. If the superblock says so
     * already, this only makes it durable. */
    SUPERBLOCK_WRITER_LEVEL,
};

/* The caller embeds this struct and must leave it alone until fn is called. */
struct superblock_writer_request {
    /* Set by the caller. */
    enum superblock_op op;
    unsigned shard;
    unsigned level;
    /* Runs in the caller's reactor, and never from within superblock_writer_submit(). */
    void (*fn)(struct superblock_writer_request *request);
    /* The results. */
    int err;
    unsigned n_damaged;    /* For CHECK: the number of damaged copies. */
    struct superblock now; /* The current superblock after this request. */
    /* Private to the writer. */
    struct superblock_writer *superblock_writer;
    struct reactor *from;
    struct reactor_msg msg;
    struct list link;
};

void superblock_writer_init(struct superblock_writer *writer, struct dev *dev,
                            const struct superblock *now);
/* Queues a request. Any reactor of the process may call this, and passes itself as `from`. */
void superblock_writer_submit(struct superblock_writer *writer, struct reactor *from,
                              struct superblock_writer_request *request);

#endif
