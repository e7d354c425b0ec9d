/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Converts the daemons' status into Prometheus metrics. docs/guide/metrics.md#metric-reference
 * lists them all.
 *
 * Invariants:
 * - A page is valid text format 0.0.4, regardless of the daemons' replies. Each name has HELP and
 *   TYPE once, before its samples, and no series appears twice.
 * - A daemon that did not answer has `up` 0, and no sample that would come from its own status.
 * - A key that a daemon does not send produces no sample.
 */
#ifndef QBD_TOOLS_METRICS_METRICS_H
#define QBD_TOOLS_METRICS_METRICS_H

#include "tools/admin/view.h"

#include <stdio.h>

#define METRICS_FRONTENDS_MAX 32

struct frontend_view {
    char name[CONFIG_ADDRESS_MAX]; /* the value of the `frontend` label */
    char address[CONFIG_ADDRESS_MAX];
    json_t *status; /* NULL if it did not answer */
    struct why why; /* the reason why there is no status */
};

struct metrics_input {
    const struct cluster_config *conf;
    struct replica_view *replicas; /* one for each replica of `conf`, in the same order */
    struct frontend_view frontends[METRICS_FRONTENDS_MAX];
    uint32_t n_frontends;
    bool config_ok; /* false if reading the configuration failed and `conf` is an older version */
    double scrape_seconds;
};

/*
 * Writes the whole page to `f`. Uses only `in`, and changes the selected group of its replica
 * views.
 */
void metrics_write(FILE *f, struct metrics_input *in);

/* Calls `fn` for every metric, in the order of the page. */
void metrics_list(void (*fn)(void *user, const char *name, const char *type, const char *help),
                  void *user);

#endif
