/* SPDX-License-Identifier: Apache-2.0 */
/* See drive_probe.h. */
#include "tools/host/setup/drive_probe.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/input/mount_table.h"
#include "base/io/drive_errors.h"
#include "base/rpc/findings.h"
#include "base/util/text.h"
#include "tools/lib/common/command.h"

#define READ_BYTES 4096
#define WAIT_MS 200u
#define POLL_MS 10u
#define HANG_S 20u

/* Returns 0 or an errno. */
static int read_start(const char *path)
{
    static _Alignas(READ_BYTES) char block[READ_BYTES];
    int fd = open(path, O_RDONLY | O_DIRECT | O_NOFOLLOW | O_NONBLOCK);
    return fd < 0 || read(fd, block, sizeof block) < 0 ? errno : 0;
}

/* Exits with 0 or an errno. The parent has threads, so this makes only system calls. */
static _Noreturn void read_and_exit(const char *superblock, const char *meta)
{
    close_range(0, ~0u, 0); /* A hung child must not keep the service's lock or connections. */
    int error = read_start(superblock);

    /* A replica survives one bad sector, so the drive works if another file can be read. */
    bool is_bad_sector = drive_errors_include(-error) && read_start(meta) == 0;
    _exit(is_bad_sector ? 0 : error);
}

/* The service's sandbox makes every mount read-only, so only the flag of the file system itself
 * counts. This does no I/O to the drive. */
static bool is_read_only(const char *dir)
{
    MOUNT_TABLE mounts = mount_table_read(MOUNT_TABLE_PATH);
    const struct mount *m = mount_table_find(&mounts, dir);
    return m && (mount_has_option(m->shared_options, "ro") ||
                 mount_has_option(m->shared_options, "emergency_ro"));
}

static void take_result(struct drive_probe *p, const char *dir, int error)
{
    p->hangs = false;
    p->finding = error == ENOENT ? FINDING_UNMOUNTED : FINDING_FAILED;
    if (error == ENOENT)
        why_set(&p->why, "its drive is not mounted or was erased: %s has no superblock", dir);
    else if (drive_errors_include(-error))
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
    char superblock[PATH_MAX + 16], meta[PATH_MAX + 16];
    int error;
    snprintf(superblock, sizeof superblock, "%s/superblock", dir);
    snprintf(meta, sizeof meta, "%s/meta", dir);

    if (!p->child) {
        pid_t child = fork();
        if (child < 0)
            return;
        if (child == 0)
            read_and_exit(superblock, meta);
        p->child = child;
        p->started_ms = clock_now_ms();
    }

    while (!reap(p, &error)) {
        uint64_t age_ms = clock_now_ms() - p->started_ms;
        if (age_ms >= HANG_S * UINT64_C(1000)) {
            p->finding = FINDING_FAILED;
            p->hangs = true;
            why_set(&p->why, "its drive hangs: a read in %s has taken over %u s", dir, HANG_S);
        }

        /* A slow read continues in the child, and a later call takes its result. */
        if (age_ms >= WAIT_MS)
            return;
        clock_sleep_ms(POLL_MS);
    }

    take_result(p, dir, error);
}

void drive_probe_await(struct drive_probe *p, const char *dir)
{
    *p = (struct drive_probe){0};
    drive_probe_run(p, dir);
    while (p->child && !p->hangs) {
        clock_sleep_ms(POLL_MS);
        drive_probe_run(p, dir);
    }
}

bool drive_probe_end(struct drive_probe *p)
{
    return reap(p, &(int){0});
}
