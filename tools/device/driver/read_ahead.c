/* SPDX-License-Identifier: Apache-2.0 */
/* See read_ahead.h. */
#include "tools/device/driver/read_ahead.h"

#include <fcntl.h>
#include <linux/fs.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>

#include "base/util/file.h"

/* The file in queue/ has the same value, but access to it may wait for a frozen queue. */
#define SYSFS_PATH "/sys/block/nbd%u/bdi/read_ahead_kb"
#define KERNEL_DEFAULT_MAX_KIB 256u
#define SECTORS_PER_KIB 2ul

unsigned read_ahead_get(uint32_t index)
{
    char text[16];
    file_read_text(text, sizeof text, SYSFS_PATH, (unsigned)index);
    return (unsigned)strtoul(text, NULL, 10);
}

bool read_ahead_set(uint32_t index, unsigned kib)
{
    char path[64];
    snprintf(path, sizeof path, SYSFS_PATH, (unsigned)index);
    FILE_FD fd = open(path, O_WRONLY | O_CLOEXEC);
    return fd >= 0 && dprintf(fd, "%u\n", kib) > 0;
}

void read_ahead_set_without_sysfs(uint32_t index, unsigned kib)
{
    char path[32];
    snprintf(path, sizeof path, "/dev/nbd%u", (unsigned)index);
    FILE_FD fd = open(path, O_RDONLY | O_CLOEXEC);

    /* Without sysfs, qbd cannot make udev apply its rules again, so their value must stay. */
    if (fd >= 0 && read_ahead_get(index) <= KERNEL_DEFAULT_MAX_KIB)
        (void)ioctl(fd, BLKRASET, kib * SECTORS_PER_KIB);
}

void read_ahead_restore(uint32_t index, unsigned kib)
{
    unsigned present_kib = read_ahead_get(index);
    if (present_kib != kib && present_kib <= KERNEL_DEFAULT_MAX_KIB)
        read_ahead_set(index, kib);
}
