/* SPDX-License-Identifier: Apache-2.0 */
/* The catalog's record of a host. It is defined here because the health of a cluster depends on it.
 * manager/catalog/host_record.h has the functions that need a catalog. */
#ifndef QBD_MANAGER_HEALTH_COMMON_HOST_RECORD_H
#define QBD_MANAGER_HEALTH_COMMON_HOST_RECORD_H

#include "base/proto/cluster.h"
#include "base/status/fields.h"

/* Says that a host may be down, so that its replicas are not replaced. */
struct host_mark {
    bool is_set;
    /* Who has set it, and when, in seconds since 1970. A stored mark may lack both. */
    const char *by;
    uint64_t since_s;
};

struct host_record {
    bool exists;
    const char *name; /* The key. */
    const char *rack; /* It is NULL if none was ever set, and "" if an operator has removed it. */
    bool is_removed;

    struct host_mark maintenance;
    struct host_mark restarting; /* The host has the turn to restart (manager/routes/restart.c). */
    uint64_t restarting_life_s;  /* The turn ends after this time, unless it is 0. */

    /* For a client host. */
    const char *manages_volumes; /* The identity of the key that may manage volumes. */
    bool has_reported;           /* It has reported an attachment, so its silence has a meaning. */
    json_t *managers; /* An array with the identities of the managers' keys that it knows. */
};

extern const struct field host_record_fields[];

/* The texts and the JSON in the result belong to `json`, which may be NULL. */
struct host_record host_record_decode(const json_t *json);
/* Returns true if the client host with this entry of the book may manage volumes. The host's record
 * names the entry, so the right ends with the key. */
bool host_record_lets_manage_volumes(const struct host_record *host, const struct node *key);

#endif
