/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The agent of qbd attach, which makes a volume a block device of the local kernel
 * (docs/guide/attach.md).
 *
 * The kernel's nbd driver does the I/O, over one connection to the attachment's socket. The agent
 * replaces that connection after the host's front end has restarted, and follows the volume's size.
 *
 * Invariants:
 * - The agent opens a connection only after the front end has reported that the device has none. It
 *   keeps no connection that the driver did not take.
 * - The agent may exit at any time. A new agent continues with the device in its current state.
 * - All connections of a device present the same token. If it is stale, the device is disabled.
 */
#include "tools/qbd/attach/attach.h"

#include "base/daemon/daemon.h"
#include "base/proto/nbd.h"
#include "base/util/text.h"
#include "base/util/thread.h"
#include "tools/qbd/attach/link.h"
#include "tools/qbd/attach/mapping.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define START_MS 30000u /* How long to try for the first connection. */
#define ROUND_MS 1000u  /* The interval for checking the connection and the volume's size. */
#define PAUSE_MS 100u   /* The same interval while the device has no connection. */
#define POLL_MS 10u
#define INFO_MS 3000u    /* The time limit for asking for the size. */
#define AGENT_MS 3000u   /* The time that an agent gets to exit. */
#define REPEAT_MS 10000u /* The interval for logging why requests wait. */
#define STALL_MS 5000u   /* After this time without progress, a device counts as waiting. */
#define BUSY_MS 1000u    /* A program that scans all devices may have this one open briefly. */
/* A front end that has just started may not know all disks yet, and therefore miss a volume. */
#define MISSING_MS 10000u
#define WAIT_FOR_EVER_S (UINT64_C(100) * 365 * 24 * 3600)

/* An agent shows its state to other processes by locking these bytes of its lock file. */
enum { BYTE_RUNNING, BYTE_WAITING };

static struct flock byte_lock(short type, off_t byte)
{
    return (struct flock){.l_type = type, .l_whence = SEEK_SET, .l_start = byte, .l_len = 1};
}

static volatile sig_atomic_t stop_asked;

static void on_signal(int signo)
{
    stop_asked = signo;
    stream_cancel_all();
}

/* ---- the connection ---- */

/* Returns the number of the socket's clients, or -1 with the reason in a->refusal. */
static int count_clients(struct agent *a)
{
    struct socket_state state;
    if (attachment_sync(a->frontend, a->attachment, &state, &a->refusal) == 0 && !state.is_open)
        because(&a->refusal, "the attachment has no socket; run qbd attach or qbd detach again");
    return state.is_open ? (int)state.clients : -1;
}

/* Returns a new connection, or -1 with the reason in a->refusal. */
static int open_connection(struct agent *a, unsigned timeout_ms, struct nbd_export *ret)
{
    int fd = nbd_open(a->address, timeout_ms, ret, &a->refusal);
    enum nbd_refusal code =
        fd >= 0 || stop_asked ? NBD_REFUSAL_OTHER : attachment_refusal(a->frontend, a->attachment);
    if (code != NBD_REFUSAL_NO_VOLUME)
        a->missing_ms = 0;
    else if (!a->missing_ms)
        a->missing_ms = now_ms();
    if (fd >= 0)
        return fd;
    /* A CSI node is admitted only while the volume is published to it. A client host that is no
     * longer admitted is refused before it can show its token. */
    bool is_fenced_by_list = a->attachment->staged_at[0];
    a->is_fenced = code == NBD_REFUSAL_STALE_TOKEN || code == NBD_REFUSAL_NO_SNAPSHOT ||
                   code == NBD_REFUSAL_REMOVED ||
                   (a->missing_ms && now_ms() - a->missing_ms >= MISSING_MS) ||
                   (is_fenced_by_list && code == NBD_REFUSAL_NOT_LISTED);
    return -1;
}

/* Under a service manager it waits without limit, because this host may start before the others. */
static int first_connection(struct agent *a, struct nbd_export *ret, struct why *why)
{
    const char *volume = a->attachment->volume;
    for (uint64_t until_ms = now_ms() + START_MS; !stop_asked; sleep_ms(PAUSE_MS)) {
        int fd = count_clients(a) < 0 ? -1 : open_connection(a, FRONTEND_HANDSHAKE_MS, ret);
        if (fd >= 0)
            return fd;
        if (a->is_fenced)
            return because(why, "%.300s (qbd detach %s)", a->refusal.text, volume);
        if (now_ms() < until_ms)
            continue;
        if (!getenv("NOTIFY_SOCKET"))
            return because(why, "no front end serves %s: %s; %s was not attached", volume,
                           a->refusal.text, a->device);
        /* Let the rest of the host start meanwhile. A mount of the device still waits for it. */
        log_warning("no front end serves %s yet; still trying: %s", volume, a->refusal.text);
        daemon_tell_ready();
        until_ms = UINT64_MAX;
    }
    return because(why, "interrupted; %s was not attached", a->device);
}

static int connect_device(struct agent *a, struct why *why)
{
    struct nbd_export x = {0};
    int fd = first_connection(a, &x, why), rc;
    if (fd < 0)
        return -1;
    a->setup.size_bytes = x.size_bytes;
    a->setup.block_bytes = x.sector_bytes;
    a->setup.flags = x.flags;
    if (link_prepare(a->cluster, a->attachment, why) < 0) {
        nbd_leave(fd);
        return -1;
    }
    uint64_t until_ms = now_ms() + BUSY_MS;
    while ((rc = nbd_driver_connect(&a->driver, &a->setup, fd)) == -EBUSY && now_ms() < until_ms)
        sleep_ms(PAUSE_MS);
    if (rc < 0) {
        nbd_leave(fd);
        return because(why, "the kernel cannot attach %s: %s; %s", a->device, strerror(-rc),
                       rc == -EPERM ? "this needs root (CAP_SYS_ADMIN)" : "see dmesg for details");
    }
    close(fd);
    log_info("volume %s is attached as %s: %llu MiB, in sectors of %u bytes", a->attachment->volume,
             a->device, (unsigned long long)x.size_bytes >> 20, (unsigned)x.sector_bytes);
    queue_fit(&a->queue, queue_shape_for(x.limit));
    for (until_ms = now_ms() + ROUND_MS; !queue_is_settled(&a->queue) && now_ms() < until_ms;)
        sleep_ms(POLL_MS);
    nbd_device_announce(a->setup.index);
    return 0;
}

/* Returns false with the reason in a->refusal. The next round shows whether the driver took it. */
static bool offer_connection(struct agent *a)
{
    struct nbd_export x;
    int fd = open_connection(
        a, (unsigned)min_u64(FRONTEND_HANDSHAKE_MS, a->setup.socket_timeout_s * 1000), &x);
    if (fd < 0)
        return false;
    int rc = nbd_driver_offer(&a->driver, &a->setup, fd);
    close(fd);
    if (rc < 0)
        because(&a->refusal, "the kernel refuses a new connection: %s", strerror(-rc));
    return rc == 0;
}

/* ---- the size and the limit ---- */

/* Returns true if the device is idle, or completes a request soon. */
static bool makes_progress(const struct agent *a)
{
    uint64_t before = nbd_device_work(a->setup.index).requests;
    for (uint64_t until_ms = now_ms() + ROUND_MS; now_ms() < until_ms; sleep_ms(POLL_MS)) {
        struct nbd_work work = nbd_device_work(a->setup.index);
        if (work.under_way == 0 || work.requests != before)
            return true;
    }
    return false;
}

/*
 * The driver waits for the requests in flight, under a lock that any device needs to reconnect. A
 * resize therefore begins only while that wait is likely to be short, and the front end stays.
 */
static void resize(struct agent *a, uint64_t size_bytes)
{
    if (!queue_is_settled(&a->queue) || !makes_progress(a))
        return;
    int lock = frontend_begin_resize(a->frontend);
    if (lock < 0)
        return;
    if (count_clients(a) > 0) {
        a->setup.size_bytes = size_bytes;
        int rc = nbd_driver_resize(&a->driver, &a->setup);
        if (rc < 0)
            log_warning("cannot resize %s to the volume's size of %llu MiB: %s", a->device,
                        (unsigned long long)size_bytes >> 20, strerror(-rc));
    }
    close(lock);
}

static void *grow_mapping(void *user)
{
    struct agent *a = user;
    struct why why;
    uint64_t size_bytes = nbd_device_size_bytes(a->setup.index);
    if (mapping_grow(a->setup.index, NULL, &why) == 0) {
        a->mapped_bytes = size_bytes;
    } else {
        log_warning("%s", why.text);
        a->grow_after_ms = now_ms() + REPEAT_MS;
    }
    a->is_growing = false;
    return NULL;
}

/* It uses a thread, because the I/O may need a new connection. qbd-csi grows its own mappings. */
static void follow_with_mapping(struct agent *a)
{
    struct mapping m;
    if (!a->attachment->is_encrypted || a->attachment->staged_at[0] || a->is_growing ||
        a->mapped_bytes == nbd_device_size_bytes(a->setup.index) || now_ms() < a->grow_after_ms ||
        !mapping_find(a->setup.index, &m) || m.size_bytes == 0)
        return;
    a->is_growing = true;
    if (thread_start(grow_mapping, a) < 0)
        a->is_growing = false;
}

/* NBD has no message that announces a new size or limit, so the agent asks for them. */
static void follow_volume(struct agent *a)
{
    struct nbd_export x;
    struct why ignored; /* The next round notices a front end that has failed. */
    if (nbd_ask(&a->info, a->address, INFO_MS, &x, &ignored) < 0)
        return;
    if (x.size_bytes != a->setup.size_bytes)
        resize(a, x.size_bytes);
    follow_with_mapping(a);
    queue_fit(&a->queue, queue_shape_for(x.limit));
}

/* ---- the agent ---- */

/* Makes the requests of the device fail. They would otherwise wait for a connection forever. */
static int disable_device(struct agent *a, struct why *why)
{
    log_error("%s has %s, and now returns I/O errors: %s", a->device,
              a->is_fenced ? "lost its volume" : "had no connection for the time of --fail-after",
              a->refusal.text);
    link_remove(a->setup.index);
    int rc = nbd_driver_disconnect(&a->driver, a->setup.index);
    if (rc >= 0 && nbd_device_is_attached(a->setup.index))
        rc = nbd_driver_void(&a->driver, a->setup.index);
    if (rc >= 0 || rc == -EINVAL)
        return 0;
    return because(why, "cannot disconnect %s: %s; run qbd detach --force %s", a->device,
                   strerror(-rc), a->device);
}

static void publish_state(struct agent *a)
{
    struct nbd_work work = nbd_device_work(a->setup.index);
    if (work.requests != a->work.requests || work.under_way == 0)
        a->moved_ms = now_ms();
    a->work = work;
    bool is_waiting = a->lost_ms || now_ms() - a->moved_ms > STALL_MS;
    struct flock state = byte_lock(is_waiting ? F_WRLCK : F_UNLCK, BYTE_WAITING);
    fcntl(a->lock, F_SETLK, &state);
}

static void round_with_connection(struct agent *a)
{
    if (a->lost_ms)
        log_info("%s is connected again after %.1f s", a->device,
                 (double)(now_ms() - a->lost_ms) / 1000);
    else /* Just after an offer, the front end may still count a connection that was not taken. */
        follow_volume(a);
    a->lost_ms = a->logged_ms = 0;
    publish_state(a);
    /* The end of the front end closes this connection too, and ends the wait. */
    if (!stop_asked &&
        poll(&(struct pollfd){.fd = a->info.fd, .events = POLLIN}, 1, ROUND_MS) > 0) {
        stream_close(&a->info);
        a->info.fd = -1;
    }
}

/* Returns false if the device's requests must fail. */
static bool round_without_connection(struct agent *a, bool has_socket)
{
    if (!a->lost_ms)
        a->lost_ms = now_ms();
    publish_state(a);
    if (!(has_socket && offer_connection(a)) && !stop_asked) {
        /* The driver never fails a request that it has sent on the dead socket. */
        uint64_t waited_ms = now_ms() - max_u64(a->lost_ms, a->moved_ms);
        if (a->is_fenced ||
            (a->work.under_way > 0 && waited_ms >= a->setup.socket_timeout_s * 1000))
            return false;
        if (!a->logged_ms || now_ms() >= a->logged_ms + REPEAT_MS) {
            a->logged_ms = now_ms();
            log_warning("%s has no connection, so its requests wait: %s", a->device,
                        a->refusal.text);
        }
    }
    sleep_ms(PAUSE_MS);
    return true;
}

static int watch(struct agent *a, struct why *why)
{
    a->moved_ms = now_ms();
    while (!stop_asked) {
        int clients = count_clients(a);
        if (!attachment_has_device(a->cluster, a->attachment) ||
            nbd_device_is_void(a->setup.index)) {
            log_info("%s was detached", a->device);
            link_remove(a->setup.index);
            return 0;
        }
        if (clients > 0)
            round_with_connection(a);
        else if (!round_without_connection(a, clients == 0))
            return disable_device(a, why);
    }
    log_info("stopping; unless %s is being detached, run qbd attach again to keep it connected",
             a->device);
    return 0;
}

/* Continues with a device that an earlier agent has attached. */
static int take_over(struct agent *a, struct why *why)
{
    char backend[NBD_BACKEND_BYTES];
    nbd_device_backend(a->setup.index, backend);
    if (strcmp(backend, a->setup.backend) != 0)
        return because(why, "%s is in use (%s); choose another device, or detach it first",
                       a->device, backend[0] ? backend : "by another program");
    if (nbd_driver_is_disabled(&a->driver, a->setup.index))
        return because(why,
                       "%s was detached by force and is still open; unmount it or stop the program "
                       "that uses it first (see lsblk %s)",
                       a->device, a->device);
    a->setup.size_bytes = nbd_device_size_bytes(a->setup.index);
    log_info("%s is already attached to %s; taking over the device", a->device,
             a->attachment->volume);
    return 0;
}

/*
 * Opens the lock file that allows only one agent per device. The agent keeps the lock until it
 * exits.
 */
static int open_lock(uint32_t index)
{
    char path[64];
    snprintf(path, sizeof path, "/run/qbd-attach-nbd%u", (unsigned)index);
    return open(path, O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
}

static int lock_device(const struct agent *a, struct why *why)
{
    struct flock lock = byte_lock(F_WRLCK, BYTE_RUNNING);
    int fd = open_lock(a->setup.index);
    if (fd < 0)
        return because(why, "cannot open the lock file of %s in /run: %s%s", a->device,
                       strerror(errno), errno == EACCES ? "; attaching a device needs root" : "");
    if (fcntl(fd, F_SETLK, &lock) == 0)
        return fd;
    if (errno == EAGAIN || errno == EACCES)
        because(why, "another qbd attach already manages %s", a->device);
    else
        because(why, "cannot lock the lock file of %s in /run: %s", a->device, strerror(errno));
    close(fd);
    return -1;
}

static pid_t holder_of(uint32_t index, off_t byte)
{
    struct flock lock = byte_lock(F_WRLCK, byte);
    int fd = open_lock(index);
    bool held = fd >= 0 && fcntl(fd, F_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
    if (fd >= 0)
        close(fd);
    return held ? lock.l_pid : 0;
}

pid_t agent_of(uint32_t index)
{
    return holder_of(index, BYTE_RUNNING);
}

bool agent_is_waiting(uint32_t index)
{
    return holder_of(index, BYTE_WAITING) != 0;
}

static bool agent_has_ended(uint32_t index)
{
    for (uint64_t until = now_ms() + AGENT_MS; agent_of(index) != 0; sleep_ms(20))
        if (now_ms() > until)
            return false;
    return true;
}

int agent_stop(uint32_t index, const char *device, struct why *why)
{
    for (unsigned i = 0; i < 2; i++) {
        pid_t agent = agent_of(index);
        if (agent > 0 && kill(agent, i == 0 ? SIGTERM : SIGKILL) < 0 && errno != ESRCH)
            return because(why, "cannot stop qbd attach (pid %d), which manages %s: %s", (int)agent,
                           device, strerror(errno));
        if (agent == 0 || (agent > 0 && agent_has_ended(index)))
            return 0;
    }
    if (agent_of(index) > 0)
        return because(why,
                       "qbd attach was sent SIGKILL and has not ended yet; %s is still attached. "
                       "It is safe to run the same command again",
                       device);
    return because(why, "a qbd attach in another container manages %s; stop it there first",
                   device);
}

static void configure(struct agent *a)
{
    const struct attachment *t = a->attachment;
    a->setup.index = a->queue.index = t->index;
    a->setup.socket_timeout_s = t->fail_after_s ? t->fail_after_s : WAIT_FOR_EVER_S;
    attachment_backend(a->cluster, t, a->setup.backend);
    TEXT_SET(a->device, device_path(t).s);
    frontend_address(a->frontend, t->socket, a->address);
    a->info.fd = -1;
}

int agent_run(struct agent *a, struct why *why)
{
    struct sigaction act = {.sa_handler = on_signal};
    sigaction(SIGTERM, &act, NULL);
    sigaction(SIGINT, &act, NULL);
    signal(SIGHUP, SIG_IGN);
    /* The end of another thread's cryptsetup would interrupt a request to the front end. */
    sigset_t child;
    sigemptyset(&child);
    sigaddset(&child, SIGCHLD);
    pthread_sigmask(SIG_BLOCK, &child, NULL);
    configure(a);
    a->lock = lock_device(a, why);
    if (a->lock < 0 || nbd_driver_open(&a->driver, why) < 0)
        return -1;
    int err = nbd_device_is_attached(a->setup.index) ? take_over(a, why) : connect_device(a, why);
    if (err == 0) {
        if (link_create(a->attachment, why) < 0)
            log_warning("%s; use %s instead", why->text, a->device);
        /* Reclaiming dirty pages may depend on the agent's work. */
        daemon_prepare();
        daemon_lock_memory();
        a->on_attached(a);
        err = watch(a, why);
    }
    nbd_driver_close(&a->driver);
    return err;
}
