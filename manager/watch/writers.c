/* SPDX-License-Identifier: Apache-2.0 */
/* See writers.h. The front ends enforce the list (nbdserver/service/access.c), and this file only
 * foresees their verdict. */
#include "manager/watch/writers.h"

#include "base/api/protection.h"
#include "base/proto/permit.h"
#include "base/proto/writer_lock.h"
#include "base/rpc/principal.h"

struct forecast {
    const struct book *book;
    const char *present_list;
    struct write_access wanted;
    json_t *writers; /* The result. */
};

bool writers_list_admits(const struct book *book, const char *list, const char *host)
{
    if (client_list_has(list, CLIENT_ALL) || client_list_has(list, host))
        return true;

    /* A storage host needs no element, unless the list limits those hosts. */
    struct node n;
    for (uint32_t cursor = 0; book_next(book, ROLE_FRONTEND, &cursor, &n);)
        if (strcmp(n.host, host) == 0)
            return !principal_list_limits_storage(book, list);
    return false;
}

static bool names_writer(const char *element, const char *name)
{
    struct in6_addr address;
    if (client_element_kind(element) == ELEMENT_NAME)
        return strcmp(element, name) == 0;
    if (client_element_kind(element) == ELEMENT_PSK)
        return strcmp(element, name) == 0 || strcmp(element + strlen(CLIENT_PSK), name) == 0;
    if (!client_ip_parse(name, &address) || !client_list_has_address(element, &address))
        return false;

    /* A network has a single address if it lacks the neighbor that differs in the last bit. */
    address.s6_addr[15] ^= 1;
    return !client_list_has_address(element, &address);
}

static void add(struct forecast *f, const char *name, bool is_excluded, bool lacks_tls)
{
    for (size_t i = 0; is_excluded && i < json_array_size(f->wanted.removed); i++)
        is_excluded = !names_writer(json_text_at(f->wanted.removed, i), name);

    bool is_stopped = f->wanted.is_read_only || (lacks_tls && f->wanted.requires_tls);
    enum protection_right right = is_excluded  ? RIGHT_FENCED
                                  : is_stopped ? RIGHT_STOPPED
                                               : RIGHT_WRITES;

    /* A certificate may have any name. */
    json_auto_t *key = json_lossy_string(name);
    json_put_count(f->writers, json_string_value(key), right);
}

static void add_attached_host(struct forecast *f, const struct host_token *t)
{
    /* A host that an operator has attached depends on the list only if the list names it. */
    bool depends_on_list = t->admits ? client_list_has(f->present_list, t->host)
                                     : writers_list_admits(f->book, f->present_list, t->host);

    add(f, t->host, depends_on_list && !writers_list_admits(f->book, f->wanted.clients, t->host),
        false);
}

static bool has_names(const char *list)
{
    return client_list_count(list, ~(unsigned)(ELEMENT_PLAIN | ELEMENT_ALL)) > 0;
}

static void add_plain_client(struct forecast *f, const char *name, const struct in6_addr *address)
{
    /* A writer that no network admits is on the machine of a local cluster. It needs no element
     * while the list has no names. */
    bool is_excluded = !client_list_has_address(f->wanted.clients, address);
    if (!client_list_has_address(f->present_list, address))
        is_excluded &= !has_names(f->present_list) && has_names(f->wanted.clients);

    add(f, name, is_excluded, true);
}

static bool admits_lock_holder(const struct book *book, const char *list, const struct writer *w,
                               const char *name)
{
    return writer_is_listed(w, list) || writers_list_admits(book, list, name);
}

static void add_lock_holder(struct forecast *f, const struct writer *w, const char *name)
{
    struct in6_addr address;
    if (client_ip_parse(w->name, &address)) {
        add_plain_client(f, w->name, &address);
        return;
    }

    bool is_excluded = admits_lock_holder(f->book, f->present_list, w, name) &&
                       !admits_lock_holder(f->book, f->wanted.clients, w, name);
    add(f, name, is_excluded, false);
}

/* A report does not say whether the name is that of a certificate or of a pre-shared key. */
static bool admits_credential(const struct book *book, const char *list, const char *name)
{
    struct why key;
    why_set(&key, CLIENT_PSK "%s", name);
    return writers_list_admits(book, list, name) || client_list_has(list, key.text);
}

static void add_connected_client(struct forecast *f, const struct remote_client *c)
{
    struct in6_addr address;
    if (c->name) {
        bool is_excluded = admits_credential(f->book, f->present_list, c->name) &&
                           !admits_credential(f->book, f->wanted.clients, c->name);
        add(f, c->name, is_excluded, false);
    } else if (client_ip_parse(c->address, &address)) {
        add_plain_client(f, c->address, &address);
    }
}

static void add_clients_of(struct forecast *f, const struct daemon_status *s, const char *volume)
{
    for (size_t i = 0; i < s->n_remote_writers; i++)
        if (strcmp(s->remote_writers[i].volume, volume) == 0)
            add_connected_client(f, &s->remote_writers[i]);

    /* The front end's own unix socket counts as this address. */
    static const struct remote_client on_socket = {.address = "127.0.0.1"};
    for (size_t i = 0; i < s->n_local_writers; i++) {
        const struct local_client *c = &s->local_writers[i];
        if (c->kind == LOCAL_DIRECT && strcmp(c->volume, volume) == 0)
            add_connected_client(f, &on_socket);
    }
}

struct write_access writers_access_of(const struct manager *m, const struct label *label)
{
    return (struct write_access){.clients = label_clients(label),
                                 .is_read_only = label->flags & LABEL_READ_ONLY,
                                 .requires_tls = book_requires_tls(m->book)};
}

json_t *writers_describe(const struct managed_volume *v, const struct label *present,
                         struct write_access wanted)
{
    struct forecast f = {v->manager->book, label_clients(present), wanted, json_object()};
    struct writer_lock lock = label_writer_lock(present);

    /* A client has no trace in the label before its first write, or if the volume has no lock. */
    const struct inventory_nodes *frontends = &v->manager->inventory->frontends;
    bool has_one_writer = label_is(present, IS_LOCKED) || present->attached_to[0];
    for (uint32_t i = 0; !has_one_writer && i < frontends->n; i++)
        if (frontends->at[i]->up)
            add_clients_of(&f, &frontends->at[i]->status, present->name);

    /* The writer that a volume with multi-writer remembers is barred like one with the lock. */
    if (writer_lock_is_held(&lock))
        add_lock_holder(&f, &lock.writer, principal_writer_name(f.book, present, &lock.writer).s);
    for (struct host_token t = {0}; label_next_attachment(present, &t);)
        add_attached_host(&f, &t);

    return f.writers;
}

struct writers_cut_off writers_compare(const struct managed_volume *v, const struct label *present,
                                       struct write_access wanted)
{
    json_auto_t *before = writers_describe(v, present, writers_access_of(v->manager, present));
    json_auto_t *after = writers_describe(v, present, wanted);

    return (struct writers_cut_off){protection_name_writers(before, after, RIGHT_FENCED),
                                    protection_name_writers(before, after, RIGHT_STOPPED)};
}
