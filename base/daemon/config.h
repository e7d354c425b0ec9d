/* SPDX-License-Identifier: Apache-2.0 */
/* The cluster's configuration file: who the replicas are, which volumes exist
 * (docs/guide/deploy.md).
 *
 *   [cluster]            id = UUID, lease_ms = 2000, resync_floor = 16M, resync_ceiling = 1G, tls =
 * DIR [replica replica-1]  identity = UUID, address = unix:PATH | HOST:PORT [volume vol0] group =
 * 1, size = BYTES, replicas = replica-1 replica-2 replica-3, read_only = yes | no, export = TEXT,
 * client = subject DN | psk NAME (again for more) [frontend fe-1]      address = unix:PATH |
 * HOST:PORT   where NBD clients and other front ends reach it; fe-1: its --name
 */
#ifndef QBD_BASE_DAEMON_CONFIG_H
#define QBD_BASE_DAEMON_CONFIG_H

#include "base/util/types.h"

#define CONFIG_REPLICAS_MAX 32
#define CONFIG_VOLUMES_MAX 64
#define CONFIG_FRONTENDS_MAX 32
#define CONFIG_ADDRESS_MAX ADDRESS_MAX_BYTES
#define CONFIG_CLIENTS_MAX 256
#define CONFIG_CLIENT_MAX_BYTES 184
#define CONFIG_TLS_MAX_BYTES 400
#define CONFIG_EXPORT_MAX_BYTES 192

/* Behind a volume's name: from the front end's own session alone (docs/guide/failover.md). */
#define EXPORT_HOLDER_SUFFIX "@holder"
#define EXPORT_STANDBY_SUFFIX \
    "@standby" /* the same, asked for by a front end that stands by, on behalf of a client */

struct replica_config {
    char name[NAME_MAX_BYTES];
    struct uuid identity;
    char address[CONFIG_ADDRESS_MAX];
};

struct volume_config {
    char name[NAME_MAX_BYTES];
    char export_name[CONFIG_EXPORT_MAX_BYTES]; /* what NBD clients know it as besides, in UTF-8; or
                                                  "" */
    uint64_t group;
    uint64_t size_bytes; /* a multiple of BLOCK_SIZE */
    bool read_only;      /* for clients */
    uint32_t n_replicas;
    uint32_t replica[MEMBERS_MAX]; /* indices into cluster_config.replicas */
};

/* Somebody who may use a volume (docs/guide/tls.md). */
struct client_config {
    uint32_t volume; /* an index into cluster_config.volumes */
    bool psk;        /* a pre-shared key's name, not a certificate's subject */
    char name[CONFIG_CLIENT_MAX_BYTES];
};

struct frontend_config {
    char name[NAME_MAX_BYTES];
    char address[CONFIG_ADDRESS_MAX]; /* of its NBD side */
};

struct cluster_config {
    struct uuid id;
    uint32_t lease_ms;
    uint64_t resync_floor_bytes_per_s,
        resync_ceiling_bytes_per_s; /* of what a replica copies from others; 0: not said */
    char tls[CONFIG_TLS_MAX_BYTES]; /* where the parts' credentials are, from wherever the file was
                                       loaded; "": no TLS */
    uint32_t n_replicas, n_volumes, n_clients, n_frontends;
    struct replica_config replicas[CONFIG_REPLICAS_MAX];
    struct volume_config volumes[CONFIG_VOLUMES_MAX];
    struct client_config clients[CONFIG_CLIENTS_MAX];
    struct frontend_config frontends[CONFIG_FRONTENDS_MAX];
};

/* 0, or -errno with "FILE:LINE: what is wrong" in why. Unknown sections and keys are errors. */
MUST_USE int config_load(const char *path, struct cluster_config *ret, char why[256]);
const struct replica_config *config_find_replica(const struct cluster_config *c, const char *name);
const struct replica_config *config_find_identity(const struct cluster_config *c,
                                                  const struct uuid *identity);
const struct volume_config *config_find_volume(const struct cluster_config *c, const char *name);
/* By its name or its export name, which need not end with a NUL. */
const struct volume_config *config_find_export(const struct cluster_config *c, const void *name,
                                               size_t len);
/* Whether a client with that certificate's subject, or that key's name ("": it has none), may use
 * the volume. Everybody may use one that names nobody. */
bool config_client_may(const struct cluster_config *c, const char *volume, const char *subject,
                       const char *psk);
const struct frontend_config *config_find_frontend(const struct cluster_config *c,
                                                   const char *name);
/* 1 to NAME_MAX_BYTES - 1 letters, digits, '-', '_' and '.', the first a letter, a digit or '_'. */
bool config_name_is_valid(const char *name);
/* "512", "64K", "1G", "2T" (powers of 1024). */
MUST_USE int config_parse_size(const char *s, uint64_t *ret);

#endif
