/* SPDX-License-Identifier: Apache-2.0 */
/* The command line of qbd pki. The cluster's certificate authority is in base/tls/pki.c. */
#include "base/tls/pki.h"

#include "base/util/parse.h"
#include "tools/qbd/common/outcome.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#define DAYS_MAX 36500

struct arguments {
    const char *pki, *command;
    struct pki_request request;
};

enum { OPT_HOST = 256, OPT_DAYS };

static const struct argp_option options[] = {
    {"pki", 'p', "DIR", 0, "Use DIR as the certificate authority's directory (required)", 0},
    {"host", OPT_HOST, "HOST", 0,
     "Add a host name or IP address that clients connect to (for issue; repeatable)", 0},
    {"days", OPT_DAYS, "N", 0,
     "Make the certificate valid for N days (default: more than 100 years). An "
     "issued certificate cannot outlast the authority",
     0},
    {0},
};

static const char args_doc[] = "init\nissue manager|storage|client NAME";
static const char doc[] =
    "Create a certificate authority, to replace that of a cluster or for qbd-nbdserver "
    "--tls-certificates. "
    "`issue` writes the credentials of NAME to DIR/NAME. A cluster does not accept them, because "
    "it has no record of their key. For its clients, use qbd client add.";

static void take_word(struct arguments *a, const char *arg, struct argp_state *state)
{
    bool issue = a->command && strcmp(a->command, "issue") == 0;
    if (!a->command && (strcmp(arg, "init") == 0 || strcmp(arg, "issue") == 0))
        a->command = arg;
    else if (!a->command)
        usage_error(state, "unknown command \"%s\"; expected init or issue", arg);
    else if (issue && !a->request.kind)
        a->request.kind = pki_find_kind(arg);
    else if (issue && !a->request.name)
        a->request.name = arg;
    else
        usage_error(state, "%s: unexpected argument '%s'", a->command, arg);
    if (issue && !a->request.kind)
        usage_error(state, "unknown certificate type \"%s\"; expected manager, storage or client",
                    arg);
}

static void check(const struct arguments *a, struct argp_state *state)
{
    if (!a->command)
        usage_error(state, "specify a command: init or issue");
    if (!a->pki || !*a->pki)
        usage_error(state, "specify the certificate authority's directory with --pki DIR");
    if (strcmp(a->command, "init") == 0)
        return;
    if (!a->request.kind || !a->request.name)
        usage_error(state, "specify a type and a name: issue manager|storage|client NAME");
    if (!name_is_valid(a->request.name))
        usage_error(state,
                    "'%s' is not a valid name; use 1 to %d letters, digits, '-', '_' and '.'",
                    a->request.name, NAME_MAX_BYTES - 1);
}

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct arguments *a = state->input;
    char *end;
    switch (key) {
    case ARGP_KEY_INIT:
        arguments_quiet(state);
        return 0;
    case 'p':
        a->pki = arg;
        return 0;
    case OPT_HOST:
        if (a->request.n_hosts == PKI_HOSTS_MAX)
            usage_error(state, "--host can be given at most %d times", PKI_HOSTS_MAX);
        a->request.host[a->request.n_hosts++] = arg;
        return 0;
    case OPT_DAYS:
        a->request.days = (int)strtol(arg, &end, 10);
        if (end == arg || *end || a->request.days < 1 || a->request.days > DAYS_MAX)
            usage_error(state, "--days must be a number from 1 to %d, not \"%s\"", DAYS_MAX, arg);
        return 0;
    case ARGP_KEY_ARG:
        take_word(a, arg, state);
        return 0;
    case ARGP_KEY_END:
        check(a, state);
        return 0;
    default:
        return ARGP_ERR_UNKNOWN;
    }
}

static const struct argp argp = {
    .options = options, .parser = parse, .args_doc = args_doc, .doc = doc};

int command_pki(int argc, char **argv)
{
    struct arguments a = {.request.days = PKI_UNLIMITED_DAYS};
    struct why why;
    parse_arguments(&argp, argc, argv, &a);
    if (strcmp(a.command, "init") == 0) {
        outcome_if_interrupted("the certificate authority may have been created. It is safe to run "
                               "the same command again, which never replaces an authority");
        return command_end(argv[0], pki_init(a.pki, a.request.days, &why), &why);
    }
    outcome_if_interrupted("the keys and certificates of %s may not match now. Run the same "
                           "command again before you use them",
                           a.request.name);
    int err = pki_issue(a.pki, &a.request, &why);
    if (!err)
        printf("%s/%s\n", a.pki, a.request.name);
    return command_end(argv[0], err, &why);
}
