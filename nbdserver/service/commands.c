/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Carries a manager's command to its volume, which may be on another thread, and decides whether
 * connected clients prevent it (docs/internals/cluster.md).
 *
 * Invariant: each command is answered once, and its volume stays open until then.
 */
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/client_list.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "nbdserver/service/served.h"
#include "nbdserver/service/threads.h"
#include "nbdserver/volume/rules.h"

/* A command may take long, so its caller may send others meanwhile. Each counts as an unsent reply
 * of this size, which limits their number. */
#define COMMAND_RESERVED_BYTES 256u

struct command_call {
    struct reactor_call call;
    struct reply_to who;
    struct served_volume *volume;
    struct group_command command;
    struct command_reply reply;
};

static void on_done(void *user, const struct command_reply *reply)
{
    struct command_call *call = user;
    struct served_volume *sv = call->volume;
    sv->n_commands--;

    /* A volume that does not serve closes at once. It might otherwise take the lease later, when no
     * manager wants that any more. */
    sv->command_until_ns = volume_export(sv->volume)->attached
                               ? io_now(sv->service->reactor) + SERVICE_COMMAND_LINGER_NS
                               : 0;

    admission_review(sv);
    served_close_unused_soon(sv->service);

    call->reply = *reply;
    reactor_return(&call->call);
}

static bool refuse(struct command_call *call, int error, const char *text)
{
    call->reply.error = error;
    TEXT_SET(call->reply.text, text);
    return false;
}

/* Sets call->volume, or returns false with a refusal in call->reply. */
static bool find_or_open_volume(struct command_call *call, struct service *s)
{
    const struct membership *sent = &call->command.membership;
    uint64_t id = label_volume(&sent->label, call->who.group);
    struct volume *open = service_find_group(s, id);

    if (s->stopping)
        return refuse(call, ENOTCONN, "this front end is stopping");
    if (sent->label.flags & LABEL_CATALOG)
        return refuse(call, EINVAL, "a front end does not open the catalog");
    /* Only COMMAND_OPEN for the lead group opens a volume. */
    if (!open && (call->command.verb != COMMAND_OPEN || id != call->who.group))
        return refuse(call, ENOTCONN, "this front end does not have the volume open");
    if (!open && served_was_yielded(s, id))
        return refuse(call, EAGAIN, "another front end is about to open the volume for a client");

    /* The membership of a change is not committed, so it must not serve as a hint. For an open
     * volume, served_open() only notes the use. */
    int rc = served_open(s, id, open ? volume_membership(open) : sent, &call->volume);
    return rc == 0 || refuse(call, -rc, "the volume cannot be opened; see the front end's log");
}

/* Runs on the volume's thread. */
static void execute(struct reactor_call *c)
{
    struct command_call *call = container_of(c, struct command_call, call);
    if (!find_or_open_volume(call, c->callee)) {
        reactor_return(c);
        return;
    }

    call->volume->n_commands++;
    volume_group_command(call->volume->volume, call->who.group, &call->command, on_done, call);
}

/* Runs on the first thread, which has the manager's connection. */
static void answer(struct reactor_call *c)
{
    struct command_call *call = container_of(c, struct command_call, call);
    struct msg m = {.type = MSG_COMMAND_REPLY, .u.command_reply = &call->reply};
    struct service *s = c->caller;
    struct caller *caller = server_reply(&s->server, call->who, m);
    if (caller)
        caller_release(caller, COMMAND_RESERVED_BYTES);
    free(call);
}

void commands_request(struct caller *c, const struct msg *m)
{
    struct service *service = container_of(c->server, struct service, server);
    struct command_call *call = must_calloc(1, sizeof *call);
    call->who = caller_defer(c, m);
    call->command = *m->u.command;
    caller_reserve(c, COMMAND_RESERVED_BYTES);

    uint64_t id = label_volume(&call->command.membership.label, m->group);
    thread_pool_call(&call->call, service, thread_pool_service_of(service, id), execute, answer);
}

/* ---- connected clients ---- */

static bool is_client(const struct export_client *c, const struct label *next)
{
    return !c->asked.watcher;
}

static bool writes(const struct export_client *c, const struct label *next)
{
    return nbd_client_writes(c);
}

static bool loses_token(const struct export_client *c, const struct label *next)
{
    return nbd_client_writes(c) && c->asked.has_token && !label_accepts_token(next, c->asked.token);
}

static bool writes_by_name(const struct export_client *c, const struct label *next)
{
    return nbd_client_writes(c) && export_name_selects_by_name(&c->asked);
}

/* Returns the number of connections, and lists as many of their addresses as fit. */
static unsigned list_clients(const struct served_volume *sv,
                             bool (*counts)(const struct export_client *, const struct label *),
                             const struct label *next, char *text, size_t cap)
{
    unsigned count = 0;
    size_t len = 0;

    list_for_each(n, &sv->admissions) {
        const struct export_client *c = admission_client(n);
        if (!nbd_client_is_active(c) || !counts(c, next))
            continue;

        count++;
        if (len < cap)
            len += (size_t)snprintf(text + len, cap - len, "%s%s%s%s", len ? ", " : "", c->who.host,
                                    c->who.host[0] ? " at " : "", c->who.address);
    }

    if (len >= cap)
        memcpy(text + cap - 4, "...", 4);
    return count;
}

void commands_evict_clients(void *served_volume, const struct group_command *command)
{
    struct served_volume *sv = served_volume;
    const struct label *from = &volume_membership(sv->volume)->label,
                       *to = &command->membership.label;
    const char *why = "the attachment of the volume is being changed";

    if (rules_starts_rollback(from, to))
        why = "the volume is being rolled back";
    else if (rules_ends_service(from, to))
        why = "the volume is being deleted";
    else if (label_sector_bytes(from) != label_sector_bytes(to))
        why = "the sector size of the volume is being changed";

    admission_drop_all(sv, why);
}

bool commands_allow_change(void *served_volume, struct group_command *command, struct why *why)
{
    struct served_volume *sv = served_volume;
    const struct label *from = &volume_membership(sv->volume)->label,
                       *to = &command->membership.label;
    bool ends_service = rules_ends_service(from, to);
    char addresses[120], by_name[64];

    /* Without force, the change must not end any client's connection. It ends all connections, or
     * those of all writers, or only those of the writers whose host's token ends. */
    unsigned n = list_clients(sv,
                              rules_ends_connections(from, to) ? is_client
                              : from->token != to->token       ? writes
                                                               : loses_token,
                              to, addresses, sizeof addresses);
    if (n > 0 && !(command->flags & COMMAND_FORCE)) {
        why_set(why, "volume %.63s is in use by %u connection%s from %s", sv->relay.export.name, n,
                n == 1 ? "" : "s", addresses);
        return false;
    }

    if (!lock_changes_check(sv, command, why))
        return false;

    /* C1: a writer that connects again by name would reach the next volume that gets this name. */
    if (ends_service || strcmp(from->name, to->name) == 0 ||
        list_clients(sv, writes_by_name, to, by_name, sizeof by_name) == 0)
        return true;

    why_set(why,
            "volume %.63s is in use under this name by %s; stop that client first, or let it "
            "select the volume with +id=",
            sv->relay.export.name, by_name);
    return false;
}
