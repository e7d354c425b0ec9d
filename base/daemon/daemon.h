/* SPDX-License-Identifier: Apache-2.0 */
/* Startup code that the main() functions of all daemons share. */
#ifndef QBD_BASE_DAEMON_DAEMON_H
#define QBD_BASE_DAEMON_DAEMON_H

#include "base/io/io.h"
#include "base/process/options.h"
#include "base/log/log.h"
#include "base/tls/tls.h"

/* The options that all daemons have. */
struct daemon_options {
    const char *state, *user; /* NULL unless they are given. */
    enum log_level log_level;
};
/* Like options_parse(), and adds these options and --version. *ret must be zeroed. --state is
 * required unless there is an argument, such as the verb of qbd-replica format. */
char **daemon_parse_options(struct command_line line, int argc, char **argv,
                            struct daemon_options *ret);
#define DAEMON_LOG_LEVELS "error|warning|info|debug"
#define DAEMON_NO_POLLING_HELP                                                                  \
    "Always sleep between requests instead of polling briefly. This saves CPU time and raises " \
    "the latency at low queue depths"

/* A daemon's TLS credentials. daemon_tls_watch() checks them at once and then daily, and logs a
 * warning if they expire soon. */
struct daemon_tls {
    struct tls *tls;  /* NULL without credentials; watching and reloading then do nothing */
    const char *what; /* names the credentials in messages, for example "the cluster's" */
    struct reactor *reactor;
    struct timer timer;
    bool reloading, reload_again; /* a thread reads the files; another SIGHUP came meanwhile */
    int reload_err;               /* the thread's result, with its reason */
    struct why reload_why;
};
void daemon_tls_watch(struct daemon_tls *d, struct reactor *r);
/* Handles SIGHUP: reloads the files in another thread and logs the outcome. Call it in r's loop. */
void daemon_tls_reload(struct daemon_tls *d, struct reactor *r);

/* Prepares the process. Call it before other threads exist, so that they inherit the settings.
 * - It asks the kernel not to make the daemon's allocations wait for page cache writeback. The
 *   daemon may serve a local /dev/nbd0, whose writeback waits for the daemon
 *   (docs/internals/store.md#1-the-io-boundary).
 * - It makes free() return large allocations to the system.
 * - It raises the limit of open files as far as the system allows.
 * - It makes a write beyond RLIMIT_FSIZE return an error instead of raising a fatal signal. */
void daemon_prepare(void);
/* Drops root privileges permanently and switches to `user`. Does nothing if user is NULL. Call it
 * after daemon_prepare() and before opening anything. Returns 0, or -errno after logging it.
 * Without a user, it refuses to stay root if `dir` belongs to another user. */
MUST_USE int daemon_become(const char *user, const char *dir);
/* Locks the process's memory, to avoid the same deadlock as daemon_prepare(). Call it when the
 * setup is complete. Returns 0, or -errno if the memory is not locked. */
int daemon_lock_memory(void);
/* Locks the memory and logs the daemon's effective settings. r is the first of its n_threads
 * reactors. */
void daemon_finish_setup(struct reactor *r, unsigned n_threads);

/* Tells the service manager (systemd's Type=notify) that the daemon is ready, without waiting for
 * it. Does nothing if there is no service manager. */
void daemon_tell_ready(void);
/* Does the same without a thread, and may therefore wait. */
void daemon_tell_ready_now(void);
/* Feeds the service manager's watchdog for as long as all watched event loops run. Call it in the
 * thread of each reactor, one after the other, before the loops start. */
void daemon_watch_loop(struct reactor *r);

#endif
