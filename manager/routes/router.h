/* SPDX-License-Identifier: Apache-2.0 */
/* Passes requests to the handlers of their routes. All calls belong to the manager's reactor. */
#ifndef QBD_MANAGER_ROUTES_ROUTER_H
#define QBD_MANAGER_ROUTES_ROUTER_H

#include "base/tls/pki.h"
#include "manager/api/request.h"

/* Starts a request. It always ends with a call of rq->done, and errors are in its response. */
void router_submit(struct manager *m, struct api_request *rq);

#endif
