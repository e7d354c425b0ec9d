/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd metrics serves a cluster's Prometheus metrics over HTTP, or prints them once
 * (docs/guide/metrics.md). */
#include "tools/metrics/http.h"

#include <errno.h>
#include <stdlib.h>

#define LISTEN_DEFAULT "127.0.0.1:10909"

struct metrics_arguments {
    struct which_cluster which;
    const char *listen;
    bool once;
    struct metrics_source *source;
};

enum { OPTION_LISTEN = 256, OPTION_ONCE, OPTION_FRONTEND };

static const struct argp_option options[] = {
    {"listen", OPTION_LISTEN, "ADDR:PORT", 0,
     "Serve /metrics on this address (default: " LISTEN_DEFAULT
     "). There is no access control, so use a loopback address unless you trust the network",
     1},
    {"once", OPTION_ONCE, NULL, 0, "Print the metrics once and exit", 1},
    {"frontend", OPTION_FRONTEND, "[NAME=]ADDR", 0,
     "Query the front end at this --status address, and label it NAME (repeatable; not needed for "
     "a local cluster)",
     1},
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
    case OPTION_FRONTEND:
        if (metrics_add_frontend(a->source, arg, &why) < 0)
            usage_error(state, "%s", why.text);
        return 0;
    case ARGP_KEY_END:
        if (a->once && a->listen)
            usage_error(state, "specify --once or --listen, not both");
        return 0;
    default:
        return which_cluster_parse(key, arg, state, &a->which);
    }
}

static const struct argp argp = {
    .options = options,
    .parser = parse,
    .doc = "Serve a cluster's metrics for Prometheus at /metrics. Each scrape queries every "
           "daemon. A daemon that does not answer within 2 seconds is reported as down.",
    .children = which_cluster_children,
};

static int print_once(struct metrics_source *s, struct why *why)
{
    size_t len;
    char *text = metrics_collect(s, &len);
    if (!text)
        return because(why, "out of memory");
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
    static struct metrics_source source;
    struct metrics_arguments a = {.source = &source};
    struct why why;
    parse_arguments(&argp, argc, argv, &a);
    source.which = a.which;
    int err = metrics_source_open(&source, &why);
    if (!err)
        err = a.once ? print_once(&source, &why)
                     : metrics_serve(&source, a.listen ? a.listen : LISTEN_DEFAULT, &why);
    return command_end("qbd metrics", err, &why);
}
