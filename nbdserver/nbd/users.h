/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The processes that use the sockets of attachments (docs/internals/attach.md#processes).
 *
 * A socket presents its attachment's token for every client, so the token alone cannot keep out a
 * process of an earlier attachment. This table does that, and selects the writer of an exclusive
 * socket. All threads of a front end share it.
 *
 * A device of nbd-client takes the place of the process that has connected it, once it is proven to
 * have that connection (C22). It then counts as a process that runs until the device ends.
 *
 * Invariant: a process is stored before it can send a request, so a crash forgets none.
 */
#ifndef QBD_NBDSERVER_NBD_USERS_H
#define QBD_NBDSERVER_NBD_USERS_H

#include "base/daemon/socket_user_format.h"
#include "base/io/io.h"
#include "base/proto/nbd.h"

/* The operating system's part. Any thread may call these functions. */
struct socket_users_io {
    struct process_id (*identify)(struct socket_users_io *io, const struct conn *c);
    /* Returns false if that is not certain. */
    bool (*has_exited)(struct socket_users_io *io, struct process_id process);
    /* Returns true only if the device that had this mark is still attached. */
    bool (*has_device)(struct socket_users_io *io, uint64_t mark);
    /* The row must survive this process, but no reboot. Returns 0 or -errno. */
    int (*store)(struct socket_users_io *io, uint32_t index, const struct socket_user *row);
};

struct socket_users;

/* Copies the n stored rows. `io` must outlive the table. */
struct socket_users *socket_users_new(struct socket_users_io *io, const struct socket_user *rows,
                                      uint32_t n);
void socket_users_free(struct socket_users *u);
/* Forgets the processes that have exited. Call it every second, because their pids are reused. */
void socket_users_prune(struct socket_users *u);

/* An admitted connection. A zeroed struct means none. */
struct socket_use {
    struct socket_users *users;
    uint32_t index;
    bool is_writer;
};

/*
 * Admits a connection, with `as_writer` as one of the socket's only writer. Returns 0, or:
 * - -ESTALE if the process is fenced,
 * - -EBUSY if another process is the writer, whose pid is then in *writer_pid,
 * - -ESRCH if the kernel does not identify the process,
 * - another -errno if the process cannot be stored.
 */
MUST_USE int socket_users_enter(struct socket_users *u, const struct socket_key *key,
                                const struct conn *c, bool as_writer, struct socket_use *ret,
                                int64_t *writer_pid);

enum socket_exit {
    SOCKET_CLOSED,  /* The client has sent DISC, so it has no request to repeat. */
    SOCKET_HUNG_UP, /* The client has ended the connection without DISC. */
    SOCKET_DROPPED, /* The front end has ended the connection, so the client may reconnect. */
};
/* Ends a use, and zeroes it. Accepts a zeroed use. */
void socket_users_leave(struct socket_use *use, enum socket_exit how);
/* Returns the pid of a running process that has lost its connections without closing them, or 0.
 * qemu connects again only for its next request, which an idle or paused guest does not send. */
int64_t socket_users_find_absent(struct socket_users *u, const struct socket_key *key);
/* Fences all processes of an attachment. Unless `c` is NULL, its process counts among them. */
void socket_users_fence(struct socket_users *u, const struct socket_key *key, const struct conn *c);

/* ---- the standing of this boot (docs/internals/machines.md) ---- */

/* Returns BOOT_IS_NEW unless another standing is stored for the attachment. */
enum boot_standing socket_users_standing(struct socket_users *u, const struct socket_key *key);
/* Replaces the standing at this and any earlier attachment of the volume. Returns 0 or -errno. */
int socket_users_set_standing(struct socket_users *u, const struct socket_key *key,
                              enum boot_standing standing);

/* ---- devices of nbd-client ---- */

/* A read that the device service is about to make on a device. */
struct socket_proof {
    uint64_t mark; /* That of the device (base/daemon/device_state.h). */
    int64_t pid;   /* The process that has connected the device, as the kernel reports it. */
    uint64_t offset, length;
};

/* Makes that process's connection expect the read, if it has only one. The length 0 announces
 * no read. Returns the number of the process's connections to this attachment. */
uint32_t socket_users_expect(struct socket_users *u, const struct socket_key *key,
                             const struct socket_proof *proof);
/* Reports a read of a connection. If it is the expected one, the device replaces the process, and
 * the result is its mark. Otherwise it is 0. */
uint64_t socket_users_see_read(const struct socket_use *use, uint64_t offset, uint64_t length,
                               bool is_read_only);
/* Admits a new connection for a proven device. Returns 0, -ESTALE if the device has no place at
 * this attachment, -EROFS if it may only read, or another -errno. */
MUST_USE int socket_users_resume(struct socket_users *u, const struct socket_key *key,
                                 uint64_t mark, bool is_read_only, struct socket_use *ret);
/* Returns true if the device of this use is still attached. */
bool socket_users_has_device(const struct socket_use *use);

struct socket_device {
    bool has_place; /* It is proven, and not fenced. Otherwise the other members are 0. */
    bool has_first_connection; /* The connection that nbd-client has opened is still open. */
    uint32_t n_connections;
};
/* `key` may be NULL for any attachment. */
struct socket_device socket_users_device(struct socket_users *u, const struct socket_key *key,
                                         uint64_t mark);

#endif
