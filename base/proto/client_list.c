/* SPDX-License-Identifier: Apache-2.0 */
/* See client_list.h. A list stays padded with NULs, because labels are compared as bytes. */
#include "base/proto/client_list.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>

#define IPV4_PREFIX_BITS 96u

struct network {
    struct in6_addr address;
    unsigned bits;
};

static const char *next_element(const char *at)
{
    at += strcspn(at, ",");
    return at + (*at == ',');
}

static bool begins_with(const char *text, const char *prefix)
{
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

/* ---- addresses ---- */

static bool parse_ip(const char *text, size_t len, struct in6_addr *ret)
{
    char copy[INET6_ADDRSTRLEN];
    return snprintf(copy, sizeof copy, "%s%.*s", memchr(text, ':', len) ? "" : "::ffff:", (int)len,
                    text) < (int)sizeof copy &&
           inet_pton(AF_INET6, copy, ret) == 1 &&
           (memchr(text, ':', len) || IN6_IS_ADDR_V4MAPPED(ret));
}

bool client_address_parse(const char *peer, struct in6_addr *ret)
{
    if (begins_with(peer, "unix:"))
        peer = "127.0.0.1";
    return *peer == '[' ? parse_ip(peer + 1, strcspn(peer + 1, "]"), ret)
                        : parse_ip(peer, strcspn(peer, ":"), ret);
}

static bool parse_network(const char *element, struct network *ret)
{
    const char *text = element + strlen(CLIENT_PLAIN);
    size_t len = strcspn(text, "/,");
    if (text[len] != '/' || !parse_ip(text, len, &ret->address))
        return false;
    const char *bits = text + len + 1;
    size_t n = strspn(bits, "0123456789");
    ret->bits = (unsigned)strtoul(bits, NULL, 10) + (memchr(text, ':', len) ? 0 : IPV4_PREFIX_BITS);
    return n >= 1 && n <= 3 && n == strcspn(bits, ",") && ret->bits <= 128;
}

static bool network_has(const struct network *n, const struct in6_addr *address)
{
    for (unsigned i = 0; i < n->bits; i++)
        if ((n->address.s6_addr[i / 8] ^ address->s6_addr[i / 8]) & (0x80 >> i % 8))
            return false;
    return IN6_IS_ADDR_V4MAPPED(&n->address) == IN6_IS_ADDR_V4MAPPED(address);
}

/* ---- questions ---- */

static const char *find(const char *list, const char *element)
{
    for (const char *at = list; *at; at = next_element(at))
        if (strcspn(at, ",") == strlen(element) && begins_with(at, element))
            return at;
    return NULL;
}

bool client_list_has(const char *list, const char *element)
{
    return find(list, element);
}

unsigned client_list_count(const char *list, const char *prefix)
{
    unsigned n = 0;
    for (const char *at = list; *at; at = next_element(at))
        n += begins_with(at, prefix);
    return n;
}

bool client_list_has_address(const char *list, const struct in6_addr *address)
{
    struct network n;
    for (const char *at = list; *at; at = next_element(at))
        if (begins_with(at, CLIENT_PLAIN) && parse_network(at, &n) && network_has(&n, address))
            return true;
    return false;
}

bool label_admits_name(const struct label *l, const char *name)
{
    if (!*name)
        return false;
    /* With a colon, a name from another CA could equal an element of another kind. */
    return find(l->clients, CLIENT_ALL) || (!strchr(name, ':') && find(l->clients, name)) ||
           ((l->flags & LABEL_ADMITS_ATTACHED) && strcmp(l->attached_to, name) == 0);
}

/* ---- changes ---- */

json_t *client_list_split(const char *list)
{
    json_t *elements = json_array();
    for (const char *at = list; *at; at = next_element(at)) {
        json_t *element = json_stringn(at, strcspn(at, ","));
        json_array_append_new(elements, element ? element : json_null());
    }
    return elements;
}

void client_list_join(char list[LABEL_CLIENTS_BYTES], json_t *elements)
{
    size_t i, used = 0;
    json_t *element;
    list[0] = '\0';
    json_array_foreach(elements, i, element)
        if (json_is_string(element) && used < LABEL_CLIENTS_BYTES)
            used += (size_t)snprintf(list + used, LABEL_CLIENTS_BYTES - used, "%s%s",
                                     used ? "," : "", json_string_value(element));
}

static bool is_valid(const char *element)
{
    struct network ignored;
    size_t n = 0;
    while (element[n] >= ' ' && element[n] <= '~' && element[n] != ',')
        n++;
    return n > 0 && !element[n] && element[0] != ' ' &&
           (!begins_with(element, CLIENT_PLAIN) || parse_network(element, &ignored));
}

int client_list_add(char list[LABEL_CLIENTS_BYTES], json_t *elements, struct why *why)
{
    if (!json_is_array(elements))
        return because(why, "the clients must be an array of strings");
    for (size_t i = 0; i < json_array_size(elements); i++) {
        const char *element = json_string_value(json_array_get(elements, i));
        size_t len = strlen(list);
        if (!element || !is_valid(element))
            return because(why,
                           "element %zu of the clients is not valid; use an ASCII name, all, "
                           "psk:NAME or plain:NETWORK/BITS, such as plain:192.0.2.0/24",
                           i + 1);
        if (find(list, element))
            continue;
        if (len + (len > 0) + strlen(element) >= LABEL_CLIENTS_BYTES)
            return because(why,
                           "a list of clients has at most %d characters; remove some, or use all",
                           LABEL_CLIENTS_BYTES - 1);
        stpcpy(stpcpy(list + len, len ? "," : ""), element);
    }
    return 0;
}

void client_list_remove(char list[LABEL_CLIENTS_BYTES], json_t *elements)
{
    for (size_t i = 0; i < json_array_size(elements); i++) {
        const char *at = find(list, json_string_value(json_array_get(elements, i)));
        if (!at)
            continue;
        const char *rest = next_element(at);
        size_t n = strlen(rest), kept = (size_t)(at - list) - (n == 0 && at > list);
        memmove(list + kept, rest, n);
        memset(list + kept + n, 0, LABEL_CLIENTS_BYTES - kept - n);
    }
}
