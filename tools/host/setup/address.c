/* SPDX-License-Identifier: Apache-2.0 */
/* See address.h. */
#include "tools/host/setup/address.h"

#include <errno.h>
#include <netdb.h>
#include <stdlib.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/daemon/host_address.h"
#include "base/io/error.h"
#include "base/uring/name_cache.h"
#include "base/util/file.h"
#include "base/util/parse.h"
#include "base/util/text.h"

/* The first ports that are tried. All ports are below the ephemeral range, so that no outgoing
 * connection takes the port of a stopped daemon. */
enum { PORT_API = ADDRESS_PORT_API, PORT_FRONTEND = 7402, PORT_DISK = 7410, PORT_NBD = 10809 };
/* A local cluster avoids the ports on which a real host listens with all its addresses. */
#define PORT_LOCAL_OFFSET 2000u
#define PORTS_TRIED 1000
#define PORTS_RANDOM 20000
/* The kernel closes the sockets of a killed daemon a moment after its process has ended. */
#define RELEASE_WAIT_MS 2000u

static const char *wildcard(bool v6)
{
    return v6 ? "::" : "0.0.0.0";
}

/* Gives an IP address itself, or the first IPv4 address of a name. Returns false without one. */
static bool find_ip(const char *host, char ret[NAME_IP_BYTES])
{
    struct name_ips ips;
    if (name_cache_resolve(host, &ips) < 0)
        return false;

    for (unsigned i = 0; i < ips.n; i++) {
        text_set(ret, ips.ip[i], NAME_IP_BYTES);
        if (strchr(host, ':') || !strchr(ret, ':'))
            return true;
    }
    return false;
}

/* Returns 0 or an error of io_listen(). */
static int try_bind(const char *host, unsigned port)
{
    char ip[NAME_IP_BYTES], service[16];
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_NUMERICHOST}, *found;
    snprintf(service, sizeof service, "%u", port);
    if (!find_ip(host, ip) || getaddrinfo(ip, service, &hints, &found) != 0)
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

/* Gets the address that a daemon would publish if it were configured with `ip`. */
static void find_published_ip(const struct host *h, const struct book *book, const char *ip,
                              char ret[HOST_IP_MAX])
{
    struct node configured = {0};
    TEXT_SET(configured.host, h->name);
    parse_join_host_port(configured.address, ip, PORT_API);

    struct node found = configured;
    host_address_follow(book, &configured, &found);
    struct host_port parts;
    text_set(ret, parse_host_port(found.address, &parts) == 0 ? parts.host : ip, HOST_IP_MAX);
}

void address_current_ip(const struct host *h, const struct book *book, char ret[HOST_IP_MAX])
{
    if (h->fixed_address)
        text_set(ret, h->ip, HOST_IP_MAX);
    else
        find_published_ip(h, book, h->ip, ret);
}

static bool is_loopback(const char *ip)
{
    return strncmp(ip, "127.", 4) == 0 || strcmp(ip, "::1") == 0 || strcmp(ip, "localhost") == 0;
}

/* Debian gives a host's own name the address 127.0.1.1. */
static bool resolves_to_loopback(const char *name)
{
    char ip[NAME_IP_BYTES];
    return find_ip(name, ip) && is_loopback(ip);
}

/* Returns true if the other hosts would be given an address that is a loopback address here. */
static bool is_unreachable_loopback(const struct host *h, const char *peer)
{
    if (!is_loopback(h->ip))
        return h->fixed_address && resolves_to_loopback(h->ip);

    /* A loopback address works only if the peer is on this machine, where its address can be bound.
     */
    struct host_port other;
    return peer && parse_host_port(peer, &other) == 0 && try_bind(other.host, 0) < 0;
}

int address_choose_ip(struct host *h, const char *peer, struct why *why)
{
    /* The daemons' own detection finds the route to the peer, given a book with only that peer. */
    if (!h->ip[0]) {
        struct book *book = book_new(&h->cluster);
        struct node other = {.identity.b = {1}, .role = ROLE_REPLICA};
        TEXT_SET(other.address, peer ? peer : "");
        book_publish(book, &other);
        find_published_ip(h, book, wildcard(other.address[0] == '['), h->ip);
        book_free(book);
    }

    if (strcmp(h->ip, wildcard(strchr(h->ip, ':'))) == 0)
        return why_set(why, "the address at which other hosts reach this host is not known; give "
                            "it with --address");

    int err = try_bind(h->ip, 0);
    if (err)
        return why_set(why,
                       "cannot use the address %s: %s; --address must be an address of this host, "
                       "without a port",
                       h->ip, error_text_listen(err));

    if (is_unreachable_loopback(h, peer))
        return why_set(why,
                       "%s is a loopback address on this host, so the other hosts could not reach "
                       "its daemons; give its IP address in the network with --address",
                       h->ip);

    /* A cluster on loopback addresses must not be reachable from the network. */
    h->fixed_address |= is_loopback(h->ip);
    if (is_loopback(h->ip) && !peer && !h->local)
        printf("Warning: %s is a loopback address, so no other machine can join.\n", h->ip);
    return 0;
}

/* A daemon of this host keeps its port when the host's address changes. Hosts share an IP
 * address only on loopback. Elsewhere, another host with this address is a lost predecessor. */
static bool collides(const char *ip, unsigned port, const char *address, bool same_host)
{
    struct host_port other;
    return parse_host_port(address, &other) == 0 && other.port == port &&
           (same_host || (is_loopback(ip) && strcmp(other.host, ip) == 0));
}

static bool uses_port(const struct host *h, const struct node *n, const char *ip, unsigned port)
{
    bool same_host = h->local || strcmp(n->host, h->name) == 0;
    return !(n->flags & NODE_REMOVED) && (collides(ip, port, n->address, same_host) ||
                                          collides(ip, port, n->client_address, same_host));
}

/* Chooses the lowest port from `first` on that no node of the book has, and that can be bound. */
static int choose_port(const struct host *h, const struct book *book, const struct node *self,
                       unsigned first, char ret[ADDRESS_MAX_BYTES], struct why *why)
{
    char ip[HOST_IP_MAX];
    struct node n;
    int err = -EADDRINUSE;
    address_current_ip(h, book, ip);
    first += h->local ? PORT_LOCAL_OFFSET : 0;

    for (unsigned port = first; port < first + PORTS_TRIED && err == -EADDRINUSE; port++) {
        bool is_used = uses_port(h, self, ip, port);
        for (uint32_t i = 0; !is_used && book_get(book, i, &n); i++)
            is_used = !uuid_equal(&n.identity, &self->identity) && uses_port(h, &n, ip, port);
        if (!is_used)
            err = try_bind(h->fixed_address ? ip : wildcard(strchr(ip, ':')), port);

        if (!err)
            parse_join_host_port(ret, ip, port);

        /* Clients and firewalls expect the standard ports of a manager and a front end. */
        bool has_standard_port = self->role != ROLE_REPLICA && !h->local;
        if (!err && port != first && has_standard_port)
            printf("Warning: port %u is in use, so %s listens on port %u. Adapt firewalls and "
                   "clients.\n",
                   first, self->name, port);
    }

    return err ? why_set(why, "cannot find a free port on %s from %u on: %s", ip, first,
                         error_text_listen(err))
               : 0;
}

/* Keeps the commands of all users from choosing the port until this command has ended. Any user can
 * take such a name, but that only leads to another port. Returns 0 or -errno. */
static int reserve_port(unsigned port)
{
    /* The leading NUL makes the address abstract. */
    struct sockaddr_un name = {.sun_family = AF_UNIX};
    snprintf(name.sun_path + 1, sizeof name.sun_path - 1, "qbd-port-%u", port);

    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    int err = fd < 0 || bind(fd, (struct sockaddr *)&name, sizeof name) < 0 ? -errno : 0;
    if (err)
        file_close(&fd);
    return err;
}

static int choose_random_port(const char *ip, char ret[ADDRESS_MAX_BYTES], struct why *why)
{
    int err = -EADDRINUSE;
    for (unsigned i = 0; i < PORTS_TRIED && err == -EADDRINUSE; i++) {
        unsigned port = PORT_NBD + arc4random_uniform(PORTS_RANDOM);
        err = reserve_port(port);
        if (!err)
            err = try_bind(ip, port);
        parse_join_host_port(ret, ip, port);
    }
    return err ? why_set(why, "cannot listen on %s: %s", ip, error_text_listen(err)) : 0;
}

int address_complete(const struct host *h, const struct book *book, struct node *n, struct why *why)
{
    bool is_manager = n->role == ROLE_MANAGER, is_disk = n->role == ROLE_REPLICA;
    struct host_port client;
    int err = 0;
    if (parse_host_port(n->client_address, &client) == 0 && client.port == 0)
        err = choose_random_port(client.host, n->client_address, why);
    else if (!is_disk && !n->client_address[0])
        err = choose_port(h, book, n, is_manager ? PORT_API : PORT_NBD, n->client_address, why);
    if (err || n->address[0])
        return err;

    unsigned first = is_manager ? PORT_API + 1 : is_disk ? PORT_DISK : PORT_FRONTEND;
    return choose_port(h, book, n, first, n->address, why);
}

static void add_port_of(const char *address, struct port_set *ports)
{
    struct host_port parts;
    if (parse_host_port(address, &parts) == 0)
        ports->has[parts.port] = true;
}

struct listing {
    struct book *book;
    struct port_set *ports;
};

static int add_ports_of_node(void *user, const struct node_config *c, struct why *why)
{
    const struct listing *l = user;
    if (!host_node_has_left(l->book, &c->node)) {
        add_port_of(c->node.address, l->ports);
        add_port_of(c->node.client_address, l->ports);
    }
    return 0;
}

/* Adds the port that choose_port() will choose. */
static void add_free_port(const struct host *h, unsigned first, struct port_set *ports)
{
    const char *ip = h->fixed_address ? h->ip : wildcard(strchr(h->ip, ':'));
    for (unsigned port = first; port < first + PORTS_TRIED; port++) {
        if (!ports->has[port] && try_bind(ip, port) != -EADDRINUSE) {
            ports->has[port] = true;
            return;
        }
    }
}

void address_list_ports(const struct host *h, unsigned n_new_disks, struct port_set *ret)
{
    static const unsigned daemon_ports[] = {PORT_API, PORT_API + 1, PORT_FRONTEND, PORT_NBD};
    memset(ret, 0, sizeof *ret);
    if (h->local || host_is(h, "client") || is_loopback(h->ip))
        return;

    if (host_has_joined(h)) {
        struct why ignored;
        struct listing l = {host_book(h), ret};
        (void)!host_each_node(h, add_ports_of_node, &l, &ignored);
        book_free(l.book);
    } else {
        for (size_t i = 0; i < ARRAY_LEN(daemon_ports); i++)
            add_free_port(h, daemon_ports[i], ret);
    }

    for (unsigned i = 0; i < n_new_disks; i++)
        add_free_port(h, PORT_DISK, ret);
}

bool address_is_taken(const char *address)
{
    struct host_port parts;
    if (parse_host_port(address, &parts) < 0)
        return false;

    for (uint64_t until_ms = clock_now_ms() + RELEASE_WAIT_MS;
         try_bind(parts.host, parts.port) == -EADDRINUSE; clock_sleep_ms(5))
        if (clock_now_ms() > until_ms)
            return true;
    return false;
}
