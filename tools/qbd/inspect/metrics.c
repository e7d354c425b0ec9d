/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd metrics prints a cluster's Prometheus metrics. It needs no manager. */
#include <errno.h>
#include <stdlib.h>

#include "tools/lib/admin/report.h"

static int print_metrics(struct cluster_handle *c, struct why *why)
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
        return why_set(why, "cannot write the metrics: %s", strerror(err));
    return 0;
}

int command_metrics(int argc, char **argv)
{
    struct cluster_option where;
    struct cluster_handle cluster;
    struct why why;
    struct command_line line = {
        .help = "Print a cluster's metrics in the format of Prometheus. The managers serve the "
                "same page at /metrics, but this command also works without a manager."};

    cluster_parse_options(line, argc, argv, &where);
    int err = cluster_open(&cluster, &where, &why) < 0 ? -1 : print_metrics(&cluster, &why);
    cluster_close(&cluster);
    return command_end("qbd metrics", err, &why);
}
