/* SPDX-License-Identifier: Apache-2.0 */
/* Reads that tolerate bad sectors, for the data that a replica needs to start: the WAL, the
 * checkpoint headers, the checkpoint and the superblock. A bad sector loses only its own page, and
 * not the rest of the read. */
#ifndef QBD_REPLICA_STORE_DISK_TOLERANT_READ_H
#define QBD_REPLICA_STORE_DISK_TOLERANT_READ_H

#include "base/io/io.h"

/* The caller embeds this struct and must leave it alone until fn is called. */
struct tolerant_read {
    /* The results. */
    int err; /* 0, or -errno if none of the data is usable. */
    /* The number of unreadable pages. Each is replaced with filler bytes that are not a valid
     * header, checkpoint header or superblock copy. */
    uint32_t n_damaged;
    uint64_t len;
    /* Private to tolerant_read.c. */
    void (*fn)(struct tolerant_read *s);
    struct dev *dev;
    uint8_t *to;
    uint64_t off, at;
    /* For the current page: its failed reads after which a test page was readable, and the test
     * reads that have failed in a row. */
    unsigned failures, failed_tests;
    struct io_op op;
    struct iovec iov;
};

/* Reads len bytes at offset `off` into `to`, like dev_read(), and then calls fn. Nothing may write
 * to the device in the meantime. */
void tolerant_read_start(struct tolerant_read *s, struct dev *dev, uint64_t off, void *to,
                         uint64_t len, void (*fn)(struct tolerant_read *s));
/* Returns true if the 4 KiB page is the filler that tolerant_read_start() substitutes for an
 * unreadable page. */
bool tolerant_read_is_filler(const uint8_t *page);

#endif
