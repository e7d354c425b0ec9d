/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The directory of a local cluster. It is a host directory (tools/lib/admin/cluster.h) with
 * these additions:
 *
 *   DIR/local.json       the number of components, and the options of the first start
 *   DIR/run/NAME.nbd     a front end's socket for NBD clients
 *   DIR/pki/             the credentials of the replicas and of a client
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

#include "tools/lib/admin/cluster.h"
#include "tools/host/setup/nodes.h"
#include "tools/host/setup/service.h"

#define LOCAL_REPLICAS_MAX 64u
#define LOCAL_FRONTENDS_MAX 16u
#define LOCAL_MANAGERS_MAX 3u
#define LOCAL_COMPONENTS_MAX (LOCAL_REPLICAS_MAX + LOCAL_FRONTENDS_MAX + LOCAL_MANAGERS_MAX)
#define LOCAL_THREADS_MAX 16u
/* The host of the front ends, the managers and the qbd command. replica-N is on host-N. */
#define LOCAL_HOST "local"
#define LOCAL_CLIENT_TLS "pki/client"

struct local_kind {
    const char *name; /* The components are NAME-N. */
    enum node_role role;
    uint32_t max;
};
extern const struct local_kind local_replica, local_frontend, local_manager;
const struct local_kind *local_find_kind(const char *name); /* Returns NULL for another name. */

struct local_component {
    const struct local_kind *kind;
    struct node node; /* Without a state directory, it has no identity and no address. */
    bool has_state;
};

/* The options with which a cluster is created. */
struct local_shape {
    uint64_t size_bytes, lease_ms;
    bool has_witness; /* The third disk takes only witnesses, and does not count for --replicas. */
    struct disk_format disk; /* Each daemon has as many threads as a disk has shards. */
};

struct local_dir {
    struct host host;
    /*
     * A path to DIR/run that is short enough for a socket address: DIR/run itself, or a symbolic
     * link to it.
     */
    char run[ADDRESS_MAX_BYTES];
    struct local_shape shape;
    bool tls;                       /* NBD clients and browsers need TLS too. */
    char listen[ADDRESS_MAX_BYTES]; /* The value of --listen, or "". */
    char volume[NAME_MAX_BYTES];    /* The first volume. A user may have deleted or renamed it. */
    uint64_t group;                 /* Its id. */
    bool created;                   /* The first start has created that volume. */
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
 * caller overwrite any file or kill any process. A missing directory passes. The caller's primary
 * group is trusted, even if it has other members.
 */
MUST_USE int local_dir_check_owner(const struct local_dir *d, struct why *why);
/* Creates DIR and DIR/run, and ensures that d->run leads to DIR/run. */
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

/* Returns false if the data directory is missing or was wiped. */
bool local_replica_formatted(const struct local_dir *d, const char *replica);
/*
 * Fails if the data of so many replicas is missing, without having been wiped, that the rest is no
 * majority. Such data is more likely unmounted than lost, and formatting the replicas again would
 * abandon it.
 */
MUST_USE int local_check_data(const struct local_dir *d, struct why *why);

/* ---- the components (components.c) ---- */

/* Reads local.json and opens d->cluster. Refuses a copy of another cluster's directory. */
MUST_USE int local_dir_load(struct local_dir *d, struct why *why);
MUST_USE int local_dir_save(const struct local_dir *d, struct why *why);

uint32_t local_count(const struct local_dir *d, const struct local_kind *kind);
/* These two functions return a pointer into *d, or NULL. */
struct local_component *local_find(struct local_dir *d, const char *name, struct why *why);
/* Adds a component with the next free name, in memory only. */
struct local_component *local_append(struct local_dir *d, const struct local_kind *kind,
                                     struct why *why);
/* This front end takes --listen, and has the sockets of qbd attach. */
struct local_component *local_first_frontend(struct local_dir *d);

/* local_dir_load() has checked that the state of each process can be determined. */
struct process local_process(const struct local_dir *d, const struct local_component *c);
/* Kills one daemon, or all daemons at the same time if `only` is NULL, and waits for their end. */
MUST_USE int local_kill(const struct local_dir *d, const struct local_component *only,
                        struct why *why);
/* Returns the STATUS of a component, which the caller owns, or NULL. A replica lists only its
 * member of the first volume. */
json_t *local_ask(const struct local_dir *d, const struct local_component *c, struct why *why);

/* ---- starting components with tools/host/setup/ (launch.c) ---- */

/* Issues the certificates that are missing or old. */
MUST_USE int local_ensure_credentials(const struct local_dir *d, struct why *why);
/* Makes a stopped component ready to start. It creates a missing state directory or disk, and
 * replaces the ports that other programs have taken. */
MUST_USE int local_provision(struct local_dir *d, struct local_component *c, struct why *why);
/* Gives the address book of this command to all stopped daemons. */
MUST_USE int local_share_book(const struct local_dir *d, struct why *why);
/* Provisions and starts a stopped component, and waits until it is ready. */
MUST_USE int local_launch(struct local_dir *d, struct local_component *c, struct why *why);

#endif
