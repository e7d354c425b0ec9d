/* SPDX-License-Identifier: Apache-2.0 */
/* A blocking client of the managers' API (openapi.json). */
#ifndef QBD_TOOLS_LIB_ADMIN_API_CLIENT_H
#define QBD_TOOLS_LIB_ADMIN_API_CLIENT_H

#include <jansson.h>

#include "base/api/api_code.h"
#include "base/rpc/book.h"
#include "tools/lib/common/command.h"

#define API_CLIENT_WAIT_MS 15000u
#define API_PATH_BYTES 1024 /* With the query. A manager accepts no longer one. */
#define API_COOKIE_BYTES 128
#define API_NO_ROUTE                                                             \
    "the API has no route" /* The answer of a leader that is older than a route. \
                            */

struct api_client {
    const struct book *book; /* It lists the managers. */
    const struct book *keys; /* It has their keys, or is NULL if `book` has them. */
    /* HTTPS needs one of these three fields. */
    const char *tls_dir;   /* The host's credentials. */
    const char *authority; /* The CA's certificate as PEM text, for any other caller. */
    bool unverified;       /* The caller sends no secret, and verifies the reply itself. */
    /* Only `manager` is asked. Its recorded key suffices, because its certificate may
     * have expired too. */
    bool renews;
    unsigned wait_ms;   /* How long to look for a leader. With 0, each manager is asked once. */
    unsigned answer_ms; /* How long a manager may work on a request. 0 selects the default. */
    /* If it is set, a long wait for a leader is announced on stderr under this name. */
    const char *command;
    /* If it is set, this handle from curl_multi_init() keeps the connections between calls. Every
     * request must then be safe to repeat, because libcurl does that when such a connection ends.
     */
    void *pool;
    /* If it is set, this object of the caller has the members of the last call's error. */
    json_t *error;

    char manager[ADDRESS_MAX_BYTES]; /* The manager that is asked first. Each call updates it. */
    /* The session of a user as NAME=VALUE, or "". A call of POST /v1/session sets it. */
    char cookie[API_COOKIE_BYTES];
    /* The result of the last call. The status is 0 if no manager has answered. The code is then
     * API_CODE_NO_LEADER, or API_CODE_IN_DOUBT if a manager may have received a change. */
    long status;
    char code[NAME_MAX_BYTES];
    bool has_timed_out; /* An attempt of any call has run out of time. */
};

/* Sends a request to any manager, and takes the reference to `body`, which may be NULL. Without
 * `pool`, it never repeats a change that may have arrived. Returns the reply, which the caller
 * owns, or NULL. A reply in plain text becomes a JSON string. */
json_t *api_client_call(struct api_client *c, const char *method, const char *path, json_t *body,
                        struct why *why);

#endif
