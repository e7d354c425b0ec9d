/* SPDX-License-Identifier: Apache-2.0 */
/* Startup code that all daemons share. See daemon.h. */
#include "base/daemon/daemon.h"

#include <argp.h>
#include <errno.h>
#include <grp.h>
#include <malloc.h>
#include <pwd.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/util/file.h"
#include "base/daemon/checks.h"
#include "base/io/error.h"
#include "base/util/thread.h"
#include "base/uring/uring.h"
#include "base/util/version.h"

#ifndef PR_SET_IO_FLUSHER
#define PR_SET_IO_FLUSHER 57
#endif

char **daemon_parse_options(struct command_line line, int argc, char **argv,
                            struct daemon_options *ret)
{
    static const enum log_level levels[] = {LOG_ERROR, LOG_WARNING, LOG_INFO, LOG_DEBUG};
    unsigned level = 2;
    const struct option_row options[] = {
        {"state", "DIR", "The state directory that qbd cluster join or qbd local created",
         .text = &ret->state},
        {"log-level", "LEVEL", "Set the log level: error, warning, info or debug (default: info)",
         .choices = DAEMON_LOG_LEVELS, .choice = &level},
        {"user", "NAME",
         "Switch from root to this user before opening any file (default: keep the current user)",
         .text = &ret->user},
        {0},
    };

    line.shared[0] = options;
    argp_program_version = version_text();
    char **words = options_parse(&line, argc, argv);
    if (!words[0] && !ret->state)
        options_fail("--state is required");

    ret->log_level = levels[level];
    return words;
}

#define DAY_NS (86400 * NS_PER_S)

/* Logs which credentials have expired or expire soon, and repeats that a day later. */
static void on_day(struct timer *t)
{
    struct daemon_tls *d = container_of(t, struct daemon_tls, timer);
    for (enum tls_part i = 0; i < TLS_PARTS; i++) {
        struct expiry e = check_expiry(d->tls, i);
        if (e.days < 0)
            log_error(
                "%s %s has expired, so new connections that need it fail; %s, then send SIGHUP",
                d->what, e.name, e.remedy);
        else if (e.is_near)
            log_warning("%s %s expires in %lld days; %s, then send SIGHUP", d->what, e.name,
                        (long long)e.days, e.remedy);
    }

    timer_set(d->reactor, t, io_now(d->reactor) + DAY_NS);
}

void daemon_tls_watch(struct daemon_tls *d, struct reactor *r)
{
    d->reactor = r;
    d->timer.fn = on_day;
    if (d->tls)
        on_day(&d->timer);
}

static void read_credentials(void *arg)
{
    struct daemon_tls *d = arg;
    d->reload_err = tls_reload(d->tls, &d->reload_why);
}

static void on_credentials_read(void *arg)
{
    struct daemon_tls *d = arg;
    d->reloading = false;

    if (d->reload_err) {
        log_error("cannot reload %s TLS credentials: %s; the old credentials stay in use; correct "
                  "the files and send SIGHUP again",
                  d->what, d->reload_why.text);
    } else {
        log_info("reloaded %s TLS credentials; new connections use them", d->what);
        on_day(&d->timer);
    }

    if (d->reload_again)
        daemon_tls_reload(d, d->reactor);
}

void daemon_tls_reload(struct daemon_tls *d, struct reactor *r)
{
    if (!d->tls)
        return;

    d->reactor = r; /* the signal may come before daemon_tls_watch() */
    d->timer.fn = on_day;
    d->reload_again = d->reloading;

    if (d->reloading) {
        log_info("%s TLS credentials are still being read after an earlier SIGHUP; they will be "
                 "read once more afterwards",
                 d->what);
        return;
    }

    int err = uring_run_blocking(r, read_credentials, on_credentials_read, d);
    d->reloading = err == 0;
    if (err)
        log_error("cannot reload %s TLS credentials: %s; the old credentials stay in use; send "
                  "SIGHUP again",
                  d->what, error_text_thread(err));
}

static int io_flusher_error; /* an errno, for daemon_finish_setup() */

void daemon_prepare(void)
{
    /* Connections and open volumes have large arrays that stay mostly untouched. With glibc's
     * adaptive threshold, they would come from the heap once one of them was freed. Each reconnect
     * would then make more of the heap resident. */
    mallopt(M_MMAP_THRESHOLD, 128 << 10);
    signal(SIGXFSZ, SIG_IGN);
    io_flusher_error = prctl(PR_SET_IO_FLUSHER, 1, 0, 0, 0) < 0 ? errno : 0;
    file_raise_limit();
}

int daemon_become(const char *user, const char *dir)
{
    bool would_stay_root = !user && geteuid() == 0;
    if (would_stay_root && dir && file_is_foreign(dir)) {
        log_error(
            "root does not work in %s, which belongs to another user; name that user with --user",
            dir);
        return -EPERM;
    }
    if (!user)
        return 0;

    errno = 0;
    const struct passwd *who = getpwnam(user);
    if (!who) {
        int err = errno ? -errno : -ENOENT;
        log_error("--user %s: %s%s", user,
                  err == -ENOENT ? "there is no such user" : "cannot look up the user: ",
                  err == -ENOENT ? "" : error_text(err));
        return err;
    }

    uid_t uid = who->pw_uid;
    gid_t gid = who->pw_gid;
    if (uid != 0 && getuid() == uid && geteuid() == uid) /* The daemon has restarted itself. */
        return 0;

    /* Raise the limit now, because daemon_lock_memory() will lack the privilege. */
    (void)setrlimit(RLIMIT_MEMLOCK, &(struct rlimit){RLIM_INFINITY, RLIM_INFINITY});

    if (initgroups(user, gid) == 0 && setresgid(gid, gid, gid) == 0 &&
        setresuid(uid, uid, uid) == 0 && prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0) {
        /* Allow core dumps after a failed assertion, as if this user had started the process. */
        (void)prctl(PR_SET_DUMPABLE, 1, 0, 0, 0);
        return 0;
    }

    int err = -errno;
    log_error("--user %s: %s; start it as root, or as that user without --user", user,
              strerror(-err));
    return err;
}

int daemon_lock_memory(void)
{
    struct rlimit lock = {RLIM_INFINITY, RLIM_INFINITY};
    /* Under a limit, MCL_FUTURE would make later allocations fail. So lock nothing unless the limit
     * can be lifted. */
    if (setrlimit(RLIMIT_MEMLOCK, &lock) < 0 ||
        mlockall(MCL_CURRENT | MCL_FUTURE | MCL_ONFAULT) < 0)
        return -errno;
    return 0;
}

static void warn_of_memory_limit(int resource, const char *name, uint64_t buffer_bytes)
{
    struct rlimit limit;
    if (getrlimit(resource, &limit) == 0 && limit.rlim_cur < buffer_bytes)
        log_warning("the process may use %llu MiB of memory (%s), but its buffers may grow to %llu "
                    "MiB: it can run out of memory under load; raise the limit",
                    (unsigned long long)(limit.rlim_cur >> 20), name,
                    (unsigned long long)(buffer_bytes >> 20));
}

/* Returns a text that says that a protection against memory pressure is on, or why it is off. */
static const char *protection_text(int err, const char *needs, char text[80])
{
    if (!err)
        return "on";
    snprintf(text, 80, "off (%s)", err == -EPERM ? needs : strerror(-err));
    return text;
}

void daemon_finish_setup(struct reactor *r, unsigned n_threads)
{
    char reactor[200], locking[80], flusher[80];
    uint64_t buffer_bytes = n_threads * arena_limit_bytes(r->arena);
    int lock_error = daemon_lock_memory();

    uring_describe(r, reactor, sizeof reactor);
    log_info("running with %u thread%s, %s, memory locking %s, I/O flusher mode %s", n_threads,
             n_threads == 1 ? "" : "s", reactor,
             protection_text(lock_error, "needs LimitMEMLOCK=infinity", locking),
             protection_text(-io_flusher_error, "needs CAP_SYS_RESOURCE", flusher));

    warn_of_memory_limit(RLIMIT_AS, "ulimit -v, LimitAS= in the unit", buffer_bytes);
    warn_of_memory_limit(RLIMIT_DATA, "ulimit -d, LimitDATA= in the unit", buffer_bytes);
}

/* It stays open, so that a shortage of descriptors cannot trigger the watchdog. */
static int watchdog_fd = -1;

/* Implements sd_notify(3): sends one datagram to the socket that $NOTIFY_SOCKET names. A leading
 * '@' denotes an abstract socket. */
static int notify(const char *text, int flags)
{
    const char *path = getenv("NOTIFY_SOCKET");
    struct sockaddr_un to = {.sun_family = AF_UNIX};
    size_t len = path ? strlen(path) : 0;
    if (len == 0 || len >= sizeof to.sun_path)
        return 0;

    memcpy(to.sun_path, path, len);
    if (to.sun_path[0] == '@')
        to.sun_path[0] = '\0';

    int fd = watchdog_fd >= 0 ? watchdog_fd : socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return -errno;

    socklen_t to_len = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + len);
    ssize_t n =
        sendto(fd, text, strlen(text), MSG_NOSIGNAL | flags, (struct sockaddr *)&to, to_len);
    int err = n < 0 ? -errno : 0;

    if (fd != watchdog_fd)
        close(fd);
    return err;
}

static void *send_ready(void *arg)
{
    int err = notify("READY=1", 0);
    if (err)
        log_warning("cannot notify the service manager that the daemon is ready: %s",
                    strerror(-err));
    return NULL;
}

/* Uses a thread because the send blocks while the service manager's queue is full. Dropping the
 * datagram instead would make the start time out. */
void daemon_tell_ready(void)
{
    if (getenv("NOTIFY_SOCKET") && thread_start(send_ready, NULL) < 0)
        send_ready(NULL);
}

void daemon_tell_ready_now(void)
{
    if (getenv("NOTIFY_SOCKET"))
        send_ready(NULL);
}

/* ---- the watchdog ---- */

#define WATCHDOG_TICKS 8u /* Each event loop ticks this often within the watchdog's time limit. */

static struct watched_loop {
    struct reactor *reactor;
    struct timer timer;
    uint64_t interval_ns;
    atomic_bool has_ticked;
} watched[REACTORS_MAX];
static unsigned n_watched;

static void on_tick(struct timer *t)
{
    struct watched_loop *w = container_of(t, struct watched_loop, timer);
    timer_set(w->reactor, t, io_now(w->reactor) + w->interval_ns);
    w->has_ticked = true;

    /* The watchdog is fed only after all loops have ticked, so a single hung loop triggers it. */
    for (unsigned i = 0; i < n_watched; i++)
        if (!watched[i].has_ticked)
            return;
    for (unsigned i = 0; i < n_watched; i++)
        watched[i].has_ticked = false;
    notify("WATCHDOG=1", MSG_DONTWAIT);
}

void daemon_watch_loop(struct reactor *r)
{
    const char *limit_us = getenv("WATCHDOG_USEC");
    uint64_t interval_ns = limit_us ? strtoull(limit_us, NULL, 10) * 1000 / WATCHDOG_TICKS : 0;
    if (interval_ns == 0)
        return;

    if (watchdog_fd < 0)
        watchdog_fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);

    assert(n_watched < ARRAY_LEN(watched));
    struct watched_loop *w = &watched[n_watched++];
    *w = (struct watched_loop){.reactor = r, .timer.fn = on_tick, .interval_ns = interval_ns};
    timer_set(r, &w->timer, io_now(r) + interval_ns);
}
