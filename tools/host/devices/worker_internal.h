/* SPDX-License-Identifier: Apache-2.0 */
/* The state of a process that connects one device (connect.c), or keeps it connected (device.c). */
#ifndef QBD_TOOLS_HOST_DEVICES_WORKER_INTERNAL_H
#define QBD_TOOLS_HOST_DEVICES_WORKER_INTERNAL_H

#include <signal.h>

#include "tools/device/driver/queue.h"
#include "tools/host/devices/device.h"
#include "tools/lib/admin/client_nbd.h"

#define CHECK_MS 1000u      /* The interval for checking the connection and the volume's size. */
#define PAUSE_MS 100u       /* The same interval while the device has no connection. */
#define HANDSHAKE_MS 15000u /* A longer wait would keep a worker from noticing a shutdown. */
#define POLL_MS 10u
#define REPEAT_MS 10000u /* The interval for logging why requests wait. */

/* Times are on the clock of clock_now_ms(). */
struct worker {
    const struct cluster_handle *cluster;
    const struct attachment *attachment;
    const struct host_frontend *frontend;
    char device[24], address[ADDRESS_MAX_BYTES];
    int dir; /* It holds the device's flags. It is -1 during the first connection. */
    struct nbd_setup setup;
    struct nbd_driver driver;
    struct device_queue queue;
    struct stream info; /* It asks for the volume's size and limit. */
    struct why refusal; /* The reason why the device has no connection. */
    bool is_fenced;     /* That refusal is final. */
    bool has_swap;
    bool is_in_outage;          /* The worker has ended the connection to an unavailable volume. */
    bool has_parked;            /* Requests wait for a socket, and do not count as in flight. */
    bool lacks_closer;          /* The worker has logged that. */
    struct socket_state socket; /* The last report of the front end. */
    uint64_t missing_ms;    /* Since when each refusal has said that the volume is gone, or 0. */
    uint64_t lost_ms;       /* Since when the device has had no connection, or 0. */
    uint64_t logged_ms;     /* When the worker last logged that. */
    struct nbd_work work;   /* The device's counters at the last check. */
    uint64_t moved_ms;      /* When a request last completed, or none was in flight. */
    uint64_t fast_until_ms; /* Until then, the checks follow each other quickly. */
    uint64_t give_up_ms;    /* When the host's shutdown stops waiting for the device, or 0. */
    uint64_t resize_after_ms, resize_pause_ms; /* They delay the next try after a failed resize. */
    /* While this flag is set, the thread that grows the mapping owns the two fields below. */
    _Atomic bool is_growing;
    uint64_t mapped_bytes;  /* The size of the device that the mapping has followed. */
    uint64_t grow_after_ms; /* When to try again after a failure. */
};

/* ---- worker.c ---- */

/* The signal that worker_on_signal() has received, or 0. */
extern volatile sig_atomic_t worker_stop_asked;
void worker_on_signal(int signo);
void worker_configure(struct worker *w);
/* Returns the number of the socket's clients, or -1 with the reason in w->refusal. */
int worker_count_clients(struct worker *w);
bool worker_has_device(const struct worker *w);
/* Returns true if the socket now belongs to another attachment. If a device has lost its record, a
 * later attachment with its name gets the path of its socket. */
bool worker_is_replaced(const struct worker *w);
/* Returns a new connection, or -1 with the reason in w->refusal. */
int worker_open_connection(struct worker *w, unsigned timeout_ms, struct nbd_export *ret);

/* ---- follow.c ---- */

/* Returns true if the device is idle, or completes a request soon. */
bool worker_makes_progress(const struct worker *w);
/* Call it before the connection ends, because a lost request waits for its timer. */
void worker_await_idle_moment(const struct worker *w);
/* NBD has no message that announces a new size or limit, so the worker asks for them. Returns
 * false without an answer. */
bool worker_follow_volume(struct worker *w);

#endif
