/* SPDX-License-Identifier: Apache-2.0 */
/* Sends the controller's requests to the managers, and turns their errors into gRPC codes.
 *
 * All calls share one session. The files of the credentials are read whenever they are needed,
 * because Kubernetes replaces them when their Secret changes. */
#include <curl/curl.h>
#include <errno.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/input/secret.h"
#include "base/rpc/principal.h"
#include "base/log/log.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/csi/controller/controller.h"

#define LEADER_WAIT_MS 10000u
#define RETRY_MS 200u
#define JOB_POLL_MS 20u
#define CREDENTIAL_MAX_BYTES 16384

static int read_credential(const struct managers *m, const char *name, struct secret *ret,
                           struct why *why)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", m->credentials, name);

    enum secret_kind kind = strcmp(name, "password") == 0 ? SECRET_PASSWORD : SECRET_WORD;
    if (secret_read_file(path, kind, CREDENTIAL_MAX_BYTES, ret, why) < 0)
        return why_append(why, "see `man qbd-csi`");
    return 0;
}

/* Reads the optional list of the keys that managers may have. The certificate alone is not enough,
 * because a removed manager still has a certificate of the CA, and the driver has no address book.
 */
static int read_manager_keys(const struct managers *m, struct book *keys, struct why *why)
{
    char path[PATH_MAX], *rest;
    SECRET all = {0};
    struct pki_digest key;

    snprintf(path, sizeof path, "%s/manager-keys", m->credentials);
    if (access(path, F_OK) < 0 && errno == ENOENT)
        return 0;
    if (read_credential(m, "manager-keys", &all, why) < 0)
        return -1;

    for (char *line = strtok_r(all.text, "\r\n", &rest); line;
         line = strtok_r(NULL, "\r\n", &rest)) {
        if (!pki_digest_parse(secret_trim(line), &key))
            return why_set(why, "each line of %s must be a SHA-256 hash; see `man qbd-csi`", path);

        struct node n = principal_make(PKI_MANAGER_NAME, PRINCIPAL_MANAGER, &key);
        book_merge(keys, &n);
    }
    return 0;
}

static bool is_address(const char *text)
{
    struct host_port parts;
    return strlen(text) < ADDRESS_MAX_BYTES && !strpbrk(text, "/ ") &&
           parse_host_port(text, &parts) == 0;
}

int managers_add_addresses(struct book *book, const char *list, struct why *why)
{
    char copy[CREDENTIAL_MAX_BYTES + 1], *rest = copy;
    TEXT_SET(copy, list);

    for (const char *address; (address = strsep(&rest, ","));) {
        if (!is_address(address))
            return why_set(why, "'%.100s' is not an address such as 192.0.2.11:7400", address);

        struct node n = {.role = ROLE_MANAGER};
        command_random_uuid(&n.identity);
        TEXT_SET(n.client_address, address);
        book_publish(book, &n);
    }
    return 0;
}

/* Without --managers, the addresses come with the credentials, and may change at any time. */
static int read_addresses(const struct managers *m, struct book *book, struct why *why)
{
    SECRET list = {0};
    if (m->book)
        return 0;
    if (read_credential(m, "managers", &list, why) < 0)
        return why_append(why, "give that file, or --managers");
    return managers_add_addresses(book, list.text, why);
}

int managers_start(struct managers *m, struct why *why)
{
    static const char *const files[] = {"ca-cert.pem", "user", "password"};
    for (size_t i = 0; i < ARRAY_LEN(files); i++) {
        SECRET unused = {0};
        if (read_credential(m, files[i], &unused, why) < 0)
            return -1;
    }

    /* The addresses are only checked here. Each request reads them again. */
    struct book *book = book_new(&(struct uuid){0});
    int err = read_addresses(m, book, why);
    book_free(book);
    if (err)
        return -1;

    if (curl_global_init(CURL_GLOBAL_DEFAULT) != CURLE_OK)
        return why_set(why, "libcurl cannot be initialized");

    json_object_seed(0);
    sem_init(&m->free_requests, 0, MANAGERS_REQUESTS_MAX);
    pthread_mutex_init(&m->login_lock, NULL);
    pthread_mutex_init(&m->lock, NULL);
    return 0;
}

static void release_json(void *json)
{
    json_decref(json);
}

json_t *controller_keep(struct grpc_call *call, json_t *json)
{
    grpc_defer(call, release_json, json);
    return json;
}

/* ---- the session ---- */

static void take_session(struct managers *m, struct api_client *api)
{
    pthread_mutex_lock(&m->lock);
    TEXT_SET(api->manager, m->manager);
    TEXT_SET(api->cookie, m->cookie);
    pthread_mutex_unlock(&m->lock);
}

/* Tells the other calls which manager to ask, and gives them the cookie if the session is new. */
static void publish_session(struct managers *m, const struct api_client *api, bool is_new)
{
    pthread_mutex_lock(&m->lock);
    TEXT_SET(m->manager, api->manager);
    if (is_new)
        TEXT_SET(m->cookie, api->cookie);
    pthread_mutex_unlock(&m->lock);
}

/* Logs in. It does not wait for a leader, because other calls wait for the login lock. */
static bool send_login(struct managers *m, struct api_client *api, struct why *why)
{
    SECRET user = {0};
    SECRET password = {0};
    TEXT_SET(api->code, "login_failed");
    if (read_credential(m, "user", &user, why) < 0 ||
        read_credential(m, "password", &password, why) < 0)
        return false;

    api->wait_ms = 0;
    json_t *body = json_pack("{so so}", "name", json_lossy_string(user.text), "password",
                             json_lossy_string(password.text));
    json_auto_t *reply = api_client_call(api, "POST", "/v1/session", body, why);
    if (!reply) {
        struct why cause = *why;
        json_object_clear(api->error);
        why_set(why, "cannot log in with the credentials in %s: %s", m->credentials, cause.text);

        const char *flaw = secret_flaw(password.text, password.len);
        if (flaw)
            why_append(why, "the password has %s", flaw);
        return false;
    }

    log_info("logged in as %s at the manager at %s", answer_text(reply, "name"), api->manager);
    publish_session(m, api, true);
    return true;
}

/* Replaces the session that a manager has refused. Only one call logs in, because the managers
 * limit concurrent attempts. The others take its session. */
static bool renew_session(struct managers *m, struct api_client *api, struct why *why)
{
    struct api_client shared;
    pthread_mutex_lock(&m->login_lock);
    take_session(m, &shared);

    bool renewed = strcmp(shared.cookie, api->cookie) != 0;
    if (renewed)
        take_session(m, api);
    else
        renewed = send_login(m, api, why);

    pthread_mutex_unlock(&m->login_lock);
    return renewed;
}

/* A request that was refused for its session has changed nothing, so it can be sent again. */
static json_t *send_with_session(struct managers *m, struct api_client *api, const char *method,
                                 const char *path, json_t *body, struct why *why)
{
    uint64_t until_ms = clock_now_ms() + LEADER_WAIT_MS;
    take_session(m, api);

    for (unsigned attempt = 0;; attempt++) {
        api->wait_ms = (unsigned)(until_ms - min_u64(clock_now_ms(), until_ms));
        json_t *reply = api_client_call(api, method, path, json_incref(body), why);
        publish_session(m, api, false);

        if (strcmp(api->code, "login_required") != 0 || (attempt > 0 && clock_now_ms() >= until_ms))
            return reply;

        if (renew_session(m, api, why))
            continue;

        /* If the manager has refused the login itself (4xx), a retry would not help. */
        if (api->status / 100 == 4 || clock_now_ms() >= until_ms)
            return NULL;
        clock_sleep_ms(RETRY_MS);
    }
}

/* ---- requests ---- */

/* Waits until another request may be sent. Returns a handle, or NULL if there is no memory. */
static CURLM *take_handle(struct managers *m)
{
    while (sem_wait(&m->free_requests) < 0)
        continue;

    pthread_mutex_lock(&m->lock);
    CURLM *pool = m->n_idle > 0 ? m->idle[--m->n_idle] : NULL;
    pthread_mutex_unlock(&m->lock);
    return pool ? pool : curl_multi_init();
}

static void return_handle(struct managers *m, CURLM *pool)
{
    pthread_mutex_lock(&m->lock);
    m->idle[m->n_idle++] = pool;
    pthread_mutex_unlock(&m->lock);
    sem_post(&m->free_requests);
}

/* Orchestrators take UNAVAILABLE and ABORTED to mean that the call may still have an effect. */
static enum grpc_code code_for(const char *api_code)
{
    static const struct {
        const char *name;
        enum grpc_code code;
    } codes[] = {
        {"upgrade_needed", GRPC_UNAVAILABLE},
        {"login_required", GRPC_UNAVAILABLE},
        {"too_many_logins", GRPC_UNAVAILABLE},
        {"login_failed", GRPC_UNAUTHENTICATED},
        {"certificate_expired", GRPC_PERMISSION_DENIED},
        {"forbidden", GRPC_PERMISSION_DENIED},
        {"invalid", GRPC_INVALID_ARGUMENT},
        {"not_found", GRPC_NOT_FOUND},
        {"name_taken", GRPC_ABORTED},
        {"attached", GRPC_FAILED_PRECONDITION},
        {"in_use", GRPC_FAILED_PRECONDITION},
        {"has_clones", GRPC_FAILED_PRECONDITION},
        {"refused", GRPC_FAILED_PRECONDITION},
        {"too_few_hosts", GRPC_RESOURCE_EXHAUSTED},
        {"no_space", GRPC_RESOURCE_EXHAUSTED},
        {"host_removed", GRPC_PERMISSION_DENIED},
    };

    if (api_code_is_temporary(api_code))
        return GRPC_UNAVAILABLE;
    for (size_t i = 0; i < ARRAY_LEN(codes); i++)
        if (strcmp(codes[i].name, api_code) == 0)
            return codes[i].code;
    return GRPC_INTERNAL;
}

/* A user of Kubernetes cannot change a request of the driver, only the objects behind it. */
static const char *find_own_words(const char *action)
{
    static const struct {
        const char *action, *words;
    } own[] = {
        {"force", "ask the administrator of qbd to force it"},
        {"share", "use the access mode ReadWriteMany"},
        {"lower_replicas", "lower the parameter replicas of the StorageClass"},
    };

    for (size_t i = 0; i < ARRAY_LEN(own); i++)
        if (strcmp(own[i].action, action) == 0)
            return own[i].words;
    return NULL;
}

struct why managers_reword(const json_t *object, const char *otherwise)
{
    const char *neutral = json_text(object, "neutral");
    struct why text;
    why_set(&text, "%s", *neutral ? neutral : otherwise);

    size_t i;
    json_t *remedy;
    json_array_foreach(json_object_get(object, "remedies"), i, remedy) {
        const struct why before = text;
        const char *words = find_own_words(json_text(remedy, "action"));
        const char *phrase = json_text(remedy, "text"), *at = strstr(before.text, phrase);
        if (words && at)
            why_set(&text, "%.*s%s%s", (int)(at - before.text), before.text, words,
                    at + strlen(phrase));
    }
    return text;
}

static struct answer send_request(struct grpc_call *call, CURLM *pool, const char *method,
                                  const char *path, json_t *body)
{
    struct managers *m = grpc_state(call);
    json_auto_t *error = json_object();
    struct api_client api = {.pool = pool, .error = error};
    SECRET authority = {0};
    struct answer answer = {0};
    struct why why;

    /* A request of an abandoned call could undo the work of the orchestrator's next call. */
    if (grpc_is_cancelled(call)) {
        grpc_fail(call, GRPC_ABORTED, "the call was canceled before it was finished; repeat it");
        return answer;
    }

    struct book *keys = book_new(&(struct uuid){0}), *addresses = book_new(&(struct uuid){0});
    bool has_credentials = read_credential(m, "ca-cert.pem", &authority, &why) == 0 &&
                           read_manager_keys(m, keys, &why) == 0 &&
                           read_addresses(m, addresses, &why) == 0;
    if (has_credentials) {
        api.book = m->book ? m->book : addresses;
        api.keys = keys;
        api.authority = authority.text;
        answer.json = controller_keep(call, send_with_session(m, &api, method, path, body, &why));
    }
    book_free(keys);
    book_free(addresses);

    TEXT_SET(answer.code, api.code);
    if (!answer.json)
        grpc_fail(call, has_credentials ? code_for(api.code) : GRPC_UNAVAILABLE, "%s",
                  managers_reword(error, why.text).text);
    return answer;
}

struct answer managers_ask(struct grpc_call *call, const char *method, json_t *body,
                           const char *path_format, ...)
{
    struct managers *m = grpc_state(call);
    char path[512];
    va_list args;
    va_start(args, path_format);
    int len = vsnprintf(path, sizeof path, path_format, args);
    va_end(args);
    assert(len < (int)sizeof path); /* Only ids and valid names are part of a path. */

    CURLM *pool = take_handle(m);
    struct answer answer = send_request(call, pool, method, path, body);
    return_handle(m, pool);
    json_decref(body);
    return answer;
}

struct answer managers_await_job(struct grpc_call *call, json_t *job)
{
    struct answer a = {.json = job};
    for (unsigned n = 1; json_text_is(a.json, "state", "running") && !*json_text(a.json, "blocked");
         n++) {
        clock_sleep_ms((unsigned)min_u64((uint64_t)n * JOB_POLL_MS, RETRY_MS));
        a = managers_ask(call, "GET", NULL, "/v1/jobs/%s", json_text(job, "id"));
    }
    if (json_text_is(a.json, "state", "done"))
        return a;

    /* The job may still have an effect, so the orchestrator must repeat the call. */
    if (!a.json || json_text_is(a.json, "state", "running")) {
        grpc_fail(call, GRPC_UNAVAILABLE, "%s has not finished yet: %s", json_text(job, "title"),
                  a.json ? json_text(a.json, "blocked") : grpc_message(call));
        return (struct answer){0};
    }

    struct answer failure = {0};
    TEXT_SET(failure.code, json_text(a.json, "code"));
    grpc_fail(call, json_text_is(a.json, "state", "failed") ? code_for(failure.code) : GRPC_ABORTED,
              "%s", json_text_or(a.json, "neutral", json_text(a.json, "error")));
    return failure;
}
