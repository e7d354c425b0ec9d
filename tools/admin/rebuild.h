/* SPDX-License-Identifier: Apache-2.0 */
/* What qbd rebuild and qbd volume resize share, and what is beside rebuild's steps: the
 * configuration, the progress line, writing down who votes now and how large the volume is. */
#ifndef QBD_TOOLS_ADMIN_REBUILD_H
#define QBD_TOOLS_ADMIN_REBUILD_H

#include "tools/admin/view.h"
#include "tools/admin/cluster_args.h"

#define REBUILD_FRONTENDS_MAX (2 * FRONTENDS_MAX + 1)
#define PROGRESS_WIDTH 118

/* --frontend, again and again: status addresses. */
struct rebuild_frontends {
    const char *address[FRONTENDS_MAX];
    unsigned n;
};

/* What the command line asked for. */
struct rebuild_arguments {
    struct which_cluster which;
    struct rebuild_frontends frontends;
    const char *lost, *onto, *add, *remove, *volume; /* volume: NULL: all that it is about */
    bool dry_run, live, quiet;
};

struct rebuild {
    struct cluster_config conf;
    struct cluster_path conf_path;
    struct cluster_dir *local; /* NULL: not a local cluster */
    bool quiet, bar_shown;
    char frontend[REBUILD_FRONTENDS_MAX][CONFIG_ADDRESS_MAX]; /* status addresses */
    unsigned n_frontends;
    pid_t session;       /* of our own, or -1 */
    bool session_listed; /* its status address is the last of `frontend` */
    char session_dir[64];
    off_t session_log_start; /* where the log of the current session begins, in bytes */
    struct replica_view
        view[CONFIG_REPLICAS_MAX]; /* of each replica in the configuration, turned to `volume` */
    /* the volume under way */
    const struct volume_config *volume;
    uint64_t size_blocks;
    struct membership members, target;    /* in force; wanted */
    struct uuid leaving;                  /* zero: nobody */
    const struct replica_config *joining; /* NULL: nobody */
    bool change_sent; /* a daemon may have received a request to change the voters or the size, so a
                         failure has an unknown outcome */
};

struct resync_progress {
    char state[96];
    int64_t done_bytes, left_bytes;  /* left: -1 while unknown */
    int64_t rate, eta_s, latency_us; /* bytes per second; -1: unknown */
    char refused[200];               /* why nothing comes, if the replica says so */
};

void rebuild_take_frontend(struct rebuild_frontends *f, const char *address,
                           const struct argp_state *state);
/* The configuration, of a local cluster or of a file; the front ends that were said, and those of a
 * local one. 0 or -1. */
MUST_USE int rebuild_load(struct rebuild *b, const struct which_cluster *which,
                          const struct rebuild_frontends *said, struct why *why);
/* One line that is written over itself; on a terminal only. */
void rebuild_show(struct rebuild *b, const struct resync_progress *p);
/* The voters and the size into the configuration of a local cluster; for others, what its owner has
 * to write. 0 or -1. */
MUST_USE int rebuild_record(struct rebuild *b, struct why *why);
/* A line for people; the progress line makes room. */
void rebuild_note(const struct rebuild *b, const char *fmt, ...) PRINTF_LIKE(2, 3);

/* rebuild.c: what the command does with the configuration that is loaded. 0 or -1. */
MUST_USE int rebuild_run(struct rebuild *b, const struct rebuild_arguments *a, struct why *why);

/* Whether the front end that has the volume is connected to this replica. Unknown: no front end
 * that can be asked has it, or it does not know this replica. */
enum rebuild_link { REBUILD_LINK_UNKNOWN, REBUILD_LINK_DOWN, REBUILD_LINK_UP };
enum rebuild_link rebuild_ask_link(struct rebuild *b, const struct uuid *identity);

struct resize_request {
    uint64_t size_blocks;
    bool relative; /* size_blocks is to be added to the current size */
    bool shrink;
};

/* Resizes `volume` through the front end that holds it, or through a session of our own, which the
 * caller must end. 0 or -1. Before anything is sent, a relative request is rewritten as an absolute
 * one. After a failure, b->change_sent tells whether the change may still take effect. */
MUST_USE int rebuild_resize(struct rebuild *b, struct resize_request *request, struct why *why);

/* rebuild_session.c: a front end without clients, for volume `volume`; where its status is. 0 or
 * -1. */
MUST_USE int rebuild_session_start(struct rebuild *b, char ret_status[CONFIG_ADDRESS_MAX],
                                   struct why *why);
bool rebuild_session_runs(struct rebuild *b, struct why *why); /* false: it has ended by itself */
void rebuild_session_end(
    struct rebuild *b,
    bool failed); /* when there is one; its log is kept if the command has failed */

/* rebuild_plan.c */
void rebuild_look(struct rebuild *b); /* asks every replica again */
/* members and size_blocks: the newest membership that a replica knows. 0 or -1. */
MUST_USE int rebuild_read_membership(struct rebuild *b, struct why *why);
struct replica_view *
rebuild_view_of(struct rebuild *b,
                const struct uuid *identity); /* NULL: not in the configuration */
struct replica_view *rebuild_view_named(struct rebuild *b, const char *name);
/* How many voters answer and hold everything, `except` (or NULL) left out. */
unsigned rebuild_complete_voters(struct rebuild *b, const struct uuid *except);
const char *rebuild_name_of(struct rebuild *b, const struct uuid *identity, char text[37]);
/* leaving: by its name or its identity. 0 or -1. */
MUST_USE int rebuild_find_leaving(struct rebuild *b, const char *name, struct why *why);
/* leaving, joining and target; refuses what would lose data or quorum. 0 or -1. */
MUST_USE int rebuild_plan(struct rebuild *b, const struct rebuild_arguments *a, struct why *why);
/* target: the members that were read, without the one who leaves and with the one who joins, as far
 * as that is not so already; refuses as above. 0 or -1. */
MUST_USE int rebuild_aim(struct rebuild *b, struct why *why);
void rebuild_say_plan(struct rebuild *b);
/* Does a majority of the voters know the membership that was read? */
bool rebuild_voters_know(struct rebuild *b);
/* -1 if so many voters do not answer that no change can be committed; `why` names them. Voters that
 * the configuration lacks count as answering. */
MUST_USE int rebuild_check_majority(struct rebuild *b, struct why *why);
/* Whether a replica holds a change of the voters or of the size that follows the membership that
 * was read, and is not committed yet. */
bool rebuild_change_is_pending(const struct rebuild *b);
/* By an earlier run that was interrupted before it could say so. */
bool rebuild_is_done(struct rebuild *b, const struct rebuild_arguments *a);
void rebuild_say_done(struct rebuild *b, const struct rebuild_arguments *a);

/* Sends a message that DONE answers. 0, or -1 with the daemon's own words. */
MUST_USE int rebuild_call_done(const char *address, struct rebuild *b, const struct uuid *target,
                               const struct msg *m, unsigned timeout_ms, struct why *why);

/* SIGINT and SIGTERM end the command between two steps. */
void rebuild_catch_signals(void);
bool rebuild_interrupted(void);

#endif
