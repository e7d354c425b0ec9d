/* SPDX-License-Identifier: Apache-2.0 */
/* The JSON form of nodes and address books, for state files, the catalog and the API. */
#ifndef QBD_BASE_RPC_BOOK_JSON_H
#define QBD_BASE_RPC_BOOK_JSON_H

#include <jansson.h>

#include "base/rpc/book.h"

/* Returns "frontend", "replica", "client" or "manager". */
const char *node_role_name(enum node_role role);

/* The caller owns the results. A node has the keys id, role, name and host. The keys version,
 * removed, level_min, level_max, address and client_address are optional. A book has the keys
 * cluster, settings and nodes. */
json_t *book_node_to_json(const struct node *n);
json_t *book_to_json(const struct book *b);

/* These functions accept untrusted input and ignore unknown keys. They return NULL, or a static
 * description of the error. After an error, they have changed nothing. */
MUST_USE const char *book_node_from_json(json_t *json, struct node *ret);
MUST_USE const char *book_merge_json(struct book *b, json_t *json);

#endif
