/* SPDX-License-Identifier: Apache-2.0 */
/* Reads of what a replica needs to start: log, roots, checkpoint, superblock. A bad sector costs
 * what stands in it, not what stands beside it. */
#ifndef QBD_REPLICA_STORE_DISK_SALVAGE_H
#define QBD_REPLICA_STORE_DISK_SALVAGE_H

#include "base/io/io.h"

/* Embedded in its owner's struct: the read's until fn. */
struct salvage {
    /* results */
    int err;            /* 0, or -errno: nothing of it counts */
    uint32_t n_damaged; /* pages that the medium does not give: in their place stand bytes that are
                           no header, no root and no copy of anything */
    uint64_t len;
    /* its own */
    void (*fn)(struct salvage *s);
    struct dev *dev;
    uint8_t *to;
    uint64_t off, at;
    unsigned failures, silences;
    struct io_op op;
    struct iovec iov;
};

/* Reads len bytes at off, as dev_read does; fn follows. Nothing else may write to the device
 * meanwhile. */
void salvage_read(struct salvage *s, struct dev *dev, uint64_t off, void *to, uint64_t len,
                  void (*fn)(struct salvage *s));
/* Is this the filler that salvage_read() puts in the place of an unreadable 4 KiB page? */
bool salvage_is_filler(const uint8_t *page);

#endif
