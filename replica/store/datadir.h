/* SPDX-License-Identifier: Apache-2.0 */
/* A replica's data directory on the host's file system. `qbd-replica format` creates it, and the
 * daemon opens and locks it. */
#ifndef QBD_REPLICA_STORE_DATADIR_H
#define QBD_REPLICA_STORE_DATADIR_H

#include "base/uring/uring.h"
#include "base/util/why.h"
#include "replica/store/store.h"

struct datadir {
    struct superblock superblock;
    struct store_devices shard[SHARDS_MAX]; /* All fields but superblock_writer are set. */
};

struct datadir_geometry {
    uint64_t wal_bytes;      /* For each shard: 64 MiB to 64 GiB, a multiple of 1 MiB. */
    uint64_t extent_bytes;   /* 64 MiB to 64 GiB, a multiple of 1 MiB. 0 selects a size. */
    uint64_t capacity_bytes; /* For all shards together. 0 means until the file system is full. */
    unsigned shards;         /* 0 means 1. */
};

/* Sets sb->meta for shards that grow up to shard_bytes. Also sets sb->extent_bytes if it is 0. */
void datadir_choose_geometry(struct superblock *sb, uint64_t shard_bytes);

/* Formats the directory and runs the reactor until the result is durable. No file stays open. The
 * remains of an interrupted format are replaced.
 *
 * Returns 0, or -errno with a sentence in `why`. A directory that holds data is left unchanged and
 * gives -EEXIST. That is the case if it has a complete format, a newer version's format, or a WAL
 * that has been written to, even if the superblock is lost. */
MUST_USE int datadir_format(struct reactor *r, const char *path, const struct uuid *cluster,
                            const struct uuid *identity, const char *name,
                            const struct datadir_geometry *g, struct why *why);

/* Reads the superblock without a lock or a reactor. Returns false if there is no usable
 * superblock. */
bool datadir_peek(const char *path, struct superblock *ret);
/* Returns the number of shards, for callers that need it before a reactor exists. Returns 1 if the
 * number cannot be determined; datadir_open() then reports the reason. */
unsigned datadir_count_shards(const char *path);
/* Locks the directory and opens all its files. None of the n reactors may be running. Shard k is
 * opened for reactors[k % n]. `cluster` and `name` are the values that the caller expects.
 *
 * Returns 0, or -errno with a sentence in `why`: the directory belongs to another cluster or
 * replica, has an unknown format, is locked by a running daemon, or does not exist. -ENOENT or
 * -EBADMSG with a usable superblock means that another file is missing or truncated. */
MUST_USE int datadir_open(struct reactor *const *reactors, unsigned n, const char *path,
                          const struct uuid *cluster, const char *name, struct datadir *ret,
                          struct why *why);
/* Like datadir_open(), for stores that salvage. It changes nothing, and accepts any owner. The
 * reads of a missing or truncated file fail later. Returns 0, or -errno with a sentence in `why`.
 */
MUST_USE int datadir_open_read_only(struct reactor *r, const char *path, struct datadir *ret,
                                    struct why *why);
/* Closes all files and releases the lock. A second call does nothing. */
void datadir_close(struct datadir *d);

/* Returns the most bytes that the extents of all shards can have. */
uint64_t datadir_limit_bytes(const struct superblock *sb);
/* These functions change a directory that is open with one reactor and has no store. The caller
 * must close it afterwards. A crash leaves the old or the new state. They return 0 or -1. */
/* Raises the capacity. With 0, it becomes what a format would choose for the file system. */
MUST_USE int datadir_grow(struct datadir *d, const char *path, uint64_t capacity_bytes,
                          struct why *why);
/* Gives the disk a new identity, under which its members are quarantined. */
MUST_USE int datadir_quarantine(struct datadir *d, const char *path, struct why *why);

#endif
