/* SPDX-License-Identifier: Apache-2.0 */
/* Declarations that the subcommands of qbd local share. */
#ifndef QBD_TOOLS_QBD_LOCAL_LOCAL_H
#define QBD_TOOLS_QBD_LOCAL_LOCAL_H

#include "tools/qbd/local/dir.h"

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
    GIVEN_MANAGERS = 1 << 15,
    GIVEN_CAPACITY = 1 << 16,
    GIVEN_WIDE = 1 << 17,
};

#define LOCAL_URI_MAX 2048
#define LOCAL_FILE_SIZE_MIN (UINT64_C(64) << 20) /* For a WAL or an extent. */

struct local_args {
    unsigned given;
    const char *dir, *volume, *listen;
    const char *name; /* the argument after the command, or NULL */
    uint64_t n_replicas, n_nbdservers, n_managers;
    struct host_launch launch;
    struct local_shape shape;
};

/* A numeric option of the first start, which a later start cannot change. */
struct local_number {
    enum local_option bit;
    const char *option;
    uint64_t *wanted; /* It points into the arguments. */
    uint64_t present;
    const char *advice; /* What to do if the two differ. */
};
#define LOCAL_NUMBERS 8
void local_numbers(const struct local_dir *d, struct local_args *a,
                   struct local_number ret[LOCAL_NUMBERS]);

/* The subcommands start, restart and add (tools/qbd/local/start.c). They return 0 or -1. */
MUST_USE int local_start(struct local_dir *d, bool exists, const struct local_args *a,
                         struct why *why);
MUST_USE int local_restart(struct local_dir *d, const struct local_args *a, struct why *why);
MUST_USE int local_add(struct local_dir *d, const struct local_args *a, struct why *why);
/* Gets the URI of an export at the volume's holder, or else at any front end. Returns 0 or -1. */
MUST_USE int local_uri(struct local_dir *d, const char *export, char uri[LOCAL_URI_MAX],
                       struct why *why);

/* Creates the cluster and its first volume (tools/qbd/local/create.c). Returns 0 or -1. */
MUST_USE int local_create(struct local_dir *d, const struct local_args *given, struct why *why);

/* The subcommand status (tools/qbd/local/status.c). */
MUST_USE int local_status(struct local_dir *d, const struct local_args *a, struct why *why);

#endif
