/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See closer.h. A write is interrupted only while the socket is full, and a kernel thread then
 * sends the rest as soon as there is room. The driver has therefore finished if the socket has not
 * been nearly full for a while. Small requests do not delay the end. Large ones delay it only until
 * the device's queue is full, because no request gets a reply.
 */
#include "tools/device/driver/closer.h"

#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/child.h"
#include "tools/device/driver/netlink.h"

#define FULL_BYTES (32u << 10) /* A full socket holds more, even in the smallest pieces. */
/* The wait has many steps, so that it does not expire while the whole host stands still. */
#define STEP_MS 10u
#define QUIET_STEPS 25u

static bool has_input(int fd, unsigned timeout_ms)
{
    return poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, (int)timeout_ms) != 0;
}

static void discard_until_quiet(int fd)
{
    char discarded[FULL_BYTES];
    uint64_t step_end_ms = 0;
    for (unsigned steps = 0;;) {
        ssize_t n = recv(fd, discarded, sizeof discarded, MSG_DONTWAIT);
        if (n == 0 || (n < 0 && errno != EAGAIN) || (n < 0 && steps > QUIET_STEPS))
            return;
        if (n == sizeof discarded) {
            steps = 0;
        } else if (!has_input(fd, STEP_MS) || clock_now_ms() >= step_end_ms) {
            steps++;
            step_end_ms = clock_now_ms() + STEP_MS;
        }
    }
}

void closer_end_connection(int fd, uint32_t index)
{
    /* An idle device does not wait, because a request that arrives meanwhile waits for its timer.
     */
    if (nbd_device_work(index).under_way > 0 || has_input(fd, 0))
        discard_until_quiet(fd);
    shutdown(fd, SHUT_RDWR);
}

static _Noreturn void run_closer(int fd, int notice, uint32_t index)
{
    prctl(PR_SET_NAME, "qbd-closer");
    while (poll(&(struct pollfd){.fd = notice}, 1, -1) <= 0)
        ;
    closer_end_connection(fd, index);
    _exit(0);
}

/* The closer is a grandchild, so that the caller need not wait for it. */
int closer_start(int fd, int notice, uint32_t index)
{
    int status;
    pid_t child = child_fork((struct child_setup){.fd = {fd, notice, CHILD_DEV_NULL}, .n_fds = 3});
    if (child == 0) {
        signal(SIGTERM, SIG_DFL);
        pid_t closer = fork();
        if (closer == 0)
            run_closer(0, 1, index);
        _exit(closer < 0 ? errno : 0);
    }
    if (child < 0)
        return -errno;
    child_wait(child, CHILD_NO_TIMEOUT, &status);
    return WIFEXITED(status) ? -WEXITSTATUS(status) : -EINTR;
}
