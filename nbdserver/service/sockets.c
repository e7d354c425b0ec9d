/* SPDX-License-Identifier: Apache-2.0 */
/* See sockets.h. */
#include "nbdserver/service/sockets.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "nbdserver/service/threads.h"

struct attachment_socket {
    struct list link; /* service->sockets */
    struct service *service;
    struct listener *listener; /* NULL if the service stops, or listening has failed. */
    struct nbd_binding *binding;
    struct reactor_call closing;
};

static void on_accept(struct listener *l, struct conn *c)
{
    struct attachment_socket *sock = l->user;
    sock->binding->refusal = NBD_REFUSAL_OTHER;
    nbd_server_accept_local(&sock->service->nbd, c, sock->binding);
}

int attachment_socket_open(struct service *s, const char *address, const struct export_name *name,
                           struct attachment_socket **ret)
{
    assert(name->group != 0 && (!name->snapshot[0] || !uuid_is_zero(&name->snapshot_id)));

    struct attachment_socket *sock = must_calloc(1, sizeof *sock);
    sock->service = s;
    int rc = attachment_socket_listen(sock, address);
    if (rc < 0) {
        free(sock);
        return rc;
    }

    sock->binding = must_calloc(1, sizeof *sock->binding);
    sock->binding->refs = 1;
    sock->binding->name = *name;
    sock->binding->boot = s->options.boot;
    sock->binding->standing = BOOT_IS_NEW;

    /* On a storage host, the socket's clients have that host's rights (C1). */
    sock->binding->who.is_operator = !s->options.only_forwards && s->options.cluster_tls;
    TEXT_SET(sock->binding->who.host, s->options.host ? s->options.host : "");

    list_push_back(&s->sockets, &sock->link);
    *ret = sock;
    return 0;
}

void attachment_socket_guard(struct attachment_socket *sock, struct socket_users *users,
                             bool is_exclusive)
{
    struct nbd_binding *b = sock->binding;
    const char *file = strrchr(sock->listener->address, '/');
    assert(file);

    b->users = b->name.device ? NULL : users;
    b->has_one_writer = is_exclusive;
    b->key = (struct socket_key){.path = crc32c(file, strlen(file)),
                                 .group = b->name.group,
                                 .token = b->name.token,
                                 .snapshot = b->name.snapshot_id};
    b->standings = users;
    b->standing = socket_users_standing(users, &b->key);
}

void attachment_socket_observe_devices(struct attachment_socket *sock, struct nbd_observer *o)
{
    sock->binding->observer = o;
}

void attachment_socket_wait_for_space(struct attachment_socket *sock)
{
    sock->binding->waits_for_space = true;
}

void attachment_socket_fence(struct attachment_socket *sock)
{
    const struct nbd_binding *b = sock->binding;
    if (b->users)
        socket_users_fence(b->users, &b->key, NULL);

    /* With its users gone, the machine has no old cache, and may attach the volume as a new one. */
    if (b->standings)
        socket_users_set_standing(b->standings, &b->key, BOOT_IS_NEW);
}

struct socket_status attachment_socket_status(const struct attachment_socket *sock)
{
    const struct nbd_binding *b = sock->binding;
    uint64_t stalled_ns = b->stalled_ns, now = io_now(sock->service->reactor);
    return (struct socket_status){
        .binding = b,
        .n_clients = b->n_clients,
        .n_unproven = b->n_unproven,
        .absent_pid = b->users ? socket_users_find_absent(b->users, &b->key) : 0,
        .waits = stalled_ns != 0 && now < stalled_ns + 2 * REPORT_INTERVAL_NS,
        .was_refused = b->was_refused,
        .is_copy = b->standing == BOOT_IS_COPY,
        .refusal = b->refusal};
}

uint32_t attachment_socket_expect(struct attachment_socket *sock, const struct socket_proof *proof)
{
    const struct nbd_binding *b = sock->binding;
    return b->users ? socket_users_expect(b->users, &b->key, proof) : 0;
}

struct socket_device attachment_socket_device(const struct attachment_socket *sock, uint64_t mark)
{
    const struct nbd_binding *b = sock->binding;
    return b->users ? socket_users_device(b->users, &b->key, mark) : (struct socket_device){0};
}

static void stop_listening(struct attachment_socket *sock)
{
    if (sock->listener)
        listener_close(sock->listener);
    sock->listener = NULL;
}

int attachment_socket_listen(struct attachment_socket *sock, const char *address)
{
    stop_listening(sock);
    if (sock->service->stopping)
        return -ESHUTDOWN;
    return io_listen(sock->service->reactor, address, on_accept, sock, &sock->listener);
}

static void socket_free(struct attachment_socket *sock)
{
    list_remove(&sock->link);
    nbd_binding_unref(sock->binding);
    free(sock);
}

static void drop_clients(struct reactor_call *c)
{
    struct service *s = c->callee;
    nbd_server_drop_bound(&s->nbd, container_of(c, struct attachment_socket, closing)->binding, 0);
    reactor_return(c);
}

static void on_clients_dropped(struct reactor_call *c)
{
    socket_free(container_of(c, struct attachment_socket, closing));
}

void attachment_socket_close(struct attachment_socket *sock)
{
    struct service *s = sock->service;

    stop_listening(sock);
    sock->binding->is_revoked = true; /* This stops a connection that is between two threads. */
    nbd_server_drop_bound(&s->nbd, sock->binding, 0);

    /* Admitted clients are on the volume's thread. The socket is freed when that thread has dropped
     * them. */
    thread_pool_call(&sock->closing, s, thread_pool_service_of(s, sock->binding->name.group),
                     drop_clients, on_clients_dropped);
}

struct device_drop {
    struct reactor_call call;
    struct nbd_binding *binding;
    uint64_t mark;
};

static void drop_device(struct reactor_call *c)
{
    struct device_drop *drop = container_of(c, struct device_drop, call);
    struct service *s = c->callee;
    nbd_server_drop_bound(&s->nbd, drop->binding, drop->mark);
    reactor_return(c);
}

static void on_device_dropped(struct reactor_call *c)
{
    struct device_drop *drop = container_of(c, struct device_drop, call);
    nbd_binding_unref(drop->binding);
    free(drop);
}

void attachment_socket_drop_device(struct attachment_socket *sock, uint64_t mark)
{
    assert(mark != 0);
    struct service *s = sock->service;
    struct device_drop *drop = must_calloc(1, sizeof *drop);
    *drop = (struct device_drop){.binding = sock->binding, .mark = mark};
    atomic_fetch_add(&sock->binding->refs, 1);

    thread_pool_call(&drop->call, s, thread_pool_service_of(s, sock->binding->name.group),
                     drop_device, on_device_dropped);
}

void attachment_sockets_stop(struct service *s)
{
    list_for_each(n, &s->sockets)
        stop_listening(container_of(n, struct attachment_socket, link));
}

void attachment_sockets_free(struct service *s)
{
    list_for_each_safe(n, &s->sockets)
        socket_free(container_of(n, struct attachment_socket, link));
}
