/* SPDX-License-Identifier: Apache-2.0 */
/* Checks the paths to the daemons of one host. Each port gets a real request of its protocol, and
 * the request or its answer is larger than a jumbo frame.
 *
 * A daemon that hangs and a path that drops large packets look alike: the connection opens, and no
 * answer comes. Such a port is therefore tried again with several limits on the size of packets. */
#include <inttypes.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdlib.h>
#include <time.h>

#include "base/util/file.h"
#include "base/io/error.h"
#include "base/proto/report.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "tools/host/support/checks.h"
#include "tools/lib/admin/client_nbd.h"

#define OFFSET_WARNING_S 10
#define OFFSET_ERROR_S 3600 /* docs/guide/install.md#check-the-requirements */

/* Common values, in rising order. The last attempt has no limit. */
static const unsigned mtus[] = {576, 1280, 1400, 1450, 1500, 4000, 9000, 0};

enum outcome { ANSWERED, NO_CONNECTION, SILENT, FAILED };

struct attempt;
/* Makes a request over the open stream, and closes the stream. Returns 0 or -1. */
typedef int protocol_fn(struct attempt *a, struct stream *s, uint64_t until_ms);

struct port {
    const struct examination *examination;
    struct node node;
    char address[ADDRESS_MAX_BYTES];
    protocol_fn *protocol;
};

struct attempt {
    const struct port *port;
    unsigned mtu; /* The limit for packets, or 0. */
    pthread_t thread;
    bool has_thread;

    enum outcome outcome;
    bool was_prompt; /* It has answered in the first half of its time. */
    struct why why;
    enum refusal_code refusal;
    unsigned route_mtu, round_trip_us; /* Both are 0 for a unix socket. */
    char version[NAME_MAX_BYTES];      /* "" unless the daemon has told it. */
    pid_t pid;
    bool has_time;
    int64_t ahead_s; /* By how much the daemon's clock is at least ahead of this host's clock. */
};

/* ---- the protocols ---- */

/* Uses the daemons' own protocol: a greeting, the status, and for a replica a large probe. */
static int probe_wire(struct attempt *a, struct stream *s, uint64_t until_ms)
{
    const struct node *n = &a->port->node;
    struct client c = {.stream = *s, .target = n->identity, .until_ms = until_ms};
    struct msg probe = {.type = MSG_PROBE, .cookie = 2, .target = n->identity}, ack;
    if (client_greet(&c, n->address, a->port->examination->cluster->book, &a->why) < 0) {
        a->refusal = c.refusal;
        return -1;
    }

    json_auto_t *status = client_ask_status(&c, 0, &a->why);
    int err = status ? 0 : -1;
    TEXT_SET(a->version, json_text_or(status, "version", ""));
    a->pid = (pid_t)json_number_or(status, "pid", 0);

    if (!err && n->role == ROLE_REPLICA)
        err = client_continue(&c, &probe, MSG_PROBE_ACK, &ack, &a->why);

    a->refusal = c.refusal;
    client_close(&c);
    return err;
}

static int probe_nbd(struct attempt *a, struct stream *s, uint64_t until_ms)
{
    int err = client_nbd_send_padding(s, until_ms, &a->why);
    stream_close(s);
    return err;
}

/* Derives the offset of the server's clock from the header Date. The server has read its clock at
 * some time between the request and the reply, so a date in that interval counts as no offset. */
static void take_date(struct attempt *a, const char *reply, time_t asked, time_t answered)
{
    const char *header = strstr(reply, "\r\nDate: ");
    struct tm tm = {0};
    a->has_time = header && strptime(header, " Date: %a, %d %b %Y %T GMT", &tm);
    time_t date = timegm(&tm);
    a->ahead_s = date > answered ? date - answered : date < asked ? date - asked : 0;
}

/* Every manager serves this large file, even if none leads. */
static int probe_http(struct attempt *a, struct stream *s, uint64_t until_ms)
{
    static const char request[] = "GET /v1/openapi.json HTTP/1.0\r\n\r\n", ok[] = " 200";
    char reply[PROBE_BYTES + 1] = "";
    size_t head = strlen("HTTP/1.1") + strlen(ok);
    time_t asked = time(NULL);

    int err = stream_secure(s, until_ms, NULL, &a->why);
    if (!err)
        err = stream_send(s, request, strlen(request), until_ms, &a->why);
    if (!err)
        err = stream_recv(s, reply, head, until_ms, &a->why);
    if (!err && !strstr(reply, ok))
        err = why_set(&a->why, "the reply is \"%s\"", reply);
    if (!err)
        err = stream_recv(s, reply + head, PROBE_BYTES - head, until_ms, &a->why);
    if (!err)
        take_date(a, reply, asked, time(NULL));

    stream_close(s);
    return err;
}

/* ---- attempts ---- */

static void *make_attempt(void *user)
{
    struct attempt *a = user;
    struct stream s;
    struct tcp_info tcp = {0};
    uint64_t until_ms = clock_now_ms() + a->port->examination->step_ms;
    if (stream_open_with_mtu(&s, a->port->address, a->mtu, until_ms, &a->why) < 0) {
        a->outcome = NO_CONNECTION;
        return NULL;
    }

    (void)getsockopt(s.fd, IPPROTO_TCP, TCP_INFO, &tcp, &(socklen_t){sizeof tcp});
    a->route_mtu = tcp.tcpi_pmtu;
    a->round_trip_us = tcp.tcpi_rtt;

    if (a->port->protocol(a, &s, until_ms) == 0)
        a->outcome = ANSWERED;
    else
        a->outcome = clock_now_ms() >= until_ms ? SILENT : FAILED;
    a->was_prompt =
        a->outcome == ANSWERED && clock_now_ms() + a->port->examination->step_ms / 2 < until_ms;
    return NULL;
}

/* Runs each attempt in a thread of its own, so that they all share one timeout. */
static void make_attempts(struct attempt *attempts, size_t n)
{
    for (struct attempt *a = attempts; a < attempts + n; a++) {
        int error = pthread_create(&a->thread, NULL, make_attempt, a);
        a->has_thread = error == 0;
        if (error) {
            a->outcome = FAILED;
            why_set(&a->why, "%s", error_text_thread(-error));
        }
    }

    for (struct attempt *a = attempts; a < attempts + n; a++)
        if (a->has_thread)
            pthread_join(a->thread, NULL);
}

/* ---- the findings ---- */

/* The check of all ports of one host. */
struct visit {
    const struct examination *examination;
    const char *host;
    size_t n;
    struct port *port;
    struct attempt *first;   /* One for each port. */
    struct attempt *retries; /* One for each MTU, for each port that was silent. */
    size_t n_retries;
};

static bool is_this_host(const struct visit *v)
{
    const struct cluster_handle *c = v->examination->cluster;
    return c->local || strcmp(c->host, v->host) == 0;
}

static struct why advice_to_start(const struct visit *v, const struct node *n)
{
    const struct cluster_handle *c = v->examination->cluster;
    struct why advice;

    if (c->local)
        why_set(&advice, "Run `%s`.", cluster_command(c, "qbd local restart %s", n->name).s);
    else if (is_this_host(v))
        why_set(&advice, "Run `%s`, and read the daemon's log.",
                cluster_command(c, "qbd cluster start").s);
    else
        why_set(&advice,
                "Run `qbd cluster start` on %s. If the daemon runs, open the port in the "
                "firewalls.",
                v->host);

    if (n->role == ROLE_REPLICA) {
        struct why start = advice;
        why_set(&advice, "%s If the disk is lost or replaced, run `%s`.", start.text,
                cluster_command(c, "qbd rebuild %s", n->name).s);
    }
    return advice;
}

/* Returns the largest limit with which a silent port has answered, or 0. Returns UINT_MAX if the
 * port is only slow: it has answered without a limit, or so late that chance may have decided. */
static unsigned working_mtu(const struct visit *v, const struct attempt *first)
{
    unsigned best = 0;
    bool was_prompt = false;
    for (const struct attempt *a = v->retries; a < v->retries + v->n_retries; a++) {
        if (a->port != first->port || a->outcome != ANSWERED)
            continue;
        best = a->mtu ? a->mtu : UINT_MAX;
        was_prompt |= a->was_prompt;
    }
    return best && !was_prompt ? UINT_MAX : best;
}

static void report_port(const struct visit *v, const struct attempt *a, unsigned mtu)
{
    const struct node *n = &a->port->node;
    const char *address = a->port->address;
    struct topic t = {"path", n->name};
    struct unit_text waited = units_duration(v->examination->step_ms * NS_PER_MS);

    if (a->outcome == NO_CONNECTION)
        finding_add(t, SEVERITY_ERROR, advice_to_start(v, n).text, "%s: %s", n->name, a->why.text);
    else if (a->outcome == FAILED)
        finding_add(t, SEVERITY_ERROR,
                    "Read the daemon's log. Compare the time and `qbd --version` of both hosts.",
                    "%s at %s: %s", n->name, address, a->why.text);
    else if (mtu)
        finding_add(t, SEVERITY_WARNING,
                    "Check the load of its host, and the network for lost packets.",
                    "%s at %s did not answer within %s, but answered a second request", n->name,
                    address, waited.s);
    else
        finding_add(t, SEVERITY_ERROR,
                    "Check whether the daemon is stopped, or waits for its disk.",
                    "%s at %s accepts connections, but does not answer within %s%s", n->name,
                    address, waited.s, a->route_mtu ? ", even with small packets" : "");
}

static void report_black_hole(const struct visit *v, unsigned mtu, unsigned route_mtu)
{
    struct why advice;
    why_set(&advice,
            "Set the same MTU on both hosts and on all switches between them, or allow the ICMP "
            "messages for path MTU discovery. Until then, lower the MTU of both hosts to %u.",
            mtu);
    finding_add(
        (struct topic){"mtu", v->host}, SEVERITY_ERROR, advice.text,
        "the path to %s is an MTU black hole: packets of %u bytes arrive, but the full size of "
        "%u bytes is dropped without notice",
        v->host, mtu, route_mtu);
}

static size_t count_outcome(const struct visit *v, enum outcome outcome)
{
    size_t n = 0;
    for (size_t i = 0; i < v->n; i++)
        n += v->first[i].outcome == outcome;
    return n;
}

static void report_failures(const struct visit *v)
{
    unsigned hole_mtu = UINT_MAX, route_mtu = 0;

    /* A cause that concerns the whole host is reported once, and not for each port. */
    if (v->n > 1 && !is_this_host(v) && count_outcome(v, NO_CONNECTION) == v->n) {
        finding_add((struct topic){"path", v->host}, SEVERITY_ERROR,
                    "Check that the host and its daemons run, and open its ports in the firewalls "
                    "(docs/guide/deploy.md#prepare-the-hosts).",
                    "%s is unreachable on all %zu ports: %s", v->host, v->n, v->first->why.text);
        return;
    }

    if (v->first->outcome == FAILED && v->first->refusal == REFUSAL_HOST_REMOVED) {
        finding_add((struct topic){"path", v->host}, SEVERITY_ERROR,
                    "Join the cluster again (docs/guide/maintenance.md#remove-a-host).",
                    "%s refuses this host, which was removed from the cluster or replaced",
                    v->host);
        return;
    }

    /* Ports that answer only with small packets share one finding, with the smallest limit. */
    for (const struct attempt *a = v->first; a < v->first + v->n; a++) {
        unsigned mtu = working_mtu(v, a);
        if (mtu && mtu != UINT_MAX) {
            hole_mtu = (unsigned)min_u64(hole_mtu, mtu);
            route_mtu = a->route_mtu;
        } else if (a->outcome != ANSWERED) {
            report_port(v, a, mtu);
        }
    }
    if (route_mtu)
        report_black_hole(v, hole_mtu, route_mtu);
}

static void report_success(const struct visit *v)
{
    char path[96] = "";
    unsigned round_trip_us = UINT_MAX;
    for (size_t i = 0; i < v->n; i++)
        round_trip_us = (unsigned)min_u64(round_trip_us, v->first[i].round_trip_us);

    if (v->first->route_mtu && !is_this_host(v))
        snprintf(path, sizeof path, ", also with large packets; MTU %u, round trip %.2f ms",
                 v->first->route_mtu, round_trip_us / 1000.0);
    finding_ok((struct topic){"path", v->host}, "%s answers on %zu port%s%s", v->host, v->n,
               v->n == 1 ? "" : "s", path);
}

static void report_time(const struct visit *v, int64_t ahead_s)
{
    struct topic t = {"time", v->host};
    int64_t offset_s = imaxabs(ahead_s);
    if (offset_s < OFFSET_WARNING_S)
        finding_ok(t, "the clock of %s agrees with this host's clock", v->host);
    else
        finding_add(t, offset_s < OFFSET_ERROR_S ? SEVERITY_WARNING : SEVERITY_ERROR,
                    "Run a time service on both hosts, such as systemd-timesyncd or chrony.",
                    "the clock of %s is %s %s this host's clock", v->host,
                    units_duration(min_u64((uint64_t)offset_s, UINT32_MAX) * NS_PER_S).s,
                    ahead_s > 0 ? "ahead of" : "behind");
}

/* In another PID namespace, the number belongs to another process. */
static bool is_daemon(pid_t pid)
{
    char name[64];
    return file_read_text(name, sizeof name, "/proc/%d/comm", (int)pid) &&
           strncmp(name, "qbd-", 4) == 0;
}

static void report_daemon(const struct visit *v, const struct attempt *a)
{
    const char *name = a->port->node.name;

    if (a->version[0] && strcmp(a->version, QBD_VERSION) != 0)
        finding_add((struct topic){"version", name}, SEVERITY_WARNING,
                    "Install the same version on all hosts, and restart their daemons "
                    "(docs/guide/upgrade.md).",
                    "%s runs version %s, but this command has version " QBD_VERSION, name,
                    a->version);
    if (a->has_time && !is_this_host(v))
        report_time(v, a->ahead_s);
    if (is_this_host(v) && is_daemon(a->pid))
        doctor_check_limits_of(name, a->pid);
}

/* ---- the visit ---- */

static void add_port(struct visit *v, const struct node *n, const char *address,
                     protocol_fn *protocol)
{
    v->port = must_realloc(v->port, (v->n + 1) * sizeof *v->port);
    struct port *p = &v->port[v->n++];
    *p = (struct port){.examination = v->examination, .node = *n, .protocol = protocol};
    TEXT_SET(p->address, address);
}

/* The daemons do not admit a client host to their own protocol. */
static void list_ports(struct visit *v)
{
    struct node n;
    for (uint32_t i = 0; book_get(v->examination->cluster->book, i, &n); i++) {
        if (n.flags & NODE_REMOVED || strcmp(n.host, v->host) != 0)
            continue;
        if (n.address[0] && !host_is(&v->examination->host, "client"))
            add_port(v, &n, n.address, probe_wire);
        if (n.client_address[0])
            add_port(v, &n, n.client_address, n.role == ROLE_MANAGER ? probe_http : probe_nbd);
    }
}

/* Tries each silent port again without a limit, and with each MTU below that of its route. */
static void retry_silent_ports(struct visit *v)
{
    v->retries = must_calloc(count_outcome(v, SILENT) * ARRAY_LEN(mtus) + 1, sizeof *v->retries);
    for (const struct attempt *a = v->first; a < v->first + v->n; a++)
        for (size_t i = 0; a->outcome == SILENT && i < ARRAY_LEN(mtus); i++)
            if (!mtus[i] || mtus[i] < a->route_mtu)
                v->retries[v->n_retries++] = (struct attempt){.port = a->port, .mtu = mtus[i]};
    make_attempts(v->retries, v->n_retries);
}

void doctor_check_paths(const struct examination *e, const char *subject)
{
    struct visit v = {.examination = e, .host = subject};
    list_ports(&v);
    if (v.n == 0)
        return;

    v.first = must_calloc(v.n, sizeof *v.first);
    for (size_t i = 0; i < v.n; i++)
        v.first[i].port = &v.port[i];
    make_attempts(v.first, v.n);
    retry_silent_ports(&v);

    if (count_outcome(&v, ANSWERED) == v.n)
        report_success(&v);
    else
        report_failures(&v);

    for (size_t i = 0; i < v.n; i++)
        report_daemon(&v, &v.first[i]);

    free(v.retries);
    free(v.first);
    free(v.port);
}
