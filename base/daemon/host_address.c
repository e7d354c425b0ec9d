/* SPDX-License-Identifier: Apache-2.0 */
/* See host_address.h. */
#include "base/daemon/host_address.h"

#include <arpa/inet.h>
#include <ifaddrs.h>
#include <linux/if_addr.h>
#include <net/if.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/uring/uring.h"
#include "base/util/parse.h"

union ip {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

static bool is_v4(const union ip *ip)
{
    return ip->any.sa_family == AF_INET;
}

/* Returns false for a host name or a unix socket. */
static bool parse_ip(const char *address, union ip *ret)
{
    struct host_port parts;
    if (parse_host_port(address, &parts) < 0)
        return false;

    *ret = (union ip){.v6.sin6_family = parts.is_v6 ? AF_INET6 : AF_INET};
    return parts.is_v6 ? inet_pton(AF_INET6, parts.host, &ret->v6.sin6_addr)
                       : inet_pton(AF_INET, parts.host, &ret->v4.sin_addr);
}

static void set_ip(char address[ADDRESS_MAX_BYTES], const union ip *ip)
{
    struct host_port parts;
    if (parse_host_port(address, &parts) < 0)
        return;

    inet_ntop(ip->any.sa_family, is_v4(ip) ? (const void *)&ip->v4.sin_addr : &ip->v6.sin6_addr,
              parts.host, sizeof parts.host);
    parse_join_host_port(address, parts.host, parts.port);
}

void host_address_to_wildcard(char address[ADDRESS_MAX_BYTES])
{
    set_ip(address, &(union ip){.v6.sin6_family = address[0] == '[' ? AF_INET6 : AF_INET});
}

/* Returns false unless the interface has an address of this family. */
static bool interface_ip(const struct ifaddrs *i, int family, union ip *ret)
{
    if (!i->ifa_addr || i->ifa_addr->sa_family != family)
        return false;
    memcpy(ret, i->ifa_addr, family == AF_INET ? sizeof ret->v4 : sizeof ret->v6);
    return true;
}

static bool host_has(const struct ifaddrs *interfaces, const union ip *ip)
{
    union ip own;

    /* A host has all of 127.0.0.0/8, although its interface lists only one of these addresses. */
    if (is_v4(ip) && ntohl(ip->v4.sin_addr.s_addr) >> IN_CLASSA_NSHIFT == IN_LOOPBACKNET)
        return true;

    for (const struct ifaddrs *i = interfaces; i; i = i->ifa_next)
        if (interface_ip(i, ip->any.sa_family, &own) &&
            (is_v4(ip) ? own.v4.sin_addr.s_addr == ip->v4.sin_addr.s_addr
                       : IN6_ARE_ADDR_EQUAL(&own.v6.sin6_addr, &ip->v6.sin6_addr)))
            return true;
    return false;
}

bool host_address_is_foreign(const char *address)
{
    struct ifaddrs *interfaces;
    union ip ip;
    if (!parse_ip(address, &ip) || getifaddrs(&interfaces) < 0)
        return false;

    bool is_own = host_has(interfaces, &ip);
    freeifaddrs(interfaces);
    return !is_own;
}

/* Connecting a UDP socket selects a route and sends nothing. */
static bool source_of_route(const union ip *to, union ip *ret)
{
    socklen_t len = sizeof *ret;
    int fd = socket(to->any.sa_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return false;

    uring_prefer_stable_source(fd);
    bool found = connect(fd, &to->any, sizeof *to) == 0 && getsockname(fd, &ret->any, &len) == 0;
    close(fd);
    return found;
}

/* Finds this host's source address on the route to a replica of another host. */
static bool find_by_route(const struct book *book, const char *host, int family, union ip *ret)
{
    struct node n;
    union ip peer;

    for (uint32_t cursor = 0; book_next(book, ROLE_REPLICA, &cursor, &n);) {
        if (strcmp(n.host, host) == 0 || !parse_ip(n.address, &peer))
            continue;
        if (peer.any.sa_family == family && source_of_route(&peer, ret))
            return true;
    }
    return false;
}

/* Returns true for an IPv6 address that will soon expire. getifaddrs() does not tell that. */
static bool is_short_lived(const struct in6_addr *ip)
{
    char wanted[2 * sizeof *ip + 1], listed[sizeof wanted], flags[9];
    for (size_t i = 0; i < sizeof *ip; i++)
        snprintf(wanted + 2 * i, 3, "%02x", ip->s6_addr[i]);

    FILE *f = fopen("/proc/self/net/if_inet6", "re");
    if (!f)
        return false;

    bool is_listed = false;
    while (!is_listed && fscanf(f, "%32s %*s %*s %*s %8s %*s", listed, flags) == 2)
        is_listed = strcmp(listed, wanted) == 0;
    fclose(f);
    return is_listed && (strtoul(flags, NULL, 16) & (IFA_F_TEMPORARY | IFA_F_DEPRECATED));
}

/* Takes a short-lived address only if the host has no other. */
static bool find_any(const struct ifaddrs *interfaces, int family, union ip *ret)
{
    bool is_found = false;
    union ip ip;

    for (const struct ifaddrs *i = interfaces; i; i = i->ifa_next) {
        bool is_usable = (i->ifa_flags & (IFF_RUNNING | IFF_LOOPBACK)) == IFF_RUNNING;
        if (!is_usable || !interface_ip(i, family, &ip))
            continue;
        if (!is_v4(&ip) && IN6_IS_ADDR_LINKLOCAL(&ip.v6.sin6_addr))
            continue;

        *ret = ip;
        is_found = true;
        if (is_v4(&ip) || !is_short_lived(&ip.v6.sin6_addr))
            break;
    }
    return is_found;
}

void host_address_follow(const struct book *book, const struct node *configured, struct node *self)
{
    struct ifaddrs *interfaces;
    union ip ip;
    if (!parse_ip(configured->address, &ip) || getifaddrs(&interfaces) < 0)
        return;

    int family = ip.any.sa_family;

    /* Each step leaves its candidate in `ip`. The header gives the order. */
    bool is_found = host_has(interfaces, &ip) || find_by_route(book, self->host, family, &ip);
    if (!is_found)
        is_found = parse_ip(self->address, &ip) && host_has(interfaces, &ip);
    if (!is_found)
        is_found = find_any(interfaces, family, &ip);

    if (is_found) {
        set_ip(self->address, &ip);
        set_ip(self->client_address, &ip);
    }

    freeifaddrs(interfaces);
}

void host_address_set(struct node *n, const char *ip)
{
    struct host_port parts;
    if (parse_host_port(n->address, &parts) == 0)
        parse_join_host_port(n->address, ip, parts.port);
    if (parse_host_port(n->client_address, &parts) == 0)
        parse_join_host_port(n->client_address, ip, parts.port);
}

void host_address_move_others(struct book *book, const struct node *self)
{
    struct host_port from, to, other;
    struct node n;

    if (!book_find(book, &self->identity, &n) || parse_host_port(n.address, &from) < 0)
        return;
    if (parse_host_port(self->address, &to) < 0 || strcmp(from.host, to.host) == 0)
        return;

    for (uint32_t i = 0; book_get(book, i, &n); i++) {
        bool is_on_this_host = !(n.flags & NODE_REMOVED) && strcmp(n.host, self->host) == 0;
        if (is_on_this_host && parse_host_port(n.address, &other) == 0 &&
            strcmp(other.host, from.host) == 0) {
            host_address_set(&n, to.host);
            book_publish(book, &n);
        }
    }
}
