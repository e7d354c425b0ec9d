/* SPDX-License-Identifier: Apache-2.0 */
/* The record of a user who can log in (docs/guide/security.md#create-logins). */
#ifndef QBD_MANAGER_CATALOG_USER_RECORD_H
#define QBD_MANAGER_CATALOG_USER_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define USER_KIND "user"
#define USERS_MAX 256u

enum user_role {
    USER_NONE,
    USER_VIEWER,
    USER_CSI,
    USER_OPERATOR,
    USER_UNKNOWN, /* A later version has created the user, who has no rights here. */
};

struct user_record {
    bool exists;
    const char *name; /* The key. */
    enum user_role role;
    const char *role_name; /* The stored name, even of an unknown role. It is only for reading. */
    const char *hash;      /* Of the password, with its salt. With "", no login succeeds. */
    uint64_t created_s;    /* In seconds since 1970. */
    struct record_author created_by;
    struct record_author password_by; /* The party that has last replaced the password. */
};

extern const struct field user_record_fields[];

/* catalog.h describes these functions. */
struct user_record user_record_decode(const json_t *json);
struct user_record user_record_get(const struct catalog *c, const char *key);
bool user_record_next(const struct catalog *c, struct catalog_cursor *at, struct user_record *ret);
MUST_USE int user_record_save(struct catalog *c, const char *key, const struct user_record *record);

/* Returns USER_UNKNOWN unless a role has this name. */
enum user_role user_role_parse(const char *name);

#endif
