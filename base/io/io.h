/* SPDX-License-Identifier: Apache-2.0 */
/* The I/O boundary: the only interface between the logic and the outside world. See
 * docs/internals/store.md#1-the-io-boundary.
 *
 * It has two implementations: io_uring (base/uring/uring.c) and the deterministic simulator
 * (tests/sim/). All protocol and storage code is event-driven and runs on its reactor's thread. It
 * uses only this interface for time, randomness, timers, devices and connections. Callbacks always
 * run from the reactor's loop, never from inside one of the functions below.
 *
 * Each iteration of the loop does these steps:
 * 1. Handle completions and received data.
 * 2. Fire timers.
 * 3. Run the iteration hooks in the order in which they were added. Modules close batches here.
 * 4. Start the queued sends.
 * 5. Enter the kernel once to wait for more events. */
#ifndef QBD_BASE_IO_IO_H
#define QBD_BASE_IO_IO_H

#include <errno.h>
#include <stdatomic.h>
#include <sys/uio.h>

#include "base/io/drive_errors.h"
#include "base/util/buf.h"
#include "base/util/list.h"
#include "base/util/types.h"

struct reactor;
struct dev;
struct dir;
struct conn;
struct listener;
struct tls;          /* credentials: base/tls/tls.h */
struct tls_identity; /* a peer's authenticated identity: base/tls/tls.h */

/* An asynchronous operation, embedded in its owner's struct. fn is called once, on completion. */
struct io_op {
    void (*fn)(struct io_op *op);
    int64_t result; /* the full number of bytes requested (>= 0), or -errno */
    /* The implementation uses this while the operation is in flight. Otherwise the owner may use
     * it. */
    struct io_op *link;
    uint64_t scratch[2]; /* used by the implementation while the operation is in flight */
};

struct timer {
    void (*fn)(struct timer *t);
    uint64_t at_ns;
    uint32_t heap_index; /* 0 if the timer is not set */
};

struct iteration_hook {
    void (*fn)(struct iteration_hook *h);
    struct iteration_hook *next;
};

/* ---- devices: flat byte ranges, opened and locked before the logic starts ---- */

/* The write is on stable media when it completes. Like a drive's FUA, it covers only this write.
 * A drive without FUA gets a write and a flush. The caller must therefore treat an error as a
 * failed flush, which may have lost any earlier write that was not durable. */
#define IO_DURABLE 1u
/* The caller shares one dev_flush() among several writes in place of IO_DURABLE. The flag changes
 * nothing, but lets the simulator tell such a write from write-back. */
#define IO_FLUSH_FOLLOWS 2u
#define IO_IOV_MAX 1024u

struct dev {
    struct reactor *reactor;
    uint64_t size_bytes;
    char name[NAME_MAX_BYTES]; /* for messages: "wal", "meta" or "extents/00000" */
};

/* ---- connections: ordered byte streams ---- */

struct conn_handler {
    /* Called when an outgoing connection is established. */
    void (*on_open)(struct conn *c);
    /* Called when len > 0 bytes have arrived. Returns the number of bytes consumed. The rest is
     * presented again when more data arrives, after the connection is unpaused, or after on_filled
     * returns. If the callback calls conn_recv_into(), the bytes after the consumed ones go to that
     * destination. Data that must be seen in one piece may not exceed CONN_WINDOW bytes. */
    size_t (*on_data)(struct conn *c, const uint8_t *data, size_t len);
    /* Called when all bytes requested with conn_recv_into() have arrived. */
    void (*on_filled)(struct conn *c);
    /* Called when the unsent bytes fall below the mark of conn_set_low_water(). May be NULL. */
    void (*on_drained)(struct conn *c);
    /* The last callback, called when the connection has closed. err is 0 if the peer closed it in
     * an orderly way, -ECANCELED after conn_close(), and otherwise -errno. The references to unsent
     * buffers have been dropped. c is freed when the callback returns. */
    void (*on_closed)(struct conn *c, int err);
};

#define CONN_WINDOW (256u << 10)

/* One process's view of memory that it shares with another. It is zero at first, and aligned to
 * 4 KiB. Only its first 4 KiB may be written before they are allocated. */
struct shared_memory {
    const struct shared_memory_ops *ops;
    uint8_t *data;
    size_t size_bytes;
};

/* Only the end that has accepted the connection may allocate and discard. */
struct shared_memory_ops {
    int (*allocate)(struct shared_memory *m, size_t off, size_t len); /* Returns 0 or -errno. */
    void (*discard)(struct shared_memory *m, size_t off,
                    size_t len);            /* Both ends lose the bytes. */
    void (*close)(struct shared_memory *m); /* Frees m. The other process keeps its view. */
};

struct conn {
    struct reactor *reactor;
    const struct conn_handler *handler;
    void *user;
    /* The total number of bytes ever passed to conn_send(). Subtract conn_unsent() to get the bytes
     * that the peer or its kernel has taken. */
    uint64_t queued_bytes;
    /* When bytes last arrived, even if they did not complete a TLS record. 0 before the first. */
    uint64_t received_ns;
    /* If the owner sets this, conn_close() also drops the bytes that the kernel has accepted but
     * not yet delivered. */
    bool abrupt;
    bool is_local; /* It uses a "local:" address, so both ends are on one host. */
    bool is_plain; /* conn_end_tls() was called. */
    /* If is_local: a number above 1 that both ends know, and that no other open connection of this
     * host has. Two ends with different numbers have a relay between them. */
    uint64_t local_id;
    /* If is_local: memory that both ends may have, or NULL. The connecting end gets it with its
     * first bytes. It is closed with the connection, unless the owner takes it and sets this to
     * NULL (base/io/shared_pool.h). */
    struct shared_memory *shared;
    char peer[112]; /* the peer's address, for messages */
    /* The peer's identity as authenticated by TLS. NULL without TLS and until the handshake
     * ends. */
    const struct tls_identity *identity;
    /* In on_closed, a sentence that describes the peer's fault if TLS ended the connection
     * (-EPROTO). It is also set while the lookup of the host name is unanswered. Otherwise NULL. */
    const char *why;
};

/* The kernel's counters of the sent bytes, including those of TLS. A unix socket reports zeroes. */
struct conn_delivery {
    uint64_t acknowledged_bytes; /* by the peer's host, since the connection began */
    uint64_t pending_bytes;      /* taken by this host's kernel, and not acknowledged yet */
    /* The network's recent rate, if bytes wait for it although the peer has room. Otherwise 0. */
    uint64_t limited_bytes_per_s;
};

struct listener {
    struct reactor *reactor;
    /* Must set c->handler and c->user, even if it then calls conn_close(c). */
    void (*on_accept)(struct listener *l, struct conn *c);
    void *user;
    char address[112]; /* the bound address, with the actual port in place of TCP port 0 */
    /* 0, or the -errno that prevents accepting connections. When file descriptors run out, a
     * reserved descriptor still admits one connection at a time, so that the owner can tell the
     * peer why. on_accept then finds the error here. */
    int error;
};

/* The operation of dev_create(). Its result is 0 or -errno. On success, dev is the new device. */
struct dev_create_op {
    struct io_op op;
    struct dev *dev;
    /* On failure, a static sentence if the errno alone would mislead. Otherwise NULL. */
    const char *why;
    /* The device gets its size but no space. See dev_allocate(). */
    bool sparse;
};

/* Why a new process would not find a directory or its devices as this process has them open. A
 * later value takes precedence. */
enum dir_fault {
    DIR_INTACT,
    DIR_MOVED,     /* the name does not exist */
    DIR_REPLACED,  /* the name leads to another file */
    DIR_READ_ONLY, /* the file system accepts no writes */
    DIR_FAILED,    /* the file system returns errors */
    DIR_DELETED,   /* the file has no name left, so its data is lost when this process exits */
    DIR_TRUNCATED, /* the file is shorter than the device */
};

struct dir_finding {
    enum dir_fault fault;
    /* The name of the first device with this fault, or "" for the directory itself. */
    char name[NAME_MAX_BYTES];
    int err; /* DIR_FAILED: the positive errno; otherwise 0 */
};

/* The operation of dir_check(). Its result is 0, or -errno if a part of the check could not be
 * made. The finding is valid in both cases. */
struct dir_check_op {
    struct io_op op;
    /* The caller owns the array and the devices. Both must stay valid until the operation
     * completes. */
    struct dev **devs;
    uint32_t n_devs;
    struct dir_finding finding;
    uint64_t free_bytes; /* The file system's free space. It is unchanged if that is not known. */
};

/* ---- the other reactors of the process ---- */

#define REACTORS_MAX 16u

/* A message between reactors, embedded in its owner's struct. The sender owns it until
 * reactor_post(), and the receiver owns it once fn is called. Neither may touch it in between. */
struct reactor_msg {
    void (*fn)(struct reactor_msg *m); /* called once, in the receiver's loop */
    struct list link; /* used by the implementation while the message is in transit */
};

struct io_vtable {
    uint64_t (*now)(struct reactor *);
    uint64_t (*wall_clock)(struct reactor *);
    void (*random)(struct reactor *, void *, size_t);
    void (*timer_set)(struct reactor *, struct timer *, uint64_t at_ns);
    void (*timer_cancel)(struct reactor *, struct timer *);
    void (*dev_read)(struct dev *, const struct iovec *, unsigned, uint64_t, struct io_op *);
    void (*dev_read_cached)(struct dev *, const struct iovec *, unsigned, uint64_t, struct io_op *);
    void (*dev_read_if_cached)(struct dev *, const struct iovec *, unsigned, uint64_t,
                               struct io_op *);
    void (*dev_read_across)(struct dev *, const struct iovec *, unsigned, uint64_t,
                            const struct buf *, struct io_op *);
    void (*dev_write)(struct dev *, const struct iovec *, unsigned, uint64_t, unsigned,
                      struct io_op *);
    void (*dev_flush)(struct dev *, struct io_op *);
    void (*dev_allocate)(struct dev *, uint64_t, uint64_t, struct io_op *);
    void (*dev_discard)(struct dev *, uint64_t, uint64_t, struct io_op *);
    void (*dev_create)(struct dir *, const char *, uint64_t, struct dev_create_op *);
    int (*dir_check)(struct dir *, struct dir_check_op *);
    int (*listen)(struct reactor *, const char *, void (*)(struct listener *, struct conn *),
                  void *, struct listener **);
    void (*listener_close)(struct listener *);
    int (*connect)(struct reactor *, const char *, const struct conn_handler *, void *,
                   struct conn **);
    void (*conn_send)(struct conn *, const struct segment *, unsigned);
    void (*conn_recv_into)(struct conn *, void *, size_t);
    void (*conn_recv_pause)(struct conn *, bool);
    size_t (*conn_unsent)(const struct conn *);
    struct conn_delivery (*conn_delivery)(const struct conn *);
    uint64_t (*conn_probe)(struct conn *);
    bool (*conn_has_ended)(const struct conn *);
    void (*conn_set_low_water)(struct conn *, size_t);
    void (*conn_close)(struct conn *);
    void (*conn_finish)(struct conn *);
    void (*conn_start_tls)(struct conn *, struct tls *);
    void (*conn_end_tls)(struct conn *);
    void (*conn_move)(struct conn *, struct reactor *, void (*)(struct conn *));
    void (*post)(struct reactor *, struct reactor *, struct reactor_msg *);
};

struct reactor {
    const struct io_vtable *io;
    struct arena *arena;
    struct iteration_hook *hooks; /* singly linked, in the order of addition */
    /* The time at which this iteration began, or 0 before the first. The implementation sets it. */
    uint64_t iteration_ns;
    bool stopping;
    /* The reactor's index in the process, starting at 0. Most processes have only one reactor. */
    unsigned index;
    /* The number of client requests and disk operations in progress. The front end counts the
     * requests, and the io_uring implementation counts the disk operations. This number affects
     * only whether the reactor polls (base/io/spin.h). */
    unsigned queue_depth;
    uint64_t shared_bytes; /* The shared memory that it has allocated (base/io/shared_pool.c). */
    struct drive_errors drive_errors;
};

struct dir {
    struct reactor *reactor;
    char path[256]; /* for messages */
};

/* Returns CLOCK_BOOTTIME in nanoseconds, reading the clock at each call. This clock keeps running
 * while the machine is suspended, which leases require. */
static inline uint64_t io_now(struct reactor *r)
{
    return r->io->now(r);
}

/* Returns the time at which this iteration began, without reading the clock. Use it where an error
 * of one iteration does not matter. Never use it for leases. */
static inline uint64_t io_iteration_now(struct reactor *r)
{
    return r->iteration_ns ? r->iteration_ns : io_now(r);
}

/* Returns nanoseconds since 1970, for dates and schedules. This clock can jump, so leases and
 * timeouts must use io_now(). */
static inline uint64_t io_wall_clock(struct reactor *r)
{
    return r->io->wall_clock(r);
}

static inline void io_random(struct reactor *r, void *p, size_t n)
{
    r->io->random(r, p, n);
}

/* Sets or resets the timer. If at_ns is in the past, the timer fires in the next iteration. */
static inline void timer_set(struct reactor *r, struct timer *t, uint64_t at_ns)
{
    r->io->timer_set(r, t, at_ns);
}

static inline void timer_cancel(struct reactor *r, struct timer *t)
{
    r->io->timer_cancel(r, t);
}

/* Reads from byte offset off into n <= IO_IOV_MAX vectors. These rules also apply to dev_write():
 * - Offsets, lengths and memory addresses must be multiples of 4 KiB.
 * - iov and the memory must stay valid until op completes.
 * - A write in flight must not overlap another write or a read. The simulator asserts this. */
static inline void dev_read(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                            struct io_op *op)
{
    d->reactor->io->dev_read(d, iov, n, off, op);
}

/* Like dev_read(), but data that this function has read before may come from the host's cache.
 * Unless the host is faulty, a read sees every write that completed before the read began. It may
 * not see later damage on the medium. The caller must verify a checksum, and must read again with
 * dev_read() before it treats a mismatch as damage. */
static inline void dev_read_cached(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                                   struct io_op *op)
{
    d->reactor->io->dev_read_cached(d, iov, n, off, op);
}

/* Like dev_read_cached(), but it does not wait for the drive. The result is -EAGAIN if the cache
 * lacks some of the data, and -EOPNOTSUPP if the file system cannot tell. No error is the drive's.
 */
static inline void dev_read_if_cached(struct dev *d, const struct iovec *iov, unsigned n,
                                      uint64_t off, struct io_op *op)
{
    d->reactor->io->dev_read_if_cached(d, iov, n, off, op);
}

/* Like dev_read(), but the vectors that point into `gaps` receive bytes that the caller does not
 * use. Their ranges may be written or discarded meanwhile, and may be unallocated. `gaps` may be
 * NULL. An error may concern only a gap, so the caller must read again without gaps before it
 * treats an error as damage. No two vectors may share memory, because some drivers verify checksums
 * in that memory. */
static inline void dev_read_across(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                                   const struct buf *gaps, struct io_op *op)
{
    d->reactor->io->dev_read_across(d, iov, n, off, gaps, op);
}

/* Returns true if a read's result means that the medium cannot deliver the data. Linux uses one of
 * three codes, depending on the drive's answer. Any other error is transient or concerns the path
 * to the disk. */
static inline bool io_is_medium_error(int64_t result)
{
    return result == -EIO || result == -ENODATA || result == -EILSEQ;
}

static inline void dev_write(struct dev *d, const struct iovec *iov, unsigned n, uint64_t off,
                             unsigned flags, struct io_op *op)
{
    d->reactor->io->dev_write(d, iov, n, off, flags, op);
}

/* Makes durable all writes, allocations and discards that completed before this call. */
static inline void dev_flush(struct dev *d, struct io_op *op)
{
    d->reactor->io->dev_flush(d, op);
}

/* Reserves host space for a range without changing its contents. The caller must allocate a range
 * of a sparse device, or a discarded range, before it writes there. The simulator asserts this.
 * - off and len > 0 are multiples of 4 KiB, and the range lies within the device.
 * - The range may overlap reads and allocations in flight, but no write or discard.
 * - A power cut may undo the allocation until a flush follows. A write with IO_DURABLE preserves
 *   the allocation of its own range only.
 *
 * The result is 0 or -errno. It is -ENOSPC if the file system is nearly full or a quota is
 * exceeded. After a failure, any part of the range may be allocated. A block device, and a file
 * system that cannot reserve space, give 0. */
static inline void dev_allocate(struct dev *d, uint64_t off, uint64_t len, struct io_op *op)
{
    d->reactor->io->dev_allocate(d, off, len, op);
}

/* Returns the space of a range to the host. The range then reads as zeroes, also through
 * dev_read_cached(). Until a flush follows, a power cut may bring back the old contents and their
 * allocation. off and len are as for dev_allocate(). A discard counts as a write in the rule about
 * overlaps (see dev_read()).
 *
 * The result is 0 or -errno. It is -EOPNOTSUPP if the file system or the drive cannot do this. */
static inline void dev_discard(struct dev *d, uint64_t off, uint64_t len, struct io_op *op)
{
    d->reactor->io->dev_discard(d, off, len, op);
}

/* Creates a device in the directory. The device is allocated, zero-filled, durable, locked and
 * open. Creation is slow but does not disturb other work. It fails with -ENOSPC if the device does
 * not fit. With op->sparse, the device reads as zeroes, but nothing is allocated or written.
 *
 * An existing file with this name and size is adopted if it is not locked and contains only zeroes.
 * A crash before a new device was counted leaves such a file. Any other existing file gives
 * -EEXIST. */
static inline void dev_create(struct dir *d, const char *name, uint64_t size_bytes,
                              struct dev_create_op *op)
{
    d->reactor->io->dev_create(d, name, size_bytes, op);
}

/* Begins to check that the directory's path still leads to this directory, that each of op->devs is
 * still the file of its name there, and that the file system accepts writes. Returns -errno if the
 * check cannot begin; op->op.fn is not called then. */
MUST_USE static inline int dir_check(struct dir *d, struct dir_check_op *op)
{
    return d->reactor->io->dir_check(d, op);
}

/* "local:qbd/NAME" is the address of a unix socket without a file. It connects only processes of
 * the same user in the same network namespace. io_connect() fails at once if no such process
 * listens. */
#define IO_LOCAL_PREFIX "local:qbd/"

static inline bool io_is_local_address(const char *address)
{
    return strncmp(address, IO_LOCAL_PREFIX, strlen(IO_LOCAL_PREFIX)) == 0;
}

/* Listens on an address of the form "unix:/path", "HOST:PORT" or "[v6]:PORT". Returns 0, or -errno
 * if the address cannot be bound, or one of these codes:
 * - -EINVAL: the address cannot be parsed.
 * - -ENXIO: the host name is not known.
 * - -EREMOTEIO: no name server answers.
 * Outgoing connections fail with the same codes. base/io/error.h has the texts. */
MUST_USE static inline int io_listen(struct reactor *r, const char *address,
                                     void (*on_accept)(struct listener *, struct conn *),
                                     void *user, struct listener **ret)
{
    return r->io->listen(r, address, on_accept, user, ret);
}

static inline void listener_close(struct listener *l)
{
    l->reactor->io->listener_close(l);
}

/* Starts to connect. on_open or on_closed follows. If the host has several addresses, the next
 * address is tried after a refusal or half a second of silence. Returns -errno only if the address
 * cannot be parsed or resources are exhausted. */
MUST_USE static inline int io_connect(struct reactor *r, const char *address,
                                      const struct conn_handler *h, void *user, struct conn **ret)
{
    return r->io->connect(r, address, h, user, ret);
}

/* Queues bytes for sending, in order. It takes its own buffer references and may keep them until
 * the peer has the bytes, even after on_closed. The call never fails: on_closed reports errors. */
static inline void conn_send(struct conn *c, const struct segment *segs, unsigned n)
{
    for (unsigned i = 0; i < n; i++)
        c->queued_bytes += segs[i].len;
    c->reactor->io->conn_send(c, segs, n);
}

/* Receives the next len > 0 bytes of the stream into ptr, which must stay valid until on_filled or
 * on_closed. Call it from on_data or on_filled. */
static inline void conn_recv_into(struct conn *c, void *ptr, size_t len)
{
    c->reactor->io->conn_recv_into(c, ptr, len);
}

/* Pauses or resumes receiving. While paused, neither on_data nor on_filled is called. After
 * resuming, a later callback presents the bytes that remain in the window. */
static inline void conn_recv_pause(struct conn *c, bool on)
{
    c->reactor->io->conn_recv_pause(c, on);
}

/* Returns the number of queued bytes that the kernel has not taken yet. */
static inline size_t conn_unsent(const struct conn *c)
{
    return c->reactor->io->conn_unsent(c);
}

/* Each call costs system calls. */
static inline struct conn_delivery conn_delivery(const struct conn *c)
{
    return c->reactor->io->conn_delivery(c);
}

/* Returns true if the first `end` of the queued_bytes are still on their way, and some have arrived
 * since the last call. Later bytes do not count, because the host of a hung peer acknowledges them
 * too. The caller keeps *mark between the calls. Each call costs system calls. */
static inline bool conn_is_delivering(const struct conn *c, uint64_t end, uint64_t *mark)
{
    struct conn_delivery d = conn_delivery(c);
    bool has_moved = d.acknowledged_bytes > *mark;
    *mark = d.acknowledged_bytes;

    return has_moved && c->queued_bytes < end + conn_unsent(c) + d.pending_bytes;
}

/* Returns the time since which the peer's host has not answered, which is the present for a unix
 * socket. From the first call on, this host asks an idle peer about once a second. A connection
 * does not time out earlier because of that. Each call costs a system call. */
static inline uint64_t conn_probe(struct conn *c)
{
    return c->reactor->io->conn_probe(c);
}

/* Returns true if this host knows that the peer has hung up, even if bytes that the peer sent
 * earlier are still to be delivered. */
static inline bool conn_has_ended(const struct conn *c)
{
    return c->reactor->io->conn_has_ended(c);
}

/* Sets the number of unsent bytes below which on_drained is called. */
static inline void conn_set_low_water(struct conn *c, size_t bytes)
{
    c->reactor->io->conn_set_low_water(c, bytes);
}

/* Closes the connection and drops its unsent bytes. The only further callback is
 * on_closed(-ECANCELED), in a later iteration. */
static inline void conn_close(struct conn *c)
{
    c->reactor->io->conn_close(c);
}

/* Stops receiving, sends the queued bytes and then closes the connection. on_closed follows with
 * -ECANCELED, or with the error if one occurs. */
static inline void conn_finish(struct conn *c)
{
    c->reactor->io->conn_finish(c);
}

/* Switches both directions to TLS (docs/reference/tls.md). Bytes that were queued before this call
 * are sent in plain text. The simulator does not implement TLS.
 *
 * For a new connection, call it in on_accept or right after io_connect(). on_open comes before the
 * handshake, and newly queued bytes wait for the handshake. For a connection that is already in
 * use, call it in on_data. The bytes after the consumed ones then belong to the handshake. */
static inline void conn_start_tls(struct conn *c, struct tls *t)
{
    c->reactor->io->conn_start_tls(c, t);
}

/* Continues without TLS in both directions. The identity stays. Call it in on_data for the peer's
 * last encrypted message. The bytes that are already queued, at most 4 KiB, are still encrypted.
 * The peer must wait for this side's next message, or the connection ends with -EPROTO. */
static inline void conn_end_tls(struct conn *c)
{
    assert(!c->is_plain);
    c->is_plain = true;
    c->reactor->io->conn_end_tls(c);
}

/* Moves the connection to another reactor of this process. Call it in on_data, or when no
 * conn_recv_into() is outstanding. See
 * docs/internals/threads.md#2-messages-and-connection-migration.
 *
 * During the move, no callback runs and none of the functions above may be called on c. Then fn(c)
 * is called once in the loop of `to`. It must set c->handler and c->user, as on_accept does. If the
 * connection broke during the move, fn is still called and on_closed follows. The new reactor
 * presents the unconsumed bytes and sends the unsent bytes. A reactor that ends during the move
 * drops the connection without calling fn. */
static inline void conn_move(struct conn *c, struct reactor *to, void (*fn)(struct conn *c))
{
    c->reactor->io->conn_move(c, to, fn);
}

/* Makes `to`, another reactor of this process, call m->fn(m) in its loop. Call it in the loop of
 * `from`. Messages between two reactors arrive in the order in which they were posted. */
static inline void reactor_post(struct reactor *from, struct reactor *to, struct reactor_msg *m)
{
    from->io->post(from, to, m);
}

/* Adds a hook at the end of the list. It must stay valid until it is removed. */
static inline void reactor_add_hook(struct reactor *r, struct iteration_hook *h)
{
    struct iteration_hook **p = &r->hooks;
    while (*p)
        p = &(*p)->next;
    h->next = NULL;
    *p = h;
}

/* Removes a hook that was added. */
static inline void reactor_remove_hook(struct reactor *r, struct iteration_hook *h)
{
    struct iteration_hook **p = &r->hooks;
    while (*p != h)
        p = &(*p)->next;
    *p = h->next;
}

#endif
