/* SPDX-License-Identifier: Apache-2.0 */
/* See user_record.h. */
#include "manager/catalog/user_record.h"

static const char *const roles[] = {[USER_VIEWER] = "viewer",
                                    [USER_CSI] = "csi",
                                    [USER_OPERATOR] = "operator",
                                    [USER_UNKNOWN] = NULL};

const struct field user_record_fields[] = {
    {FIELD("key", user_record, name)},
    {FIELD("role", user_record, role), .names = roles, .unknown = USER_UNKNOWN},
    {FIELD("role", user_record, role_name)},
    {FIELD("hash", user_record, hash)},
    {FIELD("created_s", user_record, created_s)},
    {FIELD("created_by", user_record, created_by.name)},
    {FIELD("created_by_key", user_record, created_by.key)},
    {FIELD("password_by", user_record, password_by.name)},
    {FIELD("password_by_key", user_record, password_by.key)},
    {0},
};

struct user_record user_record_decode(const json_t *json)
{
    struct user_record record = {.exists = json != NULL};
    fields_decode(user_record_fields, json, &record);
    return record;
}

struct user_record user_record_get(const struct catalog *c, const char *key)
{
    return user_record_decode(catalog_get(c, USER_KIND, key));
}

bool user_record_next(const struct catalog *c, struct catalog_cursor *at, struct user_record *ret)
{
    *ret = user_record_decode(catalog_next(c, USER_KIND, at));
    return ret->exists;
}

int user_record_save(struct catalog *c, const char *key, const struct user_record *record)
{
    struct user_record stored = user_record_get(c, key);
    return catalog_update(c, USER_KIND, key, fields_diff(user_record_fields, &stored, record));
}

enum user_role user_role_parse(const char *name)
{
    enum user_role role = USER_VIEWER;
    while (role < USER_UNKNOWN && strcmp(roles[role], name) != 0)
        role++;
    return role;
}
