/* SPDX-License-Identifier: Apache-2.0 */
/* Parses and checks the options that select a cluster, and loads its configuration. */
#include "tools/admin/cluster_args.h"

#include "tools/admin/client.h"

static const struct argp_option options[] = {
    {"dir", 'd', "DIR", 0, "Use the local cluster in DIR", 0},
    {"cluster", 'c', "FILE", 0, "Use the cluster that the configuration FILE describes", 0},
    {0},
};

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct which_cluster *w = state->input;
    switch (key) {
    case 'd':
        w->dir = arg;
        return 0;
    case 'c':
        w->file = arg;
        return 0;
    /* argp calls child parsers first, so this check precedes the command's own final checks. */
    case ARGP_KEY_END:
        if (!w->dir == !w->file || !*(w->dir ? w->dir : w->file))
            usage_error(state, "specify the cluster with --dir DIR or --cluster FILE");
        return 0;
    default:
        return ARGP_ERR_UNKNOWN;
    }
}

static const struct argp argp = {.options = options, .parser = parse};
const struct argp_child which_cluster_children[] = {{&argp, 0, NULL, 0}, {0}};

error_t which_cluster_parse(int key, const char *arg, struct argp_state *state,
                            struct which_cluster *which)
{
    switch (key) {
    case ARGP_KEY_INIT:
        arguments_quiet(state);
        state->child_inputs[0] = which;
        return 0;
    case ARGP_KEY_ARG:
        usage_error(state, "unexpected argument '%s'", arg);
    default:
        return ARGP_ERR_UNKNOWN;
    }
}

int which_cluster_load(const struct which_cluster *w, struct cluster_dir *ret, struct why *why)
{
    bool exists;
    char text[256];
    if (w->dir) /* cluster_dir_load reports a missing cluster. */
        return cluster_dir_locate(ret, w->dir, &exists, why) < 0 ? -1 : cluster_dir_load(ret, why);
    memset(ret, 0, sizeof *ret);
    if (client_require_file(w->file, why) < 0)
        return -1;
    if (config_load(w->file, &ret->conf, text) < 0)
        return because(why, "%s", text);
    stream_use_tls(ret->conf.tls);
    return 0;
}
