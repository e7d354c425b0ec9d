/* SPDX-License-Identifier: Apache-2.0 */
/* Passes requests from the threads of the HTTP server to the manager's reactor. */
#ifndef QBD_MANAGER_HTTP_QUEUE_H
#define QBD_MANAGER_HTTP_QUEUE_H

#include <pthread.h>

#include "manager/http/request.h"

struct http_queue {
    struct list answered; /* Only the reactor's thread uses it. */
    struct manager *manager;
    int wakeup_fd;
    pthread_mutex_t lock; /* Protects the following fields. It is never held during I/O. */
    struct list calls;
    _Atomic bool closed;
};

/* Returns 0 or -errno. The queue must stay valid while the reactor runs. */
MUST_USE int http_queue_init(struct http_queue *q, struct reactor *r, struct manager *m);
/* Waits until the request has its response. Call it in any thread but the reactor's. */
void http_queue_call(struct http_queue *q, struct http_request *r);
/* Submits the waiting requests and refuses all later ones. Call it in the reactor's thread. */
void http_queue_close(struct http_queue *q);

#endif
