/* SPDX-License-Identifier: Apache-2.0 */
/* The Linux kernel's nbd driver, through its generic netlink family (linux/nbd-netlink.h).
 *
 * The driver keeps a device's sockets in slots. One that dies leaves its slot dead until another
 * socket is offered for it; requests go to the others meanwhile, or wait. All calls return 0 or
 * more, or -errno. */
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

/* A device as it is to be. */
struct nbd_setup {
    uint32_t index; /* N of /dev/nbdN */
    uint64_t size_bytes;
    uint32_t block_bytes;
    uint16_t flags;      /* NBD's transmission flags */
    uint64_t timeout_s;  /* of a request: then its socket counts as dead, and the request is sent
               again over another one.  Never 0 */
    uint64_t patience_s; /* how long requests wait while all sockets are dead, before they fail */
    char backend[NBD_BACKEND_BYTES]; /* what is behind it; whoever offers sockets later must say the
                                        same */
};

/* 0, or -1 with why the driver can't be had. */
MUST_USE int nbd_driver_open(struct nbd_driver *d, struct why *why);
void nbd_driver_close(struct nbd_driver *d);

/* Makes the device, with these sockets. -EBUSY: it is in use, or somebody has it open. The
 * descriptors stay the caller's, who may close them. */
MUST_USE int nbd_driver_connect(struct nbd_driver *d, const struct nbd_setup *s, const int *fds,
                                unsigned n);
/* Sets the timeouts anew. -EINVAL: the device is not (or no longer) attached to this backend. */
MUST_USE int nbd_driver_adjust(struct nbd_driver *d, const struct nbd_setup *s);
/* The same, and offers a socket for a dead slot. 1: taken; 0: no slot is dead. */
MUST_USE int nbd_driver_offer(struct nbd_driver *d, const struct nbd_setup *s, int fd);
/* Sets the size anew. Only while all sockets are there: Linux 6.9 and newer first wait for all
 * requests under way, and nobody can offer a socket meanwhile. */
MUST_USE int nbd_driver_resize(struct nbd_driver *d, const struct nbd_setup *s);
/* It lives on, as a name, while somebody has it open, and would take new sockets: see
 * nbd_driver_void. */
MUST_USE int nbd_driver_disconnect(struct nbd_driver *d, uint32_t index);
/* Of a device that was disconnected and is still in use: it has no bytes any more, whoever offers
 * it sockets. -EINVAL: it takes none (Linux 6.1). */
MUST_USE int nbd_driver_void(struct nbd_driver *d, uint32_t index);
/* Waits until sockets of the device die, for timeout_ms at most, or until a signal comes. How many
 * did: NBD_LINKS_MAX when that is not known. */
MUST_USE int nbd_driver_wait(struct nbd_driver *d, uint32_t index, unsigned timeout_ms);

bool nbd_device_is_attached(uint32_t index);
bool nbd_device_is_void(uint32_t index); /* attached, without a byte */
/* What the device has done since it was made. */
struct nbd_work {
    uint64_t requests, took_ms; /* all of them together */
    uint64_t under_way;         /* now */
};
struct nbd_work nbd_device_work(uint32_t index);
uint64_t nbd_device_timeout_s(uint32_t index); /* of its requests; 0: nobody knows */
/* Its requests may be so long from now on, unless they may be longer already. Only before it is
 * attached: Linux 6.11 and newer first wait for all requests under way, and the caller could offer
 * no socket meanwhile. -ENOENT: the driver has not made the device yet. */
MUST_USE int nbd_device_allow_requests(uint32_t index, unsigned kib);
/* Who is behind an attached device: "" when nobody said (another client; Linux before 5.14). */
void nbd_device_backend(uint32_t index, char ret[NBD_BACKEND_BYTES]);
/* The number in /dev/nbdN or nbdN. 0 or -1. */
MUST_USE int nbd_device_parse(const char *device, uint32_t *ret_index, struct why *why);

#endif
