/* SPDX-License-Identifier: Apache-2.0 */
/* See nodes.h.
 *
 * Invariants:
 * - A state directory is prepared elsewhere, and appears in nodes/ only when it is complete.
 * - A disk is never formatted with an identity under which a daemon may have run. */
#include "tools/host/setup/nodes.h"

#include <dirent.h>
#include <errno.h>
#include <inttypes.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/daemon/checks.h"
#include "base/daemon/sizing.h"
#include "base/process/shell.h"
#include "base/proto/disk_class.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "base/util/uuid.h"
#include "base/util/version.h"
#include "tools/lib/common/outcome.h"
#include "tools/lib/common/program.h"
#include "tools/host/setup/address.h"
#include "tools/host/setup/data_dir.h"
#include "tools/host/setup/replica_calls.h"
#include "tools/host/setup/service.h"

#define WAL_MIN_MIB 64u
#define WAL_DEFAULT_MIB 1024u
#define SHARD_ROOM_MIB 448u /* For the file system, the metadata and the first data. */
/* This version in node.json marks an adopted disk, whose identity no format may take over. */
#define VERSION_ADOPTED 1u

/* ---- any node ---- */

static struct host_path staging_dir(const struct host *h, enum node_role role)
{
    if (role == ROLE_MANAGER && !h->local)
        return host_path(h, HOST_NEW_MANAGER);
    return host_path(h, role == ROLE_REPLICA ? "new-disk" : "new-daemon");
}

struct node_config nodes_new_config(const struct host *h, enum node_role role)
{
    struct node_config c = {
        .cluster = h->cluster,
        .node = {.role = (uint16_t)role, .level_min = LEVEL_MIN, .level_max = LEVEL_MAX},
        .follow_address = !h->fixed_address,
        .tls = "../../tls"};
    command_random_uuid(&c.node.identity);
    TEXT_SET(c.node.host, h->name);
    if (h->witness && role == ROLE_REPLICA)
        TEXT_SET(c.disk_class, DISK_CLASS_WITNESS);
    return c;
}

static struct node_config new_config(const struct host *h, enum node_role role, const char *suffix)
{
    struct node_config c = nodes_new_config(h, role);
    snprintf(c.node.name, sizeof c.node.name, "%.*s-%.8s", HOST_NAME_LEN_MAX, h->name, suffix);
    return c;
}

static bool node_exists(const struct host *h, const struct node *n)
{
    return access(host_path(h, "nodes/%s", n->name).s, F_OK) == 0;
}

/* Writes a node's configuration into the staging directory, from which no daemon is started. */
static int stage(const struct host *h, const struct node_config *c, struct why *why)
{
    struct host_path dir = staging_dir(h, c->node.role);
    mode_t mode = c->node.role == ROLE_MANAGER && h->manager_user[0] ? 0700 : 0755;
    if (host_make_daemon_dir(h, dir.s, mode, why) < 0 || node_config_save(dir.s, c, why) < 0)
        return -1;
    return 0;
}

/* Publishes a staged node in the book, and moves its directory into nodes/ durably. */
static int commit(const struct host *h, struct book *book, const struct node *n, struct why *why)
{
    struct host_path nodes = host_path(h, "nodes"), to = host_path(h, "nodes/%s", n->name);
    if (!node_only_forwards(n))
        book_publish(book, n);
    if (node_book_save(staging_dir(h, n->role).s, book, why) < 0 ||
        host_make_dir(nodes.s, 0755, why) < 0)
        return -1;

    int err = rename(staging_dir(h, n->role).s, to.s) < 0 ? -errno : file_sync_dir(nodes.s);
    if (!err)
        err = file_sync_dir(h->dir);
    return err ? why_set(why, "cannot create %s: %s", to.s, strerror(-err)) : 0;
}

int nodes_create_daemon(const struct host *h, struct book *book, struct node_config *c,
                        struct why *why)
{
    if (host_is(h, "client"))
        c->follow_address = false;
    else if (address_complete(h, book, &c->node, why) < 0)
        return -1;
    return stage(h, c, why) < 0 ? -1 : commit(h, book, &c->node, why);
}

static int add_daemon(const struct host *h, struct book *book, enum node_role role, struct why *why)
{
    struct node_config c = new_config(h, role, role == ROLE_MANAGER ? "manager" : "frontend");
    if (node_exists(h, &c.node))
        return 0;

    if (role == ROLE_FRONTEND)
        TEXT_SET(c.sockets, strcmp(h->dir, HOST_DIR_DEFAULT) == 0 ? HOST_DEFAULT_SOCKETS
                                                                  : "../../run/volumes");
    return nodes_create_daemon(h, book, &c, why);
}

int nodes_add_daemons(const struct host *h, struct why *why)
{
    struct book *book = host_book(h);
    int err = host_make_daemon_dir(h, host_path(h, "nodes/" HOST_RENEWER).s, 0755, why);
    if (!err && host_is(h, "manager"))
        err = add_daemon(h, book, ROLE_MANAGER, why);
    if (!err)
        err = add_daemon(h, book, ROLE_FRONTEND, why);
    book_free(book);
    return err;
}

/* ---- disks ---- */

struct disk {
    struct host_path path;
    const char *drive; /* The drive that the operator has named, or NULL. */
    bool empty, formatted;
    struct data_dir_label label; /* Its name is empty if there is no usable superblock. */
    struct node present;         /* The disk that the host has at this path, or zeroes. */
    struct node interrupted; /* The disk that an earlier command began to format here, or zeroes. */
};

static const char *name_of(const struct disk *d)
{
    return d->drive ? d->drive : d->path.s;
}

static int match_path(void *user, const struct node_config *c, struct why *why)
{
    struct disk *d = user;
    if (strcmp(c->data, d->path.s) == 0)
        d->present = c->node;
    return 0;
}

/* Finds out what a directory contains, and what this host expects there. It may be missing. */
static int inspect(const struct host *h, const char *path, struct disk *d, struct why *why)
{
    struct node_config staged;
    *d = (struct disk){.empty = true};
    TEXT_SET(d->path.s, path); /* A local disk follows the links in DIR/data when they change. */
    if ((!h->local && host_resolve(path, &d->path, why) < 0) ||
        host_each_node(h, match_path, d, why) < 0)
        return -1;

    /* A staged disk with this path shows that an earlier format was interrupted. */
    if (node_config_load(staging_dir(h, ROLE_REPLICA).s, &staged, why) == 0 &&
        strcmp(staged.data, d->path.s) == 0 && staged.node.version != VERSION_ADOPTED)
        d->interrupted = staged.node;

    DIR *dir = opendir(d->path.s);
    if (!dir)
        return errno == ENOENT ? 0
                               : why_set(why,
                                         "cannot use %s: %s; a disk is a drive, or a directory on "
                                         "a mounted file system",
                                         path, strerror(errno));

    for (const struct dirent *e; (errno = 0, e = readdir(dir));) {
        d->formatted |= strcmp(e->d_name, "superblock") == 0;
        bool is_dot = !e->d_name[strspn(e->d_name, ".")];
        d->empty &= is_dot || strcmp(e->d_name, "lost+found") == 0;
    }

    int error = errno;
    closedir(dir);
    if (error)
        return why_set(why,
                       "cannot read the directory %s: %s; look for disk errors in dmesg, and "
                       "repair the file system or replace the drive",
                       path, strerror(error));

    if (d->formatted && data_dir_read(h, d->path.s, &d->label, why) < 0)
        d->label.name[0] = '\0';
    return 0;
}

/* Returns true for a formatted disk that this host does not run at this path. */
static bool needs_adoption(const struct book *book, const struct disk *d)
{
    if (!d->label.name[0] || uuid_equal(&d->label.identity, &d->interrupted.identity))
        return false;

    bool is_expected_here = strcmp(d->label.name, d->present.name) == 0;
    return !is_expected_here || book_is_removed(book, &d->label.identity) ||
           host_node_has_left(book, &d->present);
}

static int check_adoption(const struct host *h, const struct book *book, const struct disk *d,
                          enum disk_use use, struct why *why)
{
    const char *path = name_of(d), *name = d->label.name;
    if (!uuid_equal(&d->label.cluster, &h->cluster))
        return why_set(why,
                       "%s holds %s, a disk of another cluster; to use its data, join that cluster "
                       "or run qbd disk adopt there, or run %s if it has no host left",
                       path, name, shell_command("qbd cluster recover-manager %s", path).s);

    bool expects_other_disk = d->present.name[0] && strcmp(name, d->present.name) != 0;
    if (expects_other_disk && !host_node_has_left(book, &d->present))
        return why_set(why,
                       "%s holds the disk %s, but it should hold %s; correct the mounts, or mount "
                       "it elsewhere and run qbd disk adopt",
                       path, name, d->present.name);

    if (use == DISKS_FORMAT && d->label.is_erased)
        return why_set(why,
                       "%s holds the disk %s, which was removed from the cluster and erased; to "
                       "bring it back as an empty disk, run %s",
                       path, name, shell_command("qbd disk adopt %s", path).s);
    if (use == DISKS_FORMAT)
        return why_set(
            why, "%s holds the disk %s%s; to use it here with its data, run %s", path, name,
            book_is_removed(book, &d->label.identity) ? ", which was removed from the cluster"
                                                      : " of this cluster",
            shell_command("qbd disk adopt %s", path).s);
    return 0;
}

/* The sandbox of a unit hides home and temporary directories, and a unit file gives some characters
 * a special meaning. */
static bool is_unusable_in_unit(const char *path)
{
    return strpbrk(path, "\"\\%") || strncmp(path, "/home/", 6) == 0 ||
           strncmp(path, "/root/", 6) == 0 || strncmp(path, "/tmp/", 5) == 0 ||
           strncmp(path, "/var/tmp/", 9) == 0;
}

/* Fails unless the command may format, adopt or keep the directory that inspect() has described. */
static int check_disk(const struct host *h, const struct book *book, const struct disk *d,
                      enum disk_use use, bool replace, struct why *why)
{
    const char *path = d->path.s, *name = d->present.name;
    bool removed = name[0] && host_node_has_left(book, &d->present);

    if (strcmp(path, h->dir) == 0)
        return why_set(
            why, "%s is the root directory of this host; give the disk a directory of its own",
            path);
    if (h->systemd && is_unusable_in_unit(path))
        return why_set(why,
                       "the systemd unit cannot use %s, which is a home or temporary directory or "
                       "has special characters; use a path such as /srv/qbd/disk1",
                       path);

    /* An empty directory may only be the mount point of a file system that is not mounted. */
    bool may_lack_mount = d->empty && !h->local && !d->drive;
    if (may_lack_mount && data_dir_check_mounted(path, why) < 0)
        return -1;

    if (needs_adoption(book, d))
        return check_adoption(h, book, d, use, why);

    if (use == DISKS_ADOPT && !d->formatted)
        return why_set(
            why, "%s holds no disk; mount the disk there, or run qbd disk add to format a new one",
            path);

    bool expects_disk = name[0] && !removed;
    if (expects_disk && d->empty && !replace)
        return why_set(why,
                       "%s is empty, but it should hold the disk %s; mount that disk, or run qbd "
                       "disk add --replace if it is lost",
                       path, name);

    if (d->empty || expects_disk || d->interrupted.name[0])
        return 0;

    /* The directory is refused. An unreadable superblock is the more exact reason. */
    if (d->formatted && data_dir_read(h, path, &(struct data_dir_label){0}, why) < 0)
        return -1;
    return why_set(why, "%s is not empty; give the disk an empty or a new directory", path);
}

/* Fails if a replica with the disk's name answers. Of two running copies of a disk, each could make
 * the other fail the check of its stamps (docs/internals/stamps.md). */
static int check_not_running(const struct host *h, const struct book *book, const struct disk *d,
                             struct why *why)
{
    struct node n;
    for (uint32_t cursor = 0; book_next(book, ROLE_REPLICA, &cursor, &n);)
        if (strcmp(n.name, d->label.name) == 0 && replica_calls_check_stopped(h, book, &n, why) < 0)
            return why_append(why,
                              "%s may be a copy; to adopt it all the same, stop that daemon first",
                              name_of(d));
    return 0;
}

static int check_empty_drive(const struct host *h, const struct new_disks *d,
                             const struct given_drive *drive, struct why *why)
{
    uint64_t wal_bytes = d->format.wal_bytes;
    if (!wal_bytes)
        wal_bytes = (uint64_t)(h->witness ? WAL_MIN_MIB : WAL_DEFAULT_MIB) << 20;
    uint64_t shard_mib = (wal_bytes >> 20) + SHARD_ROOM_MIB;
    uint64_t needed_mib = shard_mib * max_u64(d->format.shards, 1);

    if (d->use == DISKS_ADOPT)
        return why_set(why, "%s holds no disk; run qbd disk add to format a new one", drive->path);
    if (drive->size_bytes >> 20 < needed_mib)
        return why_set(why, "%s has only %s, and a disk needs %s; give a larger drive", drive->path,
                       units_exact_size(drive->size_bytes).s, units_exact_size(needed_mib << 20).s);
    return 0;
}

/* Reads the disk of a drive without mounting it for writing. Another host may have mounted a shared
 * drive, and a second mount would destroy it. */
static int inspect_unmounted(const struct host *h, const struct book *book,
                             const struct given_drive *drive, struct disk *d, struct why *why)
{
    if (data_dir_read(h, drive->node, &d->label, why) == 0) {
        d->empty = false;
        d->formatted = true;
        return uuid_equal(&d->label.cluster, &h->cluster) ? check_not_running(h, book, d, why) : 0;
    }

    d->label.name[0] = '\0';

    /* An interrupted command may have made the file system, but no disk yet. */
    if (drive->is_own)
        return 0;
    return why_set(why,
                   "%s has a file system of qbd, but no readable disk; if no other host uses it, "
                   "repair it with e2fsck, or erase it with wipefs --all",
                   drive->path);
}

/* A disk that exists keeps serving on any file system, and the status reports it. */
static int check_durable(const struct host *h, const struct disk_format *f, const struct disk *d,
                         struct why *why)
{
    bool is_new = !d->formatted || d->interrupted.name[0];
    return is_new ? check_new_disk(name_of(d), h->local || f->allows_volatile, why) : 0;
}

/* Returns true if the directory cannot keep data, and the operator has accepted that. */
static bool accepts_volatile(const struct host *h, const struct disk_format *f, const char *dir)
{
    return (h->local || f->allows_volatile || check_volatile_is_allowed()) && check_volatile(dir);
}

/* Inspects and checks the drive or directory with the index `i`, and describes it in *disk. */
static int check_argument(const struct host *h, const struct book *book, const struct new_disks *d,
                          unsigned i, struct disk *disk, struct why *why)
{
    const struct given_drive *drive = &d->drive[i];
    if (inspect(h, drive->state == DRIVE_NONE ? d->dir[i] : drive->mount.dir, disk, why) < 0)
        return -1;
    disk->drive = drive->state == DRIVE_NONE ? NULL : drive->path;

    if (drive->may_be_copy && d->use != DISKS_ADOPT)
        return why_set(why, "%s may be an old copy of the drive for %s; " DRIVE_ADOPT_OTHER "%s",
                       drive->path, drive->mount.dir, drive->path);
    if (drive->state == DRIVE_EMPTY && check_empty_drive(h, d, drive, why) < 0)
        return -1;
    if (drive->state == DRIVE_UNMOUNTED && inspect_unmounted(h, book, drive, disk, why) < 0)
        return -1;
    if (check_disk(h, book, disk, d->use, d->replace, why) < 0)
        return -1;
    return check_durable(h, &d->format, disk, why);
}

/* Takes the argument with the index `i` out of the list. */
static void skip_removed(struct new_disks *d, unsigned i, const struct disk *disk)
{
    printf(
        "%s stays out of the cluster, because its disk %s was removed. To bring it back, run: %s\n",
        name_of(disk), disk->label.name, shell_command("qbd disk adopt %s", name_of(disk)).s);
    d->n--;
    memmove(&d->dir[i], &d->dir[i + 1], (d->n - i) * sizeof d->dir[0]);
}

int nodes_check_disks(const struct host *h, struct new_disks *d, struct why *why)
{
    for (unsigned i = 0; i < d->n; i++)
        for (unsigned k = 0; k < i; k++)
            if (drive_is_same(d->dir[k], d->dir[i]))
                return why_set(why, "%s and %s are the same drive; give it only once", d->dir[k],
                               d->dir[i]);

    struct book *book = host_book(h);
    struct disk disk;
    int err = 0;
    d->n_unknown = 0;
    for (unsigned i = 0; i < d->n;) {
        if (drive_examine(h, d->dir[i], &d->drive[i], why) < 0 ||
            check_argument(h, book, d, i, &disk, why) < 0) {
            err = -1;
            break;
        }

        if (d->skips_removed && disk.label.name[0] && book_is_removed(book, &disk.label.identity)) {
            skip_removed(d, i, &disk);
            continue;
        }
        bool is_in_use = disk.present.name[0] && !disk.empty && !needs_adoption(book, &disk);
        d->node[i] = is_in_use ? disk.present : (struct node){0};
        d->n_unknown += !disk.present.name[0];
        i++;
    }

    book_free(book);
    return err;
}

/* A partition has no queue of its own. */
static bool is_solid_state(dev_t dev)
{
    char dir[64], text[8];
    snprintf(dir, sizeof dir, "/sys/dev/block/%u:%u", major(dev), minor(dev));
    return (file_read_text(text, sizeof text, "%s/queue/rotational", dir) ||
            file_read_text(text, sizeof text, "%s/../queue/rotational", dir)) &&
           text[0] == '0';
}

/* Shards divide a capacity, which would limit the size of a volume. A hard disk would seek between
 * their WALs. */
static unsigned default_shards(const struct host *h, const char *dir, const struct disk_format *d)
{
    struct stat st;
    struct statvfs fs;
    if (h->witness || d->capacity_bytes)
        return 1;
    if (stat(dir, &st) < 0 || !is_solid_state(st.st_dev) || statvfs(dir, &fs) < 0)
        return 1;

    struct sizing_host host = sizing_examine(host_path(h, "nodes/" HOST_RENEWER).s);
    host.n_disks += 1 + d->n_following;
    return sizing_shards(&host, (uint64_t)fs.f_bavail * fs.f_frsize);
}

/* The disk of a witness may be very small. Its log serves as many volumes as that of a server, so
 * it is smaller only if it would take over an eighth of the space. */
static uint64_t default_wal_bytes(const struct host *h, const char *dir)
{
    struct statvfs fs;
    if (!h->witness || statvfs(dir, &fs) < 0)
        return 0;
    uint64_t free_mib = (uint64_t)fs.f_bavail * fs.f_frsize >> 20;
    return max_u64(min_u64(free_mib / 8, WAL_DEFAULT_MIB), WAL_MIN_MIB) << 20;
}

/* Runs qbd-replica format. A size of 0 is left out, so that the program chooses it. */
static int format(const struct host *h, const struct node_config *c, const struct disk_format *d,
                  struct why *why)
{
    char program[PATH_MAX], cluster[37], identity[37];
    if (program_find(h->launch.bin_dir, "qbd-replica", program, why) < 0 ||
        host_make_daemon_dir(h, c->data, 0700, why) < 0)
        return -1;

    struct {
        const char *option;
        uint64_t value;
        char text[48];
    } sizes[] = {{"wal-size", d->wal_bytes ? d->wal_bytes : default_wal_bytes(h, c->data), ""},
                 {"extent-size", d->extent_bytes, ""},
                 {"capacity", d->capacity_bytes, ""},
                 {"shards", d->shards ? d->shards : default_shards(h, c->data, d), ""}};

    uuid_format(&c->cluster, cluster);
    uuid_format(&c->node.identity, identity);
    const char *argv[14 + ARRAY_LEN(sizes)] = {program,      "format",     "--dir",     c->data,
                                               "--name",     c->node.name, "--cluster", cluster,
                                               "--identity", identity,     "--user",    h->user};
    unsigned argc = h->user[0] ? 12 : 10; /* Without a user, the last two words are dropped. */

    for (size_t i = 0; i < ARRAY_LEN(sizes); i++) {
        snprintf(sizes[i].text, sizeof sizes[i].text, "--%s=%" PRIu64, sizes[i].option,
                 sizes[i].value);
        if (sizes[i].value)
            argv[argc++] = sizes[i].text;
    }
    if (c->allows_volatile)
        argv[argc++] = "--allow-volatile";
    argv[argc] = NULL;

    if (!h->local)
        printf("Formatting %s as the disk %s. This can take a minute.\n", c->data, c->node.name);
    outcome_flush_stdout();
    if (service_run(h, "qbd-replica format", argv, why) == 0)
        return 0;

    /* An interrupted command may have completed the format. */
    struct data_dir_label found;
    struct why ignored;
    bool is_formatted = data_dir_read(h, c->data, &found, &ignored) == 0 &&
                        uuid_equal(&found.identity, &c->node.identity);
    return is_formatted ? 0 : -1;
}

/* A name is not used twice, so that it always means the same disk. */
static struct node_config new_disk_config(const struct host *h, const struct book *book)
{
    for (unsigned number = 1;; number++) {
        char suffix[16];
        struct node other;
        snprintf(suffix, sizeof suffix, "disk%u", number);
        struct node_config c = new_config(h, ROLE_REPLICA, suffix);
        if (!node_exists(h, &c.node) && !book_find_name(book, c.node.name, &other) &&
            !host_node_is_removed(book, c.node.name))
            return c;
    }
}

int nodes_retire(const struct host *h, const struct node *n, struct why *why)
{
    struct host_path dir = host_path(h, "nodes/%s", n->name), old = host_path(h, "old-%s", n->name);
    if (service_stop_node(h, n, true, why) < 0)
        return -1;

    /* The directory leaves nodes/ in one step, so an interruption leaves no incomplete node. */
    int err = command_remove_tree(old.s);
    if (!err)
        err = rename(dir.s, old.s) < 0 ? -errno : command_remove_tree(old.s);
    return err ? why_set(why, "cannot remove %s: %s", dir.s, strerror(-err)) : 0;
}

int nodes_create_disk(const struct host *h, struct book *book, struct node_config *c,
                      const char *dir, const struct disk_format *f, struct why *why)
{
    struct disk disk;
    if (inspect(h, dir, &disk, why) < 0 || check_disk(h, book, &disk, DISKS_FORMAT, false, why) < 0)
        return -1;

    TEXT_SET(c->data, disk.path.s);
    c->threads = (uint32_t)f->shards;
    c->allows_volatile = accepts_volatile(h, f, c->data);
    if (f->disk_class[0])
        TEXT_SET(c->disk_class, f->disk_class);

    /* An interrupted format continues under the same identity, with which no daemon has run. */
    if (disk.interrupted.name[0]) {
        c->node.identity = disk.interrupted.identity;
        TEXT_SET(c->node.name, disk.interrupted.name);
    }

    if (address_complete(h, book, &c->node, why) < 0 || stage(h, c, why) < 0 ||
        format(h, c, f, why) < 0 || service_allow_data(h, c, why) < 0)
        return -1;
    return commit(h, book, &c->node, why);
}

/* The disk keeps its name and its identity, so the observers check its stamps as after any start.
 * A removal is final, so a removed disk gets a new identity, which quarantines its replicas. */
static int adopt_disk(const struct host *h, struct book *book, struct disk *d,
                      const struct disk_format *f, struct node *ret, struct why *why)
{
    struct node_config c = nodes_new_config(h, ROLE_REPLICA);
    bool removed = book_is_removed(book, &d->label.identity), was_erased = d->label.is_erased;
    TEXT_SET(c.node.name, d->label.name);
    TEXT_SET(c.data, d->path.s);
    c.node.version = VERSION_ADOPTED;
    c.allows_volatile = accepts_volatile(h, f, c.data);
    if (check_not_running(h, book, d, why) < 0)
        return -1;

    /* The host may still have a daemon for this path, or one with this name. */
    if (d->present.name[0] && nodes_retire(h, &d->present, why) < 0)
        return -1;
    if (node_exists(h, &c.node) && nodes_retire(h, &c.node, why) < 0)
        return -1;

    if (data_dir_take_over(h, c.data, why) < 0)
        return -1;
    if (removed && (data_dir_change(h, c.data, "quarantine", 0, why) < 0 ||
                    data_dir_read(h, c.data, &d->label, why) < 0))
        return -1;

    c.node.identity = d->label.identity;
    if (address_complete(h, book, &c.node, why) < 0 || stage(h, &c, why) < 0 ||
        service_allow_data(h, &c, why) < 0 || commit(h, book, &c.node, why) < 0)
        return -1;

    *ret = c.node;
    printf("Adopted %s as the disk %s.\n", c.data, c.node.name);
    if (removed && was_erased)
        printf("It was erased, so it returns as an empty disk.\n");
    else if (removed)
        printf("It was removed, so its replicas are quarantined. If a volume has no majority, run: "
               "%s\n",
               shell_command("qbd recover --from %s --all", c.node.name).s);
    return 0;
}

/* Applies --allow-volatile to a disk that this host already runs. */
static int update_disk(const struct host *h, struct new_disks *d, const struct node *disk,
                       struct why *why)
{
    struct host_path dir = host_path(h, "nodes/%s", disk->name);
    struct node_config c;
    json_auto_t *json = NULL;
    if (node_config_load(dir.s, &c, why) < 0)
        return -1;
    if (c.allows_volatile || !accepts_volatile(h, &d->format, c.data))
        return 0;

    /* The loaded configuration has resolved paths, so only this member is changed. */
    if (node_json_load(dir.s, "node.json", &json, why) < 0)
        return -1;
    json_object_set_new(json, "allows_volatile", json_true());
    if (node_json_save(dir.s, "node.json", json, why) < 0)
        return -1;

    d->has_changed = true;
    printf("%s may now be volatile. The status shows that after qbd host restart.\n", disk->name);
    return 0;
}

static int add_disk(const struct host *h, struct book *book, struct new_disks *d, unsigned i,
                    struct why *why)
{
    struct disk disk;
    /* A host that joins has had no address book for the first check. */
    if (check_argument(h, book, d, i, &disk, why) < 0)
        return -1;

    /* The contents of a drive are checked again once it is mounted. */
    if (d->drive[i].state != DRIVE_NONE) {
        if (drive_prepare(h, &d->drive[i], why) < 0 ||
            check_argument(h, book, d, i, &disk, why) < 0)
            return -1;
        d->dir[i] = d->drive[i].mount.dir;
    }

    if (needs_adoption(book, &disk))
        return adopt_disk(h, book, &disk, &d->format, &d->node[i], why);

    /* The host may already run this disk, as when the command is repeated. */
    d->node[i] = disk.present;
    if (disk.present.name[0] && !disk.empty)
        return update_disk(h, d, &disk.present, why);

    struct node_config c = new_disk_config(h, book);
    d->format.n_following = d->n - i - 1;
    if ((disk.present.name[0] && nodes_retire(h, &disk.present, why) < 0) ||
        nodes_create_disk(h, book, &c, d->dir[i], &d->format, why) < 0)
        return -1;

    d->node[i] = c.node;
    if (disk.present.name[0] && !host_node_has_left(book, &disk.present))
        printf("To restore the volumes of the old disk now, run: %s\n",
               shell_command("qbd rebuild %s", disk.present.name).s);
    return 0;
}

int nodes_add_disks(const struct host *h, struct new_disks *d, struct why *why)
{
    struct book *book = host_book(h);
    int err = 0;
    for (unsigned i = 0; i < d->n && !err; i++)
        err = add_disk(h, book, d, i, why);

    for (unsigned i = 0; i < d->n && !err; i++)
        data_dir_warn(h, d->dir[i]);
    book_free(book);
    return err;
}
