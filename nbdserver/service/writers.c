/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The holder's rules for writers: the barrier, the tickets, and the handover to a writer's host
 * (docs/internals/failover.md).
 *
 * To retire a connection is to close it and to abandon its requests. Those without a slot are never
 * executed, and the others precede every later write in the log.
 */
#include "base/util/mark.h"
#include "base/util/text.h"
#include "nbdserver/service/served.h"

#define HANDOVER_AFTER_NS NS_PER_S

static bool is_active_writer(const struct export_client *c)
{
    return nbd_client_is_active(c) && nbd_client_writes(c);
}

/* ---- remote clients with +single ---- */

/* Returns the length of an address without its port. */
static size_t host_length(const char *address)
{
    const char *colon = strrchr(address, ':');
    return colon ? (size_t)(colon - address) : strlen(address);
}

/* A remote client is known by its certificate, its key, or else its address. */
static bool is_same_client(const struct export_client *x, const struct export_client *y)
{
    const struct client_identity *a = x->asked.standby ? &x->asked.client : &x->who;
    const struct client_identity *b = y->asked.standby ? &y->asked.client : &y->who;
    size_t len = host_length(a->address);

    if (strcmp(a->host, b->host) != 0 || strcmp(a->psk, b->psk) != 0)
        return false;

    bool has_credentials = a->host[0] || a->psk[0];
    return has_credentials ||
           (len == host_length(b->address) && memcmp(a->address, b->address, len) == 0);
}

/*
 * C7: the first write retires the client's older connections. The handshake does not, because
 * qemu-img info would then end the connection of a running guest.
 */
static void retire_older_connections(struct export_client *c)
{
    const struct admission *a = c->admission;

    /* A write that the lock refuses may be that of another machine with the same certificate. */
    if (a->is_claimant && !locking_is_contender(a->volume, a))
        return;

    list_for_each(n, &a->volume->admissions) {
        struct export_client *old = admission_client(n);
        bool is_remote_single = is_active_writer(old) && old->asked.single && !old->is_local;
        if (is_remote_single && old->ticket.serial < c->ticket.serial && is_same_client(old, c)) {
            MARK("writers: a remote client replaces its connection");
            nbd_client_drop(
                old, "it uses +single, and the same client now writes on a newer connection");
        }
    }
}

/* ---- the barrier ---- */

/*
 * C3: a new writer retires the relay connections of all local writers. Each front end then opens a
 * new one, and finds out whether its client has hung up.
 *
 * C4: a connection with a ticket of this session retires only its predecessor. Otherwise two
 * clients would retire each other forever.
 */
static void retire_relays(struct served_volume *sv, const struct export_client *c, bool has_ticket)
{
    list_for_each(n, &sv->admissions) {
        struct export_client *old = admission_client(n);
        if (!is_active_writer(old) || !old->asked.relay)
            continue;

        bool is_predecessor = old->ticket.serial == c->asked.ticket.serial &&
                              strcmp(export_client_sender(old), export_client_sender(c)) == 0;
        if (has_ticket ? is_predecessor : old->is_local) {
            MARK_IF(has_ticket, "writers: a ticket retires its predecessor");
            MARK_IF(!has_ticket, "writers: a new writer retires a relay connection");
            nbd_client_drop(old, NULL);
        }
    }
}

bool writers_admit(struct admission *a)
{
    struct served_volume *sv = a->volume;
    struct export_client *c = a->client;
    uint64_t session = sv->relay.session;
    bool has_ticket = c->asked.ticket.session == session;

    /* Once per session is enough. A relay connection that is admitted later also checks later
     * whether its client has hung up (C5). */
    if (a->barrier_session != session)
        retire_relays(sv, c, has_ticket);
    a->barrier_session = session;

    if (!nbd_earlier_writers_have_ended(c, &sv->relay.export))
        return false;

    c->ticket = has_ticket ? c->asked.ticket : (struct ticket){session, ++sv->n_tickets};
    if (c->asked.single && !c->is_local)
        c->before_first_write = retire_older_connections;
    return true;
}

/* ---- the handover ---- */

/*
 * Returns the standby at which all writers are local, if it reaches a majority, or else NULL. A
 * client of the holder itself keeps the volume here, because releasing it would end that
 * connection.
 */
static const char *find_successor(const struct served_volume *sv)
{
    const char *standby = NULL;
    list_for_each(n, &sv->admissions) {
        const struct export_client *c = admission_client(n);
        if (!c->asked.relay)
            return NULL;

        if (!nbd_client_writes(c))
            continue;

        bool is_local_to_standby = c->asked.standby && c->is_local;
        if (!is_local_to_standby || (standby && strcmp(standby, c->asked.via) != 0))
            return NULL;
        standby = c->asked.via;
    }
    if (!standby)
        return NULL;

    /* The standby's watcher says with +candidate that the standby reaches a majority. */
    list_for_each(n, &sv->admissions) {
        const struct export_client *c = admission_client(n);
        if (nbd_client_is_active(c) && c->asked.candidate && strcmp(standby, c->asked.via) == 0)
            return standby;
    }
    return NULL;
}

/* C8: the holder follows the writer, for example after the live migration of a guest. */
bool writers_want_handover(struct served_volume *sv)
{
    uint64_t now = io_now(sv->service->reactor);
    const char *successor =
        sv->is_kept || !volume_has_lease(sv->volume) ? NULL : find_successor(sv);

    /* The time starts again unless the successor is the same as in the last call. */
    if (!successor || strcmp(successor, sv->successor) != 0) {
        TEXT_SET(sv->successor, successor ? successor : "");
        sv->successor_since_ns = now;
    }

    bool is_busy = sv->n_commands > 0 || locking_is_releasing(sv);
    bool is_due = now - sv->successor_since_ns >= HANDOVER_AFTER_NS && !is_busy;
    MARK_IF(is_due, "writers: the holder follows the writer");
    return is_due;
}
