/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The processes that use the sockets of attachments (docs/internals/attach.md#processes).
 *
 * A socket presents its attachment's token for every client, so the token alone cannot keep out a
 * process of an earlier attachment. This table does that, and selects the writer of an exclusive
 * socket. All threads of a front end share it.
 *
 * Invariant: a process is stored before it can send a request, so a crash forgets none.
 */
#ifndef QBD_NBDSERVER_NBD_USERS_H
#define QBD_NBDSERVER_NBD_USERS_H

#include "base/io/io.h"

#define SOCKET_USERS_MAX 65536u

struct process_id {
    uint64_t serial; /* It is unique until the host reboots. 0 if the kernel has no such number. */
    int64_t pid;     /* 0 if the process is outside the front end's PID namespace. */
};

struct socket_key {
    uint64_t path; /* A hash of the socket's file name. */
    uint64_t group, token;
    struct uuid snapshot;
};

/* One process at one attachment. Later builds read this layout. A free row has the group 0. */
struct socket_user {
    struct process_id process;
    struct socket_key key;
    uint8_t is_writer, is_fenced, reserved[6];
};
static_assert(sizeof(struct socket_user) == 64, "a row has no padding, and lies within one page");

/* The operating system's part. Any thread may call these functions. */
struct socket_users_io {
    struct process_id (*identify)(struct socket_users_io *io, const struct conn *c);
    /* Returns false if that is not certain. */
    bool (*has_exited)(struct socket_users_io *io, struct process_id process);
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

#endif
