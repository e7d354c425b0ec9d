/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See lender.h.
 *
 * Invariant: a borrower's socket closes only after the front end has stopped taking requests from
 * the connection. The borrower then reads from it, which would otherwise corrupt a write.
 */
#include "nbdserver/lender.h"

#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/uring/uring.h"
#include "base/util/must.h"

struct device_conn {
    struct list link;
    const struct nbd_binding *binding;
    uint64_t mark;
    const struct conn *conn;
    int fd;       /* A duplicate, because the connection may close its own before on_end. */
    int borrower; /* Or -1. */
};

struct lender {
    struct nbd_observer observer;
    pthread_mutex_t mutex;
    struct list conns;
};

/* Returns true if a borrower has the connection. It forgets a borrower that has hung up. */
static bool is_lent(struct device_conn *d)
{
    if (d->borrower >= 0 && poll(&(struct pollfd){.fd = d->borrower}, 1, 0) > 0) {
        close(d->borrower);
        d->borrower = -1;
    }
    return d->borrower >= 0;
}

static void on_begin(struct nbd_observer *o, const struct nbd_binding *binding, uint64_t mark,
                     struct conn *conn)
{
    struct lender *l = container_of(o, struct lender, observer);
    int fd = uring_conn_share(conn);
    if (fd < 0) {
        log_warning("cannot lend the connection of a device (%s), so its end can fail a write; "
                    "raise this front end's limit of open files",
                    strerror(-fd));
        return;
    }

    struct device_conn *d = must_calloc(1, sizeof *d);
    *d = (struct device_conn){
        .binding = binding, .mark = mark, .conn = conn, .fd = fd, .borrower = -1};

    pthread_mutex_lock(&l->mutex);
    list_push_back(&l->conns, &d->link);
    pthread_mutex_unlock(&l->mutex);
}

static void on_end(struct nbd_observer *o, const struct conn *conn)
{
    struct lender *l = container_of(o, struct lender, observer);
    pthread_mutex_lock(&l->mutex);
    list_for_each_safe(n, &l->conns) {
        struct device_conn *d = container_of(n, struct device_conn, link);
        if (d->conn != conn)
            continue;

        /* Closing the borrower's socket tells it to end the connection. Without a borrower, it ends
         * here. */
        if (is_lent(d))
            close(d->borrower);
        else
            shutdown(d->fd, SHUT_RDWR);
        close(d->fd);
        list_remove(&d->link);
        free(d);
    }

    pthread_mutex_unlock(&l->mutex);
}

struct lender *lender_new(void)
{
    struct lender *l = must_calloc(1, sizeof *l);
    l->observer = (struct nbd_observer){.on_begin = on_begin, .on_end = on_end};
    pthread_mutex_init(&l->mutex, NULL);
    list_init(&l->conns);
    return l;
}

struct nbd_observer *lender_observer(struct lender *l)
{
    return &l->observer;
}

static struct device_conn *find_unlent(struct lender *l, const struct nbd_binding *binding,
                                       uint64_t mark)
{
    list_for_each(n, &l->conns) {
        struct device_conn *d = container_of(n, struct device_conn, link);
        if (d->binding == binding && d->mark == mark && !is_lent(d))
            return d;
    }
    return NULL;
}

bool lender_has_unlent(struct lender *l, const struct nbd_binding *binding, uint64_t mark)
{
    pthread_mutex_lock(&l->mutex);
    bool has_unlent = find_unlent(l, binding, mark) != NULL;
    pthread_mutex_unlock(&l->mutex);
    return has_unlent;
}

static bool send_descriptor(int socket, int fd)
{
    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof fd)] = "";
    struct msghdr m = {.msg_iov = &(struct iovec){&(char){0}, 1},
                       .msg_iovlen = 1,
                       .msg_control = control,
                       .msg_controllen = sizeof control};

    struct cmsghdr *h = CMSG_FIRSTHDR(&m);
    h->cmsg_level = SOL_SOCKET;
    h->cmsg_type = SCM_RIGHTS;
    h->cmsg_len = CMSG_LEN(sizeof fd);
    memcpy(CMSG_DATA(h), &fd, sizeof fd);

    return sendmsg(socket, &m, MSG_NOSIGNAL | MSG_DONTWAIT) == 1;
}

void lender_lend(struct lender *l, const struct nbd_binding *binding, uint64_t mark, int borrower)
{
    pthread_mutex_lock(&l->mutex);

    struct device_conn *d = find_unlent(l, binding, mark);
    int kept = d ? fcntl(borrower, F_DUPFD_CLOEXEC, 0) : -1;
    if (kept >= 0 && send_descriptor(kept, d->fd))
        d->borrower = kept;
    else if (kept >= 0)
        close(kept);
    pthread_mutex_unlock(&l->mutex);
}
