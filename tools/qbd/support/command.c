/* SPDX-License-Identifier: Apache-2.0 */
/* The commands qbd doctor and qbd support-bundle (docs/guide/troubleshooting.md). */
#include <time.h>
#include <unistd.h>

#include "base/util/parse.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/support/bundle.h"
#include "tools/qbd/support/doctor.h"

#define DOCTOR_TIMEOUT_MS 15000u
/* It is longer than qbd doctor takes, and than a command looks for a manager. */
#define BUNDLE_TIMEOUT_MS 60000u
#define TIMEOUT_MIN_NS (3 * NS_PER_S)
#define TIMEOUT_MAX_NS (3600 * NS_PER_S)

struct arguments {
    struct cluster_option where;
    char **words;
    unsigned n_words, most_words, timeout_ms;
    bool json;
};

enum { OPTION_JSON = 256, OPTION_TIMEOUT };

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct arguments *a = state->input;
    uint64_t ns;
    switch (key) {
    case OPTION_JSON:
        a->json = true;
        return 0;
    case OPTION_TIMEOUT:
        if (parse_duration(arg, &ns) < 0 || ns < TIMEOUT_MIN_NS || ns > TIMEOUT_MAX_NS)
            usage_error(state, "--timeout needs a time from 3s to 1h, not '%s'", arg);
        a->timeout_ms = (unsigned)(ns / NS_PER_MS);
        return 0;
    case ARGP_KEY_ARG:
        return ARGP_ERR_UNKNOWN;
    case ARGP_KEY_ARGS:
        a->words = state->argv + state->next;
        a->n_words = (unsigned)(state->argc - state->next);
        if (a->n_words > a->most_words)
            usage_error(state, "unexpected argument '%s'", a->words[a->most_words]);
        return 0;
    default:
        return cluster_option_parse(key, arg, state, &a->where);
    }
}

int command_doctor(int argc, char **argv)
{
    static const struct argp_option options[] = {
        {"json", OPTION_JSON, NULL, 0, "Print the findings as JSON", 0},
        {"timeout", OPTION_TIMEOUT, "TIME", 0, "End all checks after TIME (default: 15s)", 0},
        {0},
    };
    static const struct argp argp = {
        .options = options,
        .parser = parse,
        .args_doc = "[DIR...]",
        .doc = "Check this host, its disks and its paths to the other hosts, and say what to "
               "change.\vEach DIR is a directory that is to become a disk. The command changes "
               "nothing, needs no manager, and also works before the host has joined a cluster. It "
               "exits with 1 if it finds an error, and with 0 if it finds only warnings.",
        .children = cluster_option_children,
    };
    struct arguments a = {.most_words = UINT_MAX, .timeout_ms = DOCTOR_TIMEOUT_MS};
    parse_arguments(&argp, argc, argv, &a);
    json_t *report =
        doctor_examine(&(struct doctor_request){a.where, a.words, a.n_words, a.timeout_ms});
    if (a.json)
        output_json(report);
    else
        doctor_print(stdout, report);
    int status = strcmp(json_text_or(report, "health", ""), "error") == 0;
    json_decref(report);
    return status;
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
    static const struct argp_option options[] = {
        {"json", OPTION_JSON, NULL, 0, "Print the file's name and its parts as JSON", 0},
        {"timeout", OPTION_TIMEOUT, "TIME", 0,
         "Leave out the parts that take longer than TIME (default: 60s)", 0},
        {0},
    };
    static const struct argp argp = {
        .options = options,
        .parser = parse,
        .args_doc = "[FILE]",
        .doc = "Pack the cluster's status, and the logs and versions of this host, into an "
               "archive without secrets.\vThe default FILE is qbd-support-HOST-TIME.tar.gz in the "
               "current directory. The command changes nothing in the cluster. If a part is not "
               "available, it says so and packs the others.",
        .children = cluster_option_children,
    };
    struct arguments a = {.most_words = 1, .timeout_ms = BUNDLE_TIMEOUT_MS};
    char host[NAME_MAX_BYTES] = "", now[32], name[192];
    struct tm tm;
    struct why why;
    parse_arguments(&argp, argc, argv, &a);
    (void)gethostname(host, sizeof host - 1);
    strftime(now, sizeof now, "%Y%m%dT%H%M%SZ", gmtime_r(&(time_t){time(NULL)}, &tm));
    snprintf(name, sizeof name, "qbd-support-%s-%s.tar.gz", name_is_valid(host) ? host : "host",
             now);
    if (!a.json)
        fprintf(stderr, "Gathering the parts, which takes up to %s.\n",
                duration_text(a.timeout_ms * NS_PER_MS).s);
    json_t *result = bundle_create(&a.where, a.n_words ? a.words[0] : name, a.timeout_ms, &why);
    if (!result)
        return command_end("qbd support-bundle", -1, &why);
    if (a.json)
        output_json(result);
    else
        print_bundle(result);
    json_decref(result);
    return 0;
}
