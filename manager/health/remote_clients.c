/* SPDX-License-Identifier: Apache-2.0 */
/* The remote and local clients that depend on a host's front end (docs/reference/hosts.md).
 *
 * Invariant: a front end that has not reported its remote clients is never said to have none. */
#include "manager/health/health_internal.h"

/* Returns words such as "app at 192.0.2.7". */
static struct advice name_client(const struct remote_client *c)
{
    return advice_format("%s%s%s", c->name ? c->name : "", c->name ? " at " : "", c->address);
}

/* Returns why the status of a front end may lack remote clients, or NULL if it counts them all. */
static const char *find_gap(const struct inventory_node *n)
{
    if (!n->up || !n->status.json)
        return "does not answer";
    if (n->status.bad_key || n->status.n_missing_threads > 0)
        return "has sent an incomplete status";
    return NULL;
}

void health_name_client(const char *volume, bool writes, const char *who, const char *when,
                        struct health_clients *all)
{
    json_array_append_new(all->warnings,
                          json_sprintf("volume %s: %s gets I/O errors %s", volume, who, when));
    if (writes)
        json_array_append_new(all->writers, json_sprintf("%s (volume %s)", who, volume));
}

static void count_unlisted(struct health_clients *all, const char *kind, int64_t n, size_t n_listed)
{
    if (n > (int64_t)n_listed)
        json_array_append_new(all->warnings,
                              json_sprintf("further %s clients: %" PRId64 "; see `qbd volume list`",
                                           kind, n - (int64_t)n_listed));
}

static void name_remote_clients(const struct daemon_status *s, struct health_clients *all)
{
    size_t n_listed = status_count_listed_clients(s);
    for (size_t i = 0; i < n_listed; i++) {
        const struct remote_client *c = status_listed_client(s, i);
        struct advice who = advice_format("the remote client %s", name_client(c).s);
        health_name_client(c->volume, c->writes, who.s, "unless it reconnects", all);
    }

    count_unlisted(all, "remote", s->n_remote_clients, n_listed);
    if (s->n_remote_clients > 0)
        json_array_append_new(
            all->warnings, json_string("a remote client cannot move to another server, so unmount "
                                       "and disconnect it first; to avoid that in future, join its "
                                       "machine as a client host, and use `qbd attach`"));
}

void health_name_local_client(const struct local_client *c, struct health_clients *all)
{
    if (c->kind == LOCAL_DEVICE)
        health_name_client(c->volume, c->writes, "the device with a short fail-after time",
                           "if its front end is away for that time", all);
    else if (c->kind == LOCAL_ATTACHMENT)
        health_name_client(c->volume, c->writes, "the client of the attachment's socket",
                           "unless it reconnects, as qemu does with reconnect-delay", all);
    else
        health_name_client(c->volume, c->writes, "the client of the front end's unix socket",
                           "unless it reconnects", all);
}

void health_name_clients(const struct daemon_status *s, struct health_clients *all)
{
    name_remote_clients(s, all);

    for (size_t i = 0; i < s->n_local_writers; i++)
        health_name_local_client(&s->local_writers[i], all);
    for (size_t i = 0; i < s->n_local_readers; i++)
        health_name_local_client(&s->local_readers[i], all);
    count_unlisted(all, "local", s->n_local_clients, s->n_local_writers + s->n_local_readers);
}

static json_t *list_local_clients(const struct daemon_status *s)
{
    json_t *list = json_array();
    for (size_t i = 0; i < s->n_local_writers; i++)
        json_array_append_new(list,
                              fields_encode(status_local_client_fields, &s->local_writers[i]));
    for (size_t i = 0; i < s->n_local_readers; i++)
        json_array_append_new(list,
                              fields_encode(status_local_client_fields, &s->local_readers[i]));
    return list;
}

static const struct inventory_node *frontend_of_host(const struct inventory *inv, const char *host)
{
    for (uint32_t i = 0; i < inv->frontends.n; i++) {
        const struct inventory_node *n = inv->frontends.at[i];
        if (!inventory_is_removed(n) && strcmp(n->node.host, host) == 0)
            return n;
    }
    return NULL;
}

static const struct daemon_status *status_of(const struct inventory_node *frontend)
{
    static const struct daemon_status no_status;
    return frontend && frontend->up ? &frontend->status : &no_status;
}

void health_add_clients(const struct health_input *in, const char *host, json_t *verdict)
{
    const struct inventory_node *n = frontend_of_host(in->inventory, host);
    const struct daemon_status *s = status_of(n);
    const char *gap = n ? find_gap(n) : NULL;

    json_auto_t *writers = json_array();
    json_t *clients = json_array(), *warnings = json_array();
    health_name_clients(s, &(struct health_clients){warnings, writers});

    for (size_t i = 0; i < status_count_listed_clients(s); i++)
        json_array_append_new(
            clients, fields_encode(status_remote_client_fields, status_listed_client(s, i)));
    if (gap)
        json_array_append_new(
            warnings, json_sprintf("the remote clients of %s are not known, because its front end "
                                   "%s; check the column CONNECTED of `qbd volume list`",
                                   host, gap));
    json_object_set_new(verdict, "remote_clients", clients);
    json_object_set_new(verdict, "remote_client_count",
                        gap ? json_null() : json_integer(s->n_remote_clients));
    if (!gap && s->reports_local_clients)
        json_object_set_new(verdict, "local_clients", list_local_clients(s));
    json_object_set_new(verdict, "warnings", warnings);
}

struct advice health_client_proviso(const struct health_input *in, const char *host)
{
    const struct inventory_node *n = frontend_of_host(in->inventory, host);
    const struct daemon_status *s = status_of(n);
    const char *gap = n ? find_gap(n) : NULL;

    if (status_count_listed_clients(s) > 0) {
        const struct remote_client *first = status_listed_client(s, 0);
        return advice_format(" only after you have disconnected %s %s from volume %s",
                             s->n_remote_clients == 1 ? "its remote client"
                                                      : "its remote clients, such as",
                             name_client(first).s, first->volume);
    }
    return advice_format("%s", gap ? " only if it has no remote clients, which is not known" : "");
}

struct advice health_describe_remote_writers(const struct health_input *in)
{
    const struct inventory_nodes *all = &in->inventory->frontends;
    json_auto_t *named = json_object();
    struct advice list = {""};
    bool has_more = false;

    for (uint32_t i = 0; i < all->n; i++) {
        const struct inventory_node *n = all->at[i];
        if (!n->up || inventory_is_removed(n))
            continue;

        for (size_t k = 0; k < n->status.n_remote_writers; k++) {
            const struct remote_client *c = &n->status.remote_writers[k];
            const char *volume = c->volume;
            if (json_object_get(named, volume))
                continue;
            has_more |= json_object_size(named) == PROBLEM_VOLUMES_NAMED;
            if (has_more)
                break;
            json_object_set_new(named, volume, json_true());
            list = advice_format("%s%s%.63s (%.63s through %s)", list.s, *list.s ? ", " : "",
                                 volume, c->name ? c->name : c->address, n->node.host);
        }
    }

    if (!*list.s)
        return list;
    return advice_format("volumes with a writer that fails when one server stops: %s%s; join the "
                         "writer's machine as a client host, and use `qbd attach`",
                         list.s, has_more ? " and more" : "");
}
