/* Sends without a copy: large payloads are lent to the socket, and their buffers are held until the kernel is done with their pages.
 *
 * docs/zero-copy.md says what always holds. Sources: io_uring_enter(2) on IORING_OP_SEND_ZC, vmsplice(2), unix(7). */
#include "base/uring_conn_internal.h"

#include <fcntl.h>
#include <linux/capability.h>
#include <linux/sockios.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/log.h"

#ifndef IORING_SEND_ZC_REPORT_USAGE /* Linux 6.2; liburing 2.3 does not know them */
#define IORING_SEND_ZC_REPORT_USAGE (1u << 3)
#define IORING_NOTIF_USAGE_ZC_COPIED (1u << 31)
#endif

#define LOAN_MIN_BYTES (32u << 10) /* below, a copy costs less than keeping track of pages (store.md §1) */
#define LENT_MAX_BYTES (UINT64_C(32) << 20)
#define LENT_SHARE 8u /* of the arena */
#define PIPE_BYTES (1 << 20)
#define RECLAIM_NS (20 * NS_PER_MS)
#define COPY_FOR_NS (60 * NS_PER_S)

struct loan {
    struct list link; /* in uconn.loans, the oldest first */
    struct uconn *conn;
    struct ureq req; /* TCP: its send */
    uint64_t end;    /* unix: uconn.given_bytes behind it */
    unsigned n;
    struct buf *bufs[];
};

/* ---- loans ---- */

static bool is_large(const struct queued *s)
{
    return s->is_payload && s->len >= LOAN_MIN_BYTES;
}

void uconn_copy_for_a_while(struct uconn *c, const char *why)
{
    uint64_t now = c->conn.reactor->turn_ns;
    if (c->copies_until_ns <= now)
        log_debug("%s: large payloads are copied for a minute: %s", c->conn.peer, why);
    c->copies_until_ns = now + COPY_FOR_NS;
}

/* Of the buffers of the queue's next bytes. */
static struct loan *loan_new(struct uconn *c, size_t bytes)
{
    unsigned n = 0;
    for (size_t sum = 0; sum < bytes; n++)
        sum += uconn_queued(c, n)->len;
    struct loan *l = uconn_must(malloc(sizeof *l + n * sizeof(struct buf *)));
    *l = (struct loan){.conn = c};
    for (unsigned i = 0; i < n; i++) {
        const struct queued *s = uconn_queued(c, i);
        if ((c->is_unix && !is_large(s)) || !s->buf->slab)
            continue; /* it is copied, or constant */
        l->bufs[l->n++] = buf_ref(s->buf);
        uconn_ring(c)->lender.lent_bytes += s->buf->cap;
    }
    list_push_back(&c->loans, &l->link);
    return l;
}

static void loan_free(struct loan *l)
{
    struct uconn *c = l->conn;
    for (unsigned i = 0; i < l->n; i++) {
        uconn_ring(c)->lender.lent_bytes -= l->bufs[i]->cap;
        buf_unref(l->bufs[i]);
    }
    list_remove(&l->link);
    free(l);
    if (!list_empty(&c->loans))
        return;
    list_remove(&c->owed);
    if (c->told_closed)
        uconn_schedule(c); /* to be freed */
}

void uconn_pass_loans(struct uconn *c, struct uconn *heir)
{
    for (struct list *l; (l = list_pop_front(&c->loans));) {
        container_of(l, struct loan, link)->conn = heir;
        list_push_back(&heir->loans, l);
    }
    if (list_empty(&c->owed))
        return;
    list_remove(&c->owed);
    list_push_back(&uconn_ring(c)->lender.owed, &heir->owed);
    heir->given_bytes = c->given_bytes; /* what is sent later only makes it wait longer */
    heir->fd = fcntl(c->fd, F_DUPFD_CLOEXEC, 0);
    if (heir->fd >= 0)
        return;
    c->err = -errno;
    heir->fd = c->fd;
    uconn_shut_lending(heir);
    c->fd = -1;
}

void uconn_forget_loans(struct uconn *c)
{
    list_for_each_safe(l, &c->loans)
        loan_free(container_of(l, struct loan, link));
}

/* ---- TCP ---- */

static void on_lent(struct ureq *q, int res, unsigned flags)
{
    struct loan *l = container_of(q, struct loan, req);
    struct uconn *c = l->conn;
    if (!(flags & IORING_CQE_F_MORE))
        loan_free(l);
    if (flags & IORING_CQE_F_NOTIF) {
        if ((unsigned)res & IORING_NOTIF_USAGE_ZC_COPIED)
            uconn_copy_for_a_while(c, "the kernel copied them itself");
        return;
    }
    bool refused = res == -EINVAL || res == -EOPNOTSUPP || res == -ENOMEM || res == -ENOBUFS;
    if (refused)
        uconn_copy_for_a_while(c, strerror(-res));
    uconn_on_sent(&c->send, refused ? 0 : res, 0);
}

struct ureq *uconn_prep_loan(struct uconn *c, struct io_uring_sqe *sqe, const struct msghdr *m, size_t bytes)
{
    struct loan *l = loan_new(c, bytes);
    l->req.fn = on_lent;
    io_uring_prep_sendmsg_zc(sqe, c->fd, m, MSG_NOSIGNAL | MSG_WAITALL);
    sqe->ioprio |= IORING_SEND_ZC_REPORT_USAGE;
    return &l->req;
}

/* Without it loans count against RLIMIT_MEMLOCK, in a sum for all of the user's processes: others could not make their rings. */
static bool has_cap_ipc_lock(void)
{
    struct __user_cap_header_struct self = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct has[_LINUX_CAPABILITY_U32S_3] = {0};
    return syscall(SYS_capget, &self, has) == 0 && (has[0].effective & 1u << CAP_IPC_LOCK);
}

/* ---- unix sockets ---- */

static void reclaim(struct uconn *c)
{
    int unread;
    if (list_empty(&c->loans) || ioctl(c->fd, SIOCOUTQ, &unread) < 0)
        return;
    list_for_each_safe(link, &c->loans) {
        struct loan *l = container_of(link, struct loan, link);
        if (c->given_bytes - l->end < (uint64_t)unread)
            break;
        loan_free(l);
    }
}

static void reclaim_soon(struct uring *u)
{
    if (!list_empty(&u->lender.owed) && !u->lender.timer.heap_index)
        uring_timer_set(&u->reactor, &u->lender.timer, u->reactor.turn_ns + RECLAIM_NS);
}

static void on_reclaim(struct timer *t)
{
    struct uring *u = container_of(t, struct uring, lender.timer);
    list_for_each_safe(l, &u->lender.owed)
        reclaim(container_of(l, struct uconn, owed));
    reclaim_soon(u);
}

static bool has_pipe(struct lender *d)
{
    if (d->null_fd < 0)
        d->null_fd = open("/dev/null", O_WRONLY | O_CLOEXEC);
    if (d->null_fd >= 0 && d->pipe[0] < 0 && pipe2(d->pipe, O_NONBLOCK | O_CLOEXEC) == 0)
        (void)fcntl(d->pipe[1], F_SETPIPE_SZ, PIPE_BYTES); /* less only means more calls */
    return d->pipe[0] >= 0;
}

static void close_pipe(struct lender *d)
{
    if (d->pipe[0] < 0)
        return;
    close(d->pipe[0]);
    close(d->pipe[1]);
    d->pipe[0] = d->pipe[1] = -1;
}

/* The queue's next bytes, which m names, as far as the pipe has room. Returns how many. */
static size_t fill_pipe(struct uconn *c, const struct msghdr *m)
{
    int fd = uconn_ring(c)->lender.pipe[1];
    size_t piped = 0;
    for (unsigned i = 0, n; i < m->msg_iovlen; i += n) {
        bool large = is_large(uconn_queued(c, i));
        size_t bytes = 0;
        for (n = 0; i + n < m->msg_iovlen && is_large(uconn_queued(c, i + n)) == large; n++)
            bytes += m->msg_iov[i + n].iov_len;
        ssize_t took = large ? vmsplice(fd, &m->msg_iov[i], n, SPLICE_F_NONBLOCK) : writev(fd, &m->msg_iov[i], (int)n);
        piped += took > 0 ? (size_t)took : 0;
        if (took < (ssize_t)bytes)
            break;
    }
    return piped;
}

/* splice() has no MSG_DONTWAIT. The ring needs a socket that blocks: where it cannot poll, it has a thread wait. How much was taken, or -errno. */
static ssize_t splice_at_once(int from, int socket, size_t bytes)
{
    if (ioctl(socket, FIONBIO, &(int){1}) < 0)
        return -errno;
    ssize_t took = splice(from, NULL, socket, NULL, bytes, SPLICE_F_NONBLOCK);
    took = took < 0 ? -errno : took;
    (void)ioctl(socket, FIONBIO, &(int){0});
    return took;
}

size_t uconn_splice(struct uconn *c, const struct msghdr *m, size_t *ret_offered)
{
    struct lender *d = &uconn_ring(c)->lender;
    *ret_offered = 0;
    size_t piped = has_pipe(d) ? fill_pipe(c, m) : 0;
    ssize_t took = piped ? splice_at_once(d->pipe[0], c->fd, piped) : -errno;
    if (took > 0 || (piped && took == -EAGAIN))
        *ret_offered = piped;
    else
        uconn_copy_for_a_while(c, strerror((int)-took)); /* if it is the socket that has failed, sendmsg() will say so */
    size_t given = took > 0 ? (size_t)took : 0, rest = piped - given;
    if (rest && splice(d->pipe[0], NULL, d->null_fd, NULL, rest, SPLICE_F_NONBLOCK) != (ssize_t)rest)
        close_pipe(d);
    if (given) {
        loan_new(c, given)->end = c->given_bytes + given;
        if (list_empty(&c->owed))
            list_push_back(&d->owed, &c->owed);
        reclaim_soon(uconn_ring(c));
    }
    return given;
}

void uconn_shut_lending(struct uconn *c)
{
    shutdown(c->fd, SHUT_RDWR);
    uint8_t unread[64 << 10];
    while (recv(c->fd, unread, sizeof unread, MSG_DONTWAIT) > 0)
        continue;
}

/* ---- both ---- */

bool uconn_may_lend(struct uconn *c, const struct msghdr *m)
{
    struct lender *d = &uconn_ring(c)->lender;
    if (!(c->is_unix ? c->conn.peer_reads : d->to_tcp) || c->tls || c->conn.paired || c->conn.reactor->turn_ns < c->copies_until_ns)
        return false;
    bool worth_it = false;
    for (unsigned i = 0; i < m->msg_iovlen && !worth_it; i++)
        worth_it = is_large(uconn_queued(c, i));
    if (worth_it && c->is_unix)
        reclaim(c);
    return worth_it && d->lent_bytes < d->most_bytes;
}

void lender_init(struct uring *u, bool on)
{
    struct lender *d = &u->lender;
    uint64_t share = arena_limit_bytes(u->reactor.arena) / LENT_SHARE;
    *d = (struct lender){.timer.fn = on_reclaim, .pipe = {-1, -1}, .null_fd = -1};
    list_init(&d->owed);
    /* Before Linux 6.1 the ring may lose count of a partial transfer on a socket that does not block. */
    if (!on || !(u->ring.flags & IORING_SETUP_DEFER_TASKRUN))
        return;
    d->most_bytes = share < LENT_MAX_BYTES ? share : LENT_MAX_BYTES;
    d->to_tcp = has_cap_ipc_lock();
}

void lender_fini(struct uring *u)
{
    struct lender *d = &u->lender;
    assert(d->lent_bytes == 0);
    close_pipe(d);
    if (d->null_fd >= 0)
        close(d->null_fd);
}
