/* SPDX-License-Identifier: Apache-2.0 */
/* Child processes, and the programs that the tools run in them. */
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>

#include "tests/lib/test.h"
#include "tools/lib/common/process.h"
#include "tools/lib/common/program.h"

/* A command inherits this setting from its caller. The kernel then discards the exit status, and
 * the command must not take a program that has failed for one that has succeeded. */
TEST(a_failure_is_seen_although_the_caller_ignores_sigchld)
{
    const char *argv[] = {"/bin/sh", "-c", "exit 3", NULL};
    struct process_start start = {.log = "/dev/null", .argv = argv};
    struct why why;
    int status = 0;
    signal(SIGCHLD, SIG_IGN);
    assert_true(child_wait(process_start(&start, &why), CHILD_NO_TIMEOUT, &status));
    assert_int_equal(status, 3 << 8);
}

/* The next command must not get the lock of a killed one before the pid file exists. It would not
 * see the new daemon, and would leave it running or start a second one. One pipe stands for the
 * lock, and a full one for a pid file on a slow disk. */
TEST(a_daemon_keeps_the_lock_of_its_command_until_it_has_a_pid_file)
{
    char path[64], page[4096] = {0};
    int lock[2], file[2];
    assert_int_equal(pipe(lock), 0);
    assert_int_equal(pipe2(file, O_NONBLOCK), 0);
    while (write(file[1], page, sizeof page) > 0)
        ;
    close(file[1]);
    snprintf(path, sizeof path, "/proc/%d/fd/%d", (int)getpid(), file[0]);
    struct process_start start = {
        .log = "/dev/null", .pid_file = path, .argv = (const char *[]){"/bin/true", NULL}};
    pid_t command = child_fork((struct child_setup){{CHILD_DEV_NULL, 1, 2, lock[1]}, .n_fds = 4});
    if (command == 0)
        _exit(process_start(&start, &(struct why){0}) < 0);
    close(lock[1]);
    /* A pipe reports a hangup while no process has it open for writing. */
    while (poll(&(struct pollfd){.fd = file[0]}, 1, 0) == 1)
        assert_false(child_wait(command, 1, NULL));
    kill(command, SIGKILL);
    assert_true(child_wait(command, CHILD_NO_TIMEOUT, NULL));
    assert_int_equal(poll(&(struct pollfd){.fd = lock[0]}, 1, 0), 0);
    close(file[0]);
    close(lock[0]);
}

TEST(a_daemon_inherits_no_descriptor_of_its_command)
{
    const char *argv[] = {"/bin/sh", "-c", "test ! -e /proc/self/fd/30", NULL};
    struct process_start start = {.log = "/dev/null", .argv = argv};
    int status;
    assert_int_equal(dup2(STDERR_FILENO, 30), 30);
    assert_true(child_wait(process_start(&start, &(struct why){0}), CHILD_NO_TIMEOUT, &status));
    assert_int_equal(status, 0);
    close(30);
}

TEST(a_child_gets_only_the_named_descriptors)
{
    int ends[2], status;
    char byte = 0;
    assert_int_equal(pipe(ends), 0);
    int other = fcntl(ends[0], F_DUPFD, 20);
    /* The pipe normally has the numbers 3 and 4, so its ends change places. */
    pid_t pid =
        child_fork((struct child_setup){{CHILD_DEV_NULL, 1, 2, ends[1], ends[0]}, .n_fds = 5});
    if (pid == 0)
        _exit(read(0, &byte, 1) != 0 || write(3, "x", 1) != 1 || read(4, &byte, 1) != 1 ||
              close(other) == 0);
    assert_true(child_wait(pid, CHILD_NO_TIMEOUT, &status));
    assert_int_equal(status, 0);
}

TEST(a_child_reports_the_step_that_has_failed)
{
    struct child_failure failure;
    int report = -1;
    pid_t pid = child_fork((struct child_setup){{-1}, .n_fds = 1, .ret_report = &report});
    if (pid == 0)
        _exit(0);
    assert_true(child_has_failed(report, &failure));
    assert_string_equal(failure.action, "copy");
    assert_int_equal(failure.error, EBADF);
    assert_true(child_wait(pid, CHILD_NO_TIMEOUT, NULL));
}

TEST(a_wait_ends_at_its_time_limit)
{
    pid_t pid = child_fork((struct child_setup){.death_signal = SIGKILL});
    if (pid == 0)
        _exit(pause());
    assert_false(child_wait(pid, 20, NULL));
    kill(pid, SIGKILL);
    assert_true(child_wait(pid, CHILD_NO_TIMEOUT, NULL));
}

TEST(a_program_gets_its_input_and_explains_its_end)
{
    struct why why;
    assert_int_equal(
        program_feed((const char *[]){"sh", "-c", "cat; exit 4", NULL}, "key", 3, &why), 4);
    assert_string_equal(why.text, "sh exited with status 4: key");
    assert_int_equal(program_run((const char *[]){"sh", "-c", "kill $$", NULL}, &why), -1);
    assert_string_equal(why.text, "sh was killed by signal 15");
    assert_int_equal(program_run((const char *[]){"/missing", NULL}, &why), -1);
    assert_string_equal(why.text, "cannot run /missing: No such file or directory");
}
