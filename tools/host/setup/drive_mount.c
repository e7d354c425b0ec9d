/* SPDX-License-Identifier: Apache-2.0 */
/* See drive_mount.h.
 *
 * Invariants:
 * - /etc/fstab is replaced atomically, and all other lines stay as they are.
 * - The directory below a mount belongs to root, so the daemons' user cannot write to it. */
#include "tools/host/setup/drive_mount.h"

#include <blkid.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/input/mount_table.h"
#include "base/process/shell.h"
#include "base/rpc/findings.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "tools/device/disk_user.h"
#include "tools/lib/common/program.h"
#include "tools/host/setup/drive_link.h"

#define FSTAB "/etc/fstab"
#define FSTAB_LOCK "/run/qbd-fstab.lock" /* Several hosts can share a machine. */
#define MOUNTS_DIR "/srv/qbd-drives"
#define LINK_SOURCE "/dev/" DRIVE_LINK_DIR "/"
#define OWN_OPTION "x-qbd"
/* Logins wait for remote file systems, which wait for the replicas. The timeout is therefore short.
 * A drive that appears later still starts its replica: see service_allow_data(). */
#define OPTIONS "nofail,noatime,nodev,nosuid,noexec,x-systemd.device-timeout=10s," OWN_OPTION

static bool systemd_runs(void)
{
    return access("/run/systemd/system", F_OK) == 0;
}

/* ---- /etc/fstab ---- */

int drive_mount_plan(const struct uuid *uuid, struct drive_mount *ret, struct why *why)
{
    struct host_path parent;
    if (host_resolve(MOUNTS_DIR, &parent, why) < 0)
        return -1;

    if (strpbrk(parent.s, " \\") || file_is_foreign(parent.s))
        return why_set(why,
                       "cannot mount a drive in %s, which has special characters or belongs to "
                       "another user; mount it yourself, and give its directory",
                       parent.s);
    if (access(FSTAB, W_OK) < 0 && errno != ENOENT)
        return why_set(why,
                       "cannot change " FSTAB ": %s; mount the drive yourself, and give its "
                       "directory",
                       strerror(errno));

    snprintf(ret->dir, sizeof ret->dir, "%.*s/%.8s", HOST_DIR_MAX, parent.s,
             uuid_format(uuid, ret->uuid));
    return 0;
}

/* Returns true if qbd has written this line of /etc/fstab for `dir`, and fills *ret from it. */
static bool parse_own_line(const char *line, const char *dir, struct drive_mount *ret)
{
    char options[512];
    _Static_assert(sizeof ret->uuid == 37 && sizeof ret->dir == 416, "the widths below");

    /* The source is the link or the UUID. %n is set only if the text before it has matched. */
    int start = 0;
    sscanf(line, " " LINK_SOURCE "%n", &start);
    ret->has_link = start > 0;
    sscanf(line, " UUID=%n", &start);
    if (start == 0)
        return false;

    int n_fields =
        sscanf(line + start, "%36[0-9a-f-] %415s ext4 %511s", ret->uuid, ret->dir, options);
    return n_fields == 3 && strcmp(ret->dir, dir) == 0 && strstr(options, OWN_OPTION);
}

bool drive_mount_find(const char *dir, struct drive_mount *ret)
{
    FILE *f = fopen(FSTAB, "re");
    char *line = NULL;
    bool found = false;
    for (size_t size = 0; f && !found && getline(&line, &size, f) > 0;)
        found = parse_own_line(line, dir, ret);

    free(line);
    if (f)
        fclose(f);
    return found;
}

/* Copies /etc/fstab without the line for this mount. Returns 0 or -errno. */
static int copy_other_lines(const struct drive_mount *m, FILE *to)
{
    FILE *from = fopen(FSTAB, "re");
    char *line = NULL;
    if (!from)
        return errno == ENOENT ? 0 : -errno;

    for (size_t size = 0; getline(&line, &size, from) > 0;)
        if (!parse_own_line(line, m->dir, &(struct drive_mount){0}))
            fprintf(to, "%s%s", line, strchr(line, '\n') ? "" : "\n");
    int err = feof(from) && !ferror(from) ? 0 : -EIO;

    free(line);
    fclose(from);
    return err;
}

/* Keeps the file's mode. If /etc/fstab is a symbolic link, it replaces the link's target. Returns 0
 * or -errno. */
static int replace_fstab(const char *text)
{
    char path[PATH_MAX] = FSTAB;
    struct stat st = {.st_mode = 0644};
    if (stat(FSTAB, &st) == 0 && !realpath(FSTAB, path))
        return -errno;

    char *slash = strrchr(path, '/');
    *slash = '\0';
    mode_t mask = umask(0);
    int err = file_replace(path[0] ? path : "/", slash + 1, st.st_mode & 0777, "%s", text);
    umask(mask);
    return err;
}

/* Replaces the line for this mount, or removes it unless `with_line`. */
static int write_fstab(const struct drive_mount *m, bool with_line, struct why *why)
{
    char *text;
    size_t size;
    FILE_FD lock = open(FSTAB_LOCK, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (lock < 0 || flock(lock, LOCK_EX) < 0)
        return why_set(why, "cannot lock " FSTAB_LOCK ": %s", strerror(errno));

    FILE *f = open_memstream(&text, &size);
    if (!f)
        must_fail();
    int err = copy_other_lines(m, f);

    /* Without systemd, noauto leaves the mount to drive_mount_start(), which looks for a copy. */
    if (with_line)
        fprintf(f, "%s%s %s ext4 %s" OPTIONS " 0 2\n", m->has_link ? LINK_SOURCE : "UUID=", m->uuid,
                m->dir, m->has_link ? "" : "noauto,");
    if (ferror(f) || fclose(f) != 0)
        must_fail();

    if (!err)
        err = replace_fstab(text);
    free(text);
    return err ? why_set(why, "cannot change " FSTAB ": %s", strerror(-err)) : 0;
}

static int reload_fstab(struct why *why)
{
    const char *argv[] = {"systemctl", "daemon-reload", NULL};
    return systemd_runs() && program_run(argv, why) != 0 ? -1 : 0;
}

/* ---- devices ---- */

struct device_name drive_mount_device_name(dev_t device)
{
    struct device_name name;
    char link[64], target[PATH_MAX] = "";
    snprintf(link, sizeof link, "/sys/dev/block/%u:%u", major(device), minor(device));
    TEXT_SET(name.s, readlink(link, target, sizeof target - 1) > 0 ? basename(target) : "");
    return name;
}

dev_t drive_mount_device(const struct drive_mount *m)
{
    MOUNT_TABLE mounts = mount_table_read(MOUNT_TABLE_PATH);
    const struct mount *found = mount_table_find(&mounts, m->dir);
    return found && mount_point_holds(m->dir, found->point) ? found->device : 0;
}

static int refuse_pair(const struct drive_mount *m, const dev_t drives[2], struct why *why)
{
    struct device_name used = drive_mount_device_name(drive_mount_device(m));
    return why_set(why, "/dev/%s and /dev/%s have the same file system, and %s%s is mounted",
                   drive_mount_device_name(drives[0]).s, drive_mount_device_name(drives[1]).s,
                   used.s[0] ? "/dev/" : "neither", used.s);
}

int drive_mount_check_unique(const struct drive_mount *m, struct why *why)
{
    dev_t drives[2];
    return drive_link_find(m->uuid, m->has_link, drives) < 2 ? 0 : refuse_pair(m, drives, why);
}

/* Fails if two devices have the file system. It acts only without udev, and then reads each device,
 * as mount does to find a UUID. */
static int check_unique_by_reading(const struct drive_mount *m, struct why *why)
{
    dev_t drives[2];
    blkid_cache cache;
    blkid_dev found;
    int n = 0;

    if (drive_link_find(m->uuid, false, drives) >= 0)
        return 0;

    if (blkid_get_cache(&cache, "/dev/null") < 0)
        must_fail();
    blkid_probe_all(cache);

    blkid_dev_iterate all = blkid_dev_iterate_begin(cache);
    while (n < 2 && blkid_dev_next(all, &found) == 0)
        if (blkid_dev_has_tag(found, "UUID", m->uuid))
            drives[n++] = disk_at(blkid_dev_devname(found));
    blkid_dev_iterate_end(all);
    blkid_put_cache(cache);

    return n < 2 ? 0 : refuse_pair(m, drives, why);
}

bool drive_mount_excludes(const struct drive_mount *m, dev_t device)
{
    dev_t drives[2] = {0};
    return m->has_link && drive_link_find(m->uuid, true, drives) >= 0 && drives[0] != device &&
           drives[1] != device;
}

static int explain_absence(const struct drive_mount *m, struct why *why)
{
    dev_t drives[2];
    int n = drive_link_find(m->uuid, m->has_link, drives);
    if (n > 0)
        return why_set(why, "its drive /dev/%s is not mounted at %s",
                       drive_mount_device_name(drives[0]).s, m->dir);
    if (drive_link_find(m->uuid, false, drives) > 0)
        return why_set(why, "its drive is missing, and /dev/%s may be an old copy of it",
                       drive_mount_device_name(drives[0]).s);

    return why_set(why, "its drive with the UUID %s is %s", m->uuid,
                   n == 0 ? "missing" : "missing or not mounted");
}

/* A mount outlives its device. The kernel does not reuse the device's number meanwhile. */
static bool has_vanished(dev_t device)
{
    bool has_sysfs = access("/sys/dev/block", F_OK) == 0;
    bool is_block_device = major(device) != 0;
    return has_sysfs && is_block_device && !drive_mount_device_name(device).s[0];
}

enum mount_state drive_mount_state(const struct drive_mount *m, const struct drive_probe *probe,
                                   struct why *why)
{
    dev_t device = drive_mount_device(m);
    if (!device) {
        explain_absence(m, why);
        return MOUNT_ABSENT;
    }

    if (has_vanished(device)) {
        why_set(why, "its drive has vanished, and the mount at %s is dead", m->dir);
        return MOUNT_VANISHED;
    }

    /* A missing superblock is no fault of the mount, because a new drive has none yet. */
    if (probe && probe->finding && strcmp(probe->finding, FINDING_FAILED) == 0) {
        *why = probe->why;
        return probe->hangs ? MOUNT_HANGS : MOUNT_FAILED;
    }

    if (drive_mount_excludes(m, device)) {
        why_set(why, "/dev/%s is mounted at %s, but it may be an old copy of its drive",
                drive_mount_device_name(device).s, m->dir);
        return MOUNT_FOREIGN;
    }
    return MOUNT_USABLE;
}

enum mount_state drive_mount_examine(const struct drive_mount *m, struct why *why)
{
    struct drive_probe probe = {0};
    if (drive_mount_device(m))
        drive_probe_await(&probe, m->dir);
    return drive_mount_state(m, &probe, why);
}

/* ---- mounting ---- */

int drive_mount_drop(const struct drive_mount *m, struct why *why)
{
    /* Only a plain unmount ends the old file system at once. A drive that returns under the same
     * name needs that. The lazy unmount is for a directory that another process still uses. */
    if (drive_mount_device(m))
        (void)!program_run((const char *[]){"umount", "-c", m->dir, NULL}, why);
    if (drive_mount_device(m))
        (void)!program_run((const char *[]){"umount", "-c", "--lazy", m->dir, NULL}, why);
    return drive_mount_device(m) ? -1 : 0;
}

/* Adds the advice for a mount that exists. Returns 0 if it is usable, and otherwise -1. */
static int advise(const struct drive_mount *m, enum mount_state state, struct why *why)
{
    if (state == MOUNT_USABLE)
        return 0;
    if (state == MOUNT_FOREIGN)
        return why_append(why, "unmount it and " DRIVE_ADOPT_OTHER "/dev/%s",
                          drive_mount_device_name(drive_mount_device(m)).s);
    return why_append(why, "read the kernel log, and see docs/guide/maintenance.md");
}

/* Repairs what a boot would repair, and fails only if errors are left. The mount explains any other
 * failure, such as a missing drive. */
static int check_file_system(const struct drive_mount *m, struct why *why)
{
    enum { FSCK_ERRORS_LEFT = 4 };
    struct why output;
    int status = program_run((const char *[]){"fsck", "-T", "-a", m->dir, NULL}, &output);
    if (status < 0 || !(status & FSCK_ERRORS_LEFT))
        return 0;
    return why_set(why, "the file system of its drive is damaged; run %s, or replace the disk",
                   shell_command("fsck %s", m->dir).s);
}

int drive_mount_start(const struct drive_mount *m, struct why *why)
{
    struct why output;
    dev_t drives[2];
    enum mount_state state = drive_mount_examine(m, why);

    if (state != MOUNT_ABSENT)
        return advise(m, state, why);

    if (drive_mount_check_unique(m, why) < 0 ||
        (!m->has_link && check_unique_by_reading(m, why) < 0))
        return why_append(why, DRIVE_REMOVE_COPY);
    if (host_make_dir(m->dir, 0755, why) < 0)
        return -1;

    /* fsck and mount must read the devices. libblkid trusts its cache for two seconds, in which a
     * drive can have returned under another name. */
    if (setenv("BLKID_FILE", "/dev/null", 1) < 0)
        must_fail();

    /* systemd checks the file system by itself. */
    if (!systemd_runs() && check_file_system(m, why) < 0)
        return -1;

    /* Because of nofail, mount succeeds without a drive. */
    int status = program_run(systemd_runs() ? (const char *[]){"systemctl", "start", m->dir, NULL}
                                            : (const char *[]){"mount", "--target", m->dir, NULL},
                             &output);
    state = drive_mount_examine(m, why);
    if (state != MOUNT_ABSENT)
        return advise(m, state, why);

    /* The drive is still not mounted. The advice depends on the devices that udev knows. */
    int n = drive_link_find(m->uuid, m->has_link, drives);
    if (status != 0 && n != 0)
        return why_append(why, "%s", output.text);
    if (n == 0 && drive_link_find(m->uuid, false, drives) > 0)
        return why_append(why, DRIVE_ADOPT_OTHER "/dev/%s", drive_mount_device_name(drives[0]).s);
    return why_append(why, "connect it, or see docs/guide/maintenance.md if it is lost");
}

int drive_mount_add(struct drive_mount *m, const char *node, struct why *why)
{
    struct drive_mount old = {0};
    struct why cause;
    bool has_line = drive_mount_find(m->dir, &old);

    /* A rule that already gives this device the link stays as it is. */
    bool is_linked = has_line && old.has_link && !drive_mount_excludes(&old, disk_at(node));
    int linked = is_linked ? 1 : drive_link_add(m->uuid, node, why);
    if (linked < 0)
        return -1;

    m->has_link = linked != 0;
    if ((!has_line || old.has_link != m->has_link) && write_fstab(m, true, why) < 0)
        return -1;

    if (reload_fstab(&cause) < 0 || drive_mount_start(m, &cause) < 0)
        return why_set(why, "cannot mount the file system of %s: %s", node, cause.text);
    return 0;
}

int drive_mount_remove(const struct drive_mount *m, struct why *why)
{
    if (drive_mount_device(m) && program_run((const char *[]){"umount", m->dir, NULL}, why) != 0)
        return -1;
    rmdir(m->dir);

    if (write_fstab(m, false, why) < 0)
        return -1;
    drive_link_remove(m->uuid);
    return reload_fstab(why);
}
