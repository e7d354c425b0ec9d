/* SPDX-License-Identifier: Apache-2.0 */
/* See checks.h. */
#include "base/daemon/checks.h"

#include <linux/magic.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/vfs.h>
#include <unistd.h>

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
