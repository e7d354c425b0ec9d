/* SPDX-License-Identifier: Apache-2.0 */
/* The command line of qbd local, and its subcommands that only look up, signal or wipe a daemon. */
#include "tools/qbd/local/local.h"

#include "base/daemon/daemon.h"
#include "base/util/parse.h"
#include "tools/qbd/common/outcome.h"

#include <argp.h>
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
    /* Managers and front ends need the replicas to release their volumes. The first of a kind stops
     * last, because it is usually the leader or the holder. */
    const struct local_kind *order[] = {&local_manager, &local_frontend, &local_replica};
    outcome_if_interrupted(
        "some daemons may be stopped or stopping. Run the same command again to stop the rest");
    int err = 0;
    for (size_t i = 0; i < ARRAY_LEN(order); i++)
        for (uint32_t k = d->n; k-- > 0;)
            if (d->component[k].kind == order[i] &&
                service_stop_node(&d->host, &d->component[k].node, false, why) < 0)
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
        return because(why, "%s is not running", a->name);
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
    return all ? because(why, "no daemon of %s is running", d->host.dir)
               : because(why, "%s is not running", a->name);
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
                   ? because(why, "%s is not running", name)
                   : because(why, "cannot signal %s (pid %d): %s", name, (int)p.pid, strerror(-e));
    /* Each thread receives the signal at a different time, so wait for the new state. */
    for (uint64_t until = now_ms() + SIGNAL_TIMEOUT_MS; local_process(d, c).state != want;
         sleep_ms(1))
        if (now_ms() > until)
            return because(why, "%s (pid %d) has not reacted to the signal yet; it may still do so",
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
    for (uint32_t cursor = 0; book_next(d->cluster.book, ROLE_REPLICA, &cursor, &disk); n++)
        kept += strcmp(disk.name, wiped) != 0 && local_replica_formatted(d, disk.name) &&
                book_find_name(d->cluster.book, disk.name, &current) &&
                uuid_equal(&current.identity, &disk.identity);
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
        return because(why, "%s is not a replica, so it has no data to wipe", a->name);
    struct process p = local_process(d, c);
    if (p.state != PROCESS_GONE)
        return because(why, "%s is running (pid %d); stop it first", a->name, (int)p.pid);
    warn_of_majority(d, a->name);
    /* Rename the directory first, so that a replica never starts on a partly removed directory. An
     * empty ".wiped" directory remains to record that the data was removed on purpose. */
    struct host_path data = host_path(&d->host, "data/%s", a->name),
                     wiped = host_path(&d->host, "data/%s.wiped", a->name);
    static const char unfinished[] =
        "some or all of the replica's data may be deleted. Run the same command again to finish";
    outcome_if_interrupted("%s", unfinished);
    int err = file_remove_tree(wiped.s);
    if (err)
        return because(why, "cannot remove %s, which an earlier wipe left: %s", wiped.s,
                       strerror(-err));
    err = rename(data.s, wiped.s) < 0 ? errno : 0;
    if (err && err != ENOENT && err != EBUSY)
        return because(why, "cannot rename %s: %s; nothing was changed", data.s, strerror(err));
    bool is_mount_point = err == EBUSY; /* it can be emptied, but neither renamed nor removed */
    const char *doomed = is_mount_point ? data.s : wiped.s;
    err = file_remove_tree(doomed);
    if (err && !(is_mount_point && err == -EBUSY))
        return because(why, "cannot remove %s: %s; %s", doomed, strerror(-err), unfinished);
    return mkdir(wiped.s, 0755) < 0
               ? because(why, "cannot create %s: %s; %s", wiped.s, strerror(errno), unfinished)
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
    {"status", GIVEN_JSON, false, false, local_status},
    {"pid", 0, true, false, local_pid},
    {"uri", GIVEN_VOLUME, false, false, print_uri},
    {"kill", 0, true, false, kill_named},
    {"pause", 0, true, false, local_pause},
    {"resume", 0, true, false, local_resume},
    {"restart", RUN_OPTIONS, true, true, local_restart},
    {"wipe", 0, true, true, local_wipe},
    {"add", RUN_OPTIONS, true, true, local_add},
};

struct local_parse {
    struct local_args a;
    const struct command *command;
};

/* An option's key is its GIVEN_* bit combined with OPTION_DIR, which keeps the key above the
 * characters that argp treats as short options. --dir has no GIVEN_* bit. */
enum { OPTION_DIR = 1 << 20 };
#define OPTION_KEY(bit) (OPTION_DIR | (bit))

static const struct argp_option options[] = {
    {"dir", OPTION_DIR, "DIR", 0,
     "Keep the cluster's state, logs, process IDs and data in DIR (default: $QBD_DIR)", 0},
    {"replicas", OPTION_KEY(GIVEN_REPLICAS), "N", 0,
     "Run N replicas, each with its own disk. Two get a third as their witness (for start; "
     "default: 3)",
     0},
    {"managers", OPTION_KEY(GIVEN_MANAGERS), "N", 0, "Run N managers (for start; default: 1)", 0},
    {"capacity", OPTION_KEY(GIVEN_CAPACITY), "SIZE", 0,
     "Limit each disk to SIZE bytes, not counting its write-ahead log (for start; default: no "
     "limit)",
     0},
    {"nbdservers", OPTION_KEY(GIVEN_NBDSERVERS), "N", 0, "Run N front ends (for start; default: 1)",
     0},
    {"volume", OPTION_KEY(GIVEN_VOLUME), "NAME", 0,
     "Name the volume (for start, default: vol0; for uri, default: the first volume)", 0},
    {"size", OPTION_KEY(GIVEN_SIZE), "SIZE", 0,
     "Set the volume's size in bytes, a multiple of 4K (for start; default: 1G)", 0},
    {"listen", OPTION_KEY(GIVEN_LISTEN), "ADDRESS", 0,
     "Make the first front end listen on unix:PATH (absolute), HOST:PORT or [V6]:PORT. Port 0 "
     "selects a free port (for start; default: a socket in DIR, or 127.0.0.1:0 with --tls)",
     0},
    {"wal-size", OPTION_KEY(GIVEN_WAL_SIZE), "SIZE", 0,
     "Set the size of each write-ahead log, a multiple of 1M from 64M to 64G (for start; default: "
     "512M)",
     0},
    {"extent-size", OPTION_KEY(GIVEN_EXTENT_SIZE), "SIZE", 0,
     "Set the size of each extent file, a multiple of 1M from 64M to 64G (for start; default: "
     "256M)",
     0},
    {"threads", OPTION_KEY(GIVEN_THREADS), "N", 0,
     "Give each daemon up to N threads, and each replica N shards. Each shard has its own "
     "write-ahead log and extents (for start; default: 1)",
     0},
    {"lease-ms", OPTION_KEY(GIVEN_LEASE), "MS", 0,
     "Set the duration of a front end's lease, from 100 to 600000 milliseconds (for start; "
     "default: 2000)",
     0},
    {"tls", OPTION_KEY(GIVEN_TLS), NULL, 0,
     "Require TLS from NBD clients and browsers too. The daemons always use it among themselves "
     "(for start)",
     0},
    {"timeout", OPTION_KEY(GIVEN_TIMEOUT), "SECONDS", 0,
     "Wait up to SECONDS for the daemons to become ready (for start, restart and add; default: 60)",
     0},
    {"log-level", OPTION_KEY(GIVEN_LOG_LEVEL), "LEVEL", 0,
     "Set the log level of the started daemons: error, warning, info or debug (for start, restart "
     "and add; default: info)",
     0},
    {"no-polling", OPTION_KEY(GIVEN_NO_POLLING), NULL, 0,
     "Make the started daemons sleep between requests instead of polling briefly (for start, "
     "restart and add)",
     0},
    {"json", OPTION_KEY(GIVEN_JSON), NULL, 0, "Print JSON (for status)", 0},
    {"bin-dir", OPTION_KEY(GIVEN_BIN_DIR), "DIR", OPTION_HIDDEN,
     "Run the daemons' programs from DIR", 0},
    {0},
};

static const char args_doc[] =
    "start\nstop\nstatus\npid NAME\nuri\nkill NAME|all\npause NAME\nresume NAME\nrestart "
    "NAME\nwipe NAME\nadd replica|nbdserver|manager";
static const char doc[] = "Run a complete cluster on this machine. It uses the real daemons and "
                          "keeps its files in one directory.";

static uint64_t parse_bytes(struct argp_state *state, const char *what, const char *arg)
{
    uint64_t v = 0;
    if (parse_size(arg, &v) < 0 || v == 0)
        usage_error(state, "%s must be a size such as 512M or 1G, not \"%s\"", what, arg);
    return v;
}

/* Parses the size of a WAL or an extent, with the limits of qbd-replica format. */
static uint64_t parse_file_size(struct argp_state *state, const char *what, const char *arg)
{
    uint64_t v = parse_bytes(state, what, arg);
    if (v < LOCAL_FILE_SIZE_MIN || v > FILE_SIZE_MAX || v % FILE_SIZE_UNIT)
        usage_error(state, "%s must be a multiple of 1M from 64M to 64G, not \"%s\"", what, arg);
    return v;
}

static void check_listen(struct argp_state *state, const char *arg)
{
    if (strlen(arg) >= ADDRESS_MAX_BYTES)
        usage_error(state, "--listen %.40s... is too long (up to %d bytes)", arg,
                    (int)ADDRESS_MAX_BYTES - 1);
    const char *path = address_unix_path(arg);
    struct host_port parts;
    if (path && path[0] != '/')
        usage_error(state, "the path in --listen %s must be absolute", arg);
    if (!path && parse_host_port(arg, &parts) < 0)
        usage_error(state,
                    "--listen must be unix:PATH, HOST:PORT or [V6]:PORT with a port up to 65535, "
                    "not \"%s\"",
                    arg);
}

static void parse_option(struct local_args *a, int key, char *arg, struct argp_state *state)
{
    a->given |= (unsigned)key & ~(unsigned)OPTION_DIR;
    switch (key & ~OPTION_DIR) {
    case 0:
        a->dir = arg;
        break;
    case GIVEN_REPLICAS:
        a->n_replicas = option_number(state, "--replicas", arg, 1, LOCAL_REPLICAS_MAX);
        break;
    case GIVEN_MANAGERS:
        a->n_managers = option_number(state, "--managers", arg, 1, LOCAL_MANAGERS_MAX);
        break;
    case GIVEN_CAPACITY:
        a->shape.disk.capacity_bytes = parse_bytes(state, "--capacity", arg);
        break;
    case GIVEN_NBDSERVERS:
        a->n_nbdservers = option_number(state, "--nbdservers", arg, 1, LOCAL_FRONTENDS_MAX);
        break;
    case GIVEN_VOLUME:
        a->volume = arg;
        break;
    case GIVEN_SIZE:
        a->shape.size_bytes = parse_bytes(state, "--size", arg);
        if (a->shape.size_bytes % BLOCK_SIZE)
            usage_error(state, "--size must be a multiple of 4K, not \"%s\"", arg);
        break;
    case GIVEN_LISTEN:
        check_listen(state, arg);
        a->listen = arg;
        break;
    case GIVEN_WAL_SIZE:
        a->shape.disk.wal_bytes = parse_file_size(state, "--wal-size", arg);
        break;
    case GIVEN_EXTENT_SIZE:
        a->shape.disk.extent_bytes = parse_file_size(state, "--extent-size", arg);
        break;
    case GIVEN_THREADS:
        a->shape.disk.shards = option_number(state, "--threads", arg, 1, LOCAL_THREADS_MAX);
        break;
    case GIVEN_LEASE:
        a->shape.lease_ms = option_number(state, "--lease-ms", arg, LEASE_MS_MIN, LEASE_MS_MAX);
        break;
    case GIVEN_TIMEOUT:
        a->launch.timeout_ms =
            (uint32_t)max_u64(1000 * option_number(state, "--timeout", arg, 0, 86400), 1);
        break;
    case GIVEN_NO_POLLING:
        a->launch.no_polling = true;
        break;
    case GIVEN_LOG_LEVEL:
        if (!daemon_parse_log_level(arg, &(enum log_level){0}))
            usage_error(state, "--log-level must be error, warning, info or debug, not \"%s\"",
                        arg);
        a->launch.log_level = arg;
        break;
    case GIVEN_BIN_DIR:
        a->launch.bin_dir = arg;
        break;
    }
}

static void parse_argument(struct local_parse *p, char *arg, struct argp_state *state)
{
    if (p->command && p->command->takes_name && !p->a.name) {
        p->a.name = arg;
        return;
    }
    if (p->command)
        usage_error(state, "%s: unexpected argument '%s'", p->command->name, arg);
    for (size_t i = 0; i < ARRAY_LEN(commands); i++)
        if (strcmp(commands[i].name, arg) == 0)
            p->command = &commands[i];
    if (!p->command)
        usage_error(state, "unknown command \"%s\"; qbd local --help lists the commands", arg);
}

static void check_arguments(struct local_parse *p, struct argp_state *state)
{
    if (!p->command)
        usage_error(state, "specify a command: start, stop, status, pid, uri, kill, pause, resume, "
                           "restart, wipe or add");
    if (!p->a.dir || !*p->a.dir)
        usage_error(state, "specify the cluster's directory with --dir DIR");
    if (p->command->takes_name && !p->a.name)
        usage_error(state, "%s needs a name", p->command->name);
    if (p->command->run == local_add && !local_find_kind(p->a.name))
        usage_error(state, "cannot add \"%s\"; expected replica, nbdserver or manager", p->a.name);
    unsigned wrong = p->a.given & ~p->command->options;
    for (const struct argp_option *o = options; o->name; o++)
        if (wrong & (unsigned)o->key)
            usage_error(state, "%s does not accept --%s", p->command->name, o->name);
    char volume[NAME_MAX_BYTES + 1];
    int length = (int)strcspn(p->a.volume, p->command->run == print_uri ? "@+" : "");
    snprintf(volume, sizeof volume, "%.*s", length, p->a.volume);
    if (!name_is_valid(volume))
        usage_error(state, "the volume's name is not valid: " NAME_RULE);
}

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct local_parse *p = state->input;
    if (key == ARGP_KEY_INIT)
        arguments_quiet(state);
    else if (key == ARGP_KEY_ARG)
        parse_argument(p, arg, state);
    else if (key == ARGP_KEY_END)
        check_arguments(p, state);
    else if (key & OPTION_DIR && key < OPTION_DIR << 1 && key > 0)
        parse_option(&p->a, key, arg, state);
    else
        return ARGP_ERR_UNKNOWN;
    return 0;
}

static int run(struct local_dir *d, const struct local_parse *p, struct why *why)
{
    bool exists;
    if (local_dir_locate(d, p->a.dir, &exists, why) < 0 || local_dir_check_owner(d, why) < 0)
        return -1;
    d->host.launch = p->a.launch;
    if (!p->command->run)
        return local_start(d, exists, &p->a, why);
    if (!exists)
        return because(why, "%s contains no local cluster; create one with qbd local start",
                       p->a.dir);
    int lock = -1;
    if (p->command->changes)
        outcome_if_interrupted("nothing was changed");
    if (p->command->changes && (lock = local_dir_lock(d, why)) < 0)
        return -1;
    int err = local_dir_load(d, why);
    if (!err)
        err = p->command->run(d, &p->a, why);
    if (lock >= 0)
        close(lock);
    return err;
}

int command_local(int argc, char **argv)
{
    static const struct argp argp = {options, parse, args_doc, doc, NULL, NULL, NULL};
    static struct local_dir d;
    struct local_parse p = {.a = {.dir = getenv("QBD_DIR"),
                                  .volume = "vol0",
                                  .n_replicas = 3,
                                  .n_nbdservers = 1,
                                  .n_managers = 1,
                                  .launch.timeout_ms = 60000,
                                  .shape = {.size_bytes = UINT64_C(1) << 30,
                                            .disk.wal_bytes = UINT64_C(512) << 20,
                                            .disk.extent_bytes = UINT64_C(256) << 20,
                                            .disk.shards = 1,
                                            .lease_ms = LEASE_DEFAULT_MS}}};
    struct why why = {""};
    parse_arguments(&argp, argc, argv, &p);
    int err = run(&d, &p, &why);
    cluster_close(&d.cluster);
    return command_end("qbd", err, &why);
}
