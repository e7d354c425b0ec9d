/* SPDX-License-Identifier: Apache-2.0 */
/* See https.h. */
#include "manager/http/https.h"

#include <gnutls/crypto.h>
#include <gnutls/x509.h>
#include <limits.h>
#include <openssl/rand.h>
#include <stdatomic.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/util/file.h"
#include "base/log/log.h"
#include "base/util/parse.h"

#if GNUTLS_VERSION_NUMBER < 0x030800
/* GnuTLS 3.7 allocates a random generator for each thread and never frees it, so each connection
 * would leak memory. This function overrides the library's own. OpenSSL frees its generators. */
int gnutls_rnd(gnutls_rnd_level_t level, void *data, size_t len)
{
    return RAND_priv_bytes_ex(NULL, data, len, 0) == 1 ? 0 : GNUTLS_E_RANDOM_FAILED;
}
#endif

static const char *pem_path(char path[PATH_MAX], const char *dir, const char *name)
{
    return snprintf(path, PATH_MAX, "%s/%s.pem", dir, name) < PATH_MAX ? path : "";
}

static int load(const char *dir, const char *certificate, const char *key,
                gnutls_certificate_credentials_t *ret)
{
    char path[PATH_MAX];
    FILE_PIN ca = file_pin(pem_path(path, dir, "ca-cert"));
    FILE_PIN crl = file_pin(pem_path(path, dir, "ca-crl"));

    gnutls_certificate_credentials_t c;
    int err = gnutls_certificate_allocate_credentials(&c);
    if (err < 0)
        return err;

    err = gnutls_certificate_set_x509_key_file(c, certificate, key, GNUTLS_X509_FMT_PEM);
    if (err >= 0)
        err = gnutls_certificate_set_x509_trust_file(c, ca.path, GNUTLS_X509_FMT_PEM);
    if (err >= 0 && access(pem_path(path, dir, "ca-crl"), F_OK) == 0)
        err = gnutls_certificate_set_x509_crl_file(c, crl.path, GNUTLS_X509_FMT_PEM);
    if (err < 0) {
        gnutls_certificate_free_credentials(c);
        return err;
    }

    *ret = c;
    return 0;
}

int https_load(const char *dir, gnutls_certificate_credentials_t *ret)
{
    char path[PATH_MAX];
    FILE_PIN certificate = file_pin(pem_path(path, dir, "server-cert"));
    FILE_PIN key = file_pin(pem_path(path, dir, "server-key"));
    return load(dir, certificate.path, key.path, ret);
}

/* An expired certificate is still presented, because the browser then names the real problem. */
gnutls_certificate_credentials_t https_load_web(struct https_web *web, const char *dir,
                                                const char *name)
{
    gnutls_certificate_credentials_t c = NULL;
    gnutls_x509_crt_t x509 = NULL;
    gnutls_datum_t der;
    int err = load(dir, web->certificate, web->key, &c);
    bool parsed = !err && gnutls_certificate_get_crt_raw(c, 0, 0, &der) == 0 &&
                  gnutls_x509_crt_init(&x509) == 0 &&
                  gnutls_x509_crt_import(x509, &der, GNUTLS_X509_FMT_DER) == 0;
    bool covers = parsed && name && gnutls_x509_crt_check_hostname(x509, name);

    if (parsed && gnutls_x509_crt_get_expiration_time(x509) < time(NULL))
        err = GNUTLS_E_EXPIRED;
    if (atomic_exchange(&web->error, err) != err && err)
        log_warning("browsers will warn about the web page until %s and %s are repaired: %s",
                    web->certificate, web->key,
                    parsed ? "the certificate has expired" : gnutls_strerror(err));

    gnutls_x509_crt_deinit(x509);
    if (c && !covers)
        gnutls_certificate_free_credentials(c);
    return covers ? c : NULL;
}

/* Returns true if the subject has exactly one value of this kind, and it is a valid name. */
static bool take_part(gnutls_x509_crt_t x509, const char *oid, char to[NAME_MAX_BYTES])
{
    size_t len = NAME_MAX_BYTES, other_len = 0;
    return gnutls_x509_crt_get_dn_by_oid(x509, oid, 0, 0, to, &len) == 0 && strlen(to) == len &&
           parse_is_valid_name(to) &&
           gnutls_x509_crt_get_dn_by_oid(x509, oid, 1, 0, NULL, &other_len) ==
               GNUTLS_E_REQUESTED_DATA_NOT_AVAILABLE;
}

/* The caller judges the dates. */
static bool is_signed(gnutls_session_t session)
{
    unsigned status = 0;
    gnutls_typed_vdata_st purpose = {.type = GNUTLS_DT_KEY_PURPOSE_OID,
                                     .data = (unsigned char *)GNUTLS_KP_TLS_WWW_CLIENT};
    gnutls_session_set_verify_cert2(session, NULL, 0, GNUTLS_VERIFY_DISABLE_TIME_CHECKS);
    return gnutls_certificate_verify_peers(session, &purpose, 1, &status) == 0 && status == 0;
}

int https_identify(gnutls_session_t session, struct pki_certificate *ret, struct why *why)
{
    struct pki_certificate identity = {0};
    unsigned n = 0;
    const gnutls_datum_t *chain = gnutls_certificate_get_peers(session, &n);
    if (chain && n > 0) {
        gnutls_x509_crt_t x509 = NULL;
        size_t len = sizeof identity.key.bytes;

        if (!is_signed(session))
            return why_set(
                why, "the client's certificate was revoked or does not belong to this cluster; "
                     "use the credentials of a host that has joined it");

        bool is_valid = gnutls_x509_crt_init(&x509) == 0 &&
                        gnutls_x509_crt_import(x509, &chain[0], GNUTLS_X509_FMT_DER) == 0 &&
                        take_part(x509, GNUTLS_OID_X520_COMMON_NAME, identity.name) &&
                        take_part(x509, GNUTLS_OID_X520_ORGANIZATIONAL_UNIT_NAME, identity.unit) &&
                        gnutls_x509_crt_get_key_id(x509, GNUTLS_KEYID_USE_SHA256,
                                                   identity.key.bytes, &len) == 0;
        identity.expires_s = is_valid ? gnutls_x509_crt_get_expiration_time(x509) : 0;
        gnutls_x509_crt_deinit(x509);
        if (!is_valid)
            return why_set(why, "the client's certificate does not name one host and one role");
    }

    *ret = identity;
    return 0;
}

/* Only the page is redirected. A program must notice that it sends its token without TLS. */
static void answer_plain_http(int fd, const char *start, size_t len)
{
    char request[8192] = "", host[256] = "", status[320] = "400 Bad Request", reply[512];

    len = min_u64(len, sizeof request - 1);
    memcpy(request, start, len);
    (void)!recv(fd, request + len, sizeof request - 1 - len, MSG_DONTWAIT);

    const char *header = strcasestr(request, "\r\nHost: ");
    if (strncmp(request, "GET / ", 6) == 0 && header &&
        sscanf(header + 8, "%255[][a-zA-Z0-9.:_-]", host) == 1)
        snprintf(status, sizeof status, "302 Found\r\nLocation: https://%s/", host);

    snprintf(reply, sizeof reply,
             "HTTP/1.1 %s\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
             "This port needs TLS. Use https:// instead of http://.\n",
             status);
    send(fd, reply, strlen(reply), MSG_DONTWAIT | MSG_NOSIGNAL);
    shutdown(fd, SHUT_WR);
}

ssize_t https_pull(gnutls_transport_ptr_t fd, void *data, size_t size)
{
    static _Thread_local bool has_received;
    const char *text = data;
    ssize_t n = recv((int)(intptr_t)fd, data, size, 0);

    /* A TLS handshake begins with the byte 22, and plain HTTP with the capital letter of a method.
     */
    bool is_plain = n > 0 && !has_received && text[0] >= 'A' && text[0] <= 'Z';
    has_received |= n > 0;

    if (is_plain)
        answer_plain_http((int)(intptr_t)fd, text, (size_t)n);
    return is_plain ? 0 : n;
}
