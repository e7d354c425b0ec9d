/* SPDX-License-Identifier: Apache-2.0 */
/* A pod finds out whether the node has mounted the drive of its data directory. */
#include "tests/lib/test.h"
#include "tools/host/pod/pod_internal.h"

static const char *missing_on(const char *type, const char *node_dir, const char *mounted_root)
{
    struct mount all[] = {
        {.point = "/", .options = ""},
        {.point = "/var/", .options = ""},
        {.point = "/var/lib/qbd-data", .options = ""},
        {.point = "none", .options = ""},
        {.point = "/mnt/drive", .options = ""},
        {.point = "/opt", .source = "/sysroot/ostree/deploy/os/opt/", .options = "bind"},
        {.point = "/data", .source = "/mnt/drive/data", .options = "defaults,bind"},
        {.point = "/home", .options = "subvol=@/home,noatime"},
        {.point = "/pool", .options = "subvol=pool"}};
    struct mount_table fstab = {.all = all, .n = ARRAY_LEN(all)};
    const char *point = pod_find_missing_mount(&fstab, node_dir,
                                               &(struct mount){.root = mounted_root, .type = type});
    return point ? point : "";
}

static const char *missing(const char *node_dir, const char *mounted_root)
{
    return missing_on("ext4", node_dir, mounted_root);
}

TEST(a_bind_mount_is_judged_by_its_source)
{
    assert_string_equal(missing("/opt/qbd", "/ostree/deploy/os/opt/qbd"), "");
    assert_string_equal(missing("/opt/qbd", "/ostree/deploy/os/deploy/1.0/opt/qbd"), "/opt");
    assert_string_equal(missing("/opt/qbd", "/opt/qbd"), "/opt");

    /* The root file system has the same path. */
    assert_string_equal(missing("/data/qbd", "/data/qbd"), "/data");
}

TEST(a_subvolume_is_judged_by_its_name)
{
    assert_string_equal(missing_on("btrfs", "/home/qbd", "/@/home/qbd"), "");
    assert_string_equal(missing_on("btrfs", "/home/qbd", "/@/snapshot/home/qbd"), "/home");
    assert_string_equal(missing_on("btrfs", "/pool/qbd", "/pool/qbd"), "");
    assert_string_equal(missing_on("btrfs", "/pool/qbd", "/root/pool/qbd"), "/pool");
    assert_string_equal(missing_on("ext4", "/pool/qbd", "/pool/qbd"), "/pool");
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
