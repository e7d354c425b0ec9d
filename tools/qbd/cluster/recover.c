/* SPDX-License-Identifier: Apache-2.0 */
/* The command line of qbd recover. tools/qbd/admin/recovery.c does the work. */
#include <errno.h>

#include <stdio.h>

#include "base/util/uuid.h"
#include "tools/qbd/admin/cluster.h"
#include "tools/qbd/admin/recovery.h"
#include "tools/qbd/admin/survey.h"
#include "tools/qbd/common/outcome.h"

static void parse_command_line(struct recovery_request *r, struct cluster_option *where, int argc,
                               char **argv)
{
    unsigned n_selections = 0;
    bool catalog = false;
    const struct option_row options[] = {
        {"from", "DISK",
         "Recover from the data of this disk where it can (default: the best survivor)",
         .text = &r->from, .group = 1},
        {"volume", "NAME", "Recover the volume with this name or id", .text = &r->volume,
         .count = &n_selections},
        {"catalog", NULL, "Recover the managers' catalog", .flag = &catalog,
         .count = &n_selections},
        {"all", NULL,
         "Recover each volume that lacks a majority, and the catalog if it does. With --from, only "
         "those on that disk",
         .count = &n_selections},
        {"retired", "UUID",
         "Declare that the member with this identity is lost. This is required for each disk that "
         "this host's address book lacks (repeatable)",
         .uuid = r->retired, .count = &r->n_retired, .count_max = RECOVERY_RETIRED_MAX, .group = 2},
        {"zero-lost", NULL,
         "Give up the ranges of the volume that no survivor has. They then read as zeroes, or as "
         "older data",
         .flag = &r->zeroes_lost},
        {"i-accept-data-loss", NULL, "Perform the recovery (default: only show what it would do)",
         .flag = &r->accepted},
        {0},
    };
    struct command_line line = {
        .options = options,
        .help = "Recover volumes from their surviving disks after a majority of their disks is "
                "permanently lost. This is the last resort, because acknowledged writes may be "
                "lost. It needs no manager."};
    cluster_parse_options(line, argc, argv, where);
    if (catalog)
        r->volume = ".catalog";
    if (r->zeroes_lost && !r->volume)
        options_fail("--zero-lost needs --volume NAME");
    if (n_selections != 1)
        options_fail("specify exactly one of --volume NAME, --catalog and --all");
}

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
            return why_set(why,
                           "nothing was changed, because %s cannot list its replicas: %s. If the "
                           "other hosts are lost, run qbd cluster start --minority on %s first",
                           disk->node.name, disk->why.text, disk->node.host);
    }
    return 0;
}

int command_recover(int argc, char **argv)
{
    struct recovery_request request = {0};
    struct cluster_option where;
    struct cluster_handle c;
    struct cluster_survey survey = {0};
    struct why why = {""};
    parse_command_line(&request, &where, argc, argv);
    outcome_if_interrupted("nothing was changed by this command");
    int err = cluster_open(&c, &where, &why);
    if (!err)
        err = cluster_survey_take(&survey, c.book, c.tls, COLLECT_HEALTH, &why);
    if (!err)
        err = check_none_closed(survey.inventory, &why);
    if (!err)
        err = recovery_run(survey.inventory, &request, &why);
    if (!err)
        print_next_step(&c, &request);
    cluster_survey_free(&survey);
    cluster_close(&c);
    return command_end("qbd recover", err, &why);
}
