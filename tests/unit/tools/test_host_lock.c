/* SPDX-License-Identifier: Apache-2.0 */
/* The locks that the commands of one host share. */
#include "tools/lib/transfer/host_lock.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/lib/test.h"

#define OTHER_USER 65534

static char dir[64];

static int make_dir(void **state)
{
    strcpy(dir, "/tmp/qbd-lock-XXXXXX");
    return mkdtemp(dir) ? 0 : -1;
}

/* This also shows that no file is left. */
static int remove_dir(void **state)
{
    return rmdir(dir);
}

static bool is_refused(const char *name, int error)
{
    return host_lock_take(dir, "%s", name) < 0 && errno == error;
}

TEST(each_name_has_one_holder)
{
    int a = host_lock_take(dir, "a"), b = host_lock_take(dir, "%c", 'b');
    assert_true(a >= 0 && b >= 0);
    assert_true(is_refused("a", EWOULDBLOCK));
    assert_true(is_refused("a", EWOULDBLOCK));

    close(a);
    assert_true(is_refused("b", EWOULDBLOCK));
    a = host_lock_take(dir, "a");
    assert_true(a >= 0);
    close(a);
    close(b);
}

TEST(a_user_without_the_credentials_gets_no_lock)
{
    int status;
    if (geteuid() != 0)
        skip();

    pid_t child = fork();
    if (child == 0)
        _exit(setuid(OTHER_USER) == 0 && is_refused("a", EACCES) ? 0 : 1);
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);
}

EACH_TEST(WITH(make_dir, remove_dir));
