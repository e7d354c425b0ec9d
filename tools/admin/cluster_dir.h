/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The directory of a local cluster.
 *
 *   DIR/cluster.conf     the daemons' configuration (base/daemon/config.h)
 *   DIR/local.json       settings of qbd local: front ends, sizes, the group's founding members
 *   DIR/run/             sockets and pid files
 *   DIR/logs/NAME.log    a component's log
 *   DIR/pki/             with TLS: the CA and each component's credentials (tools/admin/pki.h)
 *   DIR/data/NAME/       a replica's data; missing if it is lost or not formatted yet
 *   DIR/data/NAME.wiped  the data is missing because qbd local wipe removed it
 *   DIR/UUID.retired     qbd recover retired the disk with this identity, so it is never started
 *
 * Changes to several files are ordered. If a command is killed between any two of them, the next
 * command still understands the directory.
 *
 * Unless stated otherwise, a function that takes `why` returns 0, or -1 with the reason in `why`.
 */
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
    char dir[PATH_MAX]; /* absolute */
    /*
     * A path to DIR/run that is short enough for a socket address: DIR/run itself, or a symbolic
     * link to it.
     */
    char run[CONFIG_ADDRESS_MAX];
    uint64_t wal_size_bytes, extent_size_bytes;
    uint32_t threads; /* threads per daemon, and shards per replica */
    struct cluster_config conf;
    uint32_t n_frontends;
    struct local_frontend frontends[FRONTENDS_MAX];
    bool created; /* the volume's group exists on all founding members */
    struct membership founding;
};

/*
 * Clears *d and stores the absolute path of `dir` in it. Sets *ret_exists to whether the directory
 * contains a cluster.
 */
MUST_USE int cluster_dir_locate(struct cluster_dir *d, const char *dir, bool *ret_exists,
                                struct why *why);
/* Reads local.json and cluster.conf from d->dir. Refuses a copy of another cluster's directory. */
MUST_USE int cluster_dir_load(struct cluster_dir *d, struct why *why);
/* Writes cluster.conf and local.json. */
MUST_USE int cluster_dir_save(const struct cluster_dir *d, struct why *why);
/*
 * Fails if the data of so many replicas is missing, without having been wiped, that the rest is no
 * majority. Such data is more likely unmounted than lost, and formatting the replicas again would
 * orphan it.
 */
MUST_USE int cluster_check_data(const struct cluster_dir *d, struct why *why);
/*
 * Fails if other users can write to the directory. They could plant links and pids that make the
 * caller overwrite any file or kill any process. A missing directory passes.
 */
MUST_USE int cluster_dir_check_owner(const struct cluster_dir *d, struct why *why);
/* Creates DIR and its subdirectories, and ensures that d->run leads to DIR/run. */
MUST_USE int cluster_dir_prepare(struct cluster_dir *d, struct why *why);
/*
 * Fails if the directory contains unrelated files. It may be missing, empty, or left over from a
 * failed first start.
 */
MUST_USE int cluster_dir_check_vacant(const struct cluster_dir *d, struct why *why);
/* Removes d->run if it is a symbolic link to DIR/run. */
void cluster_dir_unlink_run(const struct cluster_dir *d);
/*
 * Takes the lock that lets only one command at a time change the cluster. Returns a descriptor, or
 * -1. Closing the descriptor releases the lock.
 */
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
/*
 * Fails if the state of a component's process cannot be determined. cluster_process reports such a
 * component as gone.
 */
MUST_USE int cluster_check_processes(const struct cluster_dir *d, struct why *why);
/* Writes "unix:RUN/NAME.SUFFIX" to `ret`. */
void cluster_socket_address(const struct cluster_dir *d, const char *name, const char *suffix,
                            char ret[CONFIG_ADDRESS_MAX]);

/*
 * Adds a replica with the next free name to *d, in memory only. *ret points into *d. Fails if there
 * are too many replicas.
 */
MUST_USE int cluster_add_replica(struct cluster_dir *d, struct replica_config **ret,
                                 struct why *why);
/* Adds a front end in the same way. Set `tls` if the cluster uses TLS or is about to use it. */
MUST_USE int cluster_add_frontend(struct cluster_dir *d, const char *volume, bool tls,
                                  struct local_frontend **ret, struct why *why);

#endif
