/* SPDX-License-Identifier: Apache-2.0 */
/* Converts "unix:PATH", "HOST:PORT" and "[v6]:PORT" to socket addresses and back. */
#include "base/uring/uring_internal.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/util/parse.h"

static int parse_unix(const char *path, struct addresses *ret)
{
    size_t n = strlen(path);
    if (n == 0)
        return -EINVAL;
    if (n >= sizeof ret->a[0].un.sun_path)
        return -ENAMETOOLONG;

    memset(&ret->a[0].un, 0, sizeof ret->a[0].un);
    ret->a[0].un.sun_family = AF_UNIX;
    memcpy(ret->a[0].un.sun_path, path, n + 1);
    ret->len[0] = sizeof ret->a[0].un;
    ret->n = 1;
    return 0;
}

/* The name follows a NUL, which takes the place of the prefix's colon (see local.c). */
static int parse_local(const char *address, struct addresses *ret)
{
    const char *name = strchr(address, ':');
    int err = parse_unix(name, ret);
    ret->a[0].un.sun_path[0] = 0;
    ret->len[0] = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + strlen(name));
    return err;
}

/* The codes differ from those of connect(), so that a failed lookup is never reported as a fault of
 * the network. */
static int lookup_error(int gai_error, int system_error)
{
    /* glibc reports an unknown name when it had no descriptor to read /etc/hosts or to ask a name
     * server. */
    bool lacks_descriptor = system_error == EMFILE || system_error == ENFILE;
    bool has_system_error = gai_error == EAI_SYSTEM && system_error != 0 && system_error != EAGAIN;
    if (lacks_descriptor || has_system_error)
        return -system_error;
    if (gai_error == EAI_MEMORY)
        return -ENOMEM;

    bool has_no_answer = gai_error == EAI_AGAIN || gai_error == EAI_FAIL || gai_error == EAI_SYSTEM;
    return has_no_answer ? -EREMOTEIO : -ENXIO;
}

bool address_is_unusable(int err)
{
    return err == -EAFNOSUPPORT || err == -EADDRNOTAVAIL || err == -ENETUNREACH;
}

/* The errors are those of io_listen(). */
int address_parse(const char *s, enum address_use use, struct addresses *ret)
{
    const char *path = parse_unix_path(s);
    struct host_port parts;
    char port[8];

    if (path)
        return parse_unix(path, ret);
    if (io_is_local_address(s))
        return parse_local(s, ret);

    if (parse_host_port(s, &parts) < 0 || (parts.port == 0 && use != ADDRESS_LISTEN))
        return -EINVAL;

    snprintf(port, sizeof port, "%u", parts.port);

    /* Try a numeric address first. A name lookup waits for a name server, which should happen
     * only if the operator wrote a name. */
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM,
                             .ai_flags = AI_NUMERICHOST | AI_NUMERICSERV |
                                         (use == ADDRESS_LISTEN ? AI_PASSIVE : 0)};
    struct addrinfo *found;
    int r = getaddrinfo(parts.host, port, &hints, &found);
    if (r == EAI_NONAME && !parts.is_v6) {
        if (use == ADDRESS_AT_ONCE)
            return -EAGAIN;

        hints.ai_flags &= ~AI_NUMERICHOST;
        errno = 0;
        r = getaddrinfo(parts.host, port, &hints, &found);
        if (r != 0)
            return lookup_error(r, errno);
    }
    if (r != 0)
        return r == EAI_MEMORY ? -ENOMEM : -EINVAL;

    ret->n = 0;
    for (struct addrinfo *a = found; a && ret->n < ADDRESSES_MAX; a = a->ai_next) {
        if (a->ai_addrlen > sizeof ret->a[0] ||
            (a->ai_family != AF_INET && a->ai_family != AF_INET6))
            continue;
        memcpy(&ret->a[ret->n], a->ai_addr, a->ai_addrlen);
        ret->len[ret->n++] = a->ai_addrlen;
    }

    freeaddrinfo(found);
    return ret->n ? 0 : -EINVAL;
}

void address_format(const struct sockaddr *sa, char to[112])
{
    char host[INET6_ADDRSTRLEN] = "?";
    switch (sa->sa_family) {
    case AF_UNIX:
        snprintf(to, 112, "unix:%.106s", ((const struct sockaddr_un *)(const void *)sa)->sun_path);
        break;
    case AF_INET: {
        const struct sockaddr_in *in = (const void *)sa;
        inet_ntop(AF_INET, &in->sin_addr, host, sizeof host);
        snprintf(to, 112, "%s:%u", host, (unsigned)ntohs(in->sin_port));
        break;
    }
    case AF_INET6: {
        const struct sockaddr_in6 *in6 = (const void *)sa;
        inet_ntop(AF_INET6, &in6->sin6_addr, host, sizeof host);
        snprintf(to, 112, "[%s]:%u", host, (unsigned)ntohs(in6->sin6_port));
        break;
    }
    default:
        snprintf(to, 112, "?");
    }
}

/* Creates a blocking socket. The ring polls such a socket, but reports EAGAIN at once for a
 * non-blocking socket. */
int address_socket(const struct sockaddr *sa)
{
    int fd = socket(sa->sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    return fd < 0 ? -errno : fd;
}
