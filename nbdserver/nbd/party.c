/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Shares the connections and the log among the parties that use them
 * (docs/reference/nbd.md#limits).
 *
 * Invariants:
 * - Each open connection counts for one party, in one stage.
 * - A handshake displaces only another handshake, so a stranger never ends an admitted connection.
 */
#include <arpa/inet.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/client_list.h"
#include "base/util/must.h"
#include "nbdserver/nbd/conn_internal.h"

/* This bounds the memory that strangers can use. */
#define FOREIGN_HANDSHAKES_MAX 1024u
#define LOG_LINES_MAX 100u
#define LOG_PERIOD_NS (60 * NS_PER_S)

/*
 * Builds the key by which connections are grouped into parties. A client without credentials may
 * have many addresses, so it counts by its volume once it has selected one.
 */
static void name_party(const struct nbd_conn *c, const struct export *x, char name[NBD_PARTY_BYTES])
{
    const struct client_identity *who = &c->client.who;
    struct in6_addr address = {0};
    if (c->client.binding) {
        snprintf(name, NBD_PARTY_BYTES, "socket %p", (void *)c->client.binding);
    } else if (who->host[0] || who->psk[0]) {
        snprintf(name, NBD_PARTY_BYTES, "name %s,%s", who->host, who->psk);
    } else if (x) {
        snprintf(name, NBD_PARTY_BYTES, "volume %.*s", (int)strcspn(x->name, "@"), x->name);
    } else {
        if (client_address_parse(c->conn->peer, &address) && !IN6_IS_ADDR_V4MAPPED(&address))
            memset(address.s6_addr + 8, 0, 8); /* One host may have a whole /64. */
        inet_ntop(AF_INET6, &address, name, NBD_PARTY_BYTES);
    }
}

static struct nbd_party *find_party(const struct nbd_conn *c, const struct export *x)
{
    char name[NBD_PARTY_BYTES] = "";
    name_party(c, x, name);
    list_for_each(n, &c->server->parties)
        if (strcmp(container_of(n, struct nbd_party, link)->name, name) == 0)
            return container_of(n, struct nbd_party, link);

    struct nbd_party *p = must_calloc(1, sizeof *p);
    memcpy(p->name, name, sizeof name);
    list_push_back(&c->server->parties, &p->link);
    return p;
}

void nbd_party_unref(struct nbd_party *p)
{
    if (--p->refs > 0)
        return;
    list_remove(&p->link);
    free(p);
}

void nbd_party_leave(struct nbd_conn *c)
{
    if (!c->party)
        return;

    c->party->n_in_stage[c->stage]--;
    c->server->n_in_stage[c->stage]--;
    nbd_party_unref(c->party);
    c->party = NULL;
}

/*
 * Returns true if the client has sent DISC and hung up, so that its requests can continue without
 * the connection. The number of such clients is limited, because their requests use memory too.
 */
static bool has_left(const struct nbd_conn *c)
{
    const struct nbd_server *s = c->server;
    return c->state == NBD_DISC_SEEN && c->said_disc && conn_has_ended(c->conn) &&
           s->requests_out < s->connections_max * s->in_flight_max;
}

/*
 * Chooses the connection to close when c's stage is full, or returns NULL. That is the oldest
 * handshake, or the newest admitted connection, of the party that has the most.
 */
static struct nbd_conn *choose_victim(const struct nbd_conn *c)
{
    bool is_admitted = c->stage == NBD_STAGE_ADMITTED;

    /* An admitted connection is displaced only for a party that has fewer connections. */
    uint32_t most = is_admitted ? c->party->n_in_stage[c->stage] + 1 : 0;
    struct nbd_conn *victim = NULL;

    list_for_each(n, &c->server->connections) {
        struct nbd_conn *other = container_of(n, struct nbd_conn, link);
        if (other == c || !other->party || other->stage != c->stage)
            continue;

        /* Closing the connection of a client that has left harms no client. */
        if (has_left(other))
            return other;

        /* The list is in order of age. Adding is_admitted makes the newer connection win a tie. */
        if (other->party->n_in_stage[other->stage] + is_admitted > most) {
            most = other->party->n_in_stage[other->stage];
            victim = other;
        }
    }
    return victim;
}

static void enter_stage(struct nbd_conn *c, const struct export *x)
{
    bool is_own = c->client.binding || c->client.peer_is_cluster_host;
    nbd_party_leave(c);

    c->stage = x ? NBD_STAGE_ADMITTED : is_own ? NBD_STAGE_OWN : NBD_STAGE_FOREIGN;
    c->party = find_party(c, x);
    c->party->refs++;
    c->party->n_in_stage[c->stage]++;
    c->server->n_in_stage[c->stage]++;
}

bool nbd_party_join(struct nbd_conn *c, const struct export *x)
{
    struct nbd_server *s = c->server;
    enter_stage(c, x);
    if (s->n_in_stage[c->stage] <= s->connections_max &&
        s->n_in_stage[NBD_STAGE_FOREIGN] <= FOREIGN_HANDSHAKES_MAX)
        return true;

    struct nbd_conn *victim = choose_victim(c);
    if (victim && has_left(victim)) {
        nbd_conn_close(victim);
        return true;
    }

    /* A client that has filled the table by itself does not make other volumes unavailable. */
    const struct nbd_conn *loser = victim ? victim : c;
    if (x && (loser->client.who.is_operator ||
              loser->party->n_in_stage[c->stage] <= s->connections_max / 2))
        nbd_note_refusal(s, EUSERS);

    if (victim)
        nbd_client_drop(&victim->client,
                        "there are too many connections, and this client has the most");
    else
        enter_stage(c, NULL);
    return victim;
}

void nbd_client_log(struct export_client *client, enum log_level level, const char *fmt, ...)
{
    struct nbd_conn *c = container_of(client, struct nbd_conn, client);
    struct nbd_log_quota *q = &c->server->log_quota[c->stage][level == LOG_INFO];
    uint64_t now = io_now(c->server->reactor);
    char text[WHY_MAX];
    va_list ap;

    if (now >= q->until_ns)
        *q = (struct nbd_log_quota){.until_ns = now + LOG_PERIOD_NS};

    va_start(ap, fmt);
    vsnprintf(text, sizeof text, fmt, ap);
    va_end(ap);

    q->n_lines++;
    log_write(q->n_lines > LOG_LINES_MAX ? LOG_DEBUG : level, "NBD client %s%s%s", c->conn->peer,
              text,
              q->n_lines == LOG_LINES_MAX ? "; such lines are omitted for up to a minute" : "");
}
