/* SPDX-License-Identifier: Apache-2.0 */
/* Passes a request from a standby to the leader.
 *
 * The standby sends the caller's target and body with its own certificate, and describes the caller
 * in a header. It uses a method that no route has, so the request can never run with the rights of
 * that certificate. Each request has a connection of its own and is sent at most once. */
#ifndef QBD_MANAGER_HTTP_FORWARD_H
#define QBD_MANAGER_HTTP_FORWARD_H

#include "manager/http/queue.h"

#define FORWARD_METHOD "FORWARD"
#define FORWARD_HEADER "Qbd-Caller"

/* Replaces a response that names the leader with the leader's own, or with an error. It blocks. */
void forward_send(struct http_request *r, struct http_queue *queue, const struct book *book,
                  const char *tls_dir);
/* Replaces the authenticated sender of a FORWARD_METHOD request with the caller that `header`
 * describes, or fails the request. `header` may be NULL. */
void forward_accept(struct http_request *r, const struct book *book, const char *header);

#endif
