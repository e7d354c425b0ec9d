/* SPDX-License-Identifier: Apache-2.0 */
/* qbd, the operator's command. This file only selects the subcommand. Each subcommand parses its
 * own arguments. */
#include "tools/lib/common/outcome.h"

#include "base/redact/redact.h"
#include "base/util/version.h"

#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

struct subcommand {
    const char *name;
    int (*run)(int argc, char **argv);
    const char *summary; /* NULL hides a command that only programs run. */
    const char *heading; /* It begins a section of --help. */
};

static const struct subcommand subcommands[] = {
    {"volume", command_volume, .summary = "Create, clone, list, change and delete volumes",
     .heading = "Use volumes"},
    {"attach", command_attach, .summary = "Attach a volume as a block device"},
    {"detach", command_detach, .summary = "Detach a block device"},
    {"client", command_client, .summary = "Add, list and remove NBD clients that use TLS"},
    {"libvirt", command_libvirt, .summary = "Start a libvirt guest whose host has failed"},
    {"bench", command_bench, .summary = "Measure throughput and latency, and verify written data"},

    {"snapshot", command_snapshot, .summary = "Take, list, compare and delete snapshots",
     .heading = "Protect data"},
    {"backup", command_backup,
     .summary = "Back up snapshots to a directory or to S3, and restore them"},
    {"schedule", command_schedule,
     .summary = "Take snapshots and backups regularly, and delete old ones"},
    {"trash", command_trash, .summary = "List deleted volumes, and destroy them for good"},
    {"mirror", command_mirror,
     .summary = "Keep a copy of volumes at a second site, and switch to it"},
    {"site", command_site, .summary = "Pair this cluster with another one, for mirrors"},

    {"cluster", command_cluster, .summary = "Create or join a cluster, and change its settings",
     .heading = "Run a cluster"},
    {"config", command_config,
     .summary = "Describe the cluster in one file, and make it match such a file"},
    {"local", command_local, .summary = "Run a complete cluster on this machine"},
    {"host", command_host, .summary = "List hosts, and prepare their maintenance or removal"},
    {"disk", command_disk, .summary = "Add, list, drain and remove disks"},
    {"rebuild", command_rebuild, .summary = "Rebuild the replicas of a lost disk on other disks"},
    {"user", command_user, .summary = "Add, list and delete the users of the web page"},
    {"pki", command_pki, .summary = "Create a separate certificate authority (rarely needed)"},

    {"status", command_status, .summary = "Show the cluster's health, problems, space and load",
     .heading = "Watch and repair"},
    {"top", command_top,
     .summary = "Show the IOPS, throughput and latency of each volume and disk"},
    {"events", command_events,
     .summary = "Show what has happened to the cluster, and who has ordered it"},
    {"metrics", command_metrics, .summary = "Print the cluster's metrics for Prometheus"},
    {"trace", command_trace,
     .summary = "Show where writes spend their time, and which replica is slow"},
    {"doctor", command_doctor, .summary = "Check this host and its paths to the other hosts"},
    {"support-bundle", command_support_bundle,
     .summary = "Pack the status and the logs, without secrets"},
    {"scrub", command_scrub, .summary = "Verify and compare the replicas' data, and repair damage"},
    {"orphan", command_orphan,
     .summary = "List and delete replicas that belong to no known volume"},
    {"recover", command_recover,
     .summary = "Recover a volume that lost a majority of its disks (last resort)"},

    {"devices", .run = command_devices},
};

static void usage(FILE *f)
{
    fprintf(f, "Usage: qbd COMMAND [OPTION...]\n");
    for (const struct subcommand *c = subcommands; c < subcommands + ARRAY_LEN(subcommands); c++) {
        if (c->heading)
            fprintf(f, "\n%s:\n", c->heading);
        if (c->summary)
            fprintf(f, "  %-14s %s\n", c->name, c->summary);
    }
    fprintf(f, "\nRun qbd COMMAND --help for the options of a command.\n");
}

/* Words that users know from other systems, and verbs without their noun. */
static const char *const other_words[][2] = {
    {"init", "qbd cluster init"},
    {"join", "qbd cluster join"},
    {"token", "qbd cluster token"},
    {"start", "qbd cluster start"},
    {"stop", "qbd cluster stop"},
    {"upgrade", "qbd cluster upgrade"},
    {"settings", "qbd cluster get or qbd cluster set"},
    {"create", "qbd volume create"},
    {"list", "qbd volume list"},
    {"ls", "qbd volume list"},
    {"delete", "qbd volume delete"},
    {"rm", "qbd volume delete"},
    {"resize", "qbd volume resize"},
    {"clone", "qbd volume clone"},
    {"restore", "qbd backup restore or qbd volume rollback"},
    {"volumes", "qbd volume list"},
    {"snapshots", "qbd snapshot list"},
    {"backups", "qbd backup list"},
    {"schedules", "qbd schedule list"},
    {"disks", "qbd disk list"},
    {"drive", "qbd disk, as in qbd disk list"},
    {"hosts", "qbd host list"},
    {"nodes", "qbd host list"},
    {"node", "qbd host, as in qbd host list"},
    {"server", "qbd host, as in qbd host list"},
    {"map", "qbd attach"},
    {"mount", "qbd attach"},
    {"unmap", "qbd detach"},
    {"umount", "qbd detach"},
    {"health", "qbd status"},
    {"info", "qbd status"},
    {"df", "qbd status"},
    {"log", "qbd events"},
    {"logs", "qbd events"},
};

/* Returns true if one letter is wrong, missing or extra, or if two letters are swapped. */
static bool is_typo_of(const char *word, const char *name)
{
    while (*word && *word == *name) {
        word++;
        name++;
    }

    bool has_extra = *word && strcmp(word + 1, name) == 0;
    bool lacks_one = *name && strcmp(word, name + 1) == 0;
    if (has_extra || lacks_one || !*word || !*name)
        return has_extra || lacks_one;

    bool is_swapped = word[0] == name[1] && word[1] == name[0] && strcmp(word + 2, name + 2) == 0;
    return is_swapped || strcmp(word + 1, name + 1) == 0;
}

static void refuse_command(const char *word)
{
    /* The word may be a token, as after a paste into the wrong place. */
    char shown[1024];
    snprintf(shown, sizeof shown, "%s", word);
    redact_patterns(shown, strlen(shown));
    fprintf(stderr, "qbd: unknown command \"%s\"; ", shown);

    for (size_t i = 0; i < ARRAY_LEN(other_words); i++) {
        if (strcmp(word, other_words[i][0]) == 0) {
            fprintf(stderr, "use %s\n", other_words[i][1]);
            return;
        }
    }

    for (const struct subcommand *c = subcommands; c < subcommands + ARRAY_LEN(subcommands); c++) {
        if (c->summary && is_typo_of(word, c->name)) {
            fprintf(stderr, "did you mean qbd %s?\n", c->name);
            return;
        }
    }

    fputs("qbd --help lists the commands\n", stderr);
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
        refuse_command(argv[1]);
    else
        usage(stderr);
    return options_exit_status;
}
