/* SPDX-License-Identifier: Apache-2.0 */
/* The command lines of the commands that change this host. The other files have their steps. */
#include "base/input/secret.h"
#include "tools/host/agent/agent.h"
#include "tools/host/command.h"

#include <stdlib.h>

#include "base/daemon/daemon.h"
#include "base/proto/disk_class.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/host/setup/credentials.h"
#include "tools/host/managers.h"
#include "tools/host/setup/operator_key.h"
#include "tools/host/restart.h"
#include "tools/host/run.h"
#include "tools/host/setup/service.h"
#include "tools/host/joining/setup.h"

#define CERTIFICATE_LIFE_MIN_NS (10 * NS_PER_S)
#define FILE_MIN_BYTES (UINT64_C(64) << 20)
#define ABOUT_DRIVES                                                                             \
    "\vA DRIVE is an empty block device such as /dev/sdb, which qbd formats and mounts. It can " \
    "also be an empty or new directory on a file system that you have mounted."

/* The command line. A process runs one command, and all commands share this struct. */
static struct {
    const char *host_dir, *name, *rack, *user, *address, *ready_file;
    const char *first; /* The argument before any DRIVE. */
    struct host host;
    struct new_disks disks;
    struct pki_digest key;
    bool no_systemd, has_key, kubernetes, watch, prepare, force, yes, minority, drives;
} args = {.disks.is_strict = true, .name = "", .rack = "", .user = "", .address = ""};

static struct why why;

static void refuse_local(const char *dir)
{
    options_fail("--dir names a local cluster; use qbd local to start, stop or extend it");
}

static void take_class(const char *text)
{
    if (!class_is_valid(text))
        options_fail("--class is not valid; " CLASS_RULE);
    TEXT_SET(args.disks.format.disk_class, text);
}

static void take_key(const char *text)
{
    if (!pki_digest_parse(text, &args.key))
        options_fail("--manager-key needs the 64 digits that qbd host show prints");
}

static const struct option_row directory_options[] = {
    {"root", "DIR", "Use DIR for this host's files (default: $QBD_ROOT, or " HOST_DIR_DEFAULT ")",
     .text = &args.host_dir},
    /* It only explains a common mistake. */
    {"dir", "DIR", NULL, .take = refuse_local},
    {0},
};

static const struct option_row host_options[] = {
    {"name", "NAME", "Set the host's name in the cluster (default: its host name)",
     .valid_name = &args.name},
    {"rack", "NAME", "Set the host's rack, so that replicas are spread over racks",
     .valid_name = &args.rack},
    {"address", "ADDRESS",
     "Set the IP address or DNS name at which other hosts reach this host (default: detect it)",
     .text = &args.address},
    {"fixed-address", NULL,
     "Listen only on that address (default: listen on all addresses, and follow a change)",
     .flag = &args.host.fixed_address},
    {"no-systemd", NULL, "Start the daemons directly instead of as units",
     .flag = &args.no_systemd},
    {"user", "NAME",
     "With --no-systemd, run the daemons as this user, and the manager as NAME-manager if that "
     "user exists",
     .valid_name = &args.user},
    {0},
};

#define VOLATILE_OPTION                                                                    \
    {                                                                                      \
        "allow-volatile", NULL,                                                            \
            "Accept a disk that cannot keep data, as on tmpfs, overlayfs or a mount with " \
            "nobarrier",                                                                   \
            .flag = &args.disks.format.allows_volatile                                     \
    }

static const struct option_row format_options[] = {
    {"capacity", "SIZE",
     "Limit the data of each new disk to SIZE bytes (default: its whole file system)",
     .size_bytes = &args.disks.format.capacity_bytes, .min = FILE_MIN_BYTES},
    {"class", "CLASS", "Set the class of each new disk (default: detect ssd or hdd)",
     .take = take_class},
    {"wal-size", "SIZE",
     "Set the size of each write-ahead log (default: 1G, or less on a small witness disk)",
     .size_bytes = &args.disks.format.wal_bytes, .min = FILE_MIN_BYTES},
    {"extent-size", "SIZE",
     "Set the size of each extent file (default: 64M to 64G, by the capacity)",
     .size_bytes = &args.disks.format.extent_bytes, .min = FILE_MIN_BYTES},
    {"shards", "N",
     "Give each new disk N shards and threads (default: 1 to 4, by the host and the disk)",
     .u64 = &args.disks.format.shards, .min = 1, .max = REACTORS_MAX},
    VOLATILE_OPTION,
    {"yes", NULL, "Erase the empty drives without a question", .flag = &args.disks.confirmed,
     .letter = 'y'},
    {0},
};

enum dirs { DIRS_NONE, DIRS_OPTIONAL, DIRS_REQUIRED };

/* Fills `args`, or exits. `needs` describes the argument that precedes any DRIVE, or is NULL. */
static void parse(struct command_line line, const char *needs, enum dirs dirs, int argc,
                  char **argv)
{
    const char *local = getenv("QBD_DIR");
    line.shared[2] = directory_options;
    line.arguments_max = (needs ? 1 : 0) + (dirs == DIRS_NONE ? 0 : NEW_DISKS_MAX);
    char **words = options_parse(&line, argc, argv);

    /* The user may mean the local cluster, and must not stop this host's real daemons. */
    if (local && *local && !args.host_dir)
        options_fail("QBD_DIR names a local cluster; use qbd local to start, stop or extend it, or "
                     "unset QBD_DIR to change this host");

    if (needs && !(args.first = *words++))
        options_fail("specify %s", needs);
    while (*words)
        args.disks.dir[args.disks.n++] = *words++;

    if ((dirs == DIRS_REQUIRED || args.host.witness) && !args.disks.n)
        options_fail("specify the drive or directory of at least one disk");
    if (args.user[0] && !args.no_systemd)
        options_fail("--user needs --no-systemd; the units use the users qbd and qbd-manager");

    TEXT_SET(args.host.name, args.name);
    TEXT_SET(args.host.rack, args.rack);
    TEXT_SET(args.host.user, args.user);
    TEXT_SET(args.host.ip, args.address);
    args.host.systemd = !args.no_systemd;

    if (host_set_dir(&args.host, args.host_dir, &why) < 0)
        exit(command_end(argv[0], -1, &why));
}

static bool load_and_lock(void)
{
    return host_load(&args.host, &why) == 0 && host_lock(&args.host, &why) == 0;
}

int command_cluster_init(int argc, char **argv)
{
    uint64_t life_ns = 0;
    const struct option_row options[] = {
        {"certificate-life", "TIME",
         "Make the hosts' certificates valid for TIME. They renew themselves (default: 365d)",
         .duration_ns = &life_ns, .min = CERTIFICATE_LIFE_MIN_NS},
        {0},
    };
    struct command_line line = {
        .options = options,
        .shared = {host_options, format_options},
        .arguments = "DRIVE...",
        .help = "Create a cluster on this host, with a new disk on each DRIVE." ABOUT_DRIVES};
    parse(line, NULL, DIRS_REQUIRED, argc, argv);

    int err = setup_init(&args.host, &args.disks, (int64_t)(life_ns / NS_PER_S), &why);
    return command_end(argv[0], err, &why);
}

int command_cluster_join(int argc, char **argv)
{
    const struct option_row options[] = {
        {"witness", NULL,
         "Use the disks of this host only for the catalog, and for the witnesses of volumes with "
         "two replicas",
         .flag = &args.host.witness},
        {0},
    };
    struct command_line line = {
        .options = options,
        .shared = {host_options, format_options},
        .arguments = "TOKEN [DRIVE...]",
        .help = "Add this host to a cluster, with a disk on each DRIVE. A DRIVE that holds a disk "
                "of the cluster is adopted. Without a DRIVE, a new host becomes a client host. If "
                "TOKEN is -, it is read from standard input." ABOUT_DRIVES};
    parse(line, "a token from qbd cluster token", DIRS_OPTIONAL, argc, argv);
    args.disks.use = DISKS_FORMAT_OR_ADOPT;

    SECRET token = {0};
    int err = secret_take_argument("the token", args.first, &token, &why);
    if (!err)
        err = setup_join(&args.host, token.text, &args.disks, &why);
    return command_end(argv[0], err, &why);
}

int command_disk_add(int argc, char **argv)
{
    const struct option_row options[] = {
        {"replace", NULL, "Confirm that the disk which was in the directory is lost",
         .flag = &args.disks.replace},
        {0},
    };
    struct command_line line = {
        .options = options,
        .shared = {format_options},
        .arguments = "DRIVE...",
        .help =
            "Format each DRIVE as a new disk of this host, and start its replica." ABOUT_DRIVES};
    parse(line, NULL, DIRS_REQUIRED, argc, argv);
    return command_end(argv[0], setup_add_disks(&args.host, &args.disks, &why), &why);
}

int command_disk_adopt(int argc, char **argv)
{
    const struct option_row options[] = {
        {"trust-copy", NULL,
         "Let a copied disk vote without proof that it is current. With an older copy, this loses "
         "acknowledged writes",
         .flag = &args.disks.trusts_copies},
        VOLATILE_OPTION,
        {0},
    };
    struct command_line line = {
        .options = options,
        .arguments = "DRIVE...",
        .help = "Run the disk of each DRIVE on this host, with its data and its name.\vA DRIVE is "
                "a block device that qbd has formatted, or the directory of a disk. Use the "
                "command after a reinstallation, or for a disk from another host of the cluster. "
                "The replicas of "
                "a removed disk are quarantined, and qbd recover can use them."};
    parse(line, NULL, DIRS_REQUIRED, argc, argv);
    args.disks.use = DISKS_ADOPT;
    return command_end(argv[0], setup_add_disks(&args.host, &args.disks, &why), &why);
}

int command_disk_grow(int argc, char **argv)
{
    const struct option_row options[] = {
        {"capacity", "SIZE", "Limit the disk's data to SIZE bytes (default: its whole file system)",
         .size_bytes = &args.disks.format.capacity_bytes, .min = FILE_MIN_BYTES},
        {"force", NULL,
         "Continue even if a volume has no majority without this host. Such a volume pauses",
         .flag = &args.force},
        {0},
    };
    struct command_line line = {
        .options = options,
        .arguments = "DISK",
        .help = "Raise the capacity of a disk of this host, and restart its replica."};
    parse(line, "the name of the disk", DIRS_NONE, argc, argv);

    int err =
        setup_grow_disk(&args.host, args.first, args.disks.format.capacity_bytes, args.force, &why);
    return command_end(argv[0], err, &why);
}

int command_cluster_reconnect(int argc, char **argv)
{
    const struct option_row options[] = {
        {"address", "ADDRESS", "Also change the address of this host, and restart its daemons",
         .text = &args.address},
        {"manager-key", "SHA256",
         "Trust the manager with this key, and accept its address book and its certificate "
         "authority",
         .take = take_key, .flag = &args.has_key},
        {0},
    };
    struct command_line line = {
        .options = options,
        .arguments = "ADDRESS",
        .help = "Find the cluster again through the manager at ADDRESS.\vADDRESS is the IP address "
                "or DNS name of its host, with a port unless that is 7400. The command needs no "
                "leader, and the certificates may have expired."};
    parse(line, "the address of a host that runs a manager", DIRS_NONE, argc, argv);

    int err = managers_reconnect(&args.host, args.first, args.has_key ? &args.key : NULL, &why);
    return command_end(argv[0], err, &why);
}

int command_cluster_recover_manager(int argc, char **argv)
{
    const struct option_row options[] = {
        {"yes", NULL, "Do not ask for confirmation", .flag = &args.yes, .letter = 'y'},
        {0},
    };
    struct command_line line = {
        .options = options,
        .shared = {host_options},
        .arguments = "[DRIVE...]",
        .help =
            "Run a first manager on this storage host after the hosts of all managers are "
            "lost.\vThe command revokes those hosts and creates a new certificate authority. "
            "Run it on one host only. If no storage host is left, give the drives or directories "
            "of the cluster's disks. Only then do the options for a new host apply."};
    parse(line, NULL, DIRS_OPTIONAL, argc, argv);
    args.disks.use = DISKS_ADOPT;

    return command_end(argv[0], managers_recover(&args.host, &args.disks, args.yes, &why), &why);
}

int command_host_demote(int argc, char **argv)
{
    struct command_line line = {
        .help = "Remove the manager and the key of the certificate authority from this host."};
    parse(line, NULL, DIRS_NONE, argc, argv);
    return command_end(argv[0], managers_demote(&args.host, &why), &why);
}

/* It does not take the host's lock, because a drive also appears while qbd disk add has that. */
static int tend_drives(void)
{
    json_auto_t *down = json_object();
    if (host_load(&args.host, &why) < 0 || service_tend_drives(&args.host, down, &why) < 0)
        return -1;

    service_warn_of_disks(down);
    return 0;
}

int command_cluster_start(int argc, char **argv)
{
    const struct option_row options[] = {
        {"minority", NULL,
         "Serve although fewer than half of the storage hosts answer, until half answer again. "
         "This host may then admit a host or client that was removed while it was away",
         .flag = &args.minority},
        /* Only do the work of qbd-drives.service. */
        {"drives", NULL, NULL, .flag = &args.drives},
        {0},
    };
    struct command_line line = {.options = options,
                                .help =
                                    "Start the daemons of this host that do not run.\vThe "
                                    "command mounts their drives, and replaces dead mounts. A "
                                    "disk whose drive is missing or has failed is skipped with a "
                                    "warning."};
    parse(line, NULL, DIRS_NONE, argc, argv);
    if (args.drives)
        return command_end(argv[0], tend_drives(), &why);

    json_auto_t *down = json_object();
    bool is_ok = load_and_lock() && credentials_repair(&args.host, &why) == 0 &&
                 host_check_level(&args.host, &why) == 0;
    if (is_ok && args.minority)
        is_ok = host_allow_minority(&args.host, &why) == 0;

    /* The start leaves out removed disks, so it needs the latest removals. */
    if (is_ok)
        service_await_removals(&args.host);

    /* A disk that does not start is only a warning if its drive is at fault. */
    is_ok = is_ok && service_start_and_catch_up(&args.host, down, &why) == 0 &&
            service_require_drive_faults(&args.host, down, &why) == 0;
    if (is_ok)
        service_warn_of_disks(down);

    if (is_ok && args.minority)
        printf(
            "Within seconds, %s serves without half of the storage hosts. That ends when half of "
            "them answer again. Each volume still needs its own majority.\n",
            args.host.name);
    return command_end(argv[0], is_ok ? 0 : -1, &why);
}

int command_cluster_stop(int argc, char **argv)
{
    struct command_line line = {
        .help = "Stop the daemons of this host. The other hosts keep running. The volumes that "
                "this host has attached wait until qbd cluster start."};
    parse(line, NULL, DIRS_NONE, argc, argv);

    if (run_is_active(&args.host)) {
        why_set(&why, "qbd cluster run would start the daemons again; stop its container instead");
        return command_end(argv[0], -1, &why);
    }

    return command_end(argv[0], load_and_lock() ? service_stop_all(&args.host, &why) : -1, &why);
}

static const struct option_row foreground_options[] = {
    {"ready-file", "FILE", "Keep FILE while the daemons run and the replicas have caught up",
     .text = &args.ready_file},
    {"kubernetes", NULL, NULL /* for the Helm chart */, .flag = &args.kubernetes},
    {0},
};

static void parse_run_of_joined_host(int argc, char **argv)
{
    struct command_line line = {
        .options = foreground_options,
        .help = "Run the daemons of this host in the foreground, as process 1 of a container.\vThe "
                "command restarts dead daemons, and prints their logs. On SIGTERM, it waits up to "
                "10 minutes for the host's turn, as qbd host restart does, and then stops them. "
                "The host must have joined with --no-systemd."};
    parse(line, NULL, DIRS_NONE, argc, argv);
}

/* Only a pod founds or joins the cluster, so only it takes the options for a new host and disk. */
static void parse_run_of_pod(int argc, char **argv)
{
    struct command_line line = {
        .options = foreground_options,
        .shared = {host_options, format_options},
        .arguments = "--kubernetes [DIRECTORY]",
        .help = "Found or join the cluster of the Helm chart's pods, and run the daemons of this "
                "node.\vOnly the chart runs this command. A storage pod has a DIRECTORY."};
    parse(line, NULL, DIRS_OPTIONAL, argc, argv);

    if (args.disks.n > 1)
        options_fail("--kubernetes takes only one directory");
    if (args.name[0] || !args.no_systemd)
        options_fail("--kubernetes needs --no-systemd, and takes the name from the node");
}

int command_cluster_run(int argc, char **argv)
{
    bool is_in_pod = argc > 1 && strcmp(argv[1], "--kubernetes") == 0;
    if (is_in_pod)
        parse_run_of_pod(argc, argv);
    else
        parse_run_of_joined_host(argc, argv);
    if (args.kubernetes && !is_in_pod)
        options_fail("--kubernetes must be the first option");

    struct pod pod = {.is_storage = args.disks.n > 0};
    struct run_options run = {args.ready_file, args.kubernetes ? &pod : NULL, &args.disks};
    args.disks.use = DISKS_FORMAT_OR_ADOPT;
    args.disks.is_strict = false; /* The chart's values apply only to new disks. */
    log_open("qbd cluster run", LOG_INFO);
    return command_end(argv[0], run_host(&args.host, &run, &why), &why);
}

int command_host_promote(int argc, char **argv)
{
    struct command_line line = {
        .help = "Run a manager on this storage host.\vUse it after you have removed a host that "
                "ran a manager. A cluster has three managers, or a fourth if those are in one "
                "rack. The host receives the key of the cluster's certificate authority."};
    parse(line, NULL, DIRS_NONE, argc, argv);
    return command_end(argv[0], setup_promote(&args.host, &why), &why);
}

int command_host_restart(int argc, char **argv)
{
    const struct option_row options[] = {
        {"force", NULL,
         "Restart even if a volume has no majority without this host. Such a volume pauses",
         .flag = &args.force},
        {"yes", NULL, "Restart without a question, even if that cuts off a writer",
         .flag = &args.yes, .letter = 'y'},
        {0},
    };
    struct command_line line = {
        .options = options,
        .help = "Restart the daemons of this host while the volumes stay in use.\vThe command "
                "waits until qbd host ok-to-stop agrees, restarts one daemon after the other, and "
                "waits until the replicas have caught up. Hosts take turns, so you can start it on "
                "all hosts at once. A volume with a single replica on this host needs --force. A "
                "disk that is already down and does not start is skipped with a warning. If the "
                "restart would cut off a writer, the command asks on a terminal. Without a "
                "terminal, it then exits with 3, unless you add --yes."};
    parse(line, NULL, DIRS_NONE, argc, argv);
    if (!load_and_lock())
        return command_end(argv[0], -1, &why);

    struct disruption d = {.host = args.host.name, .action = "restart", .has_yes = args.yes};
    int status = command_end(argv[0], restart_host(&args.host, args.force, &d, &why), &why);
    disruption_clear(&d);
    return d.has_refused ? DISRUPTION_EXIT_STATUS : status;
}

int command_cluster_renew(int argc, char **argv)
{
    const struct option_row options[] = {
        /* Only create the operator key. */
        {"prepare", NULL, NULL, .flag = &args.prepare},
        {"watch", NULL,
         "Keep running, and renew whenever that is due. Every host already runs this",
         .flag = &args.watch},
        {0},
    };
    struct command_line line = {.options = options,
                                .help = "Renew the certificate of this host now."};
    parse(line, NULL, DIRS_NONE, argc, argv);

    if (host_load(&args.host, &why) < 0)
        return command_end(argv[0], -1, &why);

    if (args.prepare)
        return command_end(argv[0], operator_key_prepare(&args.host, &why), &why);
    if (!args.watch)
        return command_end(argv[0], credentials_renew(&args.host, &why), &why);

    log_open(HOST_RENEWER, LOG_INFO);
    if (args.host.user[0] && !args.host.systemd && daemon_become(args.host.user, NULL) < 0)
        return 1;

    daemon_tell_ready();
    agent_run(&args.host);
}
