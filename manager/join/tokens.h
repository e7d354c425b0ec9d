/* SPDX-License-Identifier: Apache-2.0 */
/* The tokens in the catalog, and the handlers of their routes. See join.h. */
#ifndef QBD_MANAGER_JOIN_TOKENS_H
#define QBD_MANAGER_JOIN_TOKENS_H

#include "manager/join/join.h"

void tokens_create(struct api_request *rq);
void tokens_list(struct api_request *rq);
void tokens_revoke(struct api_request *rq);
void tokens_check_bearer(struct api_request *rq);

/* Returns the record of the unexpired token with this secret, or fails the request. */
json_t *tokens_find(struct api_request *rq, const char *secret);

/* What the book has under the name of a host. */
struct host_history {
    bool exists, is_storage;
    /* Includes revoked keys. A token may replace a host only while this number is unchanged. */
    unsigned n_keys;
};
struct host_history tokens_host_history(const struct book *book, const char *name);

/* Returns a string of a record, or "". Accepts NULL. */
static inline const char *record_text(const json_t *record, const char *member)
{
    const char *text = json_string_value(json_object_get(record, member));
    return text ? text : "";
}

static inline bool record_has(const json_t *record, const char *member, const char *text)
{
    return strcmp(record_text(record, member), text) == 0;
}

#endif
