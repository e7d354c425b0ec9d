/* SPDX-License-Identifier: Apache-2.0 */
/* The record of a token that admits hosts, programs or another site (manager/join/tokens.h). */
#ifndef QBD_MANAGER_CATALOG_TOKEN_RECORD_H
#define QBD_MANAGER_CATALOG_TOKEN_RECORD_H

#include "base/util/why.h"
#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define TOKEN_KIND "token"

enum token_role {
    TOKEN_NONE,
    TOKEN_STORAGE,
    TOKEN_CLIENT,
    TOKEN_VIEWER,
    TOKEN_OPERATOR,
    TOKEN_SITE,
    TOKEN_UNKNOWN, /* A later version has created the token. It gives no access. */
};

/* Keys and hashes are the texts of digests (base/tls/pki.h). */
struct token_record {
    bool exists;
    const char *id;   /* The key of the record, which is the start of `hash`. */
    const char *hash; /* Of the secret. */
    enum token_role role;
    const char *role_name; /* The stored name, even of an unknown role. It is only for reading. */
    const char *name;      /* The only host or site that it admits, or the program that uses it. */
    int64_t expires_s;     /* In seconds since 1970. It is 0 if the token never expires. */
    struct record_author created_by;

    /* For a token that admits hosts. */
    uint64_t n_uses;      /* The number of hosts that it admits. 0 stands for 1. */
    uint64_t n_keys;      /* How many keys the host `name` had had when the token was created. */
    bool is_only_new;     /* Its name gives no right: it replaces no host, and takes no promise. */
    json_t *manager_keys; /* An array with the keys that a joining host trusts. */
    const char *used_by, *public_key; /* The name and the key of the latest host, or NULL. */
    json_t *earlier_keys;             /* An array with the keys of the other hosts. */
};

extern const struct field token_record_fields[];

/* catalog.h describes these functions. */
struct token_record token_record_decode(const json_t *json);
struct token_record token_record_get(const struct catalog *c, const char *key);
bool token_record_next(const struct catalog *c, struct catalog_cursor *at,
                       struct token_record *ret);
MUST_USE int token_record_save(struct catalog *c, const char *key,
                               const struct token_record *record);

/* Returns TOKEN_UNKNOWN unless a role has this name. */
enum token_role token_role_parse(const char *name);

/* Viewers can read all names, so these functions refuse a token as a new name, or as an element of
 * an array of clients. They return 0, or -1 with a sentence that does not quote it. */
MUST_USE int token_record_check_name(const struct catalog *c, const char *name, struct why *why);
MUST_USE int token_record_check_clients(const struct catalog *c, const json_t *clients,
                                        struct why *why);

#endif
