/* SPDX-License-Identifier: Apache-2.0 */
/* See checks.h. */
#include "base/daemon/checks.h"

#include <limits.h>
#include <linux/magic.h>
#include <mntent.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "base/util/text.h"

#define EXPIRY_WARNING_DAYS 30

/* zram has no fixed device number, so the name in sysfs decides. */
static bool is_on_ram_disk(const char *path)
{
    struct stat st;
    char link[64], target[256] = "";
    if (stat(path, &st) < 0)
        return false;

    snprintf(link, sizeof link, "/sys/dev/block/%u:%u", major(st.st_dev), minor(st.st_dev));
    return readlink(link, target, sizeof target - 1) > 0 &&
           (strstr(target, "/virtual/block/zram") || strstr(target, "/virtual/block/ram"));
}

const char *check_volatile_dir(const char *path)
{
    struct statfs fs;
    if (statfs(path, &fs) < 0)
        return NULL;

    uint32_t type = (uint32_t)fs.f_type;
    if (type == TMPFS_MAGIC || type == RAMFS_MAGIC || is_on_ram_disk(path))
        return "is in memory (tmpfs, ramfs or a RAM disk): the replica's data does not survive a "
               "reboot; use ext4 or xfs on a disk, except for tests";
    if (type == OVERLAYFS_SUPER_MAGIC)
        return "is on an overlay file system: in a container or a live system the replica's data "
               "is deleted with it; use ext4 or xfs on a disk, except for tests";
    return NULL;
}

struct expiry check_expiry(struct tls *t, enum tls_part part)
{
    static const struct {
        const char *name, *remedy;
    } parts[TLS_PARTS] = {
        [TLS_CERTIFICATE] = {"certificate", "renew it (qbd cluster renew)"},
        [TLS_AUTHORITY] =
            {"CA (ca-cert.pem)",
             "create a new CA and reissue all certificates (see docs/reference/tls.md)"},
    };
    int64_t days = tls_days_left(t, part);
    return (struct expiry){parts[part].name, parts[part].remedy, days, days < EXPIRY_WARNING_DAYS};
}

/* Finds the device's directory in sysfs. For btrfs, only the table of mounts names the device. */
static bool find_device(const char *path, char ret[PATH_MAX])
{
    struct stat st;
    char link[PATH_MAX];
    size_t longest = 0;
    if (stat(path, &st) < 0)
        return false;

    snprintf(link, sizeof link, "/sys/dev/block/%u:%u", major(st.st_dev), minor(st.st_dev));

    /* btrfs has the major number 0. Take the longest mount point above the path. */
    FILE *mounts = major(st.st_dev) == 0 ? setmntent("/proc/self/mounts", "re") : NULL;
    for (const struct mntent *m; mounts && (m = getmntent(mounts));) {
        size_t len = strlen(m->mnt_dir);
        bool is_above_path =
            strncmp(path, m->mnt_dir, len) == 0 && (len <= 1 || !path[len] || path[len] == '/');
        if (len < longest || !is_above_path)
            continue;

        longest = len;
        snprintf(link, sizeof link, "/sys/class/block/%.64s",
                 basename(realpath(m->mnt_fsname, ret) ? ret : m->mnt_fsname));
    }

    if (mounts)
        endmntent(mounts);

    return realpath(link, ret);
}

/* Reads an attribute of a device in sysfs. A partition has the attributes of the drive above it. */
static bool read_attribute(const char *device, const char *name, char text[256])
{
    bool found = false;
    for (int above = 0; !found && above < 2; above++) {
        char path[PATH_MAX + 32];
        snprintf(path, sizeof path, "%s/%s%s", device, above ? "../" : "", name);
        FILE *f = fopen(path, "re");
        if (!f)
            continue;

        /* A drive pads its model and its serial number with spaces. */
        char word[64], *end = text;
        for (; end < text + 128 && fscanf(f, "%63s", word) == 1; found = true)
            end = stpcpy(stpcpy(end, found ? " " : ""), word);
        fclose(f);
    }
    return found;
}

struct drive check_drive(const char *path, const char *disk_class)
{
    struct drive d = {.disk_class = "hdd"}; /* An unknown drive must not pass for a fast one. */
    char real[PATH_MAX], device[PATH_MAX], text[256];

    path = realpath(path, real) ? real : path;
    TEXT_SET(d.directory, path);

    if (find_device(path, device)) {
        snprintf(text, sizeof text, "/dev/%.64s", basename(device));
        TEXT_SET(d.device, text);

        if (read_attribute(device, "device/serial", text) ||
            read_attribute(device, "serial", text) || read_attribute(device, "device/wwid", text))
            TEXT_SET(d.serial, text);
        if (read_attribute(device, "queue/rotational", text) && text[0] == '0')
            TEXT_SET(d.disk_class, "ssd");
    }

    if (*disk_class)
        TEXT_SET(d.disk_class, disk_class);
    return d;
}
