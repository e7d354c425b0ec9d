/* SPDX-License-Identifier: Apache-2.0 */
/* See link.h. */
#include "tools/device/link.h"

#include <errno.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "tools/device/mapping.h"

struct link_path {
    char s[sizeof LINK_DIR + NAME_MAX + 1];
};

static struct link_path link_path(const char *name)
{
    struct link_path p;
    snprintf(p.s, sizeof p.s, LINK_DIR "/%s", name);
    return p;
}

/* Returns N if the link with this name leads to /dev/nbdN, and otherwise ATTACHMENT_NO_DEVICE. */
static uint32_t target_of(const char *name)
{
    char target[32] = "";
    uint32_t index;
    struct why ignored;
    if (readlink(link_path(name).s, target, sizeof target - 1) < 0 ||
        nbd_device_parse(target + strspn(target, "./"), &index, &ignored) < 0)
        return ATTACHMENT_NO_DEVICE;
    return index;
}

bool link_is_current(const char *volume)
{
    char backend[NBD_BACKEND_BYTES];
    nbd_device_backend(target_of(volume), backend);
    const char *name = strrchr(backend, ' ');
    return name && strcmp(name + 1, volume) == 0;
}

int link_check(const struct cluster_handle *c, const struct attachment *a, struct why *why)
{
    char ours[NBD_BACKEND_BYTES], backend[NBD_BACKEND_BYTES];
    uint32_t index = target_of(a->volume);
    attachment_backend(c, a, ours);
    nbd_device_backend(index, backend);

    if (!link_is_current(a->volume) || strcmp(backend, ours) == 0)
        return 0;
    return why_set(
        why,
        "%s is a volume of another cluster; detach /dev/nbd%u, or rename one of the two volumes",
        link_path(a->volume).s, (unsigned)index);
}

static int create(const char *name, uint32_t index, struct why *why)
{
    struct link_path path = link_path(name);
    char target[32];
    if (target_of(name) == index)
        return 0;

    snprintf(target, sizeof target, "../nbd%u", (unsigned)index);

    /* chmod() undoes the caller's umask. */
    if (mkdir(LINK_DIR, 0755) == 0)
        chmod(LINK_DIR, 0755);
    unlink(path.s);

    if (symlink(target, path.s) == 0 || errno == EEXIST) /* udev may have been faster. */
        return 0;
    return why_set(why, "cannot create %s: %s", path.s, strerror(errno));
}

int link_create(const struct attachment *a, struct why *why)
{
    return create(a->volume, a->index, why);
}

static int mark_as_guest(const char *device, uint32_t index, struct why *why)
{
    char name[NAME_MAX];
    snprintf(name, sizeof name, ".guest-%s", strrchr(device, '/') + 1);
    return create(name, index, why);
}

int link_prepare(const struct cluster_handle *c, const struct attachment *a, struct why *why)
{
    if (nbd_device_is_attached(a->index))
        return why_set(why, "another program has just taken %s; run the same command again",
                       attachment_device(a).s);

    link_remove(a->index);
    attachment_note_device_owner(c, a);

    if (!a->is_guest && !a->is_raw)
        return 0;
    if (mark_as_guest(attachment_device(a).s, a->index, why) < 0)
        return -1;
    return mark_as_guest(mapping_path(a).s, a->index, why);
}

static struct link_path lost_writes_name(uint32_t index)
{
    struct link_path name;
    snprintf(name.s, sizeof name.s, ".lost-writes-nbd%u", (unsigned)index);
    return name;
}

void link_note_lost_writes(uint32_t index)
{
    struct why ignored;
    (void)!create(lost_writes_name(index).s, index, &ignored);
}

bool link_has_lost_writes(uint32_t index)
{
    return target_of(lost_writes_name(index).s) == index;
}

void link_remove(uint32_t index)
{
    FILE_WALK w = file_walk(LINK_DIR);
    while (file_walk_next(&w))
        if (target_of(w.name) == index)
            unlink(w.path);
}
