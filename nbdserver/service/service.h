/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A front end without its process: the NBD server, the open volumes and the admin listener.
 *
 * main.c runs the service on io_uring, and the simulator runs it on its own reactor. Both therefore
 * use the same object code between a client's socket and a volume.
 *
 * A volume is opened when a client names it or a manager orders it, and is released when neither
 * needs it. A client waits in its handshake meanwhile. service_stop() stops reading requests, lets
 * the requests in flight complete and releases the leases. If no majority of replicas answers, it
 * stops waiting after SERVICE_DRAIN_TIMEOUT_NS.
 *
 * A front end with several threads has one service and one reactor per thread
 * (nbdserver/service/threads.h).
 */
#ifndef QBD_NBDSERVER_SERVICE_SERVICE_H
#define QBD_NBDSERVER_SERVICE_SERVICE_H

#include "base/rpc/rpc.h"
#include "base/rpc/server.h"
#include "base/util/hash.h"
#include "nbdserver/nbd/conn.h"
#include "nbdserver/service/access.h"
#include "nbdserver/volume/volume.h"

#define SERVICE_LISTENERS_MAX 16
#define SERVICE_CALLERS_MAX 512u
#define SERVICE_DRAIN_TIMEOUT_NS (5 * NS_PER_S)
/* A volume stays open for this long after its last client, and after its last command. */
#define SERVICE_CLIENT_LINGER_NS (2 * NS_PER_S)
#define SERVICE_COMMAND_LINGER_NS (10 * NS_PER_S)
/* A service keeps at most this many volumes open that have no client and no unanswered command. */
#define SERVICE_IDLE_VOLUMES_MAX 64u

struct name_ips;

struct service_options {
    struct book *book; /* Must live as long as the service. */
    /* The name that other front ends see as the holder. Must live as long as the service. */
    const char *name;
    /* The name with which the clients of attachments act. Must live as long as the service. */
    const char *host;
    /* This is a client host. It has only attachment sockets, and forwards all their requests. */
    bool only_forwards;
    /* This is a local cluster. A list without names admits the clients of this machine. */
    bool admits_local;
    uint32_t connections_max;     /* The limit for NBD connections. 0 selects the default. */
    struct uuid identity;         /* The identity of this front end in the book. */
    uint32_t boot;                /* See struct nbd_boot. 0 if the machine's boot is unknown. */
    int pid;                      /* The process ID to show in the status. */
    uint64_t payload_limit_bytes; /* The limit for client data in memory. 0 selects the default. */
    uint64_t retain_bytes, inflight_bytes, fail_after_ns; /* See struct volume_options. */
    uint64_t further_idle_ns;                             /* See struct volume_options. */
    /* The limit for the retained entries of all volumes, or 0 for none. */
    uint64_t retain_total_bytes;
    /* The credentials for the other daemons and for operators. NULL selects plain text. */
    struct tls *cluster_tls;
    struct tls *client_tls;     /* The credentials for NBD clients, or NULL. */
    bool client_tls_is_cluster; /* See tls_is_cluster in nbdserver/nbd/conn.h. */
    bool tls_required;          /* NBD clients must use TLS, whatever the cluster's settings say. */
    /* Gives the addresses of a host's name without waiting, or returns false. It may be NULL. */
    bool (*recall_name)(const char *host, struct name_ips *ret);
};

struct service_callbacks { /* Each callback may be NULL. */
    /* As in struct volume_callbacks, but called after the clients were notified. */
    void (*on_state)(void *user, struct volume *v);
    void (*on_fenced)(void *user, struct volume *v);
    void (*on_stopped)(void *user); /* Called when service_stop() has finished. */
    void *user;
};

struct thread_pool;
struct reactor_call;

struct service {
    struct reactor *reactor;
    struct thread_pool *pool; /* NULL if this service is the whole front end. */
    /* The first service's stop command, which returns when this service has stopped. */
    struct reactor_call *stop_call;
    uint32_t n_calls; /* The calls of thread_pool_call() that have not returned. */
    struct service_options options;
    struct service_callbacks cb;
    struct access_policy policy;
    /* Its limits may be changed between service_init() and the first service_listen(). */
    struct nbd_server nbd;
    struct export_directory directory;
    struct server server; /* For other daemons and the qbd command. */
    struct rpc *rpc;
    struct connection_pool *connections; /* To the replicas, until the service has stopped. */
    struct volume_budget budget;
    struct hash by_group;        /* The open volumes (nbdserver/service/served.h). */
    struct list volumes;         /* The same volumes. The least recently used is the first. */
    struct list closing;         /* The volumes that were released and are not freed yet. */
    struct list pending_lookups; /* The clients that wait for a lookup or a table of snapshots. */
    struct list snapshots; /* The snapshots that clients read (nbdserver/service/snapshots.c). */
    struct list forwarded; /* The exports of a client host (nbdserver/service/forward.c). */
    struct list sockets;   /* The sockets of attachments (nbdserver/service/sockets.h). */
    struct listener *listener[SERVICE_LISTENERS_MAX];
    unsigned n_listeners;
    struct timer drain_timer, report_timer, close_timer;
    uint64_t started_ns;
    bool stopping, closing_volumes, stopped;
};

/* Call this once per reactor. s must live as long as the reactor. */
void service_init(struct service *s, struct reactor *r, const struct service_options *o,
                  const struct service_callbacks *cb);
/*
 * Opens a volume as a client would, and keeps it open until the service stops. `hint` says where
 * its members are. In a pool, s must be the service that thread_pool_index() selects. Returns the
 * volume, which is valid until service_free(), or logs the error and returns NULL.
 */
struct volume *service_keep_open(struct service *s, uint64_t group, const struct membership *hint);
/* Returns the volume of the group, or NULL if this service does not have it open. */
struct volume *service_find_group(const struct service *s, uint64_t group);
/* Listens for NBD clients. Returns 0, or logs the error and returns -errno. */
MUST_USE int service_listen(struct service *s, const char *address);
/* Listens for BOOK, COMMAND and STATUS. Returns 0, or logs the error and returns -errno. */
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

#endif
