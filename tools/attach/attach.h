/* SPDX-License-Identifier: Apache-2.0 */
/* The agent that keeps a block device of this machine's kernel connected to front ends
 * (docs/guide/attach.md). */
#ifndef QBD_TOOLS_ATTACH_ATTACH_H
#define QBD_TOOLS_ATTACH_ATTACH_H

#include "base/daemon/config.h"
#include "tools/admin/client.h"
#include "tools/attach/netlink.h"

#define ATTACH_SERVERS_MAX \
    (2 * CONFIG_FRONTENDS_MAX) /* those of the configuration, and those that were named */

struct agent {
    /* the caller's */
    const char *volume;
    char device[24]; /* "/dev/nbd0" */
    unsigned n_links;
    struct nbd_setup setup; /* all but size and flags, which a front end tells */
    unsigned n_frontends;
    struct frontend_config frontend[ATTACH_SERVERS_MAX];
    /* the agent's own */
    struct nbd_driver driver;
    unsigned serving;                   /* the front end that gave the last connection */
    struct why why[ATTACH_SERVERS_MAX]; /* why each gave none */
    uint64_t died_ms;                   /* since when connections are dead; 0: none is. Of those: */
    unsigned replaced;                  /* how many of them are */
    uint64_t back_ms;                   /* since when all are there again */
    bool searched;        /* the front end that had them did not give new ones at once */
    bool named;           /* the kernel keeps the backend's name (Linux 5.14 and newer) */
    struct nbd_work work; /* when all connections were there last */
    uint64_t moved_ms;    /* when a request was answered last, or none was under way */
    uint64_t said_ms;     /* when it last said that it waits */
    uint64_t size_bytes;  /* the volume's, as the last connection told; the device's is
                             setup.size_bytes */
};

/* Attaches the device, or goes on with one that is attached to this volume already. Returns when it
 * is detached or a signal asks for the end: 0, or -1. */
MUST_USE int agent_run(struct agent *a, struct why *why);

/* Who looks after the device; 0: nobody. */
pid_t agent_of(uint32_t index);

#endif
