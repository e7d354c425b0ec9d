/* SPDX-License-Identifier: Apache-2.0 */
/* See release.h. */
#include "tools/host/setup/release.h"

#include <fcntl.h>
#include <linux/fs.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/process/shell.h"
#include "base/util/json.h"
#include "base/util/uuid.h"
#include "tools/lib/admin/api_client.h"
#include "tools/lib/common/outcome.h"
#include "tools/host/setup/data_dir.h"
#include "tools/host/setup/drive_mount.h"

/* These files in the daemon's state directory record a final result, so that later starts need no
 * leader. */
#define ERASED_FILE "erased"
#define KEPT_FILE "kept"

enum fate {
    FATE_OPEN,   /* The next start must try again. */
    FATE_ABSENT, /* The directory has no readable disk that was removed from this host. */
    FATE_KEPT,
    FATE_ERASED,
};

static enum fate read_fate(const struct host *h, const struct node_config *c)
{
    if (access(host_path(h, "nodes/%s/" ERASED_FILE, c->node.name).s, F_OK) == 0)
        return FATE_ERASED;
    if (access(host_path(h, "nodes/%s/" KEPT_FILE, c->node.name).s, F_OK) == 0)
        return FATE_KEPT;
    return FATE_OPEN;
}

static bool unmount(const struct node_config *c)
{
    struct drive_mount m;
    struct why why;
    if (!drive_mount_find(c->data, &m))
        return false;

    if (drive_mount_remove(&m, &why) == 0)
        return true;
    printf("Warning: cannot release the drive of %s: %s\n", c->node.name, why.text);
    return false;
}

static void release_drive(const struct node_config *c)
{
    if (unmount(c))
        printf("%s has left this host, so its drive is no longer mounted. Its data is kept.\n",
               c->node.name);
}

/* Returns 1 if the leader allows the erasure, 0 if not, or -1 if no leader answers. */
static int ask_leader(const struct host *h, const struct uuid *disk, struct why *why)
{
    char id[37], path[sizeof "/v1/disks//drain" + sizeof id];
    snprintf(path, sizeof path, "/v1/disks/%s/drain", uuid_format(disk, id));
    json_auto_t *reply = host_call(h, "GET", path, NULL, why);
    return reply ? json_flag(reply, "erasable") : -1;
}

/* The disk has freed most of its blocks during the drain, and only a trim reaches them. A file
 * system that the host itself needs stays in use, and a trim could stall it. */
static bool trim(const struct host *h, const char *dir)
{
    struct fstrim_range all = {.len = UINT64_MAX};
    struct stat own, host;
    FILE_FD fd = file_open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0 || fstat(fd, &own) < 0 || stat(h->dir, &host) < 0 || own.st_dev == host.st_dev)
        return false;

    /* A deleted file's blocks are free only after the commit of the journal. */
    return syncfs(fd) == 0 && ioctl(fd, FITRIM, &all) == 0;
}

static enum fate erase(const struct host *h, const struct node_config *c, const struct uuid *disk,
                       struct why *why)
{
    printf("Erasing the drained disk %s. This can take some minutes.\n", c->node.name);
    outcome_flush_stdout();

    int result = data_dir_erase(h, c->data, disk, why);
    if (result < 0)
        return FATE_OPEN;
    if (result == 0) {
        printf("Warning: %s\n", why->text);
        return FATE_KEPT;
    }

    printf("The files of %s are overwritten and deleted, and its file system %s. Blocks that it "
           "has freed earlier may still be readable unless the drive is encrypted; see "
           "docs/guide/maintenance.md#remove-a-drive.\n",
           c->node.name, trim(h, c->data) ? "is trimmed" : "was not trimmed");
    return FATE_ERASED;
}

/* Returns true if the directory has a readable disk with the name that this host expects. The
 * failed drive of a lost disk can hang, and another disk may be mounted at this path by now. */
static bool read_own_disk(const struct host *h, const struct node_config *c,
                          struct data_dir_label *ret)
{
    struct drive_probe probe;
    struct why ignored;
    drive_probe_await(&probe, c->data);
    if (probe.finding || data_dir_read(h, c->data, ret, &ignored) < 0)
        return false;
    return uuid_equal(&ret->cluster, &h->cluster) && strcmp(ret->name, c->node.name) == 0;
}

static void warn_not_erased(const struct node_config *c, const struct data_dir_label *label,
                            const char *reason)
{
    char id[37];
    uuid_format(&label->identity, id);
    if (!label->is_erased)
        printf("Warning: %s is not erased, because %s. To erase it if it has no replica, run this "
               "while its drive is mounted: %s\n",
               c->node.name, reason,
               shell_command("qbd-replica erase --dir %s --identity %s", c->data, id).s);
}

static enum fate settle(const struct host *h, const struct book *book, const struct node_config *c,
                        struct why *why)
{
    struct data_dir_label label;

    /* A disk that another host has adopted is in use. */
    if (!host_node_is_removed(book, c->node.name) || !read_own_disk(h, c, &label) ||
        !book_is_removed(book, &label.identity))
        return FATE_ABSENT;

    int allowed = ask_leader(h, &label.identity, why);
    if (allowed < 0)
        return FATE_OPEN;
    if (allowed)
        return erase(h, c, &label.identity, why);

    warn_not_erased(c, &label, "it was declared lost or was not drained");
    return FATE_KEPT;
}

void release_disk_of_removed_host(const struct host *h, const struct book *book,
                                  const struct node_config *c)
{
    struct data_dir_label label;
    if (host_node_is_removed(book, c->node.name) && read_own_disk(h, c, &label))
        warn_not_erased(c, &label, "its host was removed");
    release_drive(c);
}

static bool has_manager_elsewhere(const struct host *h, const struct book *book)
{
    struct node n;
    for (uint32_t cursor = 0; book_next(book, ROLE_MANAGER, &cursor, &n);)
        if (strcmp(n.host, h->name) != 0)
            return true;
    return false;
}

void release_learn_removals(const struct host *h, const struct book *book)
{
    if (host_is(h, "client") || book_host_is_removed(book, h->name) ||
        !has_manager_elsewhere(h, book))
        return;

    /* Any manager sends its book, which may be old, but only a leader lists the disks. The call
     * does not wait, because the first host of a stopped cluster has no leader. */
    struct why why;
    struct host_path tls = host_path(h, "tls");
    struct api_client api = {.book = book, .tls_dir = tls.s};
    json_auto_t *disks = api_client_call(&api, "GET", "/v1/disks", NULL, &why);
    if (!disks || host_refresh_book(h, &why) < 0)
        printf(
            "The leading manager has not told %s of the latest removals. If you have removed one "
            "of its disks, that is not erased yet; run qbd cluster start again later.\n",
            h->name);
}

void release_disk(const struct host *h, const struct book *book, const struct node_config *c)
{
    struct host_path state = host_path(h, "nodes/%s", c->node.name);
    struct why why;

    enum fate noted = read_fate(h, c);
    enum fate fate = noted == FATE_OPEN ? settle(h, book, c, &why) : noted;
    if (fate == FATE_OPEN) {
        printf("Warning: the removed disk %s is neither erased nor released: %s; run qbd cluster "
               "start again later\n",
               c->node.name, why.text);
        return;
    }

    /* Without the file, the next start only repeats the work. */
    if (fate != noted && fate != FATE_ABSENT)
        (void)!file_replace(state.s, fate == FATE_ERASED ? ERASED_FILE : KEPT_FILE, 0644, "\n");

    if (fate != FATE_ERASED)
        release_drive(c);
    else if (unmount(c))
        printf("The drive of %s is no longer mounted.\n", c->node.name);
}
