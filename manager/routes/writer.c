/* SPDX-License-Identifier: Apache-2.0 */
/* What the requests of operators do to the writer's lock (docs/internals/writer-lock.md). */
#include "manager/routes/routes.h"

int writer_yield_to_host(struct change *c, struct label *label, const char *host,
                         const struct api_request *rq)
{
    struct writer_lock lock = label_writer_lock(label);
    struct writer own = writer_of_element(host), loopback = writer_of_element(WRITER_ON_LOOPBACK);
    if (!writer_lock_is_held(&lock))
        return 0;

    /* A client host is known by its address while it uses NBD without TLS. */
    bool has_address =
        rq->host && strcmp(rq->host, host) == 0 && strcmp(rq->address, lock.writer.name) == 0;
    if (!writer_equal(&lock.writer, &own) && !writer_equal(&lock.writer, &loopback) && !has_address)
        return change_refuse(c, -EPERM,
                             "it is in use by %s, which has the writer's lock; disconnect that "
                             "machine first, or " DO_FORCE " if it is dead",
                             lock.writer.name);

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
    bool is_removed = writer_is_listed(&lock.writer, label_clients(label)) &&
                      !writer_is_listed(&lock.writer, list) &&
                      !attachment_list_lets_write(c->group->manager->book, list, lock.writer.name);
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
                           attachment_list_lets_write(book, label_clients(label), text);
        if (!only_unbars)
            json_array_append(to_add, element);
    }
    return to_add;
}

json_t *writer_element(const struct writer *writer)
{
    struct in6_addr address;
    if (!client_ip_parse(writer->name, &address))
        return json_string(writer->name);
    return json_sprintf(CLIENT_PLAIN "%s/%d", writer->name,
                        IN6_IS_ADDR_V4MAPPED(&address) ? 32 : 128);
}
