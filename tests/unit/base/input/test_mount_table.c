/* SPDX-License-Identifier: Apache-2.0 */
/* The reader of the table of mounts. */
#include <errno.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/input/mount_table.h"
#include "tests/lib/test.h"

static struct mount_table table_of(const char *text)
{
    char path[64];
    int fd = memfd_create("table", 0);
    assert_true(write(fd, text, strlen(text)) == (ssize_t)strlen(text));
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);

    struct mount_table t = mount_table_read(path);
    close(fd);
    return t;
}

TEST(the_uppermost_of_the_deepest_mounts_holds_a_path)
{
    MOUNT_TABLE t = table_of("1 0 8:1 / / rw - ext4 /dev/sda1 rw\n"
                             "2 1 8:2 / /srv/my\\040disk rw - ext4 /dev/sda2 rw\n"
                             "3 2 8:3 /sub /srv/my\\040disk ro - ext4 /dev/sda3 rw,nobarrier\n");
    assert_string_equal(mount_table_find(&t, "/srv/my disk2")->point, "/");

    const struct mount *m = mount_table_find(&t, "/srv/my disk/data");
    assert_true(m->device == makedev(8, 3) && m == mount_table_find(&t, "/srv/my disk"));
    assert_string_equal(m->root, "/sub");
    assert_true(mount_has_option(m->own_options, "ro"));
    assert_false(mount_has_option(m->shared_options, "ro"));
    assert_true(mount_has_option(m->options, "nobarrier"));
}

TEST(an_option_matches_only_as_a_whole)
{
    assert_true(mount_has_option("rw,barrier=0", "barrier=0"));
    assert_false(mount_has_option("rw,barrier=1", "barrier=0"));
    assert_false(mount_has_option("rw", "nobarrier"));
    assert_false(mount_has_option("", "nobarrier"));
    assert_false(mount_has_option("errors=remount-ro", "ro"));
}

TEST(a_bad_line_of_fstab_hides_no_other)
{
    MOUNT_TABLE t = table_of("# comment\nnonsense\nUUID=1 /a/ xfs defaults\nnas:/b /b nfs\n"
                             "/a /c none bind 0 0\n");
    assert_int_equal(t.n, 3);
    assert_string_equal(mount_table_find(&t, "/a")->source, "UUID=1");
    assert_true(mount_has_option(mount_table_find(&t, "/c/d")->options, "bind"));
    assert_null(mount_table_find(&t, "/d"));
}

TEST(a_missing_table_is_empty)
{
    MOUNT_TABLE t = mount_table_read("/no/such/table");
    assert_true(t.n == 0 && t.error == ENOENT);
}
