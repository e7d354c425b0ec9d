/* SPDX-License-Identifier: Apache-2.0 */
/* Private declarations of the simulated world. Tests include only simio.h. */
#ifndef QBD_TESTS_SIM_WORLD_INTERNAL_H
#define QBD_TESTS_SIM_WORLD_INTERNAL_H

#include "base/io/timer.h"
#include "tests/sim/world/simio.h"

/*
 * A timed event outside the processes: a device finishes, bytes arrive, or a reactor's iteration
 * begins. Events of the same time happen in the order in which they were set.
 */
struct sim_event {
    uint64_t at_ns;
    uint32_t index; /* 1-based place in the heap; 0: not set */
    void (*fn)(struct sim_event *e);
};

/* A notification that a process receives in its next iteration. */
struct sim_ready {
    struct list node; /* In sim_reactor.ready or .batch, or unlinked. */
    void (*fn)(struct sim_ready *s);
};

/* A place in the queue. It has the keys, so that comparisons do not touch the events. */
struct sim_queued {
    uint64_t at_ns, seq;
    struct sim_event *event;
};

/* A machine. Its clock keeps running while its processes restart. */
struct sim_host {
    struct list node;
    struct list links; /* The links from this host. They belong to net.c. */
    uint32_t id;
    char name[NAME_MAX_BYTES];
    uint64_t clock_world_ns, clock_local_ns; /* Both clocks' values when the drift was last set. */
    int32_t drift_ppm;
    struct sim_port port[2]; /* by enum sim_direction */
    uint64_t port_busy_until_ns[2];
    int64_t wall_error_ns;
    bool silent; /* It has no power, and does not answer. */
};

struct sim_net; /* See net.c. */

struct sim_world {
    uint64_t damaged_ns;
    struct sim_config config;
    uint64_t now_ns;
    uint64_t hash;
    uint64_t rng[4];
    uint64_t event_seq;
    struct sim_queued *heap;
    uint32_t n_heap, cap_heap;
    struct list reactors; /* also ended ones, so that a pointer to one stays valid */
    struct list hosts;
    struct list disks;
    struct list dirs;
    struct list shared; /* See shared_memory.c. */
    uint32_t n_reactors, n_hosts, n_disks;
    struct sim_net *net;
    struct sim_trace trace;
    struct sim_tap tap;
    void (*after_step)(void *user, struct sim_reactor *r);
    void *after_step_user;
};

struct sim_reactor {
    struct reactor r;
    struct sim_world *world;
    struct sim_host *host;
    struct list node;
    uint32_t id;
    uint64_t rng[4];
    struct sim_event iteration;
    struct sim_event reap;
    uint64_t busy_until_ns;
    uint64_t work_ns;   /* the CPU time of this iteration so far */
    struct sim_cpu cpu; /* Only valid in the first reactor. */
    /* In the first reactor: the process has used its quota up to this time. */
    uint64_t quota_until_ns;
    bool wake; /* an iteration is wanted although nothing is ready */
    bool paused;
    bool was_paused_asleep; /* it was stopped while asleep, so its next iteration runs before the
                      kernel delivers anything */
    bool in_iteration;
    bool in_call; /* inside of a call whose hook may end the process */
    bool gone;    /* It has crashed, and its calls have no effect. */
    bool reaped;  /* Its resources are freed. */
    void (*on_crash)(void *user);
    void *crash_user;
    struct list ready, batch;
    struct timer_heap timers;
    struct list devs, dir_handles, ops, creates;
    struct list conns, listeners;     /* See net.c. */
    struct sim_reactor *first;        /* The first reactor of the process. */
    unsigned n_siblings;              /* In the first reactor: the number of others. */
    struct list msg_queue;            /* sim_msg_queue on its way to this one */
    uint64_t msg_at_ns[REACTORS_MAX]; /* when the last message from each sibling comes */
    struct list kick; /* connections with data to send at the end of the iteration */
};

/* tests/sim/world/world.c */
void sim_event_set(struct sim_world *w, struct sim_event *e, uint64_t at_ns);
void sim_event_cancel(struct sim_world *w, struct sim_event *e);
void sim_rng_seed(uint64_t rng[4], uint64_t seed);
uint64_t sim_rng_next(uint64_t rng[4]);
uint64_t sim_mix(uint64_t x);
struct sim_host *sim_host_get(struct sim_world *w, const char *name);
/* Adds an event to the history's hash and to the trace. */
void sim_note(struct sim_world *w, const struct sim_reactor *r, uint64_t a, uint64_t b,
              const char *fmt, ...) PRINTF_LIKE(5, 6);

/* tests/sim/world/reactor.c */
static inline struct sim_reactor *sim_reactor_of(struct reactor *r)
{
    return container_of(r, struct sim_reactor, r);
}
void sim_reactor_arm(struct sim_reactor *r);
void sim_ready_add(struct sim_reactor *r, struct sim_ready *s);

/* tests/sim/world/capacity.c */
void sim_cpu_charge_bytes(struct sim_reactor *r, size_t bytes);
uint64_t sim_cpu_done_ns(const struct sim_reactor *r); /* when the work so far is done */
void sim_cpu_end_iteration(struct sim_reactor *r);
struct sim_passage {
    uint64_t done_ns; /* when the bytes have passed both ports */
    uint64_t room_ns; /* when both queues have room behind them */
};
struct sim_passage sim_ports_enqueue(struct sim_world *w, struct sim_host *from,
                                     struct sim_host *to, uint32_t bytes);
/* Returns when the drive has served the operation. */
uint64_t sim_drive_enqueue(struct sim_disk *d, const struct sim_io_info *io);

/* tests/sim/world/msg_queue.c: messages between the reactors of a process */
void sim_msg_queue_post(struct reactor *from, struct reactor *to, struct reactor_msg *m);
void sim_msg_queue_reap(struct sim_reactor *r);

/* dev.c and net.c: their operations of io.h, and their handling of a crash. */
void sim_dev_read(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                  struct io_op *op);
void sim_dev_read_cached(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                         struct io_op *op);
void sim_dev_read_if_cached(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                            struct io_op *op);
void sim_dev_read_across(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                         const struct buf *gaps, struct io_op *op);
void sim_dev_write(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off, unsigned flags,
                   struct io_op *op);
void sim_dev_flush(struct dev *d, struct io_op *op);
void sim_dev_allocate(struct dev *d, uint64_t off, uint64_t len, struct io_op *op);
void sim_dev_discard(struct dev *d, uint64_t off, uint64_t len, struct io_op *op);
void sim_dev_create(struct dir *d, const char *name, uint64_t size_bytes, struct dev_create_op *op);
int sim_dir_check(struct dir *d, struct dir_check_op *op);
void sim_dev_crash(struct sim_reactor *r, enum sim_crash how); /* Decides which writes land. */
void sim_dev_reap(struct sim_reactor *r);                      /* Frees the handles. */
void sim_disks_free(struct sim_world *w);

struct sim_net *sim_net_new(struct sim_world *w);
void sim_net_free(struct sim_world *w);
void sim_shared_free_all(struct sim_world *w);
int sim_net_listen(struct reactor *r, const char *address,
                   void (*on_accept)(struct listener *, struct conn *), void *user,
                   struct listener **ret);
void sim_net_listener_close(struct listener *l);
int sim_net_connect(struct reactor *r, const char *address, const struct conn_handler *h,
                    void *user, struct conn **ret);
void sim_net_send(struct conn *c, const struct segment *segs, unsigned n);
void sim_net_recv_into(struct conn *c, void *ptr, size_t len);
void sim_net_recv_pause(struct conn *c, bool on);
struct conn_delivery sim_net_delivery(const struct conn *c);
uint64_t sim_net_probe(struct conn *c);
size_t sim_net_unsent(const struct conn *c);
bool sim_net_has_ended(const struct conn *c);
void sim_net_set_low_water(struct conn *c, size_t bytes);
void sim_net_close(struct conn *c);
void sim_net_finish(struct conn *c);
void sim_net_start_tls(struct conn *c, struct tls *tls);
void sim_net_end_tls(struct conn *c);
void sim_net_move(struct conn *c, struct reactor *to, void (*fn)(struct conn *c));
void sim_net_kick(struct sim_reactor *r); /* sends the queued data at an iteration's end */
void sim_net_crash(struct sim_reactor *r, enum sim_crash how);
void sim_net_reap(struct sim_reactor *r);

#endif
