/* SPDX-License-Identifier: Apache-2.0 */
/* What both daemons' main() do alike. */
#ifndef QBD_BASE_DAEMON_DAEMON_H
#define QBD_BASE_DAEMON_DAEMON_H

#include <argp.h>

#include "base/daemon/config.h"
#include "base/io/io.h"
#include "base/util/log.h"
#include "base/tls/tls.h"

/* --version and arguments that both have. What is wrong ends the program, with a line that says so
 * and status 1. */
void daemon_arguments(const struct argp *argp, int argc, char **argv, void *input);
void daemon_take_log_level(struct argp_state *state, const char *arg, enum log_level *ret);
void daemon_take_spin(struct argp_state *state, const char *arg, unsigned *ret_us);
#define DAEMON_SPIN_HELP                                                                        \
    "Poll for up to N microseconds before sleeping while requests arrive in quick succession. " \
    "This lowers latency and uses more CPU (default: 0)"
void daemon_take_name(struct argp_state *state, const char *option, const char *arg,
                      const char **ret);

/* The credentials of a daemon. Says in the log when they will end soon, at once and every day. */
struct daemon_tls {
    struct tls *tls;  /* NULL: it has none, and nothing is done */
    const char *what; /* "the cluster's" */
    struct reactor *reactor;
    struct timer timer;
    bool reloading, reload_again; /* a thread reads the files; another SIGHUP came meanwhile */
    int reload_err;               /* the thread's result, with its reason */
    char reload_why[TLS_WHY_MAX];
};
/* Those of a part of the cluster, when the configuration says `tls`. 0 or -errno, with a line in
 * the log. */
MUST_USE int daemon_tls_open(struct daemon_tls *d, const struct cluster_config *config,
                             const char *name);
void daemon_tls_watch(struct daemon_tls *d, struct reactor *r);
/* For SIGHUP, in the loop of r. Reads the files again in another thread, and logs the outcome. */
void daemon_tls_reload(struct daemon_tls *d, struct reactor *r);

/* Before there are other threads, which inherit it: a daemon may sit under its own /dev/nbd0 and
 * must never wait for page cache that waits for it (store.md §1), so the kernel is asked to let its
 * allocations go without writing back through itself. And as many files may be open as the system
 * lets it. A file that outgrows RLIMIT_FSIZE gives an error from now on, instead of a fatal signal.
 */
void daemon_prepare(void);
/* Behind that, and before anything is opened: gives up root for good, and is that user (NULL: stays
 * who it is). -errno, with a line in the log. */
MUST_USE int daemon_become(const char *user);
#define DAEMON_USER_HELP \
    "Switch from root to this user before opening any file (default: keep the current user)"
/* To the same end as daemon_prepare(), once all is set up: its memory stays. whole: also what has
 * not been used yet, for a program that may lie on the device itself. Returns 0, or -errno if the
 * memory is not locked. */
int daemon_lock_memory(bool whole);
/* Locks the memory, and logs the settings that the daemon really runs with. r is the first of its
 * n_threads reactors. */
void daemon_finish_setup(struct reactor *r, unsigned n_threads,
                         const struct daemon_tls *cluster_tls);

/* Tells the service manager (systemd's Type=notify) that it is up; without one does nothing. It
 * does not wait for the manager. */
void daemon_tell_ready(void);

#endif
