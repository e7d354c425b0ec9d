/* SPDX-License-Identifier: Apache-2.0 */
/* Turns the untrusted parts of an HTTP request into a request of manager/api.h. */
#ifndef QBD_MANAGER_HTTP_REQUEST_H
#define QBD_MANAGER_HTTP_REQUEST_H

#include "manager/api.h"

#define HTTP_BODY_MAX_BYTES 65536u
#define HTTP_TARGET_MAX_BYTES 1024u
#define HTTP_BEARER_MAX_BYTES 128u

/* It begins as all zeroes. After the first error, api.response holds the answer. */
struct http_request {
    struct api_request api;
    char target[HTTP_TARGET_MAX_BYTES]; /* The path and the query, as they were sent. */
    char path[HTTP_TARGET_MAX_BYTES];
    char bearer[HTTP_BEARER_MAX_BYTES]; /* The bearer token, or "". */
    char *body;
    size_t body_len;
};

void http_request_set_target(struct http_request *r, const char *target);
/* Takes the values of two headers. Each is NULL if the header is missing. */
void http_request_set_headers(struct http_request *r, const char *authorization,
                              const char *content_length);
void http_request_add_body(struct http_request *r, const char *data, size_t len);
/* Parses the body. Returns true if the request has no error. */
MUST_USE bool http_request_finish(struct http_request *r);
/* Sets the response, unless there is one. */
void http_request_fail(struct http_request *r, unsigned status, const char *code,
                       const char *message);
/* Frees all that the request and its response point to. */
void http_request_clear(struct http_request *r);

#endif
