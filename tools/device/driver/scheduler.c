/* SPDX-License-Identifier: Apache-2.0 */
/* See scheduler.h. tools/packaging/systemd/udev.rules does the same for each new device. */
#include "tools/device/driver/scheduler.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/utsname.h>
#include <unistd.h>

#include "base/util/file.h"
#include "tools/device/driver/netlink.h"

#define FIRST_HARMFUL "6.6"
#define FIRST_FIXED "6.14"

struct queue_path {
    char s[64];
};

static struct queue_path path_of(uint32_t index, const char *name)
{
    struct queue_path p;
    snprintf(p.s, sizeof p.s, "/sys/block/nbd%u/queue/%s", (unsigned)index, name);
    return p;
}

/* Linux 6.1 keeps its scheduler. It is known to lack the fault, and sends from a kernel thread only
 * if it has one, which spares programs a wait that no signal ends. */
enum scheduler_risk scheduler_risk_of(const char *release)
{
    if (strverscmp(release, FIRST_FIXED) >= 0 || strncmp(release, "6.1.", 4) == 0)
        return SCHEDULER_HARMLESS;
    return strverscmp(release, FIRST_HARMFUL) >= 0 ? SCHEDULER_HARMFUL : SCHEDULER_SUSPECT;
}

static enum scheduler_risk present_risk(void)
{
    struct utsname kernel = {0};
    uname(&kernel);
    return scheduler_risk_of(kernel.release);
}

/* A read of queue/scheduler could wait for a frozen queue. Each scheduler has this directory. */
static bool has_scheduler(uint32_t index)
{
    return access(path_of(index, "iosched").s, F_OK) == 0;
}

static bool is_writable(uint32_t index)
{
    struct stat st;
    return stat(path_of(index, "scheduler").s, &st) == 0 && st.st_mode & S_IWUSR;
}

bool scheduler_needs_removal(uint32_t index)
{
    return present_risk() != SCHEDULER_HARMLESS && (has_scheduler(index) || is_writable(index));
}

bool scheduler_is_unsafe(uint32_t index)
{
    return present_risk() == SCHEDULER_HARMFUL && has_scheduler(index);
}

int scheduler_remove(uint32_t index)
{
    struct queue_path file = path_of(index, "scheduler");
    if (!scheduler_needs_removal(index))
        return 0;

    /* sysfs lets not even root open a file for writing that has no write permission. The file is
     * therefore opened first, and then closed to udev and tuned. */
    FILE_FD fd = chmod(file.s, 0644) < 0 ? -1 : open(file.s, O_WRONLY | O_CLOEXEC);
    if (fd < 0 || chmod(file.s, 0444) < 0)
        return -errno;

    bool has_failed = has_scheduler(index) && write(fd, "none", strlen("none")) < 0;
    return has_failed ? -errno : 0;
}

void scheduler_remove_from_free_devices(void)
{
    FILE_WALK devices = nbd_device_walk();
    for (uint32_t index; nbd_device_next(&devices, &index);)
        if (!nbd_device_is_attached(index))
            (void)!scheduler_remove(index);
}
