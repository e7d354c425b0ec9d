/* SPDX-License-Identifier: Apache-2.0 */
/* See revocation.h. */
#include "manager/control/revocation.h"

#include <stdio.h>

#include "base/rpc/principal.h"
#include "manager/catalog/user_record.h"
#include "manager/control/control.h"
#include "manager/history/events.h"

struct creator {
    const struct book *book;
    const struct node *key; /* NULL for a user. */
    char text[sizeof "host " + NAME_MAX_BYTES];
};

static bool find_key(const struct book *book, const char *text, struct node *ret)
{
    struct pki_digest key;
    return text && pki_digest_parse(text, &key) && principal_find(book, &key, ret);
}

/* The token of a reinstallation outlives the old key, so that the new key can repeat its join. */
static bool has_replaced(const struct book *book, const struct token_record *token,
                         const struct node *old)
{
    struct node n;
    return find_key(book, token->public_key, &n) && !(n.flags & NODE_REMOVED) &&
           strcmp(n.name, old->name) == 0;
}

static bool ends_with(const struct book *book, const struct token_record *token, const char *key)
{
    struct node n;
    return find_key(book, key, &n) && (n.flags & NODE_REMOVED) && !has_replaced(book, token, &n);
}

/* The replacement of a host must stop neither the mirrors nor the alerts. These tokens only read,
 * and the removal lists them instead. */
static bool outlives_hosts(const struct token_record *token)
{
    return token->role == TOKEN_SITE || token->role == TOKEN_VIEWER;
}

bool revocation_ends_token(const struct book *book, const struct token_record *token)
{
    const char *creator = token->created_by.name;
    size_t len = strlen("host "), i;
    json_t *key;

    if (outlives_hosts(token))
        return false;

    /* A joining host would send its secret to the thief of such a key. */
    json_array_foreach(token->manager_keys, i, key)
        if (ends_with(book, token, json_string_value(key)))
            return true;

    /* A removed host knows the secret, and could use it again under another name. */
    json_array_foreach(token->earlier_keys, i, key)
        if (ends_with(book, token, json_string_value(key)))
            return true;
    if (token->n_uses > 1 && ends_with(book, token, token->public_key))
        return true;

    return ends_with(book, token, token->created_by.key) ||
           (strncmp(creator, "host ", len) == 0 && book_host_is_removed(book, creator + len));
}

/* Returns true if the author of a record is this creator, or one of its operator keys. */
static bool is_named(const struct creator *c, struct record_author author)
{
    struct node n;
    if (strcmp(author.name, c->text) != 0)
        return false;
    if (!c->key)
        return true;

    /* A stored record may have no key, or still the key of an earlier author. */
    if (!find_key(c->book, author.key, &n) || strcmp(n.name, c->key->name) != 0)
        return !principal_is_operator(c->key);
    return uuid_equal(&n.identity, &c->key->identity) || principal_is_operator_of(&n, c->key);
}

static json_t *name_token(const struct token_record *token)
{
    return json_sprintf("%s%s%s (token %s)", token->role_name, *token->name ? " " : "", token->name,
                        token->id);
}

static void delete_tokens(struct catalog *catalog, const struct creator *c, json_t *removal)
{
    struct token_record token;
    for (struct catalog_cursor at = {0}; token_record_next(catalog, &at, &token);) {
        bool is_creator = is_named(c, token.created_by);
        bool stays = c->key ? outlives_hosts(&token) : token.role == TOKEN_SITE;
        if (is_creator && stays) {
            json_array_append_new(json_object_get(removal, "admitted"), name_token(&token));
        } else if (revocation_ends_token(c->book, &token) ||
                   (is_creator && !(c->key && has_replaced(c->book, &token, c->key)))) {
            json_array_append_new(json_object_get(removal, "revoked_tokens"),
                                  json_string(token.id));
            json_array_append_new(json_object_get(removal, "revoked_token_texts"),
                                  name_token(&token));
            catalog_delete(catalog, TOKEN_KIND, token.id);
        }
    }
}

static void list_users(const struct catalog *catalog, const struct creator *c, json_t *names)
{
    struct user_record user;
    for (struct catalog_cursor at = {0}; user_record_next(catalog, &at, &user);) {
        bool is_itself = !c->key && strcmp(user.name, c->text + strlen("user ")) == 0;
        if (!is_itself && (is_named(c, user.created_by) || is_named(c, user.password_by)))
            json_array_append_new(names, json_string(user.name));
    }
}

static void list_admitted(const struct catalog *catalog, const struct creator *c, json_t *names)
{
    struct node_record record;
    for (struct catalog_cursor at = {0}; node_record_next(catalog, &at, &record);)
        if (!json_flag(record.node, "removed") && is_named(c, record.created_by))
            json_array_append_new(names, json_string(json_text(record.node, "name")));
}

static void revoke_creator(struct catalog *catalog, const struct creator *c, json_t *removal)
{
    delete_tokens(catalog, c, removal);
    list_users(catalog, c, json_object_get(removal, "users"));
    list_admitted(catalog, c, json_object_get(removal, "admitted"));
}

static struct why join_names(const json_t *names)
{
    struct why all = {"none"};
    for (size_t i = 0, len = 0; i < json_array_size(names) && len < sizeof all.text; i++)
        len += (size_t)snprintf(all.text + len, sizeof all.text - len, "%s%s", i ? ", " : "",
                                json_string_value(json_array_get(names, i)));
    return all;
}

/* No command waits for the result after qbd cluster recover-manager. */
static void add_event(struct manager *m, const char *name, const json_t *removal)
{
    const json_t *users = json_object_get(removal, "users"),
                 *admitted = json_object_get(removal, "admitted");
    struct why text;
    if (json_array_size(users) + json_array_size(admitted) == 0)
        return;

    why_set(&text,
            "a key of %s is revoked, but the parties that it has admitted keep their access; "
            "remove those that you do not trust. Users: %s. Hosts, clients and tokens: %s",
            name, join_names(users).text, join_names(admitted).text);
    events_add(m->reactor, m->term.catalog,
               &(struct event){.severity = "warning", .code = "key_revoked", .message = text.text});
}

json_t *revocation_new(const char *name)
{
    return json_pack("{ss s[] s[] s[] s[]}", "name", name, "revoked_tokens", "revoked_token_texts",
                     "users", "admitted");
}

void revocation_of_key(struct manager *m, const struct node *key, json_t *removal)
{
    struct creator c = {m->book, key, ""};
    struct node n;
    snprintf(c.text, sizeof c.text, "host %s", key->name);

    book_remove(m->book, &key->identity);
    for (uint32_t cursor = 0; principal_next_operator(m->book, key, &cursor, &n);)
        book_remove(m->book, &n.identity);

    revoke_creator(m->term.catalog, &c, removal);
    if (key->principal.role == PRINCIPAL_MANAGER)
        json_object_set_new(removal, "has_authority_key", json_true());

    add_event(m, key->name, removal);
}

void revocation_of_user(struct manager *m, const char *name, json_t *removal)
{
    struct creator c = {m->book, NULL, ""};
    snprintf(c.text, sizeof c.text, "user %s", name);
    revoke_creator(m->term.catalog, &c, removal);
}
