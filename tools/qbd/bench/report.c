/* SPDX-License-Identifier: Apache-2.0 */
/* The output of a run: one progress line per second, and the final report. */
#include "tools/qbd/bench/bench.h"

#include <errno.h>
#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/process/shell.h"
#include "tools/lib/common/text_table.h"

#define BAR_MAX 36u /* With its figures, the longest bar ends in column 80. */

static double us(uint64_t ns)
{
    return (double)ns / 1000;
}

static double mib(uint64_t bytes)
{
    return (double)bytes / (1 << 20);
}

/* ---- the progress line ---- */

void bench_show_second(struct meter *m, const struct bench_second *s)
{
    if (s->ops)
        meter_show(m,
                   "%5.0f s  %8" PRIu64 " /s  %8.1f MiB/s  p50 %8.0f us  p99 %8.0f us  %4" PRIu64
                   " in flight",
                   s->at_s, s->ops, mib(s->bytes), us(s->p50_ns), us(s->p99_ns), s->in_flight);
    else
        meter_show(m, "%5.0f s  no reply in this second, %" PRIu64 " in flight", s->at_s,
                   s->in_flight);
}

/* ---- the report ---- */

static const char *const side_name[] = {"read", "write", "flush"};

static json_t *histogram_json(const struct histogram *h)
{
    json_t *a = json_array();
    for (uint32_t i = 0; i < HISTOGRAM_BUCKETS; i++) {
        if (!h->bucket[i])
            continue;

        uint64_t last = histogram_bucket_last(i);
        json_array_append_new(
            a, json_pack("[f, I]", us(last < h->max ? last : h->max), (json_int_t)h->bucket[i]));
    }
    return a;
}

static json_t *side_json(const struct bench_side *s, double seconds)
{
    const struct histogram *h = &s->latency;
    double n = seconds > 0 ? (double)h->n / seconds : 0,
           bytes = seconds > 0 ? (double)s->bytes / seconds : 0;

    json_t *latency =
        json_pack("{s:f, s:f, s:f, s:f, s:f, s:f, s:f}", "min", us(h->min), "mean",
                  histogram_mean(h) / 1000, "p50", us(histogram_percentile(h, 50)), "p90",
                  us(histogram_percentile(h, 90)), "p99", us(histogram_percentile(h, 99)), "p99.9",
                  us(histogram_percentile(h, 99.9)), "max", us(h->max));

    return json_pack("{s:I, s:I, s:f, s:f, s:o, s:o}", "ops", (json_int_t)h->n, "bytes",
                     (json_int_t)s->bytes, "iops", n, "bytes_per_second", bytes, "latency_us",
                     latency, "histogram_us", histogram_json(h));
}

static json_t *timeline_json(const struct bench_result *r)
{
    json_t *a = json_array();
    for (uint32_t i = 0; i < BENCH_TIMELINE_MAX; i++)
        if (r->timeline_us[i])
            json_array_append_new(a, json_pack("[I, I]", (json_int_t)i * BENCH_TIMELINE_STEP_MS,
                                               (json_int_t)r->timeline_us[i]));
    return a;
}

static int report_json(const struct bench_options *o, const struct bench_result *r, struct why *why)
{
    json_auto_t *out =
        json_pack("{s:s, s:s, s:I, s:I, s:I, s:i, s:i, s:f, s:b, s:b, s:f, s:I, s:I, s:I, s:b}",
                  "workload", o->workload, "uri", o->uri, "block_bytes", (json_int_t)o->block_bytes,
                  "offset_bytes", (json_int_t)o->offset, "size_bytes", (json_int_t)o->size,
                  "connections", (int)o->connections, "depth", (int)o->depth, "rate", o->rate,
                  "flush_each_write", o->flush, "fua", o->fua, "seconds", r->seconds, "lost",
                  (json_int_t)r->lost, "unanswered", (json_int_t)r->unanswered, "reconnects",
                  (json_int_t)r->reconnects, "interrupted", r->interrupted);
    if (!out)
        return why_set(why, "out of memory");

    for (unsigned k = 0; k < BENCH_KINDS; k++)
        if (r->side[k].latency.n)
            json_object_set_new(out, side_name[k], side_json(&r->side[k], r->seconds));

    if (o->hangup_s > 0)
        json_object_set_new(out, "hangups", json_integer((json_int_t)r->hangups));
    if (o->timeline) {
        json_object_set_new(out, "began_at_ms", json_integer((json_int_t)(r->began_at * 1000)));
        json_object_set_new(out, "timeline", timeline_json(r));
    }
    if (o->verify)
        json_object_set_new(out, "verified_read_segments",
                            json_integer((json_int_t)r->verified_reads));
    if (o->journal_path)
        json_object_set_new(out, "journal", json_string(o->journal_path));
    if (r->error.text[0])
        json_object_set_new(out, "error", json_string(r->error.text));

    if (json_dumpf(out, stdout, JSON_INDENT(1) | JSON_REAL_PRECISION(9)) < 0 || putchar('\n') < 0)
        return why_set(why, "cannot write the report: %s", strerror(errno));
    return 0;
}

/*
 * Prints rows that begin at 1, 2, 5, 10, 20, ... us. Each row counts the buckets that begin in its
 * range.
 */
static void print_histogram(const struct histogram *h)
{
    static const unsigned step[] = {1, 2, 5};
    uint64_t max_count = 0, decade = 1000, row_count[64], row_from_ns[64];
    unsigned n = 0;

    for (uint64_t from = 0; from <= h->max && n < ARRAY_LEN(row_count); n++) {
        uint64_t to = n == 0 ? 1000 : decade * step[n % 3];
        if (n % 3 == 2)
            decade *= 10;
        uint64_t begin = histogram_bucket_first(histogram_bucket(from)),
                 end = histogram_bucket_first(histogram_bucket(to));
        row_from_ns[n] = from;
        row_count[n] = histogram_between(h, begin, end);
        max_count = row_count[n] > max_count ? row_count[n] : max_count;
        from = to;
    }

    /* Leave out the empty rows at the beginning. */
    unsigned first = 0;
    while (first < n && row_count[first] == 0)
        first++;

    for (unsigned i = first; i < n; i++) {
        char bar[BAR_MAX + 1];
        unsigned len = (unsigned)((row_count[i] * BAR_MAX + max_count - 1) / max_count);
        memset(bar, '#', len);
        bar[len] = '\0';
        printf("  from %9.0f us %12" PRIu64 "  %6.2f %%  %s\n", us(row_from_ns[i]), row_count[i],
               100.0 * (double)row_count[i] / (double)h->n, bar);
    }
}

static void add_side(struct text_table *t, const char *name, const struct bench_side *s,
                     double seconds)
{
    static const double percentiles[] = {50, 90, 99, 99.9};
    const struct histogram *h = &s->latency;

    text_table_add(t, "%s", name);
    text_table_add(t, "%" PRIu64, h->n);
    text_table_add(t, "%.0f", (double)h->n / seconds);
    text_table_add(t, "%.1f", mib(s->bytes) / seconds);
    text_table_add(t, "%.0f", us(h->min));
    text_table_add(t, "%.0f", histogram_mean(h) / 1000);

    for (size_t i = 0; i < ARRAY_LEN(percentiles); i++)
        text_table_add(t, "%.0f", us(histogram_percentile(h, percentiles[i])));
    text_table_add(t, "%.0f", us(h->max));
}

static void print_workload(const struct bench_options *o, const struct bench_result *r)
{
    const char *operations = o->reads ? "reads" : "writes";
    if (o->reads && o->writes)
        operations = "reads and writes";
    const char *pattern = o->sequential ? "sequential" : "random";
    if (o->unaligned)
        pattern = "random, unaligned, up to";

    printf("%s: %s of %s, %s %s blocks over %s, %u connection%s with %u request%s each",
           o->workload, operations, o->volume_name, pattern, units_size(o->block_bytes).s,
           units_size(o->size).s, o->connections, o->connections == 1 ? "" : "s", o->depth,
           o->depth == 1 ? "" : "s");

    if (o->rate > 0)
        printf(", target rate %.0f /s", o->rate);
    printf(", %.1f s\n", r->seconds);

    if (o->writes)
        printf("A write counts as complete when %s.\n",
               o->flush ? "the flush after it is acknowledged"
               : o->fua ? "it is acknowledged; FUA makes it durable by then"
                        : "it is acknowledged. qbd has made it durable by then; other servers may "
                          "need --flush or --fua");
}

int bench_report(const struct bench_options *o, const struct bench_result *r, struct why *why)
{
    static const struct column columns[] = {
        {"KIND", NULL, COLUMN_ALWAYS},   {"REQUESTS", NULL, COLUMN_LOW},
        {"IOPS", NULL, COLUMN_ALWAYS},   {"MiB/s", NULL, COLUMN_ALWAYS},
        {"MIN_us", NULL, COLUMN_LOW},    {"MEAN_us", NULL, COLUMN_HIGH},
        {"P50_us", NULL, COLUMN_MEDIUM}, {"P90_us", NULL, COLUMN_LOW},
        {"P99_us", NULL, COLUMN_HIGH},   {"P99.9_us", NULL, COLUMN_MEDIUM},
        {"MAX_us", NULL, COLUMN_HIGH},   {0}};
    if (o->json)
        return report_json(o, r, why);

    bool any = false;
    print_workload(o, r);
    putchar('\n');

    struct text_table table = text_table_new(columns);
    for (unsigned k = 0; k < BENCH_KINDS; k++)
        if (r->side[k].latency.n && r->seconds > 0) {
            add_side(&table, side_name[k], &r->side[k], r->seconds);
            any = true;
        }
    text_table_print(&table);
    if (!any)
        printf("no request completed\n");

    for (unsigned k = 0; k < BENCH_FLUSH; k++)
        if (r->side[k].latency.n) {
            printf("\n%s latency\n", side_name[k]);
            print_histogram(&r->side[k].latency);
        }

    if (r->reconnects)
        printf("\n%" PRIu64 " connections were reopened.\n", r->reconnects);
    if (r->lost || r->unanswered)
        printf("%" PRIu64 " requests were never answered.\n", r->lost + r->unanswered);

    if (o->verify) {
        struct shell_command check =
            shell_command("qbd bench --check --journal %s", o->journal_path);
        if (o->is_uri_temporary)
            shell_append(&check, " %s", o->volume_name);
        printf("\nTo verify that every acknowledged write is stored, run: %s\n", check.s);
    }

    return 0; /* outcome_check_stdout reports a failed write */
}
