/* SPDX-License-Identifier: Apache-2.0 */
/* Serves a backup over NBD, without a cluster (docs/guide/backup.md#open-a-backup). nbdkit is the
 * server. The plugin in tools/nbdkit reads the backup, and keeps the writes in a file. */
#ifndef QBD_TOOLS_BACKUP_OPEN_H
#define QBD_TOOLS_BACKUP_OPEN_H

#include <sys/un.h>

#include "tools/backup/lock.h"

/* The plugin finds this struct in a file in memory, followed by the encoded manifest. The keys are
 * thus in no argument and no variable, and the key file is read only once, so it may be a pipe. */
#define OPEN_HANDOVER_FD 3
struct open_handover {
    char version[NAME_MAX_BYTES]; /* QBD_VERSION. The other fields may differ between versions. */
    char target[PATH_MAX];
    struct seal_keys keys;
    struct tag lineage;
    bool had_config, is_paused;
};

#define OPEN_SOCKET_BYTES sizeof((struct sockaddr_un){0}.sun_path)

/* It must not be moved while the backup is open. */
struct open_backup {
    char socket[OPEN_SOCKET_BYTES]; /* In a directory that only this user can enter. */
    char uri[3 * OPEN_SOCKET_BYTES + 32];
    bool is_locked; /* Otherwise the target has refused the lock, and a prune can free the data. */

    /* The remaining fields are private. */
    char directory[OPEN_SOCKET_BYTES - 8];
    struct lock lock;
    pid_t server;
};

/* The caller has called task_begin(), and the backup is loaded. Returns 0 when the socket serves
 * the backup, or -1 with the reason in `why`. Call open_backup_stop() in both cases. */
MUST_USE int open_backup_start(struct open_backup *o, struct repo *repo, const struct backup *b,
                               struct why *why);
/* Returns 0 after a signal to this process, or -1 with the reason if the server has ended. */
MUST_USE int open_backup_wait(struct open_backup *o, struct why *why);
/* Disconnects the clients, discards their writes, and releases the lock. */
void open_backup_stop(struct open_backup *o);

#endif
