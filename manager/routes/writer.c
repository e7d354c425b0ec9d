/* SPDX-License-Identifier: Apache-2.0 */
/* What the requests of operators do to the writer's lock (docs/internals/writer-lock.md). */
#include "manager/routes/routes.h"
#include "manager/watch/writers.h"

#include "base/rpc/principal.h"

int writer_yield_to_host(struct change *c, struct label *label, const char *host,
                         const struct api_request *rq)
{
    struct writer_lock lock = label_writer_lock(label);
    struct writer own = writer_of_element(host), loopback = writer_of_element(WRITER_ON_LOOPBACK);
    if (!label_is(label, IS_LOCKED))
        return 0;

    /* A client host is known by its address while it uses NBD without TLS. */
    bool has_address =
        rq->host && strcmp(rq->host, host) == 0 && strcmp(rq->address, lock.writer.name) == 0;
    if (!writer_equal(&lock.writer, &own) && !writer_equal(&lock.writer, &loopback) && !has_address)
        return change_refuse(c, -EPERM,
                             "it is in use by %s, which has the writer's lock; disconnect that "
                             "machine first, or " DO_FORCE " if it is dead",
                             principal_locked_writer(c->group->manager->book, label).s);

    /* The holder refuses the new token if the host's own client is still connected. */
    writer_lock_break(label);
    return 0;
}

void writer_follow_list(struct change *c, struct label *label, const char *list)
{
    struct writer_lock lock = label_writer_lock(label);
    if (!writer_lock_is_held(&lock))
        return;

    /* A correction of the list must not let the writer return with its old cache. */
    const struct book *book = c->group->manager->book;
    struct writer_name name = principal_writer_name(book, label, &lock.writer);
    bool is_removed = writer_is_listed(&lock.writer, label_clients(label)) &&
                      !writer_is_listed(&lock.writer, list) &&
                      !writers_list_admits(book, list, name.s);
    if (is_removed)
        writer_lock_bar(label, &lock.writer);
}

json_t *writer_allow(const struct book *book, struct label *label, json_t *elements)
{
    json_t *to_add = json_array(), *element;
    size_t i;

    json_array_foreach(elements, i, element) {
        const char *text = json_string_value(element);
        struct writer writer = writer_of_element(text);

        /* A list that names a storage host would exclude the other storage hosts. */
        bool only_unbars = writer_lock_unbar(label, &writer) &&
                           writers_list_admits(book, label_clients(label), text);
        if (!only_unbars)
            json_array_append(to_add, element);
    }
    return to_add;
}

json_t *writer_element(const char *name)
{
    struct in6_addr address;
    if (!client_ip_parse(name, &address))
        return json_string(name);
    return json_sprintf(CLIENT_PLAIN "%s/%d", name, IN6_IS_ADDR_V4MAPPED(&address) ? 32 : 128);
}

struct writer writer_of_text(const char *text)
{
    json_auto_t *elements = json_pack("[o?]", writer_element(text));
    char element[LABEL_CLIENTS_BYTES] = "";
    struct why ignored;

    bool is_client = strlen(text) < NAME_MAX_BYTES &&
                     client_list_add(element, elements, &ignored) == 0 &&
                     client_element_check(element, &ignored) == 0 &&
                     (client_element_kind(element) & (ELEMENT_NAME | ELEMENT_PSK | ELEMENT_PLAIN));
    return is_client ? writer_of_element(element) : (struct writer){0};
}

bool writer_is_meant(const struct book *book, const struct label *label, const char *name)
{
    struct writer writer = writer_of_text(name);
    struct node host;
    if (writer.id == 0 || label_find_attachment(label, name, NULL))
        return false;

    bool has_had_lock = label_writer_lock(label).writer.id == writer.id;
    return has_had_lock || (!principal_find_host(book, name, &host) &&
                            writer_is_listed(&writer, label_clients(label)));
}

int writer_admit_beside_host(struct change *c, struct label *label, const char *name)
{
    const struct book *book = c->group->manager->book;
    struct writer_lock lock = label_writer_lock(label);
    struct writer writer = writer_of_text(name);
    json_auto_t *element = writer_element(name);

    if (book_settings(book).level < MACHINES_LEVEL)
        return change_refuse(c, -EINVAL,
                             "a migration with a machine that has not joined needs format level "
                             "%u; " DO_UPGRADE " first",
                             MACHINES_LEVEL);
    if (!label_has_room_for_lock(label))
        return change_refuse(
            c, -EINVAL, "its list of clients leaves no room for the writer's lock; shorten it");
    if (writer_lock_bars(&lock, &writer))
        return change_refuse(c, -EPERM, "%s is fenced; stop its old users, and " DO_ALLOW_CLIENT,
                             name, label->name, json_string_value(element), c->group->id);

    bool is_owner = writer_lock_is_held(&lock) && lock.writer.id == writer.id;
    if (label_is(label, IS_LOCKED) && !is_owner)
        return change_refuse(c, -EPERM, "%s has the writer's lock, and not %s; " SEE_VOLUME,
                             principal_locked_writer(book, label).s, name, label->name);

    /* The holder records the writer's address when it sees its connection. */
    if (!is_owner)
        writer_lock_take(label, &writer, 0);
    label_edit_machines(label);
    return 0;
}
