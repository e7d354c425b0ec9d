/* SPDX-License-Identifier: Apache-2.0 */
/* Asking the daemons how they are, and saying it to people.
 *
 * What a daemon says of itself is shown as its own word; what follows from comparing them (how far
 * behind, how much redundancy is left) is worked out here. Keys that a daemon does not send are
 * left out, never guessed. */
#ifndef QBD_TOOLS_ADMIN_VIEW_H
#define QBD_TOOLS_ADMIN_VIEW_H

#include "tools/admin/client.h"
#include "tools/admin/cluster_dir.h"

/* One replica's part in one volume. */
struct replica_view {
    const struct replica_config *config;
    const struct cluster_dir *local; /* or NULL */
    struct process process;          /* known for a local cluster only */
    json_t *status;                  /* what it says, or NULL */
    json_t *group;  /* of status: its entry of the selected volume's group, borrowed, or NULL */
    struct why why; /* no status: why */
};

#define VIEW_FRONTENDS_MAX 16
/* The name of the front end that a command starts for a volume that no front end serves. It takes
 * no clients. */
#define TOOL_FRONTEND_NAME "qbd-rebuild"

struct volume_view {
    const struct volume_config *config;
    bool exists;         /* some replica has the group */
    bool not_created;    /* all answer, and none has it */
    bool streams;        /* some replica is in a front end's stream */
    uint64_t size_bytes; /* the group's own; the configuration's while nobody tells */
    uint32_t n_voters;   /* as is this */
    json_t *voters;      /* borrowed from a replica's status, or NULL */
    json_t *next_voters; /* likewise: those of a change that is not committed yet */
    uint32_t n_answering, n_up_to_date;
    uint32_t n_silent;  /* do not answer, and may be well: elsewhere, or running here */
    uint32_t n_lost;    /* voters that cannot come back by themselves */
    uint32_t n_unnamed; /* voters that the configuration does not give the volume, and that may be
                           well */
    uint32_t n_full;    /* have no space for new writes */
    uint64_t commit;    /* the highest that any replica knows */
    const char *holder; /* "" : nobody */
    int64_t lease_ms;
    int64_t unnamed_lease_ms; /* of a holder whose name no replica knows: 0: none */
    uint64_t promised_round;  /* the highest that any replica knows; 0: no front end has ever held
                                 the volume */
    json_t *frontends[VIEW_FRONTENDS_MAX]; /* the newest report of each front end
                                              (base/proto/report.h), borrowed */
    uint32_t n_frontends;
    json_t *serving; /* of these, the live one that serves, or NULL */
};

/* d: NULL for a cluster that is not local. Unpaused local processes and all remote ones are asked.
 */
void replica_view_take(struct replica_view *r, const struct cluster_config *conf,
                       const struct replica_config *config, const struct cluster_dir *d,
                       uint64_t group);
/* Turns to another group. */
void replica_view_select(struct replica_view *r, uint64_t group);
void replica_view_drop(struct replica_view *r);
/* A word or few: "up to date", "behind", "needs resync", "resyncing", "stopped", "lost its data",
 * "not formatted", "not a member", "not a member: needs rebuild", "paused", "unreachable". */
const char *replica_view_state(const struct replica_view *r, const struct cluster_dir *d);
void size_describe(uint64_t bytes, char *buf, size_t cap); /* "1.5 GiB" */
/* ... with how far a copy is. */
void replica_view_describe(const struct replica_view *r, const char *state, char *buf, size_t cap);
bool replica_view_votes(const struct replica_view *r); /* by the membership that it knows itself */
/* Says so itself, and is a voter of its group. (Being in the holder's stream is judged apart: a
 * volume that nobody holds has none.) */
bool replica_view_up_to_date(const struct replica_view *r);
bool replica_view_streams(
    const struct replica_view *r); /* a voter that is in the holder's stream */
bool replica_view_is_listed(const struct replica_view *r, json_t *identities);
/* True if it reports a problem with this code, for all volumes or for the selected one. */
bool replica_view_has_problem(const struct replica_view *r, const char *code);
/* A disk that has nothing of the group, or only learns it: what the voter before it held is gone
 * for good. */
bool replica_view_is_fresh(const struct replica_view *r);
/* True if the replica runs only to report that it has lost durable state. */
bool replica_view_lost_state(const struct replica_view *r);
bool replica_view_diverged(const struct replica_view *r);
/* Slots it lacks of `commit`; -1 when unknown, or when its log has diverged. */
int64_t replica_view_behind(const struct replica_view *r, uint64_t commit);
int64_t replica_view_position(const struct replica_view *r); /* durable through; -1 when unknown */

/* Indices of the voters in the configuration's replicas. 0, or -1 when one is not there. */
MUST_USE int voters_in_config(const struct cluster_config *conf, const char *volume,
                              const struct membership *m, uint32_t ret[MEMBERS_MAX],
                              struct why *why);
/* Selects the volume's group in its replicas' views. */
void volume_view_take(struct volume_view *v, const struct volume_config *config,
                      struct replica_view *replicas);
/* As replica_view_state, with three more states. "joining": it holds everything, but takes no part
 * in the stream that others are in. "stalled": the front end sees no progress. "disk hangs": its
 * disk does not complete operations. */
const char *volume_view_state(const struct volume_view *v, const struct replica_view *r);
/* True if the replica is a voter that holds everything and makes progress. */
bool volume_view_counts(const struct volume_view *v, const struct replica_view *r);
/* The part of a front end's report (which may be NULL) that says that this replica makes no
 * progress, or NULL. */
json_t *frontend_stall(json_t *report, const struct replica_view *r);
/* True if this report of a front end is recent, and the front end has neither stopped nor lost its
 * connections since. */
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
