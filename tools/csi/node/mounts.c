/* SPDX-License-Identifier: Apache-2.0 */
/* See mounts.h. */
#include "tools/csi/node/mounts.h"

#include <errno.h>
#include <fcntl.h>
#include <libmount.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/util/file.h"
#include "base/util/must.h"
#include "tools/device/mapping.h"

/* A call for statistics keeps a mount busy for a moment. */
#define UNMOUNT_TRIES 20u
#define UNMOUNT_PAUSE_MS 50u

/* ---- the table ---- */

static struct mount_entry entry_of(const struct mount *m)
{
    struct mount_entry e = {.path = m->point,
                            .type = m->type,
                            .index = ATTACHMENT_NO_DEVICE,
                            .read_only = mount_has_option(m->own_options, "ro"),
                            .fs_read_only = mount_has_option(m->shared_options, "ro")};
    struct why ignored;
    e.is_raw = strcmp(m->type, "devtmpfs") == 0 || strcmp(m->type, "tmpfs") == 0;

    /* The root of a bound node is "/nbdN". A container runtime may bind nodes into /dev. */
    const char *device = e.is_raw ? m->root + 1 : m->source;
    bool is_in_dev = strncmp(e.path, "/dev/nbd", 8) == 0 || strncmp(e.path, "/dev/dm-", 8) == 0;
    if (!is_in_dev && nbd_device_parse(device, &e.index, &ignored) < 0)
        e.index = mapping_index(device);
    return e;
}

int mounts_read(struct mounts *ret, struct why *why)
{
    struct mounts m = {.table = mount_table_read(MOUNT_TABLE_PATH)};
    if (m.table.error) {
        why_set(why, "cannot read " MOUNT_TABLE_PATH ": %s", strerror(m.table.error));
        mounts_free(&m);
        return -1;
    }

    m.all = must_calloc(m.table.n, sizeof *m.all);
    for (; m.n < m.table.n; m.n++)
        m.all[m.n] = entry_of(&m.table.all[m.n]);

    *ret = m;
    return 0;
}

void mounts_free(struct mounts *m)
{
    free(m->all);
    mount_table_free(&m->table);
    *m = (struct mounts){0};
}

const struct mount_entry *mounts_at(const struct mounts *m, const char *path)
{
    for (size_t i = m->n; i-- > 0;)
        if (strcmp(m->all[i].path, path) == 0)
            return &m->all[i];
    return NULL;
}

static bool stat_parent(const char *path, struct stat *ret)
{
    char parent[PATH_MAX];
    snprintf(parent, sizeof parent, "%.*s", (int)(strrchr(path, '/') - path) + 1, path);
    return stat(parent, ret) == 0;
}

/* If kubelet's directory is itself a bind mount, every mount in it appears under two paths. */
static bool is_same_place(const char *a, const char *b)
{
    if (strcmp(a, b) == 0)
        return true;

    bool has_same_name = strcmp(strrchr(a, '/'), strrchr(b, '/')) == 0;
    struct stat parent_a, parent_b;
    if (!has_same_name || !stat_parent(a, &parent_a) || !stat_parent(b, &parent_b))
        return false;
    return parent_a.st_dev == parent_b.st_dev && parent_a.st_ino == parent_b.st_ino;
}

const struct mount_entry *mounts_of(const struct mounts *m, uint32_t index, const char *except)
{
    for (size_t i = 0; i < m->n; i++)
        if (m->all[i].index == index && !(except && is_same_place(m->all[i].path, except)))
            return &m->all[i];
    return NULL;
}

/* The last component is not examined, because it may be the root of a dead file system. */
bool mounts_resolve(const char *path, char ret[PATH_MAX])
{
    char parent[PATH_MAX], real[PATH_MAX];
    size_t len = strlen(path);
    while (len > 0 && path[len - 1] == '/')
        len--;
    if (path[0] != '/' || len == 0 || len >= sizeof parent)
        return false;

    snprintf(parent, sizeof parent, "%.*s", (int)len, path);
    char *name = strrchr(parent, '/');
    *name++ = '\0';

    const char *dir = realpath(parent, real) ? real : parent;
    return strcmp(name, ".") != 0 && strcmp(name, "..") != 0 &&
           snprintf(ret, PATH_MAX, "%s/%s", strcmp(dir, "/") == 0 ? "" : dir, name) < PATH_MAX;
}

/* ---- mounting ---- */

int mounts_parse_options(char *const *options, size_t n, struct mount_options *ret, struct why *why)
{
    static const unsigned long refused =
        MS_BIND | MS_MOVE | MS_REMOUNT | MS_SHARED | MS_SLAVE | MS_PRIVATE | MS_UNBINDABLE;
    struct mount_options o = {0};
    char *all = NULL, *generic = NULL, *data = NULL;
    int err = 0;

    for (size_t i = 0; i < n && !err; i++)
        err = mnt_optstr_append_option(&all, options[i], NULL);
    if (!err && all)
        err = mnt_split_optstr(all, NULL, &generic, &data, 0, 0);
    if (!err && generic)
        err = mnt_optstr_get_flags(generic, &o.flags, mnt_get_builtin_optmap(MNT_LINUX_MAP));

    if (err || (o.flags & refused) ||
        snprintf(o.data, sizeof o.data, "%s", data ? data : "") >= (int)sizeof o.data)
        err = why_set(why, "mount_flags are malformed or too long, or ask for a bind, a move, a "
                           "remount or a propagation; correct the mountOptions");
    o.read_only = o.flags & MS_RDONLY;
    if (!err)
        *ret = o;

    free(all);
    free(generic);
    free(data);
    return err;
}

int mounts_mount(const char *device, const char *path, const char *type, const char *needed,
                 const struct mount_options *o, struct why *why)
{
    char data[sizeof o->data + 64];
    snprintf(data, sizeof data, "%s%s", needed, o->data);
    if (mount(device, path, type, o->flags | (o->read_only ? MS_RDONLY : 0), data) == 0)
        return 0;

    return why_set(why, "cannot mount %s from %s: %s; %s", type, device, strerror(errno),
                   errno == ENODEV ? "load the file system's kernel module on the node"
                   : errno == EROFS && o->read_only
                       ? "it was not unmounted cleanly, and a read-only volume cannot replay its "
                         "journal; mount it once for writing, or clone a claim that no pod uses"
                       : "check the mountOptions, and see dmesg on the node");
}

/* The mount is read-only before it appears. A later remount would not propagate from this container
 * to the host, whose copy the pods get. */
int mounts_bind(const char *from, const char *to, bool read_only, struct why *why)
{
    struct mount_attr attributes = {.attr_set = read_only ? MOUNT_ATTR_RDONLY : 0};
    FILE_FD tree = open_tree(AT_FDCWD, from, OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC);
    if (tree < 0 || mount_setattr(tree, "", AT_EMPTY_PATH, &attributes, sizeof attributes) < 0 ||
        move_mount(tree, "", AT_FDCWD, to, MOVE_MOUNT_F_EMPTY_PATH) < 0)
        return why_set(why, "cannot bind %s to %s: %s", from, to, strerror(errno));
    return 0;
}

int mounts_unmount(const char *path, uint32_t index, struct why *why)
{
    for (unsigned tries = 1;; tries++) {
        struct mounts m = {0};
        if (mounts_read(&m, why) < 0)
            return -1;
        const struct mount_entry *top = mounts_at(&m, path);
        bool is_mounted = top && top->index == index;
        mounts_free(&m);
        if (!is_mounted)
            return 0;

        if (umount2(path, UMOUNT_NOFOLLOW) == 0)
            continue;
        if (errno != EBUSY || tries >= UNMOUNT_TRIES)
            return why_set(why, "cannot unmount %s: %s", path, strerror(errno));
        clock_sleep_ms(UNMOUNT_PAUSE_MS);
    }
}
