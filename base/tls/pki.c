/* SPDX-License-Identifier: Apache-2.0 */
/* Keys, signing requests and certificates. See pki.h. OpenSSL does all the cryptography. */
#include "base/tls/pki.h"

#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <stdio.h>
#include <stdlib.h>

#define SERIAL_BITS 127

static const struct pki_kind kinds[] = {
    {"manager", true}, {"storage", true}, {"client", false}, {"nbd", false}};

const struct pki_kind *pki_find_kind(const char *unit)
{
    for (size_t i = 0; i < ARRAY_LEN(kinds); i++)
        if (strcmp(kinds[i].unit, unit) == 0)
            return &kinds[i];
    return NULL;
}

static int set_openssl_error(struct why *why, const char *what)
{
    unsigned long error = ERR_peek_error();
    const char *reason =
        ERR_SYSTEM_ERROR(error) ? strerror(ERR_GET_REASON(error)) : ERR_reason_error_string(error);
    ERR_clear_error();
    return why_set(why, "%s: %s", what, reason ? reason : "OpenSSL failed");
}

struct pki_digest pki_digest(const void *data, size_t len)
{
    struct pki_digest d;
    if (!SHA256(data, len, d.bytes))
        abort();
    return d;
}

const char *pki_digest_text(const struct pki_digest *d, char text[PKI_DIGEST_TEXT_BYTES])
{
    for (size_t i = 0; i < sizeof d->bytes; i++)
        snprintf(text + 2 * i, 3, "%02x", d->bytes[i]);
    return text;
}

bool pki_digest_parse(const char *text, struct pki_digest *ret)
{
    size_t len = 0;
    bool good = OPENSSL_hexstr2buf_ex(ret->bytes, sizeof ret->bytes, &len, text, '\0');
    ERR_clear_error();
    return good && len == sizeof ret->bytes;
}

struct pki_digest pki_key_digest(const X509 *x)
{
    unsigned char *der = NULL;
    int len = i2d_X509_PUBKEY(X509_get_X509_PUBKEY(x), &der);
    struct pki_digest d = len > 0 ? pki_digest(der, (size_t)len) : (struct pki_digest){0};
    OPENSSL_free(der);
    return d;
}

/* ---- PEM text ---- */

void pki_text_free(char *text)
{
    if (text)
        OPENSSL_cleanse(text, strlen(text));
    free(text);
}

/* Frees the BIO. Returns its contents if they were written, or NULL. */
static char *take_text(BIO *bio, bool written, const char *failure, struct why *why)
{
    char *data = NULL;
    long len = written ? BIO_get_mem_data(bio, &data) : 0;
    char *text = len > 0 ? strndup(data, (size_t)len) : NULL;
    BIO_free(bio);
    if (!text)
        set_openssl_error(why, failure);
    return text;
}

/* Without this callback, OpenSSL would ask on the terminal for the password of encrypted PEM. */
static int no_password(char *buf, int size, int writing, void *user)
{
    return -1;
}

static EVP_PKEY *parse_key(const char *text)
{
    BIO *bio = BIO_new_mem_buf(text, -1);
    EVP_PKEY *key = bio ? PEM_read_bio_PrivateKey(bio, NULL, no_password, NULL) : NULL;
    BIO_free(bio);
    return key;
}

static X509 *parse_certificate(const char *text)
{
    BIO *bio = BIO_new_mem_buf(text, -1);
    X509 *x = bio ? PEM_read_bio_X509(bio, NULL, no_password, NULL) : NULL;
    BIO_free(bio);
    return x;
}

/* ---- keys and signing requests ---- */

char *pki_new_key(struct why *why)
{
    EVP_PKEY *key = EVP_EC_gen("P-256");
    BIO *bio = BIO_new(BIO_s_mem());
    bool good = key && bio && PEM_write_bio_PrivateKey(bio, key, NULL, NULL, 0, NULL, NULL);
    EVP_PKEY_free(key);
    return take_text(bio, good, "cannot create a key", why);
}

char *pki_new_csr(const char *key, struct why *why)
{
    EVP_PKEY *k = parse_key(key);
    X509_REQ *csr = X509_REQ_new();
    BIO *bio = BIO_new(BIO_s_mem());

    bool good = k && csr && bio && X509_REQ_set_pubkey(csr, k) &&
                X509_REQ_sign(csr, k, EVP_sha256()) && PEM_write_bio_X509_REQ(bio, csr);

    X509_REQ_free(csr);
    EVP_PKEY_free(k);
    return take_text(bio, good, "cannot create a certificate signing request", why);
}

/* Returns the public key of a CSR, or NULL. A single type of key bounds the time of the check. */
static EVP_PKEY *key_of_csr(const char *text, struct why *why)
{
    char curve[32];
    BIO *bio = BIO_new_mem_buf(text, -1);
    X509_REQ *csr = bio ? PEM_read_bio_X509_REQ(bio, NULL, no_password, NULL) : NULL;
    EVP_PKEY *key = csr ? X509_REQ_get_pubkey(csr) : NULL;

    bool is_p256 = key && EVP_PKEY_get_group_name(key, curve, sizeof curve, NULL) &&
                   strcmp(curve, SN_X9_62_prime256v1) == 0;
    if (!is_p256 || X509_REQ_verify(csr, key) != 1) {
        why_set(why, "the certificate signing request is not valid; it must be in PEM format and "
                     "signed with its own P-256 key");
        ERR_clear_error();
        EVP_PKEY_free(key);
        key = NULL;
    }

    X509_REQ_free(csr);
    BIO_free(bio);
    return key;
}

int pki_check_csr(const char *csr, struct pki_digest *ret, struct why *why)
{
    unsigned char *der = NULL;
    EVP_PKEY *key = key_of_csr(csr, why);
    if (!key)
        return -1;

    int len = i2d_PUBKEY(key, &der);
    if (len > 0)
        *ret = pki_digest(der, (size_t)len);

    OPENSSL_free(der);
    EVP_PKEY_free(key);
    return len > 0 ? 0 : set_openssl_error(why, "cannot encode a public key");
}

/* ---- certificates ---- */

static bool add_extension(X509 *x, X509 *issuer, int nid, const char *value)
{
    X509V3_CTX ctx;
    X509V3_set_ctx_nodb(&ctx);
    X509V3_set_ctx(&ctx, issuer, x, NULL, NULL, 0);
    X509_EXTENSION *e = X509V3_EXT_conf_nid(NULL, &ctx, nid, value);
    bool good = e && X509_add_ext(x, e, -1);
    X509_EXTENSION_free(e);
    return good;
}

static bool set_serial(X509 *x)
{
    BIGNUM *n = BN_new();
    bool good = n && BN_rand(n, SERIAL_BITS, BN_RAND_TOP_ONE, BN_RAND_BOTTOM_ANY) &&
                BN_to_ASN1_INTEGER(n, X509_get_serialNumber(x));
    BN_free(n);
    return good;
}

static bool set_subject(X509 *x, const char *unit, const char *name)
{
    X509_NAME *subject = X509_get_subject_name(x);
    return X509_NAME_add_entry_by_txt(subject, "OU", MBSTRING_UTF8, (const unsigned char *)unit, -1,
                                      -1, 0) &&
           X509_NAME_add_entry_by_txt(subject, "CN", MBSTRING_UTF8, (const unsigned char *)name, -1,
                                      -1, 0);
}

/* Returns a certificate without extensions and signature, or NULL. */
static X509 *new_certificate(EVP_PKEY *key, const char *unit, const char *name,
                             const X509_NAME *issuer, int64_t expires_s)
{
    X509 *x = X509_new();
    if (x && X509_set_version(x, X509_VERSION_3) && set_serial(x) && X509_set_pubkey(x, key) &&
        set_subject(x, unit, name) &&
        X509_set_issuer_name(x, issuer ? issuer : X509_get_subject_name(x)) &&
        ASN1_TIME_set(X509_getm_notBefore(x), 0) && ASN1_TIME_set(X509_getm_notAfter(x), expires_s))
        return x;
    X509_free(x);
    return NULL;
}

int pki_authority_new(int days, struct pki_authority *ret, struct why *why)
{
    struct pki_authority a = {.key = pki_new_key(why)};
    if (!a.key)
        return -1;

    EVP_PKEY *key = parse_key(a.key);
    X509 *x =
        key ? new_certificate(key, "authority", "qbd cluster", NULL, time(NULL) + days * PKI_DAY_S)
            : NULL;

    BIO *bio = BIO_new(BIO_s_mem());
    bool good = x && bio &&
                add_extension(x, x, NID_basic_constraints, "critical,CA:TRUE,pathlen:0") &&
                add_extension(x, x, NID_key_usage, "critical,keyCertSign,cRLSign") &&
                add_extension(x, x, NID_subject_key_identifier, "hash") &&
                X509_sign(x, key, EVP_sha256()) && PEM_write_bio_X509(bio, x);

    X509_free(x);
    EVP_PKEY_free(key);

    a.certificate = take_text(bio, good, "cannot create the certificate authority", why);
    if (!a.certificate) {
        pki_authority_free(&a);
        return -1;
    }

    *ret = a;
    return 0;
}

void pki_authority_free(struct pki_authority *a)
{
    pki_text_free(a->key);
    pki_text_free(a->certificate);
    *a = (struct pki_authority){0};
}

/* Returns true if a TLS library could match this name with PKI_MANAGER_NAME. */
static bool is_reserved(const char *name)
{
    size_t len = strlen(PKI_MANAGER_NAME);
    return strncasecmp(name, PKI_MANAGER_NAME, len) == 0 && !name[len + strspn(name + len, ".")];
}

/*
 * Formats the subject alternative names, "DNS:NAME,IP:ADDRESS". A client that verifies the server's
 * host name compares it with them.
 */
static int host_names(const struct pki_request *r, char *text, size_t cap, struct why *why)
{
    size_t n = 0;
    if (is_reserved(r->name))
        return why_set(why, "the name %s is reserved; choose another name", r->name);

    if (strcmp(r->kind->unit, "manager") == 0)
        n = (size_t)snprintf(text, cap, "DNS:%s", PKI_MANAGER_NAME);

    for (unsigned i = 0; r->kind->server && i < r->n_hosts; i++) {
        const char *h = r->host[i];

        /* Other characters, such as a comma, could add entries to the list. */
        bool has_other_characters =
            h[strspn(h, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789.:_-")] != 0;
        if (!*h || is_reserved(h) || has_other_characters)
            return why_set(why, "'%s' is not a valid host name or IP address", h);

        bool is_address = strchr(h, ':') || !h[strspn(h, "0123456789.")];
        n += (size_t)snprintf(text + n, cap - n, "%s%s:%s", n ? "," : "", is_address ? "IP" : "DNS",
                              h);
        if (n >= cap)
            return why_set(why, "the list of host names is too long");
    }
    return 0;
}

/* Limits the certificate's validity to that of its CA, because it is not trusted after that. */
static bool limit_to_authority(X509 *x, const X509 *ca)
{
    const ASN1_TIME *end = X509_get0_notAfter(ca);
    return ASN1_TIME_compare(X509_get0_notAfter(x), end) <= 0 || X509_set1_notAfter(x, end);
}

/* Returns the PEM text of a certificate for `key` that the CA has signed, or NULL. */
static char *sign(X509 *ca, EVP_PKEY *ca_key, EVP_PKEY *key, const struct pki_request *r,
                  struct why *why)
{
    char hosts[4096] = "";
    if (host_names(r, hosts, sizeof hosts, why) < 0)
        return NULL;

    if (X509_cmp_current_time(X509_get0_notAfter(ca)) < 0) {
        why_set(why, "the certificate authority has expired, so its certificates are not accepted; "
                     "create a new authority (see docs/reference/tls.md)");
        return NULL;
    }

    int64_t expires_s = time(NULL) + r->days * PKI_DAY_S + r->seconds;
    X509 *x = new_certificate(key, r->kind->unit, r->name, X509_get_subject_name(ca),
                              expires_s > r->earliest_expiry_s ? expires_s : r->earliest_expiry_s);

    BIO *bio = BIO_new(BIO_s_mem());
    bool good = x && bio && limit_to_authority(x, ca) &&
                add_extension(x, ca, NID_basic_constraints, "critical,CA:FALSE") &&
                add_extension(x, ca, NID_key_usage, "critical,digitalSignature") &&
                add_extension(x, ca, NID_ext_key_usage,
                              r->kind->server ? "serverAuth,clientAuth" : "clientAuth") &&
                add_extension(x, ca, NID_authority_key_identifier, "keyid") &&
                (!hosts[0] || add_extension(x, ca, NID_subject_alt_name, hosts)) &&
                X509_sign(x, ca_key, EVP_sha256()) && PEM_write_bio_X509(bio, x);

    X509_free(x);
    return take_text(bio, good, "cannot create a certificate", why);
}

char *pki_sign(const struct pki_authority *a, const char *csr, const struct pki_request *r,
               struct why *why)
{
    char *text = NULL;
    EVP_PKEY *key = key_of_csr(csr, why), *ca_key = parse_key(a->key);
    X509 *ca = parse_certificate(a->certificate);

    if (!ca || !ca_key)
        set_openssl_error(why, "cannot parse the files of the certificate authority");
    else if (key)
        text = sign(ca, ca_key, key, r, why);

    X509_free(ca);
    EVP_PKEY_free(ca_key);
    EVP_PKEY_free(key);
    return text;
}

int pki_describe(const char *certificate, struct pki_certificate *ret, struct why *why)
{
    struct pki_certificate c = {0};
    struct tm end;
    X509 *x = parse_certificate(certificate);
    bool good = x && ASN1_TIME_to_tm(X509_get0_notAfter(x), &end);

    if (good) {
        X509_NAME *subject = X509_get_subject_name(x);
        X509_NAME_get_text_by_NID(subject, NID_commonName, c.name, sizeof c.name);
        X509_NAME_get_text_by_NID(subject, NID_organizationalUnitName, c.unit, sizeof c.unit);
        c.key = pki_key_digest(x);
        c.expires_s = timegm(&end);
        *ret = c;
    }

    X509_free(x);
    return good ? 0 : set_openssl_error(why, "cannot parse the certificate");
}

int pki_verify(const char *certificate, const char *trusted, struct why *why)
{
    X509 *x = parse_certificate(certificate);
    X509_STORE *store = X509_STORE_new();
    X509_STORE_CTX *ctx = X509_STORE_CTX_new();
    BIO *bio = BIO_new_mem_buf(trusted, -1);
    int err = 0;

    for (X509 *ca; store && bio && (ca = PEM_read_bio_X509(bio, NULL, no_password, NULL));
         X509_free(ca))
        X509_STORE_add_cert(store, ca);

    if (!x || !store || !ctx || !X509_STORE_CTX_init(ctx, store, x, NULL))
        err = set_openssl_error(why, "cannot parse the certificate");
    else if (X509_verify_cert(ctx) != 1)
        err = why_set(why, "%s", X509_verify_cert_error_string(X509_STORE_CTX_get_error(ctx)));

    BIO_free(bio);
    X509_STORE_CTX_free(ctx);
    X509_STORE_free(store);
    X509_free(x);
    ERR_clear_error();
    return err;
}

bool pki_covers(const char *certificate, const char *host)
{
    X509 *x = parse_certificate(certificate);
    bool covers =
        x && (X509_check_ip_asc(x, host, 0) == 1 || X509_check_host(x, host, 0, 0, NULL) == 1);
    X509_free(x);
    ERR_clear_error();
    return covers;
}
