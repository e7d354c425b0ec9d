/* SPDX-License-Identifier: Apache-2.0 */
/* See mount_table.h. */
#include "base/input/mount_table.h"

#include <errno.h>
#include <libmount.h>
#include <stdlib.h>

#include "base/util/must.h"

static const char *or_empty(const char *text)
{
    return text ? text : "";
}

struct mount_table mount_table_read(const char *path)
{
    struct mount_table t = {.texts = mnt_new_table()};
    struct libmnt_iter *iterator = mnt_new_iter(MNT_ITER_FORWARD);
    if (!t.texts || !iterator)
        must_fail();

    int err = mnt_table_parse_file(t.texts, path);
    t.error = err < 0 ? -err : 0;
    t.all = must_calloc((size_t)mnt_table_get_nents(t.texts) + 1, sizeof *t.all);

    for (struct libmnt_fs *fs; !t.error && mnt_table_next_fs(t.texts, iterator, &fs) == 0;)
        t.all[t.n++] = (struct mount){.point = or_empty(mnt_fs_get_target(fs)),
                                      .source = or_empty(mnt_fs_get_source(fs)),
                                      .type = or_empty(mnt_fs_get_fstype(fs)),
                                      .root = or_empty(mnt_fs_get_root(fs)),
                                      .options = or_empty(mnt_fs_get_options(fs)),
                                      .own_options = or_empty(mnt_fs_get_vfs_options(fs)),
                                      .shared_options = or_empty(mnt_fs_get_fs_options(fs)),
                                      .device = mnt_fs_get_devno(fs)};

    mnt_free_iter(iterator);
    return t;
}

void mount_table_free(struct mount_table *t)
{
    free(t->all);
    mnt_unref_table(t->texts);
    *t = (struct mount_table){0};
}

bool mount_point_holds(const char *point, const char *path)
{
    size_t n = strlen(point);
    if (point[0] != '/')
        return false;

    n -= point[n - 1] == '/';
    return strncmp(point, path, n) == 0 && (path[n] == '/' || path[n] == '\0');
}

const struct mount *mount_table_find(const struct mount_table *t, const char *path)
{
    const struct mount *best = NULL;
    for (const struct mount *m = t->all; m < t->all + t->n; m++)
        if (mount_point_holds(m->point, path) && (!best || strlen(m->point) >= strlen(best->point)))
            best = m;
    return best;
}

bool mount_has_option(const char *options, const char *option)
{
    /* Without the plus sign, libmount would take "nobarrier" for the absence of "barrier". */
    char pattern[64];
    snprintf(pattern, sizeof pattern, "+%s", option);
    return mnt_match_options(options, pattern) == 1;
}
