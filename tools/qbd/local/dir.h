/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The directory of a local cluster. It is a host's root directory (tools/qbd/admin/cluster.h) with
 * these additions:
 *
 *   DIR/local.json       the components, and the options of the first start
 *   DIR/run/             sockets and pid files
 *   DIR/logs/NAME.log    a component's log
 *   DIR/ca/, DIR/pki/    with TLS: the CA, and the credentials of the disks' hosts and of a client
 *   DIR/data/NAME/       a replica's data; missing if it is lost or not formatted yet
 *   DIR/data/NAME.wiped  the data is missing because qbd local wipe removed it
 *
 * Changes to several files are ordered. If a command is killed between any two of them, the next
 * command still understands the directory.
 *
 * Unless stated otherwise, a function that takes `why` returns 0, or -1 with the reason in `why`.
 */
#ifndef QBD_TOOLS_QBD_LOCAL_DIR_H
#define QBD_TOOLS_QBD_LOCAL_DIR_H

#include "tools/qbd/admin/cluster.h"
#include "tools/qbd/common/process.h"

#define LOCAL_REPLICAS_MAX 64u
#define LOCAL_FRONTENDS_MAX 16u
#define LOCAL_MANAGERS_MAX 3u
#define LOCAL_COMPONENTS_MAX (LOCAL_REPLICAS_MAX + LOCAL_FRONTENDS_MAX + LOCAL_MANAGERS_MAX)
#define LOCAL_THREADS_MAX 16u
/* The host of the front ends, the managers and the qbd command. replica-N is on host-N. */
#define LOCAL_HOST "local"
#define LOCAL_ATTACHING_FRONTEND "nbdserver-1" /* It has the sockets of qbd attach. */

struct local_kind {
    const char *name; /* The components are NAME-N, and their program is qbd-NAME. */
    enum node_role role;
    uint32_t max;
};
extern const struct local_kind local_replica, local_frontend, local_manager;
const struct local_kind *local_find_kind(const char *name); /* Returns NULL for another name. */

struct local_component {
    const struct local_kind *kind;
    struct node node; /* Its identity is zero unless this command has chosen it. */
};

/* The options with which a cluster is created. */
struct local_shape {
    uint64_t size_bytes, wal_size_bytes, extent_size_bytes, capacity_bytes;
    uint64_t threads; /* Threads per daemon, and shards per replica. */
    uint64_t lease_ms;
};

struct local_dir {
    char dir[PATH_MAX]; /* absolute */
    /*
     * A path to DIR/run that is short enough for a socket address: DIR/run itself, or a symbolic
     * link to it.
     */
    char run[ADDRESS_MAX_BYTES];
    struct local_shape shape;
    bool tls;
    char volume[NAME_MAX_BYTES]; /* The first volume. A user may have deleted or renamed it. */
    uint64_t group;              /* Its id. */
    bool created;                /* The first start has created that volume. */
    uint32_t n;
    struct local_component component[LOCAL_COMPONENTS_MAX];
    struct cluster_handle cluster; /* local_dir_load() opens it, and the caller closes it. */
};

#define local_for_each(c, d) \
    for (__typeof__(&(d)->component[0]) c = (d)->component; c < (d)->component + (d)->n; c++)

/* ---- the directory (dir.c) ---- */

/*
 * Clears *d and stores the absolute path of `dir` in it. Sets *ret_exists to whether the directory
 * contains a cluster.
 */
MUST_USE int local_dir_locate(struct local_dir *d, const char *dir, bool *ret_exists,
                              struct why *why);
/*
 * Fails if other users can write to the directory. They could plant links and pids that make the
 * caller overwrite any file or kill any process. A missing directory passes.
 */
MUST_USE int local_dir_check_owner(const struct local_dir *d, struct why *why);
/* Creates DIR and its subdirectories, and ensures that d->run leads to DIR/run. */
MUST_USE int local_dir_prepare(struct local_dir *d, struct why *why);
/*
 * Fails if the directory contains unrelated files. It may be missing, empty, or left over from a
 * failed first start.
 */
MUST_USE int local_dir_check_vacant(const struct local_dir *d, struct why *why);
/* Removes d->run if it is a symbolic link to DIR/run. */
void local_dir_unlink_run(const struct local_dir *d);
/*
 * Takes the lock that lets only one command at a time change the cluster. Returns a descriptor, or
 * -1. Closing the descriptor releases the lock.
 */
int local_dir_lock(const struct local_dir *d, struct why *why);

struct local_path {
    char s[PATH_MAX + 128];
};
struct local_path local_path(const struct local_dir *d, const char *folder, const char *name,
                             const char *suffix);
bool local_replica_formatted(const struct local_dir *d, const char *replica);
/*
 * Fails if the data of so many replicas is missing, without having been wiped, that the rest is no
 * majority. Such data is more likely unmounted than lost, and formatting the replicas again would
 * orphan it.
 */
MUST_USE int local_check_data(const struct local_dir *d, struct why *why);

/* ---- the components (components.c) ---- */

/* Reads local.json and opens d->cluster. Refuses a copy of another cluster's directory. */
MUST_USE int local_dir_load(struct local_dir *d, struct why *why);
MUST_USE int local_dir_save(const struct local_dir *d, struct why *why);
/* Writes the files of a host's root directory for a new cluster, and opens d->cluster. */
MUST_USE int local_dir_found(struct local_dir *d, struct why *why);

uint32_t local_count(const struct local_dir *d, const struct local_kind *kind);
/* These two functions return a pointer into *d, or NULL. */
struct local_component *local_find(struct local_dir *d, const char *name, struct why *why);
/* Adds a component with the next free name, in memory only. */
struct local_component *local_append(struct local_dir *d, const struct local_kind *kind,
                                     struct why *why);
/* Creates the credentials and the state directory of a component, unless the directory exists. */
MUST_USE int local_ensure_state(struct local_dir *d, struct local_component *c, struct why *why);
/* Changes the NBD address of a stopped front end. The caller must save the directory. */
MUST_USE int local_set_listen(struct local_dir *d, struct local_component *c, const char *address,
                              struct why *why);

struct process local_process(const struct local_dir *d, const char *component);
/*
 * Fails if the state of a component's process cannot be determined. local_process reports such a
 * component as gone.
 */
MUST_USE int local_check_processes(const struct local_dir *d, struct why *why);
/* Returns the STATUS of a component, which the caller owns, or NULL. A replica lists only its
 * member of the first volume. */
json_t *local_ask(const struct local_dir *d, const struct local_component *c, struct why *why);

/* ---- the credentials (tls.c); without TLS, these functions do nothing ---- */

/* Creates the CA, and the credentials of LOCAL_HOST and of a client. */
MUST_USE int local_tls_found(const struct local_dir *d, struct why *why);
/* Issues the credentials of LOCAL_HOST for the present addresses of the front ends. */
MUST_USE int local_tls_issue_own(const struct local_dir *d, struct why *why);
MUST_USE int local_tls_issue_storage(const struct local_dir *d, const char *host, struct why *why);
/* Returns the directory of the client's credentials, stored in *ret, or NULL without TLS. */
const char *local_tls_client(const struct local_dir *d, struct local_path *ret);

#endif
