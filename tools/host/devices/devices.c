/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The command qbd devices, which is the device service of a host (docs/internals/attach.md). It
 * runs one worker process for each device that has a record and is attached in the kernel. That
 * includes the devices of nbd-client that it has adopted.
 *
 * Invariants:
 * - The main process never waits for a device, a daemon or the nbd driver, so that one device
 *   cannot delay another. It has no threads, because it forks.
 * - The service may end at any time. That never disconnects a device.
 */
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/daemon/daemon.h"
#include "base/log/log_file.h"
#include "base/process/child.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/device/stock.h"
#include "tools/host/devices/device.h"
#include "tools/host/devices/examine.h"
#include "tools/lib/common/program.h"

#define TICK_MS 100u
#define SCAN_MS 1000u
#define PROBE_MS 5000u /* While a device waits, systemd is asked about a shutdown this often. */
#define IDLE_MS 10000u /* With --background, the service ends after this time without devices. */
#define REMINDER_MS 60000u /* Between two messages about a damaged record. */

struct child {
    pid_t pid;
    struct attachment attachment;
    uint64_t kill_ms; /* When it gets SIGKILL, or 0 if it was not asked to stop. */
};

struct device_service {
    struct cluster_option option;
    bool background, staged, shutdown;
    struct cluster_handle cluster;
    int dir;
    struct child *workers;
    size_t n_workers;
    struct examiner examiner;
    bool has_sockets;     /* The host has an attachment without a device. */
    char last_event[24];  /* The number of the kernel's last uevent at the last scan. */
    pid_t standby, probe; /* Each is 0 unless it runs. */
    uint64_t next_scan_ms, next_probe_ms, next_reminder_ms, needed_ms;
};

static volatile sig_atomic_t stop_asked;

static void on_signal(int signo)
{
    stop_asked = signo;
}

/* ---- workers ---- */

static struct child *find_worker(struct device_service *s, uint32_t index)
{
    for (size_t i = 0; i < s->n_workers; i++)
        if (s->workers[i].attachment.index == index)
            return &s->workers[i];
    return NULL;
}

static void start_worker(struct device_service *s, const struct attachment *a)
{
    struct why why;
    pid_t pid = child_fork((struct child_setup){.death_signal = SIGTERM});
    if (pid == 0) {
        if (device_keep(&s->cluster, a, &why) < 0)
            log_error("cannot keep %s connected: %s", a->volume, why.text);
        log_flush();
        _exit(0);
    }

    if (pid < 0) {
        log_error("cannot start a process that keeps %s connected: %s", a->volume, strerror(errno));
        return;
    }

    s->workers = must_realloc(s->workers, (s->n_workers + 1) * sizeof *s->workers);
    s->workers[s->n_workers++] = (struct child){.pid = pid, .attachment = *a};
}

static void stop_worker(struct child *w)
{
    if (!w->kill_ms)
        w->kill_ms = clock_now_ms() + DEVICE_SERVICE_KILL_MS;
    kill(w->pid, clock_now_ms() < w->kill_ms ? SIGTERM : SIGKILL);
}

static void reap(struct device_service *s)
{
    int status;
    for (pid_t pid; (pid = waitpid(-1, &status, WNOHANG)) > 0;) {
        if (examiner_reap(&s->examiner, pid, status))
            s->next_scan_ms = 0;
        if (pid == s->standby)
            s->standby = 0;
        if (pid == s->probe) {
            device_flag_set(s->dir, DEVICES_HOST, DEVICES_SHUTDOWN, status == 0);
            s->probe = 0;
        }

        for (size_t i = 0; i < s->n_workers; i++)
            if (s->workers[i].pid == pid)
                s->workers[i] = s->workers[--s->n_workers];
    }
}

/* Asks systemd in a child whether the host is shutting down. reap() publishes the answer. */
static void probe_shutdown(struct device_service *s)
{
    if (s->probe > 0 || clock_now_ms() < s->next_probe_ms)
        return;
    s->next_probe_ms = clock_now_ms() + PROBE_MS;
    s->probe = child_fork((struct child_setup){0});
    if (s->probe == 0)
        _exit(shutdown_has_begun() ? 0 : 1);
}

static bool has_changed(const struct attachment *a, const struct attachment *b)
{
    return !attachment_is_same(a, b) || a->token != b->token || a->mark != b->mark ||
           a->fail_after_s != b->fail_after_s || strcmp(a->socket, b->socket) != 0;
}

/* nbd-client may connect a device to the socket of an attachment at any time. */
static void look_for_stock_devices(struct device_service *s, const struct attachment *all, size_t n)
{
    s->has_sockets = !s->staged && attachment_has_sockets(all, n);
    if (!s->has_sockets)
        return;
    s->needed_ms = clock_now_ms();
    examiner_scan(&s->examiner, &s->cluster, s->dir);
}

/* Such a device fails if the front end ends before its adoption, so it does not wait for the next
 * scan. The kernel announces each device that is attached. */
static bool may_have_new_device(struct device_service *s)
{
    char event[sizeof s->last_event];
    if (!s->has_sockets || !file_read_text(event, sizeof event, "/sys/kernel/uevent_seqnum"))
        return false;

    bool is_new = strcmp(event, s->last_event) != 0;
    TEXT_SET(s->last_event, event);
    return is_new;
}

/* Starts a worker for each device that has none, and stops those that are paused or whose record
 * has changed. A worker ends by itself when its device is gone. It stays if only the record is
 * gone. */
static void scan(struct device_service *s)
{
    struct attachment *all;
    struct why why;
    size_t n;
    if (attachment_list(&s->cluster, &all, &n, &why) < 0 && clock_now_ms() >= s->next_reminder_ms) {
        log_error("cannot keep every device connected: %s", why.text);
        s->next_reminder_ms = clock_now_ms() + REMINDER_MS;
    }

    look_for_stock_devices(s, all, n);
    stock_append(&s->cluster, &all, &n);
    for (size_t i = 0; i < n; i++) {
        const struct attachment *a = &all[i];
        if ((s->staged && !a->staged_at[0]) || !attachment_has_device(&s->cluster, a))
            continue;

        struct child *w = find_worker(s, a->index);
        s->needed_ms = clock_now_ms();
        if (w && has_changed(&w->attachment, a))
            stop_worker(w);
        if (!w && !(device_service_flags(&s->cluster, a->index) & (DEVICE_KEPT | DEVICE_PAUSED)))
            start_worker(s, a);
    }

    free(all);
    for (size_t i = 0; i < s->n_workers; i++) {
        unsigned flags = device_flags(s->dir, s->workers[i].attachment.index);
        if (flags & DEVICE_PAUSED)
            stop_worker(&s->workers[i]);
        if (flags & DEVICE_WAITING)
            probe_shutdown(s);
    }

    s->next_scan_ms = clock_now_ms() + SCAN_MS;
}

/* ---- without systemd ---- */

static void write_setting(const char *path, const char *value)
{
    int fd = open(path, O_WRONLY | O_CLOEXEC);
    if (fd < 0)
        return;
    (void)!write(fd, value, strlen(value));
    close(fd);
}

/* Turns this process into a daemon, because the service must outlive the caller's session or unit.
 */
static int leave_caller(const struct device_service *s, struct why *why)
{
    char path[PATH_MAX + 32];
    struct why ignored;
    unsetenv("NOTIFY_SOCKET");
    unsetenv("JOURNAL_STREAM");
    write_setting("/proc/self/oom_score_adj", "-1000");

    /* The end of a unit kills its control group. The service of qbd-csi stays in its container. */
    if (!s->staged) {
        write_setting("/sys/fs/cgroup/cgroup.procs", "0");
        write_setting("/sys/fs/cgroup/unified/cgroup.procs", "0");
        write_setting("/sys/fs/cgroup/systemd/cgroup.procs", "0");
    }

    /* The devices of a local cluster must not delay a shutdown either. */
    if (access("/run/systemd/system", F_OK) == 0)
        (void)!program_run(
            (const char *[]){"systemctl", "start", "--no-block", "qbd-shutdown.service", NULL},
            &ignored);

    snprintf(path, sizeof path, "%s/logs", s->cluster.host_dir);
    mkdir(path, 0750);
    snprintf(path, sizeof path, "%s/logs/devices.log", s->cluster.host_dir);
    if (daemon(0, 0) < 0)
        return why_set(why, "cannot continue in the background: %s", strerror(errno));

    int log = open(path, LOG_FILE_FLAGS | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0644);
    if (log >= 0) {
        dup2(log, STDERR_FILENO);
        close(log);
    }
    return 0;
}

/* The standby returns from this function when the main process has died, and takes its place. */
static void start_standby(struct device_service *s)
{
    pid_t parent = getpid();
    s->standby = fork();
    if (s->standby != 0)
        return;

    while (getppid() == parent)
        clock_sleep_ms(TICK_MS);

    log_warning("the main process of the device service was killed; its standby continues");
    daemon_lock_memory();

    /* The workers, the examinations and the probe were children of the dead process. */
    s->n_workers = s->examiner.n = 0;
    s->probe = 0;
    s->needed_ms = clock_now_ms();
}

/* ---- the service ---- */

/* A second service of the same kind ends before it has a worker. The first one must stay, because
 * commands have relied on it. If two start at once and both end, their callers start another. */
static bool is_duplicate(const struct device_service *s)
{
    return s->background && device_flags(s->dir, DEVICES_HOST) &
                                (DEVICES_SERVED | (s->staged ? DEVICES_STAGED_SERVED : 0));
}

/* The service of qbd-csi gives way to that of the host. */
static bool is_needed(const struct device_service *s, unsigned flags)
{
    unsigned reasons_to_end = s->staged ? DEVICES_SERVED : DEVICES_RESTART;
    return !s->background || (!(flags & reasons_to_end) && clock_now_ms() - s->needed_ms < IDLE_MS);
}

/* Opens HOST_DIR/attach, which holds the flags, at the start and after it was deleted. */
static int open_directory(struct device_service *s, struct why *why)
{
    struct stat st;
    if (fstat(s->dir, &st) == 0 && st.st_nlink > 0)
        return 0;
    if (s->dir >= 0 && s->n_workers == 0) /* The whole host directory may be about to go. */
        return why_set(why, "stopping, because %s/attach was deleted", s->cluster.host_dir);

    int dir = device_service_open(&s->cluster);
    if (dir < 0) {
        int lock = attachment_lock(&s->cluster, why); /* It creates the directory. */
        if (lock < 0)
            return -1;
        dir = device_service_open(&s->cluster);
        close(lock);
    }

    if (s->dir >= 0)
        close(s->dir);
    s->dir = dir;
    device_flag_set(dir, DEVICES_HOST, s->staged ? DEVICES_STAGED_SERVED : DEVICES_SERVED, true);

    /* The present workers have their flags in the deleted directory, so they are replaced. */
    for (size_t i = 0; i < s->n_workers; i++)
        stop_worker(&s->workers[i]);
    return 0;
}

static int serve(struct device_service *s, struct why *why)
{
    int err = 0;
    closefrom(3);

    if (cluster_open(&s->cluster, &s->option, why) < 0 || open_directory(s, why) < 0)
        return -1;
    if (is_duplicate(s))
        return 0;
    if (s->background && leave_caller(s, why) < 0)
        return -1;

    log_open("qbd devices", LOG_INFO);
    signal(SIGTERM, on_signal);
    signal(SIGHUP, SIG_IGN);
    /* Reclaiming dirty pages may depend on the service's work. */
    daemon_prepare();
    daemon_lock_memory();
    daemon_tell_ready_now();
    unsetenv("NOTIFY_SOCKET");

    for (s->needed_ms = clock_now_ms(); !stop_asked && !err; clock_sleep_ms(TICK_MS)) {
        unsigned flags = device_flags(s->dir, DEVICES_HOST);
        reap(s);
        if (may_have_new_device(s) || flags & DEVICES_CALLED || clock_now_ms() >= s->next_scan_ms)
            scan(s);

        if (flags & DEVICES_CALLED || s->n_workers > 0)
            s->needed_ms = clock_now_ms();
        if (!is_needed(s, flags))
            break;

        if (s->background && s->standby <= 0)
            start_standby(s);
        err = open_directory(s, why);
    }

    if (s->standby > 0)
        kill(s->standby, SIGKILL);
    if (s->n_workers > 0)
        log_info("stopping; the devices stay attached");
    return err;
}

int command_devices(int argc, char **argv)
{
    static struct device_service s = {.dir = -1};
    struct why why;
    const struct option_row options[] = {
        {"background", NULL,
         "Run in the background for as long as this host has attachments, and log to "
         "ROOT/logs/devices.log",
         .flag = &s.background},
        /* Keep only the devices of qbd-csi. */
        {"staged", NULL, NULL, .flag = &s.staged},
        {"shutdown", NULL,
         "Flush and disconnect all devices, even those in use, because the host is shutting down",
         .flag = &s.shutdown},
        {0},
    };
    struct command_line line = {
        .options = options,
        .help = "Run the service that keeps the block devices of this host connected, and grows "
                "them with their volumes. qbd attach and qbd cluster start run it for you. To see "
                "the devices, use qbd attach --list."};

    cluster_parse_options(line, argc, argv, &s.option);
    int err = s.shutdown ? shutdown_devices(&s.option, &why) : serve(&s, &why);
    return command_end("qbd devices", err, &why);
}
