/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The agent that keeps a block device of the local kernel connected to front ends
 * (docs/guide/attach.md).
 */
#ifndef QBD_TOOLS_ATTACH_ATTACH_H
#define QBD_TOOLS_ATTACH_ATTACH_H

#include <stdatomic.h>

#include "tools/attach/frontends.h"
#include "tools/attach/netlink.h"
#include "tools/attach/queue.h"

struct agent {
    /* The caller sets these fields. */
    const char *volume;
    char device[24]; /* "/dev/nbd0" */
    unsigned n_links;
    struct nbd_setup setup; /* except the size and the flags, which come from a front end */
    struct frontends frontends;
    void (*on_attached)(struct agent *a); /* Called once, when the device can be used. */
    atomic_bool is_searching;             /* No front end accepted the last connection. */
    /* These fields are private to the agent. Times are on the clock of now_ms(). */
    int lock;
    struct nbd_driver driver;
    struct stream control; /* asks the holder for the volume's size and limit */
    uint64_t next_ask_ms;
    /* since when connections have been dead; 0 if all are alive */
    uint64_t died_ms;
    unsigned replaced;    /* connections replaced since died_ms */
    uint64_t back_ms;     /* when the last dead connection was replaced */
    bool searched;        /* the previous front end did not accept new connections at once */
    bool named;           /* the kernel stores the backend's name (Linux 5.14 and newer) */
    struct nbd_work work; /* the device's counters when all connections were last alive */
    uint64_t moved_ms;    /* when a request last completed, or none was in flight */
    uint64_t said_ms;     /* when the agent last logged that requests wait */
    /*
     * The volume's size, as the holder last reported it. The device's size is setup.size_bytes.
     */
    uint64_t size_bytes;
    struct device_queue queue;
    /* The queue must not grow with the timeout, which is raised when the queue is too slow. */
    uint64_t first_timeout_s;
};

/*
 * Attaches the device, or takes over a device that is already attached to this volume. Returns 0
 * when the device is detached, the attachment is lost or a signal stops the agent. Returns -1 on
 * failure.
 */
MUST_USE int agent_run(struct agent *a, struct why *why);

/* Returns the pid of the agent of /dev/nbd<index>, or 0 if there is none. */
pid_t agent_of(uint32_t index);
/* Returns true if that agent needs a connection, and no front end has accepted its last attempt. */
bool agent_is_searching(uint32_t index);
/* Stops that agent, if there is one. Returns 0 or -1. */
MUST_USE int agent_stop(uint32_t index, const char *device, struct why *why);
/* Waits a few seconds for that agent to exit. Returns true if it has. */
bool agent_has_ended(uint32_t index);

#endif
