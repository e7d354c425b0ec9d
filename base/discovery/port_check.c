/* SPDX-License-Identifier: Apache-2.0 */
/* See port_check.h. An attempt sends no data, so it costs no TLS handshake, and succeeds even if
 * the daemon is busy. A client host may use no disk's port, and so cannot run the path check. It
 * sends a large request to each NBD port instead. */
#include "base/discovery/port_check.h"

#include <endian.h>
#include <stdlib.h>

#include "base/io/error.h"
#include "base/proto/nbd.h"
#include "base/proto/report.h"
#include "base/rpc/findings.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"

#define PORT_TICK_NS (2 * NS_PER_S)
#define PORT_INTERVAL_NS (20 * NS_PER_S)
#define PORT_TIMEOUT_NS (10 * NS_PER_S)  /* TCP sends at least four SYN packets in this time. */
#define PORT_PATIENCE_NS (15 * NS_PER_S) /* A daemon opens and closes its ports one by one. */
#define ATTEMPTS_PER_TICK 64u
#define HANDSHAKE_FAILURES_MIN 3u
#define PORTS_PER_NODE 2u
#define NO_DATA_TEXT "it connects, but a large request gets no answer, which points to a wrong MTU"

struct checked_port {
    char address[ADDRESS_MAX_BYTES]; /* Empty if this host does not need the port. */
    bool sends_data;
    bool is_connected; /* The present attempt waits for the answer to its data. */
    struct conn *conn;
    uint64_t due_ns; /* The end of the attempt, or the start of the next one. */
    uint64_t began_ns, failing_since_ns;
    uint32_t n_failures; /* In a row. */
    int lasting_error;
    struct book_gate_probe handshake; /* Discovery's last result, if it counts as a failure. */
};

struct port_check {
    struct reactor *reactor;
    const struct book *book;
    struct node self;
    struct timer timer;
    struct checked_port **ports; /* In the order of the book. */
    uint32_t n_ports, cursor[2]; /* For the working ports, and for the ports that have failed. */
    uint64_t book_digest;
};

static void abandon_attempt(struct checked_port *p)
{
    if (!p->conn)
        return;
    p->conn->user = NULL;
    conn_close(p->conn);
    p->conn = NULL;
}

static void end_attempt(struct checked_port *p, uint64_t now_ns, int error)
{
    abandon_attempt(p);
    p->is_connected = false;

    if (p->n_failures == 0)
        p->failing_since_ns = p->began_ns;
    p->n_failures = error ? p->n_failures + 1 : 0;

    /* A single attempt also times out if this process was suspended. */
    bool lasts = p->n_failures > 1 && now_ns - p->failing_since_ns >= PORT_PATIENCE_NS;
    p->lasting_error = lasts ? error : 0;

    p->due_ns = error ? now_ns : now_ns + PORT_INTERVAL_NS;
}

/* An NBD server reads the padding of this option, acknowledges it, and closes the connection. */
static void send_large_request(struct conn *conn)
{
    const struct {
        uint32_t client_flags;
        struct nbd_option_header option;
    } NBD_PACKED start = {
        htobe32(NBD_FLAG_C_FIXED_NEWSTYLE),
        {htobe64(NBD_OPTION_MAGIC), htobe32(NBD_OPT_ABORT), htobe32(PROBE_BYTES)}};
    struct segment request = {.len = sizeof start + PROBE_BYTES};

    request.buf = buf_alloc_must(conn->reactor->arena, request.len);
    memset(request.buf->data, 0, request.len);
    memcpy(request.buf->data, &start, sizeof start);
    request.ptr = request.buf->data;
    conn_send(conn, &request, 1);
    buf_unref(request.buf);
}

static void on_port_open(struct conn *conn)
{
    struct checked_port *p = conn->user;
    p->is_connected = true;
    if (p->sends_data)
        send_large_request(conn);
    else
        end_attempt(p, io_now(conn->reactor), 0);
}

/* The server's greeting does not count, because it does not depend on the request. */
static size_t on_port_data(struct conn *conn, const uint8_t *data, size_t len)
{
    if (len > sizeof(struct nbd_greeting))
        end_attempt(conn->user, io_now(conn->reactor), 0);
    return 0;
}

static void on_port_closed(struct conn *conn, int err)
{
    struct checked_port *p = conn->user;
    if (!p)
        return;
    p->conn = NULL;
    end_attempt(p, io_now(conn->reactor), p->is_connected ? 0 : err);
}

static void begin_attempt(struct reactor *r, struct checked_port *p)
{
    static const struct conn_handler handler = {
        .on_open = on_port_open, .on_data = on_port_data, .on_closed = on_port_closed};

    p->began_ns = io_now(r);
    p->due_ns = p->began_ns + PORT_TIMEOUT_NS;
    int err = io_connect(r, p->address, &handler, p, &p->conn);
    if (err)
        end_attempt(p, io_now(r), err);
}

/* Sets the address of a port. Its earlier results are forgotten if the address changes. */
static void set_port(struct port_check *c, uint32_t index, const char *address)
{
    if (index == c->n_ports) {
        c->ports = must_realloc(c->ports, ++c->n_ports * sizeof(struct checked_port *));
        c->ports[index] = must_calloc(1, sizeof(struct checked_port));
    }

    struct checked_port *p = c->ports[index];
    if (strcmp(p->address, address) == 0)
        return;

    abandon_attempt(p);
    *p = (struct checked_port){0};
    TEXT_SET(p->address, address);
}

static void list_needed_ports(struct port_check *c)
{
    struct node n;
    c->book_digest = book_digest(c->book);
    for (uint32_t i = 0; book_get(c->book, i, &n); i++) {
        bool is_peer = !node_is_principal(&n) && !(n.flags & NODE_REMOVED) &&
                       strcmp(n.host, c->self.host) != 0;

        /* A client host has no address of its own, and needs only the NBD and API ports. */
        set_port(c, PORTS_PER_NODE * i, is_peer && c->self.address[0] ? n.address : "");
        set_port(c, PORTS_PER_NODE * i + 1, is_peer ? n.client_address : "");
        c->ports[PORTS_PER_NODE * i + 1]->sends_data =
            !c->self.address[0] && n.role == ROLE_FRONTEND;
    }
}

/* Adds the failures of TLS and HELLO that discovery has seen at ports which accept connections. */
static void take_handshakes(struct port_check *c)
{
    for (uint32_t i = 0; i < c->n_ports; i += PORTS_PER_NODE) {
        struct book_gate_probe *h = &c->ports[i]->handshake;
        bool accepts_tcp = c->ports[i]->address[0] && c->ports[i]->n_failures == 0;
        bool has_probe =
            accepts_tcp && book_gate_get_probe(book_gate(c->book), i / PORTS_PER_NODE, h);

        /* Discovery's timeouts are too short for a busy link. The path check finds silence. */
        if (!has_probe || h->n_failures < HANDSHAKE_FAILURES_MIN || h->error == -ETIMEDOUT)
            h->error = 0;
    }
}

/* The newest failures are kept, so that hosts which have long been down do not hide them. */
static int compare_failures(const void *a, const void *b)
{
    const struct checked_port *x = *(struct checked_port *const *)a,
                              *y = *(struct checked_port *const *)b;
    if (x->failing_since_ns != y->failing_since_ns)
        return x->failing_since_ns < y->failing_since_ns ? 1 : -1;
    return strcmp(x->address, y->address);
}

static const char *describe_failure(const struct checked_port *p)
{
    if (p->lasting_error == -EMSGSIZE)
        return NO_DATA_TEXT;
    return p->lasting_error ? error_text(p->lasting_error) : p->handshake.why;
}

static void publish_failures(const struct port_check *c)
{
    struct checked_port **failed = must_calloc(c->n_ports + 1, sizeof(struct checked_port *));
    uint32_t n = 0;
    for (uint32_t i = 0; i < c->n_ports; i++)
        if (c->ports[i]->lasting_error || c->ports[i]->handshake.error)
            failed[n++] = c->ports[i];
    qsort(failed, n, sizeof(struct checked_port *), compare_failures);

    json_t *causes = n > 0 ? json_object() : NULL;
    for (uint32_t i = 0; i < n && i < FINDING_PORTS_MAX; i++)
        json_put_text(causes, failed[i]->address, describe_failure(failed[i]));

    findings_set(book_findings(c->book), FINDING_PORTS, causes);
    free(failed);
}

/* Ports that have failed have a limit of their own, so that a repair is noticed soon. */
static void begin_attempts(struct port_check *c, bool has_failed)
{
    uint32_t *cursor = &c->cursor[has_failed];
    for (uint32_t i = 0, n_begun = 0; i < c->n_ports && n_begun < ATTEMPTS_PER_TICK; i++) {
        *cursor = (*cursor + 1) % c->n_ports;
        struct checked_port *p = c->ports[*cursor];
        bool is_idle = p->address[0] && !p->conn;
        if (is_idle && (p->n_failures > 0) == has_failed && io_now(c->reactor) >= p->due_ns) {
            begin_attempt(c->reactor, p);
            n_begun++;
        }
    }
}

static void on_port_tick(struct timer *t)
{
    struct port_check *c = container_of(t, struct port_check, timer);
    uint64_t now = io_now(c->reactor);

    if (c->book_digest != book_digest(c->book))
        list_needed_ports(c);

    for (uint32_t i = 0; i < c->n_ports; i++)
        if (c->ports[i]->conn && now >= c->ports[i]->due_ns)
            end_attempt(c->ports[i], now, c->ports[i]->is_connected ? -EMSGSIZE : -ETIMEDOUT);
    begin_attempts(c, true);
    begin_attempts(c, false);

    take_handshakes(c);
    publish_failures(c);
    timer_set(c->reactor, t, now + PORT_TICK_NS);
}

struct port_check *port_check_start(struct reactor *r, const struct book *book,
                                    const struct node *self)
{
    struct port_check *c = must_calloc(1, sizeof *c);
    *c = (struct port_check){.reactor = r, .book = book, .self = *self, .timer.fn = on_port_tick};
    timer_set(r, &c->timer, io_now(r) + PORT_TICK_NS);
    return c;
}

void port_check_free(struct port_check *c)
{
    if (!c)
        return;

    timer_cancel(c->reactor, &c->timer);
    for (uint32_t i = 0; i < c->n_ports; i++) {
        abandon_attempt(c->ports[i]);
        free(c->ports[i]);
    }
    free(c->ports);
    free(c);
}
