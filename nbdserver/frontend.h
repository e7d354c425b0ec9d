/* A front end as a process has it: its command line, credentials, services and listeners, on the threads that it is given.
 *
 * qbd-nbdserver is nothing else (main.c). A replica's daemon can have one beside itself (docs/operations.md, "A front end in a replica's process"). */
#ifndef QBD_NBDSERVER_FRONTEND_H
#define QBD_NBDSERVER_FRONTEND_H

#include "base/daemon.h"
#include "base/uring.h"
#include "nbdserver/team.h"

struct frontend_arguments {
    const char *config, *name, *status, *tls_as, *user;
    const char *listen[SERVICE_LISTENERS_MAX];
    unsigned n_listen;
    const char *volume[CONFIG_VOLUMES_MAX];
    unsigned n_volumes;
    enum log_level log_level;
    unsigned spin_us, threads;
    uint64_t payload_limit, fail_after_ms;
    bool tls, tls_required, tls_said, any_client;
    const char *certificates, *psk;
};

struct frontend {
    struct frontend_arguments *arguments;
    struct uring_team *threads;
    unsigned n; /* of services, each on a thread of its own */
    struct cluster_config config;
    struct daemon_tls cluster_tls, client_tls;
    bool client_tls_is_cluster;
    struct service service[REACTORS_MAX];
    struct team team;
    void (*stopped)(void *user);
    void *stopped_user;
};

/* qbd-nbdserver's. What is wrong ends the program, with a line that says so. */
void frontend_arguments(int argc, char **argv, struct frontend_arguments *ret);

/* Reads the configuration and the credentials; a stays the caller's and lives as long as f. threads: how many there will be at most. -errno or -1, with
 * a line in the log, as all that follows. */
MUST_USE int frontend_load(struct frontend *f, struct frontend_arguments *a, unsigned threads);
/* What each thread's arena needs for it. */
uint64_t frontend_arena_bytes(const struct frontend *f);
/* Listens and serves. In the first thread, while none of the loops runs, or when that is the only one. */
MUST_USE int frontend_start(struct frontend *f, struct uring_team *threads);

/* In the first's loop. */
void frontend_reload_tls(struct frontend *f);
/* In order: no new requests, those under way complete, leases are released; then done is called. */
void frontend_stop(struct frontend *f, void (*done)(void *user), void *user);

#endif
