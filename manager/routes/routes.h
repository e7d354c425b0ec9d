/* SPDX-License-Identifier: Apache-2.0 */
/* The handlers of the API's routes (openapi.json), and what they share. */
#ifndef QBD_MANAGER_ROUTES_ROUTES_H
#define QBD_MANAGER_ROUTES_ROUTES_H

#include "manager/routes/router.h"
#include "manager/control/rules.h"
#include "manager/schedule/launcher.h"

/* ---- router.c ---- */

void routes_init(struct manager *m);
void routes_free(struct manager *m);

/* ---- rights.c ---- */

/* Applies the limits of the caller's role to rq->route. It ends the request if it returns false. */
bool rights_check(struct api_request *rq);

/* ---- parameters.c ---- */

/* Checks the query against rq->route. It ends the request if it returns false. */
bool request_check_parameters(struct api_request *rq);

/* ---- request.c ---- */

/* The following functions end the request if they return false. */

/* Unpacks the body like json_unpack(), and refuses unknown members. */
bool request_unpack(struct api_request *rq, const char *format, ...);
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
json_t *expect_describe_volume(const struct managed_volume *v, const struct membership *m);
/* Calls the operation's `edit`, or refuses with -EBADE if the volume is not as the request expects.
 */
int expect_edit(struct change *c, struct membership *m);

/* ---- leftovers.c ---- */

/* Updates m->leftovers. Call it about once a second while the manager leads. */
void leftovers_tick(struct manager *m);
/* Restarts the deadline of a temporary snapshot. It ignores any other snapshot. */
void leftovers_renew(const struct managed_volume *v, const char *snapshot_id);
/* Adds the owner and the time of the mark "maintenance" or "restarting" to a host's changes. */
void leftovers_sign(const struct api_request *rq, const char *mark, json_t *changes);

/* ---- audit.c ---- */

/* Notes the name of the request's subject, which the handler may change or delete. */
void audit_begin(struct api_request *rq);
/* Calls rq->done. For a command, it first records an event and waits until that is durable. */
void audit_finish(struct api_request *rq);

/* ---- logins.c ---- */

struct logins *logins_new(void);
void logins_free(struct logins *l);
/* Sets the role and the user of a request that has a session's token. The manager must lead. */
void logins_identify(struct api_request *rq);

/* ---- operation.c ---- */

struct operation;
typedef void operation_step_fn(struct operation *op);

/* A request that takes several steps. api_reply() and api_fail() cancel and free it. It fails by
 * itself at its deadline, and when the term of leadership ends. */
struct operation {
    struct manager *manager;
    struct api_request *rq;
    struct managed_volume *volume; /* Set by operation_claim(). */
    struct allocation *allocation; /* The groups that it creates, or NULL. */
    struct change change;
    struct snapshots_query query;
    const uint64_t
        *space; /* As in snapshots_query.done, during the step after operation_fetch_snapshots(). */
    bool changed;              /* From now on, a failure is reported as an unknown outcome. */
    bool without_leader;       /* It survives the end of a term. */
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
void operation_claim(struct operation *op, struct managed_volume *v);
/* Ends the request with "cannot ACTION: REASON", or with an unknown outcome. */
void operation_fail(struct operation *op, unsigned status, const char *code, const char *format,
                    ...) PRINTF_LIKE(4, 5);
void operation_end(struct operation *op);
void operations_abort(struct manager *m);

/* Each of these functions continues with `step` later. */

void operation_refresh(struct operation *op, enum collector_depth depth, operation_step_fn *step);
void operation_refresh_group(struct operation *op, uint64_t group, operation_step_fn *step);
void operation_refresh_members(struct operation *op,
                               operation_step_fn *step); /* Of the claimed volume. */
/* During `step`, operation->query.volume exists and its snapshots are known. A failure ends the
 * operation. */
void operation_fetch_snapshots(struct operation *op, const struct managed_volume *v,
                               bool wants_space, operation_step_fn *step);
void operation_sync(struct operation *op, operation_step_fn *step);
void operation_sleep(struct operation *op, uint64_t delay_ns, operation_step_fn *step);
/* Waits briefly. The format says what is missing, in case the deadline passes. */
void operation_retry(struct operation *op, operation_step_fn *step, const char *format, ...)
    PRINTF_LIKE(3, 4);
/* Changes the claimed volume. c->user is the operation. A refusal ends the request. */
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
/* Creates the planned groups for the claimed volume. A failure ends the request. */
void allocation_create(struct operation *op, operation_step_fn *done);
/* For an `edit`. It adds a span if the size needs one. Returns 0, or -EAGAIN until its groups
 * exist. */
MUST_USE int allocation_cover(struct operation *op, struct membership *wanted);
void allocation_end(struct operation *op);

/* ---- snapshots.c ---- */

static inline bool label_is_visible(const struct label *label)
{
    return label->state == LABEL_LIVE && !(label->flags & LABEL_HIDDEN);
}

/* Finds a snapshot in v->snapshots by its name or id. It ends the request if it returns NULL. */
const struct snapshot_row *snapshots_find(struct operation *op, const struct managed_volume *v,
                                          const char *text, bool or_bookmark);
/* For an `edit`. It finds a row by `text` and sets *id, or by *id if an earlier attempt has set
 * that. Returns 0, or -ENOENT and sets *ret to NULL. */
MUST_USE int snapshots_find_for_edit(struct change *c, const char *text, struct uuid *id,
                                     const struct snapshot_row **ret);

/* ---- views.c ---- */

/* The input of manager/view/health/health.h. */
struct view {
    struct health_input in;
    struct health_disk *disks;
    struct plan_outlook *outlooks;
    struct health_unplaced *unplaced;
    struct health_missing *missing;
    struct health_former *kept;
};
void view_take(struct manager *m, struct view *ret);
void view_free(struct view *v);
json_t *view_volume(const struct view *view, const struct managed_volume *v);
/* Returns texts about a size or a client in the request that is probably a mistake. */
json_t *view_warnings(const struct view *view, const struct managed_volume *v, json_t *request);
json_t *view_orphans(const struct manager *m); /* Returns an array of ORPHAN (openapi.json). */
json_t *view_status(const struct manager *m, const struct view *v); /* Only during a term. */
/* Returns the URL of a manager's web page, or NULL if it is unknown. */
json_t *view_page(const struct manager *m, const struct uuid *manager);

/* ---- outage.c ---- */

struct outage_watch *outage_watch_new(struct manager *m);
void outage_watch_free(struct outage_watch *w); /* Free the collector first. */
void outage_watch_tick(struct outage_watch *w);
/* Adds what this manager has seen of the last outage to its status. */
void outage_describe(const struct outage_watch *w, json_t *status);
/* Returns since when volumes are unavailable while no manager leads, or 0. */
uint64_t outage_since_s(const struct outage_watch *w);

/* ---- observer.c: the events and the charts of the cluster, during a term of leadership ---- */

void observer_begin(struct manager *m);
void observer_tick(struct manager *m);
void observer_end(struct manager *m); /* Does nothing unless observer_begin() was called. */

/* ---- volumes.c, disks.c: these functions end the request if they return NULL or false ---- */

/* Returns the live volume whose id is the request's argument. */
struct managed_volume *request_volume(struct api_request *rq);
bool volumes_check_size(struct api_request *rq, json_int_t size_bytes);
bool volumes_check_replicas(struct api_request *rq, json_int_t n);
/* These two functions handle the limits and the class in the body of a request. */
bool volumes_check_properties(struct operation *op);
void volumes_set_properties(const struct api_request *rq, struct label *label);
/* Adds the elements of the array to the list. `clients` may be NULL. */
bool volumes_take_clients(struct operation *op, json_t *clients, char list[LABEL_CLIENTS_BYTES]);
/* For an edit: replaces the label's list of clients, and fences the attached hosts that lose their
 * place in it. With `only_adds`, it refuses to fence. Returns 0 or a refusal of the change. */
MUST_USE int attachment_set_clients(struct change *c, struct label *label, const char *list,
                                    bool only_adds);
/* Finds a disk by its id or name. Of two disks with one name, `older` selects the replaced one. */
struct inventory_node *request_disk(struct api_request *rq, const char *text, bool older);
bool disks_check_unused(struct api_request *rq, const struct inventory_node *disk);

/* ---- progress.c ---- */

/* Describes how far the members have left a disk. If `only` is set, other volumes are ignored. With
 * no disk, the work is done. */
json_t *progress_describe(struct manager *m, const struct inventory_node *disk,
                          const struct managed_volume *only);

/* ---- restart.c ---- */

/* Returns the host that has the turn to restart, or NULL. The name belongs to the catalog. */
const char *nodes_restarting_host(const struct catalog *c);

/* ---- schedules.c ---- */

struct scheduler *schedules_open(struct manager *m, struct launcher *launcher);

/* ---- the handlers ---- */

typedef void route_fn(struct api_request *rq);
route_fn route_status, route_metrics, route_list_volumes, route_get_volume, route_list_disks,
    route_get_disk, route_list_hosts, route_get_host, route_ok_to_stop, route_list_orphans;
route_fn route_book, route_get_catalog, route_found_catalog, route_get_settings, route_set_settings,
    route_upgrade;
route_fn route_create_volume, route_change_volume, route_delete_volume, route_undelete_volume,
    route_delete_orphan;
route_fn route_list_schedules, route_get_schedule, route_set_schedule, route_delete_schedule;
route_fn route_list_backup_jobs, route_start_backup_job, route_get_backup_job,
    route_cancel_backup_job;
route_fn route_create_snapshot, route_get_snapshots, route_list_snapshots, route_delete_snapshot,
    route_get_changes, route_renew_snapshot;
route_fn route_flatten, route_get_flatten, route_cancel_flatten, route_rollback, route_get_rollback,
    route_cancel_rollback;
route_fn route_attach, route_detach;
route_fn route_begin_restart, route_end_restart, route_report_attachments;
route_fn route_log_in, route_get_session, route_log_out, route_list_users, route_add_user,
    route_change_user, route_delete_user;
route_fn route_list_events, route_get_history, route_get_trace, route_list_backups;
route_fn route_move, route_get_move, route_cancel_move;
/* Returns true if the volume needs the disk `from` for n_copies, so a move off it would not end. */
bool moves_exclude_copies(const struct managed_volume *v, const struct uuid *from,
                          unsigned n_copies);
route_fn route_drain, route_get_drain, route_cancel_drain, route_lost, route_get_lost,
    route_cancel_lost, route_change_disk, route_remove_disk, route_change_host, route_remove_host;
route_fn route_list_clients, route_remove_client;

#endif
