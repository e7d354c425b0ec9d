/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd metrics serves a cluster's Prometheus metrics over HTTP, or prints them once
 * (docs/reference/metrics.md). */
#include "tools/qbd/metrics/http.h"

#include <errno.h>
#include <stdlib.h>

#include "tools/qbd/admin/report.h"

#define LISTEN_DEFAULT "127.0.0.1:10909"

struct metrics_arguments {
    struct cluster_option where;
    const char *listen;
    bool once;
};

enum { OPTION_LISTEN = 256, OPTION_ONCE };

static const struct argp_option options[] = {
    {"listen", OPTION_LISTEN, "ADDR:PORT", 0,
     "Serve /metrics on this address (default: " LISTEN_DEFAULT
     "). There is no access control, so use a loopback address unless you trust the network",
     1},
    {"once", OPTION_ONCE, NULL, 0, "Print the metrics once and exit", 1},
    {0},
};

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct metrics_arguments *a = state->input;
    struct why why;
    switch (key) {
    case OPTION_LISTEN:
        if (metrics_check_address(arg, &why) < 0)
            usage_error(state, "%s", why.text);
        a->listen = arg;
        return 0;
    case OPTION_ONCE:
        a->once = true;
        return 0;
    case ARGP_KEY_END:
        if (a->once && a->listen)
            usage_error(state, "specify --once or --listen, not both");
        return 0;
    default:
        return cluster_option_parse(key, arg, state, &a->where);
    }
}

static const struct argp argp = {
    .options = options,
    .parser = parse,
    .doc = "Serve a cluster's metrics for Prometheus at /metrics. Each scrape queries every "
           "daemon. A daemon that does not answer within 2 seconds is reported as down.",
    .children = cluster_option_children,
};

struct source {
    const struct cluster_option *where;
    struct cluster_handle cluster;
};

static char *collect(void *user)
{
    struct source *s = user;
    struct cluster_handle current;
    struct node node;
    struct why why;
    /* Daemons come and go. If the host's files are unreadable now, the known addresses are used. */
    if (cluster_open(&current, s->where, &why) == 0)
        for (uint32_t i = 0; book_get(current.book, i, &node); i++)
            book_merge(s->cluster.book, &node);
    cluster_close(&current);
    char *text = report_metrics(&s->cluster, &why);
    if (!text)
        fprintf(stderr, "qbd metrics: %s\n", why.text);
    return text;
}

static int print_once(struct cluster_handle *c, struct why *why)
{
    char *text = report_metrics(c, why);
    if (!text)
        return -1;
    size_t len = strlen(text);
    bool good = fwrite(text, 1, len, stdout) == len;
    good &= fflush(stdout) == 0;
    int err = good ? 0 : errno;
    free(text);
    /* Write errors are handled here, so the check of stdout at exit must not report them again. */
    clearerr(stdout);
    /* A reader such as head may close the pipe early, which is not a failure. */
    if (err && err != EPIPE)
        return because(why, "cannot write the metrics: %s", strerror(err));
    return 0;
}

int command_metrics(int argc, char **argv)
{
    struct metrics_arguments a = {0};
    struct source source = {.where = &a.where};
    struct why why;
    parse_arguments(&argp, argc, argv, &a);
    int err = cluster_open(&source.cluster, &a.where, &why);
    if (!err)
        err = a.once ? print_once(&source.cluster, &why)
                     : metrics_serve(collect, &source, a.listen ? a.listen : LISTEN_DEFAULT, &why);
    cluster_close(&source.cluster);
    return command_end("qbd metrics", err, &why);
}
