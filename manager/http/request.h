/* SPDX-License-Identifier: Apache-2.0 */
/* Turns the untrusted parts of an HTTP request into a request of the API. */
#ifndef QBD_MANAGER_HTTP_REQUEST_H
#define QBD_MANAGER_HTTP_REQUEST_H

#include "base/tls/pki.h"
#include "manager/routes/router.h"
#include "manager/http/page.h"

#define HTTP_BODY_MAX_BYTES 65536u /* Only the configuration may be larger. */
#define HTTP_TARGET_MAX_BYTES 1024u
#define HTTP_BEARER_MAX_BYTES 128u
#define HTTP_BINARY_TYPE "application/zstd"

enum http_kind {
    HTTP_LOOPBACK, /* Plain text on a loopback port. */
    HTTP_TLS,
};

/* The server that has received a request. */
struct http_site {
    enum http_kind kind;
    char cookie_name[32];
};

/* The values of the headers that matter. Each is NULL if the header is missing. */
struct http_headers {
    const char *authorization, *content_length, *host, *origin, *cookie;
};

/* It begins as all zeroes. After the first error, api.response holds the answer. */
struct http_request {
    struct api_request api;
    char target[HTTP_TARGET_MAX_BYTES]; /* The path and the query, as they were sent. */
    char path[HTTP_TARGET_MAX_BYTES];
    char bearer[HTTP_BEARER_MAX_BYTES]; /* The bearer token, or "". */
    struct session_token session;       /* From the cookie. */
    char *body;
    size_t body_len, body_capacity;
    struct pki_digest forwarded_key;
    json_t *forwarded; /* The caller as a standby has described it, or NULL. */

    /* These fields complete api.response. */
    const struct page_file *file; /* The body, or NULL. */
    bool text_is_json;
};

void http_request_set_target(struct http_request *r, const char *target);
/* Refuses a request that another site may have made a browser send. api.method must be set. */
void http_request_set_headers(struct http_request *r, const struct http_site *site,
                              const struct http_headers *h);
void http_request_add_body(struct http_request *r, const char *data, size_t len);
/* Parses the body. Returns true if the request has no error. */
MUST_USE bool http_request_finish(struct http_request *r);
/* Sets the response, unless there is one. */
void http_request_fail(struct http_request *r, unsigned status, const char *code,
                       const char *message);
/* Frees all that the request and its response point to. */
void http_request_clear(struct http_request *r);

#endif
