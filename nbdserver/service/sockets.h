/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The unix sockets of this host's attachments (C1 in docs/internals/failover.md). A socket reaches
 * one export. Its clients act as this host, and need no TLS.
 *
 * Call these functions in the loop of the front end's first service.
 */
#ifndef QBD_NBDSERVER_SERVICE_SOCKETS_H
#define QBD_NBDSERVER_SERVICE_SOCKETS_H

#include "nbdserver/service/service.h"

struct attachment_socket;

/*
 * Listens on an address of the form unix:PATH. `name` is copied, and must select the volume and any
 * snapshot by id. Returns 0 or -errno. *ret is valid until it is closed or the service is freed.
 */
MUST_USE int attachment_socket_open(struct service *s, const char *address,
                                    const struct export_name *name, struct attachment_socket **ret);
/*
 * Makes a new socket refuse fenced processes, and with `is_exclusive` admit one writing process.
 * `users` must outlive the service, and also keeps the standing of this boot. The socket of a
 * device admits all processes, because the host's service connects the devices of all attachments.
 */
void attachment_socket_guard(struct attachment_socket *sock, struct socket_users *users,
                             bool is_exclusive);
/* Reports the connections of a new socket's devices to `o`, which must outlive the service. */
void attachment_socket_observe_devices(struct attachment_socket *sock, struct nbd_observer *o);
/* Makes the writes of a new socket wait for space, instead of failing with ENOSPC. */
void attachment_socket_wait_for_space(struct attachment_socket *sock);
/* For a detach: fences the socket's processes, even if the next attachment has the same token. */
void attachment_socket_fence(struct attachment_socket *sock);
/* Listens anew, which restores a deleted socket file. The clients stay. Returns 0 or -errno. */
MUST_USE int attachment_socket_listen(struct attachment_socket *sock, const char *address);
/* Stops listening, disconnects the socket's clients on all threads, and frees the socket. */
void attachment_socket_close(struct attachment_socket *sock);

struct socket_status {
    const struct nbd_binding *binding; /* It identifies the socket to its observer. */
    uint32_t n_clients;                /* The clients in the transmission phase. */
    uint32_t n_unproven;               /* Those that may be a device which is not kept. */
    int64_t absent_pid;                /* See socket_users_find_absent(). */
    bool waits;                        /* A request or a handshake has been waiting for seconds. */
    bool was_refused;                  /* The cluster has refused the most recent client. */
    bool is_copy;                      /* The token belongs to another machine. */
    enum nbd_refusal refusal;
};
struct socket_status attachment_socket_status(const struct attachment_socket *sock);
/* These two apply socket_users_expect() and socket_users_device() to the socket. */
uint32_t attachment_socket_expect(struct attachment_socket *sock, const struct socket_proof *proof);
struct socket_device attachment_socket_device(const struct attachment_socket *sock, uint64_t mark);
/* Disconnects a device of nbd-client soon. It keeps its place, and the other clients stay. */
void attachment_socket_drop_device(struct attachment_socket *sock, uint64_t mark);

/* For service_stop() and service_free(). */
void attachment_sockets_stop(struct service *s);
void attachment_sockets_free(struct service *s);

#endif
