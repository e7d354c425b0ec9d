/* SPDX-License-Identifier: Apache-2.0 */
/* Ends the devices of a host that shuts down. Each device has its own processes, because no signal
 * interrupts a flush. */
#include "tools/host/devices/device.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/child.h"
#include "base/log/log.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/device/freeze.h"
#include "tools/device/stock.h"
#include "tools/lib/common/program.h"

#define POLL_MS 100u
#define FLUSH_MAX_MS 600000u /* The limit for a flush that makes progress. */
/* Any user can take the lock of a freeze, so the wait for it must end well before SILENCE_MS. */
#define FREEZE_MS 10000u
/* It is longer than the service's wait for an unreachable device, so a sync() that waits for that
 * device continues in time. */
#define SILENCE_MS (2 * DEVICE_SHUTDOWN_WAIT_MS)

bool shutdown_has_begun(void)
{
    struct why output;
    return access("/run/systemd/system", F_OK) == 0 &&
           program_run((const char *[]){"systemctl", "is-system-running", NULL}, &output) > 0 &&
           strstr(output.text, "stopping");
}

/* Freezes, thaws and unmounts the file systems on a disk. systemd would unmount a file system
 * without the option _netdev only after the network has stopped. A freeze makes a file system
 * consistent even if it is busy. */
static void close_file_systems(dev_t disk)
{
    struct freeze f;
    struct why ignored;
    if (freeze_begin(disk, FREEZE_MS, &f, &ignored) < 0)
        return;
    (void)!freeze_end(&f, &ignored);

    unsigned n = f.n;
    struct frozen_fs *fs = must_calloc(n + 1, sizeof *fs);
    for (unsigned i = 0; i < n; i++)
        fs[i] = f.fs[i];
    freeze_free(&f); /* Its descriptors keep the file systems busy. */

    bool has_unmounted = false;
    while (n > 0)
        has_unmounted |= umount2(fs[--n].path, UMOUNT_NOFOLLOW) == 0;
    free(fs);

    /* A further mount, such as the bind mount of a pod, keeps its file system open. */
    if (has_unmounted)
        close_file_systems(disk);
}

static bool flush_own_data(int fd, dev_t disk)
{
    close_file_systems(disk);
    return fsync(fd) == 0;
}

/* sync() also reaches loop devices, logical volumes and the mounts of containers. It may wait
 * forever for another file system. */
static bool flush_stacked_data(int fd, dev_t disk)
{
    sync();
    return fsync(fd) == 0;
}

/* Runs the step in a child, and waits while the device completes requests. Returns 0, -EIO, or
 * -ETIMEDOUT if the step has not returned. */
static int flush_with_limit(const struct attachment *a, bool (*step)(int fd, dev_t disk))
{
    uint64_t start_ms = clock_now_ms(), moved_ms = start_ms, requests = 0;
    int status = -1;

    pid_t child = child_fork((struct child_setup){0});
    if (child == 0) {
        struct stat st;
        int fd = open(attachment_device(a).s, O_RDONLY | O_CLOEXEC);
        _exit(fd >= 0 && fstat(fd, &st) == 0 && step(fd, st.st_rdev) ? 0 : 1);
    }

    while (child > 0 && !child_wait(child, POLL_MS, &status)) {
        uint64_t before = requests;
        requests = nbd_device_work(a->index).requests;
        if (requests != before)
            moved_ms = clock_now_ms();
        if (clock_now_ms() - moved_ms > SILENCE_MS || clock_now_ms() - start_ms > FLUSH_MAX_MS)
            return -ETIMEDOUT; /* The child stays, because no signal ends it. */
    }

    return status == 0 ? 0 : -EIO;
}

static bool flush_device(const struct cluster_option *option, struct attachment a)
{
    (void)option;
    int own = flush_with_limit(&a, flush_own_data);
    int stacked = own == -ETIMEDOUT ? own : flush_with_limit(&a, flush_stacked_data);

    if (own == 0 && stacked == -ETIMEDOUT)
        device_tell_console(&a, "is flushed, but sync() does not return, so a loop device or a "
                                "container on it may lose writes that were not synced; look for "
                                "another file system that does not respond");
    else if (own < 0 || stacked < 0)
        device_tell_console(
            &a, "could not be flushed, so writes that were not synced are lost; check qbd status");
    return own == 0 && stacked == 0;
}

/* A device that was not adopted may use the socket of an attachment too, which ends with the front
 * end. It could also be the root of this host, so it is neither unmounted nor disconnected. */
static bool flush_other_device(const struct cluster_option *option, struct attachment a)
{
    (void)option;
    if (flush_with_limit(&a, flush_stacked_data) == 0)
        return true;

    TEXT_SET(a.volume, "of another NBD client");
    device_tell_console(&a, "could not be flushed, so writes that were not synced may be lost");
    return false;
}

static bool end_device(const struct cluster_option *option, struct attachment a)
{
    static struct cluster_handle c;
    struct host_frontend f;
    struct attachment record;
    struct why why;

    bool has_frontend = cluster_open(&c, option, &why) == 0 && frontend_find(&c, &f, &why) == 0;
    bool has_record = has_frontend && (stock_load(&c, a.index, &record) ||
                                       attachment_of_device(&c, a.index, &record, &why) == 1);
    bool is_ours = has_record && attachment_has_device(&c, &record);

    if (device_service_pause(&c, a.index, &why) < 0)
        log_warning("%s", why.text);

    if (device_disable(is_ours ? &f : NULL, is_ours ? &record : &a, &why) < 0) {
        log_error("%s", why.text);
        return false;
    }

    log_info("volume %s (%s) is disconnected", a.volume, attachment_device(&a).s);
    return true;
}

typedef bool device_step(const struct cluster_option *option, struct attachment a);

/* Runs a step for all connected devices at once. `for_others` is the step for the devices that qbd
 * does not keep, or NULL. Returns true if each step has succeeded. */
static bool for_all_devices(device_step *for_own, device_step *for_others,
                            const struct cluster_option *option)
{
    bool has_failed = false;
    FILE_WALK disks = nbd_device_walk();
    for (uint32_t index; nbd_device_next(&disks, &index);) {
        struct attachment a = {.index = index};
        char backend[NBD_BACKEND_BYTES];
        nbd_device_backend(a.index, backend);
        bool is_own =
            sscanf(backend, "qbd %*s %127s", a.volume) == 1 || stock_load(NULL, index, &a);
        if (!is_own && (!for_others || !nbd_device_is_attached(a.index)))
            continue;

        device_step *step = is_own ? for_own : for_others;
        pid_t child = child_fork((struct child_setup){0});
        if (child == 0)
            _exit(step(option, a) ? 0 : 1);
        if (child < 0)
            has_failed |= !step(option, a);
    }

    for (int status; wait(&status) > 0;)
        has_failed |= status != 0;
    return !has_failed;
}

/* A logical volume or a RAID array may span several devices, so all are flushed first. */
int shutdown_devices(const struct cluster_option *option, struct why *why)
{
    log_open("qbd devices", LOG_INFO);
    bool are_flushed = for_all_devices(flush_device, flush_other_device, option);
    if (for_all_devices(end_device, NULL, option) && are_flushed)
        return 0;
    return why_set(why, "not all devices were flushed and disconnected; see the messages above");
}
