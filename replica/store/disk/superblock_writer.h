/* Who writes the superblock of a running replica: one for all of its shards, in the loop of the first (docs/internals/threads.md section 3).
 *
 * What always holds: one request at a time is at the device, in the order in which they came; what is counted is durable before anybody hears of it. */
#ifndef QBD_REPLICA_STORE_DISK_SUPERBLOCK_WRITER_H
#define QBD_REPLICA_STORE_DISK_SUPERBLOCK_WRITER_H

#include "replica/store/disk/superblock.h"

struct keeper {
    struct dev *dev;
    struct superblock now, next; /* in force; being written */
    struct buf *copies;          /* a check's */
    struct io_op op;
    struct iovec iov;
    struct list waiting; /* struct keeper_request; the first is under way */
};

enum keeper_wish {
    KEEPER_FLUSH, /* what was read of the superblock is durable */
    KEEPER_GROW,  /* the shard has one more extent */
    KEEPER_CHECK, /* reads all copies back, and writes them anew when one is not as it should be */
};

/* Embedded in its owner's struct: the keeper's until fn. */
struct keeper_request {
    /* set by the caller */
    enum keeper_wish wish;
    unsigned shard;
    void (*fn)(struct keeper_request *q); /* in the caller's loop; never from inside keeper_ask() */
    /* results */
    int err;
    unsigned n_damaged;    /* copies */
    struct superblock now; /* in force since */
    /* the keeper's */
    struct keeper *keeper;
    struct reactor *from;
    struct reactor_msg msg;
    struct list link;
};

void keeper_init(struct keeper *k, struct dev *dev, const struct superblock *now);
/* From any reactor of the process. */
void keeper_ask(struct keeper *k, struct reactor *from, struct keeper_request *q);

#endif
