/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Queries all daemons of a cluster in parallel, within a time limit, and builds a page of metrics
 * from their replies.
 */
#ifndef QBD_TOOLS_METRICS_COLLECT_H
#define QBD_TOOLS_METRICS_COLLECT_H

#include "tools/metrics/metrics.h"
#include "tools/admin/cluster_args.h"

#define SCRAPE_LIMIT_MS 2000u

struct metrics_source {
    struct which_cluster which;
    /* The names and addresses from the command line. */
    struct frontend_view frontends[METRICS_FRONTENDS_MAX];
    uint32_t n_frontends;
    struct cluster_dir conf; /* the configuration that was last read successfully */
};

/* Adds a front end given as "[NAME=]ADDR". Returns 0 or -1. */
MUST_USE int metrics_add_frontend(struct metrics_source *s, const char *arg, struct why *why);
/* Reads the configuration for the first time. Returns 0 or -1. */
MUST_USE int metrics_source_open(struct metrics_source *s, struct why *why);
/*
 * Returns a page of *ret_len bytes, which the caller frees, or NULL if memory runs out. Takes
 * little more than SCRAPE_LIMIT_MS, regardless of the daemons. Calls must not overlap.
 */
char *metrics_collect(struct metrics_source *s, size_t *ret_len);

#endif
