/* SPDX-License-Identifier: Apache-2.0 */
/* See response.h. */
#include "manager/http/response.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

/* The page loads only its own files. Other sites can neither frame it nor load a reply. */
static const char *const fixed_headers[][2] = {
    {"Content-Security-Policy", "default-src 'self'; img-src 'self' data:; object-src 'none'; "
                                "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
                                "require-trusted-types-for 'script'"},
    {"Cross-Origin-Resource-Policy", "same-origin"},
    {"Referrer-Policy", "same-origin"},
    {"X-Content-Type-Options", "nosniff"},
    {"Cache-Control", "no-store"},
};

PRINTF_LIKE(3, 4) static bool add(struct MHD_Response *to, const char *name, const char *fmt, ...)
{
    char value[512];
    va_list args;
    va_start(args, fmt);
    vsnprintf(value, sizeof value, fmt, args);
    va_end(args);
    return MHD_add_response_header(to, name, value) == MHD_YES;
}

static bool add_cookie(struct MHD_Response *to, const struct http_site *site, const char *token)
{
    return add(to, "Set-Cookie", "%s=%s; Path=/; Max-Age=%u; HttpOnly; SameSite=Strict%s",
               site->cookie_name, token, *token ? SESSION_LIFE_S : 0,
               site->kind == HTTP_TLS ? "; Secure" : "");
}

static bool add_headers(struct MHD_Response *to, const struct http_site *site,
                        const struct http_request *r)
{
    const struct api_response *a = &r->api.response;
    const char *type = a->binary_bytes               ? HTTP_BINARY_TYPE
                       : a->text && !r->text_is_json ? "text/plain; version=0.0.4; charset=utf-8"
                                                     : "application/json";

    bool good = add(to, "Content-Type", "%s", r->file ? r->file->type : type);
    for (size_t i = 0; i < ARRAY_LEN(fixed_headers); i++)
        good &= add(to, fixed_headers[i][0], "%s", fixed_headers[i][1]);

    if (a->status == MHD_HTTP_UNAUTHORIZED)
        good &= add(to, "WWW-Authenticate", "Bearer");
    if (a->has_total)
        good &= add(to, "X-Total-Count", "%u", a->total);
    if (a->sets_session)
        good &= add_cookie(to, site, a->session.text);
    return good;
}

static struct MHD_Response *create(const struct http_request *r, size_t *ret_bytes)
{
    const struct api_response *a = &r->api.response;
    if (r->file)
        return MHD_create_response_from_buffer((size_t)(r->file->end - r->file->start),
                                               (void *)(uintptr_t)r->file->start,
                                               MHD_RESPMEM_PERSISTENT);

    *ret_bytes = a->binary_bytes;
    if (a->binary_bytes)
        return MHD_create_response_from_buffer(a->binary_bytes, a->text, MHD_RESPMEM_MUST_COPY);

    char *body = a->text ? strdup(a->text) : json_dumps(a->json, JSON_COMPACT);
    *ret_bytes = body ? strlen(body) : 0;
    struct MHD_Response *response =
        body ? MHD_create_response_from_buffer(*ret_bytes, body, MHD_RESPMEM_MUST_FREE) : NULL;
    if (!response)
        free(body);
    return response;
}

enum MHD_Result http_response_send(struct MHD_Connection *connection, const struct http_site *site,
                                   const struct http_request *r, size_t *ret_bytes)
{
    *ret_bytes = 0;
    struct MHD_Response *response = create(r, ret_bytes);
    if (!response)
        return MHD_NO;

    enum MHD_Result result = add_headers(response, site, r)
                                 ? MHD_queue_response(connection, r->api.response.status, response)
                                 : MHD_NO;
    MHD_destroy_response(response);
    return result;
}
