/* SPDX-License-Identifier: Apache-2.0 */
/* Builds a page in the Prometheus text format: see text.h.
 *
 * Invariant: the page is valid whatever the daemons report, because Prometheus rejects a whole page
 * for one bad line. Each sample is one line of ASCII, and no series appears twice. */
#include "manager/metrics/text.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/json.h"
#include "base/util/types.h"

static struct metric_labels add_label(const struct metric_labels *labels, const char *name,
                                      const char *value, size_t max_bytes)
{
    char escaped[2 * METRIC_LONG_VALUE_BYTES];
    size_t n = 0;
    for (size_t i = 0; value[i] && i + 1 < max_bytes; i++) {
        unsigned char c = (unsigned char)value[i];
        if (c == '\\' || c == '"')
            escaped[n++] = '\\';
        escaped[n++] = (char)(c < ' ' || c >= 0x7f ? '?' : c);
    }
    escaped[n] = '\0';

    struct metric_labels more;
    int len = snprintf(more.text, sizeof more.text, "%s%s%s=\"%s\"", labels->text,
                       labels->text[0] ? "," : "", name, escaped);
    assert(len > 0 && (size_t)len < sizeof more.text);
    return more;
}

struct metric_labels metrics_label(const struct metric_labels *labels, const char *name,
                                   const char *value)
{
    return add_label(labels, name, value, NAME_MAX_BYTES);
}

struct metric_labels metrics_long_label(const struct metric_labels *labels, const char *name,
                                        const char *value)
{
    return add_label(labels, name, value, METRIC_LONG_VALUE_BYTES);
}

void metrics_sample(struct metrics_text *t, const struct metric_family *m,
                    const struct metric_labels *labels, double value)
{
    if (!t->families)
        t->families = json_object();

    json_t *family = json_object_get(t->families, m->name);
    if (!family) {
        family = json_pack("{s:s, s:s, s:{}}", "help", m->help, "type", m->type, "series");
        json_object_set_new(t->families, m->name, family);
    }

    json_t *series = json_object_get(family, "series");
    if (!json_object_get(series, labels->text))
        json_object_set_new_nocheck(series, labels->text, json_real(value));
}

static void put_sample(FILE *f, const char *name, const char *labels, double v)
{
    if (v == floor(v) && fabs(v) < 0x1p53) /* Such integers are exact. */
        fprintf(f, "%s{%s} %lld\n", name, labels, (long long)v);
    else
        fprintf(f, "%s{%s} %.10g\n", name, labels, v);
}

char *metrics_finish(struct metrics_text *t)
{
    const char *name, *labels;
    json_t *family, *value;
    char *text = NULL;
    size_t len;
    FILE *f = open_memstream(&text, &len);
    if (!f)
        abort(); /* Out of memory. */

    json_object_foreach(t->families, name, family) {
        json_t *series = json_object_get(family, "series");
        fprintf(f, "# HELP %s %s\n# TYPE %s %s\n", name, json_text_or(family, "help", ""), name,
                json_text_or(family, "type", ""));
        json_object_foreach(series, labels, value)
            put_sample(f, name, labels, json_real_value(value));
    }

    if (fclose(f) != 0)
        abort();
    json_decref(t->families);
    t->families = NULL;
    return text;
}
