/* SPDX-License-Identifier: Apache-2.0 */
/* A shell stands for a program that an image has subverted. */

#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/lib/test.h"
#include "tools/lib/common/sandbox.h"

#define NOBODY 65534

static bool succeeds(struct sandbox s, const char *script)
{
    struct why why;
    int status;
    s.output = s.errors = STDOUT_FILENO;
    pid_t pid = sandbox_start(&s, (const char *[]){"bash", "-c", script, NULL}, &why);
    assert_true(pid > 0 && waitpid(pid, &status, 0) == pid && WIFEXITED(status));
    assert_int_not_equal(WEXITSTATUS(status), SANDBOX_FAILED);
    return WEXITSTATUS(status) == 0;
}

TEST(the_program_reaches_only_its_file)
{
    char path[] = "/tmp/qbd-sandbox-XXXXXX";
    struct sandbox s = {.file = mkstemp(path)};
    unlink(path);
    setenv("SECRET", "x", 1);
    assert_true(succeeds(s, "exec <" SANDBOX_FILE));
    assert_false(succeeds(s, "exec >>" SANDBOX_FILE));
    assert_false(succeeds(s, "exec </etc/passwd"));
    assert_false(succeeds(s, "exec >>/tmp/qbd-sandbox-escape"));
    assert_false(succeeds(s, "exec </dev/udp/127.0.0.1/9"));
    assert_false(succeeds(s, "kill -0 0"));
    assert_false(succeeds(s, "[[ $SECRET ]]"));
    if (fchown(s.file, NOBODY, NOBODY) == 0)
        assert_true(succeeds(s, "[[ $EUID = 65534 ]] && exec <" SANDBOX_FILE));
    s.writes = s.reads_all = true;
    assert_true(succeeds(s, "exec </etc/passwd >>" SANDBOX_FILE));
    close(s.file);
}

TEST(the_program_cannot_raise_its_limits)
{
    struct sandbox s = {.file = STDOUT_FILENO, .memory_bytes = 64u << 20, .cpu_s = 7};
    assert_true(succeeds(s, "ulimit -d 65536 -t 7 && printf -v x %1000000s"));
    assert_false(succeeds(s, "ulimit -d 65537"));
    assert_false(succeeds(s, "ulimit -t 9"));
    assert_false(succeeds(s, "printf -v x %99000000s"));
}

TEST(the_caller_need_not_be_root)
{
    int status;
    fflush(stdout);
    pid_t pid = fork();
    if (pid == 0) {
        setenv("CMOCKA_TEST_ABORT", "1", 1);
        (void)!setuid(NOBODY);
        the_program_reaches_only_its_file(state);
        _exit(0);
    }
    assert_true(waitpid(pid, &status, 0) == pid && status == 0);
}

int main(int argc, char **argv)
{
    if (!sandbox_limits_files()) {
        puts("SKIP: this kernel has no Landlock");
        return 77;
    }
    return tests_run(argv[1]);
}
