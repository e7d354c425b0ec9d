/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Controls the Linux nbd driver through its generic netlink family (linux/nbd-netlink.h).
 *
 * A device has one socket and no request timeout, so the driver never drops a live socket. When the
 * socket dies, requests wait until a new one is offered.
 *
 * Functions that return int return 0 or -errno. Those that take `why` also store the reason there.
 */
#ifndef QBD_TOOLS_DEVICE_DRIVER_NETLINK_H
#define QBD_TOOLS_DEVICE_DRIVER_NETLINK_H

#include "base/util/file.h"
#include "tools/lib/common/command.h"

#define NBD_BACKEND_BYTES 176u

struct mnl_socket;

struct nbd_driver {
    struct mnl_socket *calls;
    uint16_t family;
    uint32_t sequence;
};

/* The desired settings of a device. */
struct nbd_setup {
    uint32_t index; /* N of /dev/nbdN */
    uint64_t size_bytes;
    uint32_t block_bytes;
    uint16_t flags;            /* NBD's transmission flags */
    uint64_t socket_timeout_s; /* How long new requests wait for a socket before they fail. */
    /* Identifies the backend. A process that offers sockets later must give the same string. */
    char backend[NBD_BACKEND_BYTES];
    /* No backend protects the device, so an offer may reach another one, and changes no setting. */
    bool is_adopted;
};

MUST_USE int nbd_driver_open(struct nbd_driver *d, struct why *why);
void nbd_driver_close(struct nbd_driver *d);

/* Makes the kernel create a device that does not exist yet, and leaves it unattached. */
void nbd_driver_create(struct nbd_driver *d, uint32_t index);
/* Attaches the device. Returns -EBUSY if it is attached or open. The caller still closes fd. */
MUST_USE int nbd_driver_connect(struct nbd_driver *d, const struct nbd_setup *s, int fd);
/* Offers a new socket. The driver ignores it, and reports success, unless its own socket is dead.
 * The caller still closes fd. */
MUST_USE int nbd_driver_offer(struct nbd_driver *d, const struct nbd_setup *s, int fd);
/* Gives the time limits of qbd to a device of another program. It resets queue/io_timeout. */
MUST_USE int nbd_driver_set_limits(struct nbd_driver *d, const struct nbd_setup *s);
/* Makes the requests that were lost with a dead socket wait for the next one without a timer.
 * Returns false if the socket is still alive. */
bool nbd_driver_park_requests(struct nbd_driver *d, const struct nbd_setup *s);
/*
 * Updates the size of a device whose requests are about to end. Linux 6.9 and newer wait for them,
 * and no socket can be offered meanwhile. If they do not end, they fail after a few
 * seconds, and the device then waits for a new socket. It resets queue/io_timeout. It returns no
 * error of the driver, and `d` can only be closed afterwards.
 */
MUST_USE int nbd_driver_resize_drained(struct nbd_driver *d, const struct nbd_setup *s);
/*
 * Disconnects the device. While a process has it open, it continues to exist and would accept new
 * sockets: see nbd_driver_void.
 */
MUST_USE int nbd_driver_disconnect(struct nbd_driver *d, uint32_t index);
/*
 * Sets the size of a disconnected device that is still open to 0, so that it has no data even if it
 * gets new sockets. Returns -EINVAL if the device accepts no sockets anyway, as in newer kernels.
 */
MUST_USE int nbd_driver_void(struct nbd_driver *d, uint32_t index);
/* Closes `fd`, a descriptor of the device, and disconnects the device if that was its last opener.
 * Returns -EBUSY, and leaves the device as it is, if a process or the kernel still uses it. */
MUST_USE int nbd_driver_disconnect_unused(struct nbd_driver *d, uint32_t index, int fd);
/* Returns true if a device that is still open was disconnected, and will never work again. */
bool nbd_driver_is_disabled(struct nbd_driver *d, uint32_t index);

/* These two functions visit the numbers of all devices of the kernel, attached or not. */
struct file_walk nbd_device_walk(void);
bool nbd_device_next(struct file_walk *w, uint32_t *ret_index);

bool nbd_device_is_attached(uint32_t index);
/* Returns the process that has attached the device, in the initial PID namespace, or 0. */
pid_t nbd_device_pid(uint32_t index);
bool nbd_device_has_several_connections(uint32_t index);
/* Returns true if the device is attached and has size 0. */
bool nbd_device_is_void(uint32_t index);
uint64_t nbd_device_size_bytes(uint32_t index);
/* The I/O counters of a device since its creation. */
struct nbd_work {
    uint64_t requests;  /* completed requests */
    uint64_t under_way; /* requests in flight now */
};
struct nbd_work nbd_device_work(uint32_t index);
/* Makes the kernel forget the partitions of an open device. The data does not change. */
void nbd_device_remove_partitions(int fd);
/*
 * Makes udev read the device again. Linux 6.1 announces a device before it has its backend.
 *
 * The kernel sends the event "add" only while the device is still empty, and LVM ignores all other
 * events. `as_new_disk` repeats that event, so that LVM activates the logical volumes.
 */
void nbd_device_announce(uint32_t index, bool as_new_disk);
/*
 * Stores the backend identifier of an attached device in `ret`. It is empty if none was set, as
 * with another NBD client.
 */
void nbd_device_backend(uint32_t index, char ret[NBD_BACKEND_BYTES]);
/* Parses the number in /dev/nbdN or nbdN. */
MUST_USE int nbd_device_parse(const char *device, uint32_t *ret_index, struct why *why);

#endif
