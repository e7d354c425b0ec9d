/* SPDX-License-Identifier: Apache-2.0 */
/* The definitions of all metrics. Most of them are read from a JSON object, which is a daemon's
 * status or a part of the health report. metrics.c computes the others. */
#ifndef QBD_MANAGER_METRICS_TABLE_H
#define QBD_MANAGER_METRICS_TABLE_H

#include "base/util/types.h"
#include "manager/metrics/text.h"

/* The unit of a number in the object. It is converted to base units (seconds or bytes). */
enum unit { PLAIN, MILLI, MICRO };

/* A metric at a path of keys, such as "store.wal.bytes". Booleans count as 1 and 0. */
struct metric_row {
    struct metric_family family;
    const char *path;
    enum unit unit;
};

struct metrics_table {
    const struct metric_row *row;
    size_t n;
};

enum metrics_subject {
    METRICS_CLUSTER,
    METRICS_VOLUME,
    METRICS_REPLICA,
    METRICS_MEMBER,
    METRICS_RESYNC,
    METRICS_MEMBER_SCRUB,
    METRICS_FRONTEND,
    METRICS_SESSION,
    METRICS_PEER,
    METRICS_SCHEDULE,
    METRICS_MIRROR,
    METRICS_SUBJECTS
};
extern const struct metrics_table metrics_tables[METRICS_SUBJECTS];

/* Stores the value at the metric's path in *ret, in base units. Returns false if there is none. */
bool metrics_number(json_t *o, const struct metric_row *m, double *ret);

enum computed_metric {
    METRIC_HEALTH,
    METRIC_PROBLEM,
    METRIC_PROBLEM_INFO,
    METRIC_REPLICA_STATE,
    METRIC_REPLICA_BEHIND_ENTRIES,
    METRIC_REPLICA_RESYNC_ACTIVE,
    METRIC_REPLICA_RESYNC_REFUSED,
    METRIC_VOLUME_INFO,
    METRIC_VOLUME_IN_TRASH,
    METRIC_VOLUME_HEALTH,
    METRIC_VOLUME_REPLICAS_WITHOUT_SPACE,
    METRIC_VOLUME_QUORUM,
    METRIC_VOLUME_IN_USE,
    METRIC_VOLUME_HOLDER,
    METRIC_EXPORTER_VOLUMES_OMITTED,
    METRIC_REPLICA_UP,
    METRIC_REPLICA_INFO,
    METRIC_REPLICA_FILL_RATIO,
    METRIC_REPLICA_WITNESS_LEFT,
    METRIC_REPLICA_SCRUB_RUNNING,
    METRIC_FRONTEND_PEER_UP,
    METRIC_FRONTEND_VOLUME_STATE,
    METRIC_FRONTEND_UP,
    METRIC_FRONTEND_INFO,
    METRIC_VOLUME_BACKUP_MISSING,
    METRIC_SCHEDULE_OK,
    METRIC_MIRROR_OK,
    METRIC_MANAGER_UP,
    METRIC_MANAGER_LEADS,
    METRIC_CERTIFICATE_LEFT,
    METRIC_EXPORTER_INFO,
    METRIC_EXPORTER_SCRAPE_ERRORS,
    METRICS_COMPUTED
};
extern const struct metric_family metrics_computed[METRICS_COMPUTED];

#endif
