/* SPDX-License-Identifier: Apache-2.0 */
/* Signs the keys of hosts and NBD clients. See join.h.
 *
 * Invariants:
 * - A request that is refused changes nothing, and its token stays unused.
 * - A certificate leaves the manager only after the use of its token is durable.
 * - A renewal changes neither the name, the role nor the key, and never shortens the validity. */
#include "manager/join/join.h"

#include <arpa/inet.h>

#include "base/rpc/book_json.h"
#include "base/api/join_token.h"
#include "base/rpc/principal.h"
#include "base/log/log.h"
#include "base/tls/keyring.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "manager/control/control.h"
#include "manager/control/revocation.h"
#include "manager/join/tokens.h"
#include "manager/routes/routes.h"

/* A host or client that asks for a certificate. */
struct applicant {
    struct pki_request request;
    const char *csr, *rack; /* `rack` may be NULL. */
    struct pki_digest key;
    char public_key[PKI_DIGEST_TEXT_BYTES];
    const char *dns_name; /* A further name that it asks for, or NULL. */
    bool replaces; /* It is a reinstalled host, whose new key takes the place of the old one. */
};

/* The functions that take a request and return bool fail the request if they return false. */

static bool has_authority(struct api_request *rq)
{
    const struct manager *m = rq->manager;
    if (!m->authority.key)
        api_fail(
            rq, 409, "refused",
            "this manager has no certificate authority; see its log and docs/reference/tls.md");
    return m->authority.key != NULL;
}

/* Returns true if the address may be in a certificate without the check of check_dns_name(). */
static bool is_plain(const struct applicant *a, const char *address)
{
    struct in6_addr ip;
    return inet_pton(strchr(address, ':') ? AF_INET6 : AF_INET, address, &ip) == 1 ||
           strcmp(address, "localhost") == 0 || strcmp(address, a->request.name) == 0;
}

static bool is_address_of(const struct book *book, const char *host, const char *name)
{
    struct host_port parts;
    struct node n;
    for (uint32_t i = 0; book_get(book, i, &n); i++) {
        if ((n.flags & NODE_REMOVED) || strcmp(n.host, host) != 0)
            continue;
        if (parse_host_port(n.address, &parts) == 0 && strcasecmp(parts.host, name) == 0)
            return true;
    }
    return false;
}

/* A DNS name could be that of a web site, whose visitors may trust the cluster's CA. A renewal
 * therefore gets only the name at which the host's daemons are registered. A host that reconnects
 * cannot register a new name before the reply, and gets it with its next renewal. */
static bool check_dns_name(struct api_request *rq, struct applicant *a, bool is_new_storage)
{
    if (!a->dns_name)
        return true;

    if (is_new_storage || is_address_of(rq->manager->book, a->request.name, a->dns_name)) {
        a->request.host[a->request.n_hosts++] = a->dns_name;
    } else if (!json_flag(rq->body, "reconnect")) {
        api_fail(rq, 400, "invalid",
                 "%s cannot get a certificate for the name %.100s, because none of its daemons has "
                 "that address; run qbd cluster start there",
                 a->request.name, a->dns_name);
        return false;
    }
    return true;
}

static int parse_applicant(json_t *body, struct applicant *a, struct why *why)
{
    json_t *addresses = NULL;
    if (!parse_is_valid_name(a->request.name))
        return why_set(why, "the name is not valid; " NAME_RULE);
    if (json_unpack(body, "{s:s, s?s, s?o}", "csr", &a->csr, "rack", &a->rack, "addresses",
                    &addresses) < 0)
        return why_set(why, "csr is required, and csr and rack must be strings");
    if (a->rack && !parse_is_valid_name(a->rack))
        return why_set(why, "the name of the rack is not valid; " NAME_RULE);
    if (addresses && (!json_is_array(addresses) || json_array_size(addresses) > PKI_HOSTS_MAX))
        return why_set(why, "addresses must be an array of at most %d strings", PKI_HOSTS_MAX);

    for (size_t i = 0; i < json_array_size(addresses); i++) {
        const char *address = json_string_value(json_array_get(addresses, i));
        if (address && is_plain(a, address))
            a->request.host[a->request.n_hosts++] = address;
        else if (address && !a->dns_name)
            a->dns_name = address;
        else
            return why_set(
                why, "all addresses but one must be IP addresses, localhost or the host's name");
    }

    if (pki_check_csr(a->csr, &a->key, why) < 0)
        return -1;
    pki_digest_text(&a->key, a->public_key);
    return 0;
}

static bool take_applicant(struct api_request *rq, const char *name, struct applicant *a)
{
    struct why why;
    *a = (struct applicant){.request.name = name};
    if (parse_applicant(rq->body, a, &why) == 0)
        return has_authority(rq);
    api_fail(rq, 400, "invalid", "%s", why.text);
    return false;
}

/* Returns the certificate, or fails the request. It updates the expiry in *entry. */
static json_t *sign(struct api_request *rq, struct applicant *a, struct node *entry)
{
    const struct manager *m = rq->manager;
    struct principal *p = &entry->principal;
    struct pki_certificate c;
    struct why why;
    json_t *json = NULL;

    a->request.kind = pki_find_kind(principal_role_name((enum principal_role)p->role));
    a->request.seconds = (int64_t)p->life_s;
    a->request.earliest_expiry_s = (int64_t)p->expires_s; /* This manager's clock may be behind. */

    char *text = pki_sign(&m->authority, a->csr, &a->request, &why);
    if (text && pki_describe(text, &c, &why) == 0) {
        json = json_string(text);
        p->expires_s = (uint64_t)c.expires_s;
    } else {
        api_fail(rq, 400, "invalid", "%s", why.text);
    }
    pki_text_free(text);
    return json;
}

/* ---- new hosts and clients ---- */

/* Names are unique among hosts, clients and daemons. Only a removed client leaves its name free. */
static int check_name(const struct book *book, const char *name, struct why *why)
{
    struct node n;
    if (strcasecmp(name, "all") == 0)
        return why_set(why, "in a list of clients, the name all stands for every client");
    if (book_host_is_removed(book, name))
        return why_set(
            why, "the host %s was removed from the cluster, and its name cannot be used again",
            name);

    for (uint32_t i = 0; book_get(book, i, &n); i++) {
        bool is_host = strcasecmp(n.host, name) == 0;
        if (!(n.flags & NODE_REMOVED) && (is_host || strcasecmp(n.name, name) == 0))
            return why_set(why, "the cluster already has a %s named %s",
                           is_host                 ? "host"
                           : node_is_principal(&n) ? "client"
                                                   : "daemon",
                           name);
    }
    return 0;
}

/* Gets a new entry, or the next version of the applicant's own entry if it repeats its request. */
static bool take_entry(struct api_request *rq, const struct applicant *a, enum principal_role role,
                       struct node *ret)
{
    const struct manager *m = rq->manager;
    struct why why;
    bool is_known = principal_find(m->book, &a->key, ret);
    bool is_repeated = is_known && !(ret->flags & NODE_REMOVED) && !principal_is_operator(ret) &&
                       strcmp(ret->name, a->request.name) == 0;

    /* A host with the role manager has joined as a storage host. */
    if (is_repeated && min_u64(ret->principal.role, PRINCIPAL_STORAGE) == role) {
        ret->version++;
        return true;
    }

    if (!a->replaces && check_name(m->book, a->request.name, &why) < 0) {
        api_fail(rq, 409, "name_taken", "%s; %s", why.text,
                 role == PRINCIPAL_NBD                                   ? "choose another name"
                 : !tokens_host_history(m->book, a->request.name).exists ? DO_JOIN_AS_ANOTHER
                                                                         : DO_JOIN_AS_ANOTHER
                     ", or " DO_NAME_THE_TOKEN " if this host was reinstalled");
        return false;
    }

    /* A key belongs to one name and one role, and a revoked key never returns. */
    if (is_known) {
        api_fail(rq, 409, "refused", "this key %s %s; use a directory without client-key.pem",
                 ret->flags & NODE_REMOVED ? "was revoked with the removal of" : "belongs to",
                 ret->name);
        return false;
    }

    *ret = principal_make(a->request.name, role, &a->key);
    ret->principal.life_s = PKI_UNLIMITED_DAYS * PKI_DAY_S;
    return true;
}

void route_add_client(struct api_request *rq)
{
    struct applicant a;
    struct node entry;
    const char *name, *csr;
    if (!request_unpack(rq, "{ss ss}", "name", &name, "csr", &csr) ||
        !take_applicant(rq, name, &a) || !take_entry(rq, &a, PRINCIPAL_NBD, &entry))
        return;

    json_auto_t *certificate = sign(rq, &a, &entry);
    if (certificate && principals_record(rq, &entry, NULL))
        principals_announce_and_reply(rq, entry.name, 201,
                                      json_pack("{s:s, s:s, s:o}", "name", entry.name, "key_sha256",
                                                a.public_key, "certificate",
                                                json_copy(certificate)));
}

/* Checks that the token allows this role and this name. A key that has already joined with the
 * token may repeat its request, because the reply may have been lost. */
static bool token_admits(struct api_request *rq, const struct token_record *token,
                         const struct applicant *a, bool storage)
{
    const struct manager *m = rq->manager;
    struct node known;
    bool is_new = !principal_find(m->book, &a->key, &known);
    bool repeats = tokens_has_admitted(token, a->public_key) &&
                   (is_new || strcmp(known.name, a->request.name) == 0);
    const char *name = a->request.name, *required_name = token->name;
    rq->without_event = repeats;

    if (!storage && !json_text_is(rq->body, "role", "client"))
        api_fail(rq, 400, "invalid", "the role of a host must be storage or client");
    else if (token->role != TOKEN_STORAGE && (storage || token->role != TOKEN_CLIENT))
        api_fail(rq, 403, "forbidden", "this is a token for a %s; " DO_CREATE_TOKEN,
                 token->role_name, json_text(rq->body, "role"));
    else if (tokens_uses_left(token) == 0 && !repeats)
        api_fail(
            rq, 401, "token_used",
            "the token was already used by the host %s; create a new one with qbd cluster token",
            token->used_by);
    else if (*required_name && strcmp(required_name, name) != 0)
        api_fail(rq, 403, "forbidden", "this token is for the host %s; " DO_JOIN_AS, required_name,
                 required_name);
    else if ((!*required_name || token->is_only_new) && is_new &&
             rights_name_is_promised(rq->manager, name, token->role == TOKEN_CLIENT))
        api_fail(rq, 403, "forbidden",
                 "the name %s may give access to a volume, so it needs a token of its "
                 "own; " DO_CREATE_NAMED_TOKEN,
                 name, json_text(rq->body, "role"), name);
    else
        return !repeats || rights_check_rate(rq, name);
    return false;
}

static bool any_answers(const struct inventory_nodes *nodes, const char *host)
{
    for (uint32_t i = 0; i < nodes->n; i++)
        if (nodes->at[i]->up && strcmp(nodes->at[i]->node.host, host) == 0)
            return true;
    return false;
}

static bool host_answers(const struct inventory *inv, const char *host)
{
    return any_answers(&inv->disks, host) || any_answers(&inv->frontends, host) ||
           any_answers(&inv->managers, host);
}

/* Sets a->replaces. Only a token that was created for the present key's host can replace it. */
static bool check_reinstallation(struct api_request *rq, const struct token_record *token,
                                 struct applicant *a, bool storage)
{
    const struct manager *m = rq->manager;
    const char *name = a->request.name;
    struct host_history host = tokens_host_history(m->book, name);
    a->replaces = host.exists && strcmp(token->name, name) == 0 && token->n_keys == host.n_keys &&
                  !principal_find(m->book, &a->key, &(struct node){0});

    if (a->replaces && host.is_storage && !storage)
        api_fail(rq, 403, "forbidden", "%s is a storage host; " DO_CREATE_NAMED_TOKEN, name,
                 "storage", name);
    else if (a->replaces && host_answers(m->inventory, name))
        api_fail(rq, 409, "name_taken",
                 "the cluster already has a host named %s, which still runs; run qbd cluster stop "
                 "there, or use another name",
                 name);
    else
        return true;
    return false;
}

static const char *rack_of(const struct api_request *rq, const struct node *host)
{
    const char *rack = host_record_get(rq->catalog, host->name).rack;
    return rack ? rack : host->principal.rack;
}

/* A storage host runs a manager if one is missing, or if all others are in one other rack. qbd host
 * promote joins again for that reason. */
static bool needs_manager(const struct api_request *rq, const struct node *host)
{
    const struct book *book = rq->manager->book;
    char common_rack[NAME_MAX_BYTES] = "";
    unsigned n_others = 0;
    struct node n;

    for (uint32_t cursor = 0; principal_next(book, &cursor, &n);) {
        if (!principal_runs_manager(book, &n))
            continue;
        if (strcmp(n.name, host->name) == 0)
            return true;

        /* common_rack becomes "" as soon as two managers are in different racks. */
        if (n_others++ == 0)
            TEXT_SET(common_rack, rack_of(rq, &n));
        else if (strcmp(common_rack, rack_of(rq, &n)) != 0)
            common_rack[0] = '\0';
    }

    const char *own = rack_of(rq, host);
    return n_others < JOIN_MANAGERS_MAX || (*common_rack && *own && strcmp(common_rack, own) != 0);
}

/* A host's certificates live as long as those of the managers. */
static void complete_host(const struct book *book, const struct applicant *a, struct node *entry)
{
    struct node n;
    for (uint32_t cursor = 0; principal_next(book, &cursor, &n);) {
        if (n.principal.role != PRINCIPAL_MANAGER)
            continue;
        entry->principal.life_s = n.principal.life_s;
        /* This bound protects against a leader whose clock is behind. */
        entry->principal.expires_s = max_u64(entry->principal.expires_s, n.principal.expires_s);
    }

    TEXT_SET(entry->host, entry->name);
    TEXT_SET(entry->principal.rack, a->rack ? a->rack : "");
}

/* The old key is revoked last, so that a repeated join completes the work after a crash. The host
 * has no new daemons before it gets its reply. Returns a Removal (openapi.json), or NULL. */
static json_t *revoke_former_self(struct manager *m, const struct node *entry)
{
    struct node old, n;
    json_t *removal = NULL;
    for (uint32_t cursor = 0; principal_next(m->book, &cursor, &old);) {
        if (strcmp(old.host, entry->host) != 0 || uuid_equal(&old.identity, &entry->identity))
            continue;

        for (uint32_t i = 0; book_get(m->book, i, &n); i++)
            if (principal_owns_daemon(&old, &n))
                node_remove(m, &n.identity);

        removal = removal ? removal : revocation_new(entry->name);
        node_revoke(m, &old, removal);
    }
    return removal;
}

/* A host needs the key of the CA only until it has set its manager up. */
static bool has_manager(const struct book *book, const struct node *host)
{
    struct node n;
    for (uint32_t cursor = 0; book_next(book, ROLE_MANAGER, &cursor, &n);)
        if (strcmp(n.host, host->name) == 0)
            return true;
    return false;
}

static bool use_token(struct api_request *rq, const struct applicant *a, const char *token_id)
{
    if (tokens_use(rq->catalog, token_id, a->request.name, a->public_key) == 0)
        return true;
    api_fail(rq, 507, "no_space",
             "the catalog has no room for the host %s; delete a volume and try again",
             a->request.name);
    return false;
}

static void admit_host(struct api_request *rq, struct applicant *a, struct node *entry,
                       const char *token_id)
{
    const struct manager *m = rq->manager;
    complete_host(m->book, a, entry);
    bool manages = entry->principal.role >= PRINCIPAL_STORAGE && needs_manager(rq, entry);
    if (manages)
        entry->principal.role = PRINCIPAL_MANAGER;

    json_auto_t *certificate = sign(rq, a, entry);

    /* The token comes first, so that no crash leaves it unused beside the host's record. */
    if (!certificate || !use_token(rq, a, token_id))
        return;

    struct token_record token = token_record_get(rq->catalog, token_id);
    if (!principals_record(rq, entry, &token))
        return;

    /* principals_record() may have deleted the token, if it depends on a revoked key. */
    json_t *removal = NULL;
    if (strcmp(token_record_get(rq->catalog, token_id).name, entry->name) == 0)
        removal = revoke_former_self(rq->manager, entry);

    const char *role = manages ? "manager" : json_text(rq->body, "role");
    log_info("issued a certificate to the %s host %s, which joins with the token %s", role,
             entry->name, token_id);

    json_t *reply = json_pack("{s:s, s:o, s:o, s:s*, s:o*}", "role", role, "certificate",
                              json_copy(certificate), "book", book_to_json(m->book), "former_key",
                              a->replaces ? "revoked" : NULL, "removal", removal);
    if (manages && !has_manager(m->book, entry)) {
        json_put_text(reply, "authority_key", m->authority.key);
        json_put_text(reply, "sealing_keys", keyring_format(m->keyring).s);
    }
    principals_announce_and_reply(rq, entry->name, 200, reply);
}

void route_join(struct api_request *rq)
{
    struct applicant a;
    struct node entry;
    char token_id[NAME_MAX_BYTES];
    bool storage = json_text_is(rq->body, "role", "storage");
    struct token_record token;
    if (!tokens_find(rq, json_text(rq->body, "secret"), &token))
        return;

    TEXT_SET(token_id, token.id);
    if (!take_applicant(rq, json_text(rq->body, "host"), &a))
        return;
    if (!token_admits(rq, &token, &a, storage) || !check_dns_name(rq, &a, storage))
        return;
    if (!check_reinstallation(rq, &token, &a, storage))
        return;

    if (take_entry(rq, &a, storage ? PRINCIPAL_STORAGE : PRINCIPAL_CLIENT, &entry))
        admit_host(rq, &a, &entry, token_id);
}

/* ---- renewal ---- */

/* The status needs the certificate that a host uses, because a host may fail to install a new one.
 * Every daemon saves each change of the book, so small changes are left out. */
static void note_expiry(struct book *book, struct node *entry, uint64_t expires_s)
{
    struct principal *p = &entry->principal;
    if (expires_s > p->expires_s + p->life_s / 8) {
        p->expires_s = expires_s;
        entry->version++;
        book_merge(book, entry);
    }
}

/* The host's key has the role operator until its first operator key is installed, so it gains
 * nothing from choosing that key. Only root can record a later one, in the host's book.json. */
static bool take_operator_entry(struct api_request *rq, const struct applicant *a,
                                const struct node *host, struct node *ret)
{
    const struct book *book = rq->manager->book;
    bool is_allowed;
    if (principal_find(book, &a->key, ret)) {
        is_allowed = principal_is_operator_of(ret, host) && !(ret->flags & NODE_REMOVED);
    } else {
        bool is_valid_operator =
            rq->role == API_OPERATOR && !principal_is_operator(host) &&
            rq->certificate->expires_s >= (int64_t)record_now_s(rq->manager->reactor);
        is_allowed = is_valid_operator && !principal_next_operator(book, host, &(uint32_t){0}, ret);
        *ret = principal_make_operator(host, &a->key);
    }

    if (!is_allowed)
        api_fail(rq, 403, "forbidden",
                 "this key is not recorded as the operator key of %s; run qbd cluster renew as "
                 "root there",
                 host->name);
    return is_allowed;
}

/* The host asks twice. The first request records the key without an expiry. The second says that
 * the certificate is installed, and only then does the book get its expiry. */
static void sign_operator_key(struct api_request *rq, struct applicant *a, const struct node *host)
{
    struct node entry;
    if (!take_operator_entry(rq, a, host, &entry))
        return;

    struct node installed = entry;
    installed.version++;
    a->request.n_hosts = 0;
    json_auto_t *certificate = sign(rq, a, &installed);
    if (!certificate)
        return;

    struct node wanted = json_text_is(rq->body, "operator_key", "installed") ? installed : entry;
    if (!entry.principal.expires_s)
        book_merge(rq->manager->book, &wanted);

    if (principal_find(rq->manager->book, &a->key, &entry) &&
        (entry.principal.expires_s || !wanted.principal.expires_s))
        api_reply(rq, 200,
                  json_pack("{s:s, s:o}", "role", a->request.kind->unit, "certificate",
                            json_copy(certificate)));
    else
        api_fail(rq, 503, "unavailable", "%s cannot record the operator key of %s now; " SEE_STATUS,
                 rq->manager->self.name, host->name);
}

/* It needs only the book, because the catalog cannot open while certificates are expired. */
void route_renew_certificate(struct api_request *rq)
{
    const struct manager *m = rq->manager;
    const struct pki_certificate *present = rq->certificate;
    struct applicant a;
    struct node entry;
    rq->without_event = true;

    if (!present || !principal_find(m->book, &present->key, &entry)) {
        api_fail(rq, 403, "forbidden", "a renewal needs the host's present certificate");
        return;
    }

    if (!take_applicant(rq, present->name, &a) || !check_dns_name(rq, &a, false))
        return;
    if (json_object_get(rq->body, "operator_key")) {
        sign_operator_key(rq, &a, &entry);
        return;
    }

    if (memcmp(&a.key, &present->key, sizeof a.key) != 0) {
        api_fail(rq, 403, "forbidden", "%s can renew only the key with which it has joined",
                 present->name);
        return;
    }

    note_expiry(m->book, &entry, (uint64_t)present->expires_s);
    entry.principal.expires_s = max_u64(entry.principal.expires_s, (uint64_t)present->expires_s);
    json_t *certificate = sign(rq, &a, &entry);
    bool reconnects = json_flag(rq->body, "reconnect");
    if (certificate)
        api_reply(rq, 200,
                  json_pack("{s:s, s:o, s:o*, s:s*}", "role", a.request.kind->unit, "certificate",
                            certificate, "book", reconnects ? book_to_json(m->book) : NULL,
                            "authority", reconnects ? m->authority.certificate : NULL));
}

void route_get_authority(struct api_request *rq)
{
    const struct manager *m = rq->manager;
    if (has_authority(rq))
        api_reply(rq, 200, json_pack("{s:s}", "certificate", m->authority.certificate));
}
