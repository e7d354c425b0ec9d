/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The agent that keeps a block device of the local kernel connected to the front end of its host
 * (docs/guide/attach.md).
 */
#ifndef QBD_TOOLS_QBD_ATTACH_ATTACH_H
#define QBD_TOOLS_QBD_ATTACH_ATTACH_H

#include "tools/qbd/attach/attachment.h"
#include "tools/qbd/attach/queue.h"

struct agent {
    /* The caller sets these fields. */
    const struct cluster_handle *cluster;
    const struct attachment *attachment;
    const struct host_frontend *frontend;
    void (*on_attached)(struct agent *a); /* Called once, when the device can be used. */
    /* These fields are private to the agent. Times are on the clock of now_ms(). */
    char device[24], address[ADDRESS_MAX_BYTES];
    int lock;
    struct nbd_setup setup;
    struct nbd_driver driver;
    struct device_queue queue;
    struct stream info;   /* It asks for the volume's size and limit. */
    struct why refusal;   /* The reason why the device has no connection. */
    bool is_fenced;       /* That refusal is final. */
    uint64_t missing_ms;  /* Since when each refusal has said that the volume is gone, or 0. */
    uint64_t lost_ms;     /* Since when the device has had no connection, or 0. */
    uint64_t logged_ms;   /* When the agent last logged that. */
    struct nbd_work work; /* The device's counters in the last round. */
    uint64_t moved_ms;    /* When a request last completed, or none was in flight. */
    /* While this flag is set, the thread that grows the mapping owns the two fields below. */
    _Atomic bool is_growing;
    uint64_t mapped_bytes;  /* The size of the device that the mapping has followed. */
    uint64_t grow_after_ms; /* When to try again after a failure. */
};

/*
 * Attaches the device, or takes over a device that is already attached to this volume. Returns 0
 * when the device is detached, the attachment is lost or a signal stops the agent. Returns -1 on
 * failure. `a` must stay valid until the process exits.
 */
MUST_USE int agent_run(struct agent *a, struct why *why);

/* Returns the pid of the agent of /dev/nbd<index>, or 0 if there is none. */
pid_t agent_of(uint32_t index);
/* Returns true if its device has no connection, or has completed none of its requests for seconds.
 */
bool agent_is_waiting(uint32_t index);
/* Stops that agent, if there is one. Returns 0 or -1. */
MUST_USE int agent_stop(uint32_t index, const char *device, struct why *why);

#endif
