/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd status prints the health of the cluster (docs/guide/monitoring.md). */
#include "base/process/shell.h"
#include "manager/health/health.h"
#include "tools/lib/admin/report.h"
#include "tools/lib/common/process.h"
#include "tools/qbd/manage/output.h"
#include "tools/qbd/inspect/status_text.h"

enum { CHECK_OK, CHECK_WARNING, CHECK_CRITICAL, CHECK_UNKNOWN };

/* Looks for --check or an abbreviation of it, because argp stops at the first wrong argument. */
static bool asks_for_check(int argc, char **argv)
{
    for (int i = 1; i < argc; i++)
        if (strlen(argv[i]) >= strlen("--c") && strncmp(argv[i], "--check", strlen(argv[i])) == 0)
            return true;
    return false;
}

/* Makes the commands in an advice ready to paste, by adding the option that names the cluster. */
static json_t *with_option(const char *advice, const char *option)
{
    char text[4 * WHY_MAX];
    size_t used = 0;
    const char *begin, *end;
    while (used < WHY_MAX && (begin = strstr(advice, "`qbd ")) && (end = strchr(begin + 1, '`')) &&
           end - advice < WHY_MAX) {
        /* Copy the text up to the command's closing backquote, and insert the option there. */
        used += (size_t)snprintf(text + used, sizeof text - used, "%.*s%s`", (int)(end - advice),
                                 advice, option);
        advice = end + 1;
    }

    snprintf(text + used, sizeof text - used, "%s", advice);
    return json_lossy_string(text);
}

static bool is_paused(const struct cluster_handle *c, const char *name)
{
    char path[PATH_MAX + 2 * NAME_MAX_BYTES];
    snprintf(path, sizeof path, "%s/run/%.63s.pid", c->host_dir, name);
    return process_find(path).state == PROCESS_PAUSED;
}

/* Returns true if the problem, or else its cause, is the silence of one daemon. */
static bool find_silent_daemon(const struct cluster_handle *c, const json_t *problem,
                               struct node *ret)
{
    static const char *const codes[] = {"disk_down", "disk_gone", "frontend_silent",
                                        "manager_down"};
    const json_t *cause = json_object_get(problem, "cause");
    const json_t *root = cause ? cause : problem;
    for (size_t i = 0; i < ARRAY_LEN(codes); i++)
        if (json_text_is(root, "code", codes[i]))
            return book_find_name(c->book, json_text(root, "subject"), ret);
    return false;
}

/* The manager does not know that `qbd local` runs the daemons, so this rewrites its advice. */
static struct why local_advice(const struct cluster_handle *c, const struct node *daemon,
                               const char *advice)
{
    /* The command takes the place of the general first step. Any other advice stays whole. */
    struct advice general = health_advice_to_check(daemon);
    if (strncmp(advice, general.s, strlen(general.s)) == 0)
        advice += strlen(general.s);
    advice += strspn(advice, " ");

    struct why local;
    why_set(&local, "Run `%s`.%s%s",
            shell_command("qbd local %s %s", is_paused(c, daemon->name) ? "resume" : "restart",
                          daemon->name)
                .s,
            *advice ? " " : "", advice);
    return local;
}

static void adapt_advice(const struct cluster_handle *c, json_t *problem)
{
    const char *advice = json_text_or(problem, "advice", "");
    struct node daemon;
    struct why local;
    if (c->local && find_silent_daemon(c, problem, &daemon)) {
        local = local_advice(c, &daemon, advice);
        advice = local.text;
    }
    json_object_set_new(problem, "advice", with_option(advice, c->option));
}

static int check_result(json_t *status)
{
    const char *health = json_text_or(status, "health", "");
    return strcmp(health, "ok") == 0        ? CHECK_OK
           : strcmp(health, "warning") == 0 ? CHECK_WARNING
                                            : CHECK_CRITICAL;
}

int command_status(int argc, char **argv)
{
    bool json = false, check = false, all = false;
    const struct option_row options[] = {
        {"json", NULL, "Print the status as JSON", .flag = &json},
        {TERMINAL_WIDE_OPTION},
        {"check", NULL,
         "Print one line. Exit like a Nagios plugin: with 0 for ok, 1 for a warning, 2 if requests "
         "wait or fail, and 3 if the check cannot run",
         .flag = &check},
        {"all", NULL, "List all problems, even if they do not fit on one screen", .flag = &all},
        {0},
    };
    struct command_line line = {.options = options,
                                .help =
                                    "Show the cluster's health, its problems, its space and its "
                                    "load. If no manager answers, the command asks the disks."};
    struct cluster_option where;
    struct cluster_handle c;
    struct why why;
    json_t *status = NULL, *problem;
    size_t i;

    if (asks_for_check(argc, argv))
        options_exit_status = CHECK_UNKNOWN;
    cluster_parse_options(line, argc, argv, &where);

    if (cluster_open(&c, &where, &why) == 0)
        status = report_status(&c, &why);
    json_array_foreach(json_object_get(status, "problems"), i, problem)
        adapt_advice(&c, problem);
    cluster_close(&c);

    if (!status) {
        int failure = command_end("qbd status", -1, &why);
        return check ? CHECK_UNKNOWN : failure;
    }

    if (json)
        output_json(status);
    else if (check)
        status_print_line(stdout, status);
    else
        status_print(stdout, status, all);

    int result = check ? check_result(status) : 0;
    json_decref(status);
    return result;
}
