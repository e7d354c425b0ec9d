/* SPDX-License-Identifier: Apache-2.0 */
/* Checks every second that a restart would find the files that this replica has open
 * (docs/guide/recovery.md#rescue-a-replica-whose-storage-is-gone).
 *
 * Writes to a deleted or detached file succeed, but they do not survive the process. While the
 * storage of any shard is lost, the replica therefore serves no front end and casts no vote. It
 * keeps running, because its descriptors may be the only way to the data, and it still sends data
 * to other replicas. It votes again when the same files are back under their names. */
#ifndef QBD_REPLICA_SERVER_STORAGE_WATCH_H
#define QBD_REPLICA_SERVER_STORAGE_WATCH_H

#include "replica/server/symptoms.h"

/* The time from the end of one check to the start of the next. */
#define STORAGE_CHECK_NS NS_PER_S

struct replica;
struct json_t;

struct storage_watch {
    struct replica *replica;
    struct dir *dir;
    struct symptoms *symptoms;
    struct timer timer;
    struct dir_check_op check;
    uint64_t free_bytes; /* Of the file system at the last check, or UINT64_MAX. */
    bool checking;
    uint64_t started_ns;        /* When the last check started. */
    int check_err;              /* -errno if the last check was incomplete. */
    struct dir_finding finding; /* The finding about the files of this shard. */
};

void storage_watch_init(struct replica *r, struct dir *dir, struct dev *meta);
void storage_watch_free(struct replica *r);
void storage_watch_start(struct replica *r);
/* A check that is under way still completes, and delays the close. */
void storage_watch_stop(struct replica *r);
/* Returns how long the check that is under way has taken, or 0. A check hangs while the file system
 * is frozen or its server is gone. */
uint64_t storage_watch_wait_ns(const struct replica *r);
/* Appends this shard's finding, if any, to the JSON array of the status. */
void storage_watch_add_problem(const struct replica *r, struct json_t *problems);

#endif
