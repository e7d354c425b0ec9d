/* SPDX-License-Identifier: Apache-2.0 */
/* Turns the response of a request into HTTP. */
#ifndef QBD_MANAGER_HTTP_RESPONSE_H
#define QBD_MANAGER_HTTP_RESPONSE_H

#include <microhttpd.h>

#include "manager/http/request.h"

/* Queues r->file if it is set, and otherwise r->api.response. The reply does not refer to the
 * request, and takes *ret_bytes of memory until it is sent. */
enum MHD_Result http_response_send(struct MHD_Connection *connection, const struct http_site *site,
                                   const struct http_request *r, size_t *ret_bytes);

#endif
