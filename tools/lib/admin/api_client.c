/* SPDX-License-Identifier: Apache-2.0 */
/* See api_client.h. */
#include "tools/lib/admin/api_client.h"

#include <arpa/inet.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/io/error.h"
#include "base/api/manager_curl.h"
#include "base/util/json.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/lib/admin/printable.h"

#define CONNECT_MS 3000u
#define ANSWER_S 45L /* Longer than the manager's own limit for a request. */
#define KEPT_IDLE_S 2L
#define KEPT_LIFE_S 10L
#define PROBE_MS 1500u
#define WAIT_STEP_MS 50u
#define RETRY_MS 100u
#define ANNOUNCE_MS 1000u
#define REPLY_MAX_BYTES ((size_t)256 << 20)

struct exchange {
    const char *method, *path;
    char *body, *text;
    size_t len;
    uint64_t timeout_ms; /* For all waits of the exchange. With 0, only silence ends it. */
    uint64_t extra_ms;   /* Grows while no manager answers, because they may just be slow. */
    json_t *reply;
};

static size_t on_data(char *data, size_t size, size_t n, void *user)
{
    struct exchange *x = user;
    char *text = n <= REPLY_MAX_BYTES - x->len ? realloc(x->text, x->len + n + 1) : NULL;
    if (!text)
        return 0;

    memcpy(text + x->len, data, n);
    x->text = text;
    x->len += n;
    return n;
}

static size_t on_header(char *line, size_t size, size_t n, void *user)
{
    static const char name[] = "Set-Cookie: ";
    struct api_client *c = user;
    const char *end = memchr(line, ';', n);
    if (end && !c->unverified && strncasecmp(line, name, strlen(name)) == 0)
        snprintf(c->cookie, sizeof c->cookie, "%.*s", (int)(end - line) - (int)strlen(name),
                 line + strlen(name));
    return n;
}

static bool set_tls(CURL *curl, const struct api_client *c, struct why *why)
{
    /* For a renewal, the manager's recorded key suffices, because its certificate may have expired.
     */
    if (manager_curl_pin(curl, c->keys ? c->keys : c->book, NULL) && c->renews)
        curl_easy_setopt(curl, CURLOPT_SSL_VERIFYPEER, 0L);

    if (c->tls_dir)
        return manager_curl_credentials(curl, c->tls_dir, !c->renews, why);
    if (c->authority) {
        struct curl_blob blob = {(char *)c->authority, strlen(c->authority), CURL_BLOB_COPY};
        curl_easy_setopt(curl, CURLOPT_CAINFO_BLOB, &blob);
    } else if (c->unverified) {
        curl_easy_setopt(curl, CURLOPT_SSL_VERIFYPEER, 0L);
    }
    return true;
}

static bool is_sent(CURL *curl)
{
    long bytes = 0;
    curl_easy_getinfo(curl, CURLINFO_REQUEST_SIZE, &bytes);
    return bytes > 0;
}

/* Returns how long the manager was silent. After a whole step, the rest of the time has passed
 * because this thread did not get a processor. */
static uint64_t wait_for_manager(CURLM *pool)
{
    uint64_t began_ms = clock_now_ms();
    curl_multi_poll(pool, NULL, 0, WAIT_STEP_MS, NULL);
    return min_u64(clock_now_ms() - began_ms, WAIT_STEP_MS);
}

/* The limits count only the time in which this thread waits for the manager. libcurl's own limits
 * also count this host's part of the TLS handshake, so a slow host would fail every attempt. */
static CURLcode run_transfer(CURLM *pool, CURL *curl, const struct exchange *x,
                             char error[CURL_ERROR_SIZE])
{
    for (uint64_t waited_ms = 0;; waited_ms += wait_for_manager(pool)) {
        int n_running, n_messages;
        if (curl_multi_perform(pool, &n_running) != CURLM_OK)
            return CURLE_OUT_OF_MEMORY;

        const CURLMsg *end = curl_multi_info_read(pool, &n_messages);
        if (end)
            return end->data.result;

        bool cannot_connect = waited_ms >= CONNECT_MS + x->extra_ms && !is_sent(curl);
        bool is_late = x->timeout_ms > 0 && waited_ms >= x->timeout_ms;
        if (cannot_connect || is_late) {
            snprintf(error, CURL_ERROR_SIZE, "the %s timed out after %.1f s",
                     is_sent(curl) ? "request" : "connection attempt", (double)waited_ms / 1000);
            return CURLE_OPERATION_TIMEDOUT;
        }
    }
}

/* A TLS handshake costs far more than a request, so a command keeps the connections of its last
 * call for the next one. Only one thread has them at a time. libcurl reuses a connection only with
 * the same address, certificates and pinned keys. */
static _Atomic(CURLM *) kept_pool;
static _Atomic pid_t keeping_process;

/* libcurl repeats a request if a kept connection ends, so a change needs a new connection. A
 * service keeps none, because many idle services would use up the manager's connections. */
static bool may_keep_connection(const struct api_client *c, const struct exchange *x)
{
    bool is_repeatable = strcmp(x->method, "GET") == 0;
    if (!is_repeatable || !c->command || !c->tls_dir || c->renews)
        return false;

    /* A forked child must not use its parent's connections. */
    pid_t keeper = 0;
    return atomic_compare_exchange_strong(&keeping_process, &keeper, getpid()) ||
           keeper == getpid();
}

static CURLcode perform_in(CURLM *pool, CURL *curl, const struct exchange *x,
                           char error[CURL_ERROR_SIZE])
{
    if (curl_multi_add_handle(pool, curl) != CURLM_OK)
        return CURLE_OUT_OF_MEMORY;

    CURLcode result = run_transfer(pool, curl, x, error);
    curl_multi_remove_handle(pool, curl);
    return result;
}

static CURLcode perform(const struct api_client *c, CURL *curl, const struct exchange *x,
                        char error[CURL_ERROR_SIZE])
{
    if (c->pool)
        return perform_in(c->pool, curl, x, error);

    bool keeps = may_keep_connection(c, x);
    CURLM *pool = keeps ? atomic_exchange(&kept_pool, NULL) : NULL;
    if (!pool)
        pool = curl_multi_init();

    /* After a longer pause, a firewall may have forgotten the connection. */
    curl_easy_setopt(curl, CURLOPT_MAXAGE_CONN, KEPT_IDLE_S);
    curl_easy_setopt(curl, CURLOPT_MAXLIFETIME_CONN, KEPT_LIFE_S);
    CURLcode result = perform_in(pool, curl, x, error);

    curl_multi_cleanup(keeps ? atomic_exchange(&kept_pool, pool) : pool);
    return result;
}

static bool is_dns_name(const char *address)
{
    struct host_port parts;
    struct in_addr ip;
    return parse_host_port(address, &parts) == 0 && !parts.is_v6 &&
           inet_pton(AF_INET, parts.host, &ip) != 1;
}

/* libcurl divides its limit among the addresses of a name. If that limit were longer than the one
 * of run_transfer(), a dead host at the first address would hide the others. An IP address needs
 * libcurl's limit only for a second connection, after a kept one has ended. */
static long curl_connect_limit_ms(const char *address, const struct exchange *x)
{
    if (!is_dns_name(address))
        return ANSWER_S * 1000;

    uint64_t limit_ms = CONNECT_MS + x->extra_ms;
    return (long)(x->timeout_ms > 0 ? min_u64(limit_ms, x->timeout_ms) : limit_ms);
}

/* Sets c->status if the manager at c->manager answers. Returns true if the request was sent. */
static bool transfer(struct api_client *c, struct exchange *x, struct why *why)
{
    char url[2048], error[CURL_ERROR_SIZE] = "";
    snprintf(url, sizeof url, "https://" PKI_MANAGER_NAME "%s", x->path);
    struct manager_route route;
    struct curl_slist origin = {.data = (char *)"Origin: https://" PKI_MANAGER_NAME},
                      headers = {.data = (char *)"Content-Type: application/json"};

    /* If it is NULL, all of the following calls fail. */
    CURL *curl = curl_easy_init();
    manager_curl_route(curl, c->manager, &route);
    bool has_credentials = set_tls(curl, c, why);
    if (c->cookie[0]) {
        curl_easy_setopt(curl, CURLOPT_COOKIE, c->cookie);
        headers.next = &origin; /* A manager accepts no change with a cookie alone. */
    }

    curl_easy_setopt(curl, CURLOPT_URL, url);
    curl_easy_setopt(curl, CURLOPT_CUSTOMREQUEST, x->method);
    curl_easy_setopt(curl, CURLOPT_HTTPHEADER, &headers);
    if (x->body)
        curl_easy_setopt(curl, CURLOPT_POSTFIELDS, x->body);
    curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT_MS, curl_connect_limit_ms(c->manager, x));
    manager_curl_limit_silence(curl, ANSWER_S);
    curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, on_data);
    curl_easy_setopt(curl, CURLOPT_WRITEDATA, x);
    curl_easy_setopt(curl, CURLOPT_HEADERFUNCTION, on_header);
    curl_easy_setopt(curl, CURLOPT_HEADERDATA, c);
    curl_easy_setopt(curl, CURLOPT_ERRORBUFFER, error);

    long cause = 0;
    CURLcode result = has_credentials ? perform(c, curl, x, error) : CURLE_SSL_CERTPROBLEM;
    bool sent = is_sent(curl);
    curl_easy_getinfo(curl, CURLINFO_OS_ERRNO, &cause);
    if (result == CURLE_COULDNT_CONNECT && cause == EINVAL)
        cause = EHOSTUNREACH; /* A blackhole route gives EINVAL. */

    c->has_timed_out |= result == CURLE_OPERATION_TIMEDOUT;
    if (result == CURLE_OK)
        curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &c->status);
    else if (has_credentials)
        why_set(
            why, "the manager at %s does not answer: %s", c->manager,
            result == CURLE_SSL_PINNEDPUBKEYNOTMATCH
                ? "the server there does not have the key of a known manager, so nothing was sent"
            : cause    ? error_text((int)-cause)
            : error[0] ? error
                       : curl_easy_strerror(result));

    curl_easy_cleanup(curl);
    return sent;
}

/* A hung manager accepts connections. It would delay the real request for long, and would make the
 * outcome of a change unknown. Any answer to this cheap request shows that the manager runs. */
static bool responds(struct api_client *c, uint64_t extra_ms, struct why *why)
{
    struct exchange x = {.method = "GET",
                         .path = "/v1/catalog",
                         .timeout_ms = PROBE_MS + extra_ms,
                         .extra_ms = extra_ms};
    c->status = 0;
    transfer(c, &x, why);
    free(x.text);
    return c->status != 0;
}

/* Asks c->manager. Returns true if the result is final. */
static bool ask(struct api_client *c, struct exchange *x, struct why *why)
{
    json_object_clear(c->error);
    if (!c->renews && !responds(c, x->extra_ms, why))
        return false;

    c->status = 0;
    x->len = 0;
    bool had_key = manager_curl_has_operator_key(c->tls_dir);
    bool sent = transfer(c, x, why);

    /* The daemons' key has lost its role during this request, which has changed nothing. */
    if (c->status == 403 && !had_key && manager_curl_has_operator_key(c->tls_dir))
        return ask(c, x, why);

    if (!c->status) {
        /* A change that was sent may have taken effect, so it must not be sent again. */
        bool unknown = sent && !c->renews && strcmp(x->method, "GET") != 0;
        TEXT_SET(c->code, unknown ? API_CODE_IN_DOUBT : API_CODE_NO_LEADER);
        if (unknown)
            why_append(why, "the outcome is unknown");
        return unknown;
    }

    json_auto_t *json = printable_json(json_loadb(x->text, x->len, 0, NULL));
    const char *code = "invalid", *message = "the manager's reply is not valid";
    if (c->status / 100 == 2)
        x->reply = json ? json_incref(json) : json_stringn(x->text, x->len);
    else
        json_unpack(json, "{s{ss ss}}", "error", "code", &code, "message", &message);

    if (!x->reply && c->error)
        json_object_update(c->error, json_object_get(json, "error"));
    TEXT_SET(c->code, x->reply ? "" : code);
    if (!x->reply)
        TEXT_SET(why->text, message);
    return !api_code_lacks_leader(c->code);
}

/* The manager's own clock may be wrong, so another manager may admit the request. */
static bool is_expired(const struct api_client *c)
{
    return strcmp(c->code, "certificate_expired") == 0;
}

/* Asks the previous manager first, and then all of the book. Returns true if the result is final.
 */
static bool ask_all(struct api_client *c, struct exchange *x, struct why *why)
{
    struct node n;
    char refuser[ADDRESS_MAX_BYTES] = "";
    if (c->manager[0] && ask(c, x, why) && (c->renews || !is_expired(c)))
        return true;

    for (uint32_t cursor = 0; !c->renews && book_next(c->book, ROLE_MANAGER, &cursor, &n);) {
        TEXT_SET(c->manager, n.client_address);
        if (!ask(c, x, why))
            continue;
        if (!is_expired(c))
            return true;
        TEXT_SET(refuser, c->manager);
    }

    /* Without a better result, the caller gets the refusal of an expired certificate. */
    TEXT_SET(c->manager, refuser);
    return refuser[0] && ask(c, x, why);
}

json_t *api_client_call(struct api_client *c, const char *method, const char *path, json_t *body,
                        struct why *why)
{
    struct exchange x = {.method = method, .path = path, .body = json_dumps(body, JSON_COMPACT)};
    x.timeout_ms = c->answer_ms;
    json_decref(body);

    c->status = 0;
    TEXT_SET(c->code, API_CODE_NO_LEADER);
    why_set(why, "this host knows no manager");

    bool announces = c->command;
    for (uint64_t began = clock_now_ms();
         !ask_all(c, &x, why) && clock_now_ms() < began + c->wait_ms;) {
        if (announces && clock_now_ms() >= began + ANNOUNCE_MS) {
            fprintf(stderr,
                    "%s: waiting up to %u s for a leading manager; qbd status works without one\n",
                    c->command, c->wait_ms / 1000);
            announces = false;
        }
        x.extra_ms = (clock_now_ms() - began) / 2;
        clock_sleep_ms(RETRY_MS);
    }

    free(x.body);
    free(x.text);
    return x.reply;
}
