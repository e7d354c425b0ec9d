/* SPDX-License-Identifier: Apache-2.0 */
/* See address.h. */
#include "manager/http/address.h"

#include <arpa/inet.h>

static struct in6_addr mapped(struct in_addr v4)
{
    return (struct in6_addr){.s6_addr32 = {0, 0, htonl(0xffff), v4.s_addr}};
}

bool http_address_parse(const char *text, struct in6_addr *ret)
{
    struct in_addr v4;
    if (inet_pton(AF_INET, text, &v4) != 1)
        return inet_pton(AF_INET6, text, ret) == 1;
    *ret = mapped(v4);
    return true;
}

struct in6_addr http_address_of(int fd, bool peer)
{
    union {
        struct sockaddr_in6 v6;
        struct sockaddr_in v4;
        struct sockaddr any;
    } a = {0};
    socklen_t len = sizeof a;
    (void)(peer ? getpeername(fd, &a.any, &len) : getsockname(fd, &a.any, &len));
    return a.any.sa_family == AF_INET ? mapped(a.v4.sin_addr) : a.v6.sin6_addr;
}

void http_address_format(struct in6_addr a, char ret[INET6_ADDRSTRLEN])
{
    bool is_v4 = IN6_IS_ADDR_V4MAPPED(&a);
    inet_ntop(is_v4 ? AF_INET : AF_INET6, a.s6_addr + (is_v4 ? 12 : 0), ret, INET6_ADDRSTRLEN);
}

void http_address_format_caller(struct in6_addr a, char ret[INET6_ADDRSTRLEN])
{
    if (!IN6_IS_ADDR_V4MAPPED(&a))
        memset(a.s6_addr + 8, 0, 8);
    http_address_format(a, ret);
}
