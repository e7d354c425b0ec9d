/* SPDX-License-Identifier: Apache-2.0 */
/* Listeners. Each has one accept in flight, which is submitted again after every connection. */
#include "base/uring/uring_internal.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/uring/name_cache.h"
#include "base/util/parse.h"

#include "base/io/error.h"
#include "base/log/log.h"

#define BACKLOG 512
#define RETRY_NS (100 * NS_PER_MS) /* the delay after an accept failed for lack of resources */
#define RECHECK_NS NS_PER_S        /* after the last failure */
/* A killed daemon still listens for a moment, because the kernel releases its ring and the
 * ring's sockets after the process is gone. Its successor waits this long before it reports that
 * the address is in use. */
#define IN_USE_WAIT_MS 2000u
#define IN_USE_LOOK_MS 10u

struct ulistener {
    struct listener l; /* must be first */
    struct ureq accept;
    struct list link;
    struct timer retry, recheck;
    int fd;
    /* A spare descriptor, or -1. It is closed to accept a connection when no other descriptor is
     * left. */
    int reserve_fd;
    struct error_filter log_filter;
    bool error_logged;
    bool armed, closing, is_local;
    char path[sizeof(((struct sockaddr_un *)0)->sun_path)]; /* "" for TCP */
    dev_t path_dev;
    ino_t path_ino;
};

static void arm(struct ulistener *ul)
{
    struct io_uring_sqe *sqe = uring_sqe(uring_of(ul->l.reactor), &ul->accept);
    io_uring_prep_accept(sqe, ul->fd, NULL, NULL, SOCK_CLOEXEC);
    uring_sqe_set(sqe, &ul->accept);
    ul->armed = true;
}

static void listener_free(struct ulistener *ul)
{
    close(ul->fd);
    if (ul->reserve_fd >= 0)
        close(ul->reserve_fd);
    list_remove(&ul->link);
    free(ul);
}

static void on_retry(struct timer *t)
{
    arm(container_of(t, struct ulistener, retry));
}

/* Returns 0, or -errno when the process has no descriptor to spare. */
static int take_reserve(struct ulistener *ul)
{
    if (ul->reserve_fd < 0)
        ul->reserve_fd = eventfd(0, EFD_CLOEXEC);
    return ul->reserve_fd < 0 ? -errno : 0;
}

/* Records why the listener cannot accept, or 0, and logs the beginning and the end of an error. */
static void set_error(struct ulistener *ul, int err)
{
    ul->l.error = err;
    if (err)
        uring_timer_set(ul->l.reactor, &ul->recheck, uring_now(ul->l.reactor) + RECHECK_NS);
    else
        uring_timer_cancel(ul->l.reactor, &ul->recheck);

    if (err && error_filter_admits(&ul->log_filter, uring_now(ul->l.reactor), error_text(err))) {
        log_error("cannot accept connections on %s: %s", ul->l.address, error_text(err));
        ul->error_logged = true;
    } else if (!err && ul->error_logged) {
        log_info("accepting connections on %s again", ul->l.address);
        ul->error_logged = false;
    }
}

/* A waiting accept does not show that the shortage is over, and the next client may not come
 * soon. */
static void on_recheck(struct timer *t)
{
    struct ulistener *ul = container_of(t, struct ulistener, recheck);

    /* The shortage is over if there is a descriptor for a client, and another for the reserve. */
    int for_client = eventfd(0, EFD_CLOEXEC);
    set_error(ul, for_client < 0 ? -errno : take_reserve(ul));
    if (for_client >= 0)
        close(for_client);
}

static void accept_failed(struct ulistener *ul, int err)
{
    /* These errors concern only one attempt or one client. */
    bool at_once = err == -EINTR || err == -EAGAIN || err == -ECONNABORTED || err == -EPROTO;
    if (!at_once)
        set_error(ul, err);

    /* Give up the spare descriptor, so that one client can be accepted and told about the error. */
    if ((err == -EMFILE || err == -ENFILE) && ul->reserve_fd >= 0) {
        close(ul->reserve_fd);
        ul->reserve_fd = -1;
        at_once = true;
    }

    if (at_once)
        arm(ul);
    else
        uring_timer_set(ul->l.reactor, &ul->retry, uring_now(ul->l.reactor) + RETRY_NS);
}

static void on_accepted(struct ureq *q, int res, unsigned flags)
{
    struct ulistener *ul = container_of(q, struct ulistener, accept);
    struct uring *u = uring_of(ul->l.reactor);
    ul->armed = false;

    if (ul->closing) {
        if (res >= 0)
            close(res);
        listener_free(ul);
        return;
    }

    if (res < 0) {
        accept_failed(ul, res);
        return;
    }

    /* If the spare descriptor cannot be replaced, on_accept finds that error in the listener. */
    set_error(ul, take_reserve(ul));
    arm(ul);

    uint64_t local_id = 0;
    if (ul->is_local && !local_socket_admits(res, &local_id)) {
        close(res);
        return;
    }

    struct conn *c = uring_conn_accepted(u, res, ul->l.address);
    if (!c) {
        set_error(ul, -ENOMEM);
        return;
    }

    c->is_local = ul->is_local;
    c->local_id = local_id;
    if (c->is_local)
        uring_conn_offer_memory(c);
    ul->l.on_accept(&ul->l, c);
    assert(c->handler); /* io.h: on_accept sets it, even to close at once */
    uring_conn_start(c);
}

/* A socket file that nothing listens on is left over from a daemon that was killed. */
static int remove_stale(const struct sockaddr_un *un)
{
    struct stat st;
    if (lstat(un->sun_path, &st) < 0)
        return errno == ENOENT ? 0 : -errno;
    if (!S_ISSOCK(st.st_mode))
        return -ENOTSOCK;

    /* A blocking connect() would wait without limit for a stopped listener whose backlog is
     * full. */
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return -errno;
    int r = connect(fd, (const struct sockaddr *)un, sizeof *un) < 0 ? -errno : 0;
    close(fd);

    if (r != -ECONNREFUSED)
        return r == -EACCES ? r : -EADDRINUSE; /* another user's socket may be live or stale */
    return unlink(un->sun_path) < 0 && errno != ENOENT ? -errno : 0;
}

int uring_remove_stale_socket(const char *path)
{
    struct sockaddr_un un = {.sun_family = AF_UNIX};
    if (strlen(path) >= sizeof un.sun_path)
        return -ENAMETOOLONG;

    strcpy(un.sun_path, path);
    return remove_stale(&un);
}

static int bind_one(struct ulistener *ul, const struct sockaddr *sa, socklen_t len)
{
    bool is_unix = sa->sa_family == AF_UNIX;
    bool is_file = is_unix && !ul->is_local;

    int r = is_file ? remove_stale((const void *)sa) : 0;
    if (r < 0)
        return r;

    int fd = address_socket(sa);
    if (fd < 0)
        return fd;

    int one = 1;
    if (!is_unix && setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one) < 0)
        goto fail;
    if (sa->sa_family == AF_INET6 &&
        setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &one, sizeof one) < 0)
        goto fail;
    if (bind(fd, sa, len) < 0 || listen(fd, BACKLOG) < 0)
        goto fail;

    struct addresses bound;
    socklen_t bound_len = sizeof bound.a[0];
    if (getsockname(fd, &bound.a[0].sa, &bound_len) < 0)
        goto fail;

    address_format(is_unix ? sa : &bound.a[0].sa, ul->l.address);
    if (ul->is_local)
        strcpy(ul->l.address, LOCAL_SOCKET_TEXT);

    /* Remember the file's identity, so that closing the listener unlinks no other socket. */
    if (is_file) {
        struct stat st;
        memcpy(ul->path, ((const struct sockaddr_un *)(const void *)sa)->sun_path, sizeof ul->path);
        if (lstat(ul->path, &st) < 0)
            goto fail;
        ul->path_dev = st.st_dev;
        ul->path_ino = st.st_ino;
    }

    ul->fd = fd;
    return 0;
fail:
    r = -errno;
    close(fd);
    return r;
}

/* Binds the first address that works. Otherwise it returns the most informative error. */
static int bind_any(struct ulistener *ul, const struct addresses *as)
{
    int err = -EADDRNOTAVAIL;
    for (unsigned i = 0; i < as->n && err < 0; i++) {
        int result = bind_one(ul, &as->a[i].sa, as->len[i]);
        if (result == 0 || address_is_unusable(err))
            err = result;
    }
    return err;
}

static int bind_address(struct ulistener *ul, const char *address)
{
    struct addresses as;
    int err = address_parse(address, ADDRESS_LISTEN, &as);
    if (err < 0)
        return err;

    ul->is_local = io_is_local_address(address);
    err = bind_any(ul, &as);

    /* The saved address of this host's name may be outdated, so wait for the name server. */
    struct host_port parts;
    if (err == -EADDRNOTAVAIL && parse_host_port(address, &parts) == 0) {
        name_cache_refresh(parts.host);
        if (address_parse(address, ADDRESS_LISTEN, &as) == 0)
            err = bind_any(ul, &as);
    }

    /* See IN_USE_WAIT_MS. */
    for (unsigned ms = 0; err == -EADDRINUSE && ms < IN_USE_WAIT_MS; ms += IN_USE_LOOK_MS) {
        nanosleep(&(struct timespec){.tv_nsec = IN_USE_LOOK_MS * NS_PER_MS}, NULL);
        err = bind_any(ul, &as);
    }
    return err;
}

int uring_listen_socket(const char *address)
{
    struct ulistener ul = {0};
    int err = bind_address(&ul, address);
    return err < 0 ? err : ul.fd;
}

int uring_listen(struct reactor *r, const char *address,
                 void (*on_accept)(struct listener *, struct conn *), void *user,
                 struct listener **ret)
{
    struct ulistener *ul = calloc(1, sizeof *ul);
    if (!ul)
        return -ENOMEM;

    int err = bind_address(ul, address);
    if (err < 0) {
        free(ul);
        return err;
    }

    ul->reserve_fd = -1;
    (void)take_reserve(ul); /* without it the first accept fails, and reports why */

    ul->l.reactor = r;
    ul->l.on_accept = on_accept;
    ul->l.user = user;
    ul->accept.fn = on_accepted;
    ul->retry.fn = on_retry;
    ul->recheck.fn = on_recheck;

    list_push_back(&uring_of(r)->listeners, &ul->link);
    arm(ul);
    *ret = &ul->l;
    return 0;
}

void uring_listener_close(struct listener *l)
{
    struct ulistener *ul = (struct ulistener *)l;
    struct uring *u = uring_of(l->reactor);
    struct stat st;

    if (ul->closing)
        return;
    ul->closing = true;

    /* Free the address at once, although the accept is not canceled yet. Unlink only this
     * listener's socket, because another daemon may have replaced the file. */
    shutdown(ul->fd, SHUT_RDWR);
    bool is_own_file = ul->path[0] && lstat(ul->path, &st) == 0 && st.st_dev == ul->path_dev &&
                       st.st_ino == ul->path_ino;
    if (is_own_file)
        unlink(ul->path);

    uring_timer_cancel(l->reactor, &ul->retry);
    uring_timer_cancel(l->reactor, &ul->recheck);
    if (!ul->armed) {
        listener_free(ul);
        return;
    }

    /* on_accepted() frees the listener when the accept has ended. */
    struct io_uring_sqe *sqe = uring_sqe(u, NULL);
    io_uring_prep_cancel64(sqe, (uintptr_t)&ul->accept, 0);
    uring_sqe_set(sqe, NULL);
}

void uring_listeners_drain(struct uring *u)
{
    list_for_each_safe(l, &u->listeners)
        uring_listener_close(&container_of(l, struct ulistener, link)->l);
}
