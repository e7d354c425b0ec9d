/* SPDX-License-Identifier: Apache-2.0 */
/* See request.h. */
#include "manager/http/request.h"

#include <microhttpd.h>
#include <stdlib.h>

#include "base/api/config_limit.h"
#include "base/input/json_text.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/why.h"

#define BEARER "Bearer "

void http_request_fail(struct http_request *r, unsigned status, const char *code,
                       const char *message)
{
    if (r->api.response.status)
        return;
    r->api.response.status = status;
    r->api.response.json =
        json_pack("{s:{s:s, s:o}}", "error", "code", code, "message", json_lossy_string(message));
}

static bool is_printable(const char *text, size_t len)
{
    for (size_t i = 0; i < len; i++)
        if (text[i] < ' ' || text[i] > '~')
            return false;
    return true;
}

/* An encoded NUL is refused, because it would silently shorten a name. */
static bool unescape(char *text)
{
    return is_printable(text, MHD_http_unescape(text));
}

/* Only a search may have any UTF-8, because it is the one parameter that names nothing. */
static json_t *decode_value(const char *key, char *value)
{
    size_t len = MHD_http_unescape(value);
    bool is_valid = strcmp(key, "search") == 0 ? len == strlen(value) : is_printable(value, len);
    return is_valid ? json_string(value) : NULL;
}

static bool parse_query(char *text, json_t *query)
{
    for (char *value; (value = strsep(&text, "&"));) {
        char *key = strsep(&value, "=");
        if (!unescape(key) || json_object_get(query, key))
            return false;

        json_auto_t *decoded = value ? decode_value(key, value) : json_string("");
        if (!decoded)
            return false;
        if (key[0])
            json_object_set(query, key, decoded);
    }
    return true;
}

void http_request_set_target(struct http_request *r, const char *target)
{
    if (strlen(target) >= sizeof r->target) {
        http_request_fail(r, 414, "too_large", "the URL must be shorter than 1 KiB");
        return;
    }

    TEXT_SET(r->target, target);
    TEXT_SET(r->path, target);
    char *query = r->path;
    r->api.path = strsep(&query, "?");
    r->api.query = json_object();

    if (target[0] != '/' || !is_printable(target, strlen(target)) || !unescape(r->path) ||
        !parse_query(query, r->api.query))
        http_request_fail(r, 400, "invalid",
                          "the URL must be a path of printable ASCII characters, and must not "
                          "repeat a parameter");
}

static bool takes_configuration(const struct http_request *r)
{
    return strcmp(r->path, CONFIG_PATH) == 0;
}

static size_t body_max_bytes(const struct http_request *r)
{
    return takes_configuration(r) ? CONFIG_MAX_BYTES : HTTP_BODY_MAX_BYTES;
}

static void fail_too_large(struct http_request *r)
{
    struct why why = {"the body of a request must not exceed 64 KiB"};
    if (takes_configuration(r))
        why_set(&why, "the file must not exceed %u MiB; divide its volumes among several files",
                CONFIG_MAX_MIB);
    http_request_fail(r, 413, "too_large", why.text);
}

static void take_bearer(struct http_request *r, const char *authorization)
{
    size_t len = strlen(authorization);
    if (strncasecmp(authorization, BEARER, strlen(BEARER)) == 0 && len < sizeof r->bearer &&
        is_printable(authorization, len))
        TEXT_SET(r->bearer, authorization + strlen(BEARER));
    else
        http_request_fail(
            r, 401, "token_unknown",
            "the Authorization header must be Bearer and a token with the role viewer");
}

/* Other programs on the same host set cookies too, so all that do not fit are ignored. */
static void take_cookie(struct http_request *r, const char *name, const char *cookies)
{
    size_t name_len = strlen(name);
    for (const char *p = cookies; *(p += strspn(p, "; \t")); p += strcspn(p, ";")) {
        if (strncmp(p, name, name_len) != 0 || p[name_len] != '=')
            continue;

        const char *value = p + name_len + 1;
        if (strcspn(value, ";") == SESSION_TOKEN_DIGITS &&
            strspn(value, "0123456789abcdef") == SESSION_TOKEN_DIGITS) {
            memcpy(r->session.text, value, SESSION_TOKEN_DIGITS);
            r->api.session = r->session.text;
            return;
        }
    }
}

/* Any port is accepted, because an SSH tunnel may have another one. */
static bool is_loopback_host(const char *host)
{
    static const char *const names[] = {"127.0.0.1", "localhost", "[::1]"};
    for (size_t i = 0; host && i < ARRAY_LEN(names); i++) {
        if (strncasecmp(host, names[i], strlen(names[i])) != 0)
            continue;
        const char *rest = host + strlen(names[i]);
        return !*rest || (*rest == ':' && !rest[1 + strspn(rest + 1, "0123456789")]);
    }
    return false;
}

static bool is_own_origin(const struct http_site *site, const struct http_headers *h)
{
    const char *scheme = site->kind == HTTP_TLS ? "https://" : "http://";
    return h->host && strncmp(h->origin, scheme, strlen(scheme)) == 0 &&
           strcasecmp(h->origin + strlen(scheme), h->host) == 0;
}

/* A browser adds the cookie and a client certificate by itself, also to requests that another site
 * has caused. Without TLS, such a site can even make its own name resolve to the loopback address,
 * which only the Host header reveals. */
static void check_origin(struct http_request *r, const struct http_site *site,
                         const struct http_headers *h)
{
    if (site->kind == HTTP_LOOPBACK && !is_loopback_host(h->host))
        http_request_fail(r, 403, "forbidden",
                          "the page of a local cluster must be opened as 127.0.0.1 or localhost");
    else if (h->origin && !is_own_origin(site, h))
        http_request_fail(r, 403, "forbidden",
                          "the request comes from another site; a proxy must pass the Host header "
                          "unchanged");
    else if (!h->origin && r->api.session && strcmp(r->api.method, "GET") != 0)
        http_request_fail(r, 403, "forbidden",
                          "a change with the cookie of a session needs the Origin header");
}

void http_request_set_headers(struct http_request *r, const struct http_site *site,
                              const struct http_headers *h)
{
    if (h->content_length && strtoull(h->content_length, NULL, 10) > body_max_bytes(r))
        fail_too_large(r);
    if (h->authorization)
        take_bearer(r, h->authorization);
    if (h->cookie)
        take_cookie(r, site->cookie_name, h->cookie);
    check_origin(r, site, h);
}

void http_request_add_body(struct http_request *r, const char *data, size_t len)
{
    if (len > body_max_bytes(r) - r->body_len) {
        fail_too_large(r);
        return;
    }
    if (!r->body || r->body_len + len > r->body_capacity) {
        r->body_capacity = max_u64(HTTP_BODY_MAX_BYTES, 2 * (r->body_len + len));
        r->body = must_realloc(r->body, r->body_capacity);
    }
    memcpy(r->body + r->body_len, data, len);
    r->body_len += len;
}

bool http_request_finish(struct http_request *r)
{
    struct why reason, why;
    if (r->api.response.status || r->body_len == 0)
        return !r->api.response.status;

    r->api.body = json_text_parse_object(r->body, r->body_len, &reason);
    if (r->api.body)
        return true;

    why_set(&why, "the body is not a JSON object: %s", reason.text);
    http_request_fail(r, 400, "invalid", why.text);
    return false;
}

void http_request_clear(struct http_request *r)
{
    json_decref(r->forwarded);
    json_decref(r->api.query);
    json_decref(r->api.body);
    json_decref(r->api.response.json);
    free(r->api.response.text);
    free(r->body);
    memset(r, 0, sizeof *r);
}
