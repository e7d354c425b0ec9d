/* SPDX-License-Identifier: Apache-2.0 */
/* See token_record.h. */
#include "manager/catalog/token_record.h"

#include "base/redact/redact.h"
#include "base/tls/pki.h"
#include "base/util/json.h"

static const char *const roles[] = {
    [TOKEN_STORAGE] = "storage",   [TOKEN_CLIENT] = "client", [TOKEN_VIEWER] = "viewer",
    [TOKEN_OPERATOR] = "operator", [TOKEN_SITE] = "site",     [TOKEN_UNKNOWN] = NULL,
};

const struct field token_record_fields[] = {
    {FIELD("key", token_record, id)},
    {FIELD("hash", token_record, hash)},
    {FIELD("role", token_record, role), .names = roles, .unknown = TOKEN_UNKNOWN},
    {FIELD("role", token_record, role_name)},
    {FIELD("name", token_record, name)},
    {FIELD("expires_s", token_record, expires_s)},
    {FIELD("created_by", token_record, created_by.name)},
    {FIELD("created_by_key", token_record, created_by.key)},
    {FIELD("uses", token_record, n_uses)},
    {FIELD("only_new", token_record, is_only_new)},
    {FIELD("n_keys", token_record, n_keys)},
    {FIELD_AS(FIELD_JSON_ARRAY, "manager_keys", token_record, manager_keys)},
    {FIELD("used_by", token_record, used_by), .optional = true},
    {FIELD("public_key", token_record, public_key), .optional = true},
    {FIELD_AS(FIELD_JSON_ARRAY, "earlier_keys", token_record, earlier_keys)},
    {0},
};

DEFINE_RECORD_DECODE(token)
DEFINE_RECORD_GET(token, TOKEN_KIND)
DEFINE_RECORD_NEXT(token, TOKEN_KIND)
DEFINE_RECORD_SAVE(token, TOKEN_KIND)

enum token_role token_role_parse(const char *name)
{
    enum token_role role = TOKEN_STORAGE;
    while (role < TOKEN_UNKNOWN && strcmp(roles[role], name) != 0)
        role++;
    return role;
}

/* The token of a viewer or an operator looks like any id, so only its record reveals it. */
static bool is_own_secret(const struct catalog *c, const char *text)
{
    char hash[PKI_DIGEST_TEXT_BYTES];
    struct pki_digest digest = pki_digest(text, strlen(text));
    pki_digest_text(&digest, hash);

    struct token_record record;
    for (struct catalog_cursor at = {0}; token_record_next(c, &at, &record);)
        if (record.hash && strcmp(record.hash, hash) == 0)
            return true;
    return false;
}

int token_record_check_name(const struct catalog *c, const char *name, struct why *why)
{
    if (!redact_has_token(name) && !is_own_secret(c, name))
        return 0;
    return why_set(why, "a token cannot be a name, because viewers can read all names");
}

int token_record_check_clients(const struct catalog *c, const json_t *clients, struct why *why)
{
    for (size_t i = 0; i < json_array_size(clients); i++) {
        /* The name may follow a prefix such as psk:. */
        const char *element = json_text_at(clients, i), *colon = strrchr(element, ':');
        if (token_record_check_name(c, colon ? colon + 1 : element, why) < 0)
            return -1;
    }
    return 0;
}
