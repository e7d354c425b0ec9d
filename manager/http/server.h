/* SPDX-License-Identifier: Apache-2.0 */
/* Serves the manager's API and the web page over HTTPS, or over HTTP on a loopback port.
 *
 * Each connection has a thread that does TLS, parses the request and formats the response, so no
 * client can delay the reactor. */
#ifndef QBD_MANAGER_HTTP_SERVER_H
#define QBD_MANAGER_HTTP_SERVER_H

#include "base/util/why.h"
#include "manager/http/address.h"
#include "manager/http/https.h"
#include "manager/http/request.h"

#define HTTP_PROXIES_MAX 16u

struct http_server;

/* All that the options point to must outlive the server. */
struct http_options {
    struct manager *manager;
    const struct book *book;
    const char *tls_dir;   /* The host's credentials. */
    struct https_web *web; /* NULL if there is none. */
    /* The reverse proxies whose header X-Forwarded-For is believed. */
    struct in6_addr proxies[HTTP_PROXIES_MAX];
    unsigned n_proxies;
};

/* Takes the listening socket. Returns 0 or -1. After a failure, the reactor must not run. */
MUST_USE int http_server_open(struct reactor *r, const struct http_options *o, enum http_kind kind,
                              int fd, struct http_server **ret, struct why *why);

/* The following functions accept NULL. */

/* Refuses further requests. Call it before manager_close(). */
void http_server_stop(struct http_server *s);
/* Waits for the threads. Call it after the manager has closed and the reactor has stopped. */
void http_server_free(struct http_server *s);

#endif
