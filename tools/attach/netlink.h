/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Controls the Linux nbd driver through its generic netlink family (linux/nbd-netlink.h).
 *
 * The driver keeps a device's sockets in slots. When a socket dies, its slot stays dead until a new
 * socket is offered. Meanwhile requests use the other sockets, or wait.
 *
 * Unless stated otherwise, functions that return int return 0 or more, or -errno.
 */
#ifndef QBD_TOOLS_ATTACH_NETLINK_H
#define QBD_TOOLS_ATTACH_NETLINK_H

#include "tools/common/cli.h"

#define NBD_LINKS_MAX 64u
#define NBD_BACKEND_BYTES 160u

struct mnl_socket;

struct nbd_driver {
    struct mnl_socket *calls, *events;
    uint16_t family;
    uint32_t sequence;
};

/* The desired settings of a device. */
struct nbd_setup {
    uint32_t index; /* N of /dev/nbdN */
    uint64_t size_bytes;
    uint32_t block_bytes;
    uint16_t flags; /* NBD's transmission flags */
    /*
     * The request timeout, never 0. When it expires, the request's socket counts as dead and the
     * driver resends the request over another socket.
     */
    uint64_t timeout_s;
    uint64_t patience_s; /* How long requests wait while all sockets are dead, before they fail. */
    /* Identifies the backend. A process that offers sockets later must give the same string. */
    char backend[NBD_BACKEND_BYTES];
};

/* Opens the netlink sockets. Returns 0, or -1 with the reason why the driver is unavailable. */
MUST_USE int nbd_driver_open(struct nbd_driver *d, struct why *why);
void nbd_driver_close(struct nbd_driver *d);

/*
 * Attaches the device with the `n` sockets in `fds`. Returns -EBUSY if the device is attached or
 * open. The caller keeps the descriptors and may close them.
 */
MUST_USE int nbd_driver_connect(struct nbd_driver *d, const struct nbd_setup *s, const int *fds,
                                unsigned n);
/* Updates the timeouts. Returns -EINVAL if the device is not attached to this backend. */
MUST_USE int nbd_driver_adjust(struct nbd_driver *d, const struct nbd_setup *s);
/*
 * Updates the timeouts and offers a socket for a dead slot. Returns 1 if the driver took the
 * socket, or 0 if no slot is dead. The caller keeps the descriptor.
 */
MUST_USE int nbd_driver_offer(struct nbd_driver *d, const struct nbd_setup *s, int fd);
/*
 * Updates the size. Call it only while all sockets are alive: Linux 6.9 and newer first wait for
 * all requests in flight, and no socket can be offered meanwhile.
 */
MUST_USE int nbd_driver_resize(struct nbd_driver *d, const struct nbd_setup *s);
/*
 * Disconnects the device. While a process has it open, it continues to exist and would accept new
 * sockets: see nbd_driver_void.
 */
MUST_USE int nbd_driver_disconnect(struct nbd_driver *d, uint32_t index);
/*
 * Sets the size of a disconnected device that is still open to 0, so that it has no data even if it
 * gets new sockets. Returns -EINVAL if the device accepts no sockets anyway (Linux 6.1).
 */
MUST_USE int nbd_driver_void(struct nbd_driver *d, uint32_t index);
/* Returns true if a device that is still open was disconnected, and will never work again. */
bool nbd_driver_is_disabled(struct nbd_driver *d, uint32_t index);
/*
 * Waits until sockets of the device die, timeout_ms have passed or a signal arrives. Returns the
 * number of sockets that died, or NBD_LINKS_MAX if the number is not known.
 */
MUST_USE int nbd_driver_wait(struct nbd_driver *d, uint32_t index, unsigned timeout_ms);

bool nbd_device_is_attached(uint32_t index);
/* Returns true if the device is attached and has size 0. */
bool nbd_device_is_void(uint32_t index);
uint64_t nbd_device_size_bytes(uint32_t index);
/* The I/O counters of a device since its creation. */
struct nbd_work {
    uint64_t requests, took_ms; /* completed requests, and the sum of their durations */
    uint64_t under_way;         /* requests in flight now */
};
struct nbd_work nbd_device_work(uint32_t index);
/* Returns the device's request timeout, or 0 if it is not known. */
uint64_t nbd_device_timeout_s(uint32_t index);
/* Returns the number of requests that each of its queues takes, or 0 if it is not known. */
uint64_t nbd_device_queue_depth(uint32_t index);
/*
 * Raises the maximum request size to `kib`, unless it is larger already. Returns -ENOENT if the
 * driver has not created the device yet.
 *
 * Call it only before attaching. Linux 6.11 and newer first wait for all requests in flight, and
 * the caller could offer no socket meanwhile.
 */
MUST_USE int nbd_device_allow_requests(uint32_t index, unsigned kib);
/*
 * Stores the backend identifier of an attached device in `ret`. It is empty if none was set, as
 * with another NBD client or with Linux before 5.14.
 */
void nbd_device_backend(uint32_t index, char ret[NBD_BACKEND_BYTES]);
/* Parses the number in /dev/nbdN or nbdN. Returns 0 or -1. */
MUST_USE int nbd_device_parse(const char *device, uint32_t *ret_index, struct why *why);

#endif
