/* SPDX-License-Identifier: Apache-2.0 */
/* See checks.h. */
#include "base/daemon/checks.h"

#include <limits.h>
#include <linux/magic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "base/input/mount_table.h"
#include "base/util/file.h"
#include "base/util/text.h"

#define EXPIRY_WARNING_DAYS 30
#define LOOP_DEVICES_MAX 4u /* A longer chain of loop devices is not followed. */
#define VPD_HEADER_BYTES 4u /* The serial number follows them in page 0x80 of a SCSI device. */

void check_mount(const char *path, struct mount_facts *ret)
{
    MOUNT_TABLE mounts = mount_table_read(MOUNT_TABLE_PATH);
    const struct mount *m = mount_table_find(&mounts, path);
    *ret = (struct mount_facts){0};
    if (!m)
        return;

    TEXT_SET(ret->point, m->point);
    TEXT_SET(ret->source, m->source);
    TEXT_SET(ret->type, m->type);
    ret->skips_flushes =
        mount_has_option(m->options, "nobarrier") || mount_has_option(m->options, "barrier=0");
}

/* Finds the directory in sysfs of a block device, or of the one that holds a resolved path. */
static bool find_device(const char *path, char ret[PATH_MAX])
{
    struct stat st;
    char link[PATH_MAX];
    if (stat(path, &st) < 0)
        return false;

    dev_t device = S_ISBLK(st.st_mode) ? st.st_rdev : st.st_dev;
    snprintf(link, sizeof link, "/sys/dev/block/%u:%u", major(device), minor(device));

    /* btrfs has the major number 0, so only the table of mounts names its device. */
    if (major(device) == 0) {
        struct mount_facts mount;
        check_mount(path, &mount);
        snprintf(link, sizeof link, "/sys/class/block/%.64s",
                 basename(realpath(mount.source, ret) ? ret : mount.source));
    }

    return realpath(link, ret);
}

static const char *judge_file_system(const char *path)
{
    struct stat st;
    struct statfs fs;
    struct mount_facts mount;
    if (stat(path, &st) < 0 || S_ISBLK(st.st_mode) || statfs(path, &fs) < 0)
        return NULL;

    uint32_t type = (uint32_t)fs.f_type;
    if (type == TMPFS_MAGIC || type == RAMFS_MAGIC)
        return "is in memory (tmpfs or ramfs), so its data does not survive a reboot";
    if (type == OVERLAYFS_SUPER_MAGIC)
        return "is on an overlay file system, so its data ends with its container or live system";

    check_mount(path, &mount);
    return mount.skips_flushes
               ? "is on a mount with nobarrier, so a power cut can lose acknowledged writes"
               : NULL;
}

/* Resolves the path, or else its nearest parent that exists. */
static bool resolve_existing(const char *path, char ret[PATH_MAX])
{
    char rest[PATH_MAX];
    snprintf(rest, sizeof rest, "%s%s", path[0] == '/' ? "/" : "./", path);
    for (char *slash; !realpath(rest, ret); *slash = '\0')
        if (!(slash = strrchr(rest + 1, '/')))
            return false;
    return true;
}

const char *check_volatile(const char *path)
{
    char real[PATH_MAX], device[PATH_MAX], file[PATH_MAX];
    if (!resolve_existing(path, real))
        return NULL;

    for (unsigned i = 0; i < LOOP_DEVICES_MAX; i++) {
        const char *reason = judge_file_system(real);
        if (reason || !find_device(real, device))
            return reason;

        /* zram has no fixed device number, so the name in sysfs decides. */
        if (strstr(device, "/virtual/block/zram") || strstr(device, "/virtual/block/ram"))
            return "is on a RAM disk, so its data does not survive a reboot";

        /* A loop device keeps its data only as well as its file does. */
        bool is_loop = file_read_text(file, sizeof file, "%s/loop/backing_file", device) ||
                       file_read_text(file, sizeof file, "%s/../loop/backing_file", device);
        if (!is_loop || !realpath(file, real))
            break;
    }
    return NULL;
}

bool check_volatile_is_allowed(void)
{
    const char *value = getenv("QBD_ALLOW_VOLATILE");
    return value && strcmp(value, "1") == 0;
}

int check_new_disk(const char *path, bool allows_volatile, struct why *why)
{
    const char *reason = check_volatile(path);
    if (!reason || allows_volatile || check_volatile_is_allowed())
        return 0;
    return why_set(why,
                   "%s %s; use a drive, or ext4 or xfs with its default options, or add "
                   "--allow-volatile for a test",
                   path, reason);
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

/* A drive pads its model and its serial number with spaces. Returns false if there is no word. */
static bool read_words(FILE *f, char text[256])
{
    bool found = false;
    char word[64], *end = text;
    for (; end < text + 128 && fscanf(f, "%63s", word) == 1; found = true)
        end = stpcpy(stpcpy(end, found ? " " : ""), word);
    return found;
}

/* Returns what a newer kernel shows in device/serial, which ends at the first NUL. */
static bool read_serial_page(FILE *f, char text[256])
{
    char page[512] = "";
    char *serial = page + VPD_HEADER_BYTES;
    if (fread(page, 1, sizeof page - 1, f) <= VPD_HEADER_BYTES || !*serial)
        return false;

    FILE *words = fmemopen(serial, strlen(serial), "r");
    if (!words)
        return false;

    bool found = read_words(words, text);
    fclose(words);
    return found;
}

/* Reads a file of a device in sysfs. A partition has the files of the drive above it. */
static bool read_with(bool (*parse)(FILE *f, char text[256]), const char *device, const char *name,
                      char text[256])
{
    bool found = false;
    for (int above = 0; !found && above < 2; above++) {
        char path[PATH_MAX + 32];
        snprintf(path, sizeof path, "%s/%s%s", device, above ? "../" : "", name);
        FILE *f = fopen(path, "re");
        if (!f)
            continue;

        found = parse(f, text);
        fclose(f);
    }
    return found;
}

static bool read_attribute(const char *device, const char *name, char text[256])
{
    return read_with(read_words, device, name, text);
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

static void add_identity(struct drive_identities *ids, const char *text)
{
    assert(ids->n < DRIVE_IDENTITIES_MAX);
    TEXT_SET(ids->text[ids->n], text);
    ids->n++;
}

struct drive_identities check_drive_identities(const char *path)
{
    struct drive_identities ids = {0};
    char real[PATH_MAX], device[PATH_MAX], text[256];
    if (!find_device(realpath(path, real) ? real : path, device))
        return (struct drive_identities){.n = 1};

    /* All kernels show the WWID of a SCSI or SATA drive. It also tells the volumes of a controller
     * apart, which may share one serial number. */
    bool has_wwid = read_attribute(device, "device/wwid", text);
    if (has_wwid)
        add_identity(&ids, text);

    /* NVMe has the first of these files, and virtio the second. */
    if (read_attribute(device, "device/serial", text))
        add_identity(&ids, text);
    if (read_attribute(device, "serial", text))
        add_identity(&ids, text);

    /* Only newer kernels have device/serial for SCSI. The older ones have the drive's raw page. */
    bool has_serial_page = read_with(read_serial_page, device, "device/vpd_pg80", text);
    if (has_serial_page)
        add_identity(&ids, text);

    /* Without a WWID, such an older kernel has no attribute that names the drive. */
    if (ids.n == 0 || (has_serial_page && !has_wwid))
        add_identity(&ids, "");
    return ids;
}
