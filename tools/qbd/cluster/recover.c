/* SPDX-License-Identifier: Apache-2.0 */
/* The command line of qbd recover. tools/qbd/admin/recovery.c does the work. */
#include <errno.h>

#include <stdio.h>

#include "base/util/log.h"
#include "tools/qbd/admin/cluster.h"
#include "tools/qbd/admin/recovery.h"
#include "tools/qbd/admin/survey.h"
#include "tools/qbd/common/outcome.h"

struct recover_arguments {
    struct cluster_option cluster;
    struct recovery_request request;
    unsigned n_selections;
};

enum { OPT_FROM = 256, OPT_VOLUME, OPT_CATALOG, OPT_ALL, OPT_RETIRED, OPT_ZERO_LOST, OPT_ACCEPT };

static const struct argp_option options[] = {
    {"from", OPT_FROM, "DISK", 0,
     "Recover from the data of this disk where it can (default: the best survivor)", 1},
    {"volume", OPT_VOLUME, "NAME", 0, "Recover the volume with this name or id", 1},
    {"catalog", OPT_CATALOG, NULL, 0, "Recover the managers' catalog", 1},
    {"all", OPT_ALL, NULL, 0,
     "Recover each volume that lacks a majority, and the catalog if it does. With --from, only "
     "those on that disk",
     1},
    {"retired", OPT_RETIRED, "UUID", 0,
     "Declare that the member with this identity is lost. This is required for each disk that this "
     "host's address book lacks (repeatable)",
     2},
    {"zero-lost", OPT_ZERO_LOST, NULL, 0,
     "Give up the ranges of the volume that no survivor has. They then read as zeroes, or as older "
     "data",
     2},
    {"i-accept-data-loss", OPT_ACCEPT, NULL, 0,
     "Perform the recovery (default: only show what it would do)", 2},
    {0},
};

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct recover_arguments *a = state->input;
    struct recovery_request *r = &a->request;
    switch (key) {
    case OPT_FROM:
        r->from = arg;
        return 0;
    case OPT_VOLUME:
    case OPT_CATALOG:
    case OPT_ALL:
        r->volume = key == OPT_VOLUME ? arg : key == OPT_CATALOG ? ".catalog" : NULL;
        a->n_selections++;
        return 0;
    case OPT_RETIRED:
        if (r->n_retired == RECOVERY_RETIRED_MAX ||
            uuid_parse(arg, &r->retired[r->n_retired++]) < 0)
            usage_error(state,
                        "--retired must be an identity and can be given at most %u times; cannot "
                        "accept \"%s\"",
                        RECOVERY_RETIRED_MAX, arg);
        return 0;
    case OPT_ZERO_LOST:
        r->zeroes_lost = true;
        return 0;
    case OPT_ACCEPT:
        r->accepted = true;
        return 0;
    case ARGP_KEY_END:
        if (r->zeroes_lost && !r->volume)
            usage_error(state, "--zero-lost needs --volume NAME");
        if (a->n_selections != 1)
            usage_error(state, "specify exactly one of --volume NAME, --catalog and --all");
        return 0;
    default:
        return cluster_option_parse(key, arg, state, &a->cluster);
    }
}

static const struct argp argp = {
    .options = options,
    .parser = parse,
    .doc =
        "Recover volumes from their surviving disks after a majority of their disks is permanently "
        "lost. This is the last resort, because acknowledged writes may be lost. It needs no "
        "manager.",
    .children = cluster_option_children,
};

static void print_next_step(const struct cluster_handle *c, const struct recovery_request *r)
{
    char id[37];
    if (r->accepted) {
        printf("The manager adds replicas as soon as other hosts have disks. ");
        if (c->local)
            printf("To start all daemons, run `qbd local start%s`\n", c->option);
        else
            printf("Start the daemons that you have stopped, and attach the volumes again.\n");
        return;
    }
    printf("nothing was changed; to perform the recovery, run `qbd recover%s%s%s %s%s",
           r->from ? " --from " : "", r->from ? r->from : "", r->zeroes_lost ? " --zero-lost" : "",
           r->volume ? "--volume " : "--all", r->volume ? r->volume : "");
    for (unsigned i = 0; i < r->n_retired; i++)
        printf(" --retired %s", uuid_format(&r->retired[i], id));
    printf("%s --i-accept-data-loss`\n", c->option);
}

/* Such a disk may have the newest copy, and the recovery would take it for a lost one. */
static int check_none_closed(const struct inventory *inv, struct why *why)
{
    for (uint32_t i = 0; i < inv->disks.n; i++) {
        const struct inventory_node *disk = inv->disks.at[i];
        if (disk->error == -EBUSY)
            return because(why,
                           "nothing was changed, because %s cannot list its replicas: %s. If the "
                           "other hosts are lost, run qbd cluster start --minority on %s first",
                           disk->node.name, disk->why.text, disk->node.host);
    }
    return 0;
}

int command_recover(int argc, char **argv)
{
    struct recover_arguments a = {0};
    struct cluster_handle c;
    struct cluster_survey survey = {0};
    struct why why = {""};
    parse_arguments(&argp, argc, argv, &a);
    outcome_if_interrupted("nothing was changed by this command");
    int err = cluster_open(&c, &a.cluster, &why);
    if (!err)
        err = cluster_survey_take(&survey, c.book, c.tls, COLLECT_HEALTH, &why);
    if (!err)
        err = check_none_closed(survey.inventory, &why);
    if (!err)
        err = recovery_run(survey.inventory, &a.request, &why);
    if (!err)
        print_next_step(&c, &a.request);
    cluster_survey_free(&survey);
    cluster_close(&c);
    return command_end("qbd recover", err, &why);
}
