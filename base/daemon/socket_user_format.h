/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The file NODE_SOCKET_USERS, in which a front end keeps the users of its attachments' sockets
 * (docs/internals/attach.md#processes). Later builds read this layout. The file has the boot id in
 * the place of one row, and then the rows.
 */
#ifndef QBD_BASE_DAEMON_SOCKET_USER_FORMAT_H
#define QBD_BASE_DAEMON_SOCKET_USER_FORMAT_H

#include "base/util/types.h"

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

/* One process or device at one attachment, or the standing of this boot there. A free row has the
 * group 0. */
struct socket_user {
    struct process_id process; /* A device has its mark in place of the serial. */
    struct socket_key key;
    uint8_t is_writer, is_fenced, is_device;
    uint8_t is_read_only; /* Only for a device. */
    uint8_t standing;     /* enum boot_standing, in a row without a process. Otherwise 0. */
    uint8_t reserved[3];
};
static_assert(sizeof(struct socket_user) == 64, "a row has no padding, and lies within one page");

#endif
