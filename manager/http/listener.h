/* SPDX-License-Identifier: Apache-2.0 */
/* A thread that accepts connections for libmicrohttpd. The library's own thread would use a whole
 * core while the process has no free descriptor. */
#ifndef QBD_MANAGER_HTTP_LISTENER_H
#define QBD_MANAGER_HTTP_LISTENER_H

#include <microhttpd.h>
#include <pthread.h>

#include "base/util/types.h"

struct http_listener {
    struct MHD_Daemon *daemon;
    int listen_fd, stop_fd;
    pthread_t thread;
};

/* Takes the listening socket if it succeeds. Returns 0 or -errno. */
MUST_USE int http_listener_start(struct http_listener *l, struct MHD_Daemon *daemon, int listen_fd);
/* Waits for the thread, and closes the socket. */
void http_listener_stop(struct http_listener *l);

#endif
