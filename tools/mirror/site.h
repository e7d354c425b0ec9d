/* SPDX-License-Identifier: Apache-2.0 */
/* A blocking client for the steps of another site. It sends the secret only to a manager whose key
 * is in the token. One thread at a time may use it. */
#ifndef QBD_TOOLS_MIRROR_SITE_H
#define QBD_TOOLS_MIRROR_SITE_H

#include <jansson.h>

#include "base/api/join_token.h"
#include "base/util/why.h"

struct site_client {
    struct join_token token;
    unsigned turn; /* The index of the address that is asked first. */
    void *curl;    /* It keeps the connection, and is NULL before the first request. */
};

/* `addresses` is NULL, or a list for join_token_set_addresses(). Returns 0 or -1. */
MUST_USE int site_open(struct site_client *ret, const char *token, const char *addresses,
                       struct why *why);
void site_close(struct site_client *c);
/* Returns the bytes of the reply, which the caller frees, or NULL. A step may arrive twice. */
void *site_ask(struct site_client *c, const json_t *body, size_t *ret_bytes, struct why *why);

#endif
