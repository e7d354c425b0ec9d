/* SPDX-License-Identifier: Apache-2.0 */
/* The command line of qbd local, and its subcommands that only look up, signal or wipe a daemon. */
#include "tools/qbd/local/local.h"

#include "base/daemon/daemon.h"
#include "base/util/parse.h"
#include "tools/lib/common/outcome.h"
#include "tools/lib/common/terminal.h"

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#define SIGNAL_TIMEOUT_MS 10000
#define LEASE_MS_MIN 100u
#define LEASE_MS_MAX 600000u
#define FILE_SIZE_MAX (UINT64_C(64) << 30)
#define FILE_SIZE_UNIT (UINT64_C(1) << 20)

struct command {
    const char *name;
    unsigned options; /* the GIVEN_* bits of the options that the command accepts */
    bool takes_name;
    bool changes; /* runs under the directory's lock */
    int (*run)(struct local_dir *d, const struct local_args *a, struct why *why);
};

static int local_stop(struct local_dir *d, const struct local_args *a, struct why *why)
{
    /* The replicas stop last, because managers and front ends cannot release their volumes without
     * them. The first of a kind stops last, because it is usually the leader or the holder. */
    const struct local_kind *order[] = {&local_manager, &local_frontend, &local_replica};
    outcome_if_interrupted(
        "some daemons may be stopped or stopping. Run the same command again to stop the rest");

    int err = 0;
    for (size_t i = 0; i < ARRAY_LEN(order); i++)
        for (uint32_t k = d->n; k-- > 0;)
            if (d->component[k].kind == order[i] &&
                service_stop_node(&d->host, &d->component[k].node, /* for_good */ false, why) < 0)
                err = -1;

    if (!err)
        local_dir_unlink_run(d);
    return err;
}

static int local_pid(struct local_dir *d, const struct local_args *a, struct why *why)
{
    const struct local_component *c = local_find(d, a->name, why);
    if (!c)
        return -1;
    struct process p = local_process(d, c);
    if (p.state == PROCESS_GONE)
        return why_set(why, "%s is not running", a->name);
    printf("%d\n", (int)p.pid);
    return 0;
}

static int print_uri(struct local_dir *d, const struct local_args *a, struct why *why)
{
    char uri[LOCAL_URI_MAX];
    if (local_uri(d, a->given & GIVEN_VOLUME ? a->volume : d->volume, uri, why) < 0)
        return -1;
    printf("%s\n", uri);
    return 0;
}

static int kill_named(struct local_dir *d, const struct local_args *a, struct why *why)
{
    bool all = strcmp(a->name, "all") == 0;
    const struct local_component *only = all ? NULL : local_find(d, a->name, why);
    if (!all && !only)
        return -1;

    local_for_each(c, d)
        if ((all || c == only) && local_process(d, c).state != PROCESS_GONE)
            return local_kill(d, only, why);
    return all ? why_set(why, "no daemon of %s is running", d->host.dir)
               : why_set(why, "%s is not running", a->name);
}

static int signal_one(struct local_dir *d, const char *name, int signal, enum process_state want,
                      struct why *why)
{
    const struct local_component *c = local_find(d, name, why);
    if (!c)
        return -1;

    struct process p = local_process(d, c);
    int e = process_signal(&p, signal);
    if (e)
        return e == -ESRCH
                   ? why_set(why, "%s is not running", name)
                   : why_set(why, "cannot signal %s (pid %d): %s", name, (int)p.pid, strerror(-e));

    /* Each thread receives the signal at a different time, so wait for the new state. */
    for (uint64_t until = clock_now_ms() + SIGNAL_TIMEOUT_MS; local_process(d, c).state != want;
         clock_sleep_ms(1))
        if (clock_now_ms() > until)
            return why_set(why, "%s (pid %d) has not reacted to the signal yet; it may still do so",
                           name, (int)p.pid);
    return 0;
}

static int local_pause(struct local_dir *d, const struct local_args *a, struct why *why)
{
    return signal_one(d, a->name, SIGSTOP, PROCESS_PAUSED, why);
}

static int local_resume(struct local_dir *d, const struct local_args *a, struct why *why)
{
    return signal_one(d, a->name, SIGCONT, PROCESS_RUNNING, why);
}

/* Warns if the disks of a cluster may have lost a majority of a volume. This is not an error,
 * because the user may destroy the data deliberately. */
static void warn_of_majority(const struct local_dir *d, const char *wiped)
{
    uint32_t kept = 0, n = 0;
    struct node disk, current;

    /* The book may have several identities with one name. Only the current one has the data. */
    for (uint32_t cursor = 0; book_next(d->cluster.book, ROLE_REPLICA, &cursor, &disk); n++) {
        bool has_data = strcmp(disk.name, wiped) != 0 && local_replica_formatted(d, disk.name);
        kept += has_data && book_find_name(d->cluster.book, disk.name, &current) &&
                uuid_equal(&current.identity, &disk.identity);
    }

    if (d->created && (n - kept > 1 || n < 3))
        fprintf(stderr,
                "qbd: warning: %u of %u disks keep their data; a volume with fewer than a majority "
                "of its copies on them is lost\n",
                kept, n);
}

static int local_wipe(struct local_dir *d, const struct local_args *a, struct why *why)
{
    const struct local_component *c = local_find(d, a->name, why);
    if (!c)
        return -1;
    if (c->kind != &local_replica)
        return why_set(why, "%s is not a replica, so it has no data to wipe", a->name);

    struct process p = local_process(d, c);
    if (p.state != PROCESS_GONE)
        return why_set(why, "%s is running (pid %d); stop it first", a->name, (int)p.pid);

    warn_of_majority(d, a->name);

    /* Rename the directory first, so that a replica never starts on a partly removed directory. An
     * empty ".wiped" directory remains to record that the data was removed on purpose. */
    struct host_path data = host_path(&d->host, "data/%s", a->name),
                     wiped = host_path(&d->host, "data/%s.wiped", a->name);
    static const char unfinished[] =
        "some or all of the replica's data may be deleted. Run the same command again to finish";
    outcome_if_interrupted("%s", unfinished);
    int err = command_remove_tree(wiped.s);
    if (err)
        return why_set(why, "cannot remove %s, which an earlier wipe left: %s", wiped.s,
                       strerror(-err));

    err = rename(data.s, wiped.s) < 0 ? errno : 0;
    if (err && err != ENOENT && err != EBUSY)
        return why_set(why, "cannot rename %s: %s; nothing was changed", data.s, strerror(err));
    bool is_mount_point = err == EBUSY; /* it can be emptied, but neither renamed nor removed */
    const char *to_remove = is_mount_point ? data.s : wiped.s;
    err = command_remove_tree(to_remove);
    if (err && !(is_mount_point && err == -EBUSY))
        return why_set(why, "cannot remove %s: %s; %s", to_remove, strerror(-err), unfinished);

    return mkdir(wiped.s, 0755) < 0
               ? why_set(why, "cannot create %s: %s; %s", wiped.s, strerror(errno), unfinished)
               : 0;
}

enum {
    RUN_OPTIONS = GIVEN_TIMEOUT | GIVEN_LOG_LEVEL | GIVEN_NO_POLLING | GIVEN_BIN_DIR,
    START_OPTIONS = GIVEN_REPLICAS | GIVEN_NBDSERVERS | GIVEN_VOLUME | GIVEN_SIZE | GIVEN_LISTEN |
                    GIVEN_WAL_SIZE | GIVEN_EXTENT_SIZE | GIVEN_THREADS | GIVEN_LEASE | GIVEN_TLS |
                    GIVEN_MANAGERS | GIVEN_CAPACITY | RUN_OPTIONS,
};

static const struct command commands[] = {
    {"start", START_OPTIONS, false, false, NULL},
    {"stop", 0, false, true, local_stop},
    {"status", GIVEN_JSON | GIVEN_WIDE, false, false, local_status},
    {"pid", 0, true, false, local_pid},
    {"uri", GIVEN_VOLUME, false, false, print_uri},
    {"kill", 0, true, false, kill_named},
    {"pause", 0, true, false, local_pause},
    {"resume", 0, true, false, local_resume},
    {"restart", RUN_OPTIONS, true, true, local_restart},
    {"wipe", 0, true, true, local_wipe},
    {"add", RUN_OPTIONS, true, true, local_add},
};

static uint32_t timeout_s = 60;
static struct local_args args = {.volume = "vol0",
                                 .n_replicas = 3,
                                 .n_nbdservers = 1,
                                 .n_managers = 1,
                                 .shape = {.size_bytes = UINT64_C(1) << 30,
                                           .disk.wal_bytes = UINT64_C(512) << 20,
                                           .disk.extent_bytes = UINT64_C(256) << 20,
                                           .disk.shards = 1,
                                           .lease_ms = LEASE_DEFAULT_MS}};

static void check_listen(const char *arg)
{
    if (strlen(arg) >= ADDRESS_MAX_BYTES)
        options_fail("--listen %.40s... is too long (up to %d bytes)", arg,
                     (int)ADDRESS_MAX_BYTES - 1);
    const char *path = parse_unix_path(arg);
    struct host_port parts;
    if (path && path[0] != '/')
        options_fail("the path in --listen %s must be absolute", arg);
    if (!path && parse_host_port(arg, &parts) < 0)
        options_fail("--listen must be unix:PATH, HOST:PORT or [V6]:PORT with a port up to 65535, "
                     "not \"%s\"",
                     arg);
}

static const struct option_row options[] = {
    {"dir", "DIR",
     "Keep the cluster's state, logs, process IDs and data in DIR (default: $QBD_DIR)",
     .text = &args.dir},
    {"replicas", "N",
     "Run N replicas, each with its own disk. Two get a third as their witness (for start; "
     "default: 3)",
     .u64 = &args.n_replicas, .min = 1, .max = LOCAL_REPLICAS_MAX, .bit = GIVEN_REPLICAS},
    {"managers", "N", "Run N managers (for start; default: 1)", .u64 = &args.n_managers, .min = 1,
     .max = LOCAL_MANAGERS_MAX, .bit = GIVEN_MANAGERS},
    {"capacity", "SIZE",
     "Limit each disk to SIZE bytes, not counting its write-ahead log (for start; default: no "
     "limit)",
     .size_bytes = &args.shape.disk.capacity_bytes, .min = 1, .bit = GIVEN_CAPACITY},
    {"nbdservers", "N", "Run N front ends (for start; default: 1)", .u64 = &args.n_nbdservers,
     .min = 1, .max = LOCAL_FRONTENDS_MAX, .bit = GIVEN_NBDSERVERS},
    {"volume", "NAME",
     "Name the volume (for start, default: vol0; for uri, default: the first volume)",
     .text = &args.volume, .bit = GIVEN_VOLUME},
    {"size", "SIZE", "Set the volume's size in bytes, a multiple of 4K (for start; default: 1G)",
     .size_bytes = &args.shape.size_bytes, .min = BLOCK_SIZE, .multiple = BLOCK_SIZE,
     .bit = GIVEN_SIZE},
    {"listen", "ADDRESS",
     "Make the first front end listen on unix:PATH (absolute), HOST:PORT or [V6]:PORT. Port 0 "
     "selects a free port (for start; default: a socket in DIR, or 127.0.0.1:0 with --tls)",
     .text = &args.listen, .take = check_listen, .bit = GIVEN_LISTEN},
    {"wal-size", "SIZE",
     "Set the size of each write-ahead log, a multiple of 1M from 64M to 64G (for start; default: "
     "512M)",
     .size_bytes = &args.shape.disk.wal_bytes, .min = LOCAL_FILE_SIZE_MIN, .max = FILE_SIZE_MAX,
     .multiple = FILE_SIZE_UNIT, .bit = GIVEN_WAL_SIZE},
    {"extent-size", "SIZE",
     "Set the size of each extent file, a multiple of 1M from 64M to 64G (for start; default: "
     "256M)",
     .size_bytes = &args.shape.disk.extent_bytes, .min = LOCAL_FILE_SIZE_MIN, .max = FILE_SIZE_MAX,
     .multiple = FILE_SIZE_UNIT, .bit = GIVEN_EXTENT_SIZE},
    {"threads", "N",
     "Give each daemon up to N threads, and each replica N shards. Each shard has its own "
     "write-ahead log and extents (for start; default: 1)",
     .u64 = &args.shape.disk.shards, .min = 1, .max = LOCAL_THREADS_MAX, .bit = GIVEN_THREADS},
    {"lease-ms", "MS",
     "Set the duration of a front end's lease, from 100 to 600000 milliseconds (for start; "
     "default: 2000)",
     .u64 = &args.shape.lease_ms, .min = LEASE_MS_MIN, .max = LEASE_MS_MAX, .bit = GIVEN_LEASE},
    {"tls", NULL,
     "Require TLS from NBD clients and browsers too. The daemons always use it among themselves "
     "(for start)",
     .bit = GIVEN_TLS},
    {"timeout", "SECONDS",
     "Wait up to SECONDS for the daemons to become ready (for start, restart and add; default: 60)",
     .u32 = &timeout_s, .max = 86400, .bit = GIVEN_TIMEOUT},
    {"log-level", "LEVEL",
     "Set the log level of the started daemons: error, warning, info or debug (for start, restart "
     "and add; default: info)",
     .text = &args.launch.log_level, .choices = DAEMON_LOG_LEVELS, .bit = GIVEN_LOG_LEVEL},
    {"no-polling", NULL,
     "Make the started daemons sleep between requests instead of polling briefly (for start, "
     "restart and add)",
     .flag = &args.launch.no_polling, .bit = GIVEN_NO_POLLING},
    {"json", NULL, "Print JSON (for status)", .bit = GIVEN_JSON},
    {TERMINAL_WIDE_OPTION, .bit = GIVEN_WIDE},
    /* Run the daemons' programs from DIR. */
    {"bin-dir", "DIR", NULL, .text = &args.launch.bin_dir, .bit = GIVEN_BIN_DIR},
    {0},
};

static const struct command *find_command(const char *name)
{
    if (!name)
        options_fail("specify a command: start, stop, status, pid, uri, kill, pause, resume, "
                     "restart, wipe or add");
    for (size_t i = 0; i < ARRAY_LEN(commands); i++)
        if (strcmp(commands[i].name, name) == 0)
            return &commands[i];
    options_fail("unknown command \"%s\"; qbd local --help lists the commands", name);
}

static const struct command *parse_command_line(int argc, char **argv)
{
    struct command_line line = {
        .options = options,
        .arguments = "start\nstop\nstatus\npid NAME\nuri\nkill NAME|all\npause NAME\nresume "
                     "NAME\nrestart NAME\nwipe NAME\nadd replica|nbdserver|manager",
        .arguments_max = 2,
        .given = &args.given,
        .help = "Run a complete cluster on this machine. It uses the real daemons and keeps its "
                "files in one directory."};

    args.dir = getenv("QBD_DIR");
    char **words = options_parse(&line, argc, argv);
    const struct command *command = find_command(words[0]);
    args.name = words[1];
    args.launch.timeout_ms = timeout_s ? 1000 * timeout_s : 1; /* 0 would mean no limit. */

    if (args.name && !command->takes_name)
        options_fail("%s: unexpected argument '%s'", command->name, args.name);
    if (!args.dir || !*args.dir)
        options_fail("specify the cluster's directory with --dir DIR");
    if (command->takes_name && !args.name)
        options_fail("%s needs a name", command->name);
    if (command->run == local_add && !local_find_kind(args.name))
        options_fail("cannot add \"%s\"; expected replica, nbdserver or manager", args.name);

    unsigned wrong = args.given & ~command->options;
    for (const struct option_row *o = options; o->name; o++)
        if (wrong & o->bit)
            options_fail("%s does not accept --%s", command->name, o->name);

    /* The command uri also accepts an export name, such as vol0@snapshot or vol0+ro. */
    char volume[NAME_MAX_BYTES + 1];
    int length = (int)strcspn(args.volume, command->run == print_uri ? "@+" : "");
    snprintf(volume, sizeof volume, "%.*s", length, args.volume);
    if (!parse_is_valid_name(volume))
        options_fail("the volume's name is not valid: " NAME_RULE);
    return command;
}

static int run(struct local_dir *d, const struct command *command, struct why *why)
{
    bool exists;
    if (local_dir_locate(d, args.dir, &exists, why) < 0 || local_dir_check_owner(d, why) < 0)
        return -1;

    d->host.launch = args.launch;
    if (!command->run)
        return local_start(d, exists, &args, why);
    if (!exists)
        return why_set(why, "%s contains no local cluster; create one with qbd local start",
                       args.dir);

    FILE_FD lock = -1;
    if (command->changes)
        outcome_if_interrupted("nothing was changed");
    if (command->changes && (lock = local_dir_lock(d, why)) < 0)
        return -1;

    int err = local_dir_load(d, why);
    if (!err)
        err = command->run(d, &args, why);
    return err;
}

int command_local(int argc, char **argv)
{
    static struct local_dir d;
    struct why why = {""};
    int err = run(&d, parse_command_line(argc, argv), &why);
    cluster_close(&d.cluster);
    return command_end("qbd", err, &why);
}
