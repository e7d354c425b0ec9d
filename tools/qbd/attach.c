/* SPDX-License-Identifier: Apache-2.0 */
/* The commands qbd attach and qbd detach. This file parses their arguments, collects the front ends
 * for the agent (the running qbd attach process, see tools/attach/) and detaches devices. */
#include "tools/attach/attach.h"
#include "tools/attach/disk_user.h"
#include "tools/common/outcome.h"
#include "tools/admin/cluster_args.h"

#include "base/util/log.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#define LINKS_DEFAULT 4u
#define WAIT_FOR_EVER_S (UINT64_C(100) * 365 * 24 * 3600)
#define DETACH_MS 10000u
#define LOOKERS_MS 2000u
#define AGENT_MS 3000u
#define SILENCE_S 5u

struct attach_arguments {
    struct which_cluster which;
    const char *volume, *device;
    const char *server[CONFIG_FRONTENDS_MAX];
    unsigned n_servers;
    uint32_t index, links, timeout_s, fail_after_s, block_bytes;
};

enum {
    OPTION_SERVER = 256,
    OPTION_LINKS,
    OPTION_TIMEOUT,
    OPTION_FAIL_AFTER,
    OPTION_BLOCK_SIZE,
    OPTION_FORCE
};

static const struct argp_option attach_options[] = {
    {"server", OPTION_SERVER, "ADDR", 0,
     "Use the front end that accepts NBD clients on unix:PATH or HOST:PORT, in addition to those "
     "in the configuration (repeatable)",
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
    if (strlen(address) >= CONFIG_ADDRESS_MAX ||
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
        *(state->arg_num == 0 ? &a->volume : &a->device) = arg;
        return 0;
    case ARGP_KEY_END:
        if (!a->device)
            usage_error(state, "specify a volume and a device: qbd attach (--dir DIR | --cluster "
                               "FILE) VOLUME /dev/nbdN");
        a->index = parse_device(state, a->device);
        return 0;
    default:
        return which_cluster_parse(key, arg, state, &a->which);
    }
}

static const struct argp attach_argp = {
    .options = attach_options,
    .parser = parse_attach,
    .args_doc = "VOLUME /dev/nbdN",
    .doc =
        "Attach a volume as a block device of this machine, and keep it connected to a front end. "
        "If the front end fails, requests wait for the next front end. The command stays in the "
        "foreground until qbd detach detaches the device. If you stop it earlier, the device stays "
        "attached, and the same command takes it over again.\n\nNever mount a volume on two hosts "
        "at the same time. Nothing prevents this, and it destroys the file system.",
    .children = which_cluster_children,
};

static void add_frontend(struct agent *a, const char *name, const char *address)
{
    assert(a->n_frontends < ATTACH_SERVERS_MAX);
    struct frontend_config *f = &a->frontend[a->n_frontends++];
    snprintf(f->name, sizeof f->name, "%.63s", name);
    snprintf(f->address, sizeof f->address, "%s", address);
}

/* Collects the front ends. Those given with --server come first, because they may be closer. */
static int take_frontends(struct agent *a, const struct attach_arguments *from,
                          const struct cluster_dir *d, struct why *why)
{
    for (unsigned i = 0; i < from->n_servers; i++)
        add_frontend(a, from->server[i], from->server[i]);
    for (uint32_t i = 0; i < d->n_frontends; i++)
        if (strcmp(d->frontends[i].volume, from->volume) == 0)
            add_frontend(a, d->frontends[i].name, d->frontends[i].listen);
    for (uint32_t i = 0; i < d->conf.n_frontends && d->n_frontends == 0; i++)
        add_frontend(a, d->conf.frontends[i].name, d->conf.frontends[i].address);
    return a->n_frontends ? 0
                          : because(why,
                                    "%s names no front end; use --server ADDR, or add a [frontend "
                                    "NAME] section with address = HOST:PORT for each front end",
                                    from->which.file);
}

static int prepare(struct agent *a, const struct attach_arguments *from, struct why *why)
{
    static struct cluster_dir d;
    char id[37];
    a->setup.index = from->index;
    if (which_cluster_load(&from->which, &d, why) < 0)
        return -1;
    if (!config_find_volume(&d.conf, from->volume))
        return because(why, "%s has no volume %s",
                       from->which.file ? from->which.file : from->which.dir, from->volume);
    snprintf(a->device, sizeof a->device, "/dev/nbd%u", (unsigned)a->setup.index);
    a->volume = from->volume;
    a->n_links = from->links;
    a->setup.block_bytes = from->block_bytes;
    /* The timeout defaults to the lease duration. Another front end can take over only after the
     * lease expires, so resending a request earlier would not help. */
    a->setup.timeout_s = from->timeout_s ? from->timeout_s : (d.conf.lease_ms + 999) / 1000;
    a->setup.patience_s = from->fail_after_s ? from->fail_after_s : WAIT_FOR_EVER_S;
    snprintf(a->setup.backend, sizeof a->setup.backend, "qbd %s %s", uuid_format(&d.conf.id, id),
             from->volume);
    return take_frontends(a, from, &d, why);
}

int command_attach(int argc, char **argv)
{
    static struct agent agent;
    struct attach_arguments a = {.links = LINKS_DEFAULT, .block_bytes = BLOCK_SIZE};
    struct why why;
    parse_arguments(&attach_argp, argc, argv, &a);
    log_open("qbd attach", LOG_INFO);
    if (log_start_writer() < 0)
        return 1;
    int err = prepare(&agent, &a, &why);
    if (!err)
        err = agent_run(&agent, &why);
    return command_end("qbd attach", err, &why);
}

/* ---- qbd detach ---- */

struct detach_arguments {
    const char *device;
    uint32_t index;
    bool force;
};

static const struct argp_option detach_options[] = {
    {"force", OPTION_FORCE, NULL, 0,
     "Detach the device even if it is in use or cannot be flushed. Unflushed writes are lost, and "
     "programs that use the device get errors",
     0},
    {0},
};

static error_t parse_detach(int key, char *arg, struct argp_state *state)
{
    struct detach_arguments *a = state->input;
    switch (key) {
    case ARGP_KEY_INIT:
        arguments_quiet(state);
        return 0;
    case OPTION_FORCE:
        a->force = true;
        return 0;
    case ARGP_KEY_ARG:
        if (a->device)
            usage_error(state, "unexpected argument '%s'", arg);
        a->device = arg;
        return 0;
    case ARGP_KEY_END:
        if (!a->device)
            usage_error(state, "specify the device: qbd detach /dev/nbdN");
        a->index = parse_device(state, a->device);
        return 0;
    default:
        return ARGP_ERR_UNKNOWN;
    }
}

static const struct argp detach_argp = {
    .options = detach_options,
    .parser = parse_detach,
    .args_doc = "/dev/nbdN",
    .doc = "Flush and detach a block device that qbd attach has attached. This also ends that qbd "
           "attach command.",
};

/* Fails if a process keeps the device open for more than LOOKERS_MS. The wait allows for programs
 * that open it briefly, as udev does after the device was written to. */
static int check_unused(uint32_t index, const char *device, struct why *why)
{
    char disk[16];
    struct disk_user u;
    snprintf(disk, sizeof disk, "nbd%u", (unsigned)index);
    for (uint64_t until = now_ms() + LOOKERS_MS; disk_user_find(disk, &u); sleep_ms(20))
        if (now_ms() > until)
            return because(why, "%s is in use: %s (pid %d) has it open; stop that process first",
                           device, u.name, (int)u.pid);
    return 0;
}

/* Forks a child that explains the delay after SILENCE_S seconds. While no front end serves the
 * device, the flush blocks in the kernel and no signal can interrupt it, so this process cannot
 * print the message itself. */
static pid_t start_reminder(uint32_t index, const char *device)
{
    pid_t child = fork();
    if (child != 0)
        return child;
    sleep(SILENCE_S);
    fprintf(stderr,
            "qbd detach: still waiting to flush %s: %s, or discard the unflushed writes with qbd "
            "detach --force %s\n",
            device,
            agent_of(index) ? "check that a front end serves the volume"
                            : "run qbd attach again to reconnect the device",
            device);
    _exit(0);
}

static void end_reminder(pid_t child)
{
    if (child < 0)
        return;
    kill(child, SIGKILL);
    waitpid(child, NULL, 0);
}

/* Opens the device exclusively and flushes its writes to the front end. Returns the descriptor, or
 * -1. The device cannot be mounted until the caller closes the descriptor. */
static int quiesce(uint32_t index, const char *device, struct why *why)
{
    int fd = open(device, O_RDWR | O_EXCL | O_CLOEXEC);
    if (fd < 0 && errno == EBUSY)
        return because(why, "%s is in use: unmount it first (see lsblk %s)", device, device);
    if (fd < 0)
        return because(why, "cannot open %s: %s", device, strerror(errno));
    if (check_unused(index, device, why) == 0) {
        if (fsync(fd) == 0)
            return fd;
        because(why, "cannot flush %s: %s; use --force to discard the unflushed writes", device,
                strerror(errno));
    }
    close(fd);
    return -1;
}

static bool agent_has_ended(uint32_t index, unsigned timeout_ms)
{
    for (uint64_t until = now_ms() + timeout_ms; agent_of(index) != 0; sleep_ms(20))
        if (now_ms() > until)
            return false;
    return true;
}

/* Stops the device's agent, which would otherwise reconnect the device. */
static int end_agent(uint32_t index, const char *device, struct why *why)
{
    for (unsigned i = 0; i < 2; i++) {
        pid_t agent = agent_of(index);
        if (agent > 0 && kill(agent, i == 0 ? SIGTERM : SIGKILL) < 0 && errno != ESRCH)
            return because(why, "cannot stop qbd attach (pid %d), which manages %s: %s", (int)agent,
                           device, strerror(errno));
        if (agent == 0 || (agent > 0 && agent_has_ended(index, AGENT_MS)))
            return 0;
    }
    if (agent_of(index) > 0)
        return because(why,
                       "qbd attach was sent SIGKILL and has not ended yet; %s is still attached. "
                       "It is safe to run the same command again",
                       device);
    return because(why, "a qbd attach in another container manages %s; stop it there first",
                   device);
}

static int detach_device(struct nbd_driver *d, uint32_t index, bool force, struct why *why)
{
    char device[24];
    int fd = -1;
    snprintf(device, sizeof device, "/dev/nbd%u", (unsigned)index);
    if (!nbd_device_is_attached(index))
        return because(why, "%s is not attached", device);
    outcome_if_interrupted("%s may still be attached. It is safe to run the same command again",
                           device);
    if (!force) {
        pid_t child = start_reminder(index, device);
        fd = quiesce(index, device, why);
        end_reminder(child);
        if (fd < 0)
            return -1;
    }
    if (force && end_agent(index, device, why) < 0)
        return -1;
    int rc = nbd_driver_disconnect(d, index);
    if (fd >= 0)
        close(fd);
    if (rc == -EPERM)
        return because(why, "detaching a device needs root (CAP_SYS_ADMIN)");
    if (rc < 0)
        return because(why, "the kernel cannot detach %s: %s", device, strerror(-rc));
    /* A process that still has the device open keeps the device's name in use. Make sure that this
     * process gets errors, regardless of the state of the network. */
    if (force && nbd_device_is_attached(index) && (rc = nbd_driver_void(d, index)) < 0 &&
        rc != -EINVAL)
        return because(why,
                       "%s is in use, and the kernel cannot release it (%s); unmount it or stop "
                       "the program that uses it (see lsblk %s)",
                       device, strerror(-rc), device);
    for (uint64_t until = now_ms() + (force ? LOOKERS_MS : DETACH_MS);
         nbd_device_is_attached(index) && now_ms() < until;)
        sleep_ms(10);
    if (!force && nbd_device_is_attached(index))
        return because(
            why,
            "%s is disconnected, but the kernel has not released it within %u s; it will when no "
            "process has the device open (lsblk %s). It is safe to run the same command again",
            device, DETACH_MS / 1000, device);
    if (nbd_device_is_attached(index))
        fprintf(stderr,
                "qbd detach: programs that still use %s now get I/O errors; it can be attached "
                "again after they close it (see lsblk %s)\n",
                device, device);
    /* Wait for the agent to exit, so that a new qbd attach can start immediately. */
    (void)!agent_has_ended(index, AGENT_MS);
    return 0;
}

/* Warns if the device's systemd unit is enabled. Detaching stops the unit but does not disable
 * it. */
static void warn_of_next_boot(uint32_t index)
{
    char unit[40], link[120];
    snprintf(unit, sizeof unit, "qbd-attach@nbd%u", (unsigned)index);
    snprintf(link, sizeof link, "/etc/systemd/system/multi-user.target.wants/%s.service", unit);
    if (access(link, F_OK) == 0)
        fprintf(stderr,
                "qbd detach: %s will attach the volume again at the next boot. Before you mount "
                "the volume on another host, run systemctl disable %s and remove its file system "
                "from /etc/fstab\n",
                unit, unit);
}

static int detach(const struct detach_arguments *a, struct why *why)
{
    struct nbd_driver d;
    if (nbd_driver_open(&d, why) < 0)
        return -1;
    int err = detach_device(&d, a->index, a->force, why);
    nbd_driver_close(&d);
    if (!err)
        warn_of_next_boot(a->index);
    return err;
}

int command_detach(int argc, char **argv)
{
    struct detach_arguments a = {0};
    struct why why;
    parse_arguments(&detach_argp, argc, argv, &a);
    return command_end("qbd detach", detach(&a, &why), &why);
}
