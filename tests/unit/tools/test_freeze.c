/* SPDX-License-Identifier: Apache-2.0 */
/* Freezes real file systems. One is on a partition of a loop device, and one is on a second loop
 * device that is stacked on the first. */
#include "tools/device/freeze.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/lib/test.h"

#define NO_LIMIT_MS 600000u
#define SKIPPED 77

/* The mounts belong to this process's namespace, and the loop devices end with their mounts. */
static const char setup[] = "set -e; cd /mnt; truncate -s 24M image; mkdir part again stacked\n"
                            "echo 2048,16384 | sfdisk --quiet --no-tell-kernel image\n"
                            "disk=$(losetup --find --show --partscan image)\n"
                            "trap 'losetup --detach $disk' EXIT\n"
                            "partx --update $disk\n"
                            "mknod /mnt/p1 b $(tr : ' ' </sys/class/block/${disk#/dev/}p1/dev)\n"
                            "mkfs.ext4 -q p1; mkfs.ext4 -qF -E offset=12582912 $disk 8M\n"
                            "mount p1 part; mount --bind part again\n"
                            "mount -o loop,offset=12582912 $disk stacked; ln -s $disk disk";
static dev_t disk;

static bool is_frozen(const char *path)
{
    int fd = open(path, O_RDONLY);
    bool frozen = ioctl(fd, FIFREEZE, 0) < 0;
    assert_int_equal(frozen ? errno : ioctl(fd, FITHAW, 0), frozen ? EBUSY : 0);
    close(fd);
    return frozen;
}

static void await_thaw(const char *path)
{
    while (is_frozen(path))
        clock_sleep_ms(5);
}

TEST(freezes_each_file_system_once)
{
    struct freeze f;
    struct why why;
    assert_int_equal(freeze_begin(disk, NO_LIMIT_MS, &f, &why), 0);
    assert_int_equal(f.n, 2);
    assert_true(is_frozen("/mnt/part") && is_frozen("/mnt/stacked"));
    assert_int_equal(freeze_end(&f, &why), 0);
    assert_true(f.fs[0].is_frozen && f.fs[1].is_frozen);
    assert_false(is_frozen("/mnt/part") || is_frozen("/mnt/stacked"));
    freeze_free(&f);
}

TEST(thaws_at_the_limit_and_says_so)
{
    struct freeze f;
    struct why why;
    assert_int_equal(freeze_begin(disk, 1, &f, &why), 0);
    await_thaw("/mnt/part");
    assert_int_equal(freeze_end(&f, &why), -1);
    assert_non_null(strstr(why.text, "was thawed before"));
    freeze_free(&f);
}

TEST(thaws_when_the_process_group_is_killed)
{
    struct freeze f;
    struct why why;
    int status;
    pid_t child = fork();
    if (child == 0) {
        if (setpgid(0, 0) == 0 && freeze_begin(disk, NO_LIMIT_MS, &f, &why) == 0)
            kill(0, SIGKILL);
        _exit(1);
    }
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_true(WIFSIGNALED(status));
    await_thaw("/mnt/part");
    await_thaw("/mnt/stacked");
}

TEST(thaws_when_a_watchdog_is_killed)
{
    struct freeze f;
    struct why why;
    assert_int_equal(freeze_begin(disk, NO_LIMIT_MS, &f, &why), 0);
    kill(f.fs[0].watchdog, SIGKILL);
    assert_int_equal(freeze_end(&f, &why), 0);
    assert_false(is_frozen("/mnt/part") || is_frozen("/mnt/stacked"));
    freeze_free(&f);
}

TEST(keeps_the_freeze_of_another_program)
{
    struct freeze f;
    struct why why;
    int fd = open("/mnt/part", O_RDONLY);
    assert_int_equal(ioctl(fd, FIFREEZE, 0), 0);
    assert_int_equal(freeze_begin(disk, NO_LIMIT_MS, &f, &why), 0);
    assert_int_equal(freeze_end(&f, &why), 0);
    assert_int_equal(ioctl(fd, FITHAW, 0), 0);
    close(fd);
    freeze_free(&f);
}

TEST(notices_that_another_program_has_thawed)
{
    struct freeze f;
    struct why why;
    int fd = open("/mnt/part", O_RDONLY);
    assert_int_equal(ioctl(fd, FIFREEZE, 0), 0);
    assert_int_equal(freeze_begin(disk, NO_LIMIT_MS, &f, &why), 0);
    assert_int_equal(ioctl(fd, FITHAW, 0), 0);
    assert_int_equal(freeze_end(&f, &why), -1);
    assert_non_null(strstr(why.text, "/mnt/part was thawed before"));
    assert_false(f.fs[0].is_frozen || is_frozen("/mnt/part"));
    close(fd);
    freeze_free(&f);
}

/* The first freeze ends by its time limit. Without a turn, the second one would end with it. */
TEST(a_second_freeze_waits_for_its_turn)
{
    struct freeze first, second;
    struct why why;
    assert_int_equal(freeze_begin(disk, 300, &first, &why), 0);
    assert_int_equal(freeze_begin(disk, NO_LIMIT_MS, &second, &why), 0);
    (void)!freeze_end(&first, &why);
    assert_true(is_frozen("/mnt/part") && is_frozen("/mnt/stacked"));
    assert_int_equal(freeze_end(&second, &why), 0);
    assert_false(is_frozen("/mnt/part") || is_frozen("/mnt/stacked"));
    freeze_free(&first);
    freeze_free(&second);
}

int main(int argc, char **argv)
{
    struct stat st;
    if (unshare(CLONE_NEWNS) < 0 || mount(NULL, "/", NULL, MS_REC | MS_PRIVATE, NULL) < 0 ||
        mount("tmpfs", "/mnt", "tmpfs", 0, NULL) < 0 ||
        system(setup) != 0 || /* NOLINT(cert-env33-c) */
        stat("/mnt/disk", &st) < 0) {
        puts("SKIP: this test needs root, and loop devices with partitions");
        return SKIPPED;
    }
    disk = st.st_rdev;
    return tests_run(argv[1]);
}
