/* SPDX-License-Identifier: Apache-2.0 */
/* See credentials.h. */
#include "tools/host/setup/credentials.h"

#include <errno.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/rpc/book_json.h"
#include "base/rpc/principal.h"
#include "base/tls/keyring.h"
#include "base/tls/pki_dir.h"
#include "base/util/json.h"
#include "base/log/log.h"
#include "base/process/shell.h"
#include "base/util/text.h"
#include "tools/lib/admin/api_client.h"
#include "tools/lib/admin/book_refresh.h"
#include "tools/lib/common/removal.h"
#include "tools/host/setup/address.h"
#include "tools/host/setup/operator_key.h"

#define JOIN_RETRY_MS 200u
#define RENEWAL_ANSWER_MS 10000u
#define ADVICE_MANAGER_KEY                                                               \
    "if most managers were replaced, run qbd cluster reconnect with --manager-key (see " \
    "docs/guide/recovery.md)"

/* What this host asks a CA to sign. */
struct application {
    const struct host *host;
    struct host_path dir;
    struct book *book;
    char ip[HOST_IP_MAX];
    char *key, *csr;
    bool key_is_new;
};

/* The caller closes the application after a failure too. The key is saved before it is used, so
 * that a host can prove that an interrupted join was its own. */
static int application_open_in(struct application *a, const struct host *h, const char *dir,
                               struct why *why)
{
    *a = (struct application){.host = h, .dir = host_path(h, "%s", dir), .book = host_book(h)};
    address_current_ip(h, a->book, a->ip);

    a->key_is_new = access(pki_path(a->dir.s, "client-key").s, F_OK) < 0 && errno == ENOENT;
    a->key = a->key_is_new ? pki_new_key(why) : pki_read(a->dir.s, "client-key", why);
    if (!a->key)
        return -1;
    if (a->key_is_new && (host_make_daemon_dir(h, a->dir.s, 0700, why) < 0 ||
                          pki_write(a->dir.s, "client-key", a->key, why) < 0))
        return -1;

    a->csr = pki_new_csr(a->key, why);
    return a->csr ? 0 : -1;
}

static int application_open(struct application *a, const struct host *h, struct why *why)
{
    return application_open_in(a, h, "tls", why);
}

static void application_close(struct application *a)
{
    pki_text_free(a->key);
    pki_text_free(a->csr);
    book_free(a->book);
}

static struct pki_request request_of(const struct application *a)
{
    const struct host *h = a->host;
    /* With localhost, a virtual machine can use the front end of any host that it migrates to. */
    struct pki_request r = {
        .kind = pki_find_kind(h->role), .name = h->name, .host = {a->ip, "localhost", h->name}};

    /* A name that consists of digits is not a DNS name. */
    if (!host_is(h, "client"))
        r.n_hosts = h->name[strspn(h->name, "0123456789.")] ? 3 : 2;
    return r;
}

static json_t *body_of(const struct application *a)
{
    struct pki_request r = request_of(a);
    json_t *addresses = json_array();
    for (unsigned i = 0; i < r.n_hosts; i++)
        json_array_append_new(addresses, json_string(r.host[i]));
    return json_pack("{s:s, s:s*, s:o}", "csr", a->csr, "rack",
                     a->host->rack[0] ? a->host->rack : NULL, "addresses", addresses);
}

/* Returns 0 if this host would accept the certificate from a peer. */
static int verify(const char *dir, const char *certificate, struct why *why)
{
    char *trusted = pki_read(dir, "ca-cert", why);
    int err = trusted ? pki_verify(certificate, trusted, why) : -1;
    pki_text_free(trusted);
    return err;
}

/* ---- the first host signs and records its own key ---- */

/* Adds the key of a certificate to the saved address book, so that the daemons admit it. */
static int record(const struct application *a, const struct pki_request *r, const char *certificate,
                  struct why *why)
{
    struct pki_certificate c;
    if (pki_describe(certificate, &c, why) < 0)
        return -1;

    struct node n = principal_make(c.name, principal_role_of(c.unit), &c.key);
    n.principal.life_s = (uint64_t)(r->days * PKI_DAY_S + r->seconds);
    n.principal.expires_s = (uint64_t)c.expires_s;
    TEXT_SET(n.principal.rack, a->host->rack);
    TEXT_SET(n.host, a->host->local ? "" : c.name);

    book_publish(a->book, &n);
    return node_book_save(a->host->dir, a->book, why) < 0 ? -1 : 0;
}

static int sign(const struct application *a, const struct pki_request *r, struct why *why)
{
    struct pki_authority authority = {0};
    int err = pki_authority_load(host_path(a->host, "ca").s, &authority, why);
    char *certificate = err ? NULL : pki_sign(&authority, a->csr, r, why);
    err = certificate && record(a, r, certificate, why) == 0
              ? pki_credentials_save(a->dir.s, authority.certificate, a->key, certificate, why)
              : -1;

    pki_text_free(certificate);
    pki_authority_free(&authority);
    return err;
}

int credentials_ensure(const struct host *h, const char *dir, const struct pki_request *r,
                       struct why *why)
{
    struct application a;
    struct host_path path = host_path(h, "%s", dir);
    char *text = pki_read(path.s, "client-cert", why);
    bool is_good = text && verify(path.s, text, why) == 0;
    for (unsigned i = 0; is_good && i < r->n_hosts; i++)
        is_good = pki_covers(text, r->host[i]);
    pki_text_free(text);
    if (is_good)
        return 0;

    int err = application_open_in(&a, h, dir, why) < 0 ? -1 : sign(&a, r, why);
    application_close(&a);
    return err;
}

int credentials_found(const struct host *h, int64_t life_s, struct why *why)
{
    struct application a;
    struct host_path ca = host_path(h, "ca");

    if (access(host_path(h, "ca/ca-key.pem").s, F_OK) < 0 &&
        (host_make_daemon_dir(h, ca.s, 0700, why) < 0 ||
         pki_init(ca.s, PKI_UNLIMITED_DAYS, why) < 0))
        return -1;

    int err = application_open(&a, h, why);
    struct pki_request r = request_of(&a);
    r.seconds = life_s;
    if (!err)
        err = sign(&a, &r, why);
    application_close(&a);
    return err;
}

/* The new CA's file ends with the old CAs, so that each host that gets it trusts them all. */
static int replace_authority(const struct application *a, struct why *why)
{
    struct host_path ca = host_path(a->host, "ca");
    struct pki_authority fresh;
    char *both;
    if (access(host_path(a->host, "ca/ca-key.pem").s, F_OK) == 0)
        return 0;

    if (host_make_daemon_dir(a->host, ca.s, 0700, why) < 0 ||
        pki_authority_new(PKI_UNLIMITED_DAYS, &fresh, why) < 0)
        return -1;

    char *old = pki_read(a->dir.s, "ca-cert", why);
    if (asprintf(&both, "%s%s", fresh.certificate, old ? old : "") < 0)
        abort();

    /* A host that has joined must keep trusting the old CA. A new host has none. */
    int err = !old && host_has_joined(a->host)
                  ? -1
                  : pki_authority_save(ca.s, &(struct pki_authority){fresh.key, both}, why);

    free(both);
    pki_text_free(old);
    pki_authority_free(&fresh);
    return err;
}

int credentials_refound(const struct host *h, struct pki_digest *ret_key, struct why *why)
{
    struct application a;
    struct node own = {.principal.life_s = PKI_HOST_DAYS * PKI_DAY_S};

    /* The new certificate gets the life of the recorded one, or else the default. */
    int err = application_open(&a, h, why) < 0 ? -1 : pki_check_csr(a.csr, ret_key, why);
    if (!err && principal_find(a.book, ret_key, &own) && (own.flags & NODE_REMOVED))
        err = why_set(why, "the key of %s was revoked; use another host", h->name);

    if (!err)
        err = replace_authority(&a, why);
    application_close(&a);
    return err ? -1 : credentials_found(h, (int64_t)own.principal.life_s, why);
}

/* ---- joining ---- */

/* A busy manager gets several attempts, and a wrong address is still reported soon. */
#define FIRST_CONTACT_MS 6000u
#define SLOW_CONTACT_MS 30000u /* An overloaded host needs seconds for each TLS handshake. */

/* Returns a book with the managers' addresses and keys from the token. The token has no identities,
 * so random ones take their place. */
static struct book *book_of_token(const struct join_token *t)
{
    struct book *book = book_new(&t->cluster);
    for (unsigned i = 0; i < t->n_managers; i++) {
        struct node n = {.role = ROLE_MANAGER};
        command_random_uuid(&n.identity);
        TEXT_SET(n.client_address, t->manager[i]);
        book_publish(book, &n);
    }

    for (unsigned i = 0; i < t->n_keys; i++) {
        struct node n = principal_make(PKI_MANAGER_NAME, PRINCIPAL_MANAGER, &t->key[i]);
        book_merge(book, &n);
    }
    return book;
}

/* Returns a reply whose certificate matches the token, or NULL. The digest covers the whole text,
 * so an attacker cannot append a second authority. */
static json_t *fetch_authority(struct api_client *api, const struct join_token *t, struct why *why)
{
    /* The host has no CA yet, so it cannot verify the server, and sends no secret in this request.
     */
    api->unverified = true;
    json_t *reply = api_client_call(api, "GET", "/v1/authority", NULL, why);
    api->wait_ms = api->has_timed_out ? SLOW_CONTACT_MS : API_CLIENT_WAIT_MS;
    if (!reply && api->has_timed_out)
        reply = api_client_call(api, "GET", "/v1/authority", NULL, why);
    api->unverified = false;

    if (!reply) {
        why_append(why, "check that the managers run, and that this host can reach them");
        return NULL;
    }

    const char *text = json_text_or(reply, "certificate", "");
    struct pki_digest digest = pki_digest(text, strlen(text));
    if (memcmp(&digest, &t->authority, sizeof digest) == 0)
        return reply;

    why_set(why,
            "the server at %s does not have the certificate authority of the token, so the token "
            "was not sent; create a new token on a host of the cluster",
            api->manager);
    json_decref(reply);
    return NULL;
}

/* A manager of the release before sends no sealing keys, and has sealed nothing. */
static int save_authority(const struct host *h, const struct pki_authority *authority,
                          const char *sealing_keys, struct why *why)
{
    struct host_path ca = host_path(h, "ca");
    if (host_make_daemon_dir(h, ca.s, 0700, why) < 0)
        return -1;
    if (*sealing_keys && pki_write(ca.s, KEYRING_FILE, sealing_keys, why) < 0)
        return -1;
    return pki_authority_save(ca.s, authority, why);
}

/* Saves the reply to a join: the role, the CA if the host is to run a manager, the address book,
 * and the certificate. */
static int save_admission(struct host *h, const struct application *a, const char *trusted,
                          json_t *reply, struct why *why)
{
    struct pki_authority authority = {(char *)json_text_or(reply, "authority_key", NULL),
                                      (char *)trusted};
    TEXT_SET(h->role, json_text_or(reply, "role", ""));
    if (!pki_find_kind(h->role))
        return why_set(why, "the manager has sent an unknown role; install the same build of qbd");

    if (authority.key && save_authority(h, &authority, json_text(reply, "sealing_keys"), why) < 0)
        return -1;
    if (host_take_book(a->book, json_object_get(reply, "book"), h->dir, why) < 0)
        return -1;

    return pki_credentials_save(a->dir.s, trusted, a->key, json_text_or(reply, "certificate", ""),
                                why);
}

static int send_token(struct host *h, const struct application *a, struct api_client *api,
                      const struct join_token *t, struct why *why)
{
    char secret[JOIN_SECRET_TEXT_BYTES];
    join_token_secret(t, secret);
    json_auto_t *body = body_of(a);
    json_object_update_new(body, json_pack("{s:s, s:s, s:s}", "secret", secret, "host", h->name,
                                           "role", host_is(h, "client") ? "client" : "storage"));

    /* The leader needs a few seconds to notice that a reinstalled host's old daemons are gone. */
    json_t *reply;
    for (uint64_t until = clock_now_ms() + FIRST_CONTACT_MS;; clock_sleep_ms(JOIN_RETRY_MS)) {
        reply = api_client_call(api, "POST", "/v1/join", json_incref(body), why);
        bool may_retry = !reply && t->reinstalls && strcmp(api->code, "name_taken") == 0;
        if (!may_retry || clock_now_ms() >= until)
            break;
    }

    int err = reply ? save_admission(h, a, api->authority, reply, why) : -1;

    if (json_object_get(reply, "removal")) {
        printf("The former key of %s is revoked.\n", h->name);
        removal_print(json_object_get(reply, "removal"));
    }
    json_decref(reply);

    /* After a refusal, a new key is useless. After any other failure, the cluster may have recorded
     * it, and the repeated command needs it. */
    bool refused = api->status / 100 == 4;
    if (refused && a->key_is_new && unlink(host_path(h, "tls/client-key.pem").s) == 0)
        rmdir(a->dir.s);
    return err && !refused ? why_append(why, "run the same command again") : err;
}

int credentials_join(struct host *h, const struct join_token *t, struct why *why)
{
    struct application a = {0};
    struct book *managers = book_of_token(t);
    struct api_client api = {.book = managers, .wait_ms = FIRST_CONTACT_MS};
    json_auto_t *authority = fetch_authority(&api, t, why);
    api.authority = json_text_or(authority, "certificate", NULL);

    int err = authority && application_open(&a, h, why) == 0 ? send_token(h, &a, &api, t, why) : -1;
    application_close(&a);
    book_free(managers);
    return err;
}

/* ---- repairing ---- */

/* Returns the text of a key or a certificate if it belongs to the recorded key, or NULL. */
static char *read_intact(const char *dir, const char *file, const struct node *entry)
{
    struct pki_certificate c;
    struct why ignored;
    char *text = pki_read(dir, file, &ignored);
    bool is_key = strstr(file, "-key");

    /* A signing request is the way to get the digest of a private key's public part. */
    char *csr = text && is_key ? pki_new_csr(text, &ignored) : NULL;
    bool parsed = is_key ? csr && pki_check_csr(csr, &c.key, &ignored) == 0
                         : text && pki_describe(text, &c, &ignored) == 0;
    pki_text_free(csr);

    if (parsed && memcmp(&c.key, entry->principal.key, sizeof c.key) == 0)
        return text;
    pki_text_free(text);
    return NULL;
}

static int restore(const char *dir, const char *file, const char *text, struct why *why)
{
    if (pki_write(dir, file, text, why) < 0)
        return -1;
    log_warning("restored %s/%s.pem, which was missing or damaged", dir, file);
    return 0;
}

/* On a storage host, the client's file and the server's file are equal. Returns 1 if they are
 * intact now, 0 if both are lost, or -1. */
static int repair_pair(const struct host *h, const struct node *entry, const char *client_file,
                       const char *server_file, struct why *why)
{
    struct host_path dir = host_path(h, "tls");
    char *client = read_intact(dir.s, client_file, entry);
    char *server = read_intact(dir.s, server_file, entry);

    int result = client || server;
    if (server && !client && restore(dir.s, client_file, server, why) < 0)
        result = -1;

    bool lacks_server_file = client && !server && !host_is(h, "client");
    if (lacks_server_file && restore(dir.s, server_file, client, why) < 0)
        result = -1;

    pki_text_free(client);
    pki_text_free(server);
    return result;
}

/* Replaces lost certificates with one that lasts at least as long as the recorded one. */
static int sign_again(const struct host *h, const struct node *entry,
                      const struct pki_authority *authority, struct why *why)
{
    struct application a;
    int err = application_open(&a, h, why);
    struct pki_request r = request_of(&a);
    r.seconds = (int64_t)entry->principal.life_s;
    r.earliest_expiry_s = (int64_t)entry->principal.expires_s;

    char *text = err ? NULL : pki_sign(authority, a.csr, &r, why);
    err = text && restore(a.dir.s, "server-cert", text, why) == 0
              ? restore(a.dir.s, "client-cert", text, why)
              : -1;

    pki_text_free(text);
    application_close(&a);
    return err;
}

/* The only manager of a cluster cannot issue a token without its certificates, so a user who can
 * read the CA needs none. */
static int repair_certificates(const struct host *h, const struct node *entry, struct why *why)
{
    struct host_path dir = host_path(h, "tls");
    struct pki_authority authority;
    int intact = repair_pair(h, entry, "client-cert", "server-cert", why);
    if (intact < 0)
        return -1;

    char *trusted = pki_read(dir.s, "ca-cert", why);
    bool has_ca = trusted && pki_describe(trusted, &(struct pki_certificate){0}, why) == 0;
    pki_text_free(trusted);
    if (intact && has_ca)
        return 0;

    if (pki_authority_load(host_path(h, "ca").s, &authority, why) < 0)
        return why_set(why, "%s/%s-cert.pem is missing, unreadable or damaged; run %s", dir.s,
                       has_ca ? "client" : "ca",
                       host_is(h, "manager") ? "qbd cluster renew as root"
                                             : "qbd cluster join with a new token");

    int err = has_ca ? 0 : restore(dir.s, "ca-cert", authority.certificate, why);
    if (!err && !intact)
        err = sign_again(h, entry, &authority, why);
    pki_authority_free(&authority);
    return err;
}

int credentials_repair(const struct host *h, struct why *why)
{
    struct book *book = host_book(h);
    struct node entry;
    bool found = false;
    for (uint32_t cursor = 0; !found && principal_next(book, &cursor, &entry);)
        found = strcmp(entry.host, h->name) == 0;
    book_free(book);

    if (!found)
        return 0;

    int intact = repair_pair(h, &entry, "client-key", "server-key", why);
    if (intact == 0)
        return why_set(why,
                       "%s/tls/client-key.pem is missing, unreadable or damaged; restore it, or "
                       "set the host up again with a token from %s (see docs/guide/recovery.md)",
                       h->dir, shell_command("qbd cluster token --name %s", h->name).s);
    return intact < 0 ? -1 : repair_certificates(h, &entry, why);
}

/* ---- renewing ---- */

bool credentials_work(const struct host *h)
{
    struct why why;
    json_auto_t *reply = host_call(h, "GET", "/v1/book", NULL, &why);
    return reply != NULL;
}

/* The certificate with the latest expiry that the managers have offered. */
struct offer {
    json_t *reply; /* NULL if there is none. */
    int64_t expires_s;
    bool has_answer; /* A refusal explains more than the silence of another manager. */
};

/* Asks one manager for a certificate, and keeps it in `best` if it is valid and expires later. */
static void ask_manager(const struct application *a, const struct node *manager, struct offer *best,
                        struct why *why)
{
    struct api_client api = {
        .book = a->book, .tls_dir = a->dir.s, .renews = true, .answer_ms = RENEWAL_ANSWER_MS};
    struct pki_certificate c;
    struct why cause;
    TEXT_SET(api.manager, manager->client_address);
    json_auto_t *reply = api_client_call(&api, "POST", "/v1/certificate", body_of(a), &cause);
    const char *text = json_text_or(reply, "certificate", "");

    if (!reply && (api.status || !best->has_answer))
        *why = cause;
    best->has_answer |= api.status != 0;
    if (!reply)
        return;

    if (verify(a->dir.s, text, &cause) < 0 || pki_describe(text, &c, &cause) < 0) {
        why_set(why,
                "the new certificate from %s is not valid on this host (%s); compare the clocks "
                "and tls/ca-cert.pem of the two hosts. After qbd cluster recover-manager, run the "
                "command that it has printed",
                manager->name, cause.text);
    } else if (c.expires_s > best->expires_s) {
        json_decref(best->reply);
        *best = (struct offer){json_incref(reply), c.expires_s, true};
    }
}

/* All managers are asked, so that the certificate is valid even by the clock that is furthest
 * ahead. They also learn from the request which certificate this host uses. */
static struct offer collect_offers(const struct application *a, struct why *why)
{
    struct offer best = {0};
    struct node n;
    why_set(why, "this host knows no manager");
    for (uint32_t cursor = 0; book_next(a->book, ROLE_MANAGER, &cursor, &n);)
        ask_manager(a, &n, &best, why);
    return best;
}

/* The client's file is last, because it decides whether the renewal is repeated. */
static int install(const struct application *a, const char *text, struct why *why)
{
    if (!host_is(a->host, "client") && pki_write(a->dir.s, "server-cert", text, why) < 0)
        return -1;
    return pki_write(a->dir.s, "client-cert", text, why);
}

/* Installs a new certificate if it is valid until `wanted_s`. Returns 1 if it has, 0 or -1. */
static int renew(const struct application *a, int64_t wanted_s, struct why *why)
{
    struct offer best = collect_offers(a, why);
    json_auto_t *reply = best.reply;
    if (!reply || best.expires_s < wanted_s)
        return reply ? 0 : -1;

    if (install(a, json_text_or(reply, "certificate", ""), why) < 0)
        return -1;

    /* A second request tells the managers that this host uses the new certificate. */
    json_decref(collect_offers(a, why).reply);
    return 1;
}

int credentials_renew(const struct host *h, struct why *why)
{
    struct application a;
    if (credentials_repair(h, why) < 0)
        return -1;

    int result = application_open(&a, h, why) < 0 ? -1 : renew(&a, 0, why);
    application_close(&a);
    return result < 0 ? -1 : operator_key_renew(h, why);
}

/* The front end of a client host runs no discovery, and reads this book instead. */
static int refresh_book(const struct application *a, bool *has_changed, struct why *why)
{
    uint64_t known = book_digest(a->book);
    int err = book_refresh_as_client(a->book, NULL, a->dir.s, why);

    if (book_digest(a->book) != known) {
        if (node_book_save(host_path(a->host, "nodes/" HOST_RENEWER).s, a->book, why) < 0)
            return -1;
        *has_changed = true;
    }
    return err ? why_append(why, ADVICE_MANAGER_KEY) : 0;
}

/* Returns the expiry of a certificate that this host can go on using, or 0. It also updates *life_s
 * from the address book. A storage host's certificate must cover its present address. */
static int64_t usable_until(const struct application *a, const char *file, int64_t *life_s)
{
    struct pki_certificate c = {0};
    struct node entry;
    struct why ignored;
    char *text = pki_read(a->dir.s, file, &ignored);
    if (text && pki_describe(text, &c, &ignored) == 0 && principal_find(a->book, &c.key, &entry))
        *life_s = (int64_t)entry.principal.life_s;

    bool good = text && verify(a->dir.s, text, &ignored) == 0 &&
                (host_is(a->host, "client") || pki_covers(text, a->ip));
    pki_text_free(text);
    return good ? c.expires_s : 0;
}

/* Only root may override the trust in a book (R7). Without its key from the operator, the manager
 * may be a removed one. Its book then only says where to look for the other hosts. */
static int take_hints(const struct application *a, json_t *json, struct why *why)
{
    const struct host *h = a->host;
    struct book *hints = book_new(&h->cluster);
    const char *wrong = book_merge_json(hints, json);
    int err;

    if (wrong)
        err = why_set(why, "the manager has sent an invalid address book: %s", wrong);
    else if (!host_is(h, "client"))
        err = node_json_save(h->dir, NODE_HINTS_FILE, json, why);
    else if (book_refresh_as_client(a->book, hints, a->dir.s, why) < 0)
        err = why_append(why, ADVICE_MANAGER_KEY);
    else
        err = node_book_save(h->dir, a->book, why);

    /* The next command needs the addresses. They may have to wait for further hosts, though. */
    if (!err)
        host_await_book(h, hints, why);
    book_free(hints);
    return err ? -1 : 0;
}

/* Applies the manager's reply to qbd cluster reconnect. `accepts_authority` means that the operator
 * has given the manager's key, so its CA and its book are trusted. */
static int take_reconnection(const struct application *a, json_t *reply, bool accepts_authority,
                             struct why *why)
{
    const char *text = json_text_or(reply, "certificate", ""),
               *authority = json_text_or(reply, "authority", "");
    if (accepts_authority ? pki_verify(text, authority, why) : verify(a->dir.s, text, why))
        return why_append(why, "this host does not accept the manager's certificates. Compare the "
                               "clocks. After qbd cluster recover-manager, add --manager-key");

    json_t *book = json_object_get(reply, "book");
    if (accepts_authority && (pki_write(a->dir.s, "ca-cert", authority, why) < 0 ||
                              host_take_book(a->book, book, a->host->dir, why) < 0))
        return -1;

    /* A usable certificate stays, because other hosts and clients may not have a new CA yet. */
    if (!usable_until(a, "client-cert", &(int64_t){0}) && install(a, text, why) < 0)
        return -1;
    return accepts_authority ? 0 : take_hints(a, book, why);
}

int credentials_reconnect(const struct host *h, const char *manager, const struct pki_digest *key,
                          struct why *why)
{
    struct application a;
    struct book *pinned = book_new(&h->cluster);
    int err = application_open(&a, h, why);
    struct api_client api = {.book = key ? pinned : a.book, .tls_dir = a.dir.s, .renews = true};
    TEXT_SET(api.manager, manager);

    /* With a key from the operator, the client accepts only the manager that has this key. */
    if (key) {
        struct node n = principal_make(PKI_MANAGER_NAME, PRINCIPAL_MANAGER, key);
        book_merge(pinned, &n);
    }

    if (!err) {
        json_t *body = body_of(&a);
        json_object_set_new(body, "reconnect", json_true());
        json_auto_t *reply = api_client_call(&api, "POST", "/v1/certificate", body, why);
        err = reply ? take_reconnection(&a, reply, key, why) : -1;
        if (!api.status)
            why_append(why,
                       "give the address of a host that runs a manager. If this host does not "
                       "know that manager, add its --manager-key (see docs/guide/recovery.md)");
    }

    book_free(pinned);
    application_close(&a);
    return err;
}

/* A certificate is replaced when a new one would last a third of the life longer. An earlier
 * request is a rehearsal, whose certificate is checked and discarded. */
static int renew_if_due(const struct application *a, bool always_ask, int64_t *life_s,
                        struct why *why)
{
    int64_t until_s = usable_until(a, "client-cert", life_s);

    /* If the two files differ, a renewal was interrupted or one is unusable, so it is due now. */
    if (!host_is(a->host, "client") && usable_until(a, "server-cert", life_s) != until_s)
        until_s = 0;

    int64_t wanted_s = until_s ? until_s + *life_s / 3 : 0;
    bool is_due = time(NULL) + *life_s >= wanted_s;
    int result = is_due || always_ask ? renew(a, wanted_s, why) : 0;

    if (result > 0)
        log_info("renewed the certificate of %s", a->host->name);
    return result < 0 ? -1 : 0;
}

void credentials_check(const struct host *h, bool always_ask, int64_t *life_s,
                       struct credentials_check *ret)
{
    struct application a = {0};
    *ret = (struct credentials_check){0};
    ret->cannot_renew = credentials_repair(h, &ret->why) < 0 ||
                        application_open(&a, h, &ret->why) < 0 ||
                        renew_if_due(&a, always_ask, life_s, &ret->why) < 0;
    ret->has_failed = ret->cannot_renew || operator_key_certify(h, false, &ret->why) < 0;

    /* A renewal may fail because the host knows no manager that still runs. */
    ret->book.was_asked = host_is(h, "client") && a.book;
    if (ret->book.was_asked)
        ret->book.has_failed = refresh_book(&a, &ret->book.has_changed, &ret->book.why) < 0;
    application_close(&a);
}
