/* SPDX-License-Identifier: Apache-2.0 */
/* The parts of an HTTP request that qbd parses itself. An input has a line each for the method, the
 * target, Authorization, Content-Length, Host, Origin and Cookie, and then the body. An empty line
 * omits a header. Each kind of server gets the input. */
#include <regex.h>
#include <stdio.h>

#include "base/util/text.h"
#include "manager/http/request.h"
#include "tests/fuzz/fuzz.h"

#define PART_BYTES 100u
#define COOKIE_NAME "qbd-0a1b2c3d"

static const char *next_line(char **text)
{
    const char *line = strsep(text, "\n");
    return line && line[0] ? line : NULL;
}

static bool names_loopback(const char *host)
{
    static regex_t pattern;
    static bool compiled;
    if (!compiled)
        MUST(regcomp(&pattern, "^(127\\.0\\.0\\.1|localhost|\\[::1])(:[0-9]*)?$",
                     REG_EXTENDED | REG_ICASE) == 0);
    compiled = true;
    return host && regexec(&pattern, host, 0, NULL, 0) == 0;
}

/* No request is accepted that another site can make a browser send. */
static void check_accepted(const struct http_request *r, enum http_kind kind,
                           const struct http_headers *h)
{
    char *expected;
    MUST(kind != HTTP_LOOPBACK || names_loopback(h->host));
    if (h->origin) {
        MUST(h->host &&
             asprintf(&expected, "http%s://%s", kind == HTTP_TLS ? "s" : "", h->host) > 0);
        MUST(strcasecmp(h->origin, expected) == 0);
        free(expected);
    }
    if (r->api.session) {
        MUST(h->origin || strcmp(r->api.method, "GET") == 0);
        MUST(strlen(r->api.session) == SESSION_TOKEN_DIGITS && TEXT_IS_ASCII(r->session.text));
        MUST(h->cookie && asprintf(&expected, COOKIE_NAME "=%s", r->api.session) > 0);
        MUST(strstr(h->cookie, expected));
        free(expected);
    }
}

static void parse(enum http_kind kind, const uint8_t *data, size_t size)
{
    struct http_request r = {0};
    struct http_headers h;
    char *text = malloc(size + 1), *rest = text;
    MUST(text);
    input_take(&(struct input){data, size}, text, size + 1);
    const char *method = strsep(&rest, "\n"), *target = next_line(&rest);
    http_request_set_target(&r, target ? target : "");
    r.api.method = method;
    h.authorization = next_line(&rest);
    h.content_length = next_line(&rest);
    h.host = next_line(&rest);
    h.origin = next_line(&rest);
    h.cookie = next_line(&rest);
    http_request_set_headers(&r, &(struct http_site){kind, COOKIE_NAME}, &h);
    for (size_t at = rest ? (size_t)(rest - text) : size; at < size; at += PART_BYTES)
        http_request_add_body(&r, text + at, size - at < PART_BYTES ? size - at : PART_BYTES);
    if (http_request_finish(&r)) {
        MUST(r.api.path[0] == '/' && text_is_ascii(r.api.path, strlen(r.api.path) + 1));
        MUST(TEXT_IS_ASCII(r.target) && TEXT_IS_ASCII(r.bearer));
        MUST(!r.api.body || json_is_object(r.api.body));
        check_accepted(&r, kind, &h);
    } else {
        json_t *error = json_object_get(r.api.response.json, "error");
        MUST(r.api.response.status / 100 == 4 && json_is_string(json_object_get(error, "message")));
    }
    MUST(r.api.role == API_ANONYMOUS);
    http_request_clear(&r);
    free(text);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    parse(HTTP_LOOPBACK, data, size);
    parse(HTTP_TLS, data, size);
    return 0;
}
