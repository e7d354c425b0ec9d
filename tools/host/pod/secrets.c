/* SPDX-License-Identifier: Apache-2.0 */
/* Publishes the Secrets with which new nodes join and the driver logs in. The leader derives them
 * from the cluster again whenever they are lost (docs/internals/pods.md#secrets). */
#include <inttypes.h>
#include <stdlib.h>

#include "base/rpc/principal.h"
#include "base/tls/pki_dir.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "tools/host/pod/pod_internal.h"

#define DRIVER_USER "kubernetes-csi"
#define TOKEN_USES 32

/* Adds a word to the list that is the member `key` of `entries`. */
static void append(json_t *entries, const char *key, const char *separator, const char *word)
{
    const char *list = json_text(entries, key);
    json_object_set_new(entries, key, json_sprintf("%s%s%s", list, list[0] ? separator : "", word));
}

static json_t *find_by(json_t *array, const char *key, const char *text)
{
    json_t *element;
    size_t i;
    json_array_foreach(array, i, element)
        if (json_text_is(element, key, text))
            return element;
    return NULL;
}

/* ---- the driver's login ---- */

static void add_managers(json_t *login, const struct book *book)
{
    struct node n;
    for (uint32_t cursor = 0; book_next(book, ROLE_MANAGER, &cursor, &n);)
        append(login, "managers", ",", n.client_address);

    char key[PKI_DIGEST_TEXT_BYTES];
    for (uint32_t cursor = 0; principal_next(book, &cursor, &n);)
        if (n.principal.role == PRINCIPAL_MANAGER)
            append(login, "manager-keys", "\n",
                   pki_digest_text((const void *)n.principal.key, key));
}

/* Creates the driver's user, or sets its password once for each time that this pod leads. */
static int set_password(struct pod *p, const struct host *h, const char *password, struct why *why)
{
    json_auto_t *users = host_call(h, "GET", "/v1/users", NULL, why);
    if (!users)
        return -1;

    json_t *user = find_by(users, "name", DRIVER_USER);
    if (user && !json_text_is(user, "role", "csi"))
        return why_set(why, "the user " DRIVER_USER " has more rights than the driver may have; "
                            "run qbd user delete " DRIVER_USER);
    if (user && strcmp(p->password, password) == 0)
        return 0;

    json_t *body = json_pack("{ss}", "password", password);
    if (!user)
        json_object_update_new(body, json_pack("{ss ss}", "name", DRIVER_USER, "role", "csi"));
    json_auto_t *reply = user ? host_call(h, "PATCH", "/v1/users/" DRIVER_USER, body, why)
                              : host_call(h, "POST", "/v1/users", body, why);
    if (reply)
        TEXT_SET(p->password, password);
    return reply ? 0 : -1;
}

/* The Secret is written first, and each leader sets the password from it. The two therefore agree
 * again after a crash between the steps. */
static int publish_login(struct pod *p, const struct host *h, const struct book *book,
                         struct why *why)
{
    json_auto_t *present = pod_read_secret(p, LOGIN_SECRET, why);
    char *authority = present ? pki_read(host_path(h, "tls").s, "ca-cert", why) : NULL;
    if (!authority)
        return -1;

    struct uuid random;
    char new_password[37];
    command_random_uuid(&random);
    const char *password = json_text_or(present, "password", uuid_format(&random, new_password));

    json_auto_t *login = json_pack("{ss ss ss}", "ca-cert.pem", authority, "user", DRIVER_USER,
                                   "password", password);
    pki_text_free(authority);
    add_managers(login, book);

    if (pod_write_secret(p, LOGIN_SECRET, login, present, why) < 0)
        return -1;
    return set_password(p, h, password, why);
}

/* ---- tokens ---- */

/* Returns 1 if a pod of the DaemonSet is not ready, so that it may wait for a token, 0, or -1. */
static int may_need_token(struct pod *p, const char *daemon_set, struct why *why)
{
    json_auto_t *set =
        kube_call(&p->kube, "GET", NULL, why, DAEMON_SET_PATH, p->kube.namespace, daemon_set);
    if (!set)
        return p->kube.status == KUBE_NOT_FOUND ? 0 : -1;

    json_t *status = json_object_get(set, "status");
    return json_count(status, "numberReady") < json_count(status, "desiredNumberScheduled");
}

/* A joining pod learns from these lists whether it was wiped, and which name it can have. */
static void add_hosts(json_t *entries, const struct book *book)
{
    struct node n;
    for (uint32_t i = 0; book_get(book, i, &n); i++) {
        if (!node_is_principal(&n) || principal_is_operator(&n) || !n.host[0])
            continue;
        append(entries, book_host_is_removed(book, n.host) ? "removed-hosts" : "hosts", ",",
               n.host);

        const struct principal *host = &n.principal;
        if (host->role != PRINCIPAL_CLIENT || host->expires_s <= host->life_s)
            continue;

        /* The expiry minus the lifetime is the time when the last certificate was issued. */
        char entry[2 * NAME_MAX_BYTES];
        snprintf(entry, sizeof entry, "%s=%" PRIu64, n.host, host->expires_s - host->life_s);
        append(entries, "clients-certified-s", ",", entry);
    }
}

/* Keeps the published token while it has uses left, and otherwise creates a new one. The managers
 * list only the tokens that have not expired. */
static int add_token(json_t *entries, json_t *present, const struct host *h, const char *role,
                     struct why *why)
{
    json_auto_t *tokens = host_call(h, "GET", "/v1/tokens", NULL, why);
    if (!tokens)
        return -1;

    bool is_valid = json_count(find_by(tokens, "id", json_text(present, "id")), "uses_left") > 0;
    json_auto_t *token =
        is_valid ? json_incref(present)
                 : host_call(h, "POST", "/v1/tokens",
                             json_pack("{ss si}", "role", role, "uses", TOKEN_USES), why);
    json_put_text(entries, "id", json_text(token, "id"));
    json_put_text(entries, "token", json_text(token, "token"));
    return token ? 0 : -1;
}

/* A token expires after an hour, and is replaced only while a pod may need it. */
static int publish_token(struct pod *p, const struct host *h, const struct book *book,
                         bool for_storage, struct why *why)
{
    int is_needed = may_need_token(p, for_storage ? STORAGE_DAEMON_SET : CLIENT_DAEMON_SET, why);
    if (is_needed <= 0)
        return is_needed;

    const char *name = for_storage ? STORAGE_TOKEN_SECRET : CLIENT_TOKEN_SECRET;
    json_auto_t *present = pod_read_secret(p, name, why), *entries = json_object();
    if (!present || add_token(entries, present, h, for_storage ? "storage" : "client", why) < 0)
        return -1;

    add_hosts(entries, book);
    return pod_write_secret(p, name, entries, present, why);
}

int secrets_publish(struct pod *p, const struct host *h, struct why *why)
{
    struct book *book = host_book(h);
    bool has_failed = publish_token(p, h, book, true, why) < 0;
    has_failed |= publish_token(p, h, book, false, why) < 0;
    has_failed |= publish_login(p, h, book, why) < 0;
    book_free(book);
    return has_failed ? -1 : 0;
}
