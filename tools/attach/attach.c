/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The agent of qbd attach, which makes a volume a block device of the local kernel
 * (docs/guide/attach.md).
 *
 * The kernel's nbd driver does the I/O. The agent gives it connections to front ends. It replaces
 * each dead connection with one to the front end that serves the volume at that time. Until then,
 * the kernel lets requests wait.
 *
 * Invariants:
 * - The device has a request timeout and waits for new connections, regardless of which process set
 *   it up.
 * - The agent may exit at any time. A new agent continues with the device in its current state.
 * - The agent's main thread reads no file while the device is attached, because the file may be
 *   stored on the device.
 * - All connections of a device present the same token. If it is stale, the device is disabled.
 */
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

/* How long to wait at startup for a front end that serves the volume. */
#define START_MS 30000u
/*
 * The initial time limit for one front end's answer. It grows by a quarter of the time for which
 * connections have been dead.
 */
#define TRY_MS 500u
/*
 * The maximum of that limit. A dead host must not keep the agent from trying another front end that
 * has just taken over.
 */
#define TRY_MAX_MS 30000u
#define PAUSE_MS 50u     /* between two attempts */
#define IDLE_MS 250u     /* interval for checking the device and the size of the volume */
#define ASK_MS 1000u     /* the time limit for asking for the size */
#define AGENT_MS 3000u   /* the time that an agent gets to exit */
#define REPEAT_MS 10000u /* interval for logging why requests wait */
/*
 * How often a new socket is offered. The event for a dead socket can arrive shortly before the
 * driver marks the socket as dead.
 */
#define OFFERS 10u
#define OFFER_PAUSE_MS 10u
#define OPENERS 20u
#define TIMEOUT_MAX_S 60u
/*
 * If requests make no progress for this long beyond their timeout, the agent assumes that
 * connections are dead, without waiting for the driver's event.
 */
#define STUCK_MS 10000u

/* An agent shows its state to other processes by locking these bytes of its lock file. */
enum { BYTE_RUNNING, BYTE_SEARCHING };

static struct flock byte_lock(short type, off_t byte)
{
    return (struct flock){.l_type = type, .l_whence = SEEK_SET, .l_start = byte, .l_len = 1};
}

static volatile sig_atomic_t stop_asked, renew_asked;

static void on_signal(int signo)
{
    if (signo == SIGHUP) {
        renew_asked = 1;
        return;
    }
    stop_asked = signo;
    /* A front end may have up to 30 s to answer, but the agent must stop promptly. */
    stream_cancel_all();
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
    /* Keepalives detect a host that has silently disappeared, before the next request is sent. */
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, sizeof idle_s);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval_s, sizeof interval_s);
    /*
     * When the driver resends a request over another connection, TCP must have stopped
     * retransmitting the original.
     */
    setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &unacknowledged_ms, sizeof unacknowledged_ms);
}

/* Returns a new connection, or -1 if no front end accepts one now. */
static int find_link(struct agent *a, struct nbd_export *ret)
{
    uint64_t try_ms = TRY_MS + (a->died_ms ? now_ms() - a->died_ms : 0) / 4;
    int fd = frontends_connect(&a->frontends, (unsigned)min_u64(try_ms, TRY_MAX_MS), ret);
    struct flock state = byte_lock(fd < 0 ? F_WRLCK : F_UNLCK, BYTE_SEARCHING);
    fcntl(a->lock, F_SETLK, &state);
    a->is_searching = fd < 0;
    if (fd >= 0)
        tune(a, fd);
    return fd;
}

/* ---- the device's connections ---- */

/* Opens all of the device's connections, because their number cannot grow later. */
static int first_links(struct agent *a, int fds[NBD_LINKS_MAX], struct nbd_export *ret,
                       struct why *why)
{
    char text[400];
    unsigned n = 0;
    a->died_ms = now_ms(); /* no connection exists yet */
    /*
     * Under a service manager, wait without limit: after a power failure, this host may start
     * before any front end.
     */
    bool told = false, patient = getenv("NOTIFY_SOCKET");
    while (n < a->n_links && !stop_asked && !a->frontends.is_stale &&
           (patient || now_ms() < a->died_ms + START_MS)) {
        /* Let the rest of the host start meanwhile. A mount of the device still waits for it. */
        if (patient && !told && now_ms() >= a->died_ms + START_MS) {
            log_warning("no front end serves %s yet; still trying: %s", a->volume,
                        frontends_reasons(&a->frontends, text, sizeof text));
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
    if (a->frontends.is_stale)
        return because(why, "%.300s (qbd detach %s)", a->frontends.refusal.text, a->volume);
    return because(why, "no front end serves %s: %s; %s was not attached", a->volume,
                   frontends_reasons(&a->frontends, text, sizeof text), a->device);
}

static int connect_device(struct agent *a, struct why *why)
{
    struct nbd_export x;
    int fds[NBD_LINKS_MAX];
    if (first_links(a, fds, &x, why) < 0)
        return -1;
    a->setup.size_bytes = a->size_bytes = x.size_bytes;
    a->setup.flags = x.flags;
    int allowed = nbd_device_allow_requests(a->setup.index, QUEUE_REQUEST_KIB);
    int rc = nbd_driver_connect(&a->driver, &a->setup, fds, a->n_links);
    /* A program that scans all devices may have this one open briefly. */
    for (unsigned i = 0; i < OPENERS && rc == -EBUSY; i++) {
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
        return because(why, "the kernel cannot attach %s: %s; see dmesg for details", a->device,
                       strerror(-rc));
    if (allowed < 0)
        log_warning("cannot raise the maximum request size of %s (%s); to speed up large writes, "
                    "write %u to /sys/block/nbd%u/queue/max_sectors_kb",
                    a->device, strerror(-allowed), QUEUE_REQUEST_KIB, (unsigned)a->setup.index);
    log_info("volume %s is attached as %s: %llu MiB, %u connections to %s", a->volume, a->device,
             (unsigned long long)x.size_bytes >> 20, a->n_links, a->frontends.serving.name);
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

/*
 * Replaces one dead connection, if a front end accepts a new one. Returns the number of connections
 * that are still dead.
 */
static unsigned mend(struct agent *a, unsigned dead)
{
    struct nbd_export x;
    struct frontend had = a->frontends.serving;
    int fd = find_link(a, &x), rc = 0;
    a->searched |= fd < 0 || strcmp(a->frontends.serving.address, had.address) != 0;
    if (a->frontends.is_stale)
        return dead;
    if (fd < 0) {
        char what[200], text[600];
        snprintf(what, sizeof what, "no front end serves %s now", a->volume);
        cannot_mend(a, what, frontends_reasons(&a->frontends, text, sizeof text));
        return dead;
    }
    a->size_bytes = x.size_bytes; /* The volume may have grown. */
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
    if (rc == 0) /* No socket was dead. */
        return 0;
    cannot_mend(a, "the kernel refuses a new connection", strerror(-rc));
    return dead;
}

/* ---- how long requests may take ---- */

/*
 * Doubles the request timeout, up to TIMEOUT_MAX_S. The timeout never shrinks. A socket keeps its
 * initial TCP_USER_TIMEOUT, and it must have stopped delivering a request when the driver resends
 * that request elsewhere.
 */
static void allow_twice(struct agent *a)
{
    uint64_t timeout_s =
        2 * a->setup.timeout_s < TIMEOUT_MAX_S ? 2 * a->setup.timeout_s : TIMEOUT_MAX_S;
    if (timeout_s <= a->setup.timeout_s)
        return;
    a->setup.timeout_s = timeout_s;
    int rc = nbd_driver_adjust(&a->driver, &a->setup);
    if (rc < 0)
        log_warning("%s: requests are slow, but their timeout cannot be raised to %llu s: %s",
                    a->device, (unsigned long long)timeout_s, strerror(-rc));
    else
        log_info("%s: connections timed out because requests are slow; the timeout is now %llu s",
                 a->device, (unsigned long long)timeout_s);
}

/*
 * Returns true if requests took at least a quarter of the timeout on average, since all connections
 * were last alive. Also true if requests are in flight and none has completed.
 */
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
    if (a->control.fd >= 0)
        stream_close(&a->control);
    a->control.fd = -1;
}

static void connections_are_back(struct agent *a)
{
    if (a->replaced > 0)
        log_info("%s has all its connections again after %.1f s; %u were replaced, the last with a "
                 "connection to %s",
                 a->device, (double)(now_ms() - a->died_ms) / 1000, a->replaced,
                 a->frontends.serving.name);
    a->died_ms = 0;
    /*
     * If connections died while their front end kept serving and requests are slow, the kernel has
     * timed them out. Resending the requests would not make them faster.
     */
    if (a->replaced > 0 && !a->searched && requests_are_slow(a))
        allow_twice(a);
    a->back_ms = now_ms();
}

/* NBD has no message that announces a new size or limit, so the agent asks for them. */
static void ask_holder(struct agent *a)
{
    const struct frontends *f = &a->frontends;
    struct nbd_export x;
    struct why ignored; /* The driver reports a front end that has failed. */
    if (now_ms() < a->next_ask_ms)
        return;
    unsigned timeout_ms = ASK_MS + (a->control.fd < 0 ? 2 * f->serving.took_ms : 0);
    if (nbd_ask(&a->control, f->serving.address, f->export, timeout_ms, &x, &ignored) < 0) {
        a->next_ask_ms = now_ms() + 3 * (uint64_t)ASK_MS;
        return;
    }
    a->size_bytes = x.size_bytes;
    queue_fit(&a->queue, queue_shape_for(x.limit, a->n_links, a->first_timeout_s));
}

/*
 * Passes a new size to the driver when that is safe. To resize, the driver waits until no request
 * is in flight, and accepts no new connection meanwhile. A request that was lost with a connection
 * stays in flight until it times out. If another connection died before then, the device could not
 * be repaired.
 */
static void tell_size(struct agent *a)
{
    if (a->size_bytes == 0 || a->size_bytes == a->setup.size_bytes ||
        now_ms() - a->back_ms < (a->setup.timeout_s + 1) * 1000)
        return;
    a->setup.size_bytes = a->size_bytes;
    int rc = nbd_driver_resize(&a->driver, &a->setup);
    if (rc < 0)
        log_warning("cannot resize %s to the volume's size of %llu MiB: %s", a->device,
                    (unsigned long long)a->size_bytes >> 20, strerror(-rc));
}

/* ---- the agent ---- */

/*
 * Returns true if the device was detached, was detached by force but is still open, or now belongs
 * to another program.
 */
static bool is_over(const struct agent *a)
{
    char backend[NBD_BACKEND_BYTES];
    if (!nbd_device_is_attached(a->setup.index) || nbd_device_is_void(a->setup.index))
        return true;
    nbd_device_backend(a->setup.index, backend);
    return a->named && strcmp(backend, a->setup.backend) != 0;
}

/*
 * Returns true if requests have made no progress for too long. The agent can miss a dead
 * connection, because the driver reports it only once, and only in the host's initial network
 * namespace.
 */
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
        log_warning("%s; the previous credentials stay in use", why.text);
    else
        log_info("credentials were read again");
}

/* Makes the requests of the device fail. They would otherwise wait for a connection forever. */
static int disable_device(struct agent *a, struct why *why)
{
    log_error("%s has lost its volume, and now returns I/O errors: %s", a->device,
              a->frontends.refusal.text);
    int rc = nbd_driver_disconnect(&a->driver, a->setup.index);
    if (rc >= 0 && nbd_device_is_attached(a->setup.index))
        rc = nbd_driver_void(&a->driver, a->setup.index);
    if (rc >= 0 || rc == -EINVAL)
        return 0;
    return because(why, "cannot disconnect %s: %s; run qbd detach --force %s", a->device,
                   strerror(-rc), a->device);
}

/* Runs the agent's main loop. `dead` is the number of connections that may already be dead. */
static int watch(struct agent *a, unsigned dead, struct why *why)
{
    char backend[NBD_BACKEND_BYTES];
    nbd_device_backend(a->setup.index, backend);
    a->named = strcmp(backend, a->setup.backend) == 0;
    a->first_timeout_s = a->setup.timeout_s;
    queue_init(&a->queue, a->setup.index);
    while (!stop_asked) {
        if (renew_asked)
            renew_credentials();
        int died = nbd_driver_wait(&a->driver, a->setup.index, dead ? 0 : IDLE_MS);
        if (died < 0)
            return because(why,
                           "cannot receive the kernel's events for %s: %s; the device stays "
                           "attached. Run the same command again",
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
        if (a->frontends.is_stale)
            return disable_device(a, why);
        if (dead == 0 && a->died_ms)
            connections_are_back(a);
        if (dead == 0) {
            tell_size(a);
            ask_holder(a);
            if (is_stuck(a))
                dead = NBD_LINKS_MAX;
        }
    }
    log_warning("%s stays attached, but lost connections are no longer replaced; run qbd attach "
                "again, or run qbd detach %s",
                a->device, a->device);
    return 0;
}

/*
 * Returns 1 if an earlier agent has attached the device to this volume, or 0 if it is not attached.
 * Returns -1 if it cannot be used, for example because it is attached to something else.
 */
static int is_ours(struct agent *a, struct why *why)
{
    char backend[NBD_BACKEND_BYTES];
    uint64_t timeout_s = nbd_device_timeout_s(a->setup.index);
    if (!nbd_device_is_attached(a->setup.index))
        return 0;
    nbd_device_backend(a->setup.index, backend);
    if (strcmp(backend, a->setup.backend) != 0)
        return because(why, "%s is in use (%s); choose another device, or detach it first",
                       a->device, backend[0] ? backend : "by another program");
    if (timeout_s > a->setup.timeout_s) /* An earlier agent has raised the timeout. */
        a->setup.timeout_s = timeout_s;
    int rc =
        nbd_device_is_void(a->setup.index) ? -EINVAL : nbd_driver_adjust(&a->driver, &a->setup);
    if (rc == -EPERM)
        return because(why, "attaching a device needs root (CAP_SYS_ADMIN)");
    if (rc < 0 && rc != -EINVAL)
        log_warning("cannot set the timeouts of %s: %s", a->device, strerror(-rc));
    if (rc == -EINVAL)
        return because(why,
                       "%s was detached by force and is still open; unmount it or stop the program "
                       "that uses it first (see lsblk %s)",
                       a->device, a->device);
    return 1;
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

bool agent_is_searching(uint32_t index)
{
    return holder_of(index, BYTE_SEARCHING) != 0;
}

bool agent_has_ended(uint32_t index)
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

int agent_run(struct agent *a, struct why *why)
{
    struct sigaction act = {.sa_handler = on_signal};
    a->control.fd = -1;
    sigaction(SIGTERM, &act, NULL);
    sigaction(SIGINT, &act, NULL);
    sigaction(SIGHUP, &act, NULL);
    a->lock = lock_device(a, why);
    if (a->lock < 0 || (stream_has_tls() && stream_load_tls(why) < 0) ||
        nbd_driver_open(&a->driver, why) < 0)
        return -1;
    int ours = is_ours(a, why), err = ours < 0 ? -1 : 0;
    if (ours == 0)
        err = connect_device(a, why);
    if (err == 0) {
        daemon_prepare();
        /*
         * Lock the memory. Reclaiming dirty pages may depend on the agent's work, and its
         * executable may be stored on the device.
         */
        daemon_lock_memory(true);
        daemon_tell_ready();
        a->on_attached(a);
        if (ours) {
            log_info("%s is already attached to %s; taking over the device", a->device, a->volume);
            connections_died(a); /* Any connection may have died, for a reason that is not known. */
            a->searched = true;
        }
        err = watch(a, ours ? NBD_LINKS_MAX : 0, why);
    }
    nbd_driver_close(&a->driver);
    return err;
}
