/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Blocking connections: see stream.h. Sending and receiving block only in poll, so every operation
 * ends at its deadline, regardless of the peer's behavior.
 */
#include "tools/lib/admin/stream.h"

#include "base/io/error.h"
#include "base/tls/tls.h"

#include <errno.h>
#include <limits.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/uring/name_cache.h"
#include "base/util/file.h"
#include "base/util/parse.h"

#define CHECK_MS 100u

/* ---- sockets ---- */

static volatile sig_atomic_t interrupted;

void stream_cancel_all(void)
{
    interrupted = 1;
}

static unsigned left_ms(uint64_t until_ms)
{
    uint64_t now = clock_now_ms();
    return now < until_ms && !interrupted ? (unsigned)(until_ms - now) : 0;
}

/* Sets the timeout of connect. It is at least 1 ms, because 0 would mean no timeout. */
static void limit_connect(int fd, uint64_t until_ms)
{
    unsigned ms = left_ms(until_ms);
    struct timeval t = {.tv_sec = ms / 1000, .tv_usec = ms ? (ms % 1000) * 1000 : 1000};
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &t, sizeof t);
}

static int connect_unix(const char *path, uint64_t until_ms, struct why *why)
{
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return why_set(why, "cannot create a socket: %s", strerror(errno));

    limit_connect(fd, until_ms);
    if (file_connect(fd, path) < 0) {
        why_set(why, "cannot connect to %s: %s", path,
                errno == EAGAIN ? "timed out, because the daemon does not accept connections"
                                : error_text(-errno));
        close(fd);
        return -1;
    }
    return fd;
}

/* The peer learns the segment size in the handshake, so the limit applies in both directions. */
static int limit_packets(int fd, int family, unsigned mtu)
{
    int header_bytes = family == AF_INET6 ? 60 : 40, mss = (int)mtu - header_bytes;
    return mtu ? setsockopt(fd, IPPROTO_TCP, TCP_MAXSEG, &mss, sizeof mss) : 0;
}

/*
 * Returns 0 or an errno, and leaves a connected socket blocking. The wait ends if this thread
 * handles a signal. Unlike connect with a timeout, poll continues after the process was suspended.
 */
static int connect_address(int fd, const struct addrinfo *ai, uint64_t until_ms)
{
    if (ioctl(fd, FIONBIO, &(int){1}) < 0)
        return errno;
    if (connect(fd, ai->ai_addr, ai->ai_addrlen) < 0 && errno != EINPROGRESS)
        return errno == EINVAL ? EHOSTUNREACH : errno; /* A blackhole route gives EINVAL. */

    int n = poll(&(struct pollfd){.fd = fd, .events = POLLOUT}, 1, (int)left_ms(until_ms));
    if (n <= 0)
        return n == 0 ? ETIMEDOUT : errno;

    int error;
    if (getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &(socklen_t){sizeof error}) < 0 ||
        ioctl(fd, FIONBIO, &(int){0}) < 0)
        return errno;
    return error;
}

/* Returns the socket, or -errno. */
static int connect_ip(const char *ip, unsigned port, unsigned mtu, uint64_t until_ms)
{
    char service[8];
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_NUMERICHOST}, *ai;
    snprintf(service, sizeof service, "%u", port);
    if (getaddrinfo(ip, service, &hints, &ai) != 0)
        return -EINVAL;

    int fd = socket(ai->ai_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    bool is_ready = fd >= 0 && limit_packets(fd, ai->ai_family, mtu) == 0;
    int error = is_ready ? connect_address(fd, ai, until_ms) : errno;
    freeaddrinfo(ai);
    if (error) {
        file_close(&fd);
        return -error;
    }

    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    return fd;
}

static int connect_tcp(const char *address, unsigned mtu, uint64_t until_ms, struct why *why)
{
    struct host_port parts;
    struct name_ips ips;
    if (parse_host_port(address, &parts) < 0)
        return why_set(why, "%s is not a valid address; expected unix:PATH or HOST:PORT", address);

    int fd = name_cache_resolve(parts.host, &ips);
    if (fd < 0)
        return why_set(why, "cannot connect to %s: %s", address, error_text_connect(fd));

    for (unsigned i = 0; i < ips.n; i++)
        if ((fd = connect_ip(ips.ip[i], parts.port, mtu, until_ms)) >= 0)
            return fd;
    return why_set(why, "cannot connect to %s: %s", address, strerror(-fd));
}

/* Returns 0 when the socket is ready, or -1 when the deadline has passed or poll fails. */
static int wait_ready(const struct stream *s, short events, uint64_t until_ms, struct why *why)
{
    struct pollfd p = {.fd = s->fd, .events = events};
    for (unsigned ms; (ms = left_ms(until_ms));) {
        if (s->check && s->check(why) < 0)
            return -1;

        int n = poll(&p, 1, (int)(s->check ? min_u64(ms, CHECK_MS) : ms));
        if (n > 0)
            return 0;
        if (n < 0 && errno != EINTR)
            return why_set(why, "cannot wait for the daemon: %s", strerror(errno));
    }

    /* The deadline applies even if more data is available, because a peer may send forever. */
    return why_set(why, "%s",
                   interrupted        ? "interrupted"
                   : events == POLLIN ? "timed out waiting for a reply"
                                      : "timed out sending the request");
}

/* ---- the command's credentials ---- */

static char credentials_dir[PATH_MAX + 8];
static struct tls *credentials; /* loaded on first use */
/* Several threads query replicas at the same time. */
static pthread_mutex_t credentials_lock = PTHREAD_MUTEX_INITIALIZER;

void stream_use_tls(const char *dir)
{
    pthread_mutex_lock(&credentials_lock);
    snprintf(credentials_dir, sizeof credentials_dir, "%s", dir);
    tls_free(credentials); /* The files may have been renewed. */
    credentials = NULL;
    pthread_mutex_unlock(&credentials_lock);
}

static SSL *new_session(struct why *why)
{
    struct tls_options options = {
        .certificates = credentials_dir, .cluster = true, .connects_alone = true};
    struct why cause = {"out of memory"};
    pthread_mutex_lock(&credentials_lock);
    SSL *ssl = credentials || tls_new(&options, &credentials, &cause) == 0
                   ? tls_session(credentials, false)
                   : NULL;
    pthread_mutex_unlock(&credentials_lock);
    if (!ssl)
        why_set(why, "cannot set up TLS for this command: %s", cause.text);
    return ssl;
}

int stream_load_tls(struct why *why)
{
    SSL *ssl = new_session(why);
    SSL_free(ssl);
    return ssl ? 0 : -1;
}

/* ---- streams ---- */

int stream_open_with_mtu(struct stream *s, const char *address, unsigned mtu, uint64_t until_ms,
                         struct why *why)
{
    const char *path = parse_unix_path(address);
    *s = (struct stream){.fd = path ? connect_unix(path, until_ms, why)
                                    : connect_tcp(address, mtu, until_ms, why)};
    return s->fd < 0 ? -1 : 0;
}

int stream_open(struct stream *s, const char *address, uint64_t until_ms, struct why *why)
{
    return stream_open_with_mtu(s, address, 0, until_ms, why);
}

void stream_close(struct stream *s)
{
    if (s->ssl)
        SSL_shutdown(s->ssl);
    SSL_free(s->ssl);
    close(s->fd);
}

/*
 * Handles the result `r` of an OpenSSL call that did not succeed. Returns 0 if the caller should
 * repeat the call, or -1.
 */
static int wait_for_tls(struct stream *s, int r, uint64_t until_ms, struct why *why)
{
    char text[WHY_MAX - 64];
    int socket_errno = errno, ssl_error = SSL_get_error(s->ssl, r);
    if (ssl_error == SSL_ERROR_WANT_READ || ssl_error == SSL_ERROR_WANT_WRITE)
        return wait_ready(s, ssl_error == SSL_ERROR_WANT_READ ? POLLIN : POLLOUT, until_ms, why);

    if (ssl_error == SSL_ERROR_SYSCALL && socket_errno != 0) {
        bool closed = socket_errno == ECONNRESET || socket_errno == EPIPE;
        return why_set(why, "%s%s: %s",
                       closed ? "the daemon closed the connection" : "the connection failed",
                       SSL_is_init_finished(s->ssl) ? "" : " during the TLS handshake",
                       strerror(socket_errno));
    }

    if (ssl_error == SSL_ERROR_ZERO_RETURN ||
        (ssl_error == SSL_ERROR_SYSCALL && ERR_peek_error() == 0))
        return why_set(why, "the daemon closed the connection%s",
                       SSL_is_init_finished(s->ssl) ? "" : " during the TLS handshake");

    tls_session_why(s->ssl, text, sizeof text);
    return why_set(why, "%s", text);
}

static int shake_hands(struct stream *s, uint64_t until_ms, struct why *why)
{
    int on = 1, r;
    if (ioctl(s->fd, FIONBIO, &on) < 0)
        return why_set(why, "cannot prepare a socket for TLS: %s", strerror(errno));
    if (SSL_set_fd(s->ssl, s->fd) != 1)
        return why_set(why, "cannot prepare a socket for TLS: out of memory");

    while (ERR_clear_error(), (r = SSL_do_handshake(s->ssl)) != 1)
        if (wait_for_tls(s, r, until_ms, why) < 0)
            return -1;
    return 0;
}

int stream_secure(struct stream *s, uint64_t until_ms, struct tls_identity *who, struct why *why)
{
    s->ssl = new_session(why);
    if (!s->ssl || shake_hands(s, until_ms, why) < 0)
        return -1;
    if (who)
        tls_session_identity(s->ssl, who);
    return 0;
}

char *stream_peer_certificate(const struct stream *s)
{
    char *data, *text = NULL;
    BIO *bio = BIO_new(BIO_s_mem());
    if (bio && PEM_write_bio_X509(bio, SSL_get0_peer_certificate(s->ssl))) {
        size_t len = (size_t)BIO_get_mem_data(bio, &data);
        text = strndup(data, len);
    }
    BIO_free(bio);
    return text;
}

static int send_tls(struct stream *s, const char *p, size_t n, uint64_t until_ms, struct why *why)
{
    size_t sent;
    while (n && (ERR_clear_error(), !SSL_write_ex(s->ssl, p, n, &sent)))
        if (wait_for_tls(s, 0, until_ms, why) < 0)
            return -1;
    return 0;
}

static int recv_tls(struct stream *s, char *p, size_t n, uint64_t until_ms, struct why *why)
{
    for (size_t got; n;) {
        ERR_clear_error();
        if (SSL_read_ex(s->ssl, p, n, &got)) {
            p += got;
            n -= got;
        } else if (wait_for_tls(s, 0, until_ms, why) < 0) {
            return -1;
        }
    }
    return 0;
}

int stream_send(struct stream *s, const void *p, size_t n, uint64_t until_ms, struct why *why)
{
    if (s->ssl)
        return send_tls(s, p, n, until_ms, why);

    for (const char *c = p; n;) {
        if (wait_ready(s, POLLOUT, until_ms, why) < 0)
            return -1;

        ssize_t w = send(s->fd, c, n, MSG_NOSIGNAL | MSG_DONTWAIT);
        if (w < 0 && (errno == EINTR || errno == EAGAIN))
            continue;
        if (w < 0)
            return why_set(why, "cannot send: %s", strerror(errno));

        c += w;
        n -= (size_t)w;
    }
    return 0;
}

int stream_recv(struct stream *s, void *p, size_t n, uint64_t until_ms, struct why *why)
{
    if (s->ssl)
        return recv_tls(s, p, n, until_ms, why);

    for (char *c = p; n;) {
        if (wait_ready(s, POLLIN, until_ms, why) < 0)
            return -1;

        ssize_t r = recv(s->fd, c, n, MSG_DONTWAIT);
        if (r < 0 && (errno == EINTR || errno == EAGAIN))
            continue;
        if (r < 0)
            return why_set(why, "cannot receive: %s", strerror(errno));
        if (r == 0)
            return why_set(why, "the daemon closed the connection");

        c += r;
        n -= (size_t)r;
    }
    return 0;
}
