/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The health of a volume, as a pure function of its replicas' reports (docs/guide/health.md).
 *
 * `qbd status`, `qbd status --check` and the metrics all show this result. The simulator checks two
 * statements about it:
 * - If clients' requests have waited or failed for more than 10 s, a problem says so and names the
 *   cause.
 * - If `may_fail` is N, the volume goes on serving when any N replicas fail.
 */
#ifndef QBD_TOOLS_ADMIN_HEALTH_H
#define QBD_TOOLS_ADMIN_HEALTH_H

#include "tools/admin/view.h"

#define HEALTH_PROBLEMS_MAX 32

enum health_level {
    HEALTH_OK,
    HEALTH_WARNING, /* requests are served, and something needs attention */
    HEALTH_ERROR,   /* requests wait or fail */
};

struct health_problem {
    enum health_level level;
    char code[40];                /* a stable name for scripts and alerts */
    char subject[NAME_MAX_BYTES]; /* the replica or front end; empty for the volume as a whole */
    char message[1100];           /* what is wrong and why, beginning with the subject */
    char advice[WHY_MAX];         /* what the operator should do */
};

struct health {
    enum health_level level; /* the level of the worst problem */
    /*
     * The number of replicas that may fail without stopping writes. A negative value tells how many
     * replicas are missing from a majority.
     */
    int may_fail;
    char summary[192]; /* "3 of 3 replicas up to date; any 1 may fail" */
    unsigned n_problems;
    /* Errors come first. Warnings are left out when there is no room. */
    struct health_problem problem[HEALTH_PROBLEMS_MAX];
};

/*
 * Computes the health of a volume. `v` must have just been taken from `replicas`, which has one
 * view for each replica of `conf`. Reads no clock and contacts no daemon.
 */
void health_of_volume(const struct cluster_config *conf, const struct volume_view *v,
                      const struct replica_view *replicas, struct health *ret);

/* Returns "ok", "warning" or "error". */
const char *health_level_name(enum health_level level);

#endif
