/* SPDX-License-Identifier: Apache-2.0 */
/* See nfs_relay.h.
 *
 * Invariant: no client gets an error that a fenced or aborted file system has caused. The process
 * ends instead, and the clients repeat their requests at the next server. */
#include "tools/csi/nfs_relay.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/log/log.h"
#include "base/util/file.h"
#include "base/util/list.h"
#include "base/util/must.h"
#include "base/util/thread.h"
#include "tools/csi/nfs_call.h"
#include "tools/csi/nfs_gate.h"
#include "tools/csi/service.h"

#define GANESHA_PORT 2050
#define BACKLOG 128
#define BUFFER_BYTES (256u << 10)
#define CALL_MAX_BYTES (4u << 20) /* The kernel writes at most 1 MiB with one call. */
#define PROBE_BYTES 4096u
#define PROBE_INTERVAL_MS 2000u
#define STALL_MS 30000u /* A probe that takes so long makes the clients connect again. */
#define DRAIN_MS 20000u /* kubelet kills the pod after 30 seconds. */
#define PAUSE_MS 100u

/* RFC 5531, section 9. */
enum { RPC_CALL = 0, RPC_REPLY = 1, RPC_ACCEPTED = 0, RPC_SUCCESS = 0 };

/* RFC 8881, section 15.1. */
enum {
    NFS4ERR_IO = 5,
    NFS4ERR_NXIO = 6,
    NFS4ERR_ROFS = 30,
    NFS4ERR_STALE = 70,
    NFS4ERR_SERVERFAULT = 10006,
};

/* The start of a reply to COMPOUND, in network byte order. With AUTH_SYS, the verifier is empty.
 * A call has only the first two fields in common with it. */
struct rpc_header {
    uint32_t xid, message_type, reply_state;
    uint32_t verifier_flavor, verifier_bytes;
    uint32_t accept_state, nfs_status;
};

/* One direction of a connection. */
struct stream {
    int from_fd, to_fd;
    bool is_inside_record;
    uint64_t record_bytes; /* The fragments of the present record so far, with their marks. */
    char buffer[BUFFER_BYTES];
};

struct connection {
    struct list link;
    struct nfs_client *client;
    _Atomic int n_unanswered; /* The client's calls that the server has got. */
    struct stream from_client, from_server;
};

static struct {
    const char *directory, *nodes_path;
    _Atomic uint64_t probed_ms; /* When the last regular probe has ended. */
    _Atomic bool is_stopping;

    pthread_mutex_t lock; /* It protects the list. */
    struct list connections;
} relay = {.lock = PTHREAD_MUTEX_INITIALIZER, .connections = LIST_INIT(relay.connections)};

/* ---- the file system ---- */

/* A client may have deleted the file, or its directory. */
static int open_probe(void)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/probe", relay.directory);
    mkdir(relay.directory, 0755);
    return open(path, O_RDWR | O_CREAT | O_DIRECT | O_NOFOLLOW | O_CLOEXEC, 0600);
}

/* Returns 0 or an errno. The read fails on a fenced device, and the sync fails in a file system
 * that has aborted. */
static int probe(void)
{
    /* A full file system must still be served, because its users have to delete files. */
    FILE_FD fd = open_probe();
    if (fd < 0)
        return errno == EIO || errno == EROFS ? errno : 0;

    _Alignas(PROBE_BYTES) char block[PROBE_BYTES] = {0};
    ssize_t bytes = pread(fd, block, sizeof block, 0);
    if (bytes < 0)
        return errno;

    /* An empty file needs no device. If the disks are full, a later probe fills it. */
    if (bytes == 0)
        (void)!pwrite(fd, block, sizeof block, 0);
    return fdatasync(fd) < 0 ? errno : 0;
}

static void end_if_mount_has_failed(void)
{
    int error = probe();
    if (!error)
        return;

    log_error("the file system of %s has failed: %s; its node was fenced or the disks are full, so "
              "this server ends, and the clients wait for the next one",
              relay.directory, strerror(error));
    _exit(EXIT_FAILURE);
}

/* Locks and cached reads need no device, so a fenced server could go on without any error. */
static void *probe_regularly(void *unused)
{
    for (;; clock_sleep_ms(PROBE_INTERVAL_MS)) {
        end_if_mount_has_failed();
        relay.probed_ms = clock_now_ms();
    }
    return NULL;
}

/* Returns true if a reply has an error that a fenced or aborted file system could have caused. */
static bool may_come_from_failed_mount(const struct rpc_header *h)
{
    bool has_nfs_status = ntohl(h->reply_state) == RPC_ACCEPTED && h->verifier_bytes == 0 &&
                          ntohl(h->accept_state) == RPC_SUCCESS;

    switch (ntohl(h->nfs_status)) {
    case NFS4ERR_IO:
    case NFS4ERR_NXIO:
    case NFS4ERR_ROFS:
    case NFS4ERR_STALE:
    case NFS4ERR_SERVERFAULT:
        return has_nfs_status;
    default:
        return false;
    }
}

/* ---- one connection ---- */

/* All signals are blocked in these threads, so a call is short only if its connection has ended. */
static bool receive_all(int fd, void *data, size_t bytes)
{
    return bytes == 0 || recv(fd, data, bytes, MSG_WAITALL) == (ssize_t)bytes;
}

static bool send_all(int fd, const void *data, size_t bytes)
{
    return send(fd, data, bytes, MSG_NOSIGNAL) == (ssize_t)bytes;
}

/* Blocks forever if the relay is stopping. The call is counted first, so that the thread that stops
 * the relay cannot miss it. */
static void admit_call(struct connection *c)
{
    c->n_unanswered++;
    if (!relay.is_stopping)
        return;

    /* The client sends it again to the next server. */
    c->n_unanswered--;
    for (;;)
        pause();
}

/* Passes one fragment of an RPC record on. Returns false when the connection has ended. */
static bool pass_fragment(struct connection *c, struct stream *s)
{
    uint32_t mark;
    if (!receive_all(s->from_fd, &mark, sizeof mark))
        return false;

    size_t left_bytes = ntohl(mark) & ~NFS_LAST_FRAGMENT;
    s->record_bytes = (s->is_inside_record ? s->record_bytes : 0) + sizeof mark + left_bytes;
    if (s == &c->from_client && s->record_bytes > CALL_MAX_BYTES) {
        nfs_gate_refuse(c->client, NFS_TOO_LARGE);
        return false;
    }

    /* The mark is sent together with the first bytes, which saves a packet. */
    size_t bytes = min_u64(left_bytes, sizeof s->buffer - sizeof mark);
    memcpy(s->buffer, &mark, sizeof mark);
    if (!receive_all(s->from_fd, s->buffer + sizeof mark, bytes))
        return false;

    struct rpc_header header = {0};
    memcpy(&header, s->buffer + sizeof mark, min_u64(bytes, sizeof header));
    bool is_first = !s->is_inside_record;
    s->is_inside_record = !(ntohl(mark) & NFS_LAST_FRAGMENT);

    /* The server's callbacks and their replies go in the opposite directions. */
    bool is_call = is_first && s == &c->from_client && ntohl(header.message_type) == RPC_CALL;
    bool is_reply = is_first && s == &c->from_server && ntohl(header.message_type) == RPC_REPLY;
    if (is_call) {
        nfs_call_hide_secret(s->buffer + sizeof mark, bytes);
        admit_call(c);
    }

    /* If the file system has caused the error, the process ends before the client sees it. */
    if (is_reply && may_come_from_failed_mount(&header))
        end_if_mount_has_failed();

    bool is_open = send_all(s->to_fd, s->buffer, sizeof mark + bytes);
    while (is_open && (left_bytes -= bytes) > 0) {
        bytes = min_u64(left_bytes, sizeof s->buffer);
        is_open = receive_all(s->from_fd, s->buffer, bytes) && send_all(s->to_fd, s->buffer, bytes);
    }

    if (is_reply)
        c->n_unanswered--;
    return is_open;
}

/* This also wakes both threads of the connection. */
static void end_connection(const struct connection *c)
{
    shutdown(c->from_client.from_fd, SHUT_RDWR);
    shutdown(c->from_server.from_fd, SHUT_RDWR);
}

static void *pass_calls(void *user)
{
    struct connection *c = user;
    while (pass_fragment(c, &c->from_client))
        continue;

    end_connection(c);
    return NULL;
}

/* Returns when the connection has ended. It is in the list meanwhile, so that the main thread can
 * end it or wait for its calls. */
static void pass_both_directions(struct connection *c)
{
    pthread_t thread;
    if (pthread_create(&thread, NULL, pass_calls, c) != 0)
        return;

    pthread_mutex_lock(&relay.lock);
    list_push_back(&relay.connections, &c->link);
    pthread_mutex_unlock(&relay.lock);

    while (pass_fragment(c, &c->from_server))
        continue;
    end_connection(c);

    pthread_mutex_lock(&relay.lock);
    list_remove(&c->link);
    pthread_mutex_unlock(&relay.lock);
    pthread_join(thread, NULL);
}

static void enable(int fd, int level, int option)
{
    setsockopt(fd, level, option, &(int){1}, sizeof(int));
}

/* nfs-ganesha records each client with its address. Address translation gives a node another one
 * when the server moves, and the node would lose its locks. From here, it is always 127.0.0.1. */
static bool connect_to_server(int fd)
{
    struct sockaddr_in address = {.sin_family = AF_INET,
                                  .sin_port = htons(GANESHA_PORT),
                                  .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    return connect(fd, (struct sockaddr *)&address, sizeof address) == 0;
}

/* A client connects again by itself, so a failure here only closes its connection. */
static void serve_admitted(struct connection *c)
{
    int client_fd = c->from_client.from_fd;
    FILE_FD server_fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    c->from_client.to_fd = c->from_server.from_fd = server_fd;
    c->from_server.to_fd = client_fd;

    enable(server_fd, IPPROTO_TCP, TCP_NODELAY);
    enable(client_fd, IPPROTO_TCP, TCP_NODELAY);
    enable(client_fd, SOL_SOCKET, SO_KEEPALIVE);
    if (connect_to_server(server_fd))
        pass_both_directions(c);
}

static void free_connection(struct connection *c)
{
    nfs_gate_leave(c->client);
    close(c->from_client.from_fd);
    free(c);
}

static void *serve_connection(void *user)
{
    struct connection *c = user;
    if (nfs_gate_admit(c->client))
        serve_admitted(c);

    free_connection(c);
    return NULL;
}

/* ---- the listener ---- */

/* One socket of IPv6 serves both families, but a kernel may lack IPv6. Returns it, or -1. */
static int open_listener(void)
{
    union nfs_address address = {
        .v6 = {.sin6_family = AF_INET6, .sin6_port = htons(CSI_SHARE_PORT)}};
    int fd = socket(AF_INET6, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd >= 0) {
        setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &(int){0}, sizeof(int));
    } else {
        address.v4 = (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(CSI_SHARE_PORT)};
        fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    }

    enable(fd, SOL_SOCKET, SO_REUSEADDR);
    return bind(fd, &address.any, sizeof address) < 0 || listen(fd, BACKLOG) < 0 ? -1 : fd;
}

static void accept_client(int listener_fd)
{
    union nfs_address peer = {0};
    int fd = accept4(listener_fd, &peer.any, &(socklen_t){sizeof peer}, SOCK_CLOEXEC);
    if (fd < 0) {
        clock_sleep_ms(PAUSE_MS);
        return;
    }

    struct nfs_client *client = nfs_gate_enter(fd, &peer);
    if (!client) {
        close(fd);
        return;
    }

    struct connection *c = must_calloc(1, sizeof *c);
    c->client = client;
    c->from_client.from_fd = fd;
    if (thread_start(serve_connection, c) < 0)
        free_connection(c);
}

static void *accept_clients(void *listener_fd)
{
    for (;;)
        accept_client(*(int *)listener_fd);
    return NULL;
}

/* ---- the main thread ---- */

/* A node without a front end never learns of its fence, and its device only waits. A new connection
 * goes to the server that the Service names now, which may also be this one. */
static void disconnect_clients(void)
{
    log_warning("the file system of %s does not answer, so the clients must connect again",
                relay.directory);

    pthread_mutex_lock(&relay.lock);
    list_for_each(link, &relay.connections)
        end_connection(container_of(link, struct connection, link));
    pthread_mutex_unlock(&relay.lock);
}

static bool has_unanswered_calls(void)
{
    bool has_calls = false;
    pthread_mutex_lock(&relay.lock);
    list_for_each(link, &relay.connections)
        has_calls |= container_of(link, struct connection, link)->n_unanswered > 0;
    pthread_mutex_unlock(&relay.lock);
    return has_calls;
}

/* The next server does not know which calls this one has executed. A repeated rename would fail. */
static void drain(void)
{
    relay.is_stopping = true;
    uint64_t until_ms = clock_now_ms() + DRAIN_MS;
    while (has_unanswered_calls() && clock_now_ms() < until_ms)
        clock_sleep_ms(PAUSE_MS);

    /* The exit resets the connections, so the last replies need time to leave. */
    clock_sleep_ms(PAUSE_MS);
}

/* Follows the list of nodes, and disconnects the clients whenever no probe has ended for STALL_MS.
 */
static void watch_until_signal(const sigset_t *signals)
{
    uint64_t disconnected_ms = 0;
    while (sigtimedwait(signals, NULL, &(struct timespec){.tv_sec = 1}) < 0) {
        nfs_gate_update(relay.nodes_path);
        if (clock_now_ms() < max_u64(relay.probed_ms, disconnected_ms) + STALL_MS)
            continue;

        disconnect_clients();
        disconnected_ms = clock_now_ms();
    }
}

int nfs_relay_main(int argc, char **argv)
{
    static const struct command_line line = {
        .arguments = "DIRECTORY NODES",
        .arguments_max = 2,
        .help = "Relay the connections of an NFS server. DIRECTORY is in the exported file system, "
                "and gets a small file. The file NODES lists the admitted nodes. Only the Helm "
                "chart runs this command."};
    static char name[] = "qbd-csi relay";
    argv[0] = name;
    char **arguments = options_parse(&line, argc, argv);
    if (!arguments[0] || !arguments[1])
        options_fail("name a directory in the exported file system, and the list of nodes");
    relay.directory = arguments[0];
    relay.nodes_path = arguments[1];

    log_open(name, LOG_INFO);
    int err = nfs_gate_update(relay.nodes_path);
    if (err) {
        log_error("cannot read the list of nodes %s: %s", relay.nodes_path, strerror(-err));
        return EXIT_FAILURE;
    }

    file_raise_limit();
    end_if_mount_has_failed();
    relay.probed_ms = clock_now_ms();

    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGTERM);
    sigprocmask(SIG_BLOCK, &signals, NULL);

    int listener_fd = open_listener();
    err = listener_fd < 0 ? -errno : thread_start(probe_regularly, NULL);
    if (!err)
        err = thread_start(accept_clients, &listener_fd);
    if (err) {
        log_error("cannot serve port %d: %s", CSI_SHARE_PORT, strerror(-err));
        return EXIT_FAILURE;
    }

    watch_until_signal(&signals);
    drain();
    _exit(EXIT_SUCCESS); /* The other threads still run. */
}
