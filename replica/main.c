/* SPDX-License-Identifier: Apache-2.0 */
/* qbd-replica is the daemon of one replica (one disk), and `qbd-replica format` creates its data
 * directory. This file handles only the process: its command line, threads, signals and exit. The
 * replica's logic is in replica.c, with one instance per shard, and in shards.c. */
#include <errno.h>
#include <signal.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/auxv.h>
#include <time.h>
#include <unistd.h>

#include "base/daemon/checks.h"
#include "base/daemon/host_address.h"
#include "base/daemon/node.h"
#include "base/daemon/sizing.h"
#include "base/io/error.h"
#include "base/log/log.h"
#include "base/process/shell.h"
#include "base/util/thread.h"
#include "base/util/units.h"
#include "base/util/uuid.h"
#include "replica/export/erase_command.h"
#include "replica/export/export_command.h"
#include "replica/store/datadir.h"
#include "replica/store/file_origin.h"
#include "replica/shards.h"

#define SCRUB_INTERVAL_NS (86400 * NS_PER_S)
#define FAILURE_RECORD_WAIT_MS 2000u
#define EXIT_LINKS_KEPT 4 /* An erasure has left the links of the disk. */
#define EXIT_KEPT 3       /* `erase` has changed nothing, because the disk may have a replica. */
#define FAILURES_MAX 3
#define FAILURES_WINDOW_S 600

enum verb {
    VERB_RUN,
    VERB_FORMAT,
    VERB_INSPECT,
    VERB_GROW,
    VERB_QUARANTINE,
    VERB_ERASE,
    VERB_EXPORT,
    VERBS
};
static const char *const verb_names[VERBS] = {"",           "format", "inspect", "grow",
                                              "quarantine", "erase",  "export"};

struct arguments {
    enum verb verb;
    char **words; /* The arguments after the verb. NULL follows them. */
    const char *dir, *name;
    struct uuid cluster, identity;
    bool have_cluster, have_identity, keep_space, no_polling, allows_volatile;
    struct datadir_geometry geometry;
    struct replica_size size; /* A field is 0 unless its option was given. */
    uint64_t scrub_bytes_per_s;
    struct dev_slowness wal_slowness; /* for tests */
    struct daemon_options common;
};

static struct arguments given = {.geometry.wal_bytes = 1ull << 30, .scrub_bytes_per_s = 8ull << 20};

/* Parses --inject, which is wal-slow=FACTOR or wal-delay=TIME. */
static void parse_fault(const char *arg)
{
    static const struct {
        const char *unit;
        uint64_t ns;
    } units[] = {{"us", 1000}, {"ms", NS_PER_MS}, {"s", NS_PER_S}};

    const char *value = strchr(arg, '=');
    char *unit = NULL;
    errno = 0;
    unsigned long n =
        value && value[1] >= '0' && value[1] <= '9' ? strtoul(value + 1, &unit, 10) : 0;
    bool has_number = n > 0 && n <= 1000000 && !errno;

    if (has_number && strncmp(arg, "wal-slow=", 9) == 0 && !*unit) {
        given.wal_slowness = (struct dev_slowness){.on = true, .factor = (unsigned)n};
        return;
    }

    for (size_t i = 0; has_number && i < ARRAY_LEN(units); i++)
        if (strncmp(arg, "wal-delay=", 10) == 0 && strcmp(unit, units[i].unit) == 0) {
            given.wal_slowness = (struct dev_slowness){.on = true, .delay_ns = n * units[i].ns};
            return;
        }

    options_fail("--inject: '%s' is not valid; expected wal-delay=TIME (such as 50ms or 200us) or "
                 "wal-slow=N",
                 arg);
}

static const struct option_row options[] = {
    {"overlay", "SIZE",
     "Keep up to SIZE bytes of applied writes in memory until a checkpoint (default: an eighth of "
     "--memory, up to 256M for each shard)",
     .size_bytes = &given.size.overlay_bytes},
    {"map-cache", "SIZE",
     "Cache up to SIZE bytes of the block map (default: a quarter of --memory)",
     .size_bytes = &given.size.map_cache_bytes},
    {"scrub-rate", "SIZE",
     "Scrub SIZE bytes per second in the background, or faster if a pass would take more than a "
     "week. 0 disables background scrubs (default: 8M)",
     .size_bytes = &given.scrub_bytes_per_s},
    {"keep-space", NULL,
     "Keep freed space for later writes (default: return it to the file system)",
     .flag = &given.keep_space},
    /* Only for tests. */
    {"inject", "FAULT", NULL, .take = parse_fault},
    {"memory", "SIZE",
     "Limit all buffers to SIZE bytes in total, but give each thread at least 256M (default: 256M "
     "to 8G, by the host's memory and disks)",
     .size_bytes = &given.size.memory_bytes, .min = SIZING_REPLICA_MIN_BYTES},
    {"no-polling", NULL, DAEMON_NO_POLLING_HELP, .flag = &given.no_polling},
    {"threads", "N",
     "Spread the shards over N threads, at most one thread per shard (default: as in the state "
     "directory, or by the host's cores and disks)",
     .u32 = &given.size.threads, .min = 1, .max = REACTORS_MAX},
    {"dir", "DIR", "Use the data directory DIR (required with a verb other than export)",
     .text = &given.dir, .letter = 'd', .group = 1},
    {"name", "NAME", "Set the disk's name (for format; required)", .valid_name = &given.name,
     .letter = 'n'},
    {"cluster", "UUID", "Set the ID of the cluster that the disk belongs to (for format; required)",
     .uuid = &given.cluster, .flag = &given.have_cluster},
    {"identity", "UUID",
     "Set the new disk's identity (for format; default: random). Never reuse the identity of "
     "another disk, even a lost disk: doing so can lose acknowledged writes. For erase, it is "
     "required and must be that of the disk",
     .uuid = &given.identity, .flag = &given.have_identity},
    {"shards", "N",
     "Create N shards, so that the replica can use N threads. Each shard has its own write-ahead "
     "log and extents (for format; default: 1)",
     .u32 = &given.geometry.shards, .min = 1, .max = SHARDS_MAX},
    {"wal-size", "SIZE",
     "Set the size of each shard's write-ahead log in bytes (for format; default: 1G)",
     .size_bytes = &given.geometry.wal_bytes},
    {"extent-size", "SIZE",
     "Set the size of each extent file in bytes (for format; default: 64M to 64G, by the capacity)",
     .size_bytes = &given.geometry.extent_bytes},
    {"capacity", "SIZE",
     "Limit the extent files to SIZE bytes in total. With 0, they grow until the file system is "
     "full, up to twice its present size and 64T per shard (for format and grow; default: 0)",
     .size_bytes = &given.geometry.capacity_bytes},
    {"allow-volatile", NULL, "Accept a directory that cannot keep data, such as tmpfs (for format)",
     .flag = &given.allows_volatile},
    {0},
};

static struct arguments parse_command_line(int argc, char **argv)
{
    struct command_line line = {
        .options = options,
        .arguments =
            "[format|inspect|grow|quarantine|erase]\nexport VOLUME[@SNAPSHOT] IMAGE DIR...",
        .arguments_max = OPTIONS_ANY_ARGUMENTS,
        .help = "Run a qbd replica, which stores volumes on one disk. With `format`, create the "
                "data directory and print its identity. With `export`, write a raw image of a "
                "volume from the data directories of stopped disks. The other verbs are steps of "
                "qbd disk adopt and qbd disk grow: `inspect` describes the directory, `grow` "
                "raises its capacity, and `quarantine` gives it a new identity. With `erase`, "
                "overwrite and delete the files of a removed disk that has no replica."};
    char **words = daemon_parse_options(line, argc, argv, &given.common);

    const char *verb = words[0];
    for (enum verb v = VERB_FORMAT; verb && v < VERBS; v++)
        if (strcmp(verb, verb_names[v]) == 0)
            given.verb = v;
    if (verb && given.verb == VERB_RUN)
        options_fail("unexpected argument '%s'", verb);

    given.words = words + 1;

    /* Only the verb export has further arguments. */
    if (given.verb == VERB_EXPORT) {
        if (!words[1] || !words[2] || !words[3] || given.dir)
            options_fail("export needs the arguments VOLUME[@SNAPSHOT] IMAGE DIR..., and no --dir");
        return given;
    }

    if (verb && words[1])
        options_fail("unexpected argument '%s'", words[1]);

    if ((given.have_cluster && uuid_is_zero(&given.cluster)) ||
        (given.have_identity && uuid_is_zero(&given.identity)))
        options_fail("the UUID of --cluster or --identity cannot be all zeroes");
    if (given.verb == VERB_FORMAT && (!given.dir || !given.name))
        options_fail("--dir and --name are required for format");
    if (given.verb == VERB_FORMAT && !given.have_cluster)
        options_fail("--cluster is required for format");
    if (given.verb == VERB_ERASE && !given.have_identity)
        options_fail("--identity is required for erase; qbd-replica inspect shows it");
    if (given.verb != VERB_FORMAT && given.allows_volatile)
        options_fail("--allow-volatile is only for format");
    if (verb && !given.dir)
        options_fail("--dir is required for %s", verb);
    if (!verb && (given.dir || given.name))
        options_fail("--dir and --name are only for format; the daemon takes them from --state");
    return given;
}

/* ---- preventing a restart loop after repeated failures ---- */

static void failures_path(const struct arguments *a, char path[512])
{
    snprintf(path, 512, "%s/failures", a->dir);
}

struct failure_record {
    char path[512], what[256];
    atomic_bool done;
};

static void *append_failure(void *arg)
{
    struct failure_record *record = arg;
    FILE *f = fopen(record->path, "ae");
    if (f) {
        fprintf(f, "%lld %s\n", (long long)time(NULL), record->what);
        fclose(f);
    }
    record->done = true;
    return NULL;
}

/* Appends one line: seconds since 1970 and the failure. The disk is failing and may hang, so
 * another thread writes, and the wait for it is limited. The caller exits afterwards, which is why
 * the record is never freed. */
static void record_failure(const struct arguments *a, const char *what, int err)
{
    struct failure_record *record = calloc(1, sizeof *record);
    if (!record)
        return;

    failures_path(a, record->path);
    snprintf(record->what, sizeof record->what, "%s: %s", what, strerror(-err));
    if (thread_start(append_failure, record) < 0)
        return;

    for (unsigned ms = 0; !record->done && ms < FAILURE_RECORD_WAIT_MS; ms++)
        usleep(1000);
}

/* Returns the text of the last failure if at least FAILURES_MAX failures occurred in the last
 * FAILURES_WINDOW_S seconds, and NULL otherwise. The caller owns the string. */
static char *failed_too_often(const struct arguments *a)
{
    char path[512], line[256], *last = NULL;
    failures_path(a, path);
    FILE *f = fopen(path, "re");
    if (!f)
        return NULL;

    unsigned n = 0;
    while (fgets(line, sizeof line, f)) {
        char *text;
        long long at = strtoll(line, &text, 10);
        if (at + FAILURES_WINDOW_S < time(NULL))
            continue;
        n++;
        free(last);
        text[strcspn(text, "\n")] = 0;
        last = strdup(text + (*text == ' '));
    }
    fclose(f);

    if (n >= FAILURES_MAX)
        return last;
    free(last);
    return NULL;
}

/* ---- the class of the disk ---- */

static struct {
    const char *state_dir;
    char *_Atomic name; /* The newest class that is not saved yet, or NULL. */
    pthread_mutex_t file_lock;
} new_class = {.file_lock = PTHREAD_MUTEX_INITIALIZER};

/* Runs in a thread of its own, because an event loop must not wait for a file. */
static void *write_class(void *unused)
{
    json_t *node = NULL;
    struct why why = {"node.json is not valid"};

    pthread_mutex_lock(&new_class.file_lock);
    char *name = atomic_exchange(&new_class.name, NULL);
    /* Another thread may already have saved the newest name. */
    if (name && (node_json_load(new_class.state_dir, "node.json", &node, &why) < 0 ||
                 json_object_set_new(node, "class", json_string(name)) < 0 ||
                 node_json_save(new_class.state_dir, "node.json", node, &why) < 0))
        log_warning("only the catalog has the class %s of this disk: %s", name, why.text);

    pthread_mutex_unlock(&new_class.file_lock);
    json_decref(node);
    free(name);
    return NULL;
}

static void save_class(const char *name)
{
    free(atomic_exchange(&new_class.name, strdup(name)));
    if (thread_start(write_class, NULL) < 0)
        log_warning("only the catalog has the class %s of this disk: cannot start a thread", name);
}

/* ---- the daemon ---- */

struct daemon {
    struct arguments *arguments;
    struct uring_pool *pool;
    struct reactor *reactor[REACTORS_MAX];
    struct replica_size size;
    struct daemon_node node;
    struct datadir data;
    struct drive drive;
    struct volatility volatility;
    struct shards shards;
    bool open, stopping;
    bool restarting; /* The process executes its program again after it has stopped. */
    /* The reason that the status reports if the replica has lost durable state. Empty otherwise. */
    char lost[2 * WHY_MAX];
    int exit_status;
};

/* Stops the first reactor, which makes the thread pool stop the other reactors. */
static void stop_now(void *user)
{
    struct daemon *d = user;
    d->reactor[0]->stopping = true;
}

/* Tells the other daemons and the service manager that this daemon has started. */
static void announce(struct daemon *d)
{
    d->node.config.node.identity = d->data.superblock.identity;
    daemon_node_start(&d->node, d->reactor[0]);
    daemon_tell_ready();
}

/* Answers status requests with `reason` and refuses everything else. */
static int stay_up_failed(struct daemon *d, const char *reason)
{
    d->open = false;
    struct replica_options o = {.book = d->node.book,
                                .superblock = &d->data.superblock,
                                .listen_address = d->node.listen,
                                .tls = d->node.tls.tls,
                                .drive = d->drive,
                                .pid = getpid()};

    int err = replica_open_failed(d->reactor[0], &o, d->lost[0] != '\0', reason);
    if (err) {
        log_error("cannot listen on %s to report the failure: %s", d->node.listen,
                  error_text_listen(err));
        return err;
    }

    announce(d); /* The startup is over, although the replica cannot serve. */
    return 0;
}

static void note_lost_state(struct daemon *d, const char *evidence)
{
    snprintf(
        d->lost, sizeof d->lost,
        "state lost, does not vote: %s. Add an empty disk with `qbd disk add DRIVE`, and run "
        "`%.80s`. "
        "If a volume needs this disk's data, first copy the volume out with `qbd-replica export`",
        evidence, shell_command("qbd rebuild %s", d->arguments->name).s);
    log_error("%s", d->lost);
}

/* Called when the recovery of all shards has ended, or that of one shard has failed. */
static void on_ready(void *user, int err, const char *why)
{
    struct daemon *d = user;

    /* The data is damaged, so a restart would not help. The daemon stays up to report that. */
    if (err == -EBADMSG) {
        note_lost_state(d, why);
        if (stay_up_failed(d, d->lost) < 0) {
            d->exit_status = 1;
            stop_now(d);
        }
        return;
    }

    if (err) {
        log_error("cannot start: %s", why ? why : error_text(err));
        d->exit_status = 1;
        stop_now(d);
        return;
    }

    log_info("ready, listening on %s", replica_bound_address(d->shards.replica[0]));
    if (!d->stopping)
        announce(d);
}

/* May run in any thread. A fatal error in one shard ends the whole process. */
static void on_fatal(void *user, int err, const char *what)
{
    struct daemon *d = user;
    log_error(
        "%s: %s; exiting; check the disk and restart the replica, which then recovers from its WAL",
        what, error_text(err));
    record_failure(d->arguments, what, err);
    log_flush();
    _exit(1); /* Nothing more may be written or answered. */
}

static void begin_stop(struct daemon *d)
{
    d->stopping = true;
    daemon_node_stop(&d->node);
    shards_close(&d->shards, stop_now, d);
}

/* A restart leaves no connection and no member that uses the former identity. */
static void on_went_back(void *user)
{
    struct daemon *d = user;
    d->restarting = true;
    begin_stop(d);
}

static void on_signal(int signo, void *user)
{
    struct daemon *d = user;
    if (signo == SIGHUP) {
        daemon_tls_reload(&d->node.tls, d->reactor[0]);
        return;
    }

    /* Exit directly if the shards are not open. Nothing has been written or answered, and the code
     * that opens the data directory runs its own event loop. */
    if (!d->open) {
        log_info("stopped (%s)", strsignal(signo));
        log_flush();
        _exit(0);
    }

    d->restarting = false;
    /* A second signal does not wait for the checkpoints. */
    if (d->stopping) {
        stop_now(d);
        return;
    }

    log_info("stopping (%s)", strsignal(signo));
    begin_stop(d);
}

/* SIGUSR1 switches the fault of --inject off and on. */
static void on_switch(int signo, void *user)
{
    struct dev_slowness *s = user;
    s->on = !s->on;
    log_warning("--inject: WAL writes are %s", s->on ? "slow from now on" : "no longer slow");
}

/* Applies --inject to each shard's WAL (docs/internals/testing.md#cluster-tests). */
static int make_slow(struct daemon *d)
{
    static const int signals[] = {SIGUSR1};
    struct dev_slowness *s = &d->arguments->wal_slowness;
    if (!s->on)
        return 0;

    log_warning("--inject: WAL writes are slow on purpose");
    for (unsigned i = 0; i < d->data.superblock.shard_count; i++)
        uring_dev_slow(d->data.shard[i].wal, s);
    return uring_on_signals(d->reactor[0], signals, ARRAY_LEN(signals), on_switch, s);
}

/* Opens the shards of one thread. Runs in that thread's context. */
static int open_shards(void *user, unsigned thread)
{
    struct daemon *d = user;
    const struct arguments *a = d->arguments;
    struct replica_options o = {
        .book = d->node.book,
        .superblock = &d->data.superblock,
        .listen_address = d->node.listen,
        .tls = d->node.tls.tls,
        .drive = d->drive,
        .volatility = d->volatility,
        .save_class = save_class,
        .pid = getpid(),
        .scrub_bytes_per_s = a->scrub_bytes_per_s,
        .scrub_interval_ns = SCRUB_INTERVAL_NS,
        .store = {.overlay_bytes = d->size.overlay_bytes,
                  .map_cache_bytes = d->size.map_cache_bytes,
                  .checkpoint_idle_ns = 5 * NS_PER_S,
                  .write_back_depth = 16,
                  .wal_small_in_flight = 2,
                  .drive_bytes_per_us = STORE_DRIVE_BYTES_PER_US,
                  .keep_space = a->keep_space},
    };

    for (unsigned i = thread; i < d->shards.n; i += d->size.threads) {
        o.devices = d->data.shard[i];
        file_origin_follow_level(&o.devices.origin, book_settings(d->node.book).level);
        int err = shards_open_one(&d->shards, d->reactor[thread], &o);
        if (err)
            return err;
    }
    return 0;
}

static int open_data(struct daemon *d)
{
    const struct arguments *a = d->arguments;
    struct why why;
    int err = datadir_open(d->reactor, d->size.threads, a->dir, &d->node.config.cluster, a->name,
                           &d->data, &why);

    /* A directory with a superblock, but with missing or damaged files, has lost its state. serve()
     * then only reports that. */
    if ((err == -ENOENT || err == -EBADMSG) && datadir_peek(a->dir, &d->data.superblock)) {
        note_lost_state(d, why.text);
        return 0;
    }

    if (err < 0) {
        log_error("%s", why.text);
        return err;
    }

    d->volatility = (struct volatility){check_volatile(a->dir), d->node.config.allows_volatile ||
                                                                    check_volatile_is_allowed()};
    if (d->volatility.reason)
        log_warning("%s %s", a->dir, d->volatility.reason);
    if (d->size.threads < a->size.threads)
        log_warning("--threads %u: using only %u, because a shard is served by one thread (see "
                    "--shards of qbd disk add)",
                    a->size.threads, d->size.threads);

    err = make_slow(d);
    if (err)
        log_error("cannot set up signal handling: %s", error_text(err));
    return err;
}

/* Opens the shards, unless the disk has lost its state or keeps failing. */
static int serve(struct daemon *d)
{
    struct arguments *a = d->arguments;
    struct replica_callbacks cb = {.on_ready = on_ready,
                                   .on_fatal = on_fatal,
                                   .on_went_back = on_went_back,
                                   .is_other_machine = host_address_is_foreign,
                                   .user = d};

    if (d->lost[0])
        return stay_up_failed(d, d->lost);

    char *failed = failed_too_often(a);
    if (failed) {
        log_error("failed %d times within %d minutes (%s), so this replica only answers status "
                  "requests; check the disk, then remove %s/failures and restart the replica",
                  FAILURES_MAX, FAILURES_WINDOW_S / 60, failed, a->dir);
        return stay_up_failed(d, failed);
    }

    shards_init(&d->shards, d->data.superblock.shard_count, &cb);
    int err = uring_pool_each(d->pool, open_shards, d);
    d->open = !err;
    if (err)
        log_error("cannot start: %s", error_text(err));
    return err;
}

static void choose_size(struct daemon *d)
{
    struct sizing_host host = sizing_examine(d->node.dir);
    d->size = sizing_replica(&host, datadir_count_shards(d->arguments->dir), d->arguments->size);
    sizing_log(&host);
    log_info("the buffers may take %s, of which the map cache may take %s and the overlay %s",
             units_size(d->size.memory_bytes).s, units_size(d->size.map_cache_bytes).s,
             units_size(d->size.overlay_bytes).s);
}

/* Creates the thread pool and installs the signal handler. */
static int make_threads(struct daemon *d)
{
    static const int signals[] = {SIGTERM, SIGINT, SIGHUP};
    struct arguments *a = d->arguments;
    const char *why;
    struct uring_options uo = {.arena_limit_bytes = d->size.memory_bytes / d->size.threads,
                               .polling = !a->no_polling};

    int err = uring_pool_new(d->size.threads, &uo, &d->pool, &why);
    if (err < 0) {
        log_error("%s", why);
        return err;
    }

    for (unsigned i = 0; i < d->size.threads; i++)
        d->reactor[i] = uring_pool_reactor(d->pool, i);

    err = uring_on_signals(d->reactor[0], signals, ARRAY_LEN(signals), on_signal, d);
    if (err < 0)
        log_error("cannot set up signal handling: %s", error_text(err));
    return err;
}

/* The book may have changed since the node last saved it. */
static void save_book(const struct daemon *d)
{
    struct why why;
    if (node_book_save(d->node.dir, d->node.book, &why) < 0)
        log_warning("%s; after a restart, this daemon may begin with outdated addresses", why.text);
}

/* Returns only if it fails. The process keeps its ID, so a supervisor notices nothing. */
static int restart(char **argv)
{
    const char *program = (const char *)getauxval(AT_EXECFN);
    log_info("restarting under the disk's new identity");
    log_flush();
    execv(program, argv);
    log_error("cannot execute %s: %s; start this daemon again", program, strerror(errno));
    return 1;
}

static int run_daemon(struct arguments *a, char **argv)
{
    static struct daemon d; /* It is too large for the stack. */
    d.arguments = a;
    if (daemon_node_open(&d.node, a->common.state, ROLE_REPLICA) < 0)
        return 1;

    a->dir = d.node.config.data;
    new_class.state_dir = a->common.state;
    d.drive = check_drive(a->dir, d.node.config.disk_class);
    a->name = d.node.config.node.name;
    if (a->size.threads == 0)
        a->size.threads = d.node.config.threads;

    log_open(a->name, a->common.log_level);
    if (log_start_writer() < 0)
        return 1;

    choose_size(&d);
    if (make_threads(&d) < 0 || open_data(&d) < 0 || serve(&d) < 0)
        return 1;

    daemon_finish_setup(d.reactor[0], d.size.threads);
    int err = uring_pool_run(d.pool);
    if (err < 0) {
        log_error("the event loop failed: %s", strerror(-err));
        return 1;
    }

    save_book(&d);
    if (d.restarting)
        return restart(argv);
    log_info("stopped");
    return d.exit_status;
}

/* ---- the verbs ---- */

static int run_format(struct arguments *a, struct reactor *r)
{
    struct why why;
    char id[37];
    if (check_new_disk(a->dir, a->allows_volatile, &why) < 0) {
        fprintf(stderr, "qbd-replica: %s\n", why.text);
        return 1;
    }

    if (!a->have_identity) {
        io_random(r, a->identity.b, sizeof a->identity.b);
        a->identity.b[6] = (uint8_t)((a->identity.b[6] & 0x0f) | 0x40); /* RFC 4122, version 4 */
        a->identity.b[8] = (uint8_t)((a->identity.b[8] & 0x3f) | 0x80);
    }

    if (datadir_format(r, a->dir, &a->cluster, &a->identity, a->name, &a->geometry, &why) < 0) {
        fprintf(stderr, "qbd-replica: %s\n", why.text);
        return 1;
    }

    if (puts(uuid_format(&a->identity, id)) < 0 || fflush(stdout) != 0) {
        fprintf(stderr,
                "qbd-replica: cannot write to standard output: %s; %s is formatted, and its "
                "identity is %s\n",
                strerror(errno), a->dir, id);
        return 1;
    }
    return 0;
}

static int print_superblock(const char *dir, const struct superblock *sb)
{
    char cluster[37], identity[37];
    json_auto_t *json = json_pack(
        "{ss ss ss si sI sI sI sI sb}", "cluster", uuid_format(&sb->cluster, cluster), "identity",
        uuid_format(&sb->identity, identity), "name", sb->name, "shards", (int)sb->shard_count,
        "capacity_bytes", (json_int_t)sb->capacity_bytes, "limit_bytes",
        (json_int_t)datadir_limit_bytes(sb), "wal_bytes", (json_int_t)sb->wal_bytes, "extent_bytes",
        (json_int_t)sb->extent_bytes, "erased", erase_command_has_begun(dir, sb));
    return json_dumpf(json, stdout, 0) < 0 || puts("") < 0 || fflush(stdout) != 0;
}

static int run_erase(const struct arguments *a, struct reactor *r, const struct superblock *sb)
{
    struct why why;
    if (!uuid_equal(&a->identity, &sb->identity)) {
        fprintf(stderr, "qbd-replica: %s holds %s, which has another identity; check the mount\n",
                a->dir, sb->name);
        return 1;
    }

    int err = erase_command_run(r, a->dir, sb, &why);
    if (err)
        fprintf(stderr, "qbd-replica: %s\n", why.text);
    if (err == -EMLINK)
        return EXIT_LINKS_KEPT;
    return err == -ENOTEMPTY ? EXIT_KEPT : err != 0;
}

static int change_disk(const struct arguments *a, struct reactor *r, const struct superblock *sb,
                       struct why *why)
{
    struct datadir d;
    if (a->verb == VERB_QUARANTINE && erase_command_has_begun(a->dir, sb))
        return erase_command_renew(r, a->dir, sb, why) < 0 ? -1 : 0;

    if (datadir_open(&r, 1, a->dir, &sb->cluster, sb->name, &d, why) < 0)
        return -1;
    int err = a->verb == VERB_GROW ? datadir_grow(&d, a->dir, a->geometry.capacity_bytes, why)
                                   : datadir_quarantine(&d, a->dir, why);
    datadir_close(&d);
    return err;
}

/* Runs any verb but export. Returns the exit status. */
static int run_verb(struct arguments *a)
{
    struct superblock sb;
    struct why why;
    const char *uring_why;
    struct reactor *r;
    /* An erasure replays the logs, as an export does. */
    struct uring_options uo = {.arena_limit_bytes =
                                   a->verb == VERB_ERASE ? UINT64_MAX : SIZING_REPLICA_MIN_BYTES};

    if (a->verb != VERB_FORMAT && !datadir_peek(a->dir, &sb)) {
        fprintf(stderr, "qbd-replica: %s has no usable superblock; check the mount\n", a->dir);
        return 1;
    }
    if (a->verb == VERB_INSPECT)
        return print_superblock(a->dir, &sb);

    if (uring_reactor_new(&uo, &r, &uring_why) < 0) {
        fprintf(stderr, "qbd-replica: %s\n", uring_why);
        return 1;
    }
    if (a->verb == VERB_FORMAT)
        return run_format(a, r);
    if (a->verb == VERB_ERASE)
        return run_erase(a, r, &sb);

    int err = change_disk(a, r, &sb, &why);
    if (err)
        fprintf(stderr, "qbd-replica: %s\n", why.text);
    return err != 0;
}

int main(int argc, char **argv)
{
    struct arguments a = parse_command_line(argc, argv);
    log_open(a.name ? a.name : "qbd-replica", a.common.log_level);
    daemon_prepare();
    if (a.verb != VERB_INSPECT && daemon_become(a.common.user, a.dir ? a.dir : a.common.state) < 0)
        return 1;

    if (a.verb == VERB_EXPORT)
        return export_command_run(a.words[0], a.words[1], a.words + 2);
    if (a.verb != VERB_RUN)
        return run_verb(&a);

    signal(SIGPIPE, SIG_IGN);
    return run_daemon(&a, argv);
}
