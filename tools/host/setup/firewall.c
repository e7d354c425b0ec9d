/* SPDX-License-Identifier: Apache-2.0 */
/* See firewall.h. */
#include "tools/host/setup/firewall.h"

#include <ifaddrs.h>
#include <netdb.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/util/file.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/common/program.h"

#define LISTING_BYTES 65536u
#define UFW_CONFIG_BYTES 4096u
/* The listings are translated, and a firewall that hangs must not stop the command. */
#define ASK "env", "LC_ALL=C", "timeout", "30"

static const struct syntax {
    const char *name;
    const char *opens_all;    /* A listing with this text has no closed port. */
    const char *opening_line; /* Each line with this text names open ports. */
    char range_mark;
} syntaxes[] = {
    [FIREWALL_FIREWALLD] = {"firewalld", " target: ACCEPT", " ports: ", '-'},
    [FIREWALL_UFW] = {"ufw", "Default: allow (incoming)", " ALLOW IN ", ':'},
};

/* ---- reading a listing ---- */

/* The word looks like 7400, 7400-7402/tcp or 7400:7402,10809/tcp. Any other word is ignored. */
static void remove_word(const char *word, struct port_set *ports)
{
    const char *protocol = word + strspn(word, "0123456789-:,");
    bool is_ipv6_address = strstr(word, "::");
    if (is_ipv6_address || (protocol[0] && strcmp(protocol, "/tcp") != 0))
        return;

    for (const char *p = word; p < protocol;) {
        char *end;
        unsigned long first = strtoul(p, &end, 10), last = first;
        if (*end == '-' || *end == ':')
            last = strtoul(end + 1, &end, 10);
        for (unsigned long port = first; port <= last && port < PORT_SET_END; port++)
            ports->has[port] = false;
        p = end + 1;
    }
}

void firewall_remove_open(const struct firewall *f, const char *listing, struct port_set *ports)
{
    const struct syntax *s = &syntaxes[f->kind];
    if (strstr(listing, s->opens_all)) {
        memset(ports, 0, sizeof *ports);
        return;
    }

    char *copy = strdup(listing), *lines = copy;
    if (!copy)
        must_fail();

    for (char *line; (line = strsep(&lines, "\n"));) {
        char *marker = strstr(line, s->opening_line);
        if (!marker)
            continue;

        /* After its action, ufw names the source, which can have ports too. */
        if (f->kind == FIREWALL_UFW)
            *marker = '\0';
        for (char *word; (word = strsep(&line, " "));)
            remove_word(word, ports);
    }
    free(copy);
}

/* ---- writing the command ---- */

/* Writes each run of consecutive ports between `before` and `after`. */
static struct why list_ports(const struct port_set *ports, char range_mark, const char *before,
                             const char *after)
{
    struct why list = {""};
    for (unsigned first = 0; first < PORT_SET_END; first++) {
        if (!ports->has[first])
            continue;

        unsigned last = first;
        while (last + 1 < PORT_SET_END && ports->has[last + 1])
            last++;

        struct why earlier = list;
        if (last == first)
            why_set(&list, "%s%s%u%s", earlier.text, before, first, after);
        else
            why_set(&list, "%s%s%u%c%u%s", earlier.text, before, first, range_mark, last, after);
        first = last;
    }
    return list;
}

struct why firewall_command(const struct firewall *f, const struct port_set *ports)
{
    char mark = syntaxes[f->kind].range_mark;
    struct why command;
    if (f->kind == FIREWALL_UFW)
        why_set(&command, "ufw allow %s/tcp", list_ports(ports, mark, ",", "").text + 1);
    else
        why_set(&command, "firewall-cmd --permanent%s%s%s && firewall-cmd --reload",
                f->zone[0] ? " --zone=" : "", f->zone,
                list_ports(ports, mark, " --add-port=", "/tcp").text);
    return command;
}

/* ---- asking the firewall ---- */

/* Gets the name of the network interface that has this IP address. */
static bool find_interface(const char *ip, char ret[NAME_MAX_BYTES])
{
    struct ifaddrs *all;
    if (getifaddrs(&all) < 0)
        return false;

    bool found = false;
    for (const struct ifaddrs *i = all; i && !found; i = i->ifa_next) {
        char text[HOST_IP_MAX];
        if (!i->ifa_addr)
            continue;

        int err = getnameinfo(i->ifa_addr, sizeof(struct sockaddr_in6), text, sizeof text, NULL, 0,
                              NI_NUMERICHOST);
        found = err == 0 && strcmp(text, ip) == 0;
        if (found)
            text_set(ret, i->ifa_name, NAME_MAX_BYTES);
    }
    freeifaddrs(all);
    return found;
}

/* The storage network may have a zone of its own. An interface without one is in the default. */
static bool ask_firewalld(const char *ip, struct firewall *f, char *listing)
{
    char program[PATH_MAX], interface[NAME_MAX_BYTES];
    struct why ignored;
    *f = (struct firewall){.kind = FIREWALL_FIREWALLD};
    if (program_search("firewall-cmd", program, &ignored) < 0)
        return false;

    const char *get_zone[] = {ASK, program, "--get-zone-of-interface", interface, NULL};
    if (find_interface(ip, interface) && !program_read(get_zone, f->zone, sizeof f->zone))
        f->zone[0] = '\0';

    /* This fails if firewalld does not run. */
    const char *list[] = {ASK, program, "--list-all", f->zone[0] ? "--zone" : NULL, f->zone, NULL};
    return program_read(list, listing, LISTING_BYTES);
}

static bool ask_ufw(struct firewall *f, char *listing)
{
    char program[PATH_MAX], config[UFW_CONFIG_BYTES];
    struct why ignored;
    *f = (struct firewall){.kind = FIREWALL_UFW};

    /* Even ufw status loads kernel modules, so it runs only if ufw is in use. */
    file_read_text(config, sizeof config, "/etc/ufw/ufw.conf");
    if (!strstr(config, "ENABLED=yes") || program_search("ufw", program, &ignored) < 0)
        return false;

    const char *list[] = {ASK, program, "status", "verbose", NULL};
    return program_read(list, listing, LISTING_BYTES) && strstr(listing, "Status: active");
}

static bool is_empty(const struct port_set *ports)
{
    return !memchr(ports->has, true, sizeof ports->has);
}

bool firewall_closes(const struct host *h, const struct port_set *ports, struct why *ret_problem,
                     struct why *ret_advice)
{
    if (geteuid() != 0 || is_empty(ports))
        return false;

    char ip[HOST_IP_MAX] = "";
    if (h->ip[0]) {
        struct book *book = host_book(h);
        address_current_ip(h, book, ip);
        book_free(book);
    }

    struct firewall f;
    struct port_set closed = *ports;
    char *listing = must_calloc(LISTING_BYTES, 1);
    bool is_active = ask_firewalld(ip, &f, listing) || ask_ufw(&f, listing);
    if (is_active)
        firewall_remove_open(&f, listing, &closed);
    free(listing);
    if (!is_active || is_empty(&closed))
        return false;

    why_set(ret_problem, "%s has no rule for the TCP ports %s, which the other hosts must reach",
            syntaxes[f.kind].name, list_ports(&closed, '-', ", ", "").text + 2);
    why_set(ret_advice, "unless another rule admits those hosts, run `%s`",
            firewall_command(&f, &closed).text);
    return true;
}
