/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Queries the daemons' status and describes it for the operator.
 *
 * A daemon's own statements are shown unchanged. Values that need a comparison of replicas, such as
 * the lag and the remaining redundancy, are computed here. Keys that a daemon does not send are
 * left out, never guessed.
 */
#ifndef QBD_TOOLS_ADMIN_VIEW_H
#define QBD_TOOLS_ADMIN_VIEW_H

#include "tools/admin/client.h"
#include "tools/admin/cluster_dir.h"

/* The status of one replica, with one volume selected. */
struct replica_view {
    const struct replica_config *config;
    const struct cluster_dir *local; /* NULL if the cluster is not local */
    struct process process;          /* known for a local cluster only */
    json_t *status;                  /* the daemon's status (owned), or NULL */
    json_t *group;  /* The selected group's entry in `status` (borrowed), or NULL. */
    struct why why; /* the reason why there is no status */
};

#define VIEW_FRONTENDS_MAX 16
/* The name of the front end that a command starts for a volume that no front end serves. It takes
 * no clients. */
#define TOOL_FRONTEND_NAME "qbd-rebuild"

struct volume_view {
    const struct volume_config *config;
    bool exists;         /* some replica has the group */
    bool not_created;    /* all replicas answer, and none has the group */
    bool streams;        /* some replica is in a front end's stream */
    uint64_t size_bytes; /* the group's size, or the configured size if no replica reports it */
    uint32_t n_voters;   /* likewise from the group, or else from the configuration */
    json_t *voters;      /* borrowed from a replica's status, or NULL */
    json_t *next_voters; /* likewise, for a change that is not committed yet */
    uint32_t n_answering, n_up_to_date;
    /*
     * Replicas that do not answer but may be healthy: they are remote, or their local process runs.
     */
    uint32_t n_silent;
    uint32_t n_lost; /* voters that cannot come back by themselves */
    /* Voters that the configuration does not list for the volume. They may be healthy. */
    uint32_t n_unnamed;
    uint32_t n_full;    /* replicas without space for new writes */
    uint64_t commit;    /* the highest commit position that any replica knows */
    const char *holder; /* empty if there is no holder */
    int64_t lease_ms;
    int64_t unnamed_lease_ms; /* The lease of a holder whose name no replica knows, or 0. */
    /*
     * The highest round that any replica has promised. 0 means that no front end has ever held the
     * volume.
     */
    uint64_t promised_round;
    /* The newest report of each front end (base/proto/report.h), borrowed. */
    json_t *frontends[VIEW_FRONTENDS_MAX];
    uint32_t n_frontends;
    json_t *serving; /* the report of the live front end that serves, or NULL */
};

/*
 * Like client_status(), but the result lists every volume of the configuration that the replica
 * has. That takes further requests if the replica has too many groups to list them all.
 */
json_t *replica_ask_status(const struct cluster_config *conf, const struct replica_config *r,
                           unsigned timeout_ms, struct why *why);
/*
 * Fetches a replica's status and selects `group`. `d` is NULL if the cluster is not local. A local
 * replica is queried only if its process runs and is not paused. Release the view with
 * replica_view_drop.
 */
void replica_view_take(struct replica_view *r, const struct cluster_config *conf,
                       const struct replica_config *config, const struct cluster_dir *d,
                       uint64_t group);
/* Selects another group in the status that was already fetched. */
void replica_view_select(struct replica_view *r, uint64_t group);
void replica_view_drop(struct replica_view *r);
/*
 * Returns the replica's state, for example "up to date", "behind", "needs resync", "resyncing",
 * "stopped", "lost its data", "not formatted", "not a member", "not a member: needs rebuild",
 * "paused" or "unreachable". The string may point into r->status.
 */
const char *replica_view_state(const struct replica_view *r, const struct cluster_dir *d);
/* Formats a size, such as "1.5 GiB". */
void size_describe(uint64_t bytes, char *buf, size_t cap);
/* Returns the stale bytes that were fetched or found unchanged, from a status object "resync". */
int64_t resync_finished_bytes(json_t *resync);
/* Writes `state` to `buf`, followed by the progress of a resync if there is one. */
void replica_view_describe(const struct replica_view *r, const char *state, char *buf, size_t cap);
/* Returns true if the replica is a voter in the membership that it knows itself. */
bool replica_view_votes(const struct replica_view *r);
/*
 * Returns true if the replica is a voter and reports that it is up to date. It need not be in the
 * holder's stream, because a volume without a holder has no stream.
 */
bool replica_view_up_to_date(const struct replica_view *r);
/* Returns true if the replica is a voter and is in the holder's stream. */
bool replica_view_streams(const struct replica_view *r);
bool replica_view_is_listed(const struct replica_view *r, json_t *identities);
/*
 * Returns true if the replica reports a problem with this code, for all volumes or for the selected
 * one.
 */
bool replica_view_has_problem(const struct replica_view *r, const char *code);
/*
 * Returns true if the disk has no data of the group or is only a learner. The data of the voter
 * that it replaces is then permanently lost.
 */
bool replica_view_is_fresh(const struct replica_view *r);
/* Returns true if the replica runs only to report that it has lost durable state. */
bool replica_view_lost_state(const struct replica_view *r);
bool replica_view_diverged(const struct replica_view *r);
/*
 * Returns the number of slots that the replica lacks up to `commit`. Returns -1 if its position is
 * not known or its log has diverged.
 */
int64_t replica_view_behind(const struct replica_view *r, uint64_t commit);
/* Returns the slot up to which the replica's log is durable, or -1 if it is not known. */
int64_t replica_view_position(const struct replica_view *r);

/*
 * Stores the index of each voter in conf->replicas in `ret`. Returns 0, or -1 if a voter is not in
 * the configuration.
 */
MUST_USE int voters_in_config(const struct cluster_config *conf, const char *volume,
                              const struct membership *m, uint32_t ret[MEMBERS_MAX],
                              struct why *why);
/*
 * Builds the view of a volume, and selects its group in the views of its replicas. `replicas` has
 * one view for each replica in the configuration. *v borrows from these views.
 */
void volume_view_take(struct volume_view *v, const struct volume_config *config,
                      struct replica_view *replicas);
/*
 * Like replica_view_state, with three more states:
 * - "joining": the replica has all data, but is not in the stream that other replicas are in.
 * - "stalled": the front end sees no progress.
 * - "disk hangs": the disk does not complete operations.
 */
const char *volume_view_state(const struct volume_view *v, const struct replica_view *r);
/* Returns true if the replica is a voter that has all data and makes progress. */
bool volume_view_counts(const struct volume_view *v, const struct replica_view *r);
/*
 * Returns the part of a front end's report that says that this replica makes no progress, or NULL.
 * `report` may be NULL.
 */
json_t *frontend_stall(json_t *report, const struct replica_view *r);
/*
 * Returns true if this report is recent, and the front end has neither stopped nor lost its
 * connections since.
 */
bool frontend_is_live(json_t *report);

/* Appends "`qbd COMMAND --dir DIR`" to the advice in `text`, after ", then " if the text ends with
 * a command. If `d` is NULL, the option is
 * "--cluster FILE". */
void advise_command(struct why *text, const struct cluster_dir *d, const char *fmt, ...)
    PRINTF_LIKE(3, 4);
/* Appends the steps that replace this replica with an empty disk, as words that follow "To replace
 * it, ". */
void advise_replacement(struct why *text, const struct replica_view *r);

int64_t json_number_or(json_t *o, const char *key, int64_t otherwise);
const char *json_text_or(json_t *o, const char *key, const char *otherwise);

#endif
