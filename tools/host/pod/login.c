/* SPDX-License-Identifier: Apache-2.0 */
/* Publishes the Secrets with which the driver and Prometheus log in
 * (docs/internals/pods.md#secrets). */
#include <stdlib.h>

#include "base/rpc/principal.h"
#include "base/tls/pki_dir.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "tools/host/pod/pod_internal.h"
#include "tools/lib/admin/api_client.h"

#define DRIVER_USER "kubernetes-csi"
#define METRICS_TOKEN "kubernetes-metrics"
#define VERIFY_MS 60000u /* A check of the password costs the leader a hash. */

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

/* Sets *ret_is_refused if the user exists with another password. */
static json_t *add_user(const struct host *h, const char *password, bool *ret_is_refused,
                        struct why *why)
{
    struct host_path tls = host_path(h, "tls");
    struct book *book = host_book(h);
    struct api_client api = {.book = book, .tls_dir = tls.s, .wait_ms = API_CLIENT_WAIT_MS};
    json_t *body =
        json_pack("{ss ss ss}", "name", DRIVER_USER, "role", "csi", "password", password);
    json_t *reply = api_client_call(&api, "POST", "/v1/users", body, why);
    *ret_is_refused = !reply && strcmp(api.code, "name_taken") == 0;
    book_free(book);
    return reply;
}

/* Returns 1 if the existing user has this password, 0 if not, or -1. */
static int has_password(struct pod *p, const struct host *h, const char *password, struct why *why)
{
    if (strcmp(p->password, password) == 0 && clock_now_ms() < p->verified_ms + VERIFY_MS)
        return 1;

    /* The request changes nothing if the password is right, and is refused if it is wrong. */
    bool is_refused;
    json_auto_t *reply = add_user(h, password, &is_refused, why);
    if (!reply)
        return is_refused ? 0 : -1;
    if (json_flag(reply, "changed"))
        return 0;

    TEXT_SET(p->password, password);
    p->verified_ms = clock_now_ms();
    return 1;
}

static int write_login(struct pod *p, const struct host *h, const char *password, json_t *present,
                       struct why *why)
{
    char *authority = pki_read(host_path(h, "tls").s, "ca-cert", why);
    if (!authority)
        return -1;

    json_auto_t *login = json_pack("{ss ss ss}", "ca-cert.pem", authority, "user", DRIVER_USER,
                                   "password", password);
    pki_text_free(authority);

    struct book *book = host_book(h);
    add_managers(login, book);
    book_free(book);
    return pod_write_secret(p, LOGIN_SECRET, login, present, why);
}

/* An operator deletes or changes the login because its password has leaked. A password that does
 * not work is therefore never set again. That also repairs a crash between the two last steps. */
int pod_publish_login(struct pod *p, const struct host *h, struct why *why)
{
    json_auto_t *present = pod_read_secret(p, LOGIN_SECRET, why);
    json_auto_t *users = present ? host_call(h, "GET", "/v1/users", NULL, why) : NULL;
    if (!users)
        return -1;

    json_t *user = find_by(users, "name", DRIVER_USER);
    if (user && !json_text_is(user, "role", "csi"))
        return why_set(why, "the user " DRIVER_USER " has more rights than the driver may have; "
                            "run qbd user delete " DRIVER_USER);

    const char *old = json_text(present, "password");
    int works = user && *old ? has_password(p, h, old, why) : 0;
    if (works != 0)
        return works < 0 ? -1 : write_login(p, h, old, present, why);

    struct uuid random;
    char password[37];
    command_random_uuid(&random);
    if (write_login(p, h, uuid_format(&random, password), present, why) < 0)
        return -1;

    json_auto_t *reply = user ? host_call(h, "PATCH", "/v1/users/" DRIVER_USER,
                                          json_pack("{ss}", "password", password), why)
                              : add_user(h, password, &(bool){0}, why);
    return reply ? 0 : -1;
}

/* Like the password, a revoked token is replaced. A lost Secret takes its token with it. */
int pod_publish_metrics_token(struct pod *p, const struct host *h, struct why *why)
{
    json_auto_t *tokens = host_call(h, "GET", "/v1/tokens", NULL, why);
    const char *id = json_text(find_by(tokens, "name", METRICS_TOKEN), "id");
    bool is_wanted = getenv("QBD_MONITORING");
    if (!tokens || (!is_wanted && !*id))
        return tokens ? 0 : -1;

    json_auto_t *present = pod_read_secret(p, METRICS_SECRET, why);
    if (!present)
        return -1;

    /* The next round creates the successor. */
    if (*id && (!is_wanted || !json_text_is(present, "id", id))) {
        char path[2 * NAME_MAX_BYTES];
        snprintf(path, sizeof path, "/v1/tokens/%s", id);
        json_auto_t *reply = host_call(h, "DELETE", path, NULL, why);
        return reply ? 0 : -1;
    }

    json_auto_t *token =
        *id ? json_incref(present)
            : host_call(h, "POST", "/v1/tokens",
                        json_pack("{ss ss}", "role", "viewer", "name", METRICS_TOKEN), why);
    char *authority = token ? pki_read(host_path(h, "tls").s, "ca-cert", why) : NULL;
    if (!authority)
        return -1;

    json_auto_t *entries = json_pack("{ss ss ss}", "ca-cert.pem", authority, "id",
                                     json_text(token, "id"), "token", json_text(token, "token"));
    pki_text_free(authority);
    return pod_write_secret(p, METRICS_SECRET, entries, present, why);
}
