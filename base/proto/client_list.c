/* SPDX-License-Identifier: Apache-2.0 */
/* See client_list.h. A list stays padded with NULs, because labels are compared as bytes. */
#include "base/proto/client_list.h"

#include <arpa/inet.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/writer_lock.h"
#include "base/util/text.h"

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

/* Parses the first `len` characters as an IP address. IPv4 is mapped into IPv6. */
static bool parse_ip(const char *text, size_t len, struct in6_addr *ret)
{
    char copy[INET6_ADDRSTRLEN];
    bool is_ipv6 = memchr(text, ':', len) != NULL;
    int n = snprintf(copy, sizeof copy, "%s%.*s", is_ipv6 ? "" : "::ffff:", (int)len, text);
    if (n >= (int)sizeof copy || inet_pton(AF_INET6, copy, ret) != 1)
        return false;

    return is_ipv6 || IN6_IS_ADDR_V4MAPPED(ret);
}

bool client_address_parse(const char *peer, struct in6_addr *ret)
{
    if (begins_with(peer, "unix:"))
        peer = "127.0.0.1";
    return *peer == '[' ? parse_ip(peer + 1, strcspn(peer + 1, "]"), ret)
                        : parse_ip(peer, strcspn(peer, ":"), ret);
}

bool client_address_is_loopback(const char *peer)
{
    struct in6_addr address;
    return client_address_parse(peer, &address) &&
           client_list_has_address("plain:127.0.0.0/8,plain:::1/128", &address);
}

bool client_ip_parse(const char *text, struct in6_addr *ret)
{
    return parse_ip(text, strlen(text), ret);
}

/* Parses "plain:NETWORK/BITS". The bits of an IPv4 network also count the prefix of its mapping. */
static bool parse_network(const char *element, struct network *ret)
{
    const char *text = element + strlen(CLIENT_PLAIN);
    size_t len = strcspn(text, "/,");
    if (text[len] != '/' || !parse_ip(text, len, &ret->address))
        return false;

    const char *bits = text + len + 1;
    size_t n = strspn(bits, "0123456789");
    ret->bits = (unsigned)strtoul(bits, NULL, 10) + (memchr(text, ':', len) ? 0 : IPV4_PREFIX_BITS);
    bool is_number = n >= 1 && n <= 3 && n == strcspn(bits, ",");
    return is_number && ret->bits <= 128;
}

static bool network_has(const struct network *n, const struct in6_addr *address)
{
    for (unsigned i = 0; i < n->bits; i++)
        if ((n->address.s6_addr[i / 8] ^ address->s6_addr[i / 8]) & (0x80 >> i % 8))
            return false;

    /* An IPv6 network, even ::/0, contains no IPv4 client. */
    return IN6_IS_ADDR_V4MAPPED(&n->address) == IN6_IS_ADDR_V4MAPPED(address);
}

/* ---- questions ---- */

static bool is_element(const char *at, const char *element)
{
    return strcspn(at, ",") == strlen(element) && begins_with(at, element);
}

enum client_element client_element_kind(const char *element)
{
    if (is_element(element, CLIENT_ALL))
        return ELEMENT_ALL;
    if (is_element(element, CLIENT_STORAGE_LISTED))
        return ELEMENT_STORAGE_LIMIT;
    if (begins_with(element, CLIENT_CSI))
        return ELEMENT_CSI;
    if (begins_with(element, CLIENT_PLAIN))
        return ELEMENT_PLAIN;
    return begins_with(element, CLIENT_PSK) ? ELEMENT_PSK : ELEMENT_NAME;
}

bool client_element_marks_volume(const char *element, const char *volume_id)
{
    return client_element_kind(element) == ELEMENT_CSI &&
           is_element(element + strlen(CLIENT_CSI), volume_id);
}

static const char *find(const char *list, const char *element)
{
    for (const char *at = list; *at; at = next_element(at))
        if (is_element(at, element))
            return at;
    return NULL;
}

bool client_list_has(const char *list, const char *element)
{
    return find(list, element);
}

unsigned client_list_count(const char *list, unsigned kinds)
{
    unsigned n = 0;
    for (const char *at = list; *at; at = next_element(at))
        n += (client_element_kind(at) & kinds) != 0;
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
    const char *list = label_clients(l);
    struct host_token t;
    if (!*name)
        return false;

    if (find(list, CLIENT_ALL))
        return true;

    /* With a colon, a name from another CA could equal an element of another kind. */
    if (!strchr(name, ':') && find(list, name))
        return true;
    return label_find_attachment(l, name, &t) && t.admits;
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

    /* An element that began with a space would be taken for the grant of a token. */
    if (n == 0 || element[n] || element[0] == ' ')
        return false;
    return !begins_with(element, CLIENT_PLAIN) || parse_network(element, &ignored);
}

int client_element_check(const char *element, struct why *why)
{
    struct in6_addr ignored;
    size_t n = strcspn(element, "/");
    bool is_network = element[n] == '/' && parse_ip(element, n, &ignored);

    /* label_admits_name() admits no name with a colon. */
    if (client_element_kind(element) != ELEMENT_NAME || (!strchr(element, ':') && !is_network))
        return 0;
    return why_set(why,
                   "'%.80s' cannot be the name of a client; write plain:NETWORK/BITS or psk:NAME, "
                   "with the prefix in small letters",
                   element);
}

int client_list_add(char list[LABEL_CLIENTS_BYTES], json_t *elements, struct why *why)
{
    if (!json_is_array(elements))
        return why_set(why, "the clients must be an array of strings");

    for (size_t i = 0; i < json_array_size(elements); i++) {
        const char *element = json_string_value(json_array_get(elements, i));
        size_t len = strlen(list);
        if (!element || !is_valid(element))
            return why_set(why,
                           "element %zu of the clients is not valid; use an ASCII name, all, "
                           "psk:NAME or plain:NETWORK/BITS, such as plain:192.0.2.0/24",
                           i + 1);

        if (find(list, element))
            continue;
        if (len + (len > 0) + strlen(element) > CLIENT_LIST_MAX)
            return why_set(why,
                           "a list of clients has at most %d characters; remove some, or use all",
                           CLIENT_LIST_MAX);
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

        /* Close the gap. The last element takes the comma before it along. */
        const char *rest = next_element(at);
        size_t n = strlen(rest), kept = (size_t)(at - list) - (n == 0 && at > list);
        memmove(list + kept, rest, n);
        memset(list + kept + n, 0, LABEL_CLIENTS_BYTES - kept - n);
    }
}

/* ---- the tokens in a label ----
 *
 * The field `clients` has one grant for each token, and then the list. A grant is " SERIAL=HOST,",
 * or " SERIAL+HOST," if it admits the host. No element of a list begins with a space. The token is
 * the label's token XOR the serial number, so a new token of the label ends all of them. To save
 * room, a host that the list names is written as #OFFSET of that element. Numbers are hexadecimal.
 *
 * The host in `attached_to` needs no grant. Without one, it has the label's own token. */

const char *label_clients(const struct label *l)
{
    const char *at = l->clients;
    while (*at == ' ')
        at = next_element(at);
    return at;
}

/* Reads the grant at t->cursor, which is 1 more than its offset, or 0 at the start. Accepts any
 * text: a malformed grant gives a token to a host that does not exist. */
static bool next_grant(const struct label *l, struct host_token *t)
{
    const char *grant = l->clients + (t->cursor ? t->cursor - 1 : 0), *list = label_clients(l);
    if (grant >= list)
        return false;

    const char *sign = grant + strcspn(grant, "=+,"), *host = sign + strspn(sign, "=+");
    if (*host == '#')
        host = list + min_u64(strtoull(host + 1, NULL, 16), strlen(list));

    *t = (struct host_token){.token = l->token ^ strtoull(grant, NULL, 16),
                             .admits = *sign == '+',
                             .cursor = (uint32_t)(next_element(grant) - l->clients) + 1};
    memcpy(t->host, host, min_u64(strcspn(host, ","), sizeof t->host - 1));
    return true;
}

static bool has_grant(const struct label *l, const char *host)
{
    for (struct host_token t = {0}; next_grant(l, &t);)
        if (strcmp(t.host, host) == 0)
            return true;
    return false;
}

bool label_next_attachment(const struct label *l, struct host_token *t)
{
    uint32_t index = t->cursor == 0 ? 0 : t->index + 1;

    /* The host in `attached_to` comes first if it has no grant. It has the label's own token. */
    if (t->cursor == 0 && l->attached_to[0] && !has_grant(l, l->attached_to)) {
        *t = (struct host_token){.token = l->token, .cursor = 1};
        TEXT_SET(t->host, l->attached_to);
    } else if (!next_grant(l, t)) {
        return false;
    }

    t->admits |= (l->flags & LABEL_ADMITS_ATTACHED) && strcmp(t->host, l->attached_to) == 0;
    t->index = index;
    t->boot = index < LABEL_BOOTS_MAX ? label_machines(l)->boot[index] : 0;
    return true;
}

unsigned label_count_attachments(const struct label *l)
{
    unsigned n = 0;
    for (struct host_token t = {0}; label_next_attachment(l, &t);)
        n++;
    return n;
}

bool label_attachment_is_in_use(const struct label *l, const struct host_token *t)
{
    return !(l->flags & LABEL_CSI) || client_list_has(label_clients(l), t->host);
}

/* Finds an attachment by its host, or by its token if `host` is NULL. */
static bool find_attachment(const struct label *l, const char *host, uint64_t token,
                            struct host_token *ret)
{
    for (struct host_token t = {0}; label_next_attachment(l, &t);) {
        if (host ? strcmp(t.host, host) != 0 : t.token != token)
            continue;
        if (ret)
            *ret = t;
        return true;
    }
    return false;
}

bool label_find_attachment(const struct label *l, const char *host, struct host_token *ret)
{
    return find_attachment(l, host, 0, ret);
}

bool label_find_token(const struct label *l, uint64_t token, struct host_token *ret)
{
    return find_attachment(l, NULL, token, ret);
}

static bool shares_own_token(const struct label *l)
{
    return !l->attached_to[0] && !label_machines(l)->token_is_retired;
}

bool label_accepts_token(const struct label *l, uint64_t token)
{
    return label_find_token(l, token, NULL) || (shares_own_token(l) && token == l->token);
}

bool label_may_exclude(const struct label *from, const struct label *to)
{
    for (struct host_token t = {0}, next; label_next_attachment(from, &t);) {
        if (!label_accepts_token(to, t.token))
            return true;
        if (t.boot != 0 && label_find_token(to, t.token, &next) && next.boot != t.boot)
            return true;
    }

    bool becomes_exclusive = !from->attached_to[0] && to->attached_to[0];
    return becomes_exclusive || strcmp(label_clients(from), label_clients(to)) != 0 ||
           writer_lock_may_exclude(from, to);
}

/* Stores the grants and the list, and keeps the writer's lock behind them. */
static void store_field(struct label *l, const char *text)
{
    text_set(l->clients, text,
             label_has_room_for_lock(l) ? CLIENT_LIST_MAX + 1 : sizeof l->clients);
}

/* Appends a grant at text[used], and names its host by the offset in `list` if that is shorter.
 * Returns the length that the text would have with enough room. */
static size_t append_grant(char text[LABEL_CLIENTS_BYTES], size_t used, const struct label *l,
                           const char *list, const struct host_token *t)
{
    char offset[24];
    const char *element = find(list, t->host);
    snprintf(offset, sizeof offset, "#%tx", element ? element - list : 0);

    if (used >= LABEL_CLIENTS_BYTES)
        return used;
    return used + (size_t)snprintf(text + used, LABEL_CLIENTS_BYTES - used, " %" PRIx64 "%c%s,",
                                   t->token ^ l->token, t->admits ? '+' : '=',
                                   element && strlen(offset) < strlen(t->host) ? offset : t->host);
}

/* Writes the field anew, with `list` and without the grant of the host `removed`. `removed` and
 * `added` may be NULL. Returns false, and changes nothing, if the result does not fit. */
static bool rewrite_field(struct label *l, const char *list, const char *removed,
                          const struct host_token *added)
{
    char text[LABEL_CLIENTS_BYTES];
    size_t used = 0;

    for (struct host_token t = {0}; next_grant(l, &t);)
        if (!removed || strcmp(t.host, removed) != 0)
            used = append_grant(text, used, l, list, &t);
    if (added)
        used = append_grant(text, used, l, list, added);

    /* A stored field that is longer stays valid, but must not grow. */
    if (used + strlen(list) > max_u64(CLIENT_LIST_MAX, strlen(l->clients)))
        return false;

    memcpy(text + used, list, strlen(list) + 1);
    store_field(l, text);
    return true;
}

bool label_set_clients(struct label *l, const char *list)
{
    assert(*list != ' ');
    return rewrite_field(l, list, NULL, NULL);
}

void label_reset_attachments(struct label *l, const char *host, uint64_t token)
{
    struct writer_lock lock = label_writer_lock(l);
    if (writer_lock_is_held(&lock) && writer_lock_applies(l))
        writer_lock_bar(l, &lock.writer);
    writer_lock_break(l);
    if (l->trash.keep_s == 0)
        l->machines = (struct label_machines){.lock_place = l->machines.lock_place};

    char list[LABEL_CLIENTS_BYTES];
    TEXT_SET(list, label_clients(l));
    store_field(l, list);
    TEXT_SET(l->attached_to, host);
    l->flags &= ~LABEL_ADMITS_ATTACHED;
    l->token = token;
}

/* Only one change can follow a membership, so no committed label has had this token. A recovery
 * uses slots again, and keeps the grants from before it. */
static uint64_t next_token(const struct membership *m)
{
    return m->label.token ^ ((uint64_t)m->label.recoveries << 48) ^ (m->slot + 1);
}

bool membership_add_attachment(struct membership *m, const char *host, bool admits)
{
    struct label *l = &m->label;
    struct host_token t = {.token = next_token(m), .admits = admits};
    assert(*host && !strpbrk(host, "#,=+") && !label_find_attachment(l, host, NULL));
    TEXT_SET(t.host, host);

    if (!rewrite_field(l, label_clients(l), NULL, &t))
        return false;
    l->level = (uint8_t)max_u64(l->level, HOST_TOKEN_LEVEL);
    return true;
}

void label_record_boot(struct label *l, const struct host_token *t, uint32_t boot)
{
    assert(t->index < LABEL_BOOTS_MAX && boot != 0);
    label_edit_machines(l)->boot[t->index] = boot;
}

/* The later hosts move up by one place, and their boots with them. */
static void remove_boot(struct label *l, uint32_t index)
{
    assert(l->trash.keep_s == 0);
    for (uint32_t i = index; i < LABEL_BOOTS_MAX; i++)
        l->machines.boot[i] = i + 1 < LABEL_BOOTS_MAX ? l->machines.boot[i + 1] : 0;
}

void label_remove_attachment(struct label *l, const char *host, uint64_t new_token)
{
    struct host_token removed, successor = {0};
    struct writer_lock lock = label_writer_lock(l);
    if (!label_find_attachment(l, host, &removed))
        return;

    bool is_first = strcmp(l->attached_to, host) == 0;
    bool is_last_owner = is_first && label_count_attachments(l) == 1;
    bool leaves_no_owner = is_last_owner && !writer_lock_is_held(&lock);
    if (leaves_no_owner || !rewrite_field(l, label_clients(l), host, NULL)) {
        label_reset_attachments(l, "", new_token);
        return;
    }

    remove_boot(l, removed.index);
    if (is_last_owner)
        label_edit_machines(l)->token_is_retired = true;

    /* The next host with a grant becomes `attached_to`. Without one, the volume becomes shared. */
    if (is_first) {
        next_grant(l, &successor);
        TEXT_SET(l->attached_to, successor.host);
        l->flags &= ~LABEL_ADMITS_ATTACHED;
    }
}

bool membership_revives_token(const struct membership *from, const struct label *to)
{
    /* A new token of the label ends all earlier tokens. */
    if (to->token != from->label.token)
        return false;

    /* Each token must stay with its host, or be the one new token that this change may issue. */
    for (struct host_token t = {0}, old; label_next_attachment(to, &t);)
        if (label_find_token(&from->label, t.token, &old) ? strcmp(old.host, t.host) != 0
                                                          : t.token != next_token(from))
            return true;

    /* H6: only the writer that has the lock may stay while the volume becomes exclusive. */
    struct writer_lock lock = label_writer_lock(to);
    if (!from->label.attached_to[0] && to->attached_to[0])
        return !writer_lock_is_held(&lock);

    /* A deletion clears the mark of a retired token, but such a volume admits no client again. */
    bool is_gone = to->state == LABEL_DELETED || ((to->flags & LABEL_HIDDEN) && !to->trash.keep_s);
    bool was_retired = label_machines(&from->label)->token_is_retired;
    return shares_own_token(to) && !shares_own_token(&from->label) && !(is_gone && was_retired);
}
