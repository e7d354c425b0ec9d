/* SPDX-License-Identifier: Apache-2.0 */
/* The command lines of the commands that change this host. The other files have their steps. */
#include "tools/qbd/setup/command.h"

#include <stdlib.h>

#include "base/daemon/daemon.h"
#include "base/proto/disk_class.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/qbd/setup/credentials.h"
#include "tools/qbd/setup/managers.h"
#include "tools/qbd/setup/operator_key.h"
#include "tools/qbd/setup/reporter.h"
#include "tools/qbd/setup/restart.h"
#include "tools/qbd/setup/service.h"
#include "tools/qbd/setup/setup.h"

#define CERTIFICATE_LIFE_MIN_NS (10 * NS_PER_S)

struct arguments {
    const struct argp_child *groups; /* The shared options that the command takes. */
    const char *needs; /* Describes the argument that comes before any DIR, or is NULL. */
    enum { DIRS_NONE, DIRS_OPTIONAL, DIRS_REQUIRED } dirs;
    const char *host_dir, *first;
    struct host host;
    struct new_disks disks;
    uint64_t certificate_life_ns;
    struct pki_digest key;
    bool has_key, watch, prepare, force, yes, minority;
};

enum {
    OPT_ROOT = 256,
    OPT_DIR,
    OPT_NAME,
    OPT_RACK,
    OPT_ADDRESS,
    OPT_FIXED,
    OPT_NO_SYSTEMD,
    OPT_USER,
    OPT_WAL,
    OPT_EXTENT,
    OPT_CAPACITY,
    OPT_SHARDS,
    OPT_CLASS,
    OPT_LIFE,
    OPT_REPLACE,
    OPT_WATCH,
    OPT_PREPARE,
    OPT_KEY,
    OPT_WITNESS,
    OPT_MINORITY,
    OPT_FORCE
};

static const struct argp_option root_options[] = {
    {"root", OPT_ROOT, "DIR", 0,
     "Use DIR for this host's files (default: $QBD_ROOT, or " HOST_DIR_DEFAULT ")", 0},
    {"dir", OPT_DIR, "DIR", OPTION_HIDDEN, NULL, 0},
    {0},
};

static const struct argp_option host_options[] = {
    {"name", OPT_NAME, "NAME", 0, "Set the host's name in the cluster (default: its host name)", 0},
    {"rack", OPT_RACK, "NAME", 0, "Set the host's rack, so that replicas are spread over racks", 0},
    {"address", OPT_ADDRESS, "ADDRESS", 0,
     "Set the IP address or DNS name at which other hosts reach this host (default: detect it)", 0},
    {"fixed-address", OPT_FIXED, NULL, 0,
     "Listen only on that address (default: listen on all addresses, and follow a change)", 0},
    {"no-systemd", OPT_NO_SYSTEMD, NULL, 0, "Start the daemons directly instead of as units", 0},
    {"user", OPT_USER, "NAME", 0,
     "With --no-systemd, run the daemons as this user, and the manager as NAME-manager if that "
     "user exists",
     0},
    {0},
};

static const struct argp_option format_options[] = {
    {"capacity", OPT_CAPACITY, "SIZE", 0,
     "Limit the data of each new disk to SIZE bytes (default: its whole file system)", 0},
    {"class", OPT_CLASS, "CLASS", 0, "Set the class of each new disk (default: detect ssd or hdd)",
     0},
    {"wal-size", OPT_WAL, "SIZE", 0,
     "Set the size of each write-ahead log (default: 1G, or less on a small witness disk)", 0},
    {"extent-size", OPT_EXTENT, "SIZE", 0,
     "Set the size of each extent file (default: 64M to 64G, by the capacity)", 0},
    {"shards", OPT_SHARDS, "N", 0,
     "Give each new disk N shards and threads (default: 1 to 4, by the host and the disk)", 0},
    {0},
};

static void take_name(struct argp_state *state, const char *arg, char to[NAME_MAX_BYTES])
{
    text_set(to, arg, NAME_MAX_BYTES);
    if (!name_is_valid(arg))
        usage_error(state, "'%s' is not a valid name; " NAME_RULE, to);
}

static void take_class(struct argp_state *state, const char *arg, char to[DISK_CLASS_BYTES])
{
    text_set(to, arg, DISK_CLASS_BYTES);
    if (!class_is_valid(arg))
        usage_error(state, "--class is not valid; " CLASS_RULE);
}

static void take_size(struct argp_state *state, const char *arg, uint64_t *ret_bytes)
{
    if (parse_size(arg, ret_bytes) < 0 || *ret_bytes < UINT64_C(64) << 20)
        usage_error(state, "'%s' is not a size of at least 64M (use 512M, 1G, ...)", arg);
}

static error_t parse_option(int key, char *arg, struct argp_state *state)
{
    struct arguments *a = state->input;
    switch (key) {
    case OPT_ROOT:
        a->host_dir = arg;
        return 0;
    case OPT_DIR:
        usage_error(state,
                    "--dir names a local cluster; use qbd local to start, stop or extend it");
        return 0;
    case OPT_NAME:
        take_name(state, arg, a->host.name);
        return 0;
    case OPT_RACK:
        take_name(state, arg, a->host.rack);
        return 0;
    case OPT_USER:
        take_name(state, arg, a->host.user);
        return 0;
    case OPT_ADDRESS:
        TEXT_SET(a->host.ip, arg);
        return 0;
    case OPT_FIXED:
        a->host.fixed_address = true;
        return 0;
    case OPT_NO_SYSTEMD:
        a->host.systemd = false;
        return 0;
    case OPT_WAL:
        take_size(state, arg, &a->disks.format.wal_bytes);
        return 0;
    case OPT_EXTENT:
        take_size(state, arg, &a->disks.format.extent_bytes);
        return 0;
    case OPT_CAPACITY:
        take_size(state, arg, &a->disks.format.capacity_bytes);
        return 0;
    case OPT_SHARDS:
        if (parse_size(arg, &a->disks.format.shards) < 0 || a->disks.format.shards < 1 ||
            a->disks.format.shards > REACTORS_MAX)
            usage_error(state, "--shards: '%s' is not a number from 1 to %u", arg, REACTORS_MAX);
        return 0;
    case OPT_CLASS:
        take_class(state, arg, a->disks.format.disk_class);
        return 0;
    case OPT_LIFE:
        if (parse_duration(arg, &a->certificate_life_ns) < 0 ||
            a->certificate_life_ns < CERTIFICATE_LIFE_MIN_NS)
            usage_error(state, "'%s' is not a duration of at least 10s (use 12h, 90d, ...)", arg);
        return 0;
    case OPT_REPLACE:
        a->disks.replace = true;
        return 0;
    case OPT_KEY:
        a->has_key = pki_digest_parse(arg, &a->key);
        if (!a->has_key)
            usage_error(state,
                        "--manager-key needs the 64 digits from qbd cluster recover-manager");
        return 0;
    case 'y':
        a->yes = true;
        return 0;
    case OPT_WITNESS:
        a->host.witness = true;
        return 0;
    case OPT_PREPARE:
        a->prepare = true;
        return 0;
    case OPT_WATCH:
        a->watch = true;
        return 0;
    case OPT_MINORITY:
        a->minority = true;
        return 0;
    case OPT_FORCE:
        a->force = true;
        return 0;
    default:
        return ARGP_ERR_UNKNOWN;
    }
}

static const struct argp root_argp = {.options = root_options, .parser = parse_option},
                         host_argp = {.options = host_options, .parser = parse_option},
                         format_argp = {.options = format_options, .parser = parse_option};
static const struct argp_child for_any[] = {{.argp = &root_argp}, {0}};
static const struct argp_child for_disks[] = {{.argp = &root_argp}, {.argp = &format_argp}, {0}};
static const struct argp_child for_host[] = {
    {.argp = &root_argp}, {.argp = &format_argp}, {.argp = &host_argp}, {0}};

static bool is_set(const char *variable)
{
    const char *value = getenv(variable);
    return value && *value;
}

static error_t parse_command(int key, char *arg, struct argp_state *state)
{
    struct arguments *a = state->input;
    switch (key) {
    case ARGP_KEY_INIT:
        arguments_quiet(state);
        for (unsigned i = 0; a->groups[i].argp; i++)
            state->child_inputs[i] = a;
        return 0;
    case ARGP_KEY_ARG:
        if (a->needs && !a->first)
            a->first = arg;
        else if (a->dirs != DIRS_NONE && a->disks.n < NEW_DISKS_MAX)
            a->disks.dir[a->disks.n++] = arg;
        else
            usage_error(state, "unexpected argument '%s'", arg);
        return 0;
    case ARGP_KEY_END:
        /* The user may mean the local cluster, and must not stop this host's real daemons. */
        if (is_set("QBD_DIR") && !a->host_dir)
            usage_error(state, "QBD_DIR names a local cluster; use qbd local to start, stop or "
                               "extend it, or unset QBD_DIR to change this host");
        if (a->needs && !a->first)
            usage_error(state, "specify %s", a->needs);
        if ((a->dirs == DIRS_REQUIRED || a->host.witness) && !a->disks.n)
            usage_error(state, "specify the directory of at least one disk");
        if (a->host.user[0] && a->host.systemd)
            usage_error(state,
                        "--user needs --no-systemd; the units use the users qbd and qbd-manager");
        return 0;
    default:
        return parse_option(key, arg, state);
    }
}

static int parse(struct argp argp, int argc, char **argv, struct arguments *a, struct why *why)
{
    argp.parser = parse_command;
    argp.children = a->groups;
    a->host.systemd = true;
    parse_arguments(&argp, argc, argv, a);
    return host_set_dir(&a->host, a->host_dir, why);
}

int command_cluster_init(int argc, char **argv)
{
    static const struct argp_option options[] = {
        {"certificate-life", OPT_LIFE, "TIME", 0,
         "Make the hosts' certificates valid for TIME. They renew themselves (default: 365d)", 0},
        {0},
    };
    struct argp argp = {.options = options,
                        .args_doc = "DIR...",
                        .doc = "Create a cluster on this host, with a new disk in each DIR."};
    struct arguments a = {.groups = for_host,
                          .dirs = DIRS_REQUIRED,
                          .certificate_life_ns = PKI_HOST_DAYS * PKI_DAY_S * NS_PER_S};
    struct why why;
    int err = parse(argp, argc, argv, &a, &why);
    if (!err)
        err = setup_init(&a.host, &a.disks, (int64_t)(a.certificate_life_ns / NS_PER_S), &why);
    return command_end(argv[0], err, &why);
}

int command_cluster_join(int argc, char **argv)
{
    static const struct argp_option options[] = {
        {"witness", OPT_WITNESS, NULL, 0,
         "Use the disks of this host only for the catalog, and for the witnesses of volumes with "
         "two replicas",
         0},
        {0},
    };
    struct argp argp = {.options = options,
                        .args_doc = "TOKEN [DIR...]",
                        .doc =
                            "Add this host to a cluster, with a disk in each DIR. A DIR that holds "
                            "a disk of the cluster is adopted. Without a DIR, a new host becomes "
                            "a client host. If TOKEN is -, it is read from standard input."};
    struct arguments a = {.groups = for_host,
                          .needs = "a token from qbd cluster token",
                          .dirs = DIRS_OPTIONAL,
                          .disks.use = DISKS_FORMAT_OR_ADOPT};
    struct why why;
    char line[JOIN_TOKEN_TEXT_MAX];
    int err = parse(argp, argc, argv, &a, &why);
    if (!err && strcmp(a.first, "-") == 0 && fgets(line, sizeof line, stdin)) {
        line[strcspn(line, "\r\n")] = 0;
        a.first = line;
    }
    return command_end(argv[0], err ? err : setup_join(&a.host, a.first, &a.disks, &why), &why);
}

int command_disk_add(int argc, char **argv)
{
    static const struct argp_option options[] = {
        {"replace", OPT_REPLACE, NULL, 0, "Confirm that the disk which was in DIR is lost", 0},
        {0},
    };
    struct argp argp = {.options = options,
                        .args_doc = "DIR...",
                        .doc =
                            "Format each DIR as a new disk of this host, and start its replica."};
    struct arguments a = {.groups = for_disks, .dirs = DIRS_REQUIRED};
    struct why why;
    int err = parse(argp, argc, argv, &a, &why);
    return command_end(argv[0], err ? err : setup_add_disks(&a.host, &a.disks, &why), &why);
}

int command_disk_adopt(int argc, char **argv)
{
    struct argp argp = {
        .args_doc = "DIR...",
        .doc = "Run the disk in each DIR on this host, with its data and its name.\v"
               "Use it after a reinstallation, or for a disk from another host of the cluster. The "
               "replicas of a removed disk are quarantined, and qbd recover can use them."};
    struct arguments a = {.groups = for_any, .dirs = DIRS_REQUIRED, .disks.use = DISKS_ADOPT};
    struct why why;
    int err = parse(argp, argc, argv, &a, &why);
    return command_end(argv[0], err ? err : setup_add_disks(&a.host, &a.disks, &why), &why);
}

int command_disk_grow(int argc, char **argv)
{
    static const struct argp_option options[] = {
        {"capacity", OPT_CAPACITY, "SIZE", 0,
         "Limit the disk's data to SIZE bytes (default: its whole file system)", 0},
        {"force", OPT_FORCE, NULL, 0,
         "Continue even if a volume has no majority without this host. Such a volume pauses", 0},
        {0},
    };
    struct argp argp = {.options = options,
                        .args_doc = "DISK",
                        .doc =
                            "Raise the capacity of a disk of this host, and restart its replica."};
    struct arguments a = {.groups = for_any, .needs = "the name of the disk"};
    struct why why;
    int err = parse(argp, argc, argv, &a, &why);
    if (!err)
        err = setup_grow_disk(&a.host, a.first, a.disks.format.capacity_bytes, a.force, &why);
    return command_end(argv[0], err, &why);
}

int command_cluster_reconnect(int argc, char **argv)
{
    static const struct argp_option options[] = {
        {"address", OPT_ADDRESS, "ADDRESS", 0,
         "Also change the address of this host, and restart its daemons", 0},
        {"manager-key", OPT_KEY, "SHA256", 0,
         "Trust the manager with this key, and accept its address book and its certificate "
         "authority",
         0},
        {0},
    };
    struct argp argp = {
        .options = options,
        .args_doc = "ADDRESS",
        .doc = "Find the cluster again through the manager at ADDRESS.\v"
               "ADDRESS is the IP address or DNS name of its host, with a port unless that is "
               "7400. The command needs no leader, and the certificates may have expired."};
    struct arguments a = {.groups = for_any, .needs = "the address of a host that runs a manager"};
    struct why why;
    int err = parse(argp, argc, argv, &a, &why);
    if (!err)
        err = managers_reconnect(&a.host, a.first, a.has_key ? &a.key : NULL, &why);
    return command_end(argv[0], err, &why);
}

int command_cluster_recover_manager(int argc, char **argv)
{
    static const struct argp_child groups[] = {{.argp = &root_argp}, {.argp = &host_argp}, {0}};
    static const struct argp_option options[] = {
        {"yes", 'y', NULL, 0, "Do not ask for confirmation", 0},
        {0},
    };
    struct argp argp = {
        .options = options,
        .args_doc = "[DIR...]",
        .doc =
            "Run a first manager on this storage host after the hosts of all managers are lost.\v"
            "The command revokes those hosts and creates a new certificate authority. Run it on "
            "one host only. If no storage host is left, give the disks of the cluster as DIR. Only "
            "then do the options for a new host apply."};
    struct arguments a = {.groups = groups, .dirs = DIRS_OPTIONAL, .disks.use = DISKS_ADOPT};
    struct why why;
    int err = parse(argp, argc, argv, &a, &why);
    return command_end(argv[0], err ? err : managers_recover(&a.host, &a.disks, a.yes, &why), &why);
}

int command_host_demote(int argc, char **argv)
{
    struct argp argp = {
        .doc = "Remove the manager and the key of the certificate authority from this host."};
    struct arguments a = {.groups = for_any};
    struct why why;
    int err = parse(argp, argc, argv, &a, &why);
    return command_end(argv[0], err ? err : managers_demote(&a.host, &why), &why);
}

int command_cluster_start(int argc, char **argv)
{
    static const struct argp_option options[] = {
        {"minority", OPT_MINORITY, NULL, 0,
         "Serve although fewer than half of the storage hosts answer, until half answer again. "
         "This "
         "host may then admit a host or client that was removed while it was away",
         0},
        {0},
    };
    struct argp argp = {.options = options,
                        .doc = "Start the daemons of this host that do not run."};
    struct arguments a = {.groups = for_any};
    struct why why;
    bool good = parse(argp, argc, argv, &a, &why) == 0 && host_load(&a.host, &why) == 0 &&
                host_lock(&a.host, &why) == 0 && credentials_repair(&a.host, &why) == 0 &&
                host_check_level(&a.host, &why) == 0 &&
                (!a.minority || host_allow_minority(&a.host, &why) == 0) &&
                service_start_all(&a.host, &why) == 0;
    if (good && a.minority)
        printf(
            "Within seconds, %s serves without half of the storage hosts. That ends when half of "
            "them answer again. Each volume still needs its own majority.\n",
            a.host.name);
    return command_end(argv[0], good ? 0 : -1, &why);
}

int command_cluster_stop(int argc, char **argv)
{
    struct argp argp = {
        .doc = "Stop the daemons of this host. The other hosts keep running. The volumes that "
               "this host has attached wait until qbd cluster start."};
    struct arguments a = {.groups = for_any};
    struct why why;
    bool good = parse(argp, argc, argv, &a, &why) == 0 && host_load(&a.host, &why) == 0 &&
                host_lock(&a.host, &why) == 0;
    return command_end(argv[0], good ? service_stop_all(&a.host, &why) : -1, &why);
}

int command_host_promote(int argc, char **argv)
{
    struct argp argp = {.doc = "Run a manager on this storage host.\v"
                               "Use it after you have removed a host that ran a manager. A cluster "
                               "has three managers, or a fourth if those are in one rack. The host "
                               "receives the key of the cluster's certificate authority."};
    struct arguments a = {.groups = for_any};
    struct why why;
    bool good = parse(argp, argc, argv, &a, &why) == 0;
    return command_end(argv[0], good ? setup_promote(&a.host, &why) : -1, &why);
}

int command_host_restart(int argc, char **argv)
{
    static const struct argp_option options[] = {
        {"force", OPT_FORCE, NULL, 0,
         "Restart even if a volume has no majority without this host. Such a volume pauses", 0},
        {0},
    };
    struct argp argp = {
        .options = options,
        .doc = "Restart the daemons of this host while the volumes stay in use.\v"
               "The command waits until qbd host ok-to-stop agrees, restarts one daemon after the "
               "other, and waits until the replicas have caught up. Hosts take turns, so you can "
               "start it on all hosts at once. A volume with a single replica on this host needs "
               "--force."};
    struct arguments a = {.groups = for_any};
    struct why why;
    bool good = parse(argp, argc, argv, &a, &why) == 0 && host_load(&a.host, &why) == 0 &&
                host_lock(&a.host, &why) == 0;
    return command_end(argv[0], good ? restart_host(&a.host, a.force, &why) : -1, &why);
}

int command_cluster_renew(int argc, char **argv)
{
    static const struct argp_option options[] = {
        {"prepare", OPT_PREPARE, NULL, OPTION_HIDDEN, "Only create the operator key", 0},
        {"watch", OPT_WATCH, NULL, 0,
         "Keep running, and renew whenever that is due. Every host already runs this", 0},
        {0},
    };
    struct argp argp = {.options = options, .doc = "Renew the certificate of this host now."};
    struct arguments a = {.groups = for_any};
    struct why why;
    if (parse(argp, argc, argv, &a, &why) < 0 || host_load(&a.host, &why) < 0)
        return command_end(argv[0], -1, &why);
    if (a.prepare)
        return command_end(argv[0], operator_key_prepare(&a.host, &why), &why);
    if (!a.watch)
        return command_end(argv[0], credentials_renew(&a.host, &why), &why);
    log_open(HOST_RENEWER, LOG_INFO);
    if (a.host.user[0] && !a.host.systemd && daemon_become(a.host.user, NULL) < 0)
        return 1;
    daemon_tell_ready();
    reporter_start(&a.host);
    credentials_watch(&a.host);
}
