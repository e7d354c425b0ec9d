/* SPDX-License-Identifier: Apache-2.0 */
/* See address.h. */
#include "tools/qbd/setup/address.h"

#include <errno.h>
#include <netdb.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/daemon/host_address.h"
#include "base/io/error.h"
#include "base/util/text.h"

#define PORTS_TRIED 1000

static void join_address(char ret[ADDRESS_MAX_BYTES], const char *ip, int port)
{
    memset(ret, 0, ADDRESS_MAX_BYTES);
    snprintf(ret, ADDRESS_MAX_BYTES, strchr(ip, ':') ? "[%.95s]:%d" : "%.95s:%d", ip, port);
}

static const char *wildcard(bool v6)
{
    return v6 ? "::" : "0.0.0.0";
}

/* Returns 0 or an error of io_listen(). */
static int try_bind(const char *ip, int port)
{
    char service[16];
    struct addrinfo hints = {.ai_family = strchr(ip, ':') ? AF_INET6 : AF_INET,
                             .ai_socktype = SOCK_STREAM},
                    *found;
    snprintf(service, sizeof service, "%d", port);
    if (getaddrinfo(ip, service, &hints, &found) != 0)
        return -ENXIO;
    int on = 1, fd = socket(found->ai_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    bool bound = fd >= 0 && setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) == 0 &&
                 bind(fd, found->ai_addr, found->ai_addrlen) == 0;
    int err = bound ? 0 : -errno;
    if (fd >= 0)
        close(fd);
    freeaddrinfo(found);
    return err;
}

static void follow(const struct host *h, const struct book *book, const char *ip,
                   char ret[HOST_IP_MAX])
{
    struct node configured = {0};
    TEXT_SET(configured.host, h->name);
    join_address(configured.address, ip, PORT_API);
    struct node found = configured;
    host_address_follow(book, &configured, &found);
    bool v6 = found.address[0] == '[';
    found.address[strcspn(found.address, v6 ? "]" : ":")] = 0;
    text_set(ret, found.address + v6, HOST_IP_MAX);
}

void address_current_ip(const struct host *h, const struct book *book, char ret[HOST_IP_MAX])
{
    if (h->fixed_address)
        text_set(ret, h->ip, HOST_IP_MAX);
    else
        follow(h, book, h->ip, ret);
}

int address_choose_ip(struct host *h, const char *peer, struct why *why)
{
    if (!h->ip[0]) {
        struct book *book = book_new(&h->cluster);
        struct node other = {.identity.b = {1}, .role = ROLE_REPLICA};
        TEXT_SET(other.address, peer ? peer : "");
        book_publish(book, &other);
        follow(h, book, wildcard(other.address[0] == '['), h->ip);
        book_free(book);
    }
    if (strcmp(h->ip, wildcard(strchr(h->ip, ':'))) == 0)
        return because(why, "the address at which other hosts reach this host is not known; give "
                            "it with --address");
    int err = try_bind(h->ip, 0);
    if (err)
        return because(why,
                       "cannot use the address %s: %s; --address must be an address of this host, "
                       "without a port",
                       h->ip, error_text_listen(err));
    /* A cluster on loopback addresses must not be reachable from the network. */
    if (strncmp(h->ip, "127.", 4) == 0 || strcmp(h->ip, "::1") == 0 ||
        strcmp(h->ip, "localhost") == 0)
        h->fixed_address = true;
    return 0;
}

/* A daemon of this host keeps its port when the host's address changes. */
static bool collides(const char *address, const char *other, bool same_host)
{
    const char *port = strrchr(other, ':');
    return same_host ? port && strcmp(port, strrchr(address, ':')) == 0
                     : strcmp(address, other) == 0;
}

static bool is_in_book(const struct host *h, const struct book *book, const char *address)
{
    struct node n;
    for (uint32_t i = 0; book_get(book, i, &n); i++) {
        bool same_host = strcmp(n.host, h->name) == 0;
        if (!(n.flags & NODE_REMOVED) && (collides(address, n.address, same_host) ||
                                          collides(address, n.client_address, same_host)))
            return true;
    }
    return false;
}

int address_choose_port(const struct host *h, const struct book *book, int first,
                        char ret[ADDRESS_MAX_BYTES], struct why *why)
{
    char ip[HOST_IP_MAX];
    int err = -EADDRINUSE;
    address_current_ip(h, book, ip);
    for (int port = first; port < first + PORTS_TRIED && err == -EADDRINUSE; port++) {
        join_address(ret, ip, port);
        if (!is_in_book(h, book, ret))
            err = try_bind(h->fixed_address ? ip : wildcard(strchr(ip, ':')), port);
        if (!err)
            return port;
    }
    return because(why, "cannot find a free port on %s from %d on: %s", ip, first,
                   error_text_listen(err));
}
