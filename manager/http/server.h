/* SPDX-License-Identifier: Apache-2.0 */
/* Serves the manager's API and the web page over HTTPS, or over HTTP on a loopback port.
 *
 * Each connection has a thread that does TLS, parses the request and formats the response, so no
 * client can delay the reactor. */
#ifndef QBD_MANAGER_HTTP_SERVER_H
#define QBD_MANAGER_HTTP_SERVER_H

#include "base/util/why.h"
#include "manager/routes/router.h"

struct http_server;

/* All that the options point to must outlive the server. */
struct http_options {
    struct manager *manager;
    const struct book *book;
    const char *address;
    /* If `address` is NULL, the server takes this socket from page_listen(). */
    int loopback_fd;
    const char *state_dir;
    const char *tls_dir; /* The host's credentials. */
};

/* Returns 0 or -1. After a failure, the reactor must not run. */
MUST_USE int http_server_open(struct reactor *r, const struct http_options *o,
                              struct http_server **ret, struct why *why);

/* The following functions accept NULL. */

/* Refuses further requests. Call it before manager_close(). */
void http_server_stop(struct http_server *s);
/* Waits for the threads. Call it after the manager has closed and the reactor has stopped. */
void http_server_free(struct http_server *s);

#endif
