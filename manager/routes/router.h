/* SPDX-License-Identifier: Apache-2.0 */
/* Passes requests to the handlers of their routes. All calls belong to the manager's reactor. */
#ifndef QBD_MANAGER_ROUTES_ROUTER_H
#define QBD_MANAGER_ROUTES_ROUTER_H

#include "base/tls/pki.h"
#include "manager/api/request.h"

void api_submit(struct manager *m, struct api_request *rq);

/* ---- for the handlers of routes ---- */

struct api_route {
    const char *method;
    const char *path;   /* Up to two segments may be "{}". */
    enum api_role role; /* The lowest role that may use it. */
    bool without_leader;
    /* It ends the request with one of the functions below. rq->body is an object or NULL. */
    void (*handle)(struct api_request *rq);
};

/* Adds routes, which are not copied. Their handlers find `user` in rq->route_user. */
void api_add_routes(struct manager *m, const struct api_route *routes, size_t n, void *user);

/* These functions take the reference to `json`. */
void api_reply(struct api_request *rq, unsigned status, json_t *json);
/* Replies when the handler's changes of the catalog are durable, or with outcome_unknown. */
void api_reply_when_durable(struct api_request *rq, unsigned status, json_t *json);
/* Also waits until the daemons that answer know the records of the principal `name`. */
void principals_announce_and_reply(struct api_request *rq, const char *name, unsigned status,
                                   json_t *json);
void api_fail(struct api_request *rq, unsigned status, const char *code, const char *format, ...)
    PRINTF_LIKE(4, 5);
/* Adds or updates a principal, whose creator is the caller or that of `token`, unless it is NULL.
 * It ends the request if it returns false. */
bool principals_record(struct api_request *rq, const struct node *entry, const json_t *token);

/* ---- rights.c ---- */

/* The creator of a record (manager/control/revocation.h). */
struct party {
    char text[sizeof "host " + NAME_MAX_BYTES];
    char key[PKI_DIGEST_TEXT_BYTES]; /* "" for a user. */
};
struct party request_party(const struct api_request *rq);
/* Returns true if a client list, an attachment or default-clients has this name. A volume that no
 * disk reports counts as `if_unknown`. */
bool rights_name_is_promised(const struct manager *m, const char *name, bool if_unknown);
/* Counts a change against the rate of a host. It ends the request if it returns false. */
bool rights_check_rate(struct api_request *rq, const char *host);

#endif
