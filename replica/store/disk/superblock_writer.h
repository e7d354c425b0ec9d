/* SPDX-License-Identifier: Apache-2.0 */
/* Who writes the superblock of a running replica: one for all of its shards, in the loop of the
 * first (docs/internals/threads.md section 3).
 *
 * What always holds: one request at a time is at the device, in the order in which they came; what
 * is counted is durable before anybody hears of it. */
#ifndef QBD_REPLICA_STORE_DISK_SUPERBLOCK_WRITER_H
#define QBD_REPLICA_STORE_DISK_SUPERBLOCK_WRITER_H

#include "replica/store/disk/superblock.h"

struct superblock_writer {
    struct dev *dev;
    struct superblock now, next; /* in force; being written */
    struct buf *copies;          /* a check's */
    struct io_op op;
    struct iovec iov;
    struct list waiting; /* struct superblock_writer_request; the first is under way */
};

enum superblock_op {
    SUPERBLOCK_WRITER_FLUSH, /* what was read of the superblock is durable */
    SUPERBLOCK_WRITER_GROW,  /* the shard has one more extent */
    SUPERBLOCK_WRITER_CHECK, /* reads all copies back, and writes them anew when one is not as it
                                should be */
};

/* Embedded in its owner's struct: the keeper's until fn. */
struct superblock_writer_request {
    /* set by the caller */
    enum superblock_op op;
    unsigned shard;
    void (*fn)(struct superblock_writer_request
                   *q); /* in the caller's loop; never from inside superblock_writer_submit() */
    /* results */
    int err;
    unsigned n_damaged;    /* copies */
    struct superblock now; /* in force since */
    /* the keeper's */
    struct superblock_writer *superblock_writer;
    struct reactor *from;
    struct reactor_msg msg;
    struct list link;
};

void superblock_writer_init(struct superblock_writer *k, struct dev *dev,
                            const struct superblock *now);
/* From any reactor of the process. */
void superblock_writer_submit(struct superblock_writer *k, struct reactor *from,
                              struct superblock_writer_request *q);

#endif
