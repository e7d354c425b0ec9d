/* SPDX-License-Identifier: Apache-2.0 */
/* See tokens.h. A token's id, which is the key of its record, is the start of its secret's hash. */
#include "manager/join/tokens.h"

#include <time.h>

#include "base/api/join_token.h"
#include "base/rpc/principal.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "manager/control/control.h"
#include "manager/control/revocation.h"
#include "manager/routes/routes.h"

#define TOKENS_MAX 1024u
#define USES_MAX 32 /* The keys of so many hosts fit into a record. */
#define ID_BYTES 17
#define JOIN_LIFE_S 3600
#define LIFE_MAX_S (3653 * PKI_DAY_S)
/* The record of an expired token stays for this time, so that the error can name the cause. */
#define KEEP_EXPIRED_S PKI_DAY_S

struct secret_hash {
    char id[ID_BYTES], text[PKI_DIGEST_TEXT_BYTES];
};

static struct secret_hash hash_secret(const char *secret)
{
    struct secret_hash h;
    struct pki_digest digest = pki_digest(secret, strlen(secret));
    TEXT_SET(h.id, pki_digest_text(&digest, h.text));
    return h;
}

/* An expiry must survive a change of the leader, so it uses the wall clock as certificates do. */
static int64_t now_s(const struct manager *m)
{
    return (int64_t)(io_wall_clock(m->reactor) / NS_PER_S);
}

static bool is_expired(const struct token_record *record, int64_t at_s)
{
    return record->expires_s && record->expires_s <= at_s;
}

/* Such a token admits a program to the API, and lets no host join. */
static bool is_bearer(enum token_role role)
{
    return role == TOKEN_VIEWER || role == TOKEN_OPERATOR || role == TOKEN_SITE;
}

/* The members used_by and public_key describe the latest host, and earlier_keys has the others. */
unsigned tokens_uses_left(const struct token_record *token)
{
    uint64_t n_uses = max_u64(token->n_uses, 1);
    uint64_t n_used = json_array_size(token->earlier_keys) + (token->used_by != NULL);
    return (unsigned)(n_uses - min_u64(n_used, n_uses));
}

bool tokens_has_admitted(const struct token_record *token, const char *public_key)
{
    return (token->public_key && strcmp(token->public_key, public_key) == 0) ||
           json_has_text(token->earlier_keys, public_key);
}

int tokens_use(struct catalog *c, const char *id, const char *host, const char *public_key)
{
    struct token_record token = token_record_get(c, id);
    if (tokens_has_admitted(&token, public_key))
        return 0;
    assert(tokens_uses_left(&token) > 0);

    json_auto_t *earlier = json_array();
    json_array_extend(earlier, token.earlier_keys);
    if (token.public_key)
        json_array_append_new(earlier, json_string(token.public_key));
    token.earlier_keys = earlier;
    token.used_by = host;
    token.public_key = public_key;
    return token_record_save(c, id, &token);
}

static json_t *describe(const struct token_record *record)
{
    return json_pack("{s:s, s:s, s:o, s:s?, s:s?, s:s, s:o*}", "id", record->id, "role",
                     record->role_name, "expires_at", record_show_time((uint64_t)record->expires_s),
                     "used_by", record->used_by, "name", *record->name ? record->name : NULL,
                     "created_by", record->created_by.name, "uses_left",
                     is_bearer(record->role) ? NULL : json_integer(tokens_uses_left(record)));
}

static bool is_full(const struct catalog *c)
{
    return json_object_size(catalog_all(c, TOKEN_KIND)) >= TOKENS_MAX;
}

/* Deletes the records of tokens that expired some time ago, or of all expired tokens if there is no
 * room for a new one. */
static void forget_expired(struct catalog *c, int64_t at_s)
{
    struct token_record record;
    for (struct catalog_cursor at = {0}; token_record_next(c, &at, &record);)
        if (is_expired(&record, is_full(c) ? at_s : at_s - KEEP_EXPIRED_S))
            catalog_delete(c, TOKEN_KIND, record.id);
}

struct host_history tokens_host_history(const struct book *book, const char *name)
{
    struct host_history h = {0};
    struct node n;
    for (uint32_t i = 0; name && book_get(book, i, &n); i++) {
        if (strcmp(n.host, name) != 0)
            continue;
        h.exists |= !(n.flags & NODE_REMOVED);
        h.is_storage |= n.principal.role != PRINCIPAL_CLIENT;
        h.n_keys += node_is_principal(&n) && !principal_is_operator(&n);
    }
    return h;
}

static json_t *keys_to_json(const struct join_token *t)
{
    char text[PKI_DIGEST_TEXT_BYTES];
    json_t *keys = json_array();
    for (unsigned i = 0; i < t->n_keys; i++)
        json_array_append_new(keys, json_string(pki_digest_text(&t->key[i], text)));
    return keys;
}

static void add_token(struct api_request *rq, enum token_role role, const char *name,
                      int64_t life_s)
{
    const struct manager *m = rq->manager;
    char secret[JOIN_SECRET_TEXT_BYTES], text[JOIN_TOKEN_TEXT_MAX];
    struct join_token t = {.storage = role == TOKEN_STORAGE};
    bool is_only_new = json_flag(rq->body, "only_new");
    struct host_history host = tokens_host_history(m->book, is_only_new ? NULL : name);
    t.reinstalls = t.storage && host.exists && host.is_storage;

    if (!principals_fill_token(m, is_bearer(role) ? NULL : name, &t)) {
        api_fail(rq, 409, "refused",
                 "the leading manager could not read the certificate authority, so it cannot "
                 "create tokens; see its log");
        return;
    }

    io_random(m->reactor, t.secret, sizeof t.secret);
    join_token_secret(&t, secret);
    join_token_format(&t, text);
    struct secret_hash hash = hash_secret(secret);
    forget_expired(rq->catalog, now_s(m));

    struct party caller = request_party(rq);
    json_auto_t *manager_keys = is_bearer(role) ? NULL : keys_to_json(&t);
    struct token_record record = token_record_get(rq->catalog, hash.id);
    record.hash = hash.text;
    record.role = role;
    record.name = name;
    record.expires_s = life_s ? now_s(m) + life_s : 0;
    record.created_by = (struct record_author){caller.text, caller.key};
    record.n_uses = json_count(rq->body, "uses");
    record.is_only_new = is_only_new;
    record.n_keys = host.n_keys;
    record.manager_keys = manager_keys;

    if (is_full(rq->catalog) || token_record_save(rq->catalog, hash.id, &record) < 0) {
        api_fail(rq, 507, "no_space",
                 "the catalog has no room for another token; " DO_REVOKE_TOKEN);
        return;
    }

    record = token_record_get(rq->catalog, hash.id);
    json_t *reply = describe(&record);

    /* Viewers and operators get only the secret. Hosts and sites also need the managers' addresses
     * and keys. */
    json_object_set_new(reply, "token",
                        json_string(is_bearer(role) && role != TOKEN_SITE ? secret : text));
    api_reply_when_durable(rq, 201, reply);
}

/* Returns true if a valid token has this role and this name. */
static bool is_named(const struct api_request *rq, enum token_role role, const char *name)
{
    struct token_record record;
    for (struct catalog_cursor at = {0}; token_record_next(rq->catalog, &at, &record);)
        if (record.role == role && strcmp(record.name, name) == 0 &&
            !is_expired(&record, now_s(rq->manager)))
            return true;
    return false;
}

void route_create_token(struct api_request *rq)
{
    const char *role_name = "storage", *name = NULL;
    json_int_t life_s = 0, n_uses = 1;
    int is_only_new = 0;
    struct why why;
    bool is_valid = !rq->body || json_unpack(rq->body, "{s?s, s?s, s?I, s?I, s?b !}", "role",
                                             &role_name, "name", &name, "life_seconds", &life_s,
                                             "uses", &n_uses, "only_new", &is_only_new) == 0;
    enum token_role role = token_role_parse(role_name);

    if (!is_valid || life_s < 0 || life_s > LIFE_MAX_S)
        api_fail(
            rq, 400, "invalid",
            "a token takes only a role, a name, uses, only_new and life_seconds, which must not "
            "exceed 10 years");
    else if (name && token_record_check_name(rq->catalog, name, &why) < 0)
        api_fail(rq, 400, "invalid", "%s", why.text);
    else if (name && !parse_is_valid_name(name))
        api_fail(rq, 400, "invalid", "the name of the token is not valid; " NAME_RULE);
    else if (name && (role == TOKEN_VIEWER || role == TOKEN_OPERATOR) && is_named(rq, role, name))
        api_fail(rq, 409, "name_taken",
                 "a token with this role has the name %s; its secret cannot be shown again, so "
                 "keep it, or " DO_REVOKE_TOKEN " first",
                 name);
    else if (role == TOKEN_SITE && !name)
        api_fail(rq, 400, "invalid",
                 "a token for a site needs the name of that site; " DO_NAME_THE_TOKEN);
    else if (is_only_new && is_bearer(role))
        api_fail(rq, 400, "invalid", "only a token for a host can have only_new");
    else if (n_uses < 1 || n_uses > USES_MAX)
        api_fail(rq, 400, "invalid", "a token can admit 1 to %d hosts", USES_MAX);
    else if (json_object_get(rq->body, "uses") && (is_bearer(role) || (name && n_uses > 1)))
        api_fail(rq, 400, "invalid",
                 "only a token for hosts, without a name, has a number of uses");
    else if (is_bearer(role))
        add_token(rq, role, name, life_s);
    else if (role == TOKEN_STORAGE || role == TOKEN_CLIENT)
        add_token(rq, role, name, life_s ? life_s : JOIN_LIFE_S);
    else
        api_fail(rq, 400, "invalid",
                 "the role of a token must be storage, client, viewer, operator or site");
}

void route_list_tokens(struct api_request *rq)
{
    struct token_record record;
    json_t *list = json_array();
    for (struct catalog_cursor at = {0}; token_record_next(rq->catalog, &at, &record);)
        if (!is_expired(&record, now_s(rq->manager)))
            json_array_append_new(list, describe(&record));
    api_reply(rq, 200, list);
}

void route_revoke_token(struct api_request *rq)
{
    if (!token_record_get(rq->catalog, rq->argument).exists) {
        api_fail(rq, 404, "not_found", "no token has this id; " SEE_TOKENS);
        return;
    }
    if (proposal_store(rq, TOKEN_KIND, rq->argument, NULL))
        api_reply_when_durable(rq, 200, json_pack("{s:s}", "id", rq->argument));
}

bool tokens_find(struct api_request *rq, const char *secret, struct token_record *ret)
{
    /* The time of the comparison depends only on the hash, which does not reveal the secret. */
    struct secret_hash hash = hash_secret(secret);
    *ret = token_record_get(rq->catalog, hash.id);
    if (strcmp(ret->hash, hash.text) != 0 || revocation_ends_token(rq->manager->book, ret))
        api_fail(rq, 401, "token_unknown",
                 "the cluster does not know this token, or it was revoked, or a manager, its "
                 "creator or a host that has used it was removed; create a new one with qbd "
                 "cluster token");
    else if (is_expired(ret, now_s(rq->manager)))
        api_fail(rq, 401, "token_expired",
                 "the token has expired; create a new one with qbd cluster token");
    else
        return true;
    return false;
}

void route_check_token(struct api_request *rq)
{
    rq->without_event = true;
    struct token_record record;
    if (!tokens_find(rq, json_text(rq->body, "token"), &record))
        return;

    if (is_bearer(record.role))
        api_reply(rq, 200, describe(&record));
    else
        api_fail(rq, 403, "forbidden", "this token can only join a host; " DO_CREATE_TOKEN,
                 "viewer");
}
