/* SPDX-License-Identifier: Apache-2.0 */
/* The front end of a client host, which only forwards. It has one attachment socket. */
#ifndef QBD_TESTS_SIM_WORKLOAD_CLIENT_HOST_H
#define QBD_TESTS_SIM_WORKLOAD_CLIENT_HOST_H

#include "nbdserver/service/service.h"
#include "tests/sim/world/simio.h"

struct client_host {
    struct sim_world *world;
    struct book *book;
    char name[16], address[32];
    struct sim_reactor *process; /* NULL while the front end is down. */
    unsigned n_starts;
    bool is_suspended;
    struct service *service;
    struct export_name attached; /* Its group is 0 if there is no attachment. */
    struct attachment_socket *socket;
    /* With a boot, the socket is that of a device, and its standing outlasts the front end. */
    uint32_t boot;
    struct socket_users_io storage;
    struct socket_user stored;
};

void client_host_start(struct client_host *h, struct sim_world *w, struct book *book,
                       unsigned number);
/* The name is also the address that other hosts see. */
void client_host_start_named(struct client_host *h, struct sim_world *w, struct book *book,
                             const char *name);
/* Does the same for a front end that names its boot, and attaches only devices. */
void client_host_boot(struct client_host *h, struct sim_world *w, struct book *book,
                      const char *name, uint32_t boot);
/* Starts the front end again after a crash of its process, under this name. */
void client_host_restart_at(struct client_host *h, const char *name);
/* Replaces the attachment, which disconnects its clients. The front end must not be suspended. */
void client_host_attach(struct client_host *h, const struct export_name *name);
/* Suspends or kills the front end for outage_ns. Returns a text that says which. */
const char *client_host_disturb(struct client_host *h, bool kills, uint64_t outage_ns);

#endif
