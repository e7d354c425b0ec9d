/* SPDX-License-Identifier: Apache-2.0 */
/* Who has a disk open, with a loop device: root may make one. */

#include <fcntl.h>
#include <linux/loop.h>
#include <signal.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/lib/test.h"
#include "tools/device/disk_user.h"

#define SIZE (1 << 20)

/* A loop device that goes away with its last user, open. */
static int make_disk(char name[32])
{
    char path[40];
    int control = open("/dev/loop-control", O_RDWR | O_CLOEXEC),
        file = memfd_create("disk", MFD_CLOEXEC);
    int n = control < 0 ? -1 : ioctl(control, LOOP_CTL_GET_FREE);
    struct loop_config c = {.fd = (uint32_t)file, .info.lo_flags = LO_FLAGS_AUTOCLEAR};
    snprintf(name, 32, "loop%d", n);
    snprintf(path, sizeof path, "/dev/%s", name);
    int disk = n < 0 ? -1 : open(path, O_RDWR | O_CLOEXEC);
    bool made = disk >= 0 && ftruncate(file, SIZE) == 0 && ioctl(disk, LOOP_CONFIGURE, &c) == 0;
    close(control);
    close(file);
    if (!made) {
        print_message("SKIP: a loop device is not possible here\n");
        skip();
    }
    return disk;
}

TEST(a_process_that_has_it_open_is_found)
{
    char name[32];
    struct disk_user u;
    int disk = make_disk(name), pipe_fds[2];
    assert_false(disk_user_find(name, &u)); /* this one does not count */
    assert_int_equal(pipe(pipe_fds), 0);
    assert_int_equal(prctl(PR_SET_NAME, "holder"), 0);
    pid_t child = fork();
    if (child == 0) { /* has inherited it */
        close(pipe_fds[1]);
        _exit(read(pipe_fds[0], name, 1) != 0);
    }
    assert_true(disk_user_find(name, &u));
    assert_int_equal(u.pid, child);
    assert_string_equal(u.name, "holder");
    assert_false(disk_user_find("loop", &u));
    close(pipe_fds[1]);
    assert_int_equal(waitpid(child, NULL, 0), child);
    assert_false(disk_user_find(name, &u));
    close(pipe_fds[0]);
    close(disk);
}
