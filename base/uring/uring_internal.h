/* SPDX-License-Identifier: Apache-2.0 */
/* Declarations that the parts of the io_uring reactor share. Only base/uring/ includes this
 * file.
 *
 * The user_data of a submission is a pointer to a struct ureq, a pointer to a struct io_op with
 * bit 0 set, or 0 if the completion is ignored. URING_MSG_QUEUE marks a completion that another
 * ring has posted. */
#ifndef QBD_BASE_URING_URING_INTERNAL_H
#define QBD_BASE_URING_URING_INTERNAL_H

/* liburing includes <linux/fs.h>, which defines its own BLOCK_SIZE. That definition must come
 * first and be removed before qbd's. Therefore include this header before all others. */
#include <liburing.h>
#include <sys/resource.h>
#undef BLOCK_SIZE

#include <limits.h>
#include <netinet/in.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/un.h>

#include "base/io/spin.h"
#include "base/io/timer.h"
#include "base/uring/offload.h"
#include "base/uring/uring.h"

static_assert(BLOCK_SIZE == 4096, "BLOCK_SIZE is qbd's");

/* An internal request of the reactor. fn is called once, with the completion's result and flags. */
struct ureq {
    void (*fn)(struct ureq *q, int res, unsigned flags);
};

struct uring_cqe {
    uint64_t user_data;
    int32_t res;
    uint32_t flags;
};

/* The ring's only timeout. It stays set between sleeps and is only moved to an earlier time. A
 * timeout for each sleep would program the processor's timer twice per sleep, and in a virtual
 * machine each programming causes an exit to the host. */
struct alarm {
    struct ureq req;
    uint64_t at_ns; /* UINT64_MAX if the alarm is not set */
    struct __kernel_timespec after;
};

struct uring {
    struct reactor reactor; /* must be first */
    struct io_uring ring;
    bool polling;
    struct spin spin;
    uint64_t settle_ns; /* when the arena next releases unneeded memory */
    unsigned in_flight; /* submissions without a completion yet */
    /* The reactor is being freed. Completions are consumed without calling users' callbacks. */
    bool draining;
    struct timer_heap timers;
    struct alarm alarm;
    struct offload offload;

    /* Completions taken from the ring and not yet handled. */
    struct uring_cqe *batch;
    unsigned batch_next, batch_n, batch_cap;

    struct list conns;
    struct list listeners;
    struct list ready;     /* connections with events for the next iteration */
    struct list ready_now; /* connections with events for this iteration */
    struct list dirty;     /* connections with bytes queued since uring_conns_kick() */
    struct list signals;

    struct list creations; /* the devices that helper threads are creating */
    atomic_bool cancels_creations;
    struct list lookups;         /* name lookups whose result has not been collected */
    struct msg_queue *msg_queue; /* shared by the process; NULL if there is only one reactor */
    atomic_bool msg_came; /* The doorbell was rung, and this reactor has not read its queues yet. */
    int msg_queue_event; /* An eventfd that is the doorbell when rings cannot post to each other. */
    uint64_t msg_count;
    struct ureq msg_queue_req;
};

static inline struct uring *uring_of(struct reactor *r)
{
    return (struct uring *)r;
}

/* Returns a submission entry for the caller to prepare. It never returns NULL, because it
 * submits a full queue first. `q` may be NULL. */
struct io_uring_sqe *uring_sqe(struct uring *u, struct ureq *q);
struct io_uring_sqe *uring_sqe_op(struct uring *u, struct io_op *op);
/* Call this after liburing's prep functions, which reset user_data. */
static inline void uring_sqe_set(struct io_uring_sqe *sqe, struct ureq *q)
{
    sqe->user_data = (uintptr_t)q;
}

#define URING_MSG_QUEUE UINT64_C(2) /* bit 0 is clear, and no object has this address */

uint64_t uring_now(struct reactor *r);
void uring_timer_set(struct reactor *r, struct timer *t, uint64_t at_ns);
void uring_timer_cancel(struct reactor *r, struct timer *t);

/* base/uring/msg_queue.c */
/* Call this after all rings exist and before any of them runs. */
MUST_USE int uring_msg_queue_new(struct uring **rings, unsigned n, struct msg_queue **ret);
void uring_msg_queue_free(struct msg_queue *m);
/* Call this in the ring's own thread. The ring can receive messages afterwards. */
MUST_USE int uring_msg_queue_open(struct uring *u);
void uring_msg_queue_close(struct uring *u); /* Call this after all rings have stopped. */
void uring_msg_queue_take(struct uring *u);
void uring_post(struct reactor *from, struct reactor *to, struct reactor_msg *m);
/* Like uring_post(), for a thread whose ring is not running. It submits nothing to the ring. */
void uring_post_at_once(struct uring *from, struct uring *to, struct reactor_msg *m);

/* base/uring/dev.c */
void uring_dev_read(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                    struct io_op *op);
void uring_dev_read_cached(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                           struct io_op *op);
void uring_dev_read_if_cached(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                              struct io_op *op);
void uring_dev_read_across(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                           const struct buf *gaps, struct io_op *op);
void uring_dev_write(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                     unsigned flags, struct io_op *op);
void uring_dev_flush(struct dev *d, struct io_op *op);
void uring_dev_allocate(struct dev *d, uint64_t off, uint64_t len, struct io_op *op);
void uring_dev_discard(struct dev *d, uint64_t off, uint64_t len, struct io_op *op);
void uring_dev_done(struct io_op *op, int res);

/* base/uring/inject.c: returns the operation to start in place of `user`. It completes `user`
 * after the delay. */
struct io_op *uring_slow_write(struct dev *d, struct io_op *user);

/* base/uring/dev_create.c */
void uring_dev_create(struct dir *d, const char *name, uint64_t size_bytes,
                      struct dev_create_op *op);
/* Frees the unfinished creations, after their threads have ended. */
void uring_creations_free(struct uring *u);

struct uring_dir {
    struct dir dir; /* must be first */
    int fd;
    bool is_read_only;
    char check_path[PATH_MAX]; /* the path that dir_check() resolves */
};

/* base/uring/dev_check.c */
void uring_dir_set_check_path(struct uring_dir *d);
int uring_dir_check(struct dir *d, struct dir_check_op *op);

struct uring_dev {
    struct dev dev; /* must be first */
    int fd;
    /* The same file, opened for reads through the page cache. If it is -1, those reads are
     * direct too. */
    int cached_fd;
    bool is_block_device;
    const struct dev_slowness *slowness; /* or NULL */
};

/* Wraps an open, locked descriptor and takes ownership of it. Returns NULL if memory is short. */
struct uring_dev *uring_dev_new(struct reactor *r, int fd, const char *name, uint64_t size_bytes,
                                bool is_block_device);
/* Opens the file of `fd` again, for reads through the page cache. Returns the descriptor or -1. */
int uring_open_cached(int dir_fd, const char *name, int fd);
/* A valid device name is relative, has at most one '/', and has no part that begins with a dot. */
bool uring_name_is_valid(const char *name);

/* base/uring/addr.c */
#define ADDRESSES_MAX 4

struct addresses {
    unsigned n;
    socklen_t len[ADDRESSES_MAX];
    union {
        struct sockaddr sa;
        struct sockaddr_un un;
        struct sockaddr_in in;
        struct sockaddr_in6 in6;
    } a[ADDRESSES_MAX];
};

enum address_use {
    ADDRESS_LISTEN,
    ADDRESS_CONNECT,
    /* To connect without blocking. Parsing returns -EAGAIN if the host name needs a lookup. */
    ADDRESS_AT_ONCE
};
MUST_USE int address_parse(const char *s, enum address_use use, struct addresses *ret);
void address_format(const struct sockaddr *sa, char to[112]);
/* Returns a new stream socket of the address's family, which the caller closes, or -errno. */
int address_socket(const struct sockaddr *sa);
/* The error only says that this machine cannot use that address, as with IPv6 turned off. Another
 * address of the host gives the better cause. */
bool address_is_unusable(int err);

/* base/uring/local.c. Both functions give the conn.local_id. */
#define LOCAL_SOCKET_TEXT "local socket" /* In place of the address, in messages. */
/* Returns a connected socket, or -errno. It never waits. */
int local_socket_connect(struct reactor *r, const struct addresses *to, uint64_t *ret_id);
/* Returns false unless the accepted socket comes from local_socket_connect() of the same user. */
MUST_USE bool local_socket_admits(int fd, uint64_t *ret_id);

/* base/uring/shared_memory.c: gives an accepted local connection its conn.shared, if it can. */
void uring_conn_offer_memory(struct conn *conn);

/* base/uring/resolve.c: lookup_begin() completes `q` when the result is ready. The caller owns a
 * reference to *ret. It drops the reference with lookup_unref(), but only after `q` has
 * completed. */
struct lookup;
MUST_USE int lookup_begin(struct uring *u, const char *address, struct ureq *q,
                          struct lookup **ret);
int lookup_result(struct lookup *l, struct addresses *ret); /* fails like address_parse() */
void lookup_unref(struct lookup *l);
void uring_lookups_forget(struct uring *u);

/* base/uring/listen.c */
int uring_listen(struct reactor *r, const char *address,
                 void (*on_accept)(struct listener *, struct conn *), void *user,
                 struct listener **ret);
void uring_listener_close(struct listener *l);
void uring_listeners_drain(struct uring *u);

/* base/uring/conn.c, base/uring/recv.c, base/uring/send.c, base/uring/migrate.c */
/* Takes ownership of an accepted socket. If memory is short, closes it and returns NULL. */
struct conn *uring_conn_accepted(struct uring *u, int fd, const char *local_address);
/* Starts receiving, after on_accept has set the handler. */
void uring_conn_start(struct conn *conn);
int uring_connect(struct reactor *r, const char *address, const struct conn_handler *h, void *user,
                  struct conn **ret);
void uring_conn_send(struct conn *conn, const struct segment *segs, unsigned n);
void uring_conn_recv_into(struct conn *conn, void *ptr, size_t len);
void uring_conn_recv_pause(struct conn *conn, bool on);
struct conn_delivery uring_conn_delivery(const struct conn *conn);
uint64_t uring_conn_probe(struct conn *conn);
size_t uring_conn_unsent(const struct conn *conn);
bool uring_conn_has_ended(const struct conn *conn);
void uring_conn_set_low_water(struct conn *conn, size_t bytes);
void uring_conn_close(struct conn *conn);
void uring_conn_finish(struct conn *conn);
void uring_conn_start_tls(struct conn *conn, struct tls *tls);
void uring_conn_end_tls(struct conn *conn);
void uring_conn_move(struct conn *conn, struct reactor *to, void (*fn)(struct conn *c));
/* Frees the migrating connection that `m` carries. Returns false if `m` is another kind of
 * message. */
bool uring_conn_drop_moved(struct reactor_msg *m);
/* Delivers the events that became ready before this iteration. */
void uring_conns_ready(struct uring *u);
void uring_conns_kick(struct uring *u); /* Sends the queued bytes. */
void uring_conns_drain(struct uring *u);
void uring_conns_free(struct uring *u);

/* Returns true if an optional use may keep this new descriptor. Half of the process's limit stays
 * reserved for essential uses. */
static inline bool uring_descriptor_is_spare(int fd)
{
    struct rlimit limit;
    return getrlimit(RLIMIT_NOFILE, &limit) == 0 && (rlim_t)fd < limit.rlim_cur / 2;
}

#endif
