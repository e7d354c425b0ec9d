/* SPDX-License-Identifier: Apache-2.0 */
/* The command line of qbd recover. tools/lib/admin/recovery.c does the work. */
#include <errno.h>

#include <stdio.h>

#include "base/process/shell.h"
#include "base/util/uuid.h"
#include "tools/lib/admin/cluster.h"
#include "tools/lib/admin/recovery.h"
#include "tools/lib/admin/cluster_scan.h"
#include "tools/lib/common/outcome.h"

/* The daemons of this host add a new disk to their address books within a few seconds. */
#define BOOK_WAIT_MS 5000u
#define BOOK_POLL_MS 250u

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
        {"given-up", NULL,
         "Switch the volume to the replicas that an earlier recovery has given up. Its present "
         "replicas are kept until you discard them",
         .flag = &r->given_up},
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
    if (r->given_up && (!r->volume || catalog))
        options_fail("--given-up needs --volume NAME");
    if (n_selections != 1)
        options_fail("specify exactly one of --volume NAME, --catalog and --all");
}

/* Says what to do after a recovery, or after a dry run prints the command that performs it. */
static void print_next_step(const struct cluster_handle *c, const struct recovery_request *r)
{
    char id[37];
    if (r->accepted && r->given_up) {
        printf("Attach the volume again, and check its data. If qbd status reports log_diverged, "
               "follow its advice to discard the other replicas or to switch back.\n");
        return;
    }

    if (r->accepted) {
        printf("The manager adds replicas as soon as other hosts have disks. ");
        if (c->local)
            printf("To start all daemons, run `%s`\n", cluster_command(c, "qbd local start").s);
        else
            printf("Start the daemons that you have stopped, and attach the volumes again.\n");
        return;
    }

    struct shell_command command = cluster_command(c, "qbd recover");
    if (r->from)
        shell_append(&command, " --from %s", r->from);
    if (r->zeroes_lost)
        shell_append(&command, " --zero-lost");
    if (r->volume)
        shell_append(&command, " --volume %s", r->volume);
    else
        shell_append(&command, " --all");
    if (r->given_up)
        shell_append(&command, " --given-up");
    for (unsigned i = 0; i < r->n_retired; i++)
        shell_append(&command, " --retired %s", uuid_format(&r->retired[i], id));

    printf("nothing was changed; to perform the recovery, run `%s --i-accept-data-loss`\n",
           command.s);
}

static const struct inventory_node *find_disk_with_error(const struct inventory *inv, int error)
{
    for (uint32_t i = 0; i < inv->disks.n; i++)
        if (inv->disks.at[i]->error == error)
            return inv->disks.at[i];
    return NULL;
}

/* Asks all disks for their replicas. A disk that went back in time restarts under a new identity,
 * which the address book may still lack. Its answer is then EREMCHG, and the scan is repeated. */
static int scan_disks(struct cluster_handle *c, struct cluster_scan *ret, struct why *why)
{
    for (uint64_t until_ms = clock_now_ms() + BOOK_WAIT_MS;;) {
        if (cluster_scan_take(ret, c->book, c->tls, COLLECT_HEALTH, why) < 0)
            return -1;
        if (!find_disk_with_error(ret->inventory, -EREMCHG) || clock_now_ms() >= until_ms)
            return 0;

        cluster_scan_free(ret);
        clock_sleep_ms(BOOK_POLL_MS);
        if (cluster_load_books(c->host_dir, c->book, why) < 0)
            return -1;
    }
}

/* A disk that runs but has not listed its replicas may have the newest copy, and the recovery would
 * take it for a lost one. */
static int check_running_disks(const struct inventory *inv, struct why *why)
{
    const struct inventory_node *disk = find_disk_with_error(inv, -EBUSY);
    if (disk)
        return why_set(why,
                       "nothing was changed, because %s cannot list its replicas: %s. If the "
                       "other hosts are lost, run qbd cluster start --minority on %s first",
                       disk->node.name, disk->why.text, disk->node.host);

    disk = find_disk_with_error(inv, -EREMCHG);
    if (disk)
        return why_set(why,
                       "nothing was changed, because a disk that this host does not know answers "
                       "in place of %s at %s, and may have newer data; run this command on the "
                       "host with that address, or stop that disk to give up its data",
                       disk->node.name, disk->node.address);
    return 0;
}

int command_recover(int argc, char **argv)
{
    struct recovery_request request = {0};
    struct cluster_option where;
    struct cluster_handle c;
    struct cluster_scan scan = {0};
    struct why why = {""};
    bool has_recovered = false;

    parse_command_line(&request, &where, argc, argv);
    outcome_if_interrupted("nothing was changed by this command");

    int err = cluster_open(&c, &where, &why);
    if (!err)
        err = scan_disks(&c, &scan, &why);
    if (!err)
        err = check_running_disks(scan.inventory, &why);
    if (!err)
        err = recovery_run(scan.inventory, &request, &has_recovered, &why);

    if (!err)
        print_next_step(&c, &request);
    if (has_recovered && !request.given_up && !c.local)
        printf("warning: the lost hosts must not boot without this one and the other survivors. "
               "They would serve the old data, and accept writes that the recovered volumes never "
               "get.\n");

    cluster_scan_free(&scan);
    cluster_close(&c);
    return command_end("qbd recover", err, &why);
}
