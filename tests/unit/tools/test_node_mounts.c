/* SPDX-License-Identifier: Apache-2.0 */
/* A pod finds out whether the node has mounted the drive of its data directory. */
#include "tests/lib/test.h"
#include "tools/host/pod/pod_internal.h"

static const char *missing(const char *node_dir, const char *mounted_root)
{
    struct mount all[] = {{.point = "/"},
                          {.point = "/var/"},
                          {.point = "/var/lib/qbd-data"},
                          {.point = "none"},
                          {.point = "/mnt/drive"}};
    struct mount_table fstab = {.all = all, .n = ARRAY_LEN(all)};
    const char *point = pod_find_missing_mount(&fstab, node_dir, mounted_root);
    return point ? point : "";
}

TEST(a_mounted_drive_is_accepted)
{
    assert_string_equal(missing("/var/lib/qbd-data", "/"), "");
    assert_string_equal(missing("/mnt/drive/qbd", "/qbd"), "");
    assert_string_equal(missing("/srv/qbd", "/srv/qbd"), "");
    assert_string_equal(missing("/var/lib/qbd-data", "/source/of/a/bind/qbd-data"), "");
}

TEST(the_directory_below_the_mount_point_is_refused)
{
    assert_string_equal(missing("/var/lib/qbd-data", "/lib/qbd-data"), "/var/lib/qbd-data");
    assert_string_equal(missing("/mnt/drive/qbd", "/mnt/drive/qbd"), "/mnt/drive");
    assert_string_equal(missing("/mnt/drive/qbd", "/@rootfs/mnt/drive/qbd"), "/mnt/drive");
}
