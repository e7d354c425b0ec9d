/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A front end without its process: the NBD server, the volumes and the operators' socket.
 *
 * main.c runs the service on io_uring, and the simulator runs it on its own reactor. Both therefore
 * use the same object code between a client's socket and a volume.
 *
 * The listeners are open from the start. A client that connects before its volume is attached waits
 * in the handshake. service_stop() stops reading requests, lets the requests in flight complete and
 * releases the leases. If no majority of replicas answers, it stops waiting after
 * SERVICE_DRAIN_TIMEOUT_NS.
 *
 * A front end with several threads has one service and one reactor per thread
 * (nbdserver/threads.h).
 */
#ifndef QBD_NBDSERVER_SERVICE_H
#define QBD_NBDSERVER_SERVICE_H

#include "nbdserver/nbd/conn.h"
#include "nbdserver/admin.h"
#include "nbdserver/relay.h"
#include "nbdserver/volume/volume.h"

#define SERVICE_LISTENERS_MAX 16
#define SERVICE_DRAIN_TIMEOUT_NS (5 * NS_PER_S)

struct service_options {
    const struct cluster_config *config; /* Must live as long as the service. */
    /* The name that other front ends see as the holder. Must live as long as the service. */
    const char *name;
    int pid;                      /* The process ID to show in the status. */
    uint64_t payload_limit_bytes; /* The limit for client data in memory. 0 selects the default. */
    uint64_t retain_bytes, inflight_bytes, fail_after_ns; /* See struct volume_options. */
    /* The credentials for replicas, operators and other front ends. NULL selects plain text. */
    struct tls *cluster_tls;
    struct tls *client_tls;     /* The credentials for NBD clients, or NULL. */
    bool client_tls_is_cluster; /* See tls_is_cluster in nbdserver/nbd/conn.h. */
    bool tls_required;          /* NBD clients must use TLS. */
};

struct service_callbacks { /* Each callback may be NULL. */
    /* As in struct volume_callbacks, but called after the clients were notified. */
    void (*on_state)(void *user, struct volume *v);
    void (*on_fenced)(void *user, struct volume *v);
    void (*on_stopped)(void *user); /* Called when service_stop() has finished. */
    void *user;
};

struct service;
struct thread_pool;
struct pool_call;

struct served_volume {
    struct service *service;
    struct volume *volume;
    bool has_relay; /* The configuration names other front ends, which may hold the volume. */
    struct relay relay;
    uint32_t clients_at_stop;
};

struct service {
    struct reactor *reactor;
    struct thread_pool *pool; /* NULL if this service is the whole front end. */
    /* The first service's stop command, which returns when this service has stopped. */
    struct pool_call *stop_call;
    struct service_options options;
    struct service_callbacks cb;
    /* Its limits may be changed between service_init() and the first service_listen(). */
    struct nbd_server nbd;
    struct operator_server operators;
    bool has_status;
    struct served_volume volume[CONFIG_VOLUMES_MAX];
    struct export *export[CONFIG_VOLUMES_MAX];
    uint32_t n_volumes, n_closed;
    struct listener *listener[SERVICE_LISTENERS_MAX];
    unsigned n_listeners;
    struct timer drain_timer, report_timer;
    uint64_t started_ns;
    bool stopping, closing_volumes, stopped;
};

/* Call this once per reactor. s must live as long as the reactor. */
void service_init(struct service *s, struct reactor *r, const struct service_options *o,
                  const struct service_callbacks *cb);
/*
 * Adds a volume of the configuration. Adding it again has no effect. Returns 0, or logs the error
 * and returns -errno.
 */
MUST_USE int service_add_volume(struct service *s, const char *name);
/*
 * Listens for NBD clients. Add the volumes first. Returns 0, or logs the error and returns -errno.
 */
MUST_USE int service_listen(struct service *s, const char *address);
/* Listens for operators. Returns 0, or logs the error and returns -errno. */
MUST_USE int service_listen_status(struct service *s, const char *address);
/*
 * Stops reading requests and lets the requests in flight complete. Then it closes the volumes and
 * calls on_stopped.
 */
void service_stop(struct service *s);
/*
 * Frees the service. Call it after on_stopped and the reactor's last iteration. Returns false and
 * frees nothing if connections or requests remain, as they can after a drain that timed out.
 */
bool service_free(struct service *s);
bool service_is_idle(const struct service *s); /* Returns true if service_free() would succeed. */

/* ---- for nbdserver/threads.c ---- */

struct service_sums {
    uint64_t clients, requests, errors, payload_bytes, memory_bytes, memory_reserved_bytes;
};
void service_add_sums(const struct service *s, struct service_sums *to);
/*
 * Writes the status up to the start of its list of volumes, and returns the length. `missing` lists
 * the numbers of the threads that did not answer, separated by commas. buf has WIRE_BODY_MAX bytes.
 */
size_t service_status_head(const struct service *s, const struct service_sums *sums,
                           unsigned threads, const char *missing, char *buf);
/*
 * Returns how many bytes of the status each of n_volumes volumes may use. The status is a single
 * message and must include every volume.
 */
size_t service_status_share(uint32_t n_volumes);
/* Returns the volume of the group, or NULL if this service does not have it. */
struct volume *service_find_group(const struct service *s, uint64_t group);
/* Passes a replica's address to all volumes of the service. Returns 0 or a positive errno. */
int service_learn_address(struct service *s, const struct uuid *identity, const char *name,
                          const char *address);

#endif
