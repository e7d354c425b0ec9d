/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Writes the Prometheus text format 0.0.4. A family's HELP and TYPE lines are written with its
 * first sample, so a family without samples does not appear.
 */
#ifndef QBD_TOOLS_METRICS_TEXT_H
#define QBD_TOOLS_METRICS_TEXT_H

#include <stdbool.h>
#include <stdio.h>

#define METRIC_LABELS_MAX 6

struct metric_family {
    const char *name, *type, *help;
};

struct metric_label {
    const char *name, *value;
};

struct metrics_text {
    FILE *f;
    const struct metric_family *headed; /* the family whose HELP and TYPE were written last */
};

/*
 * Writes one sample. `labels` ends at a NULL name or after METRIC_LABELS_MAX entries. The samples
 * of a family must be written consecutively.
 */
void metrics_sample(struct metrics_text *t, const struct metric_family *m,
                    const struct metric_label *labels, double value);

#endif
