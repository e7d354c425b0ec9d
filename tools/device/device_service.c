/* SPDX-License-Identifier: Apache-2.0 */
/* See device_service.h. tools/host/devices/devices.c is the service. */
#include "tools/device/device_service.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/daemon/node_dir.h"
#include "base/log/log.h"
#include "base/util/json.h"
#include "tools/device/driver/queue.h"
#include "tools/device/stock.h"
#include "tools/lib/common/program.h"

#define POLL_MS 20u
#define ANSWER_MS 30000u  /* The time that the service gets to follow a request. */
#define SHRINK_MS 30000u  /* How long the change of a queue waits if no request ends. */
#define EXAMINE_MS 15000u /* An adoption can hang with its device. */
#define CLOSER_MS 3000u   /* The time in which a closer usually ends its connection. */

static int pause_fd = -1, lock_fd = -1;

int device_service_open(const struct cluster_handle *c)
{
    char path[PATH_MAX + 16];
    snprintf(path, sizeof path, "%s/attach", c->host_dir);
    return open(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
}

static unsigned read_flags(const struct cluster_handle *c, uint32_t index)
{
    FILE_FD dir = device_service_open(c);
    return device_flags(dir, index);
}

/* ---- the lock of a device's number ---- */

/* A worker holds this lock, and so does a qbd attach that connects the device. Unlike the flags, it
 * is common to all clusters, and names its holder. */
static const struct flock number_lock = {.l_type = F_WRLCK, .l_len = 1};

static int open_lock_file(uint32_t index, int flags)
{
    char path[64];
    snprintf(path, sizeof path, "/run/qbd-attach-nbd%u", (unsigned)index);
    return open(path, flags | O_NOFOLLOW | O_CLOEXEC, 0600);
}

static pid_t holder_of(uint32_t index)
{
    struct flock lock = number_lock;
    FILE_FD fd = open_lock_file(index, O_RDONLY);
    bool held = fd >= 0 && fcntl(fd, F_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
    return held ? lock.l_pid : 0;
}

unsigned device_service_flags(const struct cluster_handle *c, uint32_t index)
{
    return read_flags(c, index) | (holder_of(index) ? DEVICE_KEPT : 0);
}

static bool lock_number(uint32_t index)
{
    lock_fd = open_lock_file(index, O_RDWR | O_CREAT);
    return lock_fd < 0 || fcntl(lock_fd, F_SETLK, &number_lock) == 0;
}

/* Each side sets its flag before it reads the other flags, so two sides never both continue. */
bool device_service_become_worker(int dir, uint32_t index)
{
    device_flag_set(dir, index, DEVICE_KEPT, true);
    if (dir < 0 || device_flags(dir, index) & (DEVICE_KEPT | DEVICE_PAUSED))
        return false;
    return lock_number(index);
}

/* ---- pausing ---- */

int device_service_pause(const struct cluster_handle *c, uint32_t index, struct why *why)
{
    int err = 0;
    if (pause_fd < 0)
        pause_fd = device_service_open(c);

    device_flag_set(pause_fd, index, DEVICE_PAUSED, true);
    device_flag_set(pause_fd, DEVICES_HOST, DEVICES_CALLED, true);

    /* The service stops its worker when it sees the flag. A qbd attach needs a signal. */
    for (uint64_t start_ms = clock_now_ms(); !err && device_service_flags(c, index) & DEVICE_KEPT;
         clock_sleep_ms(POLL_MS)) {
        pid_t holder = holder_of(index);
        if (holder > 0)
            kill(holder, clock_now_ms() - start_ms < DEVICE_SERVICE_KILL_MS ? SIGTERM : SIGKILL);
        if (clock_now_ms() - start_ms > ANSWER_MS)
            err = why_set(why,
                          "the device service has not released /dev/nbd%u within %u s; see dmesg. "
                          "It is safe to run the same command again",
                          (unsigned)index, ANSWER_MS / 1000);
    }

    device_flag_set(pause_fd, DEVICES_HOST, DEVICES_CALLED, false);
    return err;
}

int device_service_reserve(const struct cluster_handle *c, uint32_t index, struct why *why)
{
    /* The worker of an earlier device with this number may still run, also for another cluster. */
    if (read_flags(c, index) & DEVICE_KEPT && device_service_pause(c, index, why) < 0)
        return -1;

    for (uint64_t until_ms = clock_now_ms() + DEVICE_SERVICE_KILL_MS;
         holder_of(index) && clock_now_ms() < until_ms;)
        clock_sleep_ms(POLL_MS);

    if (lock_number(index))
        return 0;
    return why_set(why, "another qbd attach is connecting /dev/nbd%u; see qbd attach --list",
                   (unsigned)index);
}

void device_service_resume(void)
{
    if (pause_fd >= 0)
        close(pause_fd);
    if (lock_fd >= 0)
        close(lock_fd);
    pause_fd = lock_fd = -1;
}

/* ---- starting ---- */

/* It is false in a container, which cannot reach the systemd of its host. */
static bool uses_systemd(const struct cluster_handle *c)
{
    json_auto_t *host = NULL;
    struct why ignored;
    bool has_units = node_json_load(c->host_dir, "host.json", &host, &ignored) == 0 &&
                     json_is_true(json_object_get(host, "systemd"));
    return has_units && access("/run/systemd/system", F_OK) == 0;
}

/* Returns true if the host runs in a pod of Kubernetes. Only the node plugin runs a device service
 * there. A service in the host's pod would die with the front end, and could keep that pod from
 * ending. */
static bool belongs_to_pod(const char *host_dir)
{
    json_auto_t *host = NULL;
    struct why ignored;
    return node_json_load(host_dir, "host.json", &host, &ignored) == 0 &&
           json_text(host, "kubernetes_node")[0];
}

int device_service_start(const struct cluster_handle *c, const struct attachment *a,
                         struct why *why)
{
    char qbd[PATH_MAX];
    struct why cause;
    bool is_staged = a->staged_at[0];

    if (read_flags(c, DEVICES_HOST) & (DEVICES_SERVED | (is_staged ? DEVICES_STAGED_SERVED : 0)))
        return 0;
    if (!is_staged && belongs_to_pod(c->host_dir))
        return why_set(why, "a host in a pod has devices only for claims; see qbd volume claim");

    if (program_find(NULL, "qbd", qbd, why) < 0)
        return -1;

    const char *as_unit[] = {"systemctl", "start", DEVICE_SERVICE_UNIT, NULL};
    const char *directly[] = {qbd,
                              "devices",
                              "--background",
                              c->local ? "--dir" : "--root",
                              c->host_dir,
                              is_staged ? "--staged" : NULL,
                              NULL};

    if (program_run(uses_systemd(c) ? as_unit : directly, &cause) == 0)
        return 0;
    return why_set(why, "cannot start the device service, which keeps %s connected: %s", a->volume,
                   cause.text);
}

int device_service_await(const struct cluster_handle *c, const struct attachment *a,
                         struct why *why)
{
    FILE_FD dir = device_service_open(c);
    int err = 0;
    device_flag_set(dir, DEVICES_HOST, DEVICES_CALLED, true);
    for (uint64_t until_ms = clock_now_ms() + ANSWER_MS; !err; clock_sleep_ms(POLL_MS)) {
        err = device_service_start(c, a, why);
        if (device_service_flags(c, a->index) & DEVICE_KEPT || !attachment_has_device(c, a))
            break;
        if (clock_now_ms() > until_ms)
            err = why_set(why,
                          "%s is attached as %s, but the device service does not keep it "
                          "connected; see journalctl -u " DEVICE_SERVICE_UNIT
                          " or %s/logs/devices.log",
                          a->volume, attachment_device(a).s, c->host_dir);
    }

    return err;
}

static int stop_service(const struct cluster_handle *c, struct why *why)
{
    FILE_FD dir = device_service_open(c);
    int err = 0;
    device_flag_set(dir, DEVICES_HOST, DEVICES_RESTART, true);
    for (uint64_t until_ms = clock_now_ms() + ANSWER_MS;
         !err && device_flags(dir, DEVICES_HOST) & DEVICES_SERVED; clock_sleep_ms(POLL_MS))
        if (clock_now_ms() > until_ms)
            err = why_set(why, "the device service does not stop; kill the processes of qbd "
                               "devices, and run the same command again");
    return err;
}

static bool may_have_devices(const char *host_dir)
{
    char records[PATH_MAX + 16];
    snprintf(records, sizeof records, "%s/attach", host_dir);
    return geteuid() == 0 && access("/sys/module/nbd", F_OK) == 0 && access(records, F_OK) == 0;
}

int device_service_start_for_socket(const struct cluster_handle *c, const struct attachment *a,
                                    struct why *why)
{
    bool is_needed = may_have_devices(c->host_dir) && !belongs_to_pod(c->host_dir);
    return is_needed ? device_service_start(c, a, why) : 0;
}

/* Starts the service for the sockets, and waits until it has tried to adopt their devices. */
static int await_adoptions(const struct cluster_handle *c, const struct attachment *all, size_t n,
                           struct why *why)
{
    if (!attachment_has_sockets(all, n))
        return 0;
    if (device_service_start(c, &(struct attachment){.volume = "each device"}, why) < 0)
        return -1;

    FILE_FD dir = device_service_open(c);
    FILE_WALK w = nbd_device_walk();
    uint64_t until_ms = clock_now_ms() + EXAMINE_MS;
    device_flag_set(dir, DEVICES_HOST, DEVICES_CALLED, true);
    for (uint32_t index; nbd_device_next(&w, &index);)
        while (stock_is_foreign(index) && !(device_flags(dir, index) & DEVICE_EXAMINED) &&
               clock_now_ms() < until_ms)
            clock_sleep_ms(POLL_MS);
    return 0;
}

int device_service_await_all(const char *host_dir, bool anew, struct why *why)
{
    static struct cluster_handle c; /* stream.h keeps a pointer into it. */
    struct attachment *all;
    struct why ignored;
    size_t n;

    if (!may_have_devices(host_dir) || belongs_to_pod(host_dir))
        return 0;
    if (cluster_open(&c, &(struct cluster_option){.host_dir = host_dir}, why) < 0)
        return -1;

    int err = anew && !uses_systemd(&c) ? stop_service(&c, why) : 0;
    (void)!attachment_list(&c, &all, &n, &ignored); /* The service logs a damaged record. */
    if (!err)
        err = await_adoptions(&c, all, n, why);

    stock_append(&c, &all, &n);
    for (size_t i = 0; !err && i < n; i++) {
        all[i].staged_at[0] =
            '\0'; /* The caller runs on the host, so it starts the host's service. */
        if (attachment_has_device(&c, &all[i]))
            err = device_service_await(&c, &all[i], why);
    }

    free(all);
    cluster_close(&c);
    return err;
}

/* ---- devices without a closer ---- */

/* Makes all requests of the queue fit into the socket. It waits for as long as requests complete.
 */
static void shrink_queue(uint32_t index)
{
    struct device_queue q = {.index = index};
    uint64_t moved_ms = clock_now_ms(), requests = 0;
    queue_fit(&q, queue_shape_for_socket());

    for (; !queue_is_stable(&q) && clock_now_ms() - moved_ms < SHRINK_MS; clock_sleep_ms(POLL_MS)) {
        uint64_t before = requests;
        requests = nbd_device_work(index).requests;
        if (requests != before)
            moved_ms = clock_now_ms();
    }

    if (!q.writer)
        return;
    kill(q.writer, SIGKILL); /* It must not change the queue after the next worker. */
    log_warning("the requests of /dev/nbd%u do not end. On Linux 6.14 or newer, the restart of the "
                "front end can fail one of its writes; see dmesg",
                (unsigned)index);
}

void device_service_shrink_queues(const char *host_dir, enum shrink_choice choice)
{
    static struct cluster_handle c;
    struct host_frontend f;
    struct socket_state socket = {0};
    struct attachment *all = NULL;
    struct why ignored; /* device_service_await_all() reports the same failures. */
    size_t n = 0;
    if (!may_have_devices(host_dir) ||
        cluster_open(&c, &(struct cluster_option){.host_dir = host_dir}, &ignored) < 0)
        return;
    if (frontend_find(&c, &f, &ignored) == 0) {
        (void)!attachment_list(&c, &all, &n, &ignored);
        stock_append(&c, &all, &n);
    }

    bool has_device = false;
    for (size_t i = 0; i < n; i++) {
        if (!attachment_has_device(&c, &all[i]))
            continue;
        has_device = true;

        bool is_connected = !socket.has_timed_out &&
                            attachment_sync(&f, &all[i], &socket, &ignored) == 0 &&
                            socket.clients > 0;
        bool lacks_closer = socket.has_unlent || (all[i].mark && !socket.knows_marks);
        if (is_connected && (lacks_closer || choice == SHRINK_ALL))
            shrink_queue(all[i].index);
    }

    /* The front end may have stopped a moment ago. */
    if (has_device && choice == SHRINK_ALL)
        clock_sleep_ms(CLOSER_MS);
    free(all);
    cluster_close(&c);
}
