/* SPDX-License-Identifier: Apache-2.0 */
/* See client_host.h. */
#include "tests/sim/workload/client_host.h"

#include <stdio.h>

#include "base/util/must.h"
#include "nbdserver/service/sockets.h"

static int store(struct socket_users_io *io, uint32_t index, const struct socket_user *row)
{
    assert(index == 0);
    container_of(io, struct client_host, storage)->stored = *row;
    return 0;
}

static void open_socket(struct client_host *h)
{
    if (!h->process || h->attached.group == 0)
        return;
    int err = attachment_socket_open(h->service, h->address, &h->attached, &h->socket);
    assert(err == 0);
    if (h->boot != 0)
        attachment_socket_guard(h->socket, socket_users_new(&h->storage, &h->stored, 1), true);
    sim_wake(h->process);
}

static void start(void *user)
{
    struct client_host *h = user;
    struct service_options o = {.book = h->book,
                                .name = h->name,
                                .host = h->name,
                                .boot = h->boot,
                                .only_forwards = true,
                                .payload_limit_bytes = 16 << 20};
    h->n_starts++;
    h->process = sim_reactor_new(h->world, h->name, 64 << 20);
    h->service = must_calloc(1, sizeof *h->service);
    sim_bury(h->service);
    service_init(h->service, sim_reactor_io(h->process), &o, &(struct service_callbacks){0});
    open_socket(h);
}

void client_host_restart_at(struct client_host *h, const char *name)
{
    snprintf(h->name, sizeof h->name, "%.15s", name);
    snprintf(h->address, sizeof h->address, "unix:/%.15s", name);
    h->socket = NULL;
    start(h);
}

void client_host_boot(struct client_host *h, struct sim_world *w, struct book *book,
                      const char *name, uint32_t boot)
{
    *h = (struct client_host){.world = w, .book = book, .boot = boot, .storage.store = store};
    client_host_restart_at(h, name);
}

void client_host_start_named(struct client_host *h, struct sim_world *w, struct book *book,
                             const char *name)
{
    client_host_boot(h, w, book, name, 0);
}

void client_host_start(struct client_host *h, struct sim_world *w, struct book *book,
                       unsigned number)
{
    char name[sizeof h->name];
    snprintf(name, sizeof name, "forwarder%u", number % 100);
    client_host_start_named(h, w, book, name);
}

void client_host_attach(struct client_host *h, const struct export_name *name)
{
    assert(!h->is_suspended);
    if (h->socket)
        attachment_socket_close(h->socket);
    h->attached = *name;
    open_socket(h);
}

static void resume(void *user)
{
    struct client_host *h = user;
    h->is_suspended = false;
    sim_resume(h->process);
}

const char *client_host_disturb(struct client_host *h, bool kills, uint64_t outage_ns)
{
    if (!h->process || h->is_suspended)
        return "is already away";
    h->is_suspended = !kills;
    sim_at(h->world, sim_now(h->world) + outage_ns, h->is_suspended ? resume : start, h);
    if (h->is_suspended) {
        sim_pause(h->process);
        return "is suspended";
    }
    sim_reactor_crash(h->process, SIM_KILL);
    h->process = NULL;
    h->socket = NULL;
    return "is killed";
}
