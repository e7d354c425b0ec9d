/* SPDX-License-Identifier: Apache-2.0 */
/* See tunnel.h. Each direction has a thread. */
#include "tools/lib/transfer/tunnel.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/uring/name_cache.h"
#include "base/util/file.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/thread.h"
#include "tools/lib/admin/stream.h"

#define CONNECT_MS 5000
#define CHUNK_BYTES (128u << 10)

struct direction {
    int from, to;
};

static bool send_all(int fd, const char *data, size_t len)
{
    for (ssize_t n; len > 0; data += n, len -= (size_t)n)
        if ((n = send(fd, data, len, MSG_NOSIGNAL)) < 0)
            return false;
    return true;
}

/* The end of one direction also ends the other one, because a dead peer would never end it. */
static void *copy_bytes(void *arg)
{
    const struct direction *d = arg;
    char chunk[CHUNK_BYTES];
    ssize_t n;
    do
        n = recv(d->from, chunk, sizeof chunk, 0);
    while (n > 0 && send_all(d->to, chunk, (size_t)n));

    shutdown(d->from, SHUT_RDWR);
    shutdown(d->to, SHUT_RDWR);
    return NULL;
}

/* Takes over `arg`, which leads from the listener to the front end. */
static void *run_tunnel(void *arg)
{
    struct direction *ends = arg;
    FILE_FD listener = ends->from;
    FILE_FD server = ends->to;
    free(ends);

    bool is_called = poll(&(struct pollfd){.fd = listener, .events = POLLIN}, 1, CONNECT_MS) > 0;
    FILE_FD client = is_called ? accept4(listener, NULL, NULL, SOCK_CLOEXEC) : -1;
    shutdown(listener, SHUT_RDWR);

    struct direction requests = {client, server}, replies = {server, client};
    pthread_t other;
    if (client < 0 || pthread_create(&other, NULL, copy_bytes, &replies) != 0)
        return NULL;

    setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    copy_bytes(&requests);
    pthread_join(other, NULL);
    return NULL;
}

/* Owns `server` if it succeeds. Returns the port, or -errno. */
static int start_tunnel(int server)
{
    struct sockaddr_in own = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    struct direction *ends = must_calloc(1, sizeof *ends);
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    *ends = (struct direction){fd, server};

    bool listens = fd >= 0 && bind(fd, (struct sockaddr *)&own, sizeof own) == 0 &&
                   listen(fd, 1) == 0 &&
                   getsockname(fd, (struct sockaddr *)&own, &(socklen_t){sizeof own}) == 0;
    int err = listens ? thread_start(run_tunnel, ends) : -errno;
    if (!err)
        return ntohs(own.sin_port);

    file_close(&fd);
    free(ends);
    return err;
}

int tunnel_route(const char *address, char ret[ADDRESS_MAX_BYTES], struct why *why)
{
    struct host_port parts;
    struct name_ips ips;
    bool is_tcp = !parse_unix_path(address) && parse_host_port(address, &parts) == 0;
    if (!is_tcp || name_cache_resolve(parts.host, &ips) < 0 || !ips.is_saved) {
        snprintf(ret, ADDRESS_MAX_BYTES, "%s", address);
        return 0;
    }

    struct stream server;
    if (stream_open(&server, address, clock_now_ms() + CONNECT_MS, why) < 0)
        return -1;

    int port = start_tunnel(server.fd);
    if (port < 0) {
        stream_close(&server);
        return why_set(why, "cannot listen on localhost: %s", error_text(port));
    }

    parse_join_host_port(ret, "localhost", (unsigned)port);
    return 0;
}
