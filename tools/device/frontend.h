/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The front end of this host, which has a socket for each attachment
 * (docs/internals/attach.md#sockets). A function that takes `why` returns 0 or -1.
 */
#ifndef QBD_TOOLS_DEVICE_FRONTEND_H
#define QBD_TOOLS_DEVICE_FRONTEND_H

#include <sys/types.h>

#include "base/proto/nbd.h"
#include "tools/lib/admin/cluster.h"

#define FRONTEND_SYNC_MS 30000u
/* The front end itself refuses a handshake after the volume has been unavailable for 30 s. */
#define FRONTEND_HANDSHAKE_MS 120000u

struct host_frontend {
    char name[NAME_MAX_BYTES];
    char sockets[PATH_MAX];   /* The directory of its sockets. */
    char short_dir[PATH_MAX]; /* The same directory, from node_short_path(). */
    int short_fd;             /* The descriptor that short_dir needs, or -1. */
    uid_t user;
    gid_t group;
    const char *start_command;
};

struct socket_state {
    bool is_down; /* The front end does not run. */
    bool has_answered, has_timed_out, is_open, waits, was_refused;
    bool is_copy;             /* The token belongs to another machine with this host's name. */
    bool has_unlent;          /* A connection of the device has no closer. */
    enum nbd_refusal refusal; /* That of the most recent client. */
    unsigned clients;
    int absent_pid; /* A process that the front end has disconnected and that may return, or 0. */
    unsigned unproven; /* The clients that may be a device which is not kept. */
    /* If the request names a device of nbd-client, `clients` counts only its connections. */
    bool knows_marks;    /* It is false for version 0.4, which ignores the device. */
    bool has_place;      /* The device is proven, and not fenced. */
    bool is_first;       /* It still has the connection that nbd-client has opened. */
    unsigned candidates; /* The connections of the process that has attached it. */
};

struct socket_path {
    char s[PATH_MAX + ADDRESS_MAX_BYTES];
};

/* Reads the host directory, and contacts no daemon. */
MUST_USE int frontend_find(const struct cluster_handle *c, struct host_frontend *ret,
                           struct why *why);
/* Lets a front end that runs as another user read a directory. Returns false with errno. */
bool frontend_share_directory(const struct host_frontend *f, int fd);
struct socket_path frontend_path(const struct host_frontend *f, const char *socket);
/* Writes "unix:PATH". attachment_name_socket() has chosen a name that fits. */
void frontend_address(const struct host_frontend *f, const char *socket,
                      char ret[ADDRESS_MAX_BYTES]);
/* Makes the front end open, keep or close a socket, as the file HOST_DIR/attach/`record` says. It
 * sets *state even if it fails. */
MUST_USE int frontend_sync(const struct host_frontend *f, const char *record, unsigned timeout_ms,
                           struct socket_state *state, struct why *why);
/* Starts a closer for a connection that has none, of the device that `request` names. Returns
 * 0, -ENOENT if the front end has lent no connection, or another -errno. */
MUST_USE int frontend_start_closer(const struct host_frontend *f, const char *request,
                                   uint32_t index);

#endif
