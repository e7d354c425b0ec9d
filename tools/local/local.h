/* SPDX-License-Identifier: Apache-2.0 */
/* Declarations that the subcommands of qbd local share. */
#ifndef QBD_TOOLS_LOCAL_LOCAL_H
#define QBD_TOOLS_LOCAL_LOCAL_H

#include "tools/admin/cluster_dir.h"

/* The bits of local_args.given, one for each option that appears on the command line. */
enum local_option {
    GIVEN_REPLICAS = 1 << 0,
    GIVEN_NBDSERVERS = 1 << 1,
    GIVEN_VOLUME = 1 << 2,
    GIVEN_SIZE = 1 << 3,
    GIVEN_LISTEN = 1 << 4,
    GIVEN_JSON = 1 << 5,
    GIVEN_WAL_SIZE = 1 << 6,
    GIVEN_EXTENT_SIZE = 1 << 7,
    GIVEN_LEASE = 1 << 8,
    GIVEN_TIMEOUT = 1 << 9,
    GIVEN_LOG_LEVEL = 1 << 10,
    GIVEN_BIN_DIR = 1 << 11,
    GIVEN_THREADS = 1 << 12,
    GIVEN_TLS = 1 << 13,
    GIVEN_NO_POLLING = 1 << 14,
};

#define LOCAL_URI_MAX 2048

struct local_args {
    unsigned given;
    const char *dir, *volume, *listen, *log_level, *bin_dir;
    const char *name; /* the argument after the command, or NULL */
    uint32_t n_replicas, n_nbdservers, threads, lease_ms, timeout_ms;
    uint64_t size_bytes, wal_size_bytes, extent_size_bytes;
};

/* The subcommands start, restart and add (tools/local/start.c). They return 0 or -1. */
MUST_USE int local_start(struct cluster_dir *d, bool exists, const struct local_args *a,
                         struct why *why);
MUST_USE int local_restart(struct cluster_dir *d, const struct local_args *a, struct why *why);
MUST_USE int local_add(struct cluster_dir *d, const struct local_args *a, struct why *why);
/*
 * Writes the URI of the volume's holder to `buf`, or that of its first front end if no holder is
 * found. Returns false if the volume has no front end.
 */
bool local_uri(struct cluster_dir *d, const char *volume, char *buf, size_t cap);

/*
 * local_tls_found creates the CA of a new cluster, and credentials for all its components, an
 * operator and a client. local_tls_add issues credentials for one more component. Both return 0 or
 * -1 (tools/local/tls.c).
 */
MUST_USE int local_tls_found(struct cluster_dir *d, struct why *why);
MUST_USE int local_tls_add(const struct cluster_dir *d, const char *unit, const char *name,
                           struct why *why);
/* Returns the directory of the client's credentials, stored in *ret, or NULL without TLS. */
const char *local_tls_client(const struct cluster_dir *d, struct cluster_path *ret);

/* The subcommand status (tools/local/status.c). */
MUST_USE int local_status(struct cluster_dir *d, const struct local_args *a, struct why *why);

#endif
