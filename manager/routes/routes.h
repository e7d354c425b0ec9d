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
bool request_check_rights(struct api_request *rq);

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

bool request_is_conditional(const struct api_request *rq);
/* Returns the parameter `expect`, which the caller owns, or NULL if it is missing or not JSON. */
json_t *request_expectation(const struct api_request *rq);
/* Compares that parameter with `present`, which may be NULL, and takes the reference to it. It ends
 * the request if it returns false. job_change() makes this check by itself. */
bool request_check_expected(struct api_request *rq, json_t *present);
json_t *expect_describe_volume(const struct managed_volume *v, const struct membership *m);
/* Calls the job's `edit`, or refuses with -EBADE if the volume is not as the request expects. */
int edit_if_expected(struct change *c, struct membership *m);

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

/* ---- job.c ---- */

struct api_job;
typedef void job_step_fn(struct api_job *job);

/* A request that takes several steps. api_reply() and api_fail() cancel and free it. It fails by
 * itself at its deadline, and when the term of leadership ends. */
struct api_job {
    struct manager *manager;
    struct api_request *rq;
    struct managed_volume *volume; /* Set by job_claim(). */
    struct allocation *allocation; /* The groups that it creates, or NULL. */
    struct change change;
    struct snapshots_query query;
    const uint64_t
        *space;   /* As in snapshots_query.done, during the step after job_fetch_snapshots(). */
    bool changed; /* From now on, a failure is reported as an unknown outcome. */
    bool without_leader; /* It survives the end of a term. */
    job_step_fn *on_end; /* Optional. */
    char action[160];    /* For messages, such as "delete volume db". */
    struct why why;
    uint64_t started_ns;
    /* Private: */
    struct list link;
    struct timer timer, deadline;
    job_step_fn *step;
    int (*edit)(struct change *c, struct membership *m);
    unsigned status;
    json_t *result;
};

/* Returns `size` zeroed bytes that begin with the job. The format gives its action. */
void *job_start(struct api_request *rq, size_t size, const char *format, ...) PRINTF_LIKE(3, 4);
/* Keeps the control loop away from the volume until the job ends. */
void job_claim(struct api_job *job, struct managed_volume *v);
/* Ends the request with "cannot ACTION: REASON", or with an unknown outcome. */
void job_fail(struct api_job *job, unsigned status, const char *code, const char *format, ...)
    PRINTF_LIKE(4, 5);
void job_end(struct api_job *job);
void jobs_abort(struct manager *m);

/* Each of these functions continues with `step` later. */

void job_refresh(struct api_job *job, enum collector_depth depth, job_step_fn *step);
void job_refresh_group(struct api_job *job, uint64_t group, job_step_fn *step);
void job_refresh_members(struct api_job *job, job_step_fn *step); /* Of the claimed volume. */
/* During `step`, job->query.volume exists and its snapshots are known. A failure ends the job. */
void job_fetch_snapshots(struct api_job *job, const struct managed_volume *v, bool wants_space,
                         job_step_fn *step);
void job_sync(struct api_job *job, job_step_fn *step);
void job_sleep(struct api_job *job, uint64_t delay_ns, job_step_fn *step);
/* Waits briefly. The format says what is missing, in case the deadline passes. */
void job_retry(struct api_job *job, job_step_fn *step, const char *format, ...) PRINTF_LIKE(3, 4);
/* Changes the claimed volume. c->user is the job. A refusal ends the request. */
void job_change(struct api_job *job, int (*edit)(struct change *c, struct membership *m),
                job_step_fn *step);

/* Ends the request after a change has failed. */
void job_fail_change(struct api_job *job, const struct change *c, int err);

/* ---- allocation.c ---- */

/* The groups of one new span. It belongs to a job, and only allocation.c changes it. */
struct allocation {
    struct api_job *job;
    struct membership root; /* With the new span and the new size. */
    uint64_t first_group;
    uint32_t first_index, n_groups;
    bool is_degraded;        /* Some voter is skipped. */
    bool is_created;         /* Only for a growth. */
    unsigned fewest_created; /* The members of the group that has the fewest. */
    uint32_t n_sent, n_majorities, n_answered;
    job_step_fn *done;
    struct new_group {
        struct allocation *allocation;
        struct uuid voter[MEMBERS_MAX];
        bool is_skipped[MEMBERS_MAX]; /* The voter's disk takes no data now. It is created later. */
        unsigned n_pending, n_created;
        bool lacks_copy; /* The CREATE of a copy has failed. */
        int error;
    } * group;
};

/* Sets job->allocation to the span with which `root` covers its size. Returns 0, or an error for
 * allocation_refuse(), which ends the request. */
MUST_USE int allocation_plan(struct api_job *job, const struct membership *root);
void allocation_refuse(struct api_job *job, int err);
void job_refuse_two_copies(struct api_job *job, const char *disk_class);
/* Returns the founding membership of the span's group i. */
struct membership allocation_membership(const struct allocation *a, uint32_t i);
/* Creates the planned groups for the claimed volume. A failure ends the request. */
void allocation_create(struct api_job *job, job_step_fn *done);
/* For an `edit`. It adds a span if the size needs one. Returns 0, or -EAGAIN until its groups
 * exist. */
MUST_USE int allocation_cover(struct api_job *job, struct membership *wanted);
void allocation_end(struct api_job *job);

/* ---- snapshots.c ---- */

static inline bool label_is_visible(const struct label *label)
{
    return label->state == LABEL_LIVE && !(label->flags & LABEL_HIDDEN);
}

/* Finds a snapshot in v->snapshots by its name or id. It ends the request if it returns NULL. */
const struct snapshot_row *job_find_snapshot(struct api_job *job, const struct managed_volume *v,
                                             const char *text, bool or_bookmark);
/* For an `edit`. It finds a row by `text` and sets *id, or by *id if an earlier attempt has set
 * that. Returns 0, or -ENOENT and sets *ret to NULL. */
MUST_USE int change_find_snapshot(struct change *c, const char *text, struct uuid *id,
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
bool request_check_size(struct api_request *rq, json_int_t size_bytes);
bool request_check_replicas(struct api_request *rq, json_int_t n);
/* These two functions handle the limits and the class in the body of a request. */
bool job_check_properties(struct api_job *job);
void request_set_properties(const struct api_request *rq, struct label *label);
/* Adds the elements of the array to the list. `clients` may be NULL. */
bool job_take_clients(struct api_job *job, json_t *clients, char list[LABEL_CLIENTS_BYTES]);
/* For an edit: replaces the label's list of clients, and fences the attached hosts that lose their
 * place in it. With `only_adds`, it refuses to fence. Returns 0 or a refusal of the change. */
MUST_USE int attachment_set_clients(struct change *c, struct label *label, const char *list,
                                    bool only_adds);
/* Finds a disk by its id or name. Of two disks with one name, `older` selects the replaced one. */
struct inventory_node *request_disk(struct api_request *rq, const char *text, bool older);
bool request_check_unused(struct api_request *rq, const struct inventory_node *disk);

/* ---- progress.c ---- */

/* Describes how far the members have left a disk. If `only` is set, other volumes are ignored. With
 * no disk, the work is done. */
json_t *progress_of(struct manager *m, const struct inventory_node *disk,
                    const struct managed_volume *only);

/* ---- restart.c ---- */

/* Returns the host that has the turn to restart, or NULL. The name belongs to the catalog. */
const char *restarting_host(const struct catalog *c);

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
bool move_excludes_copies(const struct managed_volume *v, const struct uuid *from,
                          unsigned n_copies);
route_fn route_drain, route_get_drain, route_cancel_drain, route_lost, route_get_lost,
    route_cancel_lost, route_change_disk, route_remove_disk, route_change_host, route_remove_host;
route_fn route_list_clients, route_remove_client;

#endif
