/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The state and functions that qbd rebuild and qbd volume resize share. Besides the steps of a
 * rebuild, they load the configuration, show the progress line, and record a volume's new voters
 * and size.
 */
#ifndef QBD_TOOLS_ADMIN_REBUILD_H
#define QBD_TOOLS_ADMIN_REBUILD_H

#include "tools/admin/view.h"
#include "tools/admin/cluster_args.h"

#define REBUILD_FRONTENDS_MAX (2 * FRONTENDS_MAX + 1)
#define PROGRESS_WIDTH 118

/* The status addresses from all --frontend options. */
struct rebuild_frontends {
    const char *address[FRONTENDS_MAX];
    unsigned n;
};

/* The parsed command line. */
struct rebuild_arguments {
    struct which_cluster which;
    struct rebuild_frontends frontends;
    /* `volume` is NULL for all affected volumes. */
    const char *lost, *onto, *add, *remove, *volume;
    bool dry_run, live, quiet;
};

struct rebuild {
    struct cluster_config conf;
    struct cluster_path conf_path;
    struct cluster_dir *local; /* NULL if the cluster is not local */
    bool quiet, bar_shown;
    char frontend[REBUILD_FRONTENDS_MAX][CONFIG_ADDRESS_MAX]; /* status addresses */
    unsigned n_frontends;
    pid_t session;       /* the process of the command's own front end, or -1 */
    bool session_listed; /* that front end's status address is the last entry of `frontend` */
    char session_dir[64];
    off_t session_log_start; /* where the log of the current session begins, in bytes */
    /* One view for each replica in the configuration, with the group of `volume` selected. */
    struct replica_view view[CONFIG_REPLICAS_MAX];
    /* The remaining fields describe the volume that is being changed. */
    const struct volume_config *volume;
    uint64_t size_blocks;
    struct membership members, target;    /* the current and the desired membership */
    struct uuid leaving;                  /* zero if no replica leaves */
    const struct replica_config *joining; /* NULL if no replica joins */
    /*
     * A daemon may have received a request to change the voters or the size, so a failure has an
     * unknown outcome.
     */
    bool change_sent;
};

struct resync_progress {
    char state[96];
    int64_t done_bytes, left_bytes; /* left_bytes is -1 while it is not known */
    /* `rate` is in bytes per second. The other two are -1 if they are not known. */
    int64_t rate, eta_s, latency_us;
    char refused[200]; /* why no data arrives, if the replica reports a reason */
};

void rebuild_take_frontend(struct rebuild_frontends *f, const char *address,
                           const struct argp_state *state);
/*
 * Loads the configuration from a local cluster or from a file. Collects the front ends in `said`
 * and those of a local cluster. Returns 0 or -1.
 */
MUST_USE int rebuild_load(struct rebuild *b, const struct which_cluster *which,
                          const struct rebuild_frontends *said, struct why *why);
/* Overwrites the progress line. Prints only on a terminal. */
void rebuild_show(struct rebuild *b, const struct resync_progress *p);
/*
 * Writes the voters and the size to the configuration of a local cluster. For other clusters,
 * prints the changes that the operator must make. Returns 0 or -1.
 */
MUST_USE int rebuild_record(struct rebuild *b, struct why *why);
/* Prints a line for the operator in place of the progress line. */
void rebuild_note(const struct rebuild *b, const char *fmt, ...) PRINTF_LIKE(2, 3);

/* Runs the rebuild command on the loaded configuration (rebuild.c). Returns 0 or -1. */
MUST_USE int rebuild_run(struct rebuild *b, const struct rebuild_arguments *a, struct why *why);

/*
 * Whether the volume's holder is connected to a replica. UNKNOWN means that no reachable front end
 * holds the volume, or that the holder does not know this replica.
 */
enum rebuild_link { REBUILD_LINK_UNKNOWN, REBUILD_LINK_DOWN, REBUILD_LINK_UP };
enum rebuild_link rebuild_ask_link(struct rebuild *b, const struct uuid *identity);

struct resize_request {
    uint64_t size_blocks;
    bool relative; /* size_blocks is to be added to the current size */
    bool shrink;
};

/*
 * Resizes b->volume through its holder, or through the command's own front end, which the caller
 * must stop with rebuild_session_end. Returns 0 or -1.
 *
 * Before anything is sent, a relative request is rewritten as an absolute one. After a failure,
 * b->change_sent tells whether the change may still take effect.
 */
MUST_USE int rebuild_resize(struct rebuild *b, struct resize_request *request, struct why *why);

/*
 * Starts the command's own front end for b->volume (rebuild_session.c). It takes no clients. Stores
 * its status address in ret_status. Returns 0 or -1.
 */
MUST_USE int rebuild_session_start(struct rebuild *b, char ret_status[CONFIG_ADDRESS_MAX],
                                   struct why *why);
/* Returns false if that front end has exited by itself. */
bool rebuild_session_runs(struct rebuild *b, struct why *why);
/* Stops that front end, if there is one. Keeps its log if the command has failed. */
void rebuild_session_end(struct rebuild *b, bool failed);

/* rebuild_plan.c */
/* Fetches the status of every replica again. */
void rebuild_look(struct rebuild *b);
/*
 * Sets b->members and b->size_blocks from the newest membership that any replica knows. Returns 0
 * or -1.
 */
MUST_USE int rebuild_read_membership(struct rebuild *b, struct why *why);
/* Returns the view of a replica, or NULL if the replica is not in the configuration. */
struct replica_view *rebuild_view_of(struct rebuild *b, const struct uuid *identity);
struct replica_view *rebuild_view_named(struct rebuild *b, const char *name);
/* Counts the voters that answer and have all data. Leaves out `except`, which may be NULL. */
unsigned rebuild_complete_voters(struct rebuild *b, const struct uuid *except);
const char *rebuild_name_of(struct rebuild *b, const struct uuid *identity, char text[37]);
/* Sets b->leaving from a replica's name or identity. Returns 0 or -1. */
MUST_USE int rebuild_find_leaving(struct rebuild *b, const char *name, struct why *why);
/*
 * Sets b->leaving, b->joining and b->target. Refuses a change that would lose data or the quorum.
 * Returns 0 or -1.
 */
MUST_USE int rebuild_plan(struct rebuild *b, const struct rebuild_arguments *a, struct why *why);
/*
 * Sets b->target to b->members without the leaving replica and with the joining replica. Either
 * change may have been made already. Refuses the same changes as rebuild_plan. Returns 0 or -1.
 */
MUST_USE int rebuild_aim(struct rebuild *b, struct why *why);
void rebuild_say_plan(struct rebuild *b);
/* Returns true if a majority of the voters knows the membership in b->members. */
bool rebuild_voters_know(struct rebuild *b);
/*
 * Returns -1 if so many voters do not answer that no change can be committed; `why` names them.
 * Voters that the configuration lacks count as answering.
 */
MUST_USE int rebuild_check_majority(struct rebuild *b, struct why *why);
/*
 * Returns true if a replica has an uncommitted change of the voters or of the size that follows the
 * membership in b->members.
 */
bool rebuild_change_is_pending(const struct rebuild *b);
/* Returns true if an earlier run made the change but was interrupted before it reported success. */
bool rebuild_is_done(struct rebuild *b, const struct rebuild_arguments *a);
void rebuild_say_done(struct rebuild *b, const struct rebuild_arguments *a);

/* Sends a message whose reply is DONE. Returns 0, or -1 with the daemon's error message. */
MUST_USE int rebuild_call_done(const char *address, struct rebuild *b, const struct uuid *target,
                               const struct msg *m, unsigned timeout_ms, struct why *why);

/* Makes SIGINT and SIGTERM end the command between two steps. */
void rebuild_catch_signals(void);
bool rebuild_interrupted(void);

#endif
