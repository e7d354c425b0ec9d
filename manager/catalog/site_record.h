/* SPDX-License-Identifier: Apache-2.0 */
/* The record of another cluster with which this one has mirrors (docs/internals/mirror.md). */
#ifndef QBD_MANAGER_CATALOG_SITE_RECORD_H
#define QBD_MANAGER_CATALOG_SITE_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define SITE_KIND "site"

struct site_record {
    bool exists;
    const char *name;  /* The key. */
    const char *token; /* The other site has issued it (base/api/join_token.h). */
    /* Unless it is "", the token has zeroes for its secret (manager/mirror/site_token.h). */
    const char *sealed_secret;
    const char *addresses; /* Separated by commas. They replace those in the token. */
    uint64_t rate_bytes;   /* The limit for the rounds in each second, or 0. */
    /* The last answers of the name server for its managers (base/uring/name_cache.h), or NULL. A
     * new leader needs them too, so they are not in the files of a host. */
    json_t *saved_names;
};

extern const struct field site_record_fields[];

/* catalog.h describes these functions. */
struct site_record site_record_decode(const json_t *json);
struct site_record site_record_get(const struct catalog *c, const char *key);
bool site_record_next(const struct catalog *c, struct catalog_cursor *at, struct site_record *ret);
MUST_USE int site_record_save(struct catalog *c, const char *key, const struct site_record *record);

#endif
