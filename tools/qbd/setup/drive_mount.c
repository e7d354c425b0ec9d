/* SPDX-License-Identifier: Apache-2.0 */
/* See drive_mount.h.
 *
 * Invariants:
 * - /etc/fstab is replaced atomically, and all other lines stay as they are.
 * - The directory below a mount belongs to root, so the daemons' user cannot write to it. */
#include "tools/qbd/setup/drive_mount.h"

#include <fcntl.h>
#include <libmount.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "tools/lib/common/program.h"

#define FSTAB "/etc/fstab"
#define FSTAB_LOCK "/run/qbd-fstab.lock" /* Several hosts can share a machine. */
#define MOUNTS_DIR "/srv/qbd-drives"
#define UDEV_DATABASE "/run/udev/data"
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

static bool parse_own_line(const char *line, const char *dir, struct drive_mount *ret)
{
    char options[512];
    _Static_assert(sizeof ret->uuid == 37 && sizeof ret->dir == 416, "the widths below");
    return sscanf(line, " UUID=%36[0-9a-f-] %415s ext4 %511s", ret->uuid, ret->dir, options) == 3 &&
           strcmp(ret->dir, dir) == 0 && strstr(options, OWN_OPTION);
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

/* Returns 0 or -errno. */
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

/* Returns 0 or -errno. */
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
    if (with_line)
        fprintf(f, "UUID=%s %s ext4 " OPTIONS " 0 2\n", m->uuid, m->dir);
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
    struct libmnt_table *table = mnt_new_table_from_file("/proc/self/mountinfo");
    struct libmnt_fs *fs = table ? mnt_table_find_target(table, m->dir, MNT_ITER_BACKWARD) : NULL;
    dev_t device = fs ? mnt_fs_get_devno(fs) : 0;
    mnt_unref_table(table);
    return device;
}

/* Returns the number of drives that have the file system, up to two, or -1 without udev. */
static int find_drives(const struct drive_mount *m, struct device_name names[2])
{
    char wanted[64], record[16384], *end;
    int n = 0;
    snprintf(wanted, sizeof wanted, "E:ID_FS_UUID=%s", m->uuid);
    FILE_WALK w = file_walk(UDEV_DATABASE);
    while (n < 2 && file_walk_next(&w)) {
        if (w.name[0] != 'b' || !file_read_text(record, sizeof record, "%s", w.path) ||
            !strstr(record, wanted) || !strstr(record, "E:ID_FS_TYPE=ext4"))
            continue;
        /* A path of a multipath device is no copy. */
        FILE_WALK holders = file_walk("/sys/dev/block/%s/holders", w.name + 1);
        if (!holders.dir || file_walk_next(&holders))
            continue;
        unsigned long first = strtoul(w.name + 1, &end, 10);
        names[n++] = drive_mount_device_name(makedev(first, strtoul(end + 1, NULL, 10)));
    }
    return access(UDEV_DATABASE, R_OK) == 0 ? n : -1;
}

int drive_mount_check_unique(const struct drive_mount *m, struct why *why)
{
    struct device_name names[2];
    if (find_drives(m, names) < 2)
        return 0;
    struct device_name used = drive_mount_device_name(drive_mount_device(m));
    return why_set(why, "/dev/%s and /dev/%s have the same file system, and %s%s is mounted",
                   names[0].s, names[1].s, used.s[0] ? "/dev/" : "neither", used.s);
}

int drive_mount_check(const struct drive_mount *m, struct why *why)
{
    struct device_name names[2];
    if (drive_mount_device(m))
        return 0;
    int n = find_drives(m, names);
    if (n > 0)
        return why_set(why, "its drive /dev/%s is not mounted at %s", names[0].s, m->dir);
    return why_set(why, "its drive with the UUID %s is %s", m->uuid,
                   n == 0 ? "missing" : "missing or not mounted");
}

/* ---- mounting ---- */

int drive_mount_start(const struct drive_mount *m, struct why *why)
{
    struct why output;
    struct device_name names[2];
    if (drive_mount_device(m))
        return 0;
    if (drive_mount_check_unique(m, why) < 0)
        return why_append(why, DRIVE_REMOVE_COPY);
    if (host_make_dir(m->dir, 0755, why) < 0)
        return -1;
    /* systemd also checks the file system. Because of nofail, mount succeeds without a drive. */
    int status = program_run(systemd_runs() ? (const char *[]){"systemctl", "start", m->dir, NULL}
                                            : (const char *[]){"mount", "--target", m->dir, NULL},
                             &output);
    if (drive_mount_check(m, why) == 0)
        return 0;
    if (status != 0 && find_drives(m, names) != 0)
        return why_append(why, "%s", output.text);
    return why_append(why, "connect it, or see docs/guide/replace-a-disk.md if it is lost");
}

int drive_mount_add(const struct drive_mount *m, const char *node, struct why *why)
{
    if (!drive_mount_find(m->dir, &(struct drive_mount){0}) && write_fstab(m, true, why) < 0)
        return -1;
    /* systemd learns the UUID from udev, which does not watch every kind of device. */
    if (systemd_runs() && !drive_mount_device(m))
        (void)!program_run(
            (const char *[]){"timeout", "60", "udevadm", "trigger", "--settle", node, NULL}, why);
    struct why cause;
    if (reload_fstab(&cause) < 0 || drive_mount_start(m, &cause) < 0)
        return why_set(why, "cannot mount the file system of %s: %s", node, cause.text);
    return 0;
}

int drive_mount_remove(const struct drive_mount *m, struct why *why)
{
    if (drive_mount_device(m) && program_run((const char *[]){"umount", m->dir, NULL}, why) != 0)
        return -1;
    rmdir(m->dir);
    return write_fstab(m, false, why) < 0 ? -1 : reload_fstab(why);
}
