/* SPDX-License-Identifier: Apache-2.0 */
/* See drive.h.
 *
 * Invariants:
 * - mkfs runs only on a drive that has been held exclusively since before the question, and that
 *   has not changed since then.
 * - The UUID of a file system is durable on the host before mkfs runs, so that a repeated command
 *   recognizes its own work. */
#include "tools/host/setup/drive.h"

#include <blkid.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/input/mount_table.h"
#include "base/process/shell.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "base/util/uuid.h"
#include "tools/lib/common/outcome.h"
#include "tools/lib/common/program.h"
#include "tools/device/disk_user.h"
#include "tools/host/setup/service.h"

#define LABEL "qbd-drive"
#define INTENT_FILE "new-drive" /* In the host directory: the UUID of the latest mkfs. */
#define HEAD_BYTES (1u << 20)
#define USER_WAIT_MS 3000u /* udev opens a drive for a moment after each change. */
#define USER_POLL_MS 200u
#define SEE_LSBLK "check the name with lsblk"

/* ---- what the kernel knows ---- */

struct attribute {
    char s[256];
};

/* A missing attribute is empty. */
static struct attribute attribute_of(dev_t device, const char *name)
{
    struct attribute a;
    file_read_text(a.s, sizeof a.s, "/sys/dev/block/%u:%u/%s", major(device), minor(device), name);
    for (size_t n = strlen(a.s); n > 0 && a.s[n - 1] == ' ';)
        a.s[--n] = '\0';
    return a;
}

/* Returns the drive that a partition belongs to, or the device itself. */
static dev_t whole_drive(dev_t device)
{
    char *end;
    if (!attribute_of(device, "partition").s[0])
        return device;

    struct attribute parent = attribute_of(device, "../dev");
    unsigned long first = strtoul(parent.s, &end, 10);
    return *end == ':' ? makedev(first, strtoul(end + 1, NULL, 10)) : device;
}

bool drive_is_same(const char *a, const char *b)
{
    dev_t x = disk_at(a), y = disk_at(b);
    if (!x || !y)
        return false;
    if (x == y)
        return true;

    /* Two paths to one drive are different devices with the same WWID. */
    struct attribute id = attribute_of(whole_drive(x), "device/wwid");
    bool is_same_drive =
        id.s[0] && strcmp(id.s, attribute_of(whole_drive(y), "device/wwid").s) == 0;
    return is_same_drive &&
           strcmp(attribute_of(x, "partition").s, attribute_of(y, "partition").s) == 0;
}

/* Refuses a drive that is read-only, or that rests on a network block device. */
static int check_kind(const struct given_drive *d, struct why *why)
{
    FILE_WALK w = file_walk("/dev");
    while (file_walk_next(&w))
        if (strncmp(w.name, "nbd", 3) == 0 && disk_at(w.path) &&
            disk_rests_on(d->number, disk_at(w.path)))
            return why_set(why,
                           "%s is on a network block device, such as a volume of qbd; give a local "
                           "drive",
                           d->path);

    if (attribute_of(d->number, "ro").s[0] == '1')
        return why_set(why, "%s is read-only; " SEE_LSBLK, d->path);
    return 0;
}

/* ---- users ---- */

/* Gets the mount point of a file system that rests on the device. */
static bool find_mount(dev_t device, char ret[PATH_MAX])
{
    MOUNT_TABLE mounts = mount_table_read(MOUNT_TABLE_PATH);
    for (const struct mount *m = mounts.all; m < mounts.all + mounts.n; m++) {
        if (strncmp(m->source, "/dev/", 5) == 0 && disk_rests_on(disk_at(m->source), device)) {
            snprintf(ret, PATH_MAX, "%s", m->point);
            return true;
        }
    }
    return false;
}

/* Fails if the drive has any user. An exclusive open is not enough, because it does not notice a
 * loop device, or a program such as qemu. */
static int check_unused(const struct given_drive *d, struct why *why)
{
    char path[PATH_MAX];
    struct disk_user user;
    if (find_mount(d->number, path))
        return why_set(why,
                       "%s has a file system that is mounted at %s; " SEE_LSBLK
                       ", or give a directory on that file system",
                       d->path, path);
    if (disk_swap_find_on(d->number, path))
        return why_set(why, "%s is in use as swap; " SEE_LSBLK, d->path);
    if (disk_stacked_find(d->node, path))
        return why_set(why, "%s is in use by %s; " SEE_LSBLK, d->path, path);

    /* A process that has the whole drive open can also write to this partition. This process does
     * not count. */
    for (uint64_t until = clock_now_ms() + USER_WAIT_MS;
         disk_user_find(drive_mount_device_name(whole_drive(d->number)).s, &user);
         clock_sleep_ms(USER_POLL_MS))
        if (clock_now_ms() >= until)
            return why_set(why, "%s is in use by %s (process %d); " SEE_LSBLK, d->path, user.name,
                           (int)user.pid);
    return 0;
}

/* ---- contents ---- */

struct signature {
    char text[160];   /* It is empty if the drive has no signature. */
    struct uuid uuid; /* It is zero unless qbd has made the file system. */
};

static const char *value_of(blkid_probe p, const char *name)
{
    const char *value;
    return blkid_probe_lookup_value(p, name, &value, NULL) == 0 ? value : "";
}

static void describe_signature(blkid_probe p, struct signature *s)
{
    const char *type = value_of(p, "TYPE"), *label = value_of(p, "LABEL");
    struct why text;
    if (type[0])
        why_set(&text, "a signature of the type %s%s%s", type, label[0] ? " with the label " : "",
                label);
    else
        why_set(&text, "a partition table of the type %s", value_of(p, "PTTYPE"));
    TEXT_SET(s->text, text.text);

    if (strcmp(type, "ext4") != 0 || strcmp(label, LABEL) != 0 ||
        uuid_parse(value_of(p, "UUID"), &s->uuid) < 0)
        s->uuid = (struct uuid){0};
}

/* A damaged signature counts too, and so does the second copy of a GPT. */
static int find_signature(const struct given_drive *d, int fd, struct signature *s, struct why *why)
{
    blkid_probe p = blkid_new_probe();
    int result = -1;
    *s = (struct signature){0};

    bool has_device = p && blkid_probe_set_device(p, fd, 0, 0) == 0;
    if (has_device &&
        blkid_probe_set_superblocks_flags(p, BLKID_SUBLKS_DEFAULT | BLKID_SUBLKS_BADCSUM) == 0 &&
        blkid_probe_enable_partitions(p, true) == 0 &&
        blkid_probe_set_partitions_flags(p, BLKID_PARTS_FORCE_GPT) == 0)
        result = blkid_do_fullprobe(p);

    if (result == 0 && (value_of(p, "TYPE")[0] || value_of(p, "PTTYPE")[0]))
        describe_signature(p, s);
    blkid_free_probe(p);

    if (result < 0)
        return why_set(why, "cannot read %s; look for its errors in dmesg", d->path);
    return 0;
}

static int check_no_partition(const struct given_drive *d, struct why *why)
{
    char text[16];
    FILE_WALK w = file_walk("/sys/dev/block/%u:%u", major(d->number), minor(d->number));
    while (file_walk_next(&w))
        if (file_read_text(text, sizeof text, "%s/partition", w.path))
            return why_set(why, "%s has the partition /dev/%s; " SEE_LSBLK, d->path, w.name);
    return 0;
}

/* Checks the drive at d->fd, and records the facts that reveal a later change. */
static int check_empty(struct given_drive *d, struct why *why)
{
    static char head[HEAD_BYTES];
    struct signature s;

    /* Another host may write to a shared drive, so the page cache proves nothing. */
    posix_fadvise(d->fd, 0, 0, POSIX_FADV_DONTNEED);
    if (find_signature(d, d->fd, &s, why) < 0)
        return -1;
    if (s.text[0])
        return why_set(why, "%s has %s; " SEE_LSBLK ", or run %s if you no longer need its data",
                       d->path, s.text, shell_command("wipefs --all %s", d->path).s);

    ssize_t n = pread(d->fd, head, sizeof head, 0);
    if (n < 0 || ioctl(d->fd, BLKGETSIZE64, &d->size_bytes) < 0 ||
        ioctl(d->fd, BLKGETDISKSEQ, &d->sequence) < 0)
        return why_set(why, "cannot read %s: %s; look for its errors in dmesg", d->path,
                       strerror(errno));

    d->head = pki_digest(head, (size_t)n);

    /* All bytes are zero if the first one is zero and each equals its successor. */
    d->has_data = n > 0 && (head[0] || memcmp(head, head + 1, (size_t)n - 1) != 0);
    return check_no_partition(d, why);
}

/* ---- examining ---- */

/* A program that is missing must not be noticed only after the drive was erased. */
static int check_mount_programs(struct why *why)
{
    char path[PATH_MAX];
    if (program_search("mount", path, why) < 0)
        return -1;

    bool udev_runs = access("/run/udev/control", F_OK) == 0;
    if (udev_runs &&
        (program_search("udevadm", path, why) < 0 || program_search("timeout", path, why) < 0))
        return -1;
    return 0;
}

static int open_drive(const struct given_drive *d, int flags, struct why *why)
{
    int fd = open(d->node, O_RDONLY | O_CLOEXEC | flags);
    if (fd < 0)
        why_set(why, "cannot open %s: %s; " SEE_LSBLK, d->path,
                errno == EBUSY ? "the kernel or another program uses it" : strerror(errno));
    return fd;
}

/* Checks that a drive without a file system of qbd may be erased, and keeps it open exclusively. */
static int examine_empty(struct given_drive *d, struct why *why)
{
    char mkfs[PATH_MAX];
    struct uuid uuid;
    command_random_uuid(&uuid);
    if (check_unused(d, why) < 0 || (d->fd = open_drive(d, O_EXCL, why)) < 0)
        return -1;

    d->state = DRIVE_EMPTY;
    if (check_empty(d, why) < 0 || program_search("mkfs.ext4", mkfs, why) < 0)
        return -1;
    return drive_mount_plan(&uuid, &d->mount, why);
}

/* Examines a drive with a file system that qbd has made, on this host or on another one. */
static int examine_formatted(const struct host *h, struct given_drive *d, const struct uuid *uuid,
                             struct why *why)
{
    char intent[64];
    if (drive_mount_plan(uuid, &d->mount, why) < 0)
        return -1;

    struct drive_mount listed;
    bool has_line = drive_mount_find(d->mount.dir, &listed);
    d->may_be_copy = has_line && drive_mount_excludes(&listed, d->number);

    /* The original can be used beside its copies. Any other drive must be the only one. */
    d->mount.has_link = has_line && listed.has_link && !d->may_be_copy;
    if (drive_mount_check_unique(&d->mount, why) < 0)
        return why_append(why, DRIVE_REMOVE_COPY);

    dev_t mounted = drive_mount_device(&d->mount);
    if (mounted && mounted != d->number)
        return why_set(why,
                       "%s has the same file system as the drive that is mounted at %s; disconnect "
                       "the copy, or run qbd cluster start if the mounted drive is gone",
                       d->path, d->mount.dir);

    file_read_text(intent, sizeof intent, "%s/" INTENT_FILE, h->dir);
    d->is_own = strcmp(intent, d->mount.uuid) == 0 || has_line;
    d->state = mounted ? DRIVE_MOUNTED : DRIVE_UNMOUNTED;
    return mounted ? 0 : check_unused(d, why);
}

/* lsblk and ls print names such as "sdb" or "ata-MODEL", which would become a new directory. */
static int check_not_abbreviated(const char *path, struct why *why)
{
    bool is_explicit =
        path[0] == '/' || strncmp(path, "./", 2) == 0 || strncmp(path, "../", 3) == 0;
    if (is_explicit || access(path, F_OK) == 0)
        return 0;
    return why_set(why,
                   "%s is ambiguous; write a drive's whole path, which begins with /dev, or ./%s "
                   "for a new directory",
                   path, path);
}

int drive_examine(const struct host *h, const char *path, struct given_drive *d, struct why *why)
{
    struct signature s;
    *d = (struct given_drive){.path = path, .number = disk_at(path), .fd = -1};
    if (!d->number)
        return check_not_abbreviated(path, why);

    if (geteuid() != 0)
        return why_set(why, "only root can use the drive %s; run the command with sudo", path);

    /* A link such as /dev/disk/by-path/... can lead to another drive later. */
    snprintf(d->node, sizeof d->node, "/dev/%s", drive_mount_device_name(d->number).s);
    if (disk_at(d->node) != d->number)
        return why_set(why, "%s is not a drive of this host; " SEE_LSBLK, path);

    FILE_FD fd = check_kind(d, why) < 0 ? -1 : open_drive(d, 0, why);
    if (fd < 0 || find_signature(d, fd, &s, why) < 0 || check_mount_programs(why) < 0)
        return -1;

    return uuid_is_zero(&s.uuid) ? examine_empty(d, why) : examine_formatted(h, d, &s.uuid, why);
}

/* ---- formatting ---- */

int drive_confirm(const struct given_drive *drives, unsigned n, bool confirmed, struct why *why)
{
    struct why text;
    unsigned n_empty = 0;
    for (const struct given_drive *d = drives; d < drives + n; d++) {
        if (d->state != DRIVE_EMPTY)
            continue;

        struct attribute model = attribute_of(whole_drive(d->number), "device/model");
        why_set(&text, "%s (%s%s%s) %s", d->path, units_size(d->size_bytes).s,
                model.s[0] ? ", " : "", model.s,
                d->has_data ? "holds data of an unknown kind" : "seems to be empty");
        printf("%s.\n", text.text);

        /* `text` now becomes the effect that the question names. */
        if (++n_empty == 1)
            why_set(&text, "erases everything on %s", d->path);
        else
            why_set(&text, "erases everything on these %u drives", n_empty);
    }

    outcome_flush_stdout();
    return confirmed || n_empty == 0 ? 0 : command_confirm(text.text, why);
}

/* Repeats the checks just before mkfs, because the question may have been open for long. `fd` is
 * the device that the drive's name leads to now. */
static int check_unchanged(const struct given_drive *d, int fd, struct why *why)
{
    struct given_drive now = *d;
    now.fd = fd;
    if (check_unused(d, why) < 0 || check_empty(&now, why) < 0)
        return -1;

    bool is_same_medium = disk_at(d->node) == d->number && now.sequence == d->sequence &&
                          now.size_bytes == d->size_bytes;
    if (!is_same_medium || memcmp(&now.head, &d->head, sizeof d->head) != 0)
        return why_set(why,
                       "%s has changed since this command began, so it was not erased; find out "
                       "which program or host uses it",
                       d->path);
    return 0;
}

static int make_file_system(const struct host *h, struct given_drive *d, struct why *why)
{
    char mkfs[PATH_MAX];
    /* A disk has few and large files, and no process of root needs a reserve there. */
    const char *argv[] = {mkfs, "-q",  "-b4096", "-i4194304",   "-m0",   "-eremount-ro",
                          "-L", LABEL, "-U",     d->mount.uuid, d->node, NULL};

    /* With the saved UUID, a repeated command recognizes the file system as its own. */
    int err = file_replace(h->dir, INTENT_FILE, 0644, "%s\n", d->mount.uuid);
    if (err)
        return why_set(why, "cannot write %s/" INTENT_FILE ": %s", h->dir, strerror(-err));

    /* While this descriptor is open, the kernel gives the name to no other drive. */
    FILE_FD fd = open_drive(d, 0, why);
    if (fd < 0 || program_search("mkfs.ext4", mkfs, why) < 0 || check_unchanged(d, fd, why) < 0)
        return -1;

    printf("Making a file system on %s.\n", d->path);
    outcome_flush_stdout();
    program_close(d->fd); /* mkfs opens the drive exclusively itself. */
    d->fd = -1;
    return service_run(h, "mkfs.ext4", argv, why);
}

int drive_prepare(const struct host *h, struct given_drive *d, struct why *why)
{
    if (d->state == DRIVE_EMPTY && make_file_system(h, d, why) < 0)
        return -1;
    if (drive_mount_add(&d->mount, d->node, why) < 0)
        return -1;

    if (drive_mount_device(&d->mount) != d->number)
        return why_set(why, "another drive than %s is mounted at %s; " DRIVE_REMOVE_COPY, d->path,
                       d->mount.dir);

    if (d->state != DRIVE_MOUNTED)
        printf("Mounted %s at %s, and listed it in /etc/fstab.\n", d->path, d->mount.dir);
    if (!d->mount.has_link)
        printf("Warning: udev knows no stable name of %s, so a boot cannot tell it from a copy. "
               "Never connect a copy of it to this host.\n",
               d->path);

    d->state = DRIVE_MOUNTED;
    return 0;
}
