/* SPDX-License-Identifier: Apache-2.0 */
/* Checks the directory of a disk, or a directory that is to become one. It tries the operations of
 * a replica on a file without a name, which disappears even if the process is killed. */
#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <libgen.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/sysmacros.h>
#include <sys/uio.h>
#include <unistd.h>

#include "base/daemon/checks.h"
#include "base/io/error.h"
#include "base/process/shell.h"
#include "base/util/file.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "tools/device/disk_user.h"
#include "tools/host/setup/data_dir.h"
#include "tools/host/setup/nodes.h"
#include "tools/host/support/checks.h"

#define MIB (UINT64_C(1) << 20)
/* The log, the metadata and the free space that a replica keeps ready (docs/reference/space.md). */
#define NEW_DISK_BYTES (1280 * MIB)
#define SMALLEST_DISK_BYTES (256 * MIB)
#define LOW_SPACE_PERCENT 10u

#define USE_EXT4 "Use ext4 or xfs on a local disk."

struct place {
    struct topic topic;
    struct host_path dir; /* The directory, or its nearest parent that exists. */
    bool is_formatted;
    struct stat st;
    struct statvfs space;
    struct mount_facts mount;
};

static int locate(struct place *p, const char *path, struct why *why)
{
    char superblock[PATH_MAX + 16];
    if (host_resolve(path, &p->dir, why) < 0)
        return -1;

    snprintf(superblock, sizeof superblock, "%s/superblock", p->dir.s);
    p->is_formatted = access(superblock, F_OK) == 0;

    /* A directory that does not exist yet is judged by its nearest existing parent. */
    while (stat(p->dir.s, &p->st) < 0) {
        if (errno != ENOENT)
            return why_set(why, "cannot use %s: %s", p->dir.s, strerror(errno));
        dirname(p->dir.s); /* The path is absolute, so this shortens it in place. */
    }

    if (!S_ISDIR(p->st.st_mode))
        return why_set(
            why,
            "%s is not a directory; a disk is a drive, or a directory on a mounted file system",
            path);
    if (statvfs(p->dir.s, &p->space) < 0)
        return why_set(why, "cannot use %s: %s", p->dir.s, strerror(errno));
    check_mount(p->dir.s, &p->mount);
    return 0;
}

static uint64_t free_bytes(const struct place *p)
{
    return (uint64_t)p->space.f_bavail * p->space.f_frsize;
}

static void check_space(const struct place *p)
{
    uint64_t total = (uint64_t)p->space.f_blocks * p->space.f_frsize, left = free_bytes(p);
    const char *advice = "";
    enum severity level = SEVERITY_OK;
    struct why text;
    why_set(&text, "%s is on %s at %s, with %s of %s free", p->topic.subject, p->mount.type,
            p->mount.point, units_size(left).s, units_size(total).s);

    if (total > 0 && !p->is_formatted && left < NEW_DISK_BYTES) {
        level = left < SMALLEST_DISK_BYTES ? SEVERITY_ERROR : SEVERITY_WARNING;
        advice = level == SEVERITY_ERROR
                     ? "Use a larger file system."
                     : "Use a larger file system, or give a smaller --wal-size.";
        why_append(&text, "a new disk takes %s before it holds data", units_size(NEW_DISK_BYTES).s);
    } else if (left < total / 100 * LOW_SPACE_PERCENT) {
        level = SEVERITY_WARNING;
        advice = "Free space on the file system, enlarge it, or add a disk.";
        why_append(&text, "it is almost full");
    }

    json_t *finding = finding_new(p->topic, level, advice, text.text);
    json_object_set_new(finding, "device", json_integer((json_int_t)p->st.st_dev));
    finding_print(finding);
}

static void check_file_system(const struct place *p, bool is_local)
{
    const char *path = p->topic.subject, *is_volatile = check_volatile(p->dir.s);
    if (p->mount.skips_flushes)
        finding_add(p->topic, SEVERITY_ERROR,
                    "Remove the option from /etc/fstab, and mount it again.", "%s %s", path,
                    is_volatile);
    else if (is_volatile)
        finding_add(p->topic, SEVERITY_WARNING, USE_EXT4, "%s %s", path, is_volatile);
    else if (strcmp(p->mount.type, "ext4") != 0 && strcmp(p->mount.type, "xfs") != 0)
        finding_add(p->topic, SEVERITY_WARNING, USE_EXT4,
                    "%s is on %s, with which qbd is not tested", path, p->mount.type);
    else if (strcmp(p->mount.point, "/") == 0 && !is_local)
        finding_add(p->topic, SEVERITY_WARNING, "Mount a file system of its own there.",
                    "%s is on the root file system, which a growing disk can fill", path);
}

/* Tries a durable direct write, an allocation and a hole, and reports the first that fails. */
static void try_operations(const struct place *p, int fd)
{
    static _Alignas(BLOCK_SIZE) uint8_t block[BLOCK_SIZE];
    const char *path = p->topic.subject;
    uint64_t began_ms = clock_now_ms();
    ssize_t n = pwritev2(fd, &(struct iovec){block, sizeof block}, 1, 0, RWF_DSYNC);
    uint64_t took_ms = clock_now_ms() - began_ms;
    int error = n < 0 ? errno : EIO;

    if (n != BLOCK_SIZE)
        finding_add(p->topic, SEVERITY_ERROR,
                    error == ENOSPC ? "Free space on the file system."
                                    : "See dmesg for disk errors.",
                    "cannot write to %s: %s", path, error_text(-error));
    else if (fallocate(fd, 0, BLOCK_SIZE, BLOCK_SIZE) < 0)
        finding_add(p->topic, SEVERITY_ERROR, USE_EXT4,
                    "%s cannot allocate space in advance (fallocate): %s", path,
                    error_text(-errno));
    else if (fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 0, BLOCK_SIZE) < 0)
        finding_add(p->topic, SEVERITY_WARNING, USE_EXT4,
                    "%s cannot punch holes (%s), so freed space does not return to the file system",
                    path, strerror(errno));
    else
        finding_ok(p->topic, "%s has direct I/O, fallocate and holes; a durable write took %s%u ms",
                   path, took_ms ? "" : "under ", (unsigned)max_u64(took_ms, 1));
}

static void check_features(const struct place *p)
{
    const char *path = p->topic.subject;
    FILE_PIN dir = file_pin(p->dir.s);
    int fd = open(dir.path, O_TMPFILE | O_RDWR | O_DIRECT | O_CLOEXEC, 0600), error = errno;
    if (fd >= 0) {
        try_operations(p, fd);
        close(fd);
    } else if (error == EOPNOTSUPP) {
        finding_add(p->topic, SEVERITY_WARNING, USE_EXT4,
                    "cannot test %s with a temporary file: %s", path, strerror(error));
    } else {
        finding_add(p->topic, SEVERITY_ERROR,
                    error == EINVAL ? USE_EXT4 : "Check its mount options, its space and dmesg.",
                    "cannot create a file in %s: %s", path, error_text_dev_open(-error));
    }
}

/* Reports a disk that cannot use all of its file system. That is a warning unless the operator has
 * chosen its capacity. */
static void check_capacity(const struct examination *e, const struct place *p)
{
    uint64_t total = (uint64_t)p->space.f_blocks * p->space.f_frsize;
    struct data_dir_label label;
    struct why advice;
    if (!p->is_formatted || data_dir_read(&e->host, p->dir.s, &label, &advice) < 0 ||
        label.limit_bytes >= total)
        return;

    why_set(&advice, "Run %s.", shell_command("qbd disk grow %s", label.name).s);
    finding_add(p->topic, label.capacity_bytes ? SEVERITY_OK : SEVERITY_WARNING,
                label.capacity_bytes ? "" : advice.text,
                "%s is limited by its capacity of %s, on a file system of %s", p->topic.subject,
                units_size(label.limit_bytes).s, units_size(total).s);
}

/* This is the check of qbd disk add. Its reasons name their own remedy. */
static void check_contents(const struct examination *e, const struct place *p)
{
    struct new_disks disk = {.dir = {p->topic.subject}, .n = 1};
    struct why why;
    if (nodes_check_disks(&e->host, &disk, &why) == 0) {
        if (disk.drive[0].state != DRIVE_NONE)
            finding_ok(p->topic, "%s %s", p->topic.subject,
                       disk.drive[0].state == DRIVE_EMPTY
                           ? "has no signature and no user, and can become a disk"
                           : "is a drive that this host has formatted");
        return;
    }
    finding_add(p->topic, SEVERITY_ERROR, "Correct that, or choose another directory or drive.",
                "%s", why.text);
}

/* Returns true if every path from this directory of sysfs down to a drive passes dm-crypt. */
/* NOLINTNEXTLINE(misc-no-recursion) */
static bool is_encrypted(const char *device)
{
    char text[PATH_MAX];
    glob_t below = {0};
    file_read_text(text, sizeof text, "%s/dm/uuid", device);
    if (strncmp(text, "CRYPT-LUKS", 10) == 0 || strncmp(text, "CRYPT-PLAIN", 11) == 0)
        return true;

    /* The folder `slaves` lists the devices below this one. A partition uses that of its whole
     * device. */
    bool is_partition = file_read_text(text, sizeof text, "%s/partition", device);
    snprintf(text, sizeof text, "%s/%sslaves/*", device, is_partition ? "../" : "");
    bool all = glob(text, 0, NULL, &below) == 0;
    for (size_t i = 0; all && i < below.gl_pathc; i++)
        all = is_encrypted(below.gl_pathv[i]);
    globfree(&below);
    return all;
}

/* No result is a warning, because the drives or the volumes may be encrypted instead. */
void doctor_check_encryption(const struct examination *e, const char *subject)
{
    struct place p = {.topic = {"encryption", subject}};
    struct why ignored; /* Another check reports a directory that cannot be used. */
    char device[64];
    if (locate(&p, subject, &ignored) < 0)
        return;

    snprintf(device, sizeof device, "/sys/dev/block/%u:%u", major(p.st.st_dev), minor(p.st.st_dev));
    if (access(device, F_OK) < 0)
        finding_ok(p.topic, "%s is on %s, whose encryption is not checked", subject, p.mount.type);
    else if (is_encrypted(device))
        finding_ok(p.topic, "%s is encrypted with dm-crypt", subject);
    else
        finding_ok(p.topic, "encryption is optional, and %s is not on LUKS", subject);
}

void doctor_check_disk(const struct examination *e, const char *subject)
{
    struct place p = {.topic = {"disk", subject}};
    struct drive_mount m;
    struct why why;
    if (disk_at(subject)) {
        check_contents(e, &p);
        return;
    }

    if (drive_mount_find(subject, &m) && drive_mount_examine(&m, &why) != MOUNT_USABLE) {
        finding_add(p.topic, SEVERITY_ERROR,
                    "Connect the drive, and run qbd cluster start. It also replaces a dead mount.",
                    "cannot use %s: %s", subject, why.text);
        return;
    }

    if (locate(&p, subject, &why) < 0) {
        finding_add(p.topic, SEVERITY_ERROR, "Check the path, and that its file system is mounted.",
                    "%s", why.text);
        return;
    }

    check_space(&p);
    doctor_check_encryption(e, subject);
    check_file_system(&p, e->cluster && e->cluster->local);

    if (access(p.dir.s, R_OK | W_OK | X_OK) < 0 && errno == EACCES) {
        finding_add(p.topic, SEVERITY_WARNING, "Run the command as root.",
                    "this user may not test %s", subject);
        return;
    }

    check_contents(e, &p);
    check_capacity(e, &p);
    check_features(&p);
}
