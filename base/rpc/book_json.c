/* SPDX-License-Identifier: Apache-2.0 */
/* See book_json.h. */
#include "base/rpc/book_json.h"

#include "base/rpc/principal.h"
#include "base/util/json.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "base/util/version.h"

const char *node_role_name(enum node_role role)
{
    static const char *const names[] = {[ROLE_FRONTEND] = "frontend",
                                        [ROLE_REPLICA] = "replica",
                                        [ROLE_TOOL] = "principal",
                                        [ROLE_MANAGER] = "manager"};
    return names[role];
}

#define PRINCIPAL_FORMAT "{s:s, s:s, s:I, s:I, s:s}"

static json_t *principal_to_json(const struct principal *p)
{
    char key[PKI_DIGEST_TEXT_BYTES];
    return json_pack(PRINCIPAL_FORMAT, "role", principal_role_name((enum principal_role)p->role),
                     "key_sha256", pki_digest_text((const void *)p->key, key), "life_s",
                     (json_int_t)p->life_s, "expires_s", (json_int_t)p->expires_s, "rack", p->rack);
}

json_t *book_node_to_json(const struct node *n)
{
    char id[37];
    return json_pack("{s:s, s:s, s:s, s:s, s:I, s:b, s:i, s:i, s:o, s:o, s:o*}", "id",
                     uuid_format(&n->identity, id), "role", node_role_name(n->role), "name",
                     n->name, "host", n->host, "version", (json_int_t)n->version, "removed",
                     n->flags & NODE_REMOVED, "level_min", n->level_min, "level_max", n->level_max,
                     "address", json_lossy_string(n->address), "client_address",
                     json_lossy_string(n->client_address), "principal",
                     node_is_principal(n) ? principal_to_json(&n->principal) : NULL);
}

/* Returns false if the field cannot hold the text unchanged. */
static bool take_text(char *field, const char *text, size_t size)
{
    text_set(field, text, size);
    return strcmp(field, text) == 0;
}

static bool principal_from_json(json_t *json, struct principal *p)
{
    const char *role, *key, *rack;
    json_int_t life_s, expires_s;
    if (json_unpack(json, PRINCIPAL_FORMAT, "role", &role, "key_sha256", &key, "life_s", &life_s,
                    "expires_s", &expires_s, "rack", &rack) < 0)
        return false;

    *p = (struct principal){.role = principal_role_of(role),
                            .life_s = (uint64_t)life_s,
                            .expires_s = (uint64_t)expires_s};
    return pki_digest_parse(key, (void *)p->key) && take_text(p->rack, rack, sizeof p->rack);
}

const char *book_node_from_json(json_t *json, struct node *ret)
{
    const char *id, *role, *name, *host, *address = "", *client_address = "";
    json_int_t version = 0, level_min = 0, level_max = 0;
    int removed = 0;
    if (json_unpack(json, "{s:s, s:s, s:s, s:s, s?I, s?b, s?I, s?I, s?s, s?s}", "id", &id, "role",
                    &role, "name", &name, "host", &host, "version", &version, "removed", &removed,
                    "level_min", &level_min, "level_max", &level_max, "address", &address,
                    "client_address", &client_address) < 0)
        return "a field of a node is missing or has the wrong type";

    struct node n = {.version = (uint64_t)version,
                     .flags = removed ? NODE_REMOVED : 0,
                     .level_min = (uint16_t)level_min,
                     .level_max = (uint16_t)level_max};
    for (enum node_role r = ROLE_FRONTEND; r <= ROLE_MANAGER; r++)
        if (strcmp(role, node_role_name(r)) == 0)
            n.role = r;

    if (node_is_principal(&n) &&
        !principal_from_json(json_object_get(json, "principal"), &n.principal))
        return "the record of a host or client is not valid";

    /* A value that its field has changed, by an overflow or a cut, is invalid too. */
    bool numbers_fit =
        uuid_parse(id, &n.identity) >= 0 && n.level_min == level_min && n.level_max == level_max;
    bool texts_fit = take_text(n.name, name, sizeof n.name) &&
                     take_text(n.host, host, sizeof n.host) &&
                     take_text(n.address, address, sizeof n.address) &&
                     take_text(n.client_address, client_address, sizeof n.client_address);
    if (!numbers_fit || !texts_fit || !node_is_valid(&n))
        return "a node has an invalid id, role, name, level or address";

    *ret = n;
    return NULL;
}

#define SETTINGS_FORMAT "{s:I, s:I, s:I, s:I, s:I, s:I, s:b}"

static json_t *settings_to_json(struct cluster_settings s)
{
    json_t *json = json_pack(
        SETTINGS_FORMAT, "generation", (json_int_t)s.generation, "version", (json_int_t)s.version,
        "resync_floor_bytes", (json_int_t)s.resync_floor_bytes_per_s, "resync_ceiling_bytes",
        (json_int_t)s.resync_ceiling_bytes_per_s, "lease_ms", (json_int_t)s.lease_ms, "level",
        (json_int_t)s.level, "require_tls", s.require_tls == TLS_SCOPE_ALL);
    if (s.require_tls == TLS_SCOPE_CONTROL)
        json_object_set_new(json, "encrypt_data", json_false());
    return json;
}

static bool settings_from_json(json_t *json, struct cluster_settings *s)
{
    json_int_t generation, version, lowest, highest, lease_ms, level;
    int require_tls;
    if (json_unpack(json, SETTINGS_FORMAT, "generation", &generation, "version", &version,
                    "resync_floor_bytes", &lowest, "resync_ceiling_bytes", &highest, "lease_ms",
                    &lease_ms, "level", &level, "require_tls", &require_tls) < 0)
        return false;

    *s = (struct cluster_settings){.generation = (uint64_t)generation,
                                   .version = (uint64_t)version,
                                   .resync_floor_bytes_per_s = (uint64_t)lowest,
                                   .resync_ceiling_bytes_per_s = (uint64_t)highest,
                                   .lease_ms = (uint32_t)lease_ms,
                                   .level = (uint16_t)level,
                                   .require_tls = require_tls ? TLS_SCOPE_ALL : TLS_SCOPE_HOSTS};

    if (!require_tls && json_is_false(json_object_get(json, "encrypt_data")))
        s->require_tls = TLS_SCOPE_CONTROL;
    return s->lease_ms == lease_ms && s->level == level && cluster_settings_are_valid(s);
}

json_t *book_to_json(const struct book *b)
{
    char id[37];
    struct node n;
    json_t *nodes = json_array();
    for (uint32_t i = 0; book_get(b, i, &n); i++)
        json_array_append_new(nodes, book_node_to_json(&n));
    return json_pack("{s:s, s:o, s:o}", "cluster", uuid_format(book_cluster(b), id), "settings",
                     settings_to_json(book_settings(b)), "nodes", nodes);
}

const char *book_merge_json(struct book *b, json_t *json)
{
    const char *id = json_string_value(json_object_get(json, "cluster"));
    json_t *nodes = json_object_get(json, "nodes"), *item;
    struct cluster_settings settings;
    struct uuid cluster;
    struct node n;
    size_t i;

    if (!id || uuid_parse(id, &cluster) < 0 || !json_is_array(nodes) ||
        !settings_from_json(json_object_get(json, "settings"), &settings))
        return "it is not a valid address book";
    if (!uuid_equal(&cluster, book_cluster(b)))
        return "the address book belongs to another cluster";

    /* Check all nodes first, so that an error changes nothing. A level above this build's may have
     * new kinds of nodes, which are skipped. A client host must still find the others, because the
     * level rises without regard to its build. */
    json_array_foreach(nodes, i, item) {
        const char *why = book_node_from_json(item, &n);
        if (why && settings.level <= LEVEL_MAX)
            return why;
    }

    book_merge_settings(b, &settings);
    json_array_foreach(nodes, i, item)
        if (!book_node_from_json(item, &n))
            book_merge(b, &n);
    return NULL;
}
