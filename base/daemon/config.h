/* SPDX-License-Identifier: Apache-2.0 */
/* The cluster's configuration file, which lists the replicas, volumes and front ends
 * (docs/guide/deploy.md).
 *
 *   [cluster]
 *   id = UUID
 *   lease_ms = 2000
 *   resync_floor = 16M
 *   resync_ceiling = 1G
 *   tls = DIR
 *
 *   [replica replica-1]
 *   identity = UUID
 *   address = unix:PATH | HOST:PORT
 *
 *   [volume vol0]
 *   group = 1
 *   size = BYTES
 *   replicas = replica-1 replica-2 replica-3
 *   read_only = yes | no
 *   export = TEXT
 *   client = subject DN | psk NAME
 *
 *   [frontend fe-1]
 *   address = unix:PATH | HOST:PORT
 *
 * The `client` key may be repeated. A front end's section is named after its --name, and gives the
 * address at which NBD clients and other front ends reach it. */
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

/* A suffix for a volume's name. The front end then serves the export only from its own session and
 * does not forward requests (docs/guide/failover.md). */
#define EXPORT_HOLDER_SUFFIX "@holder"
/* Has the same effect. A standby uses this suffix on behalf of a client. */
#define EXPORT_STANDBY_SUFFIX "@standby"

struct replica_config {
    char name[NAME_MAX_BYTES];
    struct uuid identity;
    char address[CONFIG_ADDRESS_MAX];
};

struct volume_config {
    char name[NAME_MAX_BYTES];
    /* An additional name for NBD clients, in UTF-8, or "". */
    char export_name[CONFIG_EXPORT_MAX_BYTES];
    uint64_t group;
    uint64_t size_bytes; /* a multiple of BLOCK_SIZE */
    bool read_only;      /* clients may not write */
    uint32_t n_replicas;
    uint32_t replica[MEMBERS_MAX]; /* indices into cluster_config.replicas */
};

/* A client that may use a volume (docs/guide/tls.md). */
struct client_config {
    uint32_t volume; /* an index into cluster_config.volumes */
    bool psk; /* true if `name` names a pre-shared key, false if it is a certificate's subject */
    char name[CONFIG_CLIENT_MAX_BYTES];
};

struct frontend_config {
    char name[NAME_MAX_BYTES];
    char address[CONFIG_ADDRESS_MAX]; /* its NBD address */
};

struct cluster_config {
    struct uuid id;
    uint32_t lease_ms;
    /* The bounds of a replica's resync rate. 0 means that the file does not set the bound. */
    uint64_t resync_floor_bytes_per_s, resync_ceiling_bytes_per_s;
    /* The directory with the cluster's credentials, resolved against the location of the
     * configuration file. "" disables TLS. */
    char tls[CONFIG_TLS_MAX_BYTES];
    uint32_t n_replicas, n_volumes, n_clients, n_frontends;
    struct replica_config replicas[CONFIG_REPLICAS_MAX];
    struct volume_config volumes[CONFIG_VOLUMES_MAX];
    struct client_config clients[CONFIG_CLIENTS_MAX];
    struct frontend_config frontends[CONFIG_FRONTENDS_MAX];
};

/* Loads the file into *ret. Returns 0, or -errno with "FILE:LINE: problem" in why. Unknown sections
 * and keys are errors. */
MUST_USE int config_load(const char *path, struct cluster_config *ret, char why[256]);
const struct replica_config *config_find_replica(const struct cluster_config *c, const char *name);
const struct replica_config *config_find_identity(const struct cluster_config *c,
                                                  const struct uuid *identity);
const struct volume_config *config_find_volume(const struct cluster_config *c, const char *name);
const struct volume_config *config_find_group(const struct cluster_config *c, uint64_t group);
/* Finds a volume by its name or export name. `name` has len bytes and needs no final NUL. Returns
 * NULL if no volume matches. */
const struct volume_config *config_find_export(const struct cluster_config *c, const void *name,
                                               size_t len);
/* Returns true if a client with this certificate subject or pre-shared key name may use the volume.
 * Pass "" for a credential that the client lacks. A volume that lists no clients is open to all. */
bool config_client_may(const struct cluster_config *c, const char *volume, const char *subject,
                       const char *psk);
const struct frontend_config *config_find_frontend(const struct cluster_config *c,
                                                   const char *name);
/* A valid name has 1 to NAME_MAX_BYTES - 1 letters, digits, '-', '_' and '.'. It starts with a
 * letter, a digit or '_'. */
bool config_name_is_valid(const char *name);
/* Parses a size such as "512", "64K", "1G" or "2T" into bytes. The suffixes are powers of 1024.
 * Returns 0 or -errno. */
MUST_USE int config_parse_size(const char *s, uint64_t *ret);

#endif
