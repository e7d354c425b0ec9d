/* SPDX-License-Identifier: Apache-2.0 */
/* TLS credentials. See base/tls/tls.h.
 *
 * Invariants:
 * - Both contexts of a struct tls come from the same reading of its files.
 * - An OpenSSL session keeps the context that it was created from, and so keeps that context's
 *   keys. */
#include "base/input/secret.h"
#include "base/io/error.h"
#include "base/tls/tls.h"
#include "base/tls/pki_dir.h"
#include "base/util/file.h"

#include <errno.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define PATH_BYTES 512
#define PSK_KEY_MAX 64
#define PSK_FILE_MAX 65536 /* limits the number of keys */
#define PSK_FILE_MAX_BYTES ((size_t)32 << 20)

/* AES-128 comes first: it is the fastest with hardware support, and no weaker than the rest of
 * the protocol. For TLS 1.2, pre-shared keys come before certificates, because a client that
 * offers such a cipher has a key. */
#define SUITES "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256"
#define CIPHERS                                                                                \
    "DHE-PSK-AES128-GCM-SHA256:DHE-PSK-AES256-GCM-SHA384:ECDHE-PSK-CHACHA20-POLY1305:DHE-PSK-" \
    "CHACHA20-POLY1305:"                                                                       \
    "ECDHE+AESGCM+AES128:ECDHE+AESGCM:ECDHE+CHACHA20:DHE+AESGCM"

struct psk {
    char name[TLS_PSK_NAME_MAX];
    uint8_t key[PSK_KEY_MAX];
    unsigned key_len;
};

struct psk_list {
    size_t n;
    struct psk psk[];
};

struct contexts {
    SSL_CTX *server, *client; /* only cluster credentials have a client context */
};

struct tls {
    pthread_mutex_t lock; /* protects `now` */
    struct contexts now;
    char certificates[PATH_BYTES], psk_file[PATH_BYTES]; /* empty if not configured */
    bool cluster, any_client, connects_alone;
};

/* The ex_data indexes of a context's pre-shared keys and of the key name that a session's client
 * requested. */
static int keys_index, name_index;
static pthread_once_t once = PTHREAD_ONCE_INIT;

static void free_keys(void *parent, void *ptr, CRYPTO_EX_DATA *ad, int index, long argl, void *argp)
{
    const struct psk_list *l = ptr;
    if (l)
        OPENSSL_clear_free(ptr, sizeof *l + l->n * sizeof l->psk[0]);
}

static void free_name(void *parent, void *ptr, CRYPTO_EX_DATA *ad, int index, long argl, void *argp)
{
    free(ptr);
}

static void init_openssl(void)
{
    /* Do not let OpenSSL clean up at exit. Other threads may still be using it or be
     * terminating. */
    OPENSSL_init_crypto(OPENSSL_INIT_NO_ATEXIT, NULL);
    keys_index = SSL_CTX_get_ex_new_index(0, NULL, NULL, NULL, free_keys);
    name_index = SSL_get_ex_new_index(0, NULL, NULL, NULL, free_name);
}

/* ---- pre-shared keys ---- */

static bool parse_psk(const char *line, struct psk *ret)
{
    const char *colon = strrchr(line, ':'), *hex = colon ? colon + 1 : "";
    size_t digits = strlen(hex), name_len = colon ? (size_t)(colon - line) : 0;
    if (name_len == 0 || name_len >= sizeof ret->name)
        return false;
    if (digits == 0 || digits % 2 || digits / 2 > sizeof ret->key)
        return false;

    memset(ret, 0, sizeof *ret);
    memcpy(ret->name, line, name_len);
    for (; ret->key_len < digits / 2; ret->key_len++) {
        int high = OPENSSL_hexchar2int((unsigned char)hex[2 * ret->key_len]);
        int low = OPENSSL_hexchar2int((unsigned char)hex[2 * ret->key_len + 1]);
        if (high < 0 || low < 0)
            return false;
        ret->key[ret->key_len] = (uint8_t)(high << 4 | low);
    }
    return true;
}

static struct psk_list *add_psk(struct psk_list *l, const struct psk *p)
{
    size_t n = l ? l->n : 0, old = l ? sizeof *l + n * sizeof l->psk[0] : 0;
    struct psk_list *more = OPENSSL_clear_realloc(l, old, sizeof *l + (n + 1) * sizeof l->psk[0]);
    if (!more)
        return NULL;
    more->psk[n] = *p;
    more->n = n + 1;
    return more;
}

static bool has_psk(const struct psk_list *l, const char *name)
{
    for (size_t i = 0; l && i < l->n; i++)
        if (strcmp(l->psk[i].name, name) == 0)
            return true;
    return false;
}

/* Reads a file of pre-shared keys, with one NAME:HEX in each line. */
static int read_keys(const char *path, struct psk_list **ret, struct why *why)
{
    struct psk_list *l = NULL;
    struct psk p;
    unsigned number = 0;
    int err = 0;

    /* This kind keeps the first lines, so that the numbers in the messages are right. */
    SECRET file = {0};
    if (secret_read_file(path, SECRET_EXACT, PSK_FILE_MAX_BYTES, &file, why) < 0)
        return -EINVAL;
    if (strlen(file.text) != file.len) {
        why_set(why, "%s is binary or has the encoding UTF-16; save it as UTF-8", path);
        return -EINVAL;
    }

    for (char *rest = file.text; !err && rest;) {
        const char *line = secret_trim(strsep(&rest, "\n"));
        number++;
        if (line[0] == '#' || line[0] == '\0')
            continue;

        if (!parse_psk(line, &p) || number >= PSK_FILE_MAX)
            why_set(why,
                    "%s:%u: invalid key; expected NAME:HEX with at most %d key bytes, as psktool "
                    "writes it",
                    path, number, PSK_KEY_MAX);
        else if (has_psk(l, p.name))
            why_set(why, "%s:%u: duplicate key %s; remove one of the two lines", path, number,
                    p.name);
        else if (!(l = add_psk(l, &p)))
            why_set(why, "out of memory");
        else
            continue;
        err = -EINVAL;
    }

    /* Erase the copy of a key on the stack. */
    OPENSSL_cleanse(&p, sizeof p);

    if (!err && !l) {
        why_set(why, "%s: the file contains no key", path);
        err = -EINVAL;
    }
    if (err)
        free_keys(NULL, l, NULL, 0, 0, NULL);
    else
        *ret = l;
    return err;
}

/* OpenSSL also calls this for TLS 1.3. A request for a key proves nothing; see
 * tls_session_identity(). */
static unsigned find_key(SSL *ssl, const char *name, unsigned char *to, unsigned cap)
{
    const struct psk_list *l = SSL_CTX_get_ex_data(SSL_get_SSL_CTX(ssl), keys_index);
    for (size_t i = 0; l && name && i < l->n; i++) {
        const struct psk *p = &l->psk[i];
        if (strcmp(p->name, name) != 0 || p->key_len > cap)
            continue;

        /* Remember the name, because it becomes the client's identity if the handshake uses the
         * key. */
        char *asked = strdup(name);
        free(SSL_get_ex_data(ssl, name_index));
        if (!SSL_set_ex_data(ssl, name_index, asked) || !asked)
            return 0;

        memcpy(to, p->key, p->key_len);
        return p->key_len;
    }
    return 0;
}

/* ---- certificates ---- */

/* Explains why OpenSSL could not load a file. Returns the system's error if the file cannot be
 * read, and otherwise -EINVAL. */
static int file_problem(const char *path, struct why *why)
{
    unsigned long e = ERR_peek_error();
    FILE_PIN pin = file_pin(path);
    int err = pin.fd < 0 || access(pin.path, R_OK) < 0 ? -errno : -EINVAL;
    const char *reason = err != -EINVAL ? error_text(err) : ERR_reason_error_string(e);
    why_set(why, "%s: %s", path, reason ? reason : "cannot parse the file");
    ERR_clear_error();
    return err;
}

static void file_path(const struct tls *t, const char *end, const char *suffix,
                      char path[PATH_BYTES + 32])
{
    snprintf(path, PATH_BYTES + 32, "%s/%s%s", t->certificates, end, suffix);
}

/* Loads this process's certificate and private key. */
static int load_own_certificate(const struct tls *t, SSL_CTX *ctx, bool server, struct why *why)
{
    struct pki_path cert = pki_path(t->certificates, server ? "server-cert" : "client-cert");
    struct pki_path key = pki_path(t->certificates, server ? "server-key" : "client-key");
    FILE_PIN cert_pin = file_pin(cert.s);
    FILE_PIN key_pin = file_pin(key.s);

    if (SSL_CTX_use_certificate_chain_file(ctx, cert_pin.path) != 1)
        return file_problem(cert.s, why);
    if (SSL_CTX_use_PrivateKey_file(ctx, key_pin.path, SSL_FILETYPE_PEM) != 1)
        return file_problem(key.s, why);
    return 0;
}

/* An outdated revocation list still applies. OpenSSL would refuse every certificate instead. */
static int ignore_list_dates(int ok, X509_STORE_CTX *ctx)
{
    int error = X509_STORE_CTX_get_error(ctx);
    if (ok || (error != X509_V_ERR_CRL_HAS_EXPIRED && error != X509_V_ERR_CRL_NOT_YET_VALID))
        return ok;
    X509_STORE_CTX_set_error(ctx, X509_V_OK);
    return 1;
}

/* OpenSSL otherwise parses a certificate's extensions in the first handshake, and publishes them to
 * other threads in a way that the thread sanitizer takes for a race. */
static void parse_extensions(SSL_CTX *ctx)
{
    const STACK_OF(X509_OBJECT) *all = X509_STORE_get0_objects(SSL_CTX_get_cert_store(ctx));
    for (int i = 0; i < sk_X509_OBJECT_num(all); i++) {
        X509 *authority = X509_OBJECT_get0_X509(sk_X509_OBJECT_value(all, i));
        if (authority)
            X509_check_purpose(authority, -1, 0);
    }
    if (SSL_CTX_get0_certificate(ctx))
        X509_check_purpose(SSL_CTX_get0_certificate(ctx), -1, 0);
}

/* Loads the trusted CA and, if present, its revocation list. */
static int load_authority(const struct tls *t, SSL_CTX *ctx, struct why *why)
{
    char ca[PATH_BYTES + 32], crl[PATH_BYTES + 32];
    file_path(t, "ca", "-cert.pem", ca);
    file_path(t, "ca", "-crl.pem", crl);
    FILE_PIN ca_pin = file_pin(ca);
    FILE_PIN crl_pin = file_pin(crl);

    if (SSL_CTX_load_verify_file(ctx, ca_pin.path) != 1)
        return file_problem(ca, why);

    parse_extensions(ctx);

    /* Name the CA, so that a client with several certificates presents the right one. */
    SSL_CTX_set_client_CA_list(ctx, SSL_load_client_CA_file(ca_pin.path));

    if (access(crl, F_OK) < 0)
        return 0;
    X509_STORE *store = SSL_CTX_get_cert_store(ctx);
    X509_LOOKUP *lookup = X509_STORE_add_lookup(store, X509_LOOKUP_file());
    if (!lookup || X509_load_crl_file(lookup, crl_pin.path, X509_FILETYPE_PEM) < 1)
        return file_problem(crl, why);

    X509_STORE_set_flags(store, X509_V_FLAG_CRL_CHECK);
    X509_STORE_set_verify_cb(store, ignore_list_dates);
    return 0;
}

/* ---- contexts ---- */

static SSL_CTX *new_context(const struct tls *t)
{
    SSL_CTX *ctx = SSL_CTX_new(TLS_method());
    if (!ctx)
        return NULL;

    SSL_CTX_set_options(ctx, SSL_OP_NO_TICKET | SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_COMPRESSION |
                                 SSL_OP_CIPHER_SERVER_PREFERENCE | SSL_OP_PRIORITIZE_CHACHA);
    SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_OFF);

    if (SSL_CTX_set_min_proto_version(ctx, t->cluster ? TLS1_3_VERSION : TLS1_2_VERSION) != 1 ||
        SSL_CTX_set_num_tickets(ctx, 0) != 1 || SSL_CTX_set_ciphersuites(ctx, SUITES) != 1 ||
        SSL_CTX_set_cipher_list(ctx, CIPHERS) != 1 || SSL_CTX_set_dh_auto(ctx, 1) != 1) {
        SSL_CTX_free(ctx);
        return NULL;
    }
    return ctx;
}

/* Loads the credentials with which this process accepts connections. */
static int fill_server(const struct tls *t, SSL_CTX *ctx, struct why *why)
{
    struct psk_list *keys = NULL;
    char ca[PATH_BYTES + 32];
    int err = 0;

    file_path(t, "ca", "-cert.pem", ca);

    /* With any_client, the CA is optional. If it exists, a presented certificate is still
     * verified. */
    bool verify = t->certificates[0] && (!t->any_client || access(ca, F_OK) == 0);

    if (t->certificates[0])
        err = load_own_certificate(t, ctx, true, why);
    if (!err && verify)
        err = load_authority(t, ctx, why);
    if (!err && verify)
        SSL_CTX_set_verify(
            ctx, SSL_VERIFY_PEER | (t->any_client ? 0 : SSL_VERIFY_FAIL_IF_NO_PEER_CERT), NULL);

    if (!err && t->psk_file[0])
        err = read_keys(t->psk_file, &keys, why);
    if (!err && keys) {
        /* OpenSSL treats a pre-shared key as a resumed session, which needs this server's
         * session ID context. */
        SSL_CTX_set_session_id_context(ctx, (const unsigned char *)"qbd", 3);
        SSL_CTX_set_ex_data(ctx, keys_index, keys);
        SSL_CTX_set_psk_server_callback(ctx, find_key);
    }
    return err;
}

static int fill_client(const struct tls *t, SSL_CTX *ctx, struct why *why)
{
    SSL_CTX_set_verify(ctx, SSL_VERIFY_PEER, NULL);
    int err = load_own_certificate(t, ctx, false, why);
    return err ? err : load_authority(t, ctx, why);
}

static void drop_contexts(struct contexts *c)
{
    SSL_CTX_free(c->server);
    SSL_CTX_free(c->client);
}

/* Reads all files, and builds the contexts that this process needs. */
static int build_contexts(const struct tls *t, struct contexts *ret, struct why *why)
{
    struct contexts c = {t->connects_alone ? NULL : new_context(t),
                         t->cluster ? new_context(t) : NULL};
    int err = -ENOMEM;
    why_set(why, "cannot set up TLS: OpenSSL lacks a required protocol version or cipher");
    bool has_contexts = (c.server || t->connects_alone) && (c.client || !t->cluster);
    if (has_contexts)
        err = c.server ? fill_server(t, c.server, why) : 0;

    if (!err && c.client)
        err = fill_client(t, c.client, why);

    if (err)
        drop_contexts(&c);
    else
        *ret = c;
    return err;
}

int tls_new(const struct tls_options *o, struct tls **ret, struct why *why)
{
    pthread_once(&once, init_openssl);

    struct tls *t = calloc(1, sizeof *t);
    if (!t) {
        why_set(why, "out of memory");
        return -ENOMEM;
    }

    pthread_mutex_init(&t->lock, NULL);
    t->cluster = o->cluster;
    t->any_client = o->any_client;
    t->connects_alone = o->connects_alone;

    int err = 0;
    if (snprintf(t->certificates, sizeof t->certificates, "%s",
                 o->certificates ? o->certificates : "") >= PATH_BYTES ||
        snprintf(t->psk_file, sizeof t->psk_file, "%s", o->psk_file ? o->psk_file : "") >=
            PATH_BYTES) {
        why_set(why, "the path of the TLS credentials is too long");
        err = -ENAMETOOLONG;
    }

    if (!err)
        err = build_contexts(t, &t->now, why);
    if (err) {
        free(t);
        return err;
    }

    *ret = t;
    return 0;
}

int tls_reload(struct tls *t, struct why *why)
{
    struct contexts fresh;
    int err = build_contexts(t, &fresh, why);
    if (err)
        return err;

    pthread_mutex_lock(&t->lock);
    struct contexts old = t->now;
    t->now = fresh;
    pthread_mutex_unlock(&t->lock);

    drop_contexts(&old);
    return 0;
}

void tls_free(struct tls *t)
{
    if (!t)
        return;
    drop_contexts(&t->now);
    pthread_mutex_destroy(&t->lock);
    free(t);
}

static int64_t days_until(const ASN1_TIME *end)
{
    int days, seconds;
    if (!end || !ASN1_TIME_diff(&days, &seconds, NULL, end))
        return INT64_MAX;
    return seconds < 0 && days == 0 ? -1 : days;
}

/* Returns the days until the context's own certificate expires, or the first of its CAs. */
static int64_t days_left(SSL_CTX *ctx, enum tls_part part)
{
    int64_t first = INT64_MAX;
    if (!ctx)
        return first;

    if (part == TLS_CERTIFICATE) {
        const X509 *own = SSL_CTX_get0_certificate(ctx);
        return days_until(own ? X509_get0_notAfter(own) : NULL);
    }

    X509_STORE *store = SSL_CTX_get_cert_store(ctx);
    X509_STORE_lock(store); /* concurrent handshakes sort the store */
    const STACK_OF(X509_OBJECT) *all = X509_STORE_get0_objects(store);
    for (int i = 0; i < sk_X509_OBJECT_num(all); i++) {
        const X509 *ca = X509_OBJECT_get0_X509(sk_X509_OBJECT_value(all, i));
        int64_t days = days_until(ca ? X509_get0_notAfter(ca) : NULL);
        first = days < first ? days : first;
    }
    X509_STORE_unlock(store);
    return first;
}

int64_t tls_days_left(struct tls *t, enum tls_part part)
{
    pthread_mutex_lock(&t->lock);
    int64_t server = days_left(t->now.server, part), client = days_left(t->now.client, part);
    pthread_mutex_unlock(&t->lock);
    return server < client ? server : client;
}

/* ---- sessions ---- */

SSL *tls_session(struct tls *t, bool server)
{
    pthread_mutex_lock(&t->lock);
    SSL_CTX *ctx = server ? t->now.server : t->now.client;
    SSL *ssl = ctx ? SSL_new(ctx) : NULL;
    pthread_mutex_unlock(&t->lock);

    if (ssl && server)
        SSL_set_accept_state(ssl);
    else if (ssl)
        SSL_set_connect_state(ssl);
    return ssl;
}

/* Copies the subject's only value of that kind. The result is empty if there is no value,
 * several values, or a value that does not fit. A peer must never be identified by only a part
 * of its name. */
static void copy_subject_field(const X509_NAME *subject, int nid, char to[NAME_MAX_BYTES])
{
    int at = X509_NAME_get_index_by_NID(subject, nid, -1);
    unsigned char *text = NULL;
    to[0] = 0;
    if (at < 0 || X509_NAME_get_index_by_NID(subject, nid, at) >= 0)
        return;

    int n = ASN1_STRING_to_UTF8(&text, X509_NAME_ENTRY_get_data(X509_NAME_get_entry(subject, at)));
    if (n > 0 && n < NAME_MAX_BYTES && !memchr(text, 0, (size_t)n))
        *(char *)mempcpy(to, text, (size_t)n) = 0;
    OPENSSL_free(text);
}

static void take_certificate(const X509 *x, struct tls_identity *ret)
{
    const X509_NAME *subject = X509_get_subject_name(x);
    BIO *text = BIO_new(BIO_s_mem());
    char *p;

    if (text && X509_NAME_print_ex(text, subject, 0,
                                   XN_FLAG_RFC2253 & ~(unsigned long)ASN1_STRFLGS_ESC_MSB) >= 0) {
        long n = BIO_get_mem_data(text, &p);
        if (n > 0 && n < TLS_SUBJECT_MAX)
            *(char *)mempcpy(ret->subject, p, (size_t)n) = 0;
    }
    BIO_free(text);

    copy_subject_field(subject, NID_commonName, ret->name);
    copy_subject_field(subject, NID_organizationalUnitName, ret->unit);
    ret->key = pki_key_digest(x);
}

/* A pre-shared key was used if TLS 1.3 resumed a session (no other resumption is enabled), or if
 * TLS 1.2 chose a PSK cipher. A client's request for a key is not enough, because the handshake
 * may have continued without the key. */
static bool used_key(SSL *ssl)
{
    if (SSL_version(ssl) >= TLS1_3_VERSION)
        return SSL_session_reused(ssl);
    return SSL_CIPHER_get_auth_nid(SSL_get_current_cipher(ssl)) == NID_auth_psk;
}

void tls_session_identity(SSL *ssl, struct tls_identity *ret)
{
    memset(ret, 0, sizeof *ret);
    const X509 *x = SSL_get0_peer_certificate(ssl);
    const char *key = SSL_get_ex_data(ssl, name_index);

    if (used_key(ssl))
        snprintf(ret->psk, sizeof ret->psk, "%s", key ? key : "");
    else if (x && SSL_get_verify_result(ssl) == X509_V_OK)
        take_certificate(x, ret);

    snprintf(ret->how, 96, "%s, %s", SSL_get_version(ssl), SSL_get_cipher_name(ssl));
}

const char *tls_identity_text(const struct tls_identity *who, char buf[TLS_SUBJECT_MAX])
{
    if (who->subject[0])
        return who->subject;
    snprintf(buf, TLS_SUBJECT_MAX, who->psk[0] ? "the key %s" : "an unnamed client", who->psk);
    return buf;
}

void tls_session_why(SSL *ssl, char *why, size_t cap)
{
    unsigned long e = ERR_peek_error();
    long verify = SSL_get_verify_result(ssl);
    int reason = ERR_GET_REASON(e);
    const char *text = ERR_reason_error_string(e);
    bool expired =
        verify == X509_V_ERR_CERT_HAS_EXPIRED || reason == SSL_R_SSLV3_ALERT_CERTIFICATE_EXPIRED;
    const char *hint = expired ? " (check the clocks)" : "";
    bool is_ssl_error = ERR_GET_LIB(e) == ERR_LIB_SSL;

    /* A reason from SSL_AD_REASON_OFFSET on is an alert that the peer has sent. */
    if (is_ssl_error && reason == SSL_R_CERTIFICATE_VERIFY_FAILED)
        snprintf(why, cap, "its certificate is not accepted: %s%s",
                 X509_verify_cert_error_string(verify), hint);
    else if (is_ssl_error && reason == SSL_R_PEER_DID_NOT_RETURN_A_CERTIFICATE)
        snprintf(why, cap, "it presented neither a certificate nor a known key");
    else if (is_ssl_error && reason >= SSL_AD_REASON_OFFSET)
        snprintf(why, cap, "it refused the TLS handshake: %s%s", text ? text : "no reason given",
                 hint);
    else if (is_ssl_error && (reason == SSL_R_WRONG_VERSION_NUMBER || reason == SSL_R_HTTP_REQUEST))
        snprintf(why, cap, "it does not use TLS");
    else
        snprintf(why, cap, "TLS failed: %s", text ? text : "the connection was lost");
    ERR_clear_error();
}
