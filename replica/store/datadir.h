/* SPDX-License-Identifier: Apache-2.0 */
/* A replica's data directory on the host's file system: made by `qbd-replica format`, opened and
 * locked by the daemon. */
#ifndef QBD_REPLICA_STORE_DATADIR_H
#define QBD_REPLICA_STORE_DATADIR_H

#include "base/uring/uring.h"
#include "replica/store/store.h"

struct datadir {
    struct superblock superblock;
    struct store_devices shard[SHARDS_MAX]; /* but for the keeper */
};

struct datadir_geometry {
    uint64_t wal_bytes;      /* of each shard; 64 MiB .. 64 GiB, a multiple of 1 MiB */
    uint64_t extent_bytes;   /* 64 MiB .. 64 GiB, a multiple of 1 MiB */
    uint64_t capacity_bytes; /* of all shards; 0: until the file system is full */
    unsigned shards;         /* 0: one */
};

/* Runs the reactor until the directory is formatted, durably; nothing of it stays open. One that
 * holds data (-EEXIST: a complete format, a newer version's, or a log that something was written
 * to, though its superblock is lost) is refused and left as it is; what an interrupted format left
 * is made anew. why: a sentence on failure. */
MUST_USE int datadir_format(struct reactor *r, const char *path, const struct uuid *cluster,
                            const struct uuid *identity, const char *name,
                            const struct datadir_geometry *g, char why[256]);

/* NULL, or a warning that the directory's file system does not keep its data, as tmpfs does not
 * across a reboot. */
const char *datadir_volatile_warning(const char *path);

/* Reads the superblock without a lock or a reactor. False: there is no usable one. */
bool datadir_peek(const char *path, struct superblock *ret);
/* How many shards it has, for who must know that before there is a reactor; 1 when it can't be
 * told: datadir_open() says why. */
unsigned datadir_count_shards(const char *path);
/* Locks and opens everything; none of the n reactors runs. Shard k is for reactors[k % n]. cluster,
 * name: what the caller expects. -errno and why: another cluster's, another replica's, an unknown
 * format, held by a running daemon, not there. -ENOENT or -EBADMSG although the superblock is
 * usable: another file is missing or truncated. */
MUST_USE int datadir_open(struct reactor *const *reactors, unsigned n, const char *path,
                          const struct uuid *cluster, const char *name, struct datadir *ret,
                          char why[256]);
void datadir_close(struct datadir *d);

#endif
