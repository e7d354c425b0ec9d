/* SPDX-License-Identifier: Apache-2.0 */
/* See drive_probe.h. */
#include "tools/qbd/setup/drive_probe.h"

#include <errno.h>
#include <fcntl.h>
#include <libmount.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/rpc/findings.h"
#include "base/util/text.h"
#include "tools/lib/common/command.h"

#define READ_BYTES 4096
#define WAIT_MS 200u
#define POLL_MS 10u
#define HANG_S 20u

/* Exits with 0 or an errno. The parent has threads, so this makes only system calls. */
static _Noreturn void read_and_exit(const char *path)
{
    static _Alignas(READ_BYTES) char block[READ_BYTES];
    close_range(0, ~0u, 0); /* A hung child must not keep the service's lock or connections. */
    int fd = open(path, O_RDONLY | O_DIRECT | O_NOFOLLOW | O_NONBLOCK);
    _exit(fd < 0 || read(fd, block, sizeof block) < 0 ? errno : 0);
}

/* The service's sandbox makes every mount read-only, so only the flag of the file system itself
 * counts. This does no I/O to the drive. */
static bool is_read_only(const char *dir)
{
    char path[PATH_MAX], *slash;
    struct libmnt_table *table = mnt_new_table_from_file("/proc/self/mountinfo");
    struct libmnt_fs *fs = NULL;
    TEXT_SET(path, dir);
    while (table && !fs && (slash = strrchr(path, '/'))) {
        fs = mnt_table_find_target(table, path, MNT_ITER_BACKWARD);
        *slash = '\0';
    }
    const char *options = fs ? mnt_fs_get_fs_options(fs) : NULL;
    bool result = options && (mnt_optstr_get_option(options, "ro", NULL, NULL) == 0 ||
                              mnt_optstr_get_option(options, "emergency_ro", NULL, NULL) == 0);
    mnt_unref_table(table);
    return result;
}

/* Other errors, such as a lack of permission, say nothing about the drive. */
static bool is_drive_error(int error)
{
    return error == EIO || error == ENXIO || error == ENODEV || error == ENODATA ||
           error == EREMOTEIO || error == ENOLINK || error == ETIMEDOUT || error == EILSEQ ||
           error == EUCLEAN || error == EBADMSG;
}

static void take_result(struct drive_probe *p, const char *dir, int error)
{
    p->finding = error == ENOENT ? FINDING_UNMOUNTED : FINDING_FAILED;
    if (error == ENOENT)
        why_set(&p->why, "its drive is not mounted or was erased: %s has no superblock", dir);
    else if (is_drive_error(error))
        why_set(&p->why, "its drive has failed: %s cannot be read (%s)", dir, strerror(error));
    else if (is_read_only(dir))
        why_set(&p->why, "the file system of %s is read-only, as after an error of its drive", dir);
    else
        p->finding = NULL;
}

/* Returns false while the child runs. */
static bool reap(struct drive_probe *p, int *ret_error)
{
    int status = 0;
    if (p->child && waitpid(p->child, &status, WNOHANG) == 0)
        return false;
    p->child = 0;
    *ret_error = WIFEXITED(status) ? WEXITSTATUS(status) : 0;
    return true;
}

void drive_probe_run(struct drive_probe *p, const char *dir)
{
    char path[PATH_MAX + 16];
    int error;
    snprintf(path, sizeof path, "%s/superblock", dir);
    if (!p->child) {
        pid_t child = fork();
        if (child < 0)
            return;
        if (child == 0)
            read_and_exit(path);
        p->child = child;
        p->started_ms = clock_now_ms();
    }
    while (!reap(p, &error)) {
        uint64_t age_ms = clock_now_ms() - p->started_ms;
        if (age_ms >= HANG_S * UINT64_C(1000)) {
            p->finding = FINDING_FAILED;
            why_set(&p->why, "its drive hangs: a read in %s has taken over %u s", dir, HANG_S);
        }
        if (age_ms >= WAIT_MS)
            return;
        clock_sleep_ms(POLL_MS);
    }
    take_result(p, dir, error);
}

bool drive_probe_end(struct drive_probe *p)
{
    return reap(p, &(int){0});
}
