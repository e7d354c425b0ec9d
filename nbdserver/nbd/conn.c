/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The life cycle of NBD connections: accepting, reading, pausing and closing. A connection is
 * paused when memory runs out or its client does not read the replies.
 *
 * Invariants:
 * - A connection is in server->connections from accept until on_closed. Its requests that the
 *   export still has then lose their connection and get no reply.
 * - A lack of memory pauses a connection and never closes it.
 * - All connections that wait for memory are in one queue. Freed memory is handed out once per
 *   iteration, to each volume's clients in order. The clients of one volume never wait behind those
 *   of another.
 */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "nbdserver/nbd/conn_internal.h"

struct nbd_request_slab {
    struct nbd_request_slab *next;
    struct nbd_request requests[NBD_SLAB_REQUESTS];
};

static const uint8_t zero_bytes[NBD_ZEROES_BYTES];

/* ---- requests ---- */

struct nbd_request *nbd_request_get(struct nbd_server *s)
{
    if (list_empty(&s->free_requests)) {
        struct nbd_request_slab *slab = malloc(sizeof *slab);
        if (!slab)
            return NULL;

        slab->next = s->slabs;
        s->slabs = slab;
        for (unsigned i = 0; i < NBD_SLAB_REQUESTS; i++) {
            slab->requests[i].server = s;
            list_push_back(&s->free_requests, &slab->requests[i].link);
        }
    }

    struct nbd_request *r =
        container_of(list_pop_front(&s->free_requests), struct nbd_request, link);
    r->conn = NULL;
    r->volume = NULL;
    r->charge = 0;
    r->waits_for_space = r->is_held = false;
    s->requests_out++;
    return r;
}

/* Counts the request's memory for the server, the volume and the party, until nbd_request_put(). */
void nbd_request_charge(struct nbd_request *r, struct export *volume, uint64_t bytes)
{
    r->volume = volume;
    r->charge = bytes;

    r->server->payload_bytes += bytes;
    volume->payload_bytes += bytes;
    volume->n_requests++;

    r->party = r->conn->party;
    r->party->payload_bytes += bytes;
    r->party->refs++;
}

void nbd_request_put(struct nbd_request *r)
{
    struct nbd_server *s = r->server;
    for (uint32_t i = 0; i < r->x.n_pieces; i++)
        buf_unref(r->x.data[i]);

    assert(s->payload_bytes >= r->charge && s->requests_out > 0);
    s->payload_bytes -= r->charge;
    if (r->volume) {
        r->volume->payload_bytes -= r->charge;
        r->volume->n_requests--;
        r->party->payload_bytes -= r->charge;
        nbd_party_unref(r->party);
    }

    s->requests_out--;
    /* Reuse the request that is warm in the cache first. */
    list_push_front(&s->free_requests, &r->link);
}

/* ---- backpressure ---- */

bool nbd_in_transmission(const struct nbd_conn *c)
{
    return c->export != NULL;
}

static void stop_waiting(struct nbd_conn *c)
{
    list_remove(&c->memory_link);
    limiter_cancel(&c->limit_waiter);
}

void nbd_pause(struct nbd_conn *c, enum nbd_pause why)
{
    if (c->paused == 0 && c->state != NBD_CLOSED)
        conn_recv_pause(c->conn, true);
    nbd_watch_paused(c->server);
    c->paused |= why;
}

void nbd_resume(struct nbd_conn *c, enum nbd_pause why)
{
    if (!(c->paused & why))
        return;
    c->paused &= ~(uint32_t)why;
    if (c->paused == 0 && c->state != NBD_CLOSED)
        conn_recv_pause(c->conn, false);
}

/* Brings the memory counters up to date with the bytes of replies that are still unsent. */
static void count_unsent(struct nbd_conn *c)
{
    size_t unsent = c->state == NBD_CLOSED ? 0 : conn_unsent(c->conn);

    assert(c->server->payload_bytes >= c->unsent_charge);
    c->server->payload_bytes += unsent - c->unsent_charge;
    if (c->export)
        nbd_volume_of(c->export)->payload_bytes += unsent - c->unsent_charge;
    if (c->export && c->party)
        c->party->payload_bytes += unsent - c->unsent_charge;

    c->unsent_charge = unsent;
}

/*
 * Returns true if the unsent replies exceed the connection's limit, or exceed the memory that they
 * leave available to the volume.
 */
static bool has_too_much_unsent(const struct nbd_conn *c)
{
    const struct nbd_server *s = c->server;
    uint64_t unsent = c->unsent_charge;
    uint64_t volume_bytes = c->export ? nbd_volume_of(c->export)->payload_bytes : 0;
    bool lacks_memory = s->payload_bytes + volume_bytes + unsent > s->payload_limit_bytes;

    return unsent > s->unsent_max_bytes || (unsent > nbd_own_bytes(s) && lacks_memory);
}

void nbd_after_send(struct nbd_conn *c)
{
    count_unsent(c);
    if ((c->paused & NBD_PAUSE_UNSENT) || !has_too_much_unsent(c))
        return;

    /* on_drained() resumes the connection when the client has read most of the replies. */
    uint64_t quarter = c->unsent_charge / 4;
    conn_set_low_water(c->conn, quarter < NBD_LOW_WATER_BYTES ? quarter : NBD_LOW_WATER_BYTES);
    nbd_pause(c, NBD_PAUSE_UNSENT);
}

void nbd_wait_for_memory(struct nbd_conn *c)
{
    struct nbd_server *s = c->server;
    nbd_pause(c, NBD_PAUSE_MEMORY);

    if (!s->stall_timer.heap_index)
        timer_set(s->reactor, &s->stall_timer, io_now(s->reactor) + NBD_STALL_CHECK_NS);

    list_push_back(&s->memory_waiters, &c->memory_link);
    nbd_volume_of(c->export)->waits_for_memory = true;
}

/*
 * Runs once per iteration. Gives the memory that has become free (from finished requests, sent
 * replies and other buffers) to the waiting connections.
 */
static void serve_memory_waiters(struct nbd_server *s)
{
    if (list_empty(&s->memory_waiters))
        return;

    /* Clear each volume's flag, because it would also keep out the volume's oldest waiter. */
    list_for_each_safe(n, &s->connections) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        count_unsent(c);
        if (nbd_in_transmission(c))
            nbd_volume_of(c->export)->waits_for_memory = false;
    }

    for (struct list *n = s->memory_waiters.next; n != &s->memory_waiters;) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, memory_link);
        struct export *volume = nbd_volume_of(c->export);
        if (!nbd_admit(c)) {
            /* The flag keeps the volume's later clients behind this one. */
            volume->waits_for_memory = true;
            n = n->next;
            continue;
        }

        list_remove(&c->memory_link);
        if (c->state != NBD_CLOSED)
            nbd_resume(c, NBD_PAUSE_MEMORY);
        /* Restart, because the admitted request may have closed other connections. */
        n = s->memory_waiters.next;
    }
}

/* Returns true if a payload is outstanding and only the client delays it. */
static bool awaits_payload(const struct nbd_conn *c)
{
    return c->payload && c->paused == 0;
}

/*
 * Returns a number that changes whenever the client makes progress, or 0 if the client holds no
 * memory. No other request is submitted while a payload is outstanding.
 */
static uint64_t conn_progress(const struct nbd_conn *c)
{
    if (awaits_payload(c))
        return 1 + c->submitted_ns;
    return c->unsent_charge ? 1 + (c->conn->queued_bytes - c->unsent_charge) / NBD_STALL_BYTES : 0;
}

/* Returns true if the connection's volume waits for memory, or its party exceeds the limit. */
static bool may_starve_others(const struct nbd_conn *c)
{
    if (!c->export)
        return false;

    return nbd_volume_of(c->export)->waits_for_memory ||
           c->party->payload_bytes > c->server->payload_limit_bytes;
}

/*
 * Closes connections that hold memory but neither send their announced payload nor read their
 * replies. They must not starve other clients forever ("if a server believes a
 * client's behaviour constitutes a denial of service, it MAY initiate a hard disconnect"). There is
 * no time limit while no other client waits.
 */
static void on_stall_timer(struct timer *t)
{
    struct nbd_server *s = container_of(t, struct nbd_server, stall_timer);
    uint64_t now = io_now(s->reactor);
    bool waited_for = !list_empty(&s->memory_waiters);

    list_for_each_safe(n, &s->connections) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        if (c->state == NBD_CLOSED)
            continue;
        if (!waited_for || !may_starve_others(c)) {
            c->stall_mark = 0;
            continue;
        }

        count_unsent(c);
        uint64_t mark = conn_progress(c);
        if (mark == 0 || mark != c->stall_mark) {
            c->stall_mark = mark;
            c->stall_since_ns = now;
        } else if (now - c->stall_since_ns >= NBD_STALL_NS) {
            nbd_fail(
                c,
                "no progress for %llu s (%s) while other clients wait for the memory that it uses",
                (unsigned long long)(NBD_STALL_NS / NS_PER_S),
                awaits_payload(c) ? "it has not sent all data of a write"
                                  : "it does not read its replies");
        }
    }

    if (waited_for)
        timer_set(s->reactor, &s->stall_timer, now + NBD_STALL_CHECK_NS);
}

/* A request that waits for the volume's limit is not stalled, so it does not count here. */
static bool waits_for_memory(const struct nbd_conn *c)
{
    return c->state == NBD_ADMISSION && !c->limit_waiter.limiter;
}

/* Returns the time since which the client has waited for the server, or 0 if it does not wait. */
static uint64_t waiting_since(const struct nbd_conn *c)
{
    if (c->state == NBD_ATTACHING)
        return c->go.since_ns;
    if (!list_empty(&c->requests))
        return container_of(c->requests.next, struct nbd_request, link)->submitted_ns;
    return waits_for_memory(c) ? c->header_ns : 0;
}

void nbd_client_count(const struct export_client *client, struct nbd_waiters *sum)
{
    const struct nbd_conn *c = container_of(client, struct nbd_conn, client);

    /* An offer of the volume comes from another front end, and is not a client. */
    if (c->state == NBD_CLOSED || client->asked.offer != 0)
        return;

    uint64_t since = waiting_since(c);
    /* A standby counts its own clients. An admitted watcher only sends pings. */
    bool is_admitted_watcher = client->asked.watcher && c->export;
    sum->n_connected += !client->asked.standby && !is_admitted_watcher;
    sum->waits_for_memory |= waits_for_memory(c);
    sum->waits_for_space |= c->space.n_waiting > 0;
    if (since != 0 && (sum->oldest_ns == 0 || since < sum->oldest_ns))
        sum->oldest_ns = since;
}

void nbd_server_mark_stalls(struct nbd_server *s, uint64_t limit_ns)
{
    uint64_t now = io_now(s->reactor);
    list_for_each(n, &s->connections) {
        const struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        uint64_t since = waiting_since(c);
        bool is_stalled = since != 0 && now > since + limit_ns;

        /* A handshake continues to wait after its client has given up. */
        if (c->client.binding && is_stalled && !nbd_client_has_hung_up(&c->client))
            c->client.binding->stalled_ns = now;
    }
}

bool nbd_client_is_active(const struct export_client *client)
{
    const struct nbd_conn *c = container_of(client, struct nbd_conn, client);
    return nbd_in_transmission(c) && c->state < NBD_FINISHING;
}

/* ---- closing ---- */

/* Tells the table of the socket's processes how the connection has ended. */
static void end_use(struct nbd_conn *c, bool has_hung_up)
{
    socket_users_leave(&c->use, c->said_disc  ? SOCKET_CLOSED
                                : has_hung_up ? SOCKET_HUNG_UP
                                              : SOCKET_DROPPED);
}

/* Takes the connection out of service and releases its resources. */
static void detach(struct nbd_conn *c)
{
    timer_cancel(c->server->reactor, &c->timer);
    stop_waiting(c);
    nbd_disown_requests(c);
    c->state = NBD_CLOSED;
    count_unsent(c);
    nbd_party_leave(c);

    /* The rest reverses the connection's entry into the transmission phase. */
    if (!c->export)
        return;
    nbd_volume_of(c->export)->n_connections--;
    struct nbd_binding *b = c->client.binding;
    if (b) {
        nbd_device_end(c);
        atomic_fetch_sub(&b->n_clients, 1);
    }
    if (c->export->client_gone)
        c->export->client_gone(c->export, &c->client);
}

void nbd_conn_close(struct nbd_conn *c)
{
    if (c->state == NBD_CLOSED)
        return;
    end_use(c, c->use.users && conn_has_ended(c->conn));
    detach(c);
    conn_close(c->conn); /* A payload buffer that is being filled stays until on_closed. */
}

void nbd_fail(struct nbd_conn *c, const char *fmt, ...)
{
    char why[2 * NBD_MESSAGE_MAX];
    va_list ap;
    if (c->state == NBD_CLOSED)
        return;

    va_start(ap, fmt);
    vsnprintf(why, sizeof why, fmt, ap);
    va_end(ap);

    nbd_client_log(&c->client, LOG_WARNING, ": %s; connection closed", why);
    nbd_conn_close(c);
}

void nbd_client_drop(struct export_client *client, const char *why)
{
    struct nbd_conn *c = container_of(client, struct nbd_conn, client);

    /* Forget a DISC, because it would let the client's writes continue without the connection. */
    c->said_disc = false;
    if (!why || client->asked.watcher)
        nbd_conn_close(c);
    else
        nbd_fail(c, "%s", why);
}

void nbd_finish(struct nbd_conn *c)
{
    if (c->state == NBD_CLOSED || c->state == NBD_FINISHING)
        return;

    assert(c->in_flight == 0);
    stop_waiting(c);
    end_use(c, false);

    c->state = NBD_FINISHING;
    nbd_pause(c, NBD_PAUSE_END);

    conn_finish(c->conn);

    /* The timer closes the connection if the client does not read the last replies. */
    timer_set(c->server->reactor, &c->timer, io_now(c->server->reactor) + NBD_LINGER_NS);
}

void nbd_abandon(struct nbd_conn *c, const char *why)
{
    nbd_client_log(&c->client, LOG_WARNING, ": %s; connection closed", why);
    nbd_disown_requests(c);
    nbd_finish(c);
}

void nbd_end_when_idle(struct nbd_conn *c)
{
    if (c->in_flight == 0) {
        nbd_finish(c);
        return;
    }
    nbd_pause(c, NBD_PAUSE_END);
    stop_waiting(c);
    c->state = NBD_DISC_SEEN;
}

static void on_timer(struct timer *t)
{
    struct nbd_conn *c = container_of(t, struct nbd_conn, timer);
    if (c->state == NBD_FINISHING)
        nbd_conn_close(c);
    else
        nbd_handshake_timer(c);
}

/* ---- callbacks of the connection ---- */

static size_t on_data(struct conn *conn, const uint8_t *data, size_t len)
{
    struct nbd_conn *c = conn->user;
    size_t used = 0;
    while (c->state != NBD_CLOSED && c->paused == 0) {
        size_t n = nbd_in_transmission(c) ? nbd_transmit_data(c, data + used, len - used)
                                          : nbd_handshake_data(c, data + used, len - used);
        assert(n <= len - used);
        if (n == 0)
            break;
        used += n;
    }
    return used;
}

static void on_filled(struct conn *conn)
{
    struct nbd_conn *c = conn->user;
    if (c->state == NBD_PAYLOAD)
        nbd_payload_filled(c);
}

static void on_drained(struct conn *conn)
{
    struct nbd_conn *c = conn->user;
    if (c->state == NBD_CLOSED)
        return;
    count_unsent(c);
    nbd_resume(c, NBD_PAUSE_UNSENT);
}

/* L5: returns true if a client has ended its connection on purpose, although it has sent no DISC.
 * Only a network can reset a connection by accident, and only a timeout leaves requests behind. */
static bool has_closed_on_purpose(const struct nbd_conn *c, int err)
{
    bool may_reconnect = c->client.asked.single || c->client.asked.relay;
    if (may_reconnect || c->state >= NBD_DISC_SEEN)
        return false;
    bool is_on_this_host = c->is_unix || client_address_is_loopback(c->conn->peer);
    return is_on_this_host || (err == 0 && c->in_flight == 0);
}

static void on_closed(struct conn *conn, int err)
{
    struct nbd_conn *c = conn->user;
    struct nbd_server *s = c->server;

    /* The peer or the network has ended the connection, and not nbd_conn_close(). */
    if (c->state != NBD_CLOSED) {
        if (conn->why)
            nbd_client_log(&c->client, LOG_WARNING, ": %s; connection closed", conn->why);
        else if (c->in_flight > 0 && !c->said_disc)
            nbd_client_log(&c->client, LOG_INFO, " disconnected with %u requests in flight",
                           c->in_flight);
        else if (nbd_in_transmission(c))
            nbd_client_log(&c->client, LOG_INFO, " disconnected from %s", c->export->name);
        else
            log_debug("NBD client %s disconnected during the handshake", conn->peer);

        c->client.has_left |= has_closed_on_purpose(c, err);
        end_use(c, true);
        detach(c);
    }

    if (c->payload)
        nbd_request_put(c->payload);
    nbd_leave_directory(c);

    list_remove(&c->link);
    s->n_connections--;
    nbd_binding_unref(c->client.binding);
    free(c);
}

static const struct conn_handler handler = {
    .on_data = on_data,
    .on_filled = on_filled,
    .on_drained = on_drained,
    .on_closed = on_closed,
};

static size_t refused_on_data(struct conn *conn, const uint8_t *data, size_t len)
{
    return len;
}

static void refused_on_closed(struct conn *conn, int err)
{
}

static const struct conn_handler refused_handler = {.on_data = refused_on_data,
                                                    .on_closed = refused_on_closed};

static void refuse(struct conn *conn)
{
    conn->handler = &refused_handler;
    conn->user = NULL;
    conn_close(conn);
}

void nbd_note_refusal(struct nbd_server *s, int error)
{
    s->refused_ns = io_now(s->reactor);
    s->refused_error = error;
}

/* Makes a new or migrated connection a handshake of server s. */
static void adopt_connection(struct nbd_server *s, struct nbd_conn *c)
{
    c->conn->handler = &handler;
    c->conn->user = c;
    c->server = s;

    list_push_back(&s->connections, &c->link);
    s->n_connections++;
    nbd_party_join(c, NULL);
    timer_set(s->reactor, &c->timer, c->handshake_deadline_ns);
}

static void accept_client(struct nbd_server *s, struct conn *conn, bool is_unix,
                          struct nbd_binding *binding)
{
    struct nbd_conn *c = s->shutting_down ? NULL : calloc(1, sizeof *c);
    if (!c) {
        if (!s->shutting_down)
            nbd_note_refusal(s, ENOMEM);
        refuse(conn);
        return;
    }

    c->conn = conn;
    c->state = NBD_CLIENT_FLAGS;
    c->timer.fn = on_timer;
    list_init(&c->memory_link);
    list_init(&c->requests);
    c->is_unix = is_unix;

    c->client.binding = binding;
    if (binding)
        atomic_fetch_add(&binding->refs, 1);

    c->pinged_ns = c->alive_ns = io_now(s->reactor);
    c->handshake_deadline_ns = io_now(s->reactor) + s->handshake_timeout_ns;
    adopt_connection(s, c);
    nbd_greet(c);
}

void nbd_server_accept(struct nbd_server *s, struct conn *conn)
{
    accept_client(s, conn, false, NULL);
}

void nbd_server_accept_local(struct nbd_server *s, struct conn *conn, struct nbd_binding *binding)
{
    accept_client(s, conn, true, binding);
}

void nbd_binding_unref(struct nbd_binding *b)
{
    if (b && atomic_fetch_sub(&b->refs, 1) == 1)
        free(b);
}

/* ---- between the servers of one front end ---- */

/* Runs on the new server's thread when a migrated connection arrives. */
static void on_moved(struct conn *conn)
{
    struct nbd_conn *c = conn->user;
    struct nbd_server *s = c->server;
    atomic_fetch_sub(&s->n_arriving, 1);

    if (s->shutting_down) {
        nbd_leave_directory(c);
        nbd_binding_unref(c->client.binding);
        free(c);
        refuse(conn);
        return;
    }

    adopt_connection(s, c);
    nbd_client_wake(&c->client);
}

void nbd_conn_move(struct nbd_conn *c, struct nbd_server *to)
{
    struct nbd_server *from = c->server;
    assert(to != from && c->state == NBD_ATTACHING && c->in_flight == 0 && !c->payload);

    if (conn_has_ended(c->conn)) {
        nbd_conn_close(c);
        return;
    }

    /* Remove the connection from all state of the old server, which belongs to this thread. */
    nbd_resume(c, NBD_PAUSE_ATTACHING);
    timer_cancel(from->reactor, &c->timer);
    list_remove(&c->link);
    from->n_connections--;
    nbd_party_leave(c);

    assert(from->payload_bytes >= c->unsent_charge);
    from->payload_bytes -= c->unsent_charge;
    c->unsent_charge = 0;

    c->server = to;
    atomic_fetch_add(&to->n_arriving, 1);
    conn_move(c->conn, to->reactor, on_moved);
}

/* ---- the server ---- */

/*
 * Ends each connection in transmission once its requests in flight are answered. Connections in the
 * handshake get ERR_SHUTDOWN meanwhile and end last.
 */
static void end_shutdown(struct nbd_server *s)
{
    bool busy = false;

    list_for_each_safe(n, &s->connections) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        if (c->in_flight > 0)
            busy = true;
        else if (nbd_in_transmission(c))
            nbd_finish(c);
    }

    if (busy)
        return;

    list_for_each_safe(n, &s->connections)
        nbd_finish(container_of(n, struct nbd_conn, link));

    if (s->n_connections == 0 && s->drained) {
        void (*drained)(struct nbd_server *) = s->drained;
        s->drained = NULL;
        drained(s);
    }
}

static void on_iteration(struct iteration_hook *h)
{
    struct nbd_server *s = container_of(h, struct nbd_server, hook);
    serve_memory_waiters(s);
    if (s->shutting_down)
        end_shutdown(s);
}

void nbd_server_init(struct nbd_server *s, struct reactor *r)
{
    memset(s, 0, sizeof *s);
    s->reactor = r;

    s->payload_limit_bytes = 256u << 20;
    s->connections_max = 256;
    s->handshake_timeout_ns = 30 * NS_PER_S;
    s->attach_wait_ns = 30 * NS_PER_S;
    s->unsent_max_bytes = 64u << 20;
    s->in_flight_max = 1024;

    s->hook.fn = on_iteration;
    s->stall_timer.fn = on_stall_timer;
    s->zeroes = (struct buf){
        .data = (uint8_t *)zero_bytes, .cap = NBD_ZEROES_BYTES, .refs = 1, .arena = r->arena};

    list_init(&s->connections);
    list_init(&s->memory_waiters);
    list_init(&s->disowned);
    list_init(&s->parties);
    list_init(&s->free_requests);
    reactor_add_hook(r, &s->hook);
}

void nbd_server_free(struct nbd_server *s)
{
    assert(s->n_connections == 0 && s->requests_out == 0 && s->payload_bytes == 0);
    timer_cancel(s->reactor, &s->stall_timer);
    timer_cancel(s->reactor, &s->hangup_timer);
    for (struct nbd_request_slab *slab; (slab = s->slabs);) {
        s->slabs = slab->next;
        free(slab);
    }
}

void nbd_server_drop(struct nbd_server *s, const struct export *x, const char *why)
{
    list_for_each_safe(n, &s->connections) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        if (nbd_in_transmission(c) && (!x || c->export == x))
            nbd_fail(c, "%s", why);
    }
}

void nbd_server_visit_clients(const struct nbd_server *s,
                              void (*visit)(void *user, const struct export_client *client,
                                            const struct export *x),
                              void *user)
{
    list_for_each(n, &s->connections) {
        const struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        if (nbd_client_is_active(&c->client))
            visit(user, &c->client, c->export);
    }
}

void nbd_server_drop_bound(struct nbd_server *s, const struct nbd_binding *binding, uint64_t mark)
{
    const char *why = mark ? NULL : "the attachment has ended or changed";
    list_for_each(n, &s->connections) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        if (c->client.binding == binding && (!mark || c->mark == mark))
            nbd_client_drop(&c->client, c->export ? why : NULL);
    }
}

void nbd_server_shutdown(struct nbd_server *s, void (*drained)(struct nbd_server *s))
{
    s->shutting_down = true;
    s->drained = drained;

    list_for_each_safe(n, &s->connections) {
        struct nbd_conn *c = container_of(n, struct nbd_conn, link);
        /*
         * Leave further requests unread. A client that reconnects, to this front end or another,
         * sends them again. ESHUTDOWN would be an I/O error for the kernel and for qemu's guests.
         */
        if (nbd_in_transmission(c) && c->state < NBD_DISC_SEEN)
            nbd_end_when_idle(c);
        else if (c->state == NBD_ATTACHING)
            nbd_attach_check(c, false);
    }
}
