/* SPDX-License-Identifier: Apache-2.0 */
/* See server.h. */
#include "manager/http/server.h"

#include <arpa/inet.h>
#include <gnutls/abstract.h>
#include <microhttpd.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
#include <time.h>

#include "base/io/error.h"
#include "base/rpc/principal.h"
#include "base/uring/uring.h"
#include "base/util/log.h"
#include "base/util/text.h"
#include "manager/http/https.h"
#include "manager/http/password.h"
#include "manager/http/queue.h"
#include "manager/http/response.h"
#include "manager/join/join.h"

#define CONNECTIONS_MAX 512u
#define CONNECTIONS_PER_ADDRESS_MAX 64u
#define HEADERS_MAX_BYTES ((size_t)32 << 10)
/* These times limit a whole transfer, so a client cannot extend them by sending single bytes. */
#define RECEIVE_S 10
#define SEND_S 60
#define SWEEP_INTERVAL_NS (2 * NS_PER_S)
#define TLS_PRIORITIES "NORMAL:-VERS-ALL:+VERS-TLS1.3"

struct http_server {
    struct reactor *reactor;
    struct http_options options;
    struct http_site site;
    struct MHD_Daemon *daemon;
    struct http_queue queue;
    struct timer sweep;
    pthread_mutex_t lock; /* Protects the list. */
    struct list clients;
    bool load_failed; /* Only the thread that accepts connections uses it. */
};

/* One connection. */
struct client {
    struct list link;
    int fd;
    _Atomic int64_t deadline_s;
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

static void on_sweep(struct timer *t)
{
    struct http_server *s = container_of(t, struct http_server, sweep);
    pthread_mutex_lock(&s->lock);
    list_for_each(link, &s->clients) {
        struct client *c = container_of(link, struct client, link);
        if (c->deadline_s < now_s())
            shutdown(c->fd, SHUT_RDWR);
    }
    pthread_mutex_unlock(&s->lock);
    /* The sweeps coincide with the collector's polls, so that an idle process wakes rarely. */
    timer_set(s->reactor, t, (io_now(s->reactor) / SWEEP_INTERVAL_NS + 1) * SWEEP_INTERVAL_NS);
}

/* Each connection reads the files, so a renewed certificate takes effect at once. */
static void begin_tls(struct http_server *s, struct client *c, struct MHD_Connection *connection)
{
    c->session =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_GNUTLS_SESSION)->tls_session;
    gnutls_certificate_server_set_request(c->session, GNUTLS_CERT_REQUEST);
    int err = https_load(s->options.tls_dir, &c->credentials);
    if (!err)
        err = gnutls_credentials_set(c->session, GNUTLS_CRD_CERTIFICATE, c->credentials);
    if (err && !s->load_failed)
        log_error("the API refuses connections until the credentials in %s are repaired: %s",
                  s->options.tls_dir, gnutls_strerror(err));
    s->load_failed = err != 0;
}

/* libmicrohttpd needs credentials of its own. It uses them only if begin_tls() has failed. */
static int refuse_handshake(gnutls_session_t session, const gnutls_datum_t *issuers, int n_issuers,
                            const gnutls_pk_algorithm_t *algorithms, int n_algorithms,
                            gnutls_pcert_st **chain, unsigned *chain_len, gnutls_privkey_t *key)
{
    return -1;
}

static struct client *client_new(struct http_server *s, struct MHD_Connection *connection)
{
    struct client *c = calloc_must(1, sizeof *c);
    c->fd = MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd;
    c->deadline_s = now_s() + RECEIVE_S;
    if (s->site.kind == HTTP_TLS)
        begin_tls(s, c, connection);
    pthread_mutex_lock(&s->lock);
    list_push_back(&s->clients, &c->link);
    pthread_mutex_unlock(&s->lock);
    return c;
}

static void client_free(struct http_server *s, struct client *c)
{
    pthread_mutex_lock(&s->lock);
    list_remove(&c->link);
    pthread_mutex_unlock(&s->lock);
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

/* Only the leader knows the tokens, so another manager answers with its redirection. */
static void check_bearer(struct http_server *s, struct http_request *r)
{
    struct http_request check = {.api = {.method = "POST",
                                         .path = JOIN_TOKEN_CHECK_PATH,
                                         .body = json_pack("{s:s}", "token", r->bearer),
                                         .role = API_OPERATOR}};
    http_queue_call(&s->queue, &check);
    if (check.api.response.status == MHD_HTTP_OK) {
        r->api.role = API_VIEWER;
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
        because(why, "the host %s was removed from the cluster; join again under another name",
                c->name);
        return "host_removed";
    }
    if (wrong)
        because(why, "%s is refused: %s", c->name, wrong);
    else if (principal_role_of(c->unit) == PRINCIPAL_NBD)
        because(why, "the certificate of %s is valid only for NBD; use a login or a token",
                c->name);
    else if (c->expires_s < time(NULL) && strcmp(path, JOIN_RENEWAL_PATH) != 0)
        because(why,
                "the certificate of %s has expired; check the clocks, and run qbd cluster renew on "
                "that host",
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
        r->api.role = principal_role_of(who->unit) >= PRINCIPAL_STORAGE ? API_OPERATOR : API_CLIENT;
        r->api.host = who->name;
        r->api.certificate = who;
    } else if (r->bearer[0]) {
        check_bearer(s, r);
    }
}

/* Sets the role of the request, or its response. A session overrides all other credentials, so a
 * read-only user gains nothing from a certificate in the browser. The leader checks the session. */
static void authenticate(struct http_server *s, struct client *c)
{
    if (c->request.api.session)
        return;
    if (s->site.kind == HTTP_TLS)
        check_certificate(s, c);
}

/* One IPv6 host can use all addresses of its network, so only that network identifies it. */
static void note_address(struct client *c)
{
    struct sockaddr_storage peer = {0};
    socklen_t len = sizeof peer;
    struct api_request *rq = &c->request.api;
    (void)getpeername(c->fd, (struct sockaddr *)&peer, &len);
    TEXT_SET(rq->address, "a unix socket");
    if (peer.ss_family == AF_INET) {
        inet_ntop(AF_INET, &((struct sockaddr_in *)&peer)->sin_addr, rq->address,
                  sizeof rq->address);
    } else if (peer.ss_family == AF_INET6) {
        struct in6_addr v6 = ((struct sockaddr_in6 *)&peer)->sin6_addr;
        bool mapped = IN6_IS_ADDR_V4MAPPED(&v6);
        if (!mapped)
            memset(v6.s6_addr + 8, 0, 8);
        inet_ntop(mapped ? AF_INET : AF_INET6, v6.s6_addr + (mapped ? 12 : 0), rq->address,
                  sizeof rq->address);
    }
}

/* ---- requests ---- */

static void find_leader_url(const struct http_server *s, struct http_request *r)
{
    const char *address = r->api.response.leader;
    struct node n;
    if (s->site.kind == HTTP_TLS)
        snprintf(r->leader_url, sizeof r->leader_url, "https://%s/", address);
    for (uint32_t cursor = 0;
         s->site.kind == HTTP_LOOPBACK && book_next(s->options.book, ROLE_MANAGER, &cursor, &n);)
        if (strcmp(n.client_address, address) == 0 &&
            page_of_sibling(s->options.state_dir, n.name, r->leader_url))
            return;
}

static enum MHD_Result respond(struct http_server *s, struct client *c,
                               struct MHD_Connection *connection)
{
    c->deadline_s = now_s() + SEND_S;
    if (c->request.api.response.leader[0])
        find_leader_url(s, &c->request);
    return http_response_send(connection, &s->site, &c->request);
}

/* Files need no login. Only the leader can serve the page's requests, so the page is loaded there.
 * Without a leader, any manager serves it, and the page then shows why its requests fail. */
static void serve_file(struct http_server *s, struct http_request *r, const struct page_file *file)
{
    struct http_request probe = {.api = {.method = "GET", .path = "/v1/session"}};
    if (strcmp(file->path, "/") == 0)
        http_queue_call(&s->queue, &probe);
    if (probe.api.response.leader[0]) {
        r->api.response = probe.api.response;
        probe.api.response = (struct api_response){0};
    } else {
        r->api.response.status = MHD_HTTP_OK;
        r->file = file;
    }
    http_request_clear(&probe);
}

static void call_manager(struct http_server *s, struct http_request *r)
{
    struct why why;
    http_queue_call(&s->queue, r);
    if (r->api.response.status != API_STATUS_NEEDS_HASH)
        return;
    r->api.response.status = 0;
    int err = password_hash(&r->api.password);
    if (err) {
        because(&why, "the manager cannot hash the password: %s", strerror(-err));
        http_request_fail(r, 503, "unavailable", why.text);
    } else {
        http_queue_call(&s->queue, r);
    }
}

static void serve(struct http_server *s, struct client *c)
{
    struct http_request *r = &c->request;
    c->deadline_s = INT64_MAX; /* The manager limits its own time. */
    if (!http_request_finish(r))
        return;
    const struct page_file *file =
        strcmp(r->api.method, "GET") == 0 ? page_find(r->api.path) : NULL;
    if (file)
        serve_file(s, r, file);
    else
        authenticate(s, c);
    if (!r->api.response.status)
        call_manager(s, r);
}

static const char *header(struct MHD_Connection *connection, const char *name)
{
    return MHD_lookup_connection_value(connection, MHD_HEADER_KIND, name);
}

/* This callback begins a request. It is the only one that sees the target before decoding. */
static void *on_target(void *user, const char *target, struct MHD_Connection *connection)
{
    struct client *c =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_SOCKET_CONTEXT)->socket_context;
    http_request_clear(&c->request);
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
    if (!r->api.method) {
        struct http_headers headers = {.authorization = header(connection, "Authorization"),
                                       .content_length = header(connection, "Content-Length"),
                                       .host = header(connection, "Host"),
                                       .origin = header(connection, "Origin"),
                                       .cookie = header(connection, "Cookie")};
        r->api.method = strcmp(method, "HEAD") == 0 ? "GET" : method;
        note_address(c);
        http_request_set_headers(r, &s->site, &headers);
        return r->api.response.status ? respond(s, c, connection) : MHD_YES;
    }
    if (*len) {
        http_request_add_body(r, data, *len);
        *len = 0;
        return MHD_YES;
    }
    serve(s, c);
    return respond(s, c, connection);
}

static void on_completed(void *user, struct MHD_Connection *connection, void **context,
                         enum MHD_RequestTerminationCode code)
{
    struct client *c = *context;
    if (c)
        c->deadline_s = now_s() + RECEIVE_S;
}

/* ---- the server ---- */

static struct MHD_Daemon *start_daemon(struct http_server *s, int fd)
{
    struct MHD_OptionItem plain[] = {{MHD_OPTION_END, 0, NULL}};
    struct MHD_OptionItem secure[] = {
        {MHD_OPTION_HTTPS_CERT_CALLBACK, 0, (void *)refuse_handshake},
        {MHD_OPTION_HTTPS_PRIORITIES, 0, (void *)TLS_PRIORITIES},
        {MHD_OPTION_PER_IP_CONNECTION_LIMIT, CONNECTIONS_PER_ADDRESS_MAX, NULL},
        {MHD_OPTION_END, 0, NULL},
    };
    struct MHD_OptionItem common[] = {
        {MHD_OPTION_LISTEN_SOCKET, fd, NULL},
        {MHD_OPTION_CONNECTION_LIMIT, CONNECTIONS_MAX, NULL},
        {MHD_OPTION_CONNECTION_MEMORY_LIMIT, HEADERS_MAX_BYTES, NULL},
        {MHD_OPTION_NOTIFY_CONNECTION, (intptr_t)on_connection, s},
        {MHD_OPTION_URI_LOG_CALLBACK, (intptr_t)on_target, s},
        {MHD_OPTION_NOTIFY_COMPLETED, (intptr_t)on_completed, s},
        {MHD_OPTION_END, 0, NULL},
    };
    unsigned flags = MHD_USE_THREAD_PER_CONNECTION | MHD_USE_POLL_INTERNAL_THREAD | MHD_USE_ITC;
    bool tls = s->site.kind == HTTP_TLS;
    return MHD_start_daemon(tls ? flags | MHD_USE_TLS : flags, 0, NULL, NULL, on_request, s,
                            MHD_OPTION_ARRAY, common, MHD_OPTION_ARRAY, tls ? secure : plain,
                            MHD_OPTION_END);
}

static int start(struct http_server *s, struct why *why)
{
    const char *address = s->options.address ? s->options.address : "a loopback port";
    int fd = http_queue_init(&s->queue, s->reactor, s->options.manager);
    if (fd == 0)
        fd = s->options.address ? uring_listen_socket(address) : s->options.loopback_fd;
    if (fd < 0)
        return because(why, "cannot listen on %s for the API: %s", address, error_text_listen(fd));
    s->daemon = start_daemon(s, fd);
    return s->daemon
               ? 0
               : because(why, "cannot start the HTTP server on %s: %s", address, strerror(errno));
}

/* Browsers share cookies among the ports of a host, so the name tells the clusters apart. Its
 * prefix makes a browser refuse such a cookie from other hosts and from plain HTTP. */
static struct http_site site_of(const struct http_options *o)
{
    char cluster[37];
    struct http_site site = {.kind = o->address ? HTTP_TLS : HTTP_LOOPBACK};
    snprintf(site.cookie_name, sizeof site.cookie_name, "%sqbd-%.8s",
             site.kind == HTTP_TLS ? "__Host-" : "", uuid_format(book_cluster(o->book), cluster));
    return site;
}

int http_server_open(struct reactor *r, const struct http_options *o, struct http_server **ret,
                     struct why *why)
{
    struct http_server *s = calloc_must(1, sizeof *s);
    *s = (struct http_server){.reactor = r,
                              .options = *o,
                              .site = site_of(o),
                              .sweep.fn = on_sweep,
                              .lock = PTHREAD_MUTEX_INITIALIZER};
    list_init(&s->clients);
    if (start(s, why) < 0) {
        free(s);
        return -1;
    }
    timer_set(r, &s->sweep, io_now(r) + SWEEP_INTERVAL_NS);
    *ret = s;
    return 0;
}

void http_server_stop(struct http_server *s)
{
    if (!s)
        return;
    timer_cancel(s->reactor, &s->sweep);
    http_queue_close(&s->queue);
}

void http_server_free(struct http_server *s)
{
    if (!s)
        return;
    MHD_stop_daemon(s->daemon);
    free(s);
}
