/* SPDX-License-Identifier: Apache-2.0 */
/* A request to the manager's API, without its transport. manager/http/openapi.json describes the
 * routes. Of the requests that fail, only one with outcome_unknown may have changed something. */
#ifndef QBD_MANAGER_API_REQUEST_H
#define QBD_MANAGER_API_REQUEST_H

#include "base/rpc/book.h"
#include "manager/catalog/catalog.h"
#include "manager/login/sessions.h"

/* A role may use the routes of all lower roles. */
enum api_role {
    API_ANONYMOUS,
    API_VIEWER, /* It may read the status, the metrics and the lists. */
    API_CLIENT, /* It may also attach and detach its own host, and snapshot what it has attached. */
    API_CSI,    /* It may also create volumes, and manage those with LABEL_CSI. */
    API_OPERATOR, /* It may do everything. */
};

struct api_request;

struct api_response {
    unsigned status; /* An HTTP status code. */
    json_t *json;    /* The body, unless `text` is set. No other reference to any part exists. */
    char *text;      /* A plain-text body from malloc(), or NULL. */
    size_t binary_bytes; /* If it is not 0, `text` is binary data of this size. */
    /* If it is set, the transport calls it outside the reactor, and it completes the body. */
    void (*finish)(struct api_request *rq);
    char leader[NAME_MAX_BYTES]; /* The manager to which the request must be forwarded, or "". */
    bool has_total;
    uint32_t total; /* With has_total, the length of the whole list that the body is a part of. */
    bool sets_session; /* The client must keep `session`, or forget its own if that is empty. */
    struct session_token session;
};

/* With this status, the request is not finished. The transport must set password.hash outside the
 * reactor, and then submit the request again. */
#define API_STATUS_NEEDS_HASH 100u

struct api_password {
    const char *text;  /* It belongs to the body. */
    char setting[128]; /* A hash whose method and salt are to be used. "" asks for a new salt. */
    char hash[128];    /* Padded with NULs. */
    bool from_reserve; /* The attempt to log in was taken from the reserve of its address. */
};

/* The caller owns the request and all that it points to, and keeps them until `done`. */
struct api_request {
    const char *method;
    const char *path; /* Decoded, without the query. */
    json_t *query;    /* An object of strings, or NULL. */
    json_t *body;     /* NULL if there is none. */
    enum api_role role;
    const char *host; /* The verified name of the caller's host, or NULL without TLS. */
    /* The certificate that the caller has shown to this manager, or NULL. Its key is recorded. */
    const struct pki_certificate *certificate;
    /* The key of the caller, also in a forwarded request, or NULL if it is not known. */
    const struct pki_digest *key;
    /* The token of a session, or NULL. If it is set, its user determines the role. */
    const char *session;
    char token[24];            /* "token:ID" if a token has given the role, or "". */
    char site[NAME_MAX_BYTES]; /* The name in the token of a site, which has no role, or "". */
    char address[48];          /* The caller's network address without its port, or "". */
    /* The event log leaves the request out. A handler sets it if the request has changed
     * nothing. */
    bool without_event;
    /* The end of the event's message, or "". A handler puts the effects there that the request does
     * not name. Each of them begins with "; ". */
    char event_note[256];
    bool is_of_job; /* A job of this manager sends it (manager/jobs/calls.h). */
    struct api_password password;
    /* Called exactly once, possibly from inside router_submit(). The callee then owns the response.
     */
    void (*done)(struct api_request *rq);
    void *user;
    struct api_response response;

    /* router_submit() sets the following fields for the route's handler. */
    struct manager *manager;
    struct catalog *catalog;       /* NULL unless the manager leads. Valid during the handler. */
    char argument[NAME_MAX_BYTES]; /* The part of the path that matched "{}". */
    char second_argument[NAME_MAX_BYTES]; /* The part that matched a second "{}", or "". */
    char user_name[NAME_MAX_BYTES];       /* The user of the session, or "". */
    bool is_elevated; /* A client host that manages volumes has the role operator for this route. */

    /* Private: */
    const struct api_route *route;
    struct operation *op;
    char subject[NAME_MAX_BYTES];
    struct timer audit_timer;
};

/* It ends the request with api_reply() or the like (operation.h). rq->body is an object or NULL. */
typedef void api_handler_fn(struct api_request *rq);

/* manager/generate_routes makes one of these from each operation in openapi.json. */
struct api_route {
    const char *method;
    const char *path;   /* Up to two segments may be "{}". */
    enum api_role role; /* The lowest role that may use it. */
    /* The names of the query's boolean and other parameters, separated by spaces. */
    const char *flags, *parameters;
    bool manages_volumes; /* A client host that manages volumes may use it like an operator. */
    bool without_leader;  /* Any manager answers it. */
    bool changes_book; /* It changes keys, removals or settings, so the book gate must be open. */
    const char *event_code, *event_text; /* For the event log (audit.c), or NULL. */
    api_handler_fn *handle;
};

#endif
