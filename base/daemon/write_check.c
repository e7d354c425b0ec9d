/* SPDX-License-Identifier: Apache-2.0 */
/* See write_check.h. */
#include "base/daemon/write_check.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/util/file.h"
#include "base/util/text.h"
#include "base/util/thread.h"

/* A write to a hung disk cannot be interrupted, so it has its own thread. */
static struct {
    pthread_mutex_t mutex;
    pthread_cond_t ended;
    bool is_running;
    char dir[PATH_MAX];
    struct timespec deadline;
    int err;
} attempt = {.mutex = PTHREAD_MUTEX_INITIALIZER, .ended = PTHREAD_COND_INITIALIZER};

/* For a file system without O_TMPFILE. The attempt has already passed the check of permissions. */
static int check_free_space(int dir_fd)
{
    struct statvfs fs;
    return fstatvfs(dir_fd, &fs) == 0 && fs.f_blocks > 0 && fs.f_bavail == 0 ? -ENOSPC : 0;
}

static int write_unnamed(int dir_fd)
{
    static const char block[4096];
    int fd = openat(dir_fd, ".", O_TMPFILE | O_WRONLY | O_CLOEXEC, 0600);
    if (fd < 0)
        return errno == EOPNOTSUPP ? check_free_space(dir_fd) : -errno;

    errno = ENOSPC; /* A short write sets no error. */
    int err = write(fd, block, sizeof block) == sizeof block && fdatasync(fd) == 0 ? 0 : -errno;
    close(fd);
    return err;
}

static int write_to(const char *dir)
{
    FILE_PIN pin = file_pin(dir);
    return pin.fd < 0 ? -errno : write_unnamed(pin.fd);
}

static void *run_attempt(void *unused)
{
    int err = write_to(attempt.dir);

    pthread_mutex_lock(&attempt.mutex);
    attempt.err = err;
    attempt.is_running = false;
    pthread_cond_broadcast(&attempt.ended);
    pthread_mutex_unlock(&attempt.mutex);
    return NULL;
}

/* Starts a write in another thread, or joins the one that is running, and waits until its
 * deadline. */
static int write_in_time(const char *dir)
{
    pthread_mutex_lock(&attempt.mutex);
    if (!attempt.is_running) {
        TEXT_SET(attempt.dir, dir);
        clock_gettime(CLOCK_MONOTONIC, &attempt.deadline);
        attempt.deadline.tv_sec += WRITE_CHECK_LIMIT_S;
        attempt.err = thread_start(run_attempt, NULL);
        attempt.is_running = attempt.err == 0;
    }

    while (attempt.is_running && pthread_cond_clockwait(&attempt.ended, &attempt.mutex,
                                                        CLOCK_MONOTONIC, &attempt.deadline) == 0)
        ;

    int err = attempt.is_running ? -ETIMEDOUT : attempt.err;
    pthread_mutex_unlock(&attempt.mutex);
    return err;
}

struct why write_check_describe_hang(const char *dir)
{
    struct why why;
    why_set(&why, "cannot write to %.600s: its disk has not answered for %d s", dir,
            WRITE_CHECK_LIMIT_S);
    return why;
}

int write_check(const char *dir, struct why *why)
{
    int err = write_in_time(dir);
    if (err == -ETIMEDOUT)
        *why = write_check_describe_hang(dir);
    else if (err)
        why_set(why, "cannot write to %.600s: %s", dir, error_text(err));
    return err;
}
