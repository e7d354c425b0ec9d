/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The directory of a client host's front end. It never holds a volume and reaches no replica. The
 * holder checks its relay connections by the host's certificate (C9 in docs/internals/failover.md).
 *
 * Invariant: an export is freed when no client, request or relay connection points to it.
 */
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "nbdserver/service/served.h"

/* A volume or a snapshot. */
struct forwarded_export {
    struct list link; /* service->forwarded */
    char name[2 * NAME_MAX_BYTES];
    struct relay relay;
    struct limiter limiter;
    uint32_t n_clients;
    uint64_t client_until_ns;
    bool is_closing;
};

static struct forwarded_export *forwarded_of(struct list *link)
{
    return container_of(link, struct forwarded_export, link);
}

static void on_relay_state(void *user, struct relay *r)
{
    struct forwarded_export *f = user;
    if (watcher_is_up(&r->watcher))
        limiter_set(&f->limiter, r->watcher.link.limit, RELAY_BURST_NS);
}

/* Returns the export for this volume or snapshot, and opens it if necessary. */
static struct forwarded_export *open_export(struct service *s, const struct export_name *asked)
{
    list_for_each(n, &s->forwarded) {
        struct forwarded_export *f = forwarded_of(n);
        const struct export_name *name = &f->relay.watcher.name;
        if (!f->is_closing && name->group == asked->group &&
            uuid_equal(&name->snapshot_id, &asked->snapshot_id))
            return f;
    }

    struct forwarded_export *f = must_calloc(1, sizeof *f);
    snprintf(f->name, sizeof f->name, "%s%s%s", asked->volume, asked->snapshot[0] ? "@" : "",
             asked->snapshot);
    limiter_init(&f->limiter, s->reactor);

    f->relay = service_relay(s, on_relay_state, f);
    relay_open(&f->relay, asked, f->name);
    f->relay.export.limiter = &f->limiter;

    list_push_back(&s->forwarded, &f->link);
    return f;
}

static void on_select(struct export_directory *d, struct export_client *c,
                      struct export_answer *ret)
{
    struct forwarded_export *f = c->admission;
    assert(c->binding);

    if (!f) {
        f = c->admission = open_export(container_of(d, struct service, directory), &c->asked);
        f->n_clients++;
        relay_set_wanted(&f->relay, true);
    }

    ret->export = &f->relay.export;
    export_answer_set(ret, EXPORT_WAIT, "%s is not available: %s", f->name, ret->export->state);
    relay_admit(&f->relay, c, ret);
}

static void on_leave(struct export_directory *d, struct export_client *c)
{
    struct forwarded_export *f = c->admission;
    if (!f)
        return;

    relay_leave(c);
    c->admission = NULL;
    f->client_until_ns = io_now(f->relay.reactor) + SERVICE_CLIENT_LINGER_NS;
    relay_set_wanted(&f->relay, --f->n_clients > 0);
}

/* The NBD server answers LIST itself on an attachment's socket. */
const struct export_directory forward_directory = {.select = on_select, .leave = on_leave};

void forward_prune(struct service *s)
{
    list_for_each_safe(n, &s->forwarded) {
        struct forwarded_export *f = forwarded_of(n);
        bool is_used = f->n_clients > 0 || f->relay.export.n_requests > 0;
        bool has_expired = !is_used && io_now(s->reactor) >= f->client_until_ns;

        if (!f->is_closing && (s->closing_volumes || has_expired)) {
            f->is_closing = true;
            relay_close(&f->relay);
        }

        if (!is_used && relay_is_idle(&f->relay)) {
            list_remove(&f->link);
            free(f);
        }
    }
}

bool forward_is_idle(const struct service *s)
{
    list_for_each(n, &s->forwarded)
        if (!relay_is_idle(&forwarded_of(n)->relay))
            return false;
    return true;
}
