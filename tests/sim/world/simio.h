/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The deterministic implementation of base/io/io.h: processes, disks and network of a whole cluster
 * in one thread.
 *
 * One world has one seed and one history: the same calls give the same callbacks in the same order
 * at the same virtual times, on every machine and build type. Nothing in here reads a clock,
 * compares addresses to decide an order, or computes with floating point.
 *
 * Three kinds of things live in a world, with different lifetimes:
 *   - sim_disk, sim_dir: what is on media. Survives everything but sim_world_free().
 *   - sim_reactor: one process of a host. Ends by sim_reactor_crash() or sim_reactor_free(); a
 * successor with the same host name opens its disks again.
 *   - dev, conn, timer: of a process, as io.h has them; they vanish with it, without callbacks.
 *
 * Time passes only between iterations. A reactor's iteration follows io.h: completions and arrivals
 * in the order in which they happened, then due timers, hooks and sends. The reactor is then busy
 * for a random time (iteration_ns) plus the cost of its work (struct sim_cpu). Its next iteration
 * handles all events of that time together. Devices and network go on while a process is busy or
 * paused.
 *
 * Tests may call logic directly between two runs, as if from a callback. sim_run_*() first gives
 * every reactor an iteration, so that hooks see the change.
 */
#ifndef QBD_TESTS_SIM_WORLD_SIMIO_H
#define QBD_TESTS_SIM_WORLD_SIMIO_H

#include "base/io/io.h"

struct sim_world;
struct sim_reactor;
struct sim_disk;
struct sim_dir;

/* A range to draw from, both ends included. */
struct sim_range {
    uint64_t min, max;
};

/* ---- capacities: in each struct, zero means no cost or no limit ---- */

/* One direction of a host's network interface, which all its TCP connections share. While the queue
 * is full, they take turns, and their other bytes stay unsent in the sender's kernel. */
struct sim_port {
    uint64_t bytes_per_s;
    uint64_t queue_ns; /* The queue holds this much, plus one turn of each connection. */
};

/* The drive under a directory. It serves the requests of all files in their order. The latencies of
 * struct sim_disk_timing are added, and overlap. */
struct sim_drive {
    uint64_t bytes_per_s, request_ns;
    uint64_t seek_ns;  /* For a request that does not continue the previous one. */
    uint64_t flush_ns; /* One flush runs at a time. A durable write needs one too. */
};
enum sim_drive_kind { SIM_HARD_DISK, SIM_SATA_SSD, SIM_NVME, SIM_DRIVE_KINDS };
struct sim_drive sim_drive_draw(struct sim_world *w, enum sim_drive_kind kind);

struct sim_cpu {
    uint64_t mib_ns; /* For each MiB that is sent or received. */
    uint64_t send_ns;
    uint64_t handshake_ns;   /* For each side of a TLS handshake, even if the other has left. */
    uint32_t quota_permille; /* Of one core, for all reactors of the process together. */
};
#define SIM_CPU_TYPICAL \
    ((struct sim_cpu){.mib_ns = NS_PER_MS, .send_ns = 10000, .handshake_ns = 3 * NS_PER_MS})

/* ---- the world ---- */

struct sim_config {
    struct sim_range iteration_ns; /* how long a reactor is busy after an iteration */
    struct sim_range read_ns;      /* latencies of new disks; each disk has its own copy */
    struct sim_range write_ns;
    struct sim_range durable_ns; /* on top of write_ns for IO_DURABLE */
    struct sim_range flush_ns;
    struct sim_range discard_ns; /* also of dev_allocate */
    struct sim_range create_ns;  /* dev_create */
    struct sim_range latency_ns; /* one way, of new links */
    struct sim_range message_ns; /* between the reactors of a process */
    uint32_t pipe_bytes;         /* The limit for unread bytes in each direction. */
    uint32_t chunk_max;          /* longest piece in which bytes arrive; pieces are cut at random */
    bool whole_chunks; /* For speed, pieces are as long as possible, and on_data gets no copy. */
    /* TCP_NOTSENT_LOWAT: the kernel takes bytes only while it has fewer unsent ones. */
    uint32_t notsent_lowat_bytes;
    /* Unless it is 0, a listener queues so many connections, and accepts one in an iteration. */
    uint32_t listen_backlog;
    struct sim_port port;   /* of new hosts */
    struct sim_drive drive; /* of new directories */
    struct sim_cpu cpu;     /* of new processes */
    uint64_t connect_timeout_ns;
    /* Local connections behave like unix sockets. Without it, a script can cut any two daemons. */
    bool faults_spare_local;
    /* Unless it is NULL, it gets all sent bytes, and passes them on with sim_flow_send(). */
    void (*filter)(const char *from, const char *to, uint32_t flow, const struct segment *segs,
                   unsigned n);
    bool cuts_spoil; /* a host's power cut leaves a page that was being written unreadable, as some
                        drives do */
};

struct sim_world *sim_world_new(uint64_t seed);
/* Frees the world, including its remaining reactors. */
void sim_world_free(struct sim_world *w);
/* A change applies to the objects that are created afterwards. */
struct sim_config *sim_config(struct sim_world *w);

uint64_t sim_now(const struct sim_world *w); /* nanoseconds of virtual time, from 0 */
/* Returns the hash of all events so far, including the contents of writes and sends. */
uint64_t sim_hash(const struct sim_world *w);
void sim_fold(struct sim_world *w, uint64_t x); /* Adds a test's own event to the hash. */
uint64_t sim_rand(struct sim_world *w);
uint64_t sim_draw(struct sim_world *w, struct sim_range r);
bool sim_chance(struct sim_world *w, uint32_t one_in); /* true once in one_in times; 0: never */

/* Handles the next event. False when there is none (nothing will ever happen again by itself). */
bool sim_step(struct sim_world *w);
/* Runs until done(user) is true after an event, max_ns have passed, or no event is left. Returns
 * done(user). `done` may be NULL. */
bool sim_run_until(struct sim_world *w, bool (*done)(void *user), void *user, uint64_t max_ns);
void sim_run_for(struct sim_world *w, uint64_t ns);
/* Calls fn(user) at a virtual time, outside of every reactor: for faults and workloads. */
void sim_at(struct sim_world *w, uint64_t at_ns, void (*fn)(void *user), void *user);
/* Lets the checkers observe sends and writes at the moment of the call. A tap must not change the
 * history. NULL removes it. */
struct sim_tap {
    /* Called for each conn_send(). Each end has a fixed number, and its peer has conn ^ 1.
     * `address` is the listener's. */
    void (*sent)(void *user, const char *host, uint32_t conn, const char *address,
                 const struct segment *segs, unsigned n);
    /* A write at its submission: off, len, flags and all its bytes. */
    void (*written)(void *user, struct sim_disk *d, uint64_t off, const uint8_t *data, uint64_t len,
                    unsigned flags);
    /* A discard at its submission. It may be NULL. */
    void (*discarded)(void *user, struct sim_disk *d, uint64_t off, uint64_t len);
    void *user;
};
void sim_set_tap(struct sim_world *w, const struct sim_tap *tap); /* copied */
/* Calls fn after each iteration that the reactor's process has survived. It must not change the
 * history. NULL removes it. */
void sim_after_steps(struct sim_world *w, void (*fn)(void *user, struct sim_reactor *r),
                     void *user);
/* Reports each event as a readable line, and each send. See the calls of sim_note() for `kind`. A
 * trace must not change the history. NULL removes it. */
struct sim_trace {
    void (*event)(void *user, uint64_t now_ns, unsigned kind, const char *text);
    void (*sent)(void *user, const char *from, const char *to, const struct segment *segs,
                 unsigned n);
    void *user;
};
void sim_set_trace(struct sim_world *w, const struct sim_trace *trace); /* copied */

/* ---- processes ---- */

/* Starts a process on a host. Links connect hosts, so a restarted process uses the same name. */
struct sim_reactor *sim_reactor_new(struct sim_world *w, const char *host,
                                    uint64_t arena_limit_bytes);
struct reactor *sim_reactor_io(struct sim_reactor *r); /* For the product's code. */
/* Makes the date on the reactor's host wrong by so much. */
void sim_set_wall_error(struct sim_reactor *r, int64_t error_ns);
/* Returns the host of the reactor whose iteration is running, or "". */
const char *sim_running_host(const struct sim_world *w);
/* Adds a thread to the process whose first reactor is r. All its reactors crash, pause and resume
 * together. */
struct sim_reactor *sim_reactor_another(struct sim_reactor *r, uint64_t arena_limit_bytes);

struct sim_cpu *sim_cpu(struct sim_reactor *r); /* of its process */

enum sim_crash {
    /* Like kill -9. Completed writes stay readable, but do not become durable. Peers see their
     * connections end. */
    SIM_KILL,
    /* The host and all its processes lose power, and its clock restarts. Each sector that is not
     * durable is old or new. Connections stay half-open until the peer sends and the host runs a
     * process again. */
    SIM_POWER,
};

/* Ends the process now: timers, ops and connections vanish without callbacks, the arena is dropped,
 * its disks suffer as their crash model says. From inside one of its own callbacks (or a disk's
 * hook under one) it takes effect at once for everything outside, all further calls of the process
 * are void, and the rest goes when the callback returns. on_crash (may be NULL) is called then, for
 * the owner to free what logic had allocated by itself. */
void sim_reactor_crash(struct sim_reactor *r, enum sim_crash how);
void sim_on_crash(struct sim_reactor *r, void (*on_crash)(void *user), void *user);
/* An orderly end: asserts that no op is in flight and no buffer in use. Connections end as with
 * SIM_KILL. */
void sim_reactor_free(struct sim_reactor *r);
/* Runs an iteration as soon as the reactor is not busy. */
void sim_wake(struct sim_reactor *r);
/* SIGSTOP until sim_resume(). Clock, devices and network go on. */
void sim_pause(struct sim_reactor *r);
void sim_resume(struct sim_reactor *r);
/* This reactor alone is busy for ns from now on, as in a system call that takes long. */
void sim_stall(struct sim_reactor *r, uint64_t ns);
/* Sets the clock of a paused process, as if its machine had been suspended. */
void sim_set_clock(struct sim_reactor *r, uint64_t local_ns);
/* From now on its clock (io_now) runs at 1 + ppm/10^6 of the world's. */
void sim_set_drift(struct sim_reactor *r, int32_t ppm);
int32_t sim_drift(const struct sim_reactor *r);
/* Hides the memory of a crashed process from the leak sanitizer, by keeping p reachable. */
void sim_bury(void *p);
/* Empties that list, after the memory of a run was dropped. */
void sim_forget_buried(void);

/* ---- disks ---- */

enum sim_io { SIM_READ, SIM_WRITE, SIM_FLUSH, SIM_DISCARD, SIM_CREATE, SIM_ALLOCATE, SIM_IO_KINDS };

/* An operation as hooks see it. */
struct sim_io_info {
    enum sim_io kind;
    uint64_t nth; /* 1, 2, ...: of this kind on this disk, in order of submission */
    uint64_t off, len;
    unsigned flags;
    bool complete; /* False at the submission. True at the completion, before its callback. */
    int err;       /* at completion: errno of the failure that was planted, or 0 */
    bool misdirected;
};

/* size_bytes is a multiple of 4 KiB; it reads as zeroes. Belongs to the directory when there is one
 * (its name must be new there). */
struct sim_disk *sim_disk_new(struct sim_world *w, struct sim_dir *dir, const char *name,
                              uint64_t size_bytes);
/* The same, but no range is allocated. On any disk, a write to a range that is not allocated fails
 * an assertion. Planted faults (pokes, rot, misdirected writes, wipes) leave the allocation as it
 * is. */
struct sim_disk *sim_disk_new_sparse(struct sim_world *w, struct sim_dir *dir, const char *name,
                                     uint64_t size_bytes);
/* The bytes that the disk takes from its directory's capacity now, durably or not. */
uint64_t sim_disk_allocated_bytes(const struct sim_disk *d);
/* Opens and locks. -EWOULDBLOCK while another process holds it. Writes that were in flight when the
 * last holder crashed land now at the latest. */
MUST_USE int sim_dev_open(struct sim_reactor *r, struct sim_disk *d, struct dev **ret);
/* Opens a disk without the lock, so that late writes keep landing. Only a mutant uses it. */
MUST_USE int sim_dev_open_unlocked(struct sim_reactor *r, struct sim_disk *d, struct dev **ret);
void sim_dev_close(struct dev *dev); /* nothing may be in flight */
struct sim_disk *sim_dev_disk(const struct dev *dev);
const char *sim_disk_name(const struct sim_disk *d);
struct sim_dir *sim_disk_dir(const struct sim_disk *d); /* NULL: none */
uint64_t sim_disk_size(const struct sim_disk *d);
/* Returns the number of submitted operations of this kind. */
uint64_t sim_disk_count(const struct sim_disk *d, enum sim_io kind);

struct sim_disk_timing {
    struct sim_range read_ns, write_ns, durable_ns, flush_ns, discard_ns;
};
struct sim_disk_timing *sim_disk_timing(struct sim_disk *d);

/* The hook is called at each submission and completion. It may call sim_reactor_crash(). A
 * submitted operation is then canceled, and a completed one is not reported. */
void sim_disk_set_hook(struct sim_disk *d,
                       void (*hook)(void *user, struct sim_disk *d, const struct sim_io_info *io),
                       void *user);
/* Sets the function that decides whether write number nth has reached the 512-byte sector at `off`
 * in a crash. It is called for writes that are in flight or not durable, in any order and perhaps
 * repeatedly. No write then lands late. NULL restores the random choice. */
void sim_disk_set_landing(struct sim_disk *d,
                          bool (*landed)(void *user, struct sim_disk *d, uint64_t nth,
                                         uint64_t off),
                          void *user);
/* One in how many writes that were in flight at a crash land later, between 0 and late_ns after it,
 * or when the lock is granted. Default: one in 4, 5 ms. 0: never. */
void sim_disk_set_late(struct sim_disk *d, uint32_t one_in, uint64_t late_ns);
/* The power fails for this disk; its holder, if any, must have crashed
 * (sim_reactor_crash(SIM_POWER) does both). */
void sim_disk_power_cut(struct sim_disk *d);

/* After `after` more operations of this kind, the next `times` ones fail with -err (UINT32_MAX:
 * all). A failed write leaves each of its sectors old or new. */
void sim_disk_fail(struct sim_disk *d, enum sim_io kind, uint32_t after, uint32_t times, int err);
/* Latent errors: reads of these pages fail until they are written, with -EIO, -ENODATA or -EILSEQ,
 * by the number of the page (0, 1, 2, ...). */
void sim_disk_spoil(struct sim_disk *d, uint64_t off, uint64_t len);
/* All further writes to these pages fail with -EIO. Reads still succeed. */
void sim_disk_refuse(struct sim_disk *d, uint64_t off, uint64_t len);
/* Write number nth silently goes to to_off. */
void sim_disk_misdirect(struct sim_disk *d, uint64_t nth, uint64_t to_off);
/* The function is called when that write completes. If it returns false, the next write is
 * misdirected instead. */
void sim_disk_set_misdirect(struct sim_disk *d,
                            bool (*may)(void *user, struct sim_disk *d,
                                        const struct sim_io_info *io, uint64_t to_off),
                            void *user);
/* Returns when a planted fault last changed or spoiled a page of any disk, or 0. */
uint64_t sim_damaged_ns(const struct sim_world *w);
/* Rot. */
void sim_disk_flip(struct sim_disk *d, uint64_t byte_off, unsigned bit);
/* Reads the current or the durable contents, at any offset and length. */
void sim_disk_peek(const struct sim_disk *d, uint64_t off, void *to, size_t len);
void sim_disk_peek_durable(const struct sim_disk *d, uint64_t off, void *to, size_t len);
/* Returns the page at `off`, a multiple of 4 KiB, without a copy. It is valid until the next
 * event. */
const uint8_t *sim_disk_page(const struct sim_disk *d, uint64_t off, bool durable);
bool sim_disk_is_blank(const struct sim_disk *d,
                       uint64_t off); /* a read of that page would give zeroes */
void sim_disk_poke(struct sim_disk *d, uint64_t off, const void *from, size_t len);
/* Durably copies the readable contents and the allocation of a disk. `to` must have no operation in
 * flight. */
void sim_disk_copy(struct sim_disk *to, const struct sim_disk *from);
/* Zeroes the whole disk. */
void sim_disk_wipe(struct sim_disk *d);
/* Deletes the disk, which must not be open. */
void sim_disk_remove(struct sim_disk *d);

/* ---- directories ---- */

/* capacity_bytes limits the sum of its disks' allocated bytes. Beyond it, dev_create() and
 * dev_allocate() fail with -ENOSPC. */
struct sim_dir *sim_dir_new(struct sim_world *w, const char *path, uint64_t capacity_bytes);
struct sim_drive *sim_dir_drive(struct sim_dir *d);
/* Puts d on the drive of `other`. */
void sim_dir_share_drive(struct sim_dir *d, struct sim_dir *other);
/* The capacity may be less than the bytes in use. */
void sim_dir_set_capacity(struct sim_dir *d, uint64_t capacity_bytes);
uint64_t sim_dir_used(const struct sim_dir *d);    /* the sum of its disks' allocated bytes */
uint64_t sim_dir_refused(const struct sim_dir *d); /* how often it has caused -ENOSPC */
/* From now on dir_check() finds this fault: of the device `name` if the check includes it, or of
 * the directory for "". Open devices keep working, as open files do. DIR_INTACT ends it. */
void sim_dir_set_fault(struct sim_dir *d, enum dir_fault fault, const char *name);
/* From now on dir_check() fails with this errno. 0 ends that. */
void sim_dir_fail_checks(struct sim_dir *d, int err);
/* Sets the hook of all present and future disks of the directory. It also gets SIM_CREATE for
 * dev_create(), where the disk is NULL at the submission and after an error. */
void sim_dir_set_hook(struct sim_dir *d,
                      void (*hook)(void *user, struct sim_disk *d, const struct sim_io_info *io),
                      void *user);
/* Iterates over the disks in the order of their creation. It begins and ends with NULL. */
struct sim_disk *sim_dir_next(struct sim_dir *d, struct sim_disk *after);
struct sim_disk *sim_dir_find(struct sim_dir *d, const char *name); /* NULL: not there */
/* Returns a handle that is freed with the process. dev_create() fails with -EEXIST for an existing
 * name, unless that disk is blank and not open. After a crash during dev_create(), the disk may or
 * may not exist. */
struct dir *sim_dir_open(struct sim_reactor *r, struct sim_dir *d);

/* ---- network ---- */

/*
 * An address that begins with "unix:" is a unix socket. Every host can reach it, and no network
 * fault affects it. When one end closes or dies, conn_has_ended() is true at the other end at once,
 * however many bytes are still to be read. The peer of an accepted connection is "HOST:NUMBER".
 */

enum sim_direction { SIM_OUT, SIM_IN };
struct sim_port *sim_port(struct sim_world *w, const char *host, enum sim_direction direction);

/* Credentials for conn_start_tls() on a new connection. The handshake has the messages and the CPU
 * cost of TLS 1.3, but it encrypts nothing, and conn.identity stays NULL. */
struct tls *sim_tls(struct sim_world *w);
uint64_t sim_handshakes(const struct sim_world *w); /* How many the listening sides have begun. */

/* One direction between two hosts, created on first use. While it is down, bytes wait as with TCP,
 * and new connections time out. */
struct sim_link {
    bool down;
    const char *blocked; /* A firewall drops new connections to this address. May be NULL. */
    struct sim_range latency_ns;
    uint32_t tail_one_in; /* one in so many pieces is late by tail_ns more; 0: none */
    struct sim_range tail_ns;
    uint32_t ns_per_kib; /* the link's speed; 0: no limit */
    /* If not 0, the connection that carries this byte, counted from now, is reset after it. The
     * field then returns to 0. */
    uint64_t reset_after_bytes;
    /* A path with a wrong MTU: bytes that were sent in a larger burst wait, and so do all that
     * follow on their connection. 0: no limit. */
    uint32_t burst_max_bytes;
    uint64_t carried_bytes; /* so far */
    uint64_t busy_until_ns; /* Private. */
};
/* From now on, an accepted connection has the identity that this function returns for the host that
 * has opened it and the listener's address. That stands for TLS with a certificate. */
typedef const struct tls_identity *sim_identify_fn(const char *from, const char *address);
void sim_set_identities(struct sim_world *w, sim_identify_fn *identify);
struct sim_link *sim_link(struct sim_world *w, const char *from, const char *to);
void sim_cut(struct sim_world *w, const char *a, const char *b); /* both directions */
void sim_cut_one_way(struct sim_world *w, const char *from, const char *to);
/* Heals both directions. The waiting bytes then arrive. */
void sim_heal(struct sim_world *w, const char *a, const char *b);
/* Resets every connection between the two hosts: each end sees -ECONNRESET as soon as its direction
 * lets it. */
void sim_reset(struct sim_world *w, const char *a, const char *b);
/* The existing connections deliver no bytes from `from` to `to` for ns. New connections are not
 * affected. */
void sim_hold(struct sim_world *w, const char *from, const char *to, uint64_t ns);
/* Fails only `from`'s ends of its connections to `to`, with -ECONNRESET. The sent bytes still
 * arrive. Returns the number of connections with bytes in flight. */
unsigned sim_break(struct sim_world *w, const char *from, const char *to);
/* Acts like shutdown(SHUT_RDWR). A FIN follows the sent bytes, and arriving bytes get a reset. */
void sim_shut_down(struct conn *c);

/* A flow is one direction of one connection. Its number is that of its sender in sim_tap, and
 * `flow ^ 1` is the opposite direction. This returns the flow that c sends, or 0 if c is closed. */
uint32_t sim_flow_of(const struct conn *c);
/* Returns true if the sender of the flow has called conn_end_tls(). */
bool sim_flow_is_plain(struct sim_world *w, uint32_t flow);
/* Lists the flows of the connections that host `from` has opened to `address` and not closed,
 * oldest first. Start with after = 0. It returns 0 at the end. */
uint32_t sim_flow_next(struct sim_world *w, const char *from, const char *address, uint32_t after);
/* Holds back the bytes and the close of a TCP flow, even if its sender closes it or dies. */
void sim_flow_delay(struct sim_world *w, uint32_t flow);
/* Delivers the bytes now. If the sender has closed the flow, the close follows close_after_ns
 * later. Both calls ignore unix sockets and flows that no longer exist. */
void sim_flow_release(struct sim_world *w, uint32_t flow, uint64_t close_after_ns);
/* Sends bytes without the filter. It does nothing if the sender has closed the flow. */
void sim_flow_send(struct sim_world *w, uint32_t flow, const struct segment *bytes);
/* Like sim_break(), but for the sender of one flow. */
void sim_flow_break(struct sim_world *w, uint32_t flow);

#endif
