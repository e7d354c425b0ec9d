/* SPDX-License-Identifier: Apache-2.0 */
/* The tokens in the catalog. See join.h. */
#ifndef QBD_MANAGER_JOIN_TOKENS_H
#define QBD_MANAGER_JOIN_TOKENS_H

#include "manager/catalog/token_record.h"
#include "manager/join/join.h"

/* Finds the unexpired token with this secret, or fails the request. */
bool tokens_find(struct api_request *rq, const char *secret, struct token_record *ret);

/* Returns the number of further hosts that a join token admits. */
unsigned tokens_uses_left(const struct token_record *token);
/* Returns true if this key has joined with the token, and may therefore repeat its request. */
bool tokens_has_admitted(const struct token_record *token, const char *public_key);
/* Records that a host joins with the token. Returns the result of catalog_update(). */
MUST_USE int tokens_use(struct catalog *c, const char *id, const char *host,
                        const char *public_key);

/* What the book has under the name of a host. */
struct host_history {
    bool exists, is_storage;
    /* Includes revoked keys. A token may replace a host only while this number is unchanged. */
    unsigned n_keys;
};
struct host_history tokens_host_history(const struct book *book, const char *name);

#endif
