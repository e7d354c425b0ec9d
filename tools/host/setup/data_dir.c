/* SPDX-License-Identifier: Apache-2.0 */
/* See data_dir.h. */
#include "tools/host/setup/data_dir.h"

#include <dirent.h>
#include <fcntl.h>
#include <inttypes.h>
#include <linux/magic.h>
#include <libgen.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "base/daemon/checks.h"
#include "base/input/mount_table.h"
#include "base/io/error.h"
#include "base/process/shell.h"
#include "base/util/json.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "tools/lib/common/program.h"
#include "tools/device/disk_user.h"
#include "tools/host/setup/service.h"

#define ZFS_SUPER_MAGIC 0x2fc12fc1
/* This script runs qbd-replica ($0) on a drive ($1), in a mount namespace of its own. It uses an
 * existing mount, or mounts the drive read-only. With noload, ext4 does not replay its journal. */
static const char inspect_drive[] =
    "{ dir=$(findmnt -nfo TARGET -S \"$1\") && mount -n --bind \"$dir\" /run || "
    "mount -nt ext4 -o ro,noload \"$1\" /run; } && exec \"$0\" inspect --dir /run";

int data_dir_read(const struct host *h, const char *dir, struct data_dir_label *ret,
                  struct why *why)
{
    char program[PATH_MAX];
    struct why output;
    if (program_find(h->launch.bin_dir, "qbd-replica", program, why) < 0)
        return -1;

    const char *for_dir[] = {program, "inspect", "--dir", dir, NULL};
    const char *for_drive[] = {"unshare", "--mount", "sh", "-c", inspect_drive, program, dir, NULL};
    bool ran = program_run(disk_at(dir) ? for_drive : for_dir, &output) == 0;
    json_auto_t *json = ran ? json_loads(strrchr(output.text, '{'), 0, NULL) : NULL;

    *ret = (struct data_dir_label){.limit_bytes = (uint64_t)json_number_or(json, "limit_bytes", 0),
                                   .capacity_bytes = json_count(json, "capacity_bytes"),
                                   .wal_bytes = json_count(json, "wal_bytes"),
                                   .extent_bytes = json_count(json, "extent_bytes"),
                                   .n_shards = json_count(json, "shards"),
                                   .is_erased = json_flag(json, "erased")};
    TEXT_SET(ret->name, json_text_or(json, "name", ""));
    if (!parse_is_valid_name(ret->name) ||
        uuid_parse(json_text_or(json, "cluster", ""), &ret->cluster) < 0 ||
        uuid_parse(json_text_or(json, "identity", ""), &ret->identity) < 0)
        return why_set(why,
                       "%s has no superblock that this version of qbd can read; check that the "
                       "right file system is mounted, and which version has written it",
                       dir);
    return 0;
}

int data_dir_change(const struct host *h, const char *dir, const char *verb,
                    uint64_t capacity_bytes, struct why *why)
{
    char program[PATH_MAX], capacity[48];
    snprintf(capacity, sizeof capacity, "--capacity=%" PRIu64, capacity_bytes);
    const char *argv[] = {program, verb, "--dir", dir, capacity, h->user[0] ? "--user" : NULL,
                          h->user, NULL};
    if (program_find(h->launch.bin_dir, "qbd-replica", program, why) < 0)
        return -1;
    return service_run(h, "qbd-replica", argv, why);
}

int data_dir_erase(const struct host *h, const char *dir, const struct uuid *identity,
                   struct why *why)
{
    enum { EXIT_KEPT = 3, EXIT_LINKS_KEPT = 4 };
    char program[PATH_MAX], id[37];
    const char *argv[] = {program,
                          "erase",
                          "--dir",
                          dir,
                          "--identity",
                          uuid_format(identity, id),
                          h->user[0] ? "--user" : NULL,
                          h->user,
                          NULL};
    if (program_find(h->launch.bin_dir, "qbd-replica", program, why) < 0)
        return -1;

    int status = program_run(argv, why);
    if (status == EXIT_KEPT || status == EXIT_LINKS_KEPT)
        return 0;
    return status == 0 ? 1 : -1;
}

/* A replica takes its files for restored if their attributes have changed after their last write.
 * A new owner must neither cause that nor hide it. */
static int give_entry(int fd, const struct stat *st, const struct stat *owner)
{
    bool was_written_last = memcmp(&st->st_ctim, &st->st_mtim, sizeof st->st_ctim) == 0;
    if (fchownat(fd, "", owner->st_uid, owner->st_gid, AT_EMPTY_PATH) < 0)
        return -errno;
    return was_written_last && utimensat(fd, "", NULL, AT_EMPTY_PATH) < 0 ? -errno : 0;
}

/* Gives the entries of a directory to `owner`, and with `descends` also those one level below. The
 * former owner may have planted links, so it leaves out symbolic and hard links. */
/* NOLINTNEXTLINE(misc-no-recursion) */
static int give_entries(int dir_fd, const struct stat *owner, bool descends)
{
    int err = 0, list_fd = openat(dir_fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *dir = list_fd < 0 ? NULL : fdopendir(list_fd);
    if (!dir)
        return -errno;

    for (const struct dirent *e; !err && (e = readdir(dir));) {
        struct stat st;
        if (e->d_name[0] == '.' || strcmp(e->d_name, "lost+found") == 0)
            continue;

        FILE_FD fd = openat(dir_fd, e->d_name, O_PATH | O_NOFOLLOW | O_CLOEXEC);
        if (fd < 0 || fstat(fd, &st) < 0) {
            err = -errno;
            break;
        }

        bool is_no_link = S_ISDIR(st.st_mode) || (S_ISREG(st.st_mode) && st.st_nlink == 1);
        if (is_no_link)
            err = give_entry(fd, &st, owner);
        if (!err && S_ISDIR(st.st_mode) && descends)
            err = give_entries(fd, owner, false);
    }

    closedir(dir);
    return err;
}

int data_dir_take_over(const struct host *h, const char *dir, struct why *why)
{
    struct stat owner = {0};
    if (geteuid() != 0)
        return 0;

    /* This gives the directory to the daemons' user, so that fstat() yields the IDs for the files.
     */
    FILE_PIN pin = file_pin(dir);
    if (host_make_daemon_dir(h, dir, 0700, why) < 0)
        return -1;

    /* Root owns the directory meanwhile, so that it can read the files after an interruption. */
    bool is_taken = fstat(pin.fd, &owner) == 0 && chown(pin.path, 0, 0) == 0;
    int err = is_taken ? give_entries(pin.fd, &owner, true) : -errno;
    if (err)
        return why_set(why, "cannot change the owner of the files in %s: %s", dir, error_text(err));
    return host_make_daemon_dir(h, dir, 0700, why);
}

/* Resolves a mount point of fstab as mount does. It need not exist. */
static struct host_path resolve_mount_point(const char *dir)
{
    struct host_path resolved;
    char *real = realpath(dir, NULL);
    struct why ignored;
    if (real || host_resolve(dir, &resolved, &ignored) < 0)
        snprintf(resolved.s, sizeof resolved.s, "%s", real ? real : dir);
    free(real);
    return resolved;
}

struct mount_point {
    struct host_path path;
    bool is_bind;
};

/* Resolves only the parent of a network file system's mount point, at which a look can hang. */
static struct host_path resolve_entry(const struct mount *m)
{
    bool is_local = !strstr(m->source, ":/") && strncmp(m->source, "//", 2) != 0;
    if (is_local)
        return resolve_mount_point(m->point);

    struct host_path parent, name;
    TEXT_SET(parent.s, m->point);
    TEXT_SET(name.s, m->point);
    struct host_path point = resolve_mount_point(dirname(parent.s));
    size_t n = point.s[1] ? strlen(point.s) : 0;
    snprintf(point.s + n, sizeof point.s - n, "/%s", basename(name.s));
    return point;
}

/* Gets the longest mount point of /etc/fstab that holds the path. */
static struct mount_point find_wanted(const char *path)
{
    MOUNT_TABLE table = mount_table_read("/etc/fstab");
    struct mount_point best = {.path = {"/"}};

    for (const struct mount *m = table.all; m < table.all + table.n; m++) {
        struct host_path point = m->point[0] == '/' ? resolve_entry(m) : (struct host_path){""};
        if (mount_point_holds(point.s, path) && strlen(point.s) > strlen(best.path.s)) {
            best.path = point;
            best.is_bind =
                mount_has_option(m->options, "bind") || mount_has_option(m->options, "rbind");
        }
    }
    return best;
}

static bool shares_file_system_with_parent(const char *dir)
{
    char parent[PATH_MAX + 4];
    struct stat own, above;
    snprintf(parent, sizeof parent, "%s/..", dir);
    return strcmp(dir, "/") != 0 && stat(dir, &own) == 0 && stat(parent, &above) == 0 &&
           own.st_dev == above.st_dev;
}

int data_dir_check_mounted(const char *dir, struct why *why)
{
    struct mount_point entry = find_wanted(dir);
    struct host_path wanted = entry.path;
    struct mount_facts mounted;
    check_mount(dir, &mounted);

    /* systemd mounts the ReadWritePaths= of a unit onto themselves. In a unit, the table of mounts
     * therefore also has a directory on which the wanted file system is missing. */
    bool is_stand_in = !entry.is_bind && shares_file_system_with_parent(wanted.s);

    if (strcmp(mounted.point, "/dev") == 0)
        return why_set(why, "this host has no drive %s; check the name with lsblk", dir);
    if (strlen(wanted.s) > max_u64(strlen(mounted.point), 1) || is_stand_in)
        return why_set(why, "/etc/fstab has a file system for %s, which is not mounted; run %s",
                       dir, shell_command("mount %s", wanted.s).s);
    return 0;
}

/* Fails if the directory of another disk is on the same file system as `user`, a struct stat. */
static int check_apart(void *user, const struct node_config *c, struct why *why)
{
    const struct stat *own = user;
    struct stat st;
    if (stat(c->data, &st) == 0 && st.st_dev == own->st_dev && st.st_ino != own->st_ino)
        return why_set(why,
                       "it shares its file system with %s, so their free space counts twice and "
                       "they fail together",
                       c->node.name);
    return 0;
}

void data_dir_warn(const struct host *h, const char *dir)
{
    struct why why = {"it is on the root file system, which a growing disk can fill"};
    struct stat own, root;
    struct statfs fs;

    uint32_t type = statfs(dir, &fs) == 0 ? (uint32_t)fs.f_type : 0;
    if (type == BTRFS_SUPER_MAGIC || type == ZFS_SUPER_MAGIC)
        printf("Warning: %s is on %s. Take no snapshots of it, and never let it become full. See "
               "docs/reference/hardware.md#zfs-and-btrfs.\n",
               dir, type == ZFS_SUPER_MAGIC ? "ZFS" : "btrfs");

    if (stat(dir, &own) < 0)
        return;

    /* check_apart() replaces the reason about the root file system with its own. */
    bool is_shared = host_each_node(h, check_apart, &own, &why) < 0;
    if (is_shared || (stat("/", &root) == 0 && root.st_dev == own.st_dev))
        printf("Warning: %s: %s. Mount a file system of its own for each disk.\n", dir, why.text);
}
