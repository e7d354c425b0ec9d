/* SPDX-License-Identifier: Apache-2.0 */
/* See forward.h. */
#include "manager/http/forward.h"

#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "base/api/manager_curl.h"
#include "base/util/json.h"
#include "base/util/text.h"

#define CONNECT_S 5L
#define ANSWER_S 35L /* Longer than the leader lets a request wait and run. */
/* With this status, the leader refuses the standby itself, and not the standby's caller. */
#define FORWARD_REFUSED 421u

struct forward {
    struct http_request *request;
    struct http_queue *queue;
    struct node leader;
    CURL *curl;
    time_t checked_s;
    bool in_doubt;     /* The leader may have received a change. */
    const char *cause; /* Why this manager has ended the transfer, or NULL. */
};

/* ---- the caller ---- */

/* Returns the header from malloc(), or NULL. The leader checks a session or a token itself. */
static char *describe_caller(const struct http_request *r)
{
    const struct api_request *a = &r->api;
    char key[PKI_DIGEST_TEXT_BYTES];
    json_t *caller = json_pack("{so ss ss si ss* ss* ss*}", "method", json_lossy_string(a->method),
                               "address", a->address, "bearer", r->bearer, "role",
                               a->host ? a->role : API_ANONYMOUS, "host", a->host, "session",
                               a->session, "key", a->key ? pki_digest_text(a->key, key) : NULL);

    char *text = json_dumps(caller, JSON_COMPACT | JSON_ENSURE_ASCII), *header;
    if (!text || asprintf(&header, FORWARD_HEADER ": %s", text) < 0)
        header = NULL;
    free(text);
    json_decref(caller);
    return header;
}

/* The front end shares the key of a manager's host, so a manager uses the operator key if it has
 * one. */
static bool is_from_manager(const struct api_request *a, const struct book *book)
{
    struct node own, host;

    /* The dates of a certificate were not checked if the path is that of a renewal. */
    if (!a->certificate || a->certificate->expires_s < time(NULL) || a->role != API_OPERATOR)
        return false;
    if (principal_role_of(a->certificate->unit) == PRINCIPAL_MANAGER)
        return true;

    bool has_host = principal_find(book, &a->certificate->key, &own) &&
                    principal_find_host(book, own.name, &host);
    return has_host && principal_is_operator_of(&own, &host) &&
           host.principal.role == PRINCIPAL_MANAGER;
}

/* The standby may not know yet that the key is revoked, or has lost its role. A caller without
 * a certificate has no key. */
static void check_forwarded_key(struct http_request *r, const struct book *book)
{
    struct node n;
    if (!pki_digest_parse(json_text_or(r->forwarded, "key", ""), &r->forwarded_key))
        return;

    r->api.key = &r->forwarded_key;
    if (!principal_find(book, r->api.key, &n))
        return;
    if (n.flags & NODE_REMOVED)
        http_request_fail(r, 403, "forbidden", "the key of this host was revoked; join again");
    else if (!principal_may_operate(book, r->api.key))
        r->api.role = API_CLIENT;
}

void forward_accept(struct http_request *r, const struct book *book, const char *header)
{
    struct api_request *a = &r->api;
    bool from_manager = is_from_manager(a, book);
    const char *address, *bearer;
    int role;

    /* The request must keep none of the standby's own credentials. */
    a->certificate = NULL;
    a->key = NULL;
    a->host = a->session = NULL;
    r->forwarded = from_manager && header ? json_loads(header, 0, NULL) : NULL;

    if (json_unpack(r->forwarded, "{ss ss ss si s?s s?s}", "method", &a->method, "address",
                    &address, "bearer", &bearer, "role", &role, "host", &a->host, "session",
                    &a->session) < 0 ||
        role < API_ANONYMOUS || role > API_OPERATOR) {
        http_request_fail(r, 403, "forbidden", "only a manager may forward a request");
        a->response.status = FORWARD_REFUSED;
        return;
    }

    /* The standby may not have learned of the removal yet. */
    if (a->host && book_host_is_removed(book, a->host)) {
        http_request_fail(r, 403, "host_removed",
                          "this host was removed from the cluster; join again under another name");
        return;
    }

    a->role = (enum api_role)role;
    TEXT_SET(a->address, address);
    TEXT_SET(r->bearer, bearer);
    check_forwarded_key(r, book);
}

/* ---- the transfer ---- */

/* NOLINTNEXTLINE(readability-non-const-parameter): libcurl defines the type. */
static int on_connected(void *user, char *peer_ip, char *own_ip, int peer_port, int own_port)
{
    struct forward *f = user;
    f->in_doubt = strcmp(f->request->api.method, "GET") != 0;
    return CURL_PREREQFUNC_OK;
}

/* An answer that names no leader means that this manager leads, unless its status is 503. */
static bool has_new_leader(const struct api_response *answer, const char *old_leader)
{
    return answer->leader[0] ? strcmp(answer->leader, old_leader) != 0 : answer->status != 503;
}

/* Asks this manager once a second who leads, and ends the transfer if that has changed. A hung
 * leader loses its lease long before the request times out. */
static int on_progress(void *user, curl_off_t to_receive, curl_off_t received, curl_off_t to_send,
                       curl_off_t sent)
{
    struct forward *f = user;
    if (f->checked_s == time(NULL))
        return 0;
    f->checked_s = time(NULL);

    struct http_request probe = {.api = {.method = "GET", .path = "/v1/session"}};
    const struct api_response *answer = &probe.api.response;
    http_queue_call(f->queue, &probe);
    if (f->queue->closed)
        f->cause = "the forwarding manager is stopping";
    else if (has_new_leader(answer, f->leader.name))
        f->cause = "another manager has taken over";

    http_request_clear(&probe);
    return f->cause != NULL;
}

static CURLcode transfer(struct forward *f, FILE *reply)
{
    const struct http_request *r = f->request;
    struct manager_route route;
    struct curl_slist closing = {.data = (char *)"Connection: close"},
                      headers = {.data = describe_caller(r), .next = &closing};

    CURL *curl = f->curl;
    curl_easy_setopt(curl, CURLOPT_URL, "https://" PKI_MANAGER_NAME);
    manager_curl_route(curl, f->leader.client_address, &route);
    curl_easy_setopt(curl, CURLOPT_CUSTOMREQUEST, FORWARD_METHOD);
    curl_easy_setopt(curl, CURLOPT_REQUEST_TARGET, r->target);
    curl_easy_setopt(curl, CURLOPT_HTTPHEADER, &headers);
    curl_easy_setopt(curl, CURLOPT_POSTFIELDS, r->body ? r->body : "");
    curl_easy_setopt(curl, CURLOPT_POSTFIELDSIZE, (long)r->body_len);
    curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT, CONNECT_S);
    manager_curl_limit_silence(curl, ANSWER_S);

    curl_easy_setopt(curl, CURLOPT_PREREQFUNCTION, on_connected);
    curl_easy_setopt(curl, CURLOPT_PREREQDATA, f);
    curl_easy_setopt(curl, CURLOPT_XFERINFOFUNCTION, on_progress);
    curl_easy_setopt(curl, CURLOPT_XFERINFODATA, f);
    curl_easy_setopt(curl, CURLOPT_NOPROGRESS, 0L);
    curl_easy_setopt(curl, CURLOPT_WRITEDATA, reply);

    CURLcode result = headers.data ? curl_easy_perform(curl) : CURLE_OUT_OF_MEMORY;
    free(headers.data);
    return result;
}

static const char *reply_header(CURL *curl, const char *name)
{
    struct curl_header *h;
    return curl_easy_header(curl, name, 0, CURLH_HEADER, -1, &h) == CURLHE_OK ? h->value : "";
}

/* The cookie is made again, because its name and its attributes depend on the caller's port. */
static void take_headers(struct http_request *r, CURL *curl, long status)
{
    struct api_response *a = &r->api.response;
    const char *total = reply_header(curl, "X-Total-Count"),
               *cookie = strchr(reply_header(curl, "Set-Cookie"), '=');

    a->status = (unsigned)status;
    a->has_total = *total;
    a->total = (uint32_t)strtoul(total, NULL, 10);

    a->sets_session = cookie;
    if (cookie)
        snprintf(a->session.text, sizeof a->session.text, "%.*s", (int)strcspn(cookie + 1, ";"),
                 cookie + 1);

    r->text_is_json = strcmp(reply_header(curl, "Content-Type"), "application/json") == 0;
}

static void fail(const struct forward *f, const char *cause)
{
    struct why why;
    why_set(&why, "forwarding the request to the leader %s at %s has failed: %s; %s",
            f->leader.name, f->leader.client_address, cause,
            f->in_doubt ? "the outcome is unknown" : "try again, or ask another manager");
    http_request_fail(f->request, f->in_doubt ? 504 : 503,
                      f->in_doubt ? "outcome_unknown" : "no_leader", why.text);
}

void forward_send(struct http_request *r, struct http_queue *queue, const struct book *book,
                  const char *tls_dir)
{
    struct forward f = {.request = r, .queue = queue, .checked_s = time(NULL)};
    char *text = NULL;
    size_t len;
    long status = 0;
    struct why why;

    /* Two managers may each take the other for the leader, so a request is forwarded only once. */
    if (r->forwarded || !book_find_name(book, r->api.response.leader, &f.leader))
        return;

    json_decref(r->api.response.json);
    r->api.response = (struct api_response){0};

    f.curl = curl_easy_init(); /* If it is NULL, all calls with it fail. */
    FILE *reply = open_memstream(&text, &len);
    CURLcode result = CURLE_OUT_OF_MEMORY;
    if (!manager_curl_pin(f.curl, book, f.leader.host))
        f.cause = "its key is not recorded as that of a manager";
    else if (!manager_curl_credentials(f.curl, tls_dir, true, &why))
        f.cause = why.text;
    else if (reply)
        result = transfer(&f, reply);
    if (reply && fclose(reply) != 0)
        result = CURLE_OUT_OF_MEMORY;

    curl_easy_getinfo(f.curl, CURLINFO_RESPONSE_CODE, &status);

    /* After such a refusal, the leader has certainly not run the request. */
    if (status == FORWARD_REFUSED) {
        f.in_doubt = false;
        fail(&f, "the leader refuses the certificate of the forwarding manager");
    } else if (result != CURLE_OK) {
        fail(&f, f.cause ? f.cause : curl_easy_strerror(result));
    } else {
        take_headers(r, f.curl, status);
        r->api.response.text = text;
        if (strcmp(reply_header(f.curl, "Content-Type"), HTTP_BINARY_TYPE) == 0)
            r->api.response.binary_bytes = len;
        text = NULL;
    }

    free(text);
    curl_easy_cleanup(f.curl);
}
