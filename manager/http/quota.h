/* SPDX-License-Identifier: Apache-2.0 */
/* Divides the resources of an HTTP server among its callers (docs/internals/hardening.md).
 *
 * All that a connection holds counts for three accounts: the server, the caller's identity, and
 * that identity at the caller's address. All callers that are not authenticated share one identity.
 * Any thread may call these functions. */
#ifndef QBD_MANAGER_HTTP_QUOTA_H
#define QBD_MANAGER_HTTP_QUOTA_H

#include <pthread.h>

#include "base/util/list.h"
#include "base/util/types.h"

#define QUOTA_CONNECTIONS_MAX 512u
#define QUOTA_REPLY_MAX_BYTES ((size_t)256 << 20)
#define QUOTA_REQUESTS_MAX 192u

enum quota_resource {
    /* At their limits, the largest holder loses a connection. */
    QUOTA_CONNECTIONS,
    QUOTA_REPLY_BYTES,
    /* At their limits, a connection waits. */
    QUOTA_HANDSHAKES,
    QUOTA_REQUESTS,
    QUOTA_RESOURCES,
};

struct quota {
    pthread_mutex_t lock;    /* It also protects the connections. */
    struct list connections; /* Ordered by the time of their last request, oldest first. */
    struct list accounts;
    size_t held[QUOTA_RESOURCES];
};

struct quota_connection {
    int fd;
    _Atomic int64_t deadline_s; /* The owner sets it for quota_expire(). */

    /* Private: */
    struct list link;
    struct quota_account *identity, *source;
    size_t held[QUOTA_RESOURCES];
    bool wants[QUOTA_RESOURCES], dropped;
    pthread_cond_t changed;
};

void quota_init(struct quota *q);
/* Adds a connection whose private fields are zero. To drop it, the quota shuts its socket down. */
void quota_add(struct quota *q, struct quota_connection *c, const char *address);
void quota_remove(struct quota *q, struct quota_connection *c);
/* Names the caller of a new request. `identity` is "" unless it is verified. */
void quota_identify(struct quota *q, struct quota_connection *c, const char *identity,
                    const char *address);
/* Takes one handshake or request. Returns false if the time is over or the connection was dropped.
 * A connection that holds a request is never dropped. */
MUST_USE bool quota_acquire(struct quota *q, struct quota_connection *c, enum quota_resource r,
                            unsigned wait_s);
void quota_release(struct quota *q, struct quota_connection *c, enum quota_resource r);
void quota_hold_reply(struct quota *q, struct quota_connection *c, size_t size_bytes);
/* Drops the connections whose deadline has passed. */
void quota_expire(struct quota *q, int64_t now_s);

#endif
