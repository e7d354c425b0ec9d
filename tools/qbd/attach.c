/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd attach. It gets the attachment, chooses a device and starts the agent (see
 * tools/attach/). */
#include "tools/attach/attach.h"
#include "tools/attach/attachment.h"
#include "tools/attach/refresh.h"
#include "tools/common/outcome.h"

#include "base/proto/table.h"
#include "base/util/log.h"
#include "base/util/parse.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#define LINKS_DEFAULT 4u
#define WAIT_FOR_EVER_S (UINT64_C(100) * 365 * 24 * 3600)

struct attach_arguments {
    struct cluster_option cluster;
    bool shared, force, foreground;
    const char *volume;
    const char *server[FRONTENDS_EXTRA_MAX];
    unsigned n_servers;
    uint32_t index, links, timeout_s, fail_after_s, block_bytes;
};

enum {
    OPTION_SERVER = 256,
    OPTION_LINKS,
    OPTION_TIMEOUT,
    OPTION_FAIL_AFTER,
    OPTION_BLOCK_SIZE,
    OPTION_FORCE,
    OPTION_SHARED,
    OPTION_FOREGROUND
};

static const struct argp_option attach_options[] = {
    {"shared", OPTION_SHARED, NULL, 0,
     "Leave the volume shared, so that other hosts can also write to it", 0},
    {"force", OPTION_FORCE, NULL, 0,
     "Take the volume from the host or the clients that use it. They get I/O errors", 0},
    {"foreground", OPTION_FOREGROUND, NULL, 0,
     "Run until the device is detached, and log to stderr", 0},
    {"server", OPTION_SERVER, "ADDR", 0,
     "Use the front end that accepts NBD clients on unix:PATH or HOST:PORT, in addition to those "
     "of the cluster (repeatable)",
     1},
    {"connections", OPTION_LINKS, "N", 0, "Open N connections for the device (default: 4)", 1},
    {"timeout", OPTION_TIMEOUT, "SECONDS", 0,
     "Resend a request on another connection after SECONDS. The timeout grows automatically while "
     "requests are slow (default: the cluster's lease duration)",
     1},
    {"fail-after", OPTION_FAIL_AFTER, "SECONDS", 0,
     "Fail requests after SECONDS without any front end (default: wait indefinitely)", 1},
    {"block-size", OPTION_BLOCK_SIZE, "BYTES", 0,
     "Set the device's sector size: 512, 1024, 2048 or 4096 bytes (default: 4096, which is "
     "fastest)",
     1},
    {0},
};

static uint32_t parse_number(struct argp_state *state, const char *option, const char *arg,
                             uint32_t min, uint32_t max)
{
    char *end;
    errno = 0;
    unsigned long v = strtoul(arg, &end, 10);
    if (errno || end == arg || *end || *arg == '-' || v < min || v > max)
        usage_error(state, "--%s must be a number from %u to %u, not \"%s\"", option, (unsigned)min,
                    (unsigned)max, arg);
    return (uint32_t)v;
}

static void add_server(struct attach_arguments *a, const char *address, struct argp_state *state)
{
    if (a->n_servers == ARRAY_LEN(a->server))
        usage_error(state, "--server can be given at most %zu times", ARRAY_LEN(a->server));
    if (strlen(address) >= ADDRESS_MAX_BYTES ||
        (strncmp(address, "unix:", 5) != 0 && !strchr(address, ':')))
        usage_error(state, "--server must be unix:PATH or HOST:PORT, not \"%.100s\"", address);
    a->server[a->n_servers++] = address;
}

static uint32_t parse_device(struct argp_state *state, const char *device)
{
    uint32_t index;
    struct why why;
    if (nbd_device_parse(device, &index, &why) < 0)
        usage_error(state, "%s", why.text);
    return index;
}

static error_t parse_attach(int key, char *arg, struct argp_state *state)
{
    struct attach_arguments *a = state->input;
    switch (key) {
    case OPTION_SHARED:
        a->shared = true;
        return 0;
    case OPTION_FORCE:
        a->force = true;
        return 0;
    case OPTION_FOREGROUND:
        a->foreground = true;
        return 0;
    case OPTION_SERVER:
        add_server(a, arg, state);
        return 0;
    case OPTION_LINKS:
        a->links = parse_number(state, "connections", arg, 1, NBD_LINKS_MAX);
        return 0;
    case OPTION_TIMEOUT:
        a->timeout_s = parse_number(state, "timeout", arg, 1, 3600);
        return 0;
    case OPTION_FAIL_AFTER:
        a->fail_after_s = parse_number(state, "fail-after", arg, 1, UINT32_MAX);
        return 0;
    case OPTION_BLOCK_SIZE:
        a->block_bytes = parse_number(state, "block-size", arg, 512, 4096);
        if (a->block_bytes & (a->block_bytes - 1))
            usage_error(state, "--block-size must be 512, 1024, 2048 or 4096, not %s", arg);
        return 0;
    case ARGP_KEY_ARG:
        if (state->arg_num > 1)
            usage_error(state, "unexpected argument '%s'", arg);
        if (state->arg_num == 0)
            a->volume = arg;
        else
            a->index = parse_device(state, arg);
        return 0;
    case ARGP_KEY_END:
        if (!a->volume)
            usage_error(state, "specify a volume: qbd attach VOLUME [/dev/nbdN]");
        if (!attachment_name_is_valid(a->volume))
            usage_error(state, "'%s' is not the name of a volume or a snapshot; " NAME_RULE,
                        a->volume);
        if (strchr(a->volume, '@') && a->force)
            usage_error(state, "any host can attach a snapshot, so --force has no meaning here");
        a->shared |= strchr(a->volume, '@') != NULL;
        return 0;
    default:
        return cluster_option_parse(key, arg, state, &a->cluster);
    }
}

static const struct argp attach_argp = {
    .options = attach_options,
    .parser = parse_attach,
    .args_doc = "VOLUME[@SNAPSHOT] [/dev/nbdN]",
    .doc = "Attach a volume as a block device of this host, and print the device. No other host "
           "can write to the volume until qbd detach. An agent in the background keeps the device "
           "connected to a front end. If the agent ends, the device stays attached, and the same "
           "command starts a new agent. A snapshot is attached read-only, on any number of hosts.",
    .children = cluster_option_children,
};

struct attach_command {
    struct attach_arguments arguments;
    struct cluster_handle cluster;
    struct attachment attachment;
    struct agent agent;
    struct refresher refresher;
    bool is_tentative; /* This command has acquired the attachment, and no device uses it yet. */
    int report_fd;     /* The socket to the waiting command, or -1. An empty text means success. */
};

/* ---- the attachment ---- */

/* Sets the attachment's device to the requested one, or else to its previous or a free one. */
static int choose_device(struct attach_command *c, struct why *why)
{
    struct attachment *a = &c->attachment, other;
    uint32_t wanted = c->arguments.index != ATTACHMENT_NO_DEVICE ? c->arguments.index : a->index;
    for (a->index = wanted != ATTACHMENT_NO_DEVICE ? wanted : 0;; a->index++) {
        int found = attachment_of_device(&c->cluster, a->index, &other, why);
        if (found < 0)
            return -1;
        bool is_reserved = found && !attachment_is_same(&other, a);
        if (!is_reserved && !nbd_device_is_attached(a->index))
            return 0;
        if (wanted != ATTACHMENT_NO_DEVICE)
            return because(why,
                           "/dev/nbd%u is in use by %s; choose another device, or detach it first",
                           (unsigned)wanted, is_reserved ? other.volume : "another program");
    }
}

static int obtain(struct attach_command *c, struct why *why)
{
    const struct attach_arguments *args = &c->arguments;
    struct attachment *a = &c->attachment;
    int found = attachment_of_volume(&c->cluster, args->volume, a, why);
    if (found < 0)
        return -1;
    /* qbd-csi runs this command with the name that it has put into the file. */
    if (found && a->staged_at[0] && (args->force || strcmp(args->volume, a->volume) != 0))
        return because(why, "qbd-csi has staged %s on this host; stop the pods that use it first",
                       args->volume);
    bool has_device = found && attachment_has_device(&c->cluster, a);
    /* A device never gets a new token, because its cache may be older than that token. */
    if (has_device &&
        (args->force || (args->index != ATTACHMENT_NO_DEVICE && args->index != a->index)))
        return because(why, "%s is already attached as /dev/nbd%u; detach it first", args->volume,
                       (unsigned)a->index);
    if (found && !args->force && a->shared != args->shared)
        return because(why, "this host has attached %s %s --shared; detach it first", args->volume,
                       a->shared ? "with" : "without");
    if (has_device)
        return 0;
    if (choose_device(c, why) < 0)
        return -1;
    if (!found || args->force) {
        a->shared = args->shared;
        if (uuid_is_zero(&a->snapshot) && attachment_acquire(&c->cluster, a, args->force, why) < 0)
            return -1;
        c->is_tentative = true;
        cluster_refresh(&c->cluster);
    }
    return attachment_save(&c->cluster, a, why);
}

/* The kernel does not load this driver on demand. nbd_driver_open() reports a failure. */
static void load_driver(void)
{
    const char *argv[] = {"/sbin/modprobe", "-q", "nbd", NULL};
    pid_t child;
    if (geteuid() == 0 && access("/sys/module/nbd", F_OK) < 0 &&
        posix_spawn(&child, argv[0], NULL, NULL, (char *const *)argv, environ) == 0)
        waitpid(child, NULL, 0);
}

/* Changes nothing in the cluster unless this host can attach devices. */
static int prepare(struct attach_command *c, struct why *why)
{
    struct nbd_driver driver;
    if (cluster_open(&c->cluster, &c->arguments.cluster, why) < 0)
        return -1;
    load_driver();
    if (nbd_driver_open(&driver, why) < 0)
        return -1;
    nbd_driver_close(&driver);
    if (geteuid() != 0)
        return because(why, "attaching a device needs root (CAP_SYS_ADMIN)");
    outcome_if_interrupted(
        "%s may be attached to this host. Run the same command again, or run qbd detach %s",
        c->arguments.volume, c->arguments.volume);
    int lock = attachment_lock(&c->cluster, why);
    if (lock < 0)
        return -1;
    int err = obtain(c, why);
    close(lock);
    return err;
}

/* ---- the agent ---- */

static void report(struct attach_command *c, const char *text)
{
    if (c->report_fd < 0)
        return;
    send(c->report_fd, text, strlen(text) + 1, MSG_NOSIGNAL);
    close(c->report_fd);
    c->report_fd = -1;
}

static void on_attached(struct agent *a)
{
    struct attach_command *c = container_of(a, struct attach_command, agent);
    c->is_tentative = false;
    if (c->arguments.foreground) {
        puts(a->device);
        outcome_flush_stdout();
    } else {
        setsid(); /* Until now, an interrupt at the terminal has also reached the agent. */
        report(c, "");
    }
}

static void configure_agent(struct attach_command *c)
{
    const struct attach_arguments *from = &c->arguments;
    const struct attachment *t = &c->attachment;
    struct agent *a = &c->agent;
    struct frontends *f = &a->frontends;
    a->setup.index = t->index;
    snprintf(a->device, sizeof a->device, "/dev/nbd%u", (unsigned)t->index);
    a->volume = from->volume;
    a->n_links = from->links;
    a->on_attached = on_attached;
    a->setup.block_bytes = from->block_bytes;
    /* The timeout defaults to the lease duration. Another front end can take over only after the
     * lease expires, so resending a request earlier would not help. */
    a->setup.timeout_s =
        from->timeout_s ? from->timeout_s : (book_settings(c->cluster.book).lease_ms + 999) / 1000;
    a->setup.patience_s = from->fail_after_s ? from->fail_after_s : WAIT_FOR_EVER_S;
    attachment_backend(&c->cluster, t, a->setup.backend);
    *f = (struct frontends){.book = c->cluster.book,
                            .n_extra = from->n_servers,
                            .host = c->cluster.host,
                            .group = t->id,
                            .is_fenced_by_list = t->shared && t->staged_at[0]};
    memcpy(f->extra, from->server, sizeof f->extra);
    if (!uuid_is_zero(&t->snapshot))
        snprintf(f->export, sizeof f->export, "%s+id=%" PRIu64 "+snapshot=%s", t->volume, t->id,
                 snapshot_id_text(&t->snapshot).s);
    else
        snprintf(f->export, sizeof f->export, "%s+id=%" PRIu64 "+token=%" PRIx64, t->volume, t->id,
                 t->token);
    c->refresher.cluster = &c->cluster;
    c->refresher.is_urgent = &a->is_searching;
}

static int run_agent(struct attach_command *c, struct why *why)
{
    log_open("qbd attach", LOG_INFO);
    if (log_start_writer() < 0)
        return because(why, "cannot start the thread that writes the log");
    if (refresher_start(&c->refresher, why) < 0)
        return -1;
    int err = agent_run(&c->agent, why);
    refresher_stop(&c->refresher);
    return err;
}

/* Leaves the agent with none of the caller's descriptors, for which the caller might wait. */
static int leave_caller(struct attach_command *c, struct why *why)
{
    char path[PATH_MAX + 64];
    int len = snprintf(path, sizeof path, "%s/logs", c->cluster.root);
    mkdir(path, 0755);
    snprintf(path + len, sizeof path - (size_t)len, "/attach-nbd%u.log",
             (unsigned)c->attachment.index);
    int null = open("/dev/null", O_RDWR),
        log = open(path, O_WRONLY | O_CREAT | O_APPEND | O_NOFOLLOW, 0644);
    if (log < 0 || null < 0 || dup2(null, 0) < 0 || dup2(null, 1) < 0 || dup2(log, 2) < 0 ||
        chdir("/") < 0 || dup2(c->report_fd, 3) < 0)
        return because(why, "cannot open the agent's log %s: %s", path, strerror(errno));
    c->report_fd = 3;
    closefrom(4);
    return 0;
}

/* Returns twice: in the command once the device is attached, and in the agent when it ends. */
static int run_in_background(struct attach_command *c, struct why *why)
{
    int ends[2];
    pid_t child = socketpair(AF_UNIX, SOCK_SEQPACKET, 0, ends) < 0 ? -1 : fork();
    if (child < 0)
        return because(why, "cannot start the agent: %s", strerror(errno));
    if (child == 0) {
        c->report_fd = ends[1];
        return leave_caller(c, why) < 0 ? -1 : run_agent(c, why);
    }
    c->is_tentative = false; /* The agent is responsible now. */
    close(ends[1]);
    ssize_t n = read(ends[0], why->text, sizeof why->text);
    close(ends[0]);
    if (n <= 0)
        return because(why,
                       "the agent ended unexpectedly; see %s/logs, and run the same command again",
                       c->cluster.root);
    if (why->text[0])
        return -1;
    puts(c->agent.device);
    return 0;
}

static int attach(struct attach_command *c, struct why *why)
{
    if (prepare(c, why) < 0)
        return -1;
    configure_agent(c);
    uint32_t index = c->attachment.index;
    /* A unit's agent replaces one that was started by hand. */
    if (c->arguments.foreground && getenv("NOTIFY_SOCKET") &&
        agent_stop(index, c->agent.device, why) < 0)
        return -1;
    if (c->arguments.foreground)
        return run_agent(c, why);
    if (agent_of(index) == 0 || !nbd_device_is_attached(index))
        return run_in_background(c, why);
    puts(c->agent.device);
    return 0;
}

int command_attach(int argc, char **argv)
{
    static struct attach_command c;
    c.arguments = (struct attach_arguments){
        .index = ATTACHMENT_NO_DEVICE, .links = LINKS_DEFAULT, .block_bytes = BLOCK_SIZE};
    c.report_fd = -1;
    struct why why, second;
    parse_arguments(&attach_argp, argc, argv, &c.arguments);
    int err = attach(&c, &why);
    if (err && c.is_tentative && attachment_release(&c.cluster, &c.attachment, &second) < 0) {
        struct why first = why;
        because(&why, "%s. %s", first.text, second.text);
    }
    if (err)
        report(&c, why.text);
    return command_end("qbd attach", err, &why);
}
