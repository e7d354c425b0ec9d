/* SPDX-License-Identifier: Apache-2.0 */
/* See nfs_relay.h.
 *
 * Invariant: no client gets an error that a fenced or aborted file system has caused. The process
 * ends instead, and the clients repeat their requests at the next server. */
#include "tools/csi/nfs_relay.h"

#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/log/log.h"
#include "base/util/must.h"
#include "base/util/thread.h"
#include "tools/csi/service.h"

#define GANESHA_PORT 2050
#define BACKLOG 128
#define BUFFER_BYTES (256u << 10)
#define PROBE_BYTES 4096u
#define PROBE_INTERVAL_MS 2000u
#define ACCEPT_PAUSE_MS 100u

/* RFC 5531, sections 9 and 11. */
#define LAST_FRAGMENT 0x80000000u
enum { RPC_REPLY = 1, RPC_ACCEPTED = 0, RPC_SUCCESS = 0 };

/* RFC 8881, section 15.1. */
enum {
    NFS4ERR_IO = 5,
    NFS4ERR_NXIO = 6,
    NFS4ERR_ROFS = 30,
    NFS4ERR_STALE = 70,
    NFS4ERR_SERVERFAULT = 10006,
};

/* The start of a reply to COMPOUND, in network byte order. With AUTH_SYS, the verifier is empty. */
struct reply_header {
    uint32_t xid, message_type, reply_state;
    uint32_t verifier_flavor, verifier_bytes;
    uint32_t accept_state, nfs_status;
};

struct connection {
    int client_fd, server_fd;
    char requests[BUFFER_BYTES], replies[BUFFER_BYTES];
};

static const char *export_dir;
static int probe_fd = -1; /* It stays -1 if the file system has no room for the file. */

/* ---- the file system ---- */

static _Noreturn void end_for_failed_mount(int error)
{
    log_error("the file system in %s has failed: %s; its node was fenced or the disks are full, so "
              "this server ends, and the clients wait for the next one",
              export_dir, strerror(error));
    _exit(EXIT_FAILURE);
}

/* The file has no name, so that no client can delete it. A full file system must still be served,
 * because its users have to delete files. */
static void create_probe(void)
{
    probe_fd = open(export_dir, O_TMPFILE | O_RDWR | O_DIRECT | O_CLOEXEC, 0600);
    if (probe_fd < 0 && (errno == EIO || errno == EROFS))
        end_for_failed_mount(errno);

    _Alignas(PROBE_BYTES) static const char zeros[PROBE_BYTES];
    if (probe_fd < 0 || pwrite(probe_fd, zeros, sizeof zeros, 0) < 0)
        log_warning("cannot write a file in %s, so clients may get I/O errors after a fence: %s",
                    export_dir, strerror(errno));
}

/* The read fails on a fenced device, and the sync fails in a file system that has aborted. */
static void end_if_mount_has_failed(void)
{
    _Alignas(PROBE_BYTES) char block[PROBE_BYTES];
    if (probe_fd >= 0 && (pread(probe_fd, block, sizeof block, 0) < 0 || fdatasync(probe_fd) < 0))
        end_for_failed_mount(errno);
}

/* Locks and cached reads need no device, so a fenced server could go on without any error. */
static void *probe_regularly(void *unused)
{
    for (;; clock_sleep_ms(PROBE_INTERVAL_MS))
        end_if_mount_has_failed();
    return NULL;
}

static bool may_come_from_failed_mount(const struct reply_header *h)
{
    bool has_nfs_status = ntohl(h->message_type) == RPC_REPLY &&
                          ntohl(h->reply_state) == RPC_ACCEPTED && h->verifier_bytes == 0 &&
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

/* Passes one fragment of an RPC record to the client. Returns false when the connection ends. */
static bool pass_reply_fragment(struct connection *c, bool *is_first)
{
    uint32_t mark;
    if (!receive_all(c->server_fd, &mark, sizeof mark))
        return false;

    /* The mark is sent together with the first bytes, which saves a packet. */
    size_t left_bytes = ntohl(mark) & ~LAST_FRAGMENT;
    size_t bytes = min_u64(left_bytes, sizeof c->replies - sizeof mark);
    memcpy(c->replies, &mark, sizeof mark);
    if (!receive_all(c->server_fd, c->replies + sizeof mark, bytes))
        return false;

    struct reply_header header;
    if (*is_first && bytes >= sizeof header) {
        memcpy(&header, c->replies + sizeof mark, sizeof header);
        if (may_come_from_failed_mount(&header))
            end_if_mount_has_failed();
    }
    *is_first = ntohl(mark) & LAST_FRAGMENT;

    bool is_open = send_all(c->client_fd, c->replies, sizeof mark + bytes);
    while (is_open && (left_bytes -= bytes) > 0) {
        bytes = min_u64(left_bytes, sizeof c->replies);
        is_open = receive_all(c->server_fd, c->replies, bytes) &&
                  send_all(c->client_fd, c->replies, bytes);
    }
    return is_open;
}

/* This also wakes the thread of the other direction. */
static void end_connection(const struct connection *c)
{
    shutdown(c->client_fd, SHUT_RDWR);
    shutdown(c->server_fd, SHUT_RDWR);
}

static void *pass_requests(void *user)
{
    struct connection *c = user;
    for (;;) {
        ssize_t bytes = recv(c->client_fd, c->requests, sizeof c->requests, 0);
        if (bytes <= 0 || !send_all(c->server_fd, c->requests, (size_t)bytes))
            break;
    }

    end_connection(c);
    return NULL;
}

static void enable(int fd, int level, int option)
{
    setsockopt(fd, level, option, &(int){1}, sizeof(int));
}

/* nfs-ganesha records each client with its address. Address translation gives a node another one
 * when the server moves, and the node would lose its locks. From here, it is always 127.0.0.1. */
static bool connect_to_server(struct connection *c)
{
    struct sockaddr_in address = {.sin_family = AF_INET,
                                  .sin_port = htons(GANESHA_PORT),
                                  .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    c->server_fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

    enable(c->server_fd, IPPROTO_TCP, TCP_NODELAY);
    enable(c->client_fd, IPPROTO_TCP, TCP_NODELAY);
    enable(c->client_fd, SOL_SOCKET, SO_KEEPALIVE);
    return connect(c->server_fd, (struct sockaddr *)&address, sizeof address) == 0;
}

/* A client connects again by itself, so a failure here only closes its connection. */
static void *serve_connection(void *user)
{
    struct connection *c = user;
    pthread_t thread;
    if (connect_to_server(c) && pthread_create(&thread, NULL, pass_requests, c) == 0) {
        for (bool is_first = true; pass_reply_fragment(c, &is_first);)
            continue;
        end_connection(c);
        pthread_join(thread, NULL);
    }

    close(c->client_fd);
    close(c->server_fd);
    free(c);
    return NULL;
}

/* ---- the listener ---- */

union address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

/* One socket of IPv6 serves both families, but a kernel may lack IPv6. Returns it, or -1. */
static int open_listener(void)
{
    union address address = {.v6 = {.sin6_family = AF_INET6, .sin6_port = htons(CSI_SHARE_PORT)}};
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
    union address peer = {0};
    int fd = accept4(listener_fd, &peer.any, &(socklen_t){sizeof peer}, SOCK_CLOEXEC);
    if (fd < 0) {
        clock_sleep_ms(ACCEPT_PAUSE_MS);
        return;
    }

    /* The NetworkPolicy admits whole nodes, and only root on a node can use a low port. */
    uint16_t port = ntohs(peer.any.sa_family == AF_INET ? peer.v4.sin_port : peer.v6.sin6_port);
    if (port >= IPPORT_RESERVED) {
        close(fd);
        return;
    }

    struct connection *c = must_calloc(1, sizeof *c);
    c->client_fd = fd;
    if (thread_start(serve_connection, c) < 0) {
        close(fd);
        free(c);
    }
}

int nfs_relay_main(int argc, char **argv)
{
    static const struct command_line line = {
        .arguments = "DIRECTORY",
        .arguments_max = 1,
        .help = "Relay the connections of an NFS server that exports DIRECTORY. Only the Helm "
                "chart runs this command."};
    static char name[] = "qbd-csi relay";
    argv[0] = name;
    export_dir = options_parse(&line, argc, argv)[0];
    if (!export_dir)
        options_fail("name the exported directory");

    log_open(argv[0], LOG_INFO);
    create_probe();

    int listener_fd = open_listener();
    int err = listener_fd < 0 ? -errno : thread_start(probe_regularly, NULL);
    if (err) {
        log_error("cannot serve port %d: %s", CSI_SHARE_PORT, strerror(-err));
        return EXIT_FAILURE;
    }

    for (;;)
        accept_client(listener_fd);
}
