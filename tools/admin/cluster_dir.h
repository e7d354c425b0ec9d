/* SPDX-License-Identifier: Apache-2.0 */
/* The directory of a local cluster: what is in it, and its two files.
 *
 *   DIR/cluster.conf    what the daemons read (base/daemon/config.h)
 *   DIR/local.json      what only qbd local needs: front ends, sizes, the group's founding members
 *   DIR/run/            sockets and pid files         DIR/logs/NAME.log
 *   DIR/pki/            with TLS: the authority, and what each component has (tools/admin/pki.h)
 *   DIR/data/NAME/      a replica's data; that it is missing means: lost, or not formatted yet
 *   DIR/data/NAME.wiped it is missing because qbd local wipe removed it
 *   DIR/UUID.given-up   qbd recover gave up the disk with this identity, so it is never started
 *
 * A change to several of them is ordered so that being killed between any two leaves a directory
 * that the next command understands. */
#ifndef QBD_TOOLS_ADMIN_CLUSTER_DIR_H
#define QBD_TOOLS_ADMIN_CLUSTER_DIR_H

#include "base/daemon/config.h"
#include "tools/common/process.h"

#include <limits.h>

#define FRONTENDS_MAX 16
#define LOCAL_THREADS_MAX 16u
#define LOCAL_VOLUME_GROUP 1u

struct local_frontend {
    char name[NAME_MAX_BYTES];
    char volume[NAME_MAX_BYTES];
    char listen[CONFIG_ADDRESS_MAX]; /* its NBD address */
};

struct cluster_dir {
    char dir[PATH_MAX];           /* absolute */
    char run[CONFIG_ADDRESS_MAX]; /* a path of DIR/run that is short enough for a socket's address:
                                     itself, or a symbolic link to it */
    uint64_t wal_size_bytes, extent_size_bytes;
    uint32_t threads; /* of each daemon, and shards of each replica */
    struct cluster_config conf;
    uint32_t n_frontends;
    struct local_frontend frontends[FRONTENDS_MAX];
    bool created; /* the volume's group exists at all founding members */
    struct membership founding;
};

/* Absolute path of dir, and whether it holds a cluster. 0 or -1. */
MUST_USE int cluster_dir_locate(struct cluster_dir *d, const char *dir, bool *ret_exists,
                                struct why *why);
/* Refuses a copy of another cluster's directory. */
MUST_USE int cluster_dir_load(struct cluster_dir *d, struct why *why);
/* Writes both files. */
MUST_USE int cluster_dir_save(const struct cluster_dir *d, struct why *why);
/* Refuses when fewer than a majority of the volume's replicas have their data, and nobody wiped the
 * others': these are more likely out of reach than lost, and would be nobody's once their replicas
 * were formatted anew. */
MUST_USE int cluster_check_data(const struct cluster_dir *d, struct why *why);
/* Refuses a directory that others can write into: links and pids in it would have the caller write
 * to, and end, what they like. Missing is fine. */
MUST_USE int cluster_dir_check_owner(const struct cluster_dir *d, struct why *why);
/* Makes DIR and its folders, and sees to it that d->run leads to DIR/run. */
MUST_USE int cluster_dir_prepare(struct cluster_dir *d, struct why *why);
/* Refuses a directory that holds something else; missing, empty, or left by a failed first start is
 * fine. */
MUST_USE int cluster_dir_check_vacant(const struct cluster_dir *d, struct why *why);
/* Takes the link away when it was needed. */
void cluster_dir_unlink_run(const struct cluster_dir *d);
/* One command at a time changes a cluster. Returns a descriptor (close it to let go), or -1. */
int cluster_dir_lock(const struct cluster_dir *d, struct why *why);

struct cluster_path {
    char s[PATH_MAX + 128];
};
struct cluster_path cluster_path(const struct cluster_dir *d, const char *folder, const char *name,
                                 const char *suffix);
struct cluster_path cluster_retired_path(const struct cluster_dir *d, const struct uuid *identity);
bool cluster_replica_formatted(const struct cluster_dir *d, const char *replica);
struct local_frontend *cluster_find_frontend(struct cluster_dir *d, const char *name);
struct process cluster_process(const struct cluster_dir *d, const char *component);
/* -1 if it cannot be told whether some component runs. cluster_process reports such a component as
 * gone. */
MUST_USE int cluster_check_processes(const struct cluster_dir *d, struct why *why);
/* "unix:RUN/NAME.SUFFIX" */
void cluster_socket_address(const struct cluster_dir *d, const char *name, const char *suffix,
                            char ret[CONFIG_ADDRESS_MAX]);

/* Adds a member to the in-memory description; 0 or -1 (too many). Names are the next free ones. */
MUST_USE int cluster_add_replica(struct cluster_dir *d, struct replica_config **ret,
                                 struct why *why);
/* tls: of a cluster that has it, or is to have it. */
MUST_USE int cluster_add_frontend(struct cluster_dir *d, const char *volume, bool tls,
                                  struct local_frontend **ret, struct why *why);

#endif
