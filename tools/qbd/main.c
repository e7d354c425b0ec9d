/* SPDX-License-Identifier: Apache-2.0 */
/* qbd, the operator's command. This file only selects the subcommand. Each subcommand parses its
 * own arguments. */
#include "tools/qbd/common/outcome.h"

#include "base/util/version.h"

#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

struct subcommand {
    const char *name;
    int (*run)(int argc, char **argv);
    const char *summary;
};

static const struct subcommand subcommands[] = {
    {"cluster", command_cluster, "Create or join a cluster, and change its settings"},
    {"local", command_local, "Run a complete cluster on this machine"},
    {"status", command_status, "Show the cluster's health, problems, space and load"},
    {"top", command_top, "Show the IOPS, throughput and latency of each volume and disk"},
    {"events", command_events, "Show what has happened to the cluster, and who has ordered it"},
    {"volume", command_volume, "Create, clone, list, change and delete volumes"},
    {"snapshot", command_snapshot, "Take, list, compare and delete snapshots"},
    {"attach", command_attach, "Attach a volume as a block device"},
    {"detach", command_detach, "Detach a block device"},
    {"devices", command_devices, "Run the service that keeps devices connected (rarely needed)"},
    {"libvirt", command_libvirt, "Start a libvirt guest whose host has failed"},
    {"backup", command_backup, "Back up snapshots to a directory or to S3, and restore them"},
    {"schedule", command_schedule, "Take snapshots and backups regularly, and delete old ones"},
    {"mirror", command_mirror, "Keep a copy of volumes at a second site, and switch to it"},
    {"site", command_site, "Pair this cluster with another one, for mirrors"},
    {"disk", command_disk, "Add, list, drain and remove disks"},
    {"rebuild", command_rebuild, "Rebuild the replicas of a lost disk on other disks"},
    {"host", command_host, "List hosts, and prepare their maintenance or removal"},
    {"client", command_client, "Add, list and remove NBD clients that use TLS"},
    {"user", command_user, "Add, list and delete the users of the web page"},
    {"scrub", command_scrub, "Verify and compare the replicas' data, and repair damage"},
    {"trace", command_trace, "Show where writes spend their time, and which replica is slow"},
    {"doctor", command_doctor, "Check this host and its paths to the other hosts"},
    {"support-bundle", command_support_bundle, "Pack the status and the logs, without secrets"},
    {"metrics", command_metrics, "Print the cluster's metrics for Prometheus"},
    {"bench", command_bench, "Measure throughput and latency, and verify written data"},
    {"recover", command_recover,
     "Recover a volume that lost a majority of its disks (last resort)"},
    {"orphan", command_orphan, "List and delete replicas that belong to no known volume"},
    {"pki", command_pki, "Create a separate certificate authority (rarely needed)"},
};

static void usage(FILE *f)
{
    fprintf(f, "Usage: qbd COMMAND [OPTION...]\n\n");
    for (size_t i = 0; i < ARRAY_LEN(subcommands); i++)
        fprintf(f, "  %-14s %s\n", subcommands[i].name, subcommands[i].summary);
    fprintf(f, "\nRun qbd COMMAND --help for the options of a command.\n");
}

/* If the caller closed stdout or stderr, the next socket or file would get its number and receive
 * our output. A read-only descriptor makes the writes fail instead. */
static void reserve_standard_descriptors(void)
{
    for (int fd = STDIN_FILENO; fd <= STDERR_FILENO; fd++)
        if (fcntl(fd, F_GETFD) < 0)
            (void)!open("/dev/null", O_RDONLY);
}

int main(int argc, char **argv)
{
    reserve_standard_descriptors();
    signal(SIGPIPE, SIG_IGN);
    on_exit(outcome_check_stdout, NULL);
    if (argc >= 2 && (strcmp(argv[1], "--version") == 0 || strcmp(argv[1], "version") == 0)) {
        puts(version_text());
        return 0;
    }
    /* "qbd help WORD..." means "qbd WORD... --help". */
    char help[] = "--help";
    if (argc >= 2 && (strcmp(argv[1], "help") == 0 || strcmp(argv[1], "-h") == 0)) {
        memmove(argv + 1, argv + 2, (size_t)(argc - 2) * sizeof *argv);
        argv[argc - 1] = help;
    }
    for (int i = 2; i < argc && strcmp(argv[i], "--") != 0; i++)
        if (strcmp(argv[i], "-h") == 0)
            argv[i] = help;
    if (argc >= 2 && strcmp(argv[1], help) == 0) {
        usage(stdout);
        return 0;
    }
    for (size_t i = 0; argc >= 2 && i < ARRAY_LEN(subcommands); i++) {
        if (strcmp(argv[1], subcommands[i].name) != 0)
            continue;
        char name[64];
        snprintf(name, sizeof name, "qbd %s", subcommands[i].name);
        argv[1] = name; /* the subcommand uses this name in its messages */
        return subcommands[i].run(argc - 1, argv + 1);
    }
    if (argc >= 2 && argv[1][0] == '-')
        fprintf(stderr, "qbd: expected a command before %s; qbd --help lists the commands\n",
                argv[1]);
    else if (argc >= 2)
        fprintf(stderr, "qbd: unknown command \"%s\"; qbd --help lists the commands\n", argv[1]);
    else
        usage(stderr);
    return options_exit_status;
}
