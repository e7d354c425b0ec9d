/* SPDX-License-Identifier: Apache-2.0 */
/* What the parts of the io_uring reactor share. Only uring*.c include this.
 *
 * user_data of a submission is a pointer to a struct ureq, or to a struct io_op with bit 0 set, or
 * 0 for what nobody waits for; URING_MSG_QUEUE is a completion that another ring has put there. */
#ifndef QBD_BASE_URING_URING_INTERNAL_H
#define QBD_BASE_URING_URING_INTERNAL_H

/* liburing brings <linux/fs.h> along, which has a BLOCK_SIZE of its own: it comes before ours, and
 * goes. Hence this header is a file's first. */
#include <liburing.h>
#undef BLOCK_SIZE

#include <limits.h>
#include <netinet/in.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/un.h>

#include "base/io/spin.h"
#include "base/io/timer.h"
#include "base/uring/uring.h"

static_assert(BLOCK_SIZE == 4096, "BLOCK_SIZE is qbd's");

/* A submission of the reactor's own. fn is called once, with the completion's result and flags. */
struct ureq {
    void (*fn)(struct ureq *q, int res, unsigned flags);
};

struct uring_cqe {
    uint64_t user_data;
    int32_t res;
    uint32_t flags;
};

/* The ring's one timeout, which stays set from one sleep to the next and is only ever moved
 * forward. A timeout for each sleep has the processor's timer programmed twice a sleep, and in a
 * virtual machine each time is an exit to its host. */
struct alarm {
    struct ureq req;
    uint64_t at_ns; /* UINT64_MAX: it is not set */
    struct __kernel_timespec after;
};

struct uring {
    struct reactor reactor; /* first */
    struct io_uring ring;
    struct spin spin;
    uint64_t settle_ns; /* when the arena gives back next what it does not need */
    unsigned in_flight; /* submissions without a completion yet */
    bool draining;      /* the reactor is being freed: completions are taken and nobody is called */
    struct timer_heap timers;
    struct alarm alarm;

    /* Completions taken from the ring and not yet handled. */
    struct uring_cqe *batch;
    unsigned batch_next, batch_n, batch_cap;

    struct list conns;
    struct list listeners;
    struct list ready;     /* connections that have something to be told in the next turn */
    struct list ready_now; /* those of this turn */
    struct list dirty;     /* connections with bytes queued since the last kick */
    struct list signals;

    /* Devices being made by helper threads. */
    struct list jobs;
    pthread_mutex_t jobs_lock; /* over jobs_done */
    struct list jobs_done;
    int jobs_event; /* eventfd; -1: none yet */
    uint64_t jobs_count;
    struct ureq jobs_req;
    atomic_bool jobs_cancel;
    struct list lookups;         /* whose results nobody has yet */
    struct msg_queue *msg_queue; /* of the process; NULL: there is no other reactor */
    atomic_bool msg_came;        /* the owner was told, and has not looked yet */
    int msg_queue_event;         /* eventfd: the bell where rings cannot write to each other */
    uint64_t msg_count;
    struct ureq msg_queue_req;
    atomic_ulong
        dev_ops; /* device operations begun: how helper threads see that the disk is in use */
};

static inline struct uring *uring_of(struct reactor *r)
{
    return (struct uring *)r;
}

/* Never NULL: a full queue is submitted first. The caller prepares the entry; q may be NULL. */
struct io_uring_sqe *uring_sqe(struct uring *u, struct ureq *q);
struct io_uring_sqe *uring_sqe_op(struct uring *u, struct io_op *op);
/* prep functions of liburing reset user_data: these come after them. */
static inline void uring_sqe_set(struct io_uring_sqe *sqe, struct ureq *q)
{
    sqe->user_data = (uintptr_t)q;
}

#define URING_MSG_QUEUE UINT64_C(2) /* no pointer: bit 0 is clear, and nothing lives there */

uint64_t uring_now(struct reactor *r);
void uring_timer_set(struct reactor *r, struct timer *t, uint64_t at_ns);
void uring_timer_cancel(struct reactor *r, struct timer *t);

/* base/uring/msg_queue.c */
MUST_USE int
uring_msg_queue_new(struct uring **rings, unsigned n,
                    struct msg_queue **ret); /* once all rings are there, before any runs */
void uring_msg_queue_free(struct msg_queue *m);
MUST_USE int
uring_msg_queue_open(struct uring *u);       /* by its own thread: it can be told from now on */
void uring_msg_queue_close(struct uring *u); /* when none of the rings runs any more */
void uring_msg_queue_take(struct uring *u);
void uring_post(struct reactor *from, struct reactor *to, struct reactor_msg *m);
/* The same from a thread whose ring does not run: nothing is submitted. */
void uring_post_at_once(struct uring *from, struct uring *to, struct reactor_msg *m);

/* base/uring/dev.c */
void uring_dev_read(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                    struct io_op *op);
void uring_dev_read_cached(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                           struct io_op *op);
void uring_dev_write(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                     unsigned flags, struct io_op *op);
void uring_dev_flush(struct dev *d, struct io_op *op);
void uring_dev_discard(struct dev *d, uint64_t off, uint64_t len, struct io_op *op);
void uring_dev_done(struct io_op *op, int res);

/* base/uring/inject.c: the operation to begin in place of the user's, which it completes later. */
struct io_op *uring_slow_write(struct dev *d, struct io_op *user);

/* base/uring/dev_create.c */
void uring_dev_create(struct dir *d, const char *name, uint64_t size_bytes,
                      struct dev_create_op *op);
void uring_jobs_drain(struct uring *u);

struct uring_dir {
    struct dir dir; /* first */
    int fd;
    char check_path[PATH_MAX]; /* the path that dir_check() resolves */
};

/* base/uring/dev_check.c */
void uring_dir_set_check_path(struct uring_dir *d);
int uring_dir_check(struct dir *d, struct dir_check_op *op);

struct uring_dev {
    struct dev dev; /* first */
    int fd;
    int cached_fd; /* the same file through the page cache, for reads; -1: none, they are direct as
                      well */
    bool is_block_device;
    const struct dev_slowness *slowness; /* or NULL */
};

/* Wraps an open, locked descriptor, which is adopted. NULL when out of memory. */
struct uring_dev *uring_dev_new(struct reactor *r, int fd, const char *name, uint64_t size_bytes,
                                bool is_block_device);
/* A descriptor for reads of the file that fd is open on, through the page cache; or -1. */
int uring_open_cached(int dir_fd, const char *name, int fd);
/* A device's name: relative, at most one '/', no part that begins with a dot. */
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
    ADDRESS_AT_ONCE /* to connect; -EAGAIN: its host is a name, which has to be looked up */
};
MUST_USE int address_parse(const char *s, enum address_use use, struct addresses *ret);
void address_format(const struct sockaddr *sa, char to[112]);
int address_socket(const struct sockaddr *sa);
/* The error only says that this machine cannot use that address, as with IPv6 turned off. Another
 * address of the host gives the better cause. */
bool address_is_unusable(int err);

/* base/uring/resolve.c: q completes when the result is there. What it returns in *ret is the
 * caller's until lookup_unref(); not before q has completed. */
struct lookup;
MUST_USE int lookup_begin(struct uring *u, const char *address, struct ureq *q,
                          struct lookup **ret);
int lookup_result(struct lookup *l, struct addresses *ret); /* as address_parse() */
void lookup_unref(struct lookup *l);
void uring_lookups_forget(struct uring *u);

/* base/uring/listen.c */
int uring_listen(struct reactor *r, const char *address,
                 void (*on_accept)(struct listener *, struct conn *), void *user,
                 struct listener **ret);
void uring_listener_close(struct listener *l);
void uring_listeners_drain(struct uring *u);

/* base/uring/conn.c, base/uring/recv.c, base/uring/send.c, base/uring/migrate.c */
/* An accepted socket, which is adopted. NULL when out of memory; the descriptor is closed then. */
struct conn *uring_conn_accepted(struct uring *u, int fd, const char *local_address);
/* The acceptor has set the handler: receiving may begin. */
void uring_conn_start(struct conn *conn);
int uring_connect(struct reactor *r, const char *address, const struct conn_handler *h, void *user,
                  struct conn **ret);
void uring_conn_send(struct conn *conn, const struct segment *segs, unsigned n);
void uring_conn_recv_into(struct conn *conn, void *ptr, size_t len);
void uring_conn_recv_pause(struct conn *conn, bool on);
size_t uring_conn_unsent(const struct conn *conn);
bool uring_conn_has_ended(const struct conn *conn);
void uring_conn_set_low_water(struct conn *conn, size_t bytes);
void uring_conn_close(struct conn *conn);
void uring_conn_finish(struct conn *conn);
void uring_conn_start_tls(struct conn *conn, struct tls *tls);
void uring_conn_move(struct conn *conn, struct reactor *to, void (*fn)(struct conn *c));
bool uring_conn_drop_moved(
    struct reactor_msg *m); /* frees the connection that m brings; false: it is another message */
void uring_conns_ready(struct uring *u); /* tells what became ready before this turn */
void uring_conns_kick(struct uring *u);  /* sends what was queued */
void uring_conns_drain(struct uring *u);
void uring_conns_free(struct uring *u);

#endif
