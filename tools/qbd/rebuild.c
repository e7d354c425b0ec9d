/* SPDX-License-Identifier: Apache-2.0 */
/* The command line of qbd rebuild, and its final message. The membership change itself is in
 * tools/admin/rebuild.c. */
#include "tools/admin/rebuild.h"

#include <stdio.h>

enum {
    OPT_LOST = 256,
    OPT_ONTO,
    OPT_ADD,
    OPT_REMOVE,
    OPT_DRY_RUN,
    OPT_LIVE,
    OPT_FRONTEND,
    OPT_VOLUME
};

static const struct argp_option options[] = {
    {"lost", OPT_LOST, "REPLICA", 0,
     "Replace this replica, whose disk is lost. Give its name or its identity", 1},
    {"onto", OPT_ONTO, "REPLICA", 0,
     "Use this replica as the replacement (for --lost; default: the new disk under the lost "
     "replica's name, or the only replica that does not store the volume)",
     1},
    {"add", OPT_ADD, "REPLICA", 0, "Add this replica as a voter", 1},
    {"remove", OPT_REMOVE, "REPLICA", 0,
     "Remove this replica from the voters. Give its name or its identity", 1},
    {"volume", OPT_VOLUME, "NAME", 0, "Change only this volume (default: all affected volumes)", 2},
    {"frontend", OPT_FRONTEND, "ADDR", 0,
     "Contact the volume's holder at this --status address (repeatable; not needed for a local "
     "cluster)",
     2},
    {"live", OPT_LIVE, NULL, 0,
     "Allow replacing a replica that is running and complete, or removing a running replica that "
     "is not in the configuration",
     2},
    {"dry-run", OPT_DRY_RUN, NULL, 0,
     "Show the planned steps and the remaining redundancy, and change nothing", 2},
    {"quiet", 'q', NULL, 0, "Do not show progress", 2},
    {0},
};

static void check_arguments(const struct rebuild_arguments *a, const struct argp_state *state)
{
    unsigned verbs = !!a->lost + !!a->add + !!a->remove;
    if (verbs != 1)
        usage_error(state, "specify exactly one of --lost REPLICA [--onto REPLICA], --add REPLICA "
                           "and --remove REPLICA");
    if (a->onto && !a->lost)
        usage_error(state, "--onto needs --lost");
}

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct rebuild_arguments *a = state->input;
    switch (key) {
    case 'q':
        a->quiet = true;
        return 0;
    case OPT_LOST:
        a->lost = arg;
        return 0;
    case OPT_ONTO:
        a->onto = arg;
        return 0;
    case OPT_ADD:
        a->add = arg;
        return 0;
    case OPT_REMOVE:
        a->remove = arg;
        return 0;
    case OPT_LIVE:
        a->live = true;
        return 0;
    case OPT_DRY_RUN:
        a->dry_run = true;
        return 0;
    case OPT_VOLUME:
        a->volume = arg;
        return 0;
    case OPT_FRONTEND:
        rebuild_take_frontend(&a->frontends, arg, state);
        return 0;
    case ARGP_KEY_END:
        check_arguments(a, state);
        return 0;
    default:
        return which_cluster_parse(key, arg, state, &a->which);
    }
}

static const struct argp argp = {
    .options = options,
    .parser = parse,
    .doc = "Replace, add or remove a replica while the volumes stay in service. You can interrupt "
           "the command at any time and run it again.",
    .children = which_cluster_children,
};

int command_rebuild(int argc, char **argv)
{
    struct rebuild_arguments a = {0};
    static struct rebuild b;
    struct why why = {""};
    parse_arguments(&argp, argc, argv, &a);
    b.session = -1;
    b.quiet = a.quiet;
    int err = rebuild_load(&b, &a.which, &a.frontends, &why);
    rebuild_catch_signals();
    if (!err)
        err = rebuild_run(&b, &a, &why);
    if (err && b.bar_shown)
        fputc('\n', stderr);
    return command_end("qbd rebuild", err, &why);
}
