/* SPDX-License-Identifier: Apache-2.0 */
/* The commands qbd doctor and qbd support-bundle (docs/guide/monitoring.md). */
#include <time.h>
#include <unistd.h>

#include "base/util/parse.h"
#include "tools/lib/common/json_output.h"
#include "tools/host/support/bundle.h"
#include "tools/host/support/doctor.h"

#define DOCTOR_TIMEOUT_MS 15000u
/* It is longer than qbd doctor takes, and than a command looks for a manager. */
#define BUNDLE_TIMEOUT_MS 60000u
#define TIMEOUT_MIN_NS (3 * NS_PER_S)
#define TIMEOUT_MAX_NS (3600 * NS_PER_S)

int command_doctor(int argc, char **argv)
{
    struct doctor_request rq = {0};
    uint64_t timeout_ns = DOCTOR_TIMEOUT_MS * NS_PER_MS;
    bool json = false;
    const struct option_row options[] = {
        {"json", NULL, "Print the findings as JSON", .flag = &json},
        {"timeout", "TIME", "End all checks after TIME (default: 15s)", .duration_ns = &timeout_ns,
         .min = TIMEOUT_MIN_NS, .max = TIMEOUT_MAX_NS},
        {0},
    };
    struct command_line line = {
        .options = options,
        .arguments = "[DRIVE...]",
        .arguments_max = OPTIONS_ANY_ARGUMENTS,
        .help =
            "Check this host, its disks and its paths to the other hosts, and say what to "
            "change.\vEach DRIVE is a drive or a directory that is to become a disk. The command "
            "changes nothing, needs no manager, and also works before the host has joined a "
            "cluster. It exits with 1 if it finds an error, and with 0 if it finds only warnings."};

    rq.dirs = cluster_parse_options(line, argc, argv, &rq.where);
    rq.n_dirs = (unsigned)(argv + argc - rq.dirs);
    rq.timeout_ms = (unsigned)(timeout_ns / NS_PER_MS);

    json_auto_t *report = doctor_examine(&rq);
    if (json)
        output_json(report);
    else
        doctor_print(stdout, report);
    return strcmp(json_text_or(report, "health", ""), "error") == 0;
}

static void print_bundle(json_t *result)
{
    json_t *parts = json_object_get(result, "parts"), *part;
    size_t i, n_missing = 0;
    json_array_foreach(parts, i, part) {
        const char *reason = json_text_or(part, "missing", NULL);
        if (reason)
            printf("missing: %s: %s\n", json_text_or(part, "name", ""), reason);
        n_missing += reason != NULL;
    }

    printf("Wrote %s (%s) with %zu of %zu parts.\nIt holds names, addresses and logs, but no keys, "
           "tokens, passwords or volume data.\n",
           json_text_or(result, "file", ""), output_size(result, "size_bytes").s,
           json_array_size(parts) - n_missing, json_array_size(parts));
}

int command_support_bundle(int argc, char **argv)
{
    struct cluster_option where;
    uint64_t timeout_ns = BUNDLE_TIMEOUT_MS * NS_PER_MS;
    bool json = false;
    const struct option_row options[] = {
        {"json", NULL, "Print the file's name and its parts as JSON", .flag = &json},
        {"timeout", "TIME", "Leave out the parts that take longer than TIME (default: 60s)",
         .duration_ns = &timeout_ns, .min = TIMEOUT_MIN_NS, .max = TIMEOUT_MAX_NS},
        {0},
    };
    struct command_line line = {
        .options = options,
        .arguments = "[FILE]",
        .arguments_max = 1,
        .help = "Pack the cluster's status, and the logs and versions of this host, into an "
                "archive without secrets.\vThe default FILE is qbd-support-HOST-TIME.tar.gz in the "
                "current directory. The command changes nothing in the cluster. If a part is not "
                "available, it says so and packs the others."};

    char host[NAME_MAX_BYTES] = "", now[32], name[192];
    struct tm tm;
    struct why why;
    const char *file = *cluster_parse_options(line, argc, argv, &where);

    (void)gethostname(host, sizeof host - 1);
    strftime(now, sizeof now, "%Y%m%dT%H%M%SZ", gmtime_r(&(time_t){time(NULL)}, &tm));
    snprintf(name, sizeof name, "qbd-support-%s-%s.tar.gz",
             parse_is_valid_name(host) ? host : "host", now);

    if (!json)
        fprintf(stderr, "Gathering the parts, which takes up to %s.\n",
                units_duration(timeout_ns).s);
    json_auto_t *result =
        bundle_create(&where, file ? file : name, (unsigned)(timeout_ns / NS_PER_MS), &why);
    if (!result)
        return command_end("qbd support-bundle", -1, &why);

    if (json)
        output_json(result);
    else
        print_bundle(result);
    return 0;
}
