/* SPDX-License-Identifier: Apache-2.0 */
/* qbd attach: a volume as a block device of this machine's kernel; and qbd detach
 * (docs/guide/attach.md).
 *
 * The kernel's nbd driver does the I/O. This agent gives it connections to front ends, and new ones
 * for those that die: from whichever front end serves the volume then. Until there is one the
 * kernel lets requests wait.
 *
 * What always holds: the device has a request timeout and waits for new connections, whoever set it
 * up; the agent may end at any time and be started again, and goes on with the device as it is. It
 * reads no file while the device is attached: that may lie on the device. */
#include "tools/attach/attach.h"

#include "base/daemon/daemon.h"

#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#define START_MS 30000u /* for a front end that serves the volume, at the beginning */
#define TRY_MS                                                                                   \
    500u /* for one front end's answer at first, and a quarter longer than connections have been \
            dead: */
#define TRY_MAX_MS                                                                                 \
    30000u /* a host that is gone must not keep it from another front end that has just taken over \
            */
#define PAUSE_MS 50u     /* between rounds */
#define IDLE_MS 1000u    /* how often it looks whether the device is still attached */
#define REPEAT_MS 10000u /* how often it says what it waits for */
#define OFFERS \
    10u /* the event of a death may come a moment before the driver counts the socket as dead */
#define OFFER_PAUSE_MS 10u
#define OPENERS 20u
#define TIMEOUT_MAX_S 60u
/* In place of the driver's 128: the two ends of each request may go to disk twice
 * (docs/internals/large-writes.md section 10). Longer than an entry they save little more, and
 * small ones wait behind them. */
#define REQUEST_KIB (ENTRY_MAX_BLOCKS * BLOCK_SIZE >> 10)
#define STUCK_MS \
    10000u /* beyond a request's timeout: then nobody waits for the news of dead connections */

static volatile sig_atomic_t stop_asked, renew_asked;

static void on_signal(int signo)
{
    if (signo == SIGHUP) {
        renew_asked = 1;
        return;
    }
    stop_asked = signo;
    stream_give_up(); /* a front end may have half a minute to answer; whoever asks for the end has
                         not */
}

/* ---- front ends ---- */

static void tune(const struct agent *a, int fd)
{
    int domain, on = 1, idle_s = 5, interval_s = 1,
                unacknowledged_ms = (int)(a->setup.timeout_s * 1000);
    socklen_t len = sizeof domain;
    if (getsockopt(fd, SOL_SOCKET, SO_DOMAIN, &domain, &len) < 0 || domain == AF_UNIX)
        return;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    /* A host that is gone without a word is noticed before the next request is. */
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, sizeof idle_s);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval_s, sizeof interval_s);
    /* When the driver sends a request again over another connection, the network must not go on
     * trying to deliver the first one. */
    setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &unacknowledged_ms, sizeof unacknowledged_ms);
}

/* A connection to the front end that gave the last one, else to the next that gives one. -1: none
 * does now. */
static int find_link(struct agent *a, struct nbd_export *ret)
{
    uint64_t try_ms = TRY_MS + (a->died_ms ? now_ms() - a->died_ms : 0) / 4;
    for (unsigned i = 0; i < a->n_frontends && !stop_asked; i++) {
        unsigned k = (a->serving + i) % a->n_frontends;
        int fd = nbd_open(a->frontend[k].address, a->volume,
                          try_ms < TRY_MAX_MS ? (unsigned)try_ms : TRY_MAX_MS, ret, &a->why[k]);
        if (fd >= 0 && strncmp(ret->description, "qbd ", 4) == 0 &&
            strcmp(ret->description, a->setup.backend) != 0) {
            because(&a->why[k], "it serves another cluster's volume of that name (%s)",
                    ret->description);
            nbd_leave(fd);
            continue;
        }
        if (fd < 0)
            continue;
        tune(a, fd);
        a->serving = k;
        return fd;
    }
    return -1;
}

/* What each front end said last. */
static const char *reasons(const struct agent *a, char *buf, size_t cap)
{
    size_t n = 0;
    for (unsigned i = 0; i < a->n_frontends && n < cap; i++)
        n += (size_t)snprintf(buf + n, cap - n, "%s%s: %.200s", i ? "; " : "", a->frontend[i].name,
                              a->why[i].text);
    return buf;
}

/* ---- the device's connections ---- */

/* All that the device is to have: it can't get more later. */
static int first_links(struct agent *a, int fds[NBD_LINKS_MAX], struct nbd_export *ret,
                       struct why *why)
{
    char text[400];
    unsigned n = 0;
    a->died_ms = now_ms(); /* none is there yet */
    bool told = false,
         patient = getenv("NOTIFY_SOCKET"); /* the service manager's: after a power cut this host
                                               may be up before any front end */
    while (n < a->n_links && !stop_asked && (patient || now_ms() < a->died_ms + START_MS)) {
        if (patient && !told &&
            now_ms() >= a->died_ms + START_MS) { /* the rest of the host starts meanwhile; who
                                                    mounts the device waits for it */
            log_warning("no front end serves %s yet; this goes on trying: %s", a->volume,
                        reasons(a, text, sizeof text));
            daemon_tell_ready();
            told = true;
        }
        fds[n] = find_link(a, ret);
        if (fds[n] >= 0)
            n++;
        else
            sleep_ms(PAUSE_MS);
    }
    a->died_ms = 0;
    if (n == a->n_links)
        return 0;
    while (n > 0)
        nbd_leave(fds[--n]);
    if (stop_asked)
        return because(why, "interrupted; %s was not attached", a->device);
    return because(why, "no front end serves %s: %s; %s was not attached", a->volume,
                   reasons(a, text, sizeof text), a->device);
}

static int connect_device(struct agent *a, struct why *why)
{
    struct nbd_export x;
    int fds[NBD_LINKS_MAX];
    if (first_links(a, fds, &x, why) < 0)
        return -1;
    a->setup.size_bytes = a->size_bytes = x.size_bytes;
    a->setup.flags = x.flags;
    int allowed = nbd_device_allow_requests(a->setup.index, REQUEST_KIB);
    int rc = nbd_driver_connect(&a->driver, &a->setup, fds, a->n_links);
    for (unsigned i = 0; i < OPENERS && rc == -EBUSY;
         i++) { /* whoever looks at all devices has this one open for a moment */
        sleep_ms(PAUSE_MS);
        rc = nbd_driver_connect(&a->driver, &a->setup, fds, a->n_links);
    }
    for (unsigned i = 0; i < a->n_links; i++)
        if (rc < 0)
            nbd_leave(fds[i]);
        else
            close(fds[i]);
    if (rc == -EPERM)
        return because(why, "attaching a device needs root (CAP_SYS_ADMIN)");
    if (rc < 0)
        return because(why, "the kernel does not attach %s: %s; dmesg may say more", a->device,
                       strerror(-rc));
    if (allowed < 0)
        log_warning("%s keeps its limit for a request's length (%s): large writes are faster with "
                    "%u in /sys/block/nbd%u/queue/max_sectors_kb",
                    a->device, strerror(-allowed), REQUEST_KIB, (unsigned)a->setup.index);
    log_info("volume %s is %s: %llu MiB, %u connections to %s", a->volume, a->device,
             (unsigned long long)x.size_bytes >> 20, a->n_links, a->frontend[a->serving].name);
    return 0;
}

static void cannot_mend(struct agent *a, const char *what, const char *detail)
{
    if (now_ms() >= a->said_ms + REPEAT_MS) {
        a->said_ms = now_ms();
        log_warning("%s lost connections, and %s; requests wait. %s", a->device, what, detail);
    }
    sleep_ms(PAUSE_MS);
}

/* One connection for one dead one, if a front end gives it. Returns how many are dead still. */
static unsigned mend(struct agent *a, unsigned dead)
{
    struct nbd_export x;
    unsigned had = a->serving;
    int fd = find_link(a, &x), rc = 0;
    a->searched |= fd < 0 || a->serving != had;
    if (fd < 0) {
        char what[200], text[600];
        snprintf(what, sizeof what, "no front end serves %s now", a->volume);
        cannot_mend(a, what, reasons(a, text, sizeof text));
        return dead;
    }
    a->size_bytes = x.size_bytes; /* it may have grown */
    for (unsigned i = 0; i < OFFERS && rc == 0; i++) {
        if (i > 0)
            sleep_ms(OFFER_PAUSE_MS);
        rc = nbd_driver_offer(&a->driver, &a->setup, fd);
    }
    if (rc == 1) {
        close(fd);
        a->replaced++;
        return dead - 1;
    }
    nbd_leave(fd);
    if (rc == 0) /* none was dead */
        return 0;
    cannot_mend(a, "the kernel does not take a new one", strerror(-rc));
    return dead;
}

/* ---- how long requests may take ---- */

/* It only grows: a socket keeps the TCP_USER_TIMEOUT that it was made with, and must not deliver
 * anything any more when the driver sends it again elsewhere. */
static void allow_twice(struct agent *a)
{
    uint64_t timeout_s =
        2 * a->setup.timeout_s < TIMEOUT_MAX_S ? 2 * a->setup.timeout_s : TIMEOUT_MAX_S;
    if (timeout_s <= a->setup.timeout_s)
        return;
    a->setup.timeout_s = timeout_s;
    int rc = nbd_driver_adjust(&a->driver, &a->setup);
    if (rc < 0)
        log_warning(
            "%s: requests are slow, but the kernel does not raise their timeout to %llu s: %s",
            a->device, (unsigned long long)timeout_s, strerror(-rc));
    else
        log_info("%s: connections timed out because requests are slow; requests may take %llu s "
                 "from now on",
                 a->device, (unsigned long long)timeout_s);
}

/* On average, since all connections were there: a quarter of what they may take. */
static bool requests_are_slow(const struct agent *a)
{
    struct nbd_work now = nbd_device_work(a->setup.index);
    uint64_t requests = now.requests - a->work.requests;
    if (requests == 0)
        return now.under_way > 0;
    return (now.took_ms - a->work.took_ms) * 4 >= requests * a->setup.timeout_s * 1000;
}

static void connections_died(struct agent *a)
{
    if (a->died_ms)
        return;
    a->died_ms = now_ms();
    a->said_ms = 0;
    a->replaced = 0;
    a->searched = false;
}

static void connections_are_back(struct agent *a)
{
    if (a->replaced > 0)
        log_info("%s has all its connections again after %.1f s, the last of %u from %s", a->device,
                 (double)(now_ms() - a->died_ms) / 1000, a->replaced, a->frontend[a->serving].name);
    a->died_ms = 0;
    /* Connections that die while their front end serves were given up by the kernel, if requests
     * take long. To send these again makes nothing faster. */
    if (a->replaced > 0 && !a->searched && requests_are_slow(a))
        allow_twice(a);
    a->back_ms = now_ms();
}

/* For a new size the driver waits until nothing is under way, and takes no new connection
 * meanwhile. What was lost with a connection is under way until its time is over: should the next
 * one die before that, nobody could mend the device. */
static void tell_size(struct agent *a)
{
    if (a->size_bytes == 0 || a->size_bytes == a->setup.size_bytes ||
        now_ms() - a->back_ms < (a->setup.timeout_s + 1) * 1000)
        return;
    a->setup.size_bytes = a->size_bytes;
    int rc = nbd_driver_resize(&a->driver, &a->setup);
    if (rc < 0)
        log_warning("%s does not take the volume's size, %llu MiB: %s", a->device,
                    (unsigned long long)a->size_bytes >> 20, strerror(-rc));
}

/* ---- the agent ---- */

/* It was detached; or it is so in all but name, as somebody has it open still; or it is another
 * program's by now. */
static bool is_over(const struct agent *a)
{
    char backend[NBD_BACKEND_BYTES];
    if (!nbd_device_is_attached(a->setup.index) || nbd_device_is_void(a->setup.index))
        return true;
    nbd_device_backend(a->setup.index, backend);
    return a->named && strcmp(backend, a->setup.backend) != 0;
}

/* The driver tells of dead connections once, and only the host's own network namespace. */
static bool is_stuck(struct agent *a)
{
    struct nbd_work now = nbd_device_work(a->setup.index);
    bool moves = now.requests != a->work.requests || now.under_way == 0;
    a->work = now;
    if (moves || a->moved_ms == 0)
        a->moved_ms = now_ms();
    if (now_ms() - a->moved_ms < a->setup.timeout_s * 1000 + STUCK_MS)
        return false;
    a->moved_ms = 0;
    return true;
}

static void renew_credentials(void)
{
    struct why why;
    renew_asked = 0;
    if (!stream_has_tls())
        return;
    if (stream_renew_tls(&why) < 0)
        log_warning("%s; going on with those from before", why.text);
    else
        log_info("credentials were read again");
}

/* dead: how many of the device's connections may be. */
static int watch(struct agent *a, unsigned dead, struct why *why)
{
    char backend[NBD_BACKEND_BYTES];
    nbd_device_backend(a->setup.index, backend);
    a->named = strcmp(backend, a->setup.backend) == 0;
    while (!stop_asked) {
        if (renew_asked)
            renew_credentials();
        int died = nbd_driver_wait(&a->driver, a->setup.index, dead ? 0 : IDLE_MS);
        if (died < 0)
            return because(
                why,
                "the kernel tells nothing of %s any more: %s; it stays as it is: start this again",
                a->device, strerror(-died));
        if (is_over(a)) {
            log_info("%s was detached", a->device);
            return 0;
        }
        dead = dead + (unsigned)died < NBD_LINKS_MAX ? dead + (unsigned)died : NBD_LINKS_MAX;
        if (dead > 0) {
            connections_died(a);
            dead = mend(a, dead);
        }
        if (dead == 0 && a->died_ms)
            connections_are_back(a);
        if (dead == 0) {
            tell_size(a);
            if (is_stuck(a))
                dead = NBD_LINKS_MAX;
        }
    }
    log_warning("%s stays attached, but nobody replaces its connections now: start this again, or "
                "qbd detach %s",
                a->device, a->device);
    return 0;
}

/* Whether the device is attached to this very volume: then an agent was here before. -1: it is in
 * use for something else. */
static int is_ours(struct agent *a, struct why *why)
{
    char backend[NBD_BACKEND_BYTES];
    uint64_t timeout_s = nbd_device_timeout_s(a->setup.index);
    if (!nbd_device_is_attached(a->setup.index))
        return 0;
    nbd_device_backend(a->setup.index, backend);
    if (strcmp(backend, a->setup.backend) != 0)
        return because(why, "%s is in use (%s): take another one, or detach it first", a->device,
                       backend[0] ? backend : "by another program");
    if (timeout_s > a->setup.timeout_s) /* an agent before made it grow */
        a->setup.timeout_s = timeout_s;
    int rc =
        nbd_device_is_void(a->setup.index) ? -EINVAL : nbd_driver_adjust(&a->driver, &a->setup);
    if (rc == -EPERM)
        return because(why, "attaching a device needs root (CAP_SYS_ADMIN)");
    if (rc < 0 && rc != -EINVAL)
        log_warning("the kernel does not take the timeouts for %s: %s", a->device, strerror(-rc));
    if (rc == -EINVAL)
        return because(why,
                       "%s was detached by force, and somebody still has it open: end that first "
                       "(lsblk %s shows where)",
                       a->device, a->device);
    return 1;
}

/* One agent for a device: whoever has the lock on this file, until he ends. */
static int open_lock(uint32_t index)
{
    char path[64];
    snprintf(path, sizeof path, "/run/qbd-attach-nbd%u", (unsigned)index);
    return open(path, O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
}

static int lock_device(const struct agent *a, struct why *why)
{
    struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
    int fd = open_lock(a->setup.index);
    if (fd < 0)
        return because(why, "cannot open the lock file of %s in /run: %s%s", a->device,
                       strerror(errno), errno == EACCES ? "; attaching a device needs root" : "");
    if (fcntl(fd, F_SETLK, &lock) == 0)
        return fd;
    if (errno == EAGAIN || errno == EACCES)
        because(why, "another qbd attach looks after %s already", a->device);
    else
        because(why, "cannot lock the lock file of %s in /run: %s", a->device, strerror(errno));
    close(fd);
    return -1;
}

pid_t agent_of(uint32_t index)
{
    struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
    int fd = open_lock(index);
    bool held = fd >= 0 && fcntl(fd, F_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
    if (fd >= 0)
        close(fd);
    return held ? lock.l_pid : 0;
}

int agent_run(struct agent *a, struct why *why)
{
    struct sigaction act = {.sa_handler = on_signal};
    sigaction(SIGTERM, &act, NULL);
    sigaction(SIGINT, &act, NULL);
    sigaction(SIGHUP, &act, NULL);
    if (lock_device(a, why) < 0 || (stream_has_tls() && stream_load_tls(why) < 0) ||
        nbd_driver_open(&a->driver, why) < 0)
        return -1;
    int ours = is_ours(a, why), err = ours < 0 ? -1 : 0;
    if (ours == 0)
        err = connect_device(a, why);
    if (err == 0) {
        daemon_prepare();
        daemon_lock_memory(true); /* its work is what the memory of dirty pages may wait for, and
                                     its program may lie on the device */
        daemon_tell_ready();
        if (ours) {
            log_info("%s is attached to %s already; this goes on with it", a->device, a->volume);
            connections_died(a); /* any may have, and nobody knows why */
            a->searched = true;
        }
        err = watch(a, ours ? NBD_LINKS_MAX : 0, why);
    }
    nbd_driver_close(&a->driver);
    return err;
}
