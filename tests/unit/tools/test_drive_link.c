/* SPDX-License-Identifier: Apache-2.0 */
/* Tells drives from their copies, with records in a private database of udev. package/drives has
 * the real udev and the boots. */
#include "tools/host/setup/drive_link.h"

#include <sched.h>
#include <sys/mount.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/rpc/findings.h"
#include "tests/lib/test.h"
#include "tools/host/setup/drive_mount.h"

#define SKIPPED 77
#define UUID "01234567-89ab-cdef-0123-456789abcdef"
#define FILE_SYSTEM "E:ID_FS_UUID_ENC=" UUID "\nE:ID_FS_TYPE=ext4\nS:disk/by-uuid/" UUID "\n"
#define LINK "S:" DRIVE_LINK_DIR "/" UUID "\n"
#define NVME "S:disk/by-id/nvme-eui.1\nE:ID_WWN=eui.1\nE:ID_SERIAL_SHORT=S 1\nE:ID_NSID=1\n"
#define RULES_DIR "/etc/udev/rules.d"
#define RULE_FILE "90-qbd-drive-" UUID ".rules"
#define MOUNT_POINT "/srv/qbd-drives/01234567"

static int forget_devices(void **state)
{
    return mount("none", "/run", "tmpfs", 0, NULL) || mount("none", "/sys", "tmpfs", 0, NULL) ||
           mount("none", "/etc", "tmpfs", 0, NULL);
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
    add_device(16, NVME);
    expect_rule(top, "grep -cx -e ID_SERIAL_SHORT=S.1 -e ID_NSID=1'\", RESULT==\"2\"");
}

TEST(the_rule_also_accepts_the_wwn_or_the_serial_number)
{
    dev_t drive = add_device(0, NVME);
    expect_rule(drive, UUID "\", \\\n  ENV{ID_WWN}==\"eui.1\", \\\n  ENV{ID_NSID}==\"1\", \\\n");
    expect_rule(drive, UUID "\", \\\n  ENV{ID_SERIAL_SHORT}==\"S?1\", \\\n  ENV{ID_NSID}==\"1\"");

    expect_rule(drive, "ENV{ID_WWN}==\"|nvme.*\"");

    /* Another namespace has the same serial number, and may hold a copy. */
    add_device(16, "E:ID_WWN=eui.2\nE:ID_SERIAL_SHORT=S 1\nE:ID_NSID=2\n");
    expect_rule(drive, "ENV{ID_SERIAL_SHORT}");

    dev_t partition =
        add_device(33, "S:disk/by-id/virtio-A-part1\nE:ID_SERIAL=A\nE:ID_PART_ENTRY_NUMBER=1\n");
    expect_rule(partition, "ENV{ID_SERIAL}==\"A\", \\\n  ENV{ID_PART_ENTRY_NUMBER}==\"1\"");
}

TEST(a_serial_number_of_two_drives_is_not_recorded)
{
    add_device(16, "E:ID_WWN=eui.2\nE:ID_SERIAL_SHORT=S 1\nE:ID_NSID=1\n");
    struct drive_rule rule = drive_link_rule(UUID, add_device(0, NVME));
    assert_non_null(strstr(rule.s, "ENV{ID_WWN}"));
    assert_null(strstr(rule.s, "ENV{ID_SERIAL"));
}

static struct drive_rule complete_rule(void)
{
    struct drive_rule rule;
    assert_int_equal(drive_link_complete(UUID, &(struct why){0}), 0);
    assert_true(file_read_text(rule.s, sizeof rule.s, RULES_DIR "/" RULE_FILE));
    return rule;
}

TEST(a_rule_with_only_a_name_gets_the_numbers_of_the_original)
{
    static const char old[] = "SYMLINK==\"disk/by-id/nvme-eui.1\"\n";
    put(RULES_DIR, RULE_FILE, old);
    add_device(16, "S:disk/by-id/ata-copy\nE:ID_SERIAL_SHORT=copy\n" FILE_SYSTEM);
    assert_null(strstr(complete_rule().s, "ENV{ID_SERIAL"));

    add_device(0, NVME FILE_SYSTEM LINK);
    struct drive_rule rule = complete_rule();
    assert_memory_equal(rule.s, old, strlen(old));
    assert_non_null(strstr(rule.s, "ENV{ID_SERIAL_SHORT}==\"S?1\""));

    /* Only qbd disk adopt replaces the numbers. */
    add_device(0, "S:disk/by-id/ata-B\nE:ID_SERIAL_SHORT=B\n" FILE_SYSTEM LINK);
    assert_string_equal(complete_rule().s, rule.s);
}

TEST(a_copy_does_not_stand_in_for_its_original)
{
    struct drive_mount m = {UUID, MOUNT_POINT, .has_link = true};
    struct why why;
    dev_t copy = add_device(16, FILE_SYSTEM);
    assert_true(drive_mount_excludes(&m, copy));
    assert_int_equal(drive_mount_state(&m, NULL, &why), MOUNT_ABSENT);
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

/* The root directory stands in for the mount point. */
TEST(a_mount_is_usable_only_with_the_living_original)
{
    struct drive_mount m = {UUID, "/", .has_link = true};
    struct drive_probe failed = {.finding = FINDING_FAILED}, empty = {.finding = FINDING_UNMOUNTED};
    struct why why;
    char name[32], path[64];
    dev_t device = drive_mount_device(&m);
    if (major(device) == 0)
        skip(); /* The root is not on a block device. */

    add_device(255, "");
    assert_int_equal(drive_mount_state(&m, NULL, &why), MOUNT_VANISHED);

    snprintf(path, sizeof path, "/sys/dev/block/%u:%u", major(device), minor(device));
    assert_int_equal(host_make_dir("/sys/sda/holders", 0755, &why), 0);
    assert_int_equal(symlink("/sys/sda", path), 0);
    snprintf(name, sizeof name, "b%u:%u", major(device), minor(device));
    put("/run/udev/data", name, FILE_SYSTEM);
    assert_int_equal(drive_mount_state(&m, NULL, &why), MOUNT_FOREIGN);

    put("/run/udev/data", name, FILE_SYSTEM LINK);
    assert_int_equal(drive_mount_state(&m, NULL, &why), MOUNT_USABLE);
    assert_int_equal(drive_mount_state(&m, &empty, &why), MOUNT_USABLE);
    assert_int_equal(drive_mount_state(&m, &failed, &why), MOUNT_FAILED);
    failed.hangs = true;
    assert_int_equal(drive_mount_state(&m, &failed, &why), MOUNT_HANGS);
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
