/* SPDX-License-Identifier: Apache-2.0 */
/* Tells drives from their copies, with records in a private database of udev. package/drives has
 * the real udev and the boots. */
#include "tools/qbd/setup/drive_link.h"

#include <sched.h>
#include <sys/mount.h>
#include <sys/sysmacros.h>

#include "tests/lib/test.h"
#include "tools/qbd/setup/drive_mount.h"

#define SKIPPED 77
#define UUID "01234567-89ab-cdef-0123-456789abcdef"
#define FILE_SYSTEM "E:ID_FS_UUID_ENC=" UUID "\nE:ID_FS_TYPE=ext4\nS:disk/by-uuid/" UUID "\n"
#define LINK "S:" DRIVE_LINK_DIR "/" UUID "\n"
#define MOUNT_POINT "/srv/qbd-drives/01234567"

static int forget_devices(void **state)
{
    return mount("none", "/run", "tmpfs", 0, NULL) || mount("none", "/sys", "tmpfs", 0, NULL);
}
EACH_TEST(WITH(forget_devices, NULL));

static void put(const char *dir, const char *name, const char *text)
{
    assert_int_equal(host_make_dir(dir, 0755, &(struct why){0}), 0);
    assert_int_equal(file_replace(dir, name, 0644, "%s", text), 0);
}

static dev_t add_device(unsigned minor, const char *record)
{
    char text[64];
    snprintf(text, sizeof text, "/sys/dev/block/8:%u/holders", minor);
    assert_int_equal(host_make_dir(text, 0755, &(struct why){0}), 0);
    snprintf(text, sizeof text, "b8:%u", minor);
    put("/run/udev/data", text, record);
    return makedev(8, minor);
}

static void expect_rule(dev_t device, const char *text)
{
    struct drive_rule rule = drive_link_rule(UUID, device);
    if (!strstr(rule.s, text) || (!text[0] && rule.s[0]))
        fail_msg("expected '%s', but the rule is '%s'", text, rule.s);
}

TEST(the_rule_has_the_best_name_that_a_copy_lacks)
{
    static const char *const cases[][2] = {
        {"S:disk/by-path/p\nS:disk/by-id/ata-A\nS:disk/by-id/wwn-1\n", "==\"disk/by-id/wwn-1\""},
        {"S:disk/by-partuuid/1\nS:disk/by-id/ata-A-part1\n", "==\"disk/by-id/ata-A-part1\""},
        {"S:disk/by-id/dm-name-lv\nS:disk/by-id/dm-uuid-LVM-1\n", "==\"disk/by-id/dm-uuid-LVM-1\""},
        {"S:zvol/pool/qbd\n", "==\"zvol/pool/qbd\""},
        {"S:disk/by-id/usb-a*b\nS:disk/by-path/p\n", "==\"disk/by-path/p\""},
        {"S:disk/by-path/p-part/by-label/qbd-drive\nS:disk/by-diskseq/1\n" FILE_SYSTEM, ""},
    };
    for (size_t i = 0; i < ARRAY_LEN(cases); i++)
        expect_rule(add_device(0, cases[i][0]), cases[i][1]);
}

TEST(a_name_of_two_drives_is_not_chosen)
{
    add_device(16, "S:disk/by-id/usb-A\nS:disk/by-path/q\n");
    expect_rule(add_device(0, "S:disk/by-id/usb-A\nS:disk/by-path/p\n"), "==\"disk/by-path/p\"");
}

TEST(an_encrypted_drive_needs_the_name_of_the_drive_below_it)
{
    dev_t top = add_device(0, "S:disk/by-id/dm-uuid-CRYPT-LUKS2-1-secret\n");
    put("/sys/dev/block/8:0/slaves/sdb", "dev", "8:16\n");
    expect_rule(top, "");
    add_device(16, "S:disk/by-id/wwn-1\n");
    expect_rule(top, "test /dev/disk/by-id/wwn-1 -ef");
}

TEST(a_copy_does_not_stand_in_for_its_original)
{
    struct drive_mount m = {UUID, MOUNT_POINT, .has_link = true};
    struct why why;
    dev_t copy = add_device(16, FILE_SYSTEM);
    assert_true(drive_mount_excludes(&m, copy));
    assert_int_equal(drive_mount_check(&m, &why), -1);
    assert_non_null(strstr(why.text, "may be an old copy"));

    assert_false(drive_mount_excludes(&m, add_device(0, FILE_SYSTEM LINK)));
    assert_true(drive_mount_excludes(&m, copy));
    assert_int_equal(drive_mount_check_unique(&m, &why), 0);
    m.has_link = false;
    assert_int_equal(drive_mount_check_unique(&m, &why), -1);

    m.has_link = true;
    add_device(16, FILE_SYSTEM LINK);
    assert_int_equal(drive_mount_check_unique(&m, &why), -1);
}

/* udev keeps no other property of the file system when it cannot read a device. */
TEST(a_suspended_logical_volume_keeps_its_link)
{
    struct drive_mount m = {UUID, MOUNT_POINT, .has_link = true};
    dev_t volume = add_device(0, "S:disk/by-id/dm-uuid-LVM-1\nE:ID_FS_UUID_ENC=" UUID "\n" LINK);
    assert_false(drive_mount_excludes(&m, volume));
    expect_rule(volume, "ENV{ID_FS_TYPE}==\"|ext4\", ENV{ID_FS_UUID_ENC}==\"" UUID);
    add_device(16, "E:ID_FS_TYPE=mpath_member\nE:ID_FS_UUID_ENC=" UUID "\n" LINK);
    assert_int_equal(drive_mount_check_unique(&m, &(struct why){0}), 0);
}

int main(int argc, char **argv)
{
    if (unshare(CLONE_NEWNS) < 0 || mount("none", "/", NULL, MS_REC | MS_PRIVATE, NULL) < 0) {
        puts("SKIP: this test needs root, and a mount namespace");
        return SKIPPED;
    }
    return tests_run(argv[1]);
}
