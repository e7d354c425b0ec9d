/* SPDX-License-Identifier: Apache-2.0 */
/* The I/O boundary on Linux io_uring. This header has the functions that only a daemon's main()
 * needs. */
#ifndef QBD_BASE_URING_URING_H
#define QBD_BASE_URING_URING_H

#include "base/io/io.h"

/* Unix sockets do not tune their send buffers, so each one asks for this size. Without privileges,
 * net.core.wmem_max limits it (tools/packaging/systemd/sysctl.conf). */
#define URING_UNIX_BUFFER_BYTES (4 << 20)

struct uring_options {
    uint64_t arena_limit_bytes;
    bool polling; /* Poll for completions before sleeping, when that helps (base/io/spin.h). */
    unsigned io_threads; /* Each reactor may start this many while it is saturated. */
    bool acts_saturated; /* For tests: it uses at least one I/O thread under any load. */
};

/* Creates the reactor of the calling thread. Returns 0 or -errno. On failure, *ret_why is one
 * line that tells the operator what is missing and how to enable it. The caller must not free
 * that text. The causes include ENOSYS, EPERM (seccomp or kernel.io_uring_disabled), ENOMEM (the
 * memlock limit) and a kernel that is too old for a flag. */
MUST_USE int uring_reactor_new(const struct uring_options *opt, struct reactor **ret,
                               const char **ret_why);
/* Writes the settings that are in effect, which may be less than the options asked for, as part of
 * a log line. */
void uring_describe(struct reactor *r, char *text, size_t size);
/* Runs the event loop until reactor->stopping is set. Returns 0, or -errno if the ring fails. */
int uring_reactor_run(struct reactor *r);
void uring_reactor_free(struct reactor *r);
/* Blocks the given signals, and calls fn from the event loop for each of them that arrives.
 * Returns 0 or -errno. */
MUST_USE int uring_on_signals(struct reactor *r, const int *signals, unsigned n,
                              void (*fn)(int signo, void *user), void *user);

/* Calls run(arg) in a new thread, where it may sleep, and afterwards done(arg) in the loop of r.
 * Returns 0, or -errno and calls neither. uring_reactor_free() waits for run() and does not call
 * done(). */
MUST_USE int uring_run_blocking(struct reactor *r, void (*run)(void *arg), void (*done)(void *arg),
                                void *arg);

/* Returns an eventfd, or -errno. After any thread has written to it, the loop of r calls fn(arg).
 * uring_reactor_free() closes it. */
MUST_USE int uring_wakeup_new(struct reactor *r, void (*fn)(void *arg), void *arg);
/* Returns the socket of an open connection, for getsockopt(). The connection keeps owning it. */
int uring_conn_fd(const struct conn *conn);
/* Returns a duplicate of that socket, or -errno. The connection then never shuts the socket down,
 * so the peer sees no end until the caller does that, or closes the duplicate. */
MUST_USE int uring_conn_share(struct conn *conn);
/* Makes an IPv6 socket avoid a temporary source address, which expires within days. Call it before
 * connect(). It does nothing to other sockets. */
void uring_prefer_stable_source(int fd);
/* Returns a listening socket for a library that does its own I/O, or an error of io_listen(). */
MUST_USE int uring_listen_socket(const char *address);
/* Removes the file of a Unix socket on which nothing listens. Returns 0 if the file is gone,
 * -EADDRINUSE if the socket has a listener, -ENOTSOCK for another kind of file, or -errno. */
int uring_remove_stale_socket(const char *path);

/* The reactors of a process. The first runs in the calling thread, and each other reactor has
 * its own thread. With n == 1 there are no extra threads, and the pool behaves like
 * uring_reactor_new(). A failure after the start ends the process, so a daemon never runs with
 * only some of its threads. */
struct uring_pool;
/* Creates 1 to REACTORS_MAX reactors. Returns 0, or -errno and a text as uring_reactor_new() does.
 * The caller frees *ret with uring_pool_free(). */
MUST_USE int uring_pool_new(unsigned n, const struct uring_options *opt, struct uring_pool **ret,
                            const char **ret_why);
struct reactor *uring_pool_reactor(struct uring_pool *pool, unsigned i);
/* Calls fn(user, i) for each reactor in order, in that reactor's thread. No event loop may be
 * running. Stops at the first result that is not 0 and returns it. */
int uring_pool_each(struct uring_pool *pool, int (*fn)(void *user, unsigned i), void *user);
/* Runs all event loops until the first reactor stops, then stops the others. Returns after all
 * loops have ended, with 0 or the error of the first reactor's loop. */
int uring_pool_run(struct uring_pool *pool);
void uring_pool_free(struct uring_pool *pool);

/* A data directory and its devices. The open functions return 0 or -errno. A device is opened
 * with O_DIRECT and locked with flock(LOCK_EX) on the descriptor that does the I/O. If another
 * process has the lock, uring_dev_open() waits up to lock_wait_ms, because a killed daemon's I/O
 * may still be in flight. It then fails with -EWOULDBLOCK. */
MUST_USE int uring_dir_open(struct reactor *r, const char *path, struct dir **ret);
void uring_dir_close(struct dir *d);
/* Makes uring_dev_open() open files only for reading, with a shared lock. They then need no file
 * system with direct I/O. */
void uring_dir_set_read_only(struct dir *d);
MUST_USE int uring_dev_open(struct dir *d, const char *name, unsigned lock_wait_ms,
                            struct dev **ret);
/* Makes dev_read_cached() use the page cache instead of direct I/O. Returns false if descriptors
 * are short; reads then stay direct. Devices from dev_create() do not need this call. */
bool uring_dev_open_cached(struct dir *d, struct dev *dev);
/* Releases the lock at once, so no operation may be in flight on the device. Accepts NULL. */
void uring_dev_close(struct dev *dev);

/* For tests: uring_dev_slow() delays the completion of each write that begins while `on` is set.
 * The write then takes at least delay_ns, and `factor` times as long as the device needed. The
 * caller keeps ownership of *s and may toggle `on`. Passing NULL ends the delays. */
struct dev_slowness {
    atomic_bool on; /* read by the daemon's threads */
    uint64_t delay_ns;
    unsigned factor;
};
void uring_dev_slow(struct dev *d, const struct dev_slowness *s);

#endif
