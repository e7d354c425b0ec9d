/* SPDX-License-Identifier: Apache-2.0 */
/* See server.h. */
#include "manager/http/server.h"

#include <gnutls/abstract.h>
#include <microhttpd.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
#include <time.h>

#include "base/rpc/principal.h"
#include "base/util/json.h"
#include "base/log/log.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "manager/http/forward.h"
#include "manager/http/listener.h"
#include "manager/http/password.h"
#include "manager/http/quota.h"
#include "manager/http/response.h"
#include "manager/join/join.h"

/* A dropped connection keeps its thread for a moment. */
#define THREADS_MAX (QUOTA_CONNECTIONS_MAX + 512u)
#define WAIT_S 10
#define HEADERS_MAX_BYTES ((size_t)32 << 10)
/* These times limit a whole transfer, so a client cannot extend them by sending single bytes. */
#define RECEIVE_S 10
#define SEND_S 60
#define SITE_BYTES_PER_S 2048u /* The blocks of a mirror get more time, for a slow link. */
#define EXPIRY_INTERVAL_NS (2 * NS_PER_S)
#define TLS_PRIORITIES "NORMAL:-VERS-ALL:+VERS-TLS1.3"

struct http_server {
    struct reactor *reactor;
    struct http_options options;
    struct http_site site;
    struct MHD_Daemon *daemon;
    struct http_listener listener;
    struct http_queue queue;
    struct timer expiry_timer;
    struct quota quota;
    _Atomic bool load_failed;
};

/* One connection. */
struct client {
    struct http_server *server;
    struct quota_connection quota;
    struct in6_addr peer;
    bool answered; /* The response to the present request is queued. */
    gnutls_session_t session;
    gnutls_certificate_credentials_t credentials;
    struct pki_certificate certificate;
    struct http_request request;
};

/* ---- connections ---- */

static int64_t now_s(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec;
}

static void on_expiry_timer(struct timer *t)
{
    struct http_server *s = container_of(t, struct http_server, expiry_timer);
    quota_expire(&s->quota, now_s());
    /* The checks coincide with the collector's polls, so that an idle process wakes rarely. */
    timer_set(s->reactor, t, (io_now(s->reactor) / EXPIRY_INTERVAL_NS + 1) * EXPIRY_INTERVAL_NS);
}

/* Hosts ask for PKI_MANAGER_NAME, so they never depend on the administrator's certificate. */
static int load_credentials(struct http_server *s, struct client *c)
{
    char name[256];
    size_t len = sizeof name;
    unsigned type;

    /* A client that connects to an IP address sends no name, so that address serves as the name. */
    if (gnutls_server_name_get(c->session, name, &len, &type, 0) < 0)
        http_address_format(http_address_of(c->quota.fd, false), name);
    if (s->options.web && strcasecmp(name, PKI_MANAGER_NAME) != 0)
        c->credentials = https_load_web(s->options.web, s->options.tls_dir, name);

    if (c->credentials)
        return 0;

    int err = https_load(s->options.tls_dir, &c->credentials);
    if (!atomic_exchange(&s->load_failed, err != 0) && err)
        log_error("the API refuses connections until the credentials in %s are repaired: %s",
                  s->options.tls_dir, gnutls_strerror(err));
    return err;
}

/* Each handshake reads the files, so a renewed certificate takes effect at once. Only a few do that
 * at a time, which limits the rate of handshakes. */
static int on_client_hello(gnutls_session_t session)
{
    struct client *c = gnutls_db_get_ptr(session);
    struct http_server *s = c->server;
    if (c->credentials)
        return 0; /* The client has repeated its hello with another key share. */

    if (!quota_acquire(&s->quota, &c->quota, QUOTA_HANDSHAKES, WAIT_S))
        return GNUTLS_E_TIMEDOUT;

    int err = load_credentials(s, c);
    quota_release(&s->quota, &c->quota, QUOTA_HANDSHAKES);
    return err ? err : gnutls_credentials_set(session, GNUTLS_CRD_CERTIFICATE, c->credentials);
}

static void begin_tls(struct client *c, struct MHD_Connection *connection)
{
    c->session =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_GNUTLS_SESSION)->tls_session;
    gnutls_certificate_server_set_request(c->session, GNUTLS_CERT_REQUEST);
    gnutls_transport_set_pull_function(c->session, https_pull);
    gnutls_db_set_ptr(c->session, c); /* libmicrohttpd uses the session's other pointer. */
    gnutls_handshake_set_post_client_hello_function(c->session, on_client_hello);
}

/* libmicrohttpd needs credentials of its own, although on_client_hello() replaces them. */
static int refuse_handshake(gnutls_session_t session, const gnutls_datum_t *issuers, int n_issuers,
                            const gnutls_pk_algorithm_t *algorithms, int n_algorithms,
                            gnutls_pcert_st **chain, unsigned *chain_len, gnutls_privkey_t *key)
{
    return -1;
}

static struct client *client_new(struct http_server *s, struct MHD_Connection *connection)
{
    struct client *c = must_calloc(1, sizeof *c);
    char address[INET6_ADDRSTRLEN];
    c->server = s;
    c->quota.fd =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd;
    c->quota.deadline_s = now_s() + RECEIVE_S;

    if (s->site.kind == HTTP_TLS)
        begin_tls(c, connection);

    c->peer = http_address_of(c->quota.fd, true);
    http_address_format_caller(c->peer, address);
    quota_add(&s->quota, &c->quota, address);
    return c;
}

static void client_free(struct http_server *s, struct client *c)
{
    quota_remove(&s->quota, &c->quota);
    if (c->credentials)
        gnutls_certificate_free_credentials(c->credentials);
    http_request_clear(&c->request);
    free(c);
}

static void on_connection(void *user, struct MHD_Connection *connection, void **context,
                          enum MHD_ConnectionNotificationCode code)
{
    if (code == MHD_CONNECTION_NOTIFY_STARTED)
        *context = client_new(user, connection);
    else
        client_free(user, *context);
}

/* ---- authentication ---- */

static const char *header(struct MHD_Connection *connection, const char *name)
{
    return MHD_lookup_connection_value(connection, MHD_HEADER_KIND, name);
}

/* Only the leader knows the tokens, so the response of a standby names the leader. */
static void check_bearer(struct http_server *s, struct http_request *r, struct why *identity)
{
    struct http_request check = {.api = {.method = "POST",
                                         .path = JOIN_TOKEN_CHECK_PATH,
                                         .body = json_pack("{s:s}", "token", r->bearer),
                                         .role = API_OPERATOR}};
    http_queue_call(&s->queue, &check);

    if (check.api.response.status == MHD_HTTP_OK) {
        json_t *token = check.api.response.json;
        r->api.role = json_text_is(token, "role", "operator") ? API_OPERATOR
                      : json_text_is(token, "role", "viewer") ? API_VIEWER
                                                              : API_ANONYMOUS;
        TEXT_SET(r->api.site, json_text_is(token, "role", "site") ? json_text(token, "name") : "");
        why_set(identity, "token:%s", json_text_or(token, "id", ""));
        TEXT_SET(r->api.token, identity->text);
    } else {
        r->api.response = check.api.response;
        check.api.response = (struct api_response){0};
    }

    http_request_clear(&check);
}

/* Returns NULL, or the code of the refusal. */
static const char *judge_certificate(const struct book *book, const struct pki_certificate *c,
                                     const char *path, struct why *why)
{
    struct tls_identity who = {.key = c->key};
    TEXT_SET(who.name, c->name);
    TEXT_SET(who.unit, c->unit);

    const char *wrong = principal_check(book, &who);
    if (wrong && book_host_is_removed(book, c->name)) {
        why_set(why, "the host %s was removed from the cluster; join again under another name",
                c->name);
        return "host_removed";
    }

    /* A host with an expired certificate may still renew it. */
    if (!wrong && c->expires_s < time(NULL) && strcmp(path, JOIN_RENEWAL_PATH) != 0) {
        why_set(why,
                "the certificate of %s has expired; check the clocks, and run qbd cluster renew on "
                "that host",
                c->name);
        return "certificate_expired";
    }

    if (wrong)
        why_set(why, "%s is refused: %s", c->name, wrong);
    else if (principal_role_of(c->unit) == PRINCIPAL_NBD)
        why_set(why, "the certificate of %s is valid only for NBD; use a login or a token",
                c->name);
    else
        return NULL;
    return "forbidden";
}

static void check_certificate(struct http_server *s, struct client *c)
{
    struct http_request *r = &c->request;
    struct pki_certificate *who = &c->certificate;
    struct why why;

    const char *refusal = https_identify(c->session, who, &why) < 0 ? "forbidden" : NULL;
    if (!refusal && who->name[0])
        refusal = judge_certificate(s->options.book, who, r->api.path, &why);

    if (refusal) {
        http_request_fail(r, 403, refusal, why.text);
    } else if (who->name[0]) {
        r->api.key = &who->key;
        r->api.role = principal_may_operate(s->options.book, &who->key) ? API_OPERATOR : API_CLIENT;
        r->api.host = who->name;
        r->api.certificate = who;
    }
}

static void find_user(struct http_server *s, const char *session, struct why *identity)
{
    struct http_request probe = {
        .api = {.method = "GET", .path = "/v1/session", .session = session}};
    http_queue_call(&s->queue, &probe);
    if (probe.api.user_name[0])
        why_set(identity, "user %s", probe.api.user_name);
    http_request_clear(&probe);
}

/* Sets the role of the request, or its response. A session overrides all other credentials, so a
 * read-only user gains nothing from a certificate in the browser. The leader checks the session. */
static void authenticate(struct http_server *s, struct client *c, struct MHD_Connection *connection)
{
    struct http_request *r = &c->request;
    struct why identity = {""};

    /* A bearer token is accepted only over TLS. */
    if (s->site.kind != HTTP_TLS)
        r->bearer[0] = '\0';
    else if (!r->api.session)
        check_certificate(s, c);
    if (strcmp(r->api.method, FORWARD_METHOD) == 0)
        forward_accept(r, s->options.book, header(connection, FORWARD_HEADER));

    if (r->api.response.status)
        return;

    if (r->api.session)
        find_user(s, r->api.session, &identity);
    else if (r->api.host)
        why_set(&identity, "host %s", r->api.host);
    else if (r->bearer[0])
        check_bearer(s, r, &identity);

    quota_identify(&s->quota, &c->quota, identity.text, r->api.address);
}

/* A proxy appends an element or a further header. The earlier elements come from its client, and
 * cannot be trusted. */
static enum MHD_Result find_last_hop(void *user, enum MHD_ValueKind kind, const char *name,
                                     const char *value)
{
    if (value && strcasecmp(name, "X-Forwarded-For") == 0) {
        const char *comma = strrchr(value, ',');
        *(const char **)user = comma ? comma + strspn(comma, ", \t") : value;
    }
    return MHD_YES;
}

/* Sets the caller's address. X-Forwarded-For counts only if the peer is a trusted proxy. */
static void note_address(struct http_server *s, struct client *c, struct MHD_Connection *connection)
{
    const char *hop = "";
    struct in6_addr behind;

    for (unsigned i = 0; i < s->options.n_proxies; i++)
        if (IN6_ARE_ADDR_EQUAL(&c->peer, &s->options.proxies[i]))
            MHD_get_connection_values(connection, MHD_HEADER_KIND, find_last_hop, &hop);
    http_address_format_caller(http_address_parse(hop, &behind) ? behind : c->peer,
                               c->request.api.address);
}

/* ---- requests ---- */

/* A slow reader keeps only the text of its reply. */
static enum MHD_Result respond(struct http_server *s, struct client *c,
                               struct MHD_Connection *connection)
{
    size_t size_bytes, extra_s = c->request.api.response.binary_bytes / SITE_BYTES_PER_S;
    enum MHD_Result result = http_response_send(connection, &s->site, &c->request, &size_bytes);

    http_request_clear(&c->request);
    c->answered = true;
    c->quota.deadline_s = now_s() + SEND_S + (int64_t)extra_s;

    quota_release(&s->quota, &c->quota, QUOTA_REQUESTS);
    quota_hold_reply(&s->quota, &c->quota, size_bytes);
    return result;
}

/* Passes the request to the manager's reactor. If the handler needs the hash of a password, this
 * thread computes it, and submits the request again. */
static void call_manager(struct http_server *s, struct http_request *r)
{
    struct why why;
    http_queue_call(&s->queue, r);
    if (r->api.response.finish)
        r->api.response.finish(&r->api);

    if (r->api.response.status != API_STATUS_NEEDS_HASH)
        return;

    r->api.response.status = 0;
    int err = password_hash(&r->api.password);
    if (err) {
        why_set(&why, "the manager cannot hash the password: %s", strerror(-err));
        http_request_fail(r, 503, "unavailable", why.text);
    } else {
        http_queue_call(&s->queue, r);
    }
}

/* Only a caller who may use the route gets a large body parsed. The request therefore first goes to
 * the manager without its body, which the handler refuses. Returns true if it has come so far.
 * Otherwise the request has its response. */
static bool admit_large_body(struct http_server *s, struct http_request *r)
{
    if (r->body_len <= HTTP_BODY_MAX_BYTES)
        return true;

    http_queue_call(&s->queue, r);
    if (!r->api.route || r->api.response.status != MHD_HTTP_BAD_REQUEST)
        return false;

    json_decref(r->api.response.json);
    r->api.response = (struct api_response){0};
    return true;
}

static void serve(struct http_server *s, struct client *c, struct MHD_Connection *connection)
{
    struct http_request *r = &c->request;
    struct api_response *response = &r->api.response;

    c->quota.deadline_s = INT64_MAX; /* Each of the following steps limits its own time. */
    r->file = strcmp(r->api.method, "GET") == 0 ? page_find(r->api.path) : NULL;
    if (r->file)
        response->status = MHD_HTTP_OK; /* Files need no login. */
    else
        authenticate(s, c, connection);

    /* The response may be complete here. A response that names the leader is forwarded below. */
    if (response->status && !response->leader[0])
        return;
    if (!quota_acquire(&s->quota, &c->quota, QUOTA_REQUESTS, WAIT_S)) {
        http_request_fail(r, 503, "unavailable",
                          "the manager is working on too many requests; send fewer at a time");
        return;
    }

    /* A parsed body can be far larger than its text, so it is not parsed before this point. */
    if (admit_large_body(s, r) && http_request_finish(r))
        call_manager(s, r);

    if (response->leader[0])
        forward_send(r, &s->queue, s->options.book, s->options.tls_dir);
}

/* This callback begins a request. It is the only one that sees the target before decoding. */
static void *on_target(void *user, const char *target, struct MHD_Connection *connection)
{
    struct client *c =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_SOCKET_CONTEXT)->socket_context;
    http_request_clear(&c->request);
    c->answered = false;
    http_request_set_target(&c->request, target ? target : "");
    return c;
}

/* It is called after the headers, for each part of the body, and at the end of the body. */
static enum MHD_Result on_request(void *user, struct MHD_Connection *connection, const char *url,
                                  const char *method, const char *version, const char *data,
                                  size_t *len, void **context)
{
    struct http_server *s = user;
    struct client *c = *context;
    struct http_request *r = &c->request;

    if (c->answered)
        return MHD_NO; /* A server that stops may discard the response and call again. */

    if (!r->api.method) {
        struct http_headers headers = {.authorization = header(connection, "Authorization"),
                                       .content_length = header(connection, "Content-Length"),
                                       .host = header(connection, "Host"),
                                       .origin = header(connection, "Origin"),
                                       .cookie = header(connection, "Cookie")};
        r->api.method = strcmp(method, "HEAD") == 0 ? "GET" : method;
        note_address(s, c, connection);
        http_request_set_headers(r, &s->site, &headers);
        return r->api.response.status ? respond(s, c, connection) : MHD_YES;
    }

    if (*len) {
        http_request_add_body(r, data, *len);
        *len = 0;

        /* The caller is not known yet, so a large body shares the limit of the replies. */
        if (r->body_len > HTTP_BODY_MAX_BYTES)
            quota_hold_reply(&s->quota, &c->quota, r->body_len);
        return MHD_YES;
    }

    if (!r->api.response.status)
        serve(s, c, connection);
    return respond(s, c, connection);
}

static void on_completed(void *user, struct MHD_Connection *connection, void **context,
                         enum MHD_RequestTerminationCode code)
{
    struct client *c = *context;
    if (!c)
        return;
    c->quota.deadline_s = now_s() + RECEIVE_S;
    quota_hold_reply(&c->server->quota, &c->quota, 0);
}

/* ---- the server ---- */

static struct MHD_Daemon *start_daemon(struct http_server *s)
{
    struct MHD_OptionItem plain[] = {{MHD_OPTION_END, 0, NULL}};
    struct MHD_OptionItem secure[] = {
        {MHD_OPTION_HTTPS_CERT_CALLBACK, 0, (void *)refuse_handshake},
        {MHD_OPTION_HTTPS_PRIORITIES, 0, (void *)TLS_PRIORITIES},
        {MHD_OPTION_END, 0, NULL},
    };
    struct MHD_OptionItem common[] = {
        {MHD_OPTION_CONNECTION_LIMIT, THREADS_MAX, NULL},
        {MHD_OPTION_CONNECTION_MEMORY_LIMIT, HEADERS_MAX_BYTES, NULL},
        {MHD_OPTION_NOTIFY_CONNECTION, (intptr_t)on_connection, s},
        {MHD_OPTION_URI_LOG_CALLBACK, (intptr_t)on_target, s},
        {MHD_OPTION_NOTIFY_COMPLETED, (intptr_t)on_completed, s},
        {MHD_OPTION_END, 0, NULL},
    };

    unsigned flags = MHD_USE_THREAD_PER_CONNECTION | MHD_USE_POLL_INTERNAL_THREAD | MHD_USE_ITC |
                     MHD_USE_NO_LISTEN_SOCKET;
    bool tls = s->site.kind == HTTP_TLS;
    return MHD_start_daemon(tls ? flags | MHD_USE_TLS : flags, 0, NULL, NULL, on_request, s,
                            MHD_OPTION_ARRAY, common, MHD_OPTION_ARRAY, tls ? secure : plain,
                            MHD_OPTION_END);
}

static int start(struct http_server *s, int fd, struct why *why)
{
    int err = http_queue_init(&s->queue, s->reactor, s->options.manager);
    s->daemon = err ? NULL : start_daemon(s);
    if (s->daemon) {
        err = http_listener_start(&s->listener, s->daemon, fd);
        if (err == 0)
            return 0;
        MHD_stop_daemon(s->daemon);
    }
    return why_set(why, "cannot start the HTTP server: %s", strerror(err ? -err : errno));
}

/* Browsers share cookies among the ports of a host, so the name tells the clusters apart. Its
 * prefix makes a browser refuse such a cookie from other hosts and from plain HTTP. */
static struct http_site site_of(const struct http_options *o, enum http_kind kind)
{
    char cluster[37];
    struct http_site site = {.kind = kind};
    snprintf(site.cookie_name, sizeof site.cookie_name, "%sqbd-%.8s",
             site.kind == HTTP_TLS ? "__Host-" : "", uuid_format(book_cluster(o->book), cluster));
    return site;
}

int http_server_open(struct reactor *r, const struct http_options *o, enum http_kind kind, int fd,
                     struct http_server **ret, struct why *why)
{
    struct http_server *s = must_calloc(1, sizeof *s);
    *s = (struct http_server){
        .reactor = r, .options = *o, .site = site_of(o, kind), .expiry_timer.fn = on_expiry_timer};
    quota_init(&s->quota);

    if (start(s, fd, why) < 0) {
        free(s);
        return -1;
    }

    timer_set(r, &s->expiry_timer, io_now(r) + EXPIRY_INTERVAL_NS);
    *ret = s;
    return 0;
}

void http_server_stop(struct http_server *s)
{
    if (!s)
        return;
    timer_cancel(s->reactor, &s->expiry_timer);
    http_queue_close(&s->queue);
}

void http_server_free(struct http_server *s)
{
    if (!s)
        return;
    http_listener_stop(&s->listener);
    MHD_stop_daemon(s->daemon);
    free(s);
}
