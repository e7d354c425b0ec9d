/* SPDX-License-Identifier: Apache-2.0 */
/* See principal.h. */
#include "base/rpc/principal.h"

#include "base/proto/client_list.h"
#include "base/util/text.h"
#include "base/util/uuid.h"

#define HOST_PREFIX "host:" /* No rack has a colon in its name. */

static const char *const role_names[] = {[PRINCIPAL_NONE] = "",
                                         [PRINCIPAL_NBD] = "nbd",
                                         [PRINCIPAL_CLIENT] = "client",
                                         [PRINCIPAL_STORAGE] = "storage",
                                         [PRINCIPAL_MANAGER] = "manager"};

enum principal_role principal_role_of(const char *unit)
{
    enum principal_role role = PRINCIPAL_MANAGER;
    while (role != PRINCIPAL_NONE && strcmp(role_names[role], unit) != 0)
        role--;
    return role;
}

const char *principal_role_name(enum principal_role role)
{
    return role_names[role];
}

static struct uuid identity_of(const struct pki_digest *key)
{
    struct uuid identity;
    memcpy(identity.b, key->bytes, sizeof identity.b);
    return identity;
}

struct node principal_make(const char *name, enum principal_role role, const struct pki_digest *key)
{
    struct node n = {.identity = identity_of(key), .role = ROLE_TOOL, .principal.role = role};
    TEXT_SET(n.name, name);
    memcpy(n.principal.key, key->bytes, sizeof key->bytes);
    return n;
}

/* An operator key has the identity of its host in place of a rack. Returns false for other keys. */
static bool decode_operator(const struct node *n, struct uuid *ret_host)
{
    return strncmp(n->principal.rack, HOST_PREFIX, strlen(HOST_PREFIX)) == 0 &&
           uuid_parse(n->principal.rack + strlen(HOST_PREFIX), ret_host) == 0;
}

static bool has_lost_host(const struct book *b, const struct node *n)
{
    struct uuid identity;
    return decode_operator(n, &identity) && book_is_removed(b, &identity);
}

bool principal_find(const struct book *b, const struct pki_digest *key, struct node *ret)
{
    struct uuid identity = identity_of(key);
    if (!book_find(b, &identity, ret) || !node_is_principal(ret) ||
        memcmp(ret->principal.key, key->bytes, sizeof key->bytes) != 0)
        return false;

    if (has_lost_host(b, ret))
        ret->flags |= NODE_REMOVED;
    return true;
}

bool principal_next(const struct book *b, uint32_t *cursor, struct node *ret)
{
    while (book_next(b, ROLE_TOOL, cursor, ret))
        if (!principal_is_operator(ret))
            return true;
    return false;
}

bool principal_find_host(const struct book *b, const char *name, struct node *ret)
{
    for (uint32_t cursor = 0; principal_next(b, &cursor, ret);)
        if (ret->principal.role >= PRINCIPAL_CLIENT && strcmp(ret->name, name) == 0)
            return true;
    return false;
}

struct writer_name principal_writer_name(const struct book *b, const struct label *label,
                                         const struct writer *writer)
{
    struct writer_name name = writer_whole_name(label, writer);
    struct node n;
    for (uint32_t cursor = 0; writer_name_may_be_cut(writer) && principal_next(b, &cursor, &n);)
        if (writer_of_element(n.name).id == writer->id)
            TEXT_SET(name.s, n.name);
    return name;
}

struct writer_name principal_locked_writer(const struct book *b, const struct label *label)
{
    struct writer_lock lock = label_writer_lock(label);
    if (!writer_lock_applies(label))
        return (struct writer_name){""};
    return principal_writer_name(b, label, &lock.writer);
}

struct node principal_make_operator(const struct node *host, const struct pki_digest *key)
{
    struct node n = principal_make(host->name, PRINCIPAL_STORAGE, key);
    TEXT_SET(n.host, host->host);
    uuid_format(&host->identity, stpcpy(n.principal.rack, HOST_PREFIX));
    n.principal.life_s = PKI_UNLIMITED_DAYS * PKI_DAY_S;
    return n;
}

bool principal_is_operator(const struct node *n)
{
    struct uuid host;
    return decode_operator(n, &host);
}

bool principal_is_operator_of(const struct node *n, const struct node *host)
{
    struct uuid identity;
    return decode_operator(n, &identity) && uuid_equal(&identity, &host->identity);
}

bool principal_next_operator(const struct book *b, const struct node *host, uint32_t *cursor,
                             struct node *ret)
{
    while (book_get(b, (*cursor)++, ret))
        if (principal_is_operator_of(ret, host))
            return true;
    return false;
}

bool principal_may_operate(const struct book *b, const struct pki_digest *key)
{
    struct node own, n;
    bool may = principal_find(b, key, &own) && own.principal.role >= PRINCIPAL_STORAGE;

    /* An operator key gets its expiry when the host installs it. */
    for (uint32_t cursor = 0; may && principal_next_operator(b, &own, &cursor, &n);)
        may = n.principal.expires_s == 0;
    return may;
}

bool principal_runs_manager(const struct book *b, const struct node *host)
{
    struct node n;
    bool had_manager = false;
    if (host->principal.role != PRINCIPAL_MANAGER)
        return false;

    for (uint32_t i = 0; book_get(b, i, &n); i++) {
        if (n.role != ROLE_MANAGER || strcmp(n.host, host->name) != 0)
            continue;
        if (!(n.flags & NODE_REMOVED))
            return true;
        had_manager = true;
    }

    /* A host that never had a manager is about to start its first. Any other was demoted. */
    return !had_manager;
}

bool principal_owns_daemon(const struct node *host, const struct node *n)
{
    return (n->role == ROLE_MANAGER || n->role == ROLE_FRONTEND) &&
           strcmp(n->host, host->name) == 0;
}

/* The daemons of a host that has become a manager's host still use their old certificate. */
static bool role_matches(enum principal_role presented, uint64_t recorded)
{
    return presented == recorded ||
           (presented == PRINCIPAL_STORAGE && recorded == PRINCIPAL_MANAGER);
}

const char *principal_check(const struct book *b, const struct tls_identity *who)
{
    struct node n;
    if (!who)
        return NULL;

    if (!principal_find(b, &who->key, &n) || strcmp(n.name, who->name) != 0 ||
        !role_matches(principal_role_of(who->unit), n.principal.role))
        return "the cluster has no record of its certificate, which must come from qbd cluster "
               "join or qbd client add";

    if (!(n.flags & NODE_REMOVED))
        return NULL;
    return n.host[0] ? "its host was removed from the cluster, or has a new key"
                     : "it was removed from the cluster";
}

const char *principal_recheck(const struct book *b, const struct tls_identity *who,
                              uint64_t *digest)
{
    uint64_t now = book_digest(b);
    const char *wrong = now == *digest ? NULL : principal_check(b, who);
    if (!wrong)
        *digest = now;
    return wrong;
}

bool principal_list_limits_storage(const struct book *b, const char *list)
{
    struct node n;
    bool limits = client_list_count(list, ELEMENT_CSI | ELEMENT_STORAGE_LIMIT) > 0;

    /* A list that names any storage host limits the other ones too. */
    for (uint32_t cursor = 0; *list && !limits && book_next(b, ROLE_FRONTEND, &cursor, &n);)
        limits = client_list_has(list, n.host);
    return limits;
}
