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

#include "base/uring/name_cache.h"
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

/* Returns 0, -ENOMEM, or -EINVAL if `ip` is no IP address. */
static int append_ip(struct addresses *to, const char *ip, unsigned port)
{
    char service[8];
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM,
                             .ai_flags = AI_NUMERICHOST | AI_NUMERICSERV};
    struct addrinfo *found;

    snprintf(service, sizeof service, "%u", port);
    int r = getaddrinfo(ip, service, &hints, &found);
    if (r != 0)
        return r == EAI_MEMORY ? -ENOMEM : -EINVAL;

    memcpy(&to->a[to->n], found->ai_addr, found->ai_addrlen);
    to->len[to->n++] = found->ai_addrlen;
    freeaddrinfo(found);
    return 0;
}

static int append_name(struct addresses *to, const struct host_port *name)
{
    struct name_ips ips;
    int err = name_cache_resolve(name->host, &ips);
    if (err)
        return err;

    for (unsigned i = 0; i < ips.n && to->n < ADDRESSES_MAX; i++)
        err = append_ip(to, ips.ip[i], name->port);
    return to->n > 0 ? 0 : err;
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

    if (path)
        return parse_unix(path, ret);
    if (io_is_local_address(s))
        return parse_local(s, ret);

    if (parse_host_port(s, &parts) < 0 || (parts.port == 0 && use != ADDRESS_LISTEN))
        return -EINVAL;

    ret->n = 0;
    int err = append_ip(ret, parts.host, parts.port);
    if (err != -EINVAL || parts.is_v6)
        return err;
    return use == ADDRESS_AT_ONCE ? -EAGAIN : append_name(ret, &parts);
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

void uring_prefer_stable_source(int fd)
{
    enum { PREFER_PUBLIC = 2 }; /* RFC 5014. The C library's headers lack this constant. */
    (void)setsockopt(fd, IPPROTO_IPV6, IPV6_ADDR_PREFERENCES, &(int){PREFER_PUBLIC}, sizeof(int));
}

/* Creates a blocking socket. The ring polls such a socket, but reports EAGAIN at once for a
 * non-blocking socket. */
int address_socket(const struct sockaddr *sa)
{
    int fd = socket(sa->sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return -errno;

    if (sa->sa_family == AF_INET6)
        uring_prefer_stable_source(fd);
    return fd;
}
