/* SPDX-License-Identifier: Apache-2.0 */
/* The functions that the handlers of all routes use. A handler ends its request exactly once,
 * either at once or in a step of an *operation*, and must not use the request afterward. */
#ifndef QBD_MANAGER_API_OPERATION_H
#define QBD_MANAGER_API_OPERATION_H

#include "base/api/remedy.h"
#include "base/tls/pki.h"
#include "manager/api/request.h"
#include "manager/control/rules.h"
#include "manager/history/events.h"

/* ---- request.c ---- */

/* These functions end the request, and take the reference to `json`. */
void api_reply(struct api_request *rq, unsigned status, json_t *json);
/* Replies when the handler's changes of the catalog are durable, or with outcome_unknown. */
void api_reply_when_durable(struct api_request *rq, unsigned status, json_t *json);
/* The message may name remedies (base/api/remedy.h). */
void api_fail(struct api_request *rq, unsigned status, const char *code, const char *format, ...)
    PRINTF_LIKE(4, 5);

/* The creator of a record (manager/control/revocation.h). */
struct party {
    char text[sizeof "host " + NAME_MAX_BYTES];
    char key[PKI_DIGEST_TEXT_BYTES]; /* "" for a user. */
};
struct party request_party(const struct api_request *rq);

/* The following functions end the request if they return false, 0 or NULL. */

/* Returns the live volume whose id is the request's argument. */
struct managed_volume *request_volume(struct api_request *rq);
/* Finds the live volumes of an array of different ids, and returns their number or 0. */
unsigned request_volumes(struct api_request *rq, const json_t *ids,
                         struct managed_volume *ret[SNAPSHOT_VOLUMES_MAX]);
/* Finds a disk by its id or name. Of two disks with one name, `older` selects the replaced one. */
struct inventory_node *request_disk(struct api_request *rq, const char *text, bool older);
/* Unpacks the body like json_unpack(), and refuses unknown members. */
bool request_unpack(struct api_request *rq, const char *format, ...);
/* The body may also have the properties of a volume with this trait (base/api/property.h). It does
 * not check their values. */
bool request_unpack_without_properties(struct api_request *rq, unsigned trait, const char *format,
                                       ...);
bool request_check_name(struct api_request *rq, const char *noun, const char *name);
/* Checks the result of catalog_update(). */
bool request_check_stored(struct api_request *rq, int err);

/* Reads a number from the query. It leaves *value alone if the parameter is missing or empty. */
bool request_number(struct api_request *rq, const char *key, uint64_t least, uint64_t most,
                    uint64_t *value);

bool request_has_flag(const struct api_request *rq, const char *key); /* In its query. */

/* ---- expect.c ---- */

bool expect_is_given(const struct api_request *rq);
/* Returns the parameter `expect`, which the caller owns, or NULL if it is missing or not JSON. */
json_t *expect_parse(const struct api_request *rq);
/* Compares that parameter with `present`, which may be NULL, and takes the reference to it. It ends
 * the request if it returns false. operation_change() makes this check by itself. */
bool expect_verify(struct api_request *rq, json_t *present);
/* Returns the size and the properties of a volume, as a Volume (openapi.json) has them. */
json_t *expect_describe_properties(const struct managed_volume *v, const struct membership *m);
json_t *expect_describe_volume(const struct managed_volume *v, const struct membership *m);
/* Calls the operation's `edit`, or refuses with -EBADE if the volume is not as the request
 * expects. */
int expect_edit(struct change *c, struct membership *m);

/* ---- audit.c ---- */

/* Notes the name of the request's subject, which the handler may change or delete. */
void audit_begin(struct api_request *rq);
/* Returns an event in which only the caller of the request is set. */
struct event audit_author(const struct api_request *rq);
/* Calls rq->done. For a command, it first records an event and waits until that is durable. */
void audit_finish(struct api_request *rq);

/* ---- operation.c ---- */

struct operation;
typedef void operation_step_fn(struct operation *op);

/* A request that takes several steps. api_reply() and api_fail() cancel and free it. It fails by
 * itself at its deadline, and when the term of leadership ends. */
struct operation {
    struct manager *manager;
    struct api_request *rq;
    struct managed_volume *volume; /* Set by operation_bind_volume(). */
    struct allocation *allocation; /* The groups that it creates, or NULL. */
    struct change change;
    struct snapshots_query query;
    /* As in snapshots_query.done, during the step after operation_fetch_snapshots(). */
    const uint64_t *space;
    bool changed;              /* From now on, a failure is reported as an unknown outcome. */
    bool without_leader;       /* It survives the end of a term. */
    bool ignores_fill;         /* Its new groups may be placed on nearly full disks. */
    operation_step_fn *on_end; /* Optional. */
    char action[160];          /* For messages, such as "delete volume db". */
    struct why why;
    uint64_t started_ns;
    /* Private: */
    struct list link;
    struct timer timer, deadline;
    operation_step_fn *step;
    int (*edit)(struct change *c, struct membership *m);
    unsigned status;
    json_t *result;
};

/* Returns `size` zeroed bytes that begin with the operation. The format gives its action. */
void *operation_start(struct api_request *rq, size_t size, const char *format, ...)
    PRINTF_LIKE(3, 4);
/* Keeps the control loop away from the volume until the operation ends. */
void operation_bind_volume(struct operation *op, struct managed_volume *v);
/* Ends the request with "cannot ACTION: REASON", or with an unknown outcome. */
void operation_fail(struct operation *op, unsigned status, const char *code, const char *format,
                    ...) PRINTF_LIKE(4, 5);
void operation_end(struct operation *op);
void operations_abort(struct manager *m);

/* Each of these functions continues with `step` later. */

void operation_refresh(struct operation *op, enum collector_depth depth, operation_step_fn *step);
void operation_refresh_group(struct operation *op, uint64_t group, operation_step_fn *step);
/* It polls the disks of op->volume. */
void operation_refresh_members(struct operation *op, operation_step_fn *step);
/* During `step`, operation->query.volume exists and its snapshots are known. A failure ends the
 * operation. */
void operation_fetch_snapshots(struct operation *op, const struct managed_volume *v,
                               bool wants_space, operation_step_fn *step);
void operation_sync(struct operation *op, operation_step_fn *step);
void operation_sleep(struct operation *op, uint64_t delay_ns, operation_step_fn *step);
/* Waits briefly. The format says what is missing, in case the deadline passes. */
void operation_retry(struct operation *op, operation_step_fn *step, const char *format, ...)
    PRINTF_LIKE(3, 4);
/* Changes op->volume. c->user is the operation. A refusal ends the request. */
void operation_change(struct operation *op, int (*edit)(struct change *c, struct membership *m),
                      operation_step_fn *step);

/* Ends the request after a change has failed. */
void operation_fail_change(struct operation *op, const struct change *c, int err);

/* ---- allocation.c ---- */

/* The groups of one new span. It belongs to an operation, and only allocation.c changes it. */
struct allocation {
    struct operation *op;
    struct membership lead; /* With the new span and the new size. */
    uint64_t first_group;
    uint32_t first_index, n_groups;
    bool is_degraded;        /* Some voter is skipped. */
    bool is_created;         /* Only for a growth. */
    unsigned fewest_created; /* The members of the group that has the fewest. */
    uint32_t n_sent, n_majorities, n_answered;
    operation_step_fn *done;
    struct new_group {
        struct allocation *allocation;
        struct uuid voter[MEMBERS_MAX];
        bool is_skipped[MEMBERS_MAX]; /* The voter's disk takes no data now. It is created later. */
        unsigned n_pending, n_created;
        bool lacks_copy; /* The CREATE of a copy has failed. */
        int error;
    } * group;
};

/* Sets operation->allocation to the span with which `lead` covers its size. Returns 0, or an error
 * for allocation_refuse(), which ends the request. */
MUST_USE int allocation_plan(struct operation *op, const struct membership *lead);
void allocation_refuse(struct operation *op, int err);
void allocation_refuse_two_copies(struct operation *op, const char *disk_class);
/* Returns the founding membership of the span's group i. */
struct membership allocation_membership(const struct allocation *a, uint32_t i);
/* Creates the planned groups for op->volume. A failure ends the request. */
void allocation_create(struct operation *op, operation_step_fn *done);
/* For an `edit`. It adds a span if the size needs one. Returns 0, or -EAGAIN until its groups
 * exist. */
MUST_USE int allocation_cover(struct operation *op, struct membership *wanted);
void allocation_end(struct operation *op);

#endif
