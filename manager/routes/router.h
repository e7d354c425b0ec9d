/* SPDX-License-Identifier: Apache-2.0 */
/* Passes requests to the handlers of their routes. All calls belong to the manager's reactor. */
#ifndef QBD_MANAGER_ROUTES_ROUTER_H
#define QBD_MANAGER_ROUTES_ROUTER_H

#include "base/tls/pki.h"
#include "manager/api/request.h"

void api_submit(struct manager *m, struct api_request *rq);

/* ---- for the handlers of routes ---- */

/* Adds routes, which are not copied. Their handlers find `user` in rq->route_user. */
void api_add_routes(struct manager *m, const struct api_route *routes, size_t n, void *user);

#endif
