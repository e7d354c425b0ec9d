/* SPDX-License-Identifier: Apache-2.0 */
/* The manager's API without its transport. All calls belong to the manager's reactor.
 *
 * ID is a volume's id. DISK is a disk's id or name. Members in brackets are optional. Success is
 * 200 unless noted. Routes marked * need no leader. manager/view/health describes VOLUME, DISK and
 * HOST.
 *
 *   GET    /v1/status, /metrics *, /v1/book *
 *   GET    /v1/catalog *   -> {leader: name|null, leads, generation, voters, disks_up}
 *   POST   /v1/catalog *   {[rebuild], [force]} -> 201 {generation}. Founds a catalog, and answers
 *                          when this or another manager holds it.
 *   GET    /v1/settings    -> {"heal-after": "15m", ...}. All values are strings.
 *   PATCH  /v1/settings    {KEY: VALUE, ...} -> all settings
 *   POST   /v1/upgrade     -> {level, previous_level}
 *   GET    /v1/volumes[?name=NAME][&poll=false] -> [VOLUME]. Without `name`, it takes the fields
 *                          of struct volume_selection (manager/view/health/health.h).
 *   GET    /v1/volumes/ID  -> VOLUME
 *   POST   /v1/volumes     {name, size_bytes, [replicas], [sector_size_bytes]}
 *                          -> 201 VOLUME with `warnings`: [text].
 *                          200 if an equal volume exists, and 409 name_taken if it differs.
 *                          With {from: {volume_id, snapshot}} it is a clone, and needs no size.
 *   PATCH  /v1/volumes/ID  {[name], [size_bytes], [shrink], [replicas], [clients: [text]],
 *                          [read_only], [iops_limit], [bandwidth_limit_bytes]} -> VOLUME
 *   DELETE /v1/volumes/ID[?force=true][&deferred=true] -> {id, deferred}
 *   GET    /v1/snapshots[?space=true], /v1/volumes/ID/snapshots[?space=true] -> [SNAPSHOT]
 *   POST   /v1/volumes/ID/snapshots {name, [id], [force]} -> 201 SNAPSHOT, or 200 for a known id
 *   GET    /v1/volumes/ID/snapshots/SNAP[?space=true] -> SNAPSHOT. SNAP is a name or an id.
 *   DELETE /v1/volumes/ID/snapshots/SNAP[?deferred=true][&bookmark=true] -> {id, name, deferred}
 *   GET    /v1/volumes/ID/snapshots/SNAP/changes?since=SNAP[&offset=N]
 *                          -> {extents: [{offset, length}], next_offset: N|null}
 *   POST   /v1/volumes/ID/flatten {[force]} -> 202 JOB. GET polls, DELETE cancels.
 *   POST   /v1/volumes/ID/rollback {snapshot, [force]} -> 202 JOB. GET polls, DELETE cancels.
 *                          The JOB has `rollback`, a ROLLBACK: {state, position, message} or null.
 *   POST   /v1/volumes/ID/move {from: DISK, [to: DISK]} -> 202 PROGRESS. GET polls, DELETE cancels.
 *   POST   /v1/volumes/ID/attachment {[host], [shared], [force]}
 *                          -> {id, name, attached_to: host|null, token: 16 hex digits, holder}
 *   DELETE /v1/volumes/ID/attachment[?host=HOST][&token=HEX][&force=true] -> the same
 *   GET    /v1/disks -> [DISK];  GET /v1/disks/DISK -> DISK
 *   POST   /v1/disks/DISK/drain, /lost {[dry_run]} -> 202 PROGRESS. GET polls, DELETE cancels.
 *   DELETE /v1/disks/DISK[?force=true] -> {id, name}. 409 disk_in_use while a volume lists it.
 *   GET    /v1/hosts -> [HOST];  GET /v1/hosts/NAME -> HOST
 *   PATCH  /v1/hosts/NAME  {[maintenance], [rack]} -> HOST
 *   GET    /v1/hosts/NAME/ok-to-stop -> {host, ok, message, volume_count, volumes: [name]}
 *   POST   /v1/hosts/NAME/restart {[force]} -> {name, restarting}. 409 refused until it may stop.
 *   DELETE /v1/hosts/NAME/restart -> the same. 409 refused until its replicas have caught up.
 *   DELETE /v1/hosts/NAME  -> {name}. 409 disk_in_use while a volume lists one of its disks.
 *   GET    /v1/schedules[?volume_id=ID] -> [SCHEDULE]
 *   GET, DELETE /v1/volumes/ID/schedule[?name=NAME] -> SCHEDULE
 *   PUT    /v1/volumes/ID/schedule[?name=NAME] SCHEDULE_REQUEST -> SCHEDULE
 *   POST   /v1/backup-jobs BACKUP_REQUEST -> 202 BACKUP_JOB;  GET -> [BACKUP_JOB] without results
 *   GET    /v1/backup-jobs/JOB -> BACKUP_JOB. DELETE cancels it.
 *   GET    /v1/orphans     -> [{id, name, used_bytes, disks: [name]}];  DELETE /v1/orphans/ID
 *   GET    /v1/volumes/ID/backups[?name=NAME] -> {target: text|null, backups} of that schedule
 *   GET    /v1/volumes/ID/trace[?seconds=N] -> {interval_ms, volumes}
 * (manager/view/metrics/trace.h) GET    /v1/events[?before=SEQUENCE][&limit=N][&volume_id=ID] ->
 * [EVENT], the newest first GET    /v1/history     -> {interval_seconds, samples, capacity}
 * (manager/history/) POST   /v1/session     {name, password} -> {name, role, cluster, managers:
 * [{name, url}]} GET    /v1/session     -> the same;  DELETE /v1/session -> {name} GET    /v1/users
 * -> [USER];  POST /v1/users {name, password, role} -> 201 USER PATCH  /v1/users/NAME  {password}
 * -> USER;  DELETE /v1/users/NAME -> {name}
 *
 * EVENT is {sequence, time, severity, code, message, actor: name|null, actor_type: "user"|"host"|
 * null, volume_id: ID|null}. USER is {name, role: "operator"|"viewer", created_at}.
 *
 * PROGRESS is {id, name (both of the disk), done, volumes_left, left_bytes, volumes_blocked,
 * volumes: [{id, name, left_bytes, to: name|null, blocked: text|null}]}, with at most 100 volumes.
 *
 * SCHEDULE_REQUEST is {every: "1h", [at: "02:00"], keep, [target], [keep_backups], [key_file],
 * [rate_bytes]}. SCHEDULE also has name, volume, volume_id, every_s, state ("ok", "failed" or
 * "overdue"), error, next_at, last_snapshot, last_snapshot_at, last_backup, last_backup_at,
 * [snapshot_age_s] and [backup_age_s].
 *
 * BACKUP_REQUEST is {action, target, [key_file], [backup], [name], [keep], [rate_bytes], [full],
 * [part], [salvage], [replicas]} (docs/guide/api.md). BACKUP_JOB is {id, request, scheduled, state,
 * created_at, ended_at, done_bytes, total_bytes, error, result}.
 *
 * SNAPSHOT is {id, name, volume, volume_id, created_at, size_bytes, frees_bytes: N|null, state:
 * "live"|"hidden", clones: [name]}. JOB is {id, name, done, running, total_bytes, left_bytes,
 * blocked: text|null}.
 *
 * An error is {"error": {"code", "message"}}. The codes are: 400 invalid, 401 login_required |
 * login_failed, 403 forbidden, 404 not_found, 405 method_not_allowed, 409 name_taken | attached |
 * in_use | disk_in_use | has_clones | too_few_hosts | catalog_exists | refused, 429
 * too_many_logins, 503 no_leader | unavailable, 507 no_space, and 504 outcome_unknown. Only a
 * request that ends with outcome_unknown may have changed something. */
#ifndef QBD_MANAGER_API_H
#define QBD_MANAGER_API_H

#include "manager/catalog/catalog.h"
#include "manager/login/sessions.h"
#include "manager/manager.h"

/* A role may use the routes of all lower roles. */
enum api_role {
    API_ANONYMOUS,
    API_VIEWER, /* It may read the status, the metrics and the lists. */
    API_CLIENT, /* It may also attach and detach its own host, and snapshot what it has attached. */
    API_OPERATOR, /* It may do everything. */
};

struct api_response {
    unsigned status; /* An HTTP status code. */
    json_t *json;    /* The body, unless `text` is set. No other reference to any part exists. */
    char *text;      /* A plain-text body from malloc(), or NULL. */
    char leader[ADDRESS_MAX_BYTES]; /* With status 307, the API address of the leader. */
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
};

/* The caller owns the request and all that it points to, and keeps them until `done`. */
struct api_request {
    const char *method;
    const char *path; /* Decoded, without the query. */
    json_t *query;    /* An object of strings, or NULL. */
    json_t *body;     /* NULL if there is none. */
    enum api_role role;
    const char *host; /* The verified name of the caller's host, or NULL without TLS. */
    const char *unit; /* The OU of its certificate, if `host` comes from a certificate. */
    /* The token of a session, or NULL. If it is set, its user determines the role. */
    const char *session;
    char address[48]; /* The caller's network address without its port, or "". */
    /* The event log leaves the request out. A handler sets it if the request has changed nothing.
     */
    bool without_event;
    struct api_password password;
    /* Called exactly once, possibly from inside api_submit(). The callee then owns the response. */
    void (*done)(struct api_request *rq);
    void *user;
    struct api_response response;

    /* api_submit() sets the following fields for the route's handler. */
    struct manager *manager;
    struct catalog *catalog;       /* NULL unless the manager leads. Valid during the handler. */
    char argument[NAME_MAX_BYTES]; /* The part of the path that matched "{}". */
    char second_argument[NAME_MAX_BYTES]; /* The part that matched a second "{}", or "". */
    char user_name[NAME_MAX_BYTES];       /* The user of the session, or "". */
    void *route_user;

    /* Private: */
    const struct api_route *route;
    struct job *job;
    char subject[NAME_MAX_BYTES];
    struct timer audit_timer;
};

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
void api_fail(struct api_request *rq, unsigned status, const char *code, const char *format, ...)
    PRINTF_LIKE(4, 5);

#endif
