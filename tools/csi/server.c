/* SPDX-License-Identifier: Apache-2.0 */
/* The sockets and threads of the gRPC server. A call's thread hands the call back by writing its
 * address to a pipe, and shares nothing else with the serving thread. */
#include "tools/csi/server.h"

#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/util/file.h"
#include "base/log/log.h"
#include "base/util/thread.h"
#include "tools/lib/common/command.h"
#include "tools/csi/connection.h"

#define ACCEPT_PAUSE_MS 1000u
#define NEVER UINT64_MAX

static_assert(GRPC_CALLS_MAX * sizeof(void *) <= PIPE_BUF, "the pipe holds all finished calls");

struct client {
    struct server *server;
    struct grpc_connection *connection; /* NULL if the slot is free. */
    int fd;
};

struct server {
    struct grpc_socket *sockets;
    size_t n_sockets;
    const struct grpc_route *routes;
    int stop_fd, finished[2];
    unsigned n_calls, n_clients;
    uint64_t stop_by_ms;   /* NEVER until the server stops. */
    uint64_t accept_at_ms; /* It is in the future after accept() has failed. */
    struct client clients[GRPC_CONNECTIONS_MAX];
};

/* The positions in the array for poll(). */
enum { AT_STOP, AT_FINISHED, AT_SOCKETS, AT_CLIENTS = AT_SOCKETS + GRPC_SOCKETS_MAX };

/* ---- listening sockets ---- */

static int new_socket(void)
{
    return socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
}

/* Removes the socket file of a process that has ended, because bind() fails if the path exists. */
static int remove_stale_socket(const struct sockaddr_un *address, struct why *why)
{
    const char *path = address->sun_path;
    struct stat st;
    if (lstat(path, &st) < 0)
        return 0; /* If the path is unusable, bind() reports it. */
    if (!S_ISSOCK(st.st_mode))
        return why_set(why, "%s exists and is not a socket; choose another path", path);

    /* Only a refused connection shows that no process listens. EAGAIN means a full backlog. */
    FILE_FD fd = new_socket();
    int err = fd < 0 || connect(fd, address, sizeof *address) < 0 ? errno : 0;
    if (err == 0 || err == EAGAIN)
        return why_set(why, "another process listens on %s; stop it first", path);
    if (err == ECONNREFUSED)
        err = unlink(path) < 0 ? errno : 0;
    return err ? why_set(why, "cannot replace the socket %s: %s", path, strerror(err)) : 0;
}

int grpc_socket_open(struct grpc_socket *socket, struct why *why)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    const char *path = socket->path;
    struct stat st;
    if (strlen(path) >= sizeof address.sun_path)
        return why_set(why, "the path %s is too long for a socket; use at most %zu bytes", path,
                       sizeof address.sun_path - 1);
    strcpy(address.sun_path, path);

    struct sockaddr_un copy = address;
    const char *directory = dirname(copy.sun_path);
    if (mkdir(directory, 0750) < 0 && errno != EEXIST)
        return why_set(why, "cannot create the directory %s: %s", directory, strerror(errno));

    if (remove_stale_socket(&address, why) < 0)
        return -1;

    /* No client can connect before listen(), so the mode is set in time. */
    int fd = new_socket();
    if (fd < 0 || bind(fd, &address, sizeof address) < 0 || chmod(path, 0660) < 0 ||
        lstat(path, &st) < 0 || listen(fd, SOMAXCONN) < 0) {
        why_set(why, "cannot listen on %s: %s", path, strerror(errno));
        if (fd >= 0)
            close(fd);
        return -1;
    }

    socket->is_open = true;
    socket->fd = fd;
    socket->inode = st.st_ino;
    return 0;
}

void grpc_socket_close(struct grpc_socket *socket)
{
    struct stat st;
    if (!socket->is_open)
        return;

    /* Another inode means that a newer process has put its own socket at the path. */
    if (lstat(socket->path, &st) == 0 && st.st_ino == socket->inode)
        unlink(socket->path);

    close(socket->fd);
    socket->is_open = false;
}

/* Creates each socket again whose renewal is due. kubelet then repeats a failed registration. */
static int renew_sockets(struct server *s, struct why *why)
{
    for (struct grpc_socket *socket = s->sockets; socket < s->sockets + s->n_sockets; socket++) {
        uint64_t at_ms = socket->renew_at_ms;
        if (at_ms == 0 || at_ms > clock_now_ms())
            continue;

        socket->renew_at_ms = 0;
        grpc_socket_close(socket);
        if (grpc_socket_open(socket, why) < 0)
            return -1;
    }
    return 0;
}

/* ---- calls ---- */

struct handler_thread {
    struct grpc_call *call;
    int finished_fd;
};

static void *run_handler(void *arg)
{
    /* The argument is copied, because it is freed together with the call. */
    struct handler_thread thread = *(struct handler_thread *)arg;

    grpc_call_run(thread.call);
    if (write(thread.finished_fd, &thread.call, sizeof thread.call) != sizeof thread.call)
        abort();
    return NULL;
}

/* An overload is not GRPC_RESOURCE_EXHAUSTED, because in CSI that means that storage is full. */
static int start_call(void *user, struct grpc_call *call)
{
    struct server *s = ((struct client *)user)->server;
    if (s->stop_by_ms != NEVER)
        return grpc_fail(call, GRPC_UNAVAILABLE, "the driver is stopping; try again");
    if (s->n_calls == GRPC_CALLS_MAX)
        return grpc_fail(call, GRPC_UNAVAILABLE, "%u calls are running; try again", s->n_calls);

    struct handler_thread *thread = grpc_alloc(call, sizeof *thread);
    *thread = (struct handler_thread){call, s->finished[1]};
    int err = thread_start(run_handler, thread);
    if (err)
        return grpc_fail(call, GRPC_UNAVAILABLE, "cannot start a thread: %s", strerror(-err));

    s->n_calls++;
    return 0;
}

static void finish_calls(struct server *s)
{
    struct grpc_call *call;
    while (read(s->finished[0], &call, sizeof call) == sizeof call) {
        s->n_calls--;
        grpc_connection_reply(call);
    }

    /* During a stop, the clients get the full time to read these new responses. */
    if (s->stop_by_ms != NEVER)
        s->stop_by_ms = clock_now_ms() + GRPC_STOP_MS;
}

/* ---- clients ---- */

static ssize_t send_bytes(void *user, const uint8_t *bytes, size_t len)
{
    ssize_t n = send(((struct client *)user)->fd, bytes, len, MSG_NOSIGNAL);
    return n < 0 ? -errno : n;
}

static void accept_client(struct server *s, const struct grpc_socket *socket)
{
    static const struct grpc_transport transport = {send_bytes, start_call};
    if (s->n_clients == GRPC_CONNECTIONS_MAX)
        return;

    int fd = accept4(socket->fd, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
    if (fd < 0) {
        /* An error such as a lack of descriptors lasts, so a pause prevents a busy loop. */
        if (errno != EAGAIN && errno != ECONNABORTED) {
            log_warning("cannot accept a client on %s: %s", socket->path, strerror(errno));
            s->accept_at_ms = clock_now_ms() + ACCEPT_PAUSE_MS;
        }
        return;
    }

    struct client *c = s->clients;
    while (c->connection)
        c++;
    *c = (struct client){s, grpc_connection_new(s->routes, &transport, c), fd};
    if (++s->n_clients == GRPC_CONNECTIONS_MAX)
        log_warning("%u clients are connected, so further clients must wait", s->n_clients);
}

static void close_client(struct client *c)
{
    grpc_connection_free(c->connection);
    close(c->fd);
    c->connection = NULL;
    c->server->n_clients--;
}

/* It reads only once, so that no client can keep the others waiting. */
static void serve_client(struct client *c, bool readable)
{
    bool open = true;
    if (readable) {
        uint8_t bytes[16384];
        ssize_t n = recv(c->fd, bytes, sizeof bytes, 0);
        if (n > 0)
            open = grpc_connection_receive(c->connection, bytes, (size_t)n);
        else
            open = n < 0 && errno == EAGAIN;
    }

    if (!open || !grpc_connection_flush(c->connection))
        close_client(c);
}

/* ---- the loop ---- */

static void begin_stop(struct server *s)
{
    log_info("stopping; running calls: %u", s->n_calls);
    s->stop_by_ms = clock_now_ms() + GRPC_STOP_MS;
    for (struct client *c = s->clients; c < s->clients + GRPC_CONNECTIONS_MAX; c++)
        if (c->connection)
            grpc_connection_stop(c->connection);
}

/* A stop waits for running calls without a limit, and for unsent responses until `stop_by_ms`. */
static bool has_stopped(const struct server *s)
{
    if (s->stop_by_ms == NEVER || s->n_calls > 0)
        return false;

    for (const struct client *c = s->clients; c < s->clients + GRPC_CONNECTIONS_MAX; c++)
        if (c->connection && grpc_connection_has_output(c->connection))
            return clock_now_ms() >= s->stop_by_ms;
    return true;
}

/* Returns the result of poll(). The array must be zeroed. */
static int wait_for_events(const struct server *s, struct pollfd *fds)
{
    uint64_t now = clock_now_ms();
    bool running = s->stop_by_ms == NEVER, paused = s->accept_at_ms > now;
    bool accepts = running && !paused && s->n_clients < GRPC_CONNECTIONS_MAX;

    /* The deadline of a stop counts only after the last call has ended. */
    uint64_t wake_ms = s->n_calls > 0 ? NEVER : s->stop_by_ms;
    if (paused)
        wake_ms = min_u64(wake_ms, s->accept_at_ms);

    /* poll() ignores an entry whose descriptor is -1. */
    fds[AT_STOP] = (struct pollfd){running ? s->stop_fd : -1, POLLIN, 0};
    fds[AT_FINISHED] = (struct pollfd){s->finished[0], POLLIN, 0};
    for (size_t i = 0; i < GRPC_SOCKETS_MAX; i++) {
        bool exists = i < s->n_sockets;
        uint64_t renew_at_ms = exists ? s->sockets[i].renew_at_ms : 0;
        fds[AT_SOCKETS + i] = (struct pollfd){exists && accepts ? s->sockets[i].fd : -1, POLLIN, 0};
        wake_ms = min_u64(wake_ms, renew_at_ms ? renew_at_ms : NEVER);
    }

    /* poll() refuses more entries than RLIMIT_NOFILE, so the array ends at the last client. */
    nfds_t n = AT_CLIENTS;
    for (size_t i = 0; i < GRPC_CONNECTIONS_MAX; i++) {
        const struct client *c = &s->clients[i];
        fds[AT_CLIENTS + i].fd = c->connection ? c->fd : -1;
        if (!c->connection)
            continue;

        fds[AT_CLIENTS + i].events =
            grpc_connection_has_output(c->connection) ? POLLIN | POLLOUT : POLLIN;
        n = AT_CLIENTS + i + 1;
    }

    return poll(fds, n, wake_ms == NEVER ? -1 : (int)(max_u64(wake_ms, now) - now));
}

static int serve_once(struct server *s, struct why *why)
{
    struct pollfd fds[AT_CLIENTS + GRPC_CONNECTIONS_MAX] = {0};
    if (wait_for_events(s, fds) < 0 && errno != EINTR)
        return why_set(why, "cannot wait for clients: %s", strerror(errno));

    if (fds[AT_STOP].revents)
        begin_stop(s);
    if (fds[AT_FINISHED].revents)
        finish_calls(s);

    for (size_t i = 0; i < s->n_sockets; i++)
        if (fds[AT_SOCKETS + i].revents)
            accept_client(s, &s->sockets[i]);

    /* Even a client without events is served, because a finished call may have given it output. */
    for (size_t i = 0; i < GRPC_CONNECTIONS_MAX; i++)
        if (s->clients[i].connection)
            serve_client(&s->clients[i], fds[AT_CLIENTS + i].revents & ~POLLOUT);

    return renew_sockets(s, why);
}

int grpc_serve(struct grpc_socket *sockets, size_t n_sockets, const struct grpc_route *routes,
               int stop_fd, struct why *why)
{
    struct server s = {.sockets = sockets,
                       .n_sockets = n_sockets,
                       .routes = routes,
                       .stop_fd = stop_fd,
                       .stop_by_ms = NEVER};
    assert(n_sockets <= GRPC_SOCKETS_MAX);

    if (pipe2(s.finished, O_NONBLOCK | O_CLOEXEC) < 0)
        return why_set(why, "cannot create a pipe: %s", strerror(errno));

    while (!has_stopped(&s))
        if (serve_once(&s, why) < 0)
            return -1;

    for (struct client *c = s.clients; c < s.clients + GRPC_CONNECTIONS_MAX; c++)
        if (c->connection)
            close_client(c);
    close(s.finished[0]);
    close(s.finished[1]);
    return 0;
}
