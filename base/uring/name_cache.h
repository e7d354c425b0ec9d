/* SPDX-License-Identifier: Apache-2.0 */
/* Looks up the names of hosts, and keeps the last answer for each name.
 *
 * A cluster must not depend on its name servers, which may run on its own volumes. Each call asks
 * the name server, so that a new address is followed. If the answer is late or negative, the call
 * returns the saved one. An outdated address does no harm, because a peer must prove its key.
 *
 * A process has one cache, and all its threads may use it. */
#ifndef QBD_BASE_URING_NAME_CACHE_H
#define QBD_BASE_URING_NAME_CACHE_H

#include <jansson.h>

#include "base/util/types.h"

#define NAME_IPS_MAX 8u
#define NAME_IP_BYTES 64u /* An IPv6 address with its interface fits. */
#define NAME_PATIENCE_MS 200

struct name_ips {
    unsigned n; /* At least 1. */
    char ip[NAME_IPS_MAX][NAME_IP_BYTES];
    bool is_saved; /* The name server has not given this answer just now. */
};

/* Finds the IP addresses of a host, which may be an IP address itself. If the name has a saved
 * answer, this blocks for at most NAME_PATIENCE_MS, and otherwise until the lookup ends. Returns 0,
 * -ENXIO if the name is not known, -EREMOTEIO if no name server answers, or another -errno. */
MUST_USE int name_cache_resolve(const char *host, struct name_ips *ret);
/* Gives the saved answer, and asks no name server. Returns false if there is none. */
bool name_cache_recall(const char *host, struct name_ips *ret);
/* Waits for the end of a lookup, so that the next call has the newest answer. */
void name_cache_refresh(const char *host);

/* Returns all saved answers, for a file. The caller owns the result. */
json_t *name_cache_export(void);
/* Takes the answers of an export that are newer than its own. It ignores invalid ones. */
void name_cache_import(json_t *answers);

#endif
