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

DEFINE_RECORD_DECODE(user)
DEFINE_RECORD_GET(user, USER_KIND)
DEFINE_RECORD_NEXT(user, USER_KIND)
DEFINE_RECORD_SAVE(user, USER_KIND)

enum user_role user_role_parse(const char *name)
{
    enum user_role role = USER_VIEWER;
    while (role < USER_UNKNOWN && strcmp(roles[role], name) != 0)
        role++;
    return role;
}
