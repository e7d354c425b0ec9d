/* SPDX-License-Identifier: Apache-2.0 */
/* Builds a page in the Prometheus text format 0.0.4. Samples may be added in any order, and the
 * page groups them by family. A family without samples does not appear. */
#ifndef QBD_MANAGER_METRICS_TEXT_H
#define QBD_MANAGER_METRICS_TEXT_H

#include <jansson.h>

#define METRIC_LABELS_MAX 7
#define METRIC_LONG_VALUE_BYTES 254

struct metric_family {
    const char *name, *type, *help;
};

/* The labels of a series, formatted and separated by commas. A zeroed struct has no labels. */
struct metric_labels {
    char text[METRIC_LABELS_MAX * 160];
};

/* A zeroed struct is an empty page. */
struct metrics_text {
    json_t *families;
};

/* Returns these labels and one more. The value may have any bytes, and is cut after 63 of them. */
struct metric_labels metrics_label(const struct metric_labels *labels, const char *name,
                                   const char *value);
/* Likewise for a sentence, which may have METRIC_LONG_VALUE_BYTES. It counts as three labels. */
struct metric_labels metrics_long_label(const struct metric_labels *labels, const char *name,
                                        const char *value);
/* Adds a sample, unless the page has that series already. */
void metrics_sample(struct metrics_text *t, const struct metric_family *m,
                    const struct metric_labels *labels, double value);
/* Returns the text, which the caller frees, and frees the page's own memory. */
char *metrics_finish(struct metrics_text *t);

#endif
