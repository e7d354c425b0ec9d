/* SPDX-License-Identifier: Apache-2.0 */
/* Signs the keys of hosts. See join.h.
 *
 * Invariants:
 * - A request that is refused changes nothing, and its token stays unused.
 * - A certificate leaves the manager only after the use of its token is durable. */
#include "manager/join/join.h"

#include "base/rpc/book_json.h"
#include "base/rpc/join_token.h"
#include "base/util/log.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "base/util/version.h"
#include "manager/join/tokens.h"

/* A host that asks for a certificate. */
struct applicant {
    struct pki_request request;
    const char *csr, *rack; /* `rack` may be NULL. */
    char public_key[PKI_DIGEST_TEXT_BYTES];
};

/* The functions that take a request and return bool fail the request if they return false. */

static bool has_authority(struct api_request *rq)
{
    const struct join *j = rq->route_user;
    if (!j->authority.key)
        api_fail(
            rq, 409, "refused",
            "this manager has no certificate authority; see its log and docs/reference/tls.md");
    return j->authority.key != NULL;
}

static int parse_applicant(json_t *body, struct applicant *a, struct why *why)
{
    json_t *addresses = NULL;
    struct pki_digest key;
    if (!name_is_valid(a->request.name))
        return because(why, "the name of the host is not valid; " NAME_RULE);
    if (json_unpack(body, "{s:s, s?s, s?o}", "csr", &a->csr, "rack", &a->rack, "addresses",
                    &addresses) < 0)
        return because(why, "csr is required, and csr and rack must be strings");
    if (a->rack && !name_is_valid(a->rack))
        return because(why, "the name of the rack is not valid; " NAME_RULE);
    if (addresses && (!json_is_array(addresses) || json_array_size(addresses) > PKI_HOSTS_MAX))
        return because(why, "addresses must be an array of at most %d strings", PKI_HOSTS_MAX);
    for (size_t i = 0; i < json_array_size(addresses); i++) {
        const char *address = json_string_value(json_array_get(addresses, i));
        if (!address)
            return because(why, "each address must be a string");
        a->request.host[a->request.n_hosts++] = address;
    }
    if (pki_check_csr(a->csr, &key, why) < 0)
        return -1;
    pki_digest_text(&key, a->public_key);
    return 0;
}

static bool take_applicant(struct api_request *rq, const char *host, struct applicant *a)
{
    const struct join *j = rq->route_user;
    struct why why;
    *a = (struct applicant){.request = {.name = host, .seconds = j->certificate_life_s}};
    if (parse_applicant(rq->body, a, &why) < 0)
        api_fail(rq, 400, "invalid", "%s", why.text);
    else if (book_host_is_removed(j->book, host) ||
             json_is_true(json_object_get(catalog_get(rq->catalog, "host", host), "removed")))
        api_fail(rq, 409, "name_taken",
                 "the host %s was removed from the cluster, and its name cannot be used again; "
                 "join with another --name",
                 host);
    else
        return has_authority(rq);
    return false;
}

static bool book_has_host(const struct book *book, const char *host)
{
    struct node n;
    for (uint32_t i = 0; book_get(book, i, &n); i++)
        if (strcmp(n.host, host) == 0)
            return true;
    return false;
}

/* A host that is joining is only in the catalog. After a loss of the catalog, a host may be only in
 * the book. */
static unsigned count_managers(const struct catalog *c, const struct book *book)
{
    unsigned count = 0;
    struct node n;
    const char *name;
    json_t *record, *hosts = catalog_all(c, "host");
    json_object_foreach(hosts, name, record) {
        count += record_has(record, "role", "manager") &&
                 !json_is_true(json_object_get(record, "removed"));
    }
    for (uint32_t cursor = 0; book_next(book, ROLE_MANAGER, &cursor, &n);)
        count += !record_has(catalog_get(c, "host", n.host), "role", "manager");
    return count;
}

/* A client host has no daemon. It needs an entry in the book so that it can be removed. */
static void add_client(const struct join *j, const char *host)
{
    struct node n = {.role = ROLE_TOOL, .level_min = LEVEL_MIN, .level_max = LEVEL_MAX};
    io_random(j->reactor, &n.identity, sizeof n.identity);
    TEXT_SET(n.name, host);
    TEXT_SET(n.host, host);
    book_publish(j->book, &n);
}

/* The token comes first, so that no crash leaves it unused beside the host's record. */
static int record_host(struct catalog *c, const struct applicant *a, const char *token_id)
{
    const char *host = a->request.name;
    bool has_rack = json_object_get(catalog_get(c, "host", host), "rack");
    const json_t *source = catalog_get(c, "host", host);
    struct party creator;
    TEXT_SET(creator.text,
             record_text(source || !token_id ? source : catalog_get(c, "token", token_id),
                         "created_by"));
    if (token_id &&
        catalog_update(c, "token", token_id,
                       json_pack("{s:s, s:s}", "used_by", host, "public_key", a->public_key)) < 0)
        return -ENOSPC;
    return catalog_update(c, "host", host,
                          json_pack("{s:s, s:s, s:s, s:s*}", "created_by", creator.text, "role",
                                    a->request.kind->unit, "public_key", a->public_key, "rack",
                                    has_rack ? NULL : a->rack));
}

/* `token_id` is NULL for a renewal. */
static void issue(struct api_request *rq, const struct applicant *a, const char *token_id)
{
    const struct join *j = rq->route_user;
    const char *host = a->request.name, *role = a->request.kind->unit;
    struct why why;
    char *certificate = pki_sign(&j->authority, a->csr, &a->request, &why);
    if (!certificate) {
        api_fail(rq, 400, "invalid", "%s", why.text);
    } else if (record_host(rq->catalog, a, token_id) < 0) {
        api_fail(rq, 507, "no_space",
                 "the catalog has no room for the host %s; delete a volume and try again", host);
    } else {
        if (!a->request.kind->server && !book_has_host(j->book, host))
            add_client(j, host);
        log_info("issued a certificate to the %s host %s%s%s", role, host,
                 token_id ? ", which joins with the token " : "", token_id ? token_id : "");
        bool gets_key = token_id && strcmp(role, "manager") == 0;
        api_reply_when_durable(rq, 200,
                               json_pack("{s:s, s:s, s:o, s:s*}", "role", role, "certificate",
                                         certificate, "book", book_to_json(j->book),
                                         "authority_key", gets_key ? j->authority.key : NULL));
    }
    pki_text_free(certificate);
}

static bool token_admits(struct api_request *rq, const json_t *token, const struct applicant *a,
                         bool storage)
{
    const struct join *j = rq->route_user;
    bool repeats = record_has(token, "used_by", a->request.name) &&
                   record_has(token, "public_key", a->public_key);
    const char *name = a->request.name, *only = record_text(token, "name");
    bool is_new = !catalog_get(rq->catalog, "host", name) && !book_has_host(j->book, name);
    rq->without_event = repeats;
    if (!storage && !record_has(rq->body, "role", "client"))
        api_fail(rq, 400, "invalid", "the role of a host must be storage or client");
    else if (!record_has(token, "role", "storage") &&
             (storage || !record_has(token, "role", "client")))
        api_fail(rq, 403, "forbidden",
                 "this is a token for a %s; create one with qbd cluster token --role %s",
                 record_text(token, "role"), record_text(rq->body, "role"));
    else if (*only && strcmp(only, name) != 0)
        api_fail(rq, 403, "forbidden", "this token is for the host %s; join with --name %s", only,
                 only);
    else if (!*only && is_new &&
             name_is_promised(rq->manager, name, record_has(token, "role", "client")))
        api_fail(rq, 403, "forbidden",
                 "the name %s may give access to a volume, so it needs a token of its own; create "
                 "one with qbd cluster token --role %s --name %s",
                 name, record_text(rq->body, "role"), name);
    else if (json_object_get(token, "used_by") && !repeats)
        api_fail(
            rq, 401, "token_used",
            "the token was already used by the host %s; create a new one with qbd cluster token",
            record_text(token, "used_by"));
    else
        return true;
    return false;
}

static bool choose_role(struct api_request *rq, struct applicant *a, bool storage)
{
    const struct join *j = rq->route_user;
    json_t *record = catalog_get(rq->catalog, "host", a->request.name);
    const struct pki_kind *had = pki_find_kind(record_text(record, "role"));
    bool needs_manager = count_managers(rq->catalog, j->book) < JOIN_MANAGERS_MAX;
    if (!record && !book_has_host(j->book, a->request.name)) {
        a->request.kind = pki_find_kind(!storage        ? "client"
                                        : needs_manager ? "manager"
                                                        : "storage");
    } else if (had && had->server == storage && record_has(record, "public_key", a->public_key)) {
        /* qbd host promote joins again. The token would give a new host the same role. */
        a->request.kind = storage && needs_manager ? pki_find_kind("manager") : had;
    } else {
        api_fail(rq, 409, "name_taken",
                 "the cluster already has a host named %s; join with another --name",
                 a->request.name);
    }
    return a->request.kind != NULL;
}

static void join_host(struct api_request *rq)
{
    struct applicant a;
    char token_id[NAME_MAX_BYTES];
    bool storage = record_has(rq->body, "role", "storage");
    json_t *token = tokens_find(rq, record_text(rq->body, "secret"));
    TEXT_SET(token_id, record_text(token, "key"));
    if (token && take_applicant(rq, record_text(rq->body, "host"), &a) &&
        token_admits(rq, token, &a, storage) && choose_role(rq, &a, storage))
        issue(rq, &a, token_id);
}

/* The name and the role come from the caller's present certificate, never from the request. */
static void renew(struct api_request *rq)
{
    struct applicant a;
    const struct pki_kind *kind = rq->unit ? pki_find_kind(rq->unit) : NULL;
    if (!kind) {
        api_fail(rq, 403, "forbidden", "a renewal needs the host's present certificate");
    } else if (take_applicant(rq, rq->host, &a)) {
        a.request.kind = kind;
        issue(rq, &a, NULL);
    }
}

static void get_authority(struct api_request *rq)
{
    const struct join *j = rq->route_user;
    if (has_authority(rq))
        api_reply(rq, 200, json_pack("{s:s}", "certificate", j->authority.certificate));
}

void join_add_routes(struct manager *m, struct join *j)
{
    static const struct api_route routes[] = {
        {"POST", "/v1/tokens", API_OPERATOR, false, tokens_create},
        {"GET", "/v1/tokens", API_OPERATOR, false, tokens_list},
        {"DELETE", "/v1/tokens/{}", API_OPERATOR, false, tokens_revoke},
        {"POST", JOIN_TOKEN_CHECK_PATH, API_OPERATOR, false, tokens_check_viewer},
        {"GET", "/v1/authority", API_ANONYMOUS, true, get_authority},
        {"POST", "/v1/join", API_ANONYMOUS, false, join_host},
        {"POST", "/v1/certificate", API_CLIENT, false, renew},
    };
    api_add_routes(m, routes, ARRAY_LEN(routes), j);
}
