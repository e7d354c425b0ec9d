/* SPDX-License-Identifier: Apache-2.0 */
/* The front end of a client host, which only forwards. It has one attachment socket. */
#ifndef QBD_TESTS_SIM_WORKLOAD_CLIENT_HOST_H
#define QBD_TESTS_SIM_WORKLOAD_CLIENT_HOST_H

#include "nbdserver/service/service.h"
#include "tests/sim/faults/rng.h"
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
};

void client_host_start(struct client_host *h, struct sim_world *w, struct book *book,
                       unsigned number);
/* The name is also the address that other hosts see. */
void client_host_start_named(struct client_host *h, struct sim_world *w, struct book *book,
                             const char *name);
/* Replaces the attachment, which disconnects its clients. The front end must not be suspended. */
void client_host_attach(struct client_host *h, const struct export_name *name);
/* Suspends or kills the front end for outage_ns. Returns a text that says which. */
const char *client_host_disturb(struct client_host *h, struct fault_rng *rng, uint64_t outage_ns);

#endif
