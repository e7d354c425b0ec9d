/* SPDX-License-Identifier: Apache-2.0 */
/* The cluster's own certificate authority, or CA (docs/reference/tls.md#credentials).
 *
 * Keys, certificates and certificate signing requests (CSRs) are passed as PEM text. A function
 * that returns text returns NULL on failure, and the caller frees the text with pki_text_free(). A
 * function that returns int returns 0 or -1.
 *
 * Every certificate is valid from 1970 on, so no clock can make it "not yet valid". */
#ifndef QBD_BASE_TLS_PKI_H
#define QBD_BASE_TLS_PKI_H

#include "base/util/why.h"

#define PKI_HOST_DAYS 365        /* The life of a host's certificate. */
#define PKI_UNLIMITED_DAYS 40000 /* The life of a certificate that does not renew itself. */
#define PKI_DAY_S INT64_C(86400)
#define PKI_HOSTS_MAX 32
/* Only a manager's certificate has this DNS name. A client of the API verifies it instead of the
 * manager's address, which may change. */
#define PKI_MANAGER_NAME "qbd-manager"

/* The purpose of a certificate: its organizational unit (OU), and whether it is valid for a server
 * as well as for a client. */
struct pki_kind {
    const char *unit;
    bool server;
};
/* Returns the kind "manager", "storage", "client" or "nbd", or NULL for another name. */
const struct pki_kind *pki_find_kind(const char *unit);

struct pki_request {
    const struct pki_kind *kind;
    const char *name;
    /* The host names and addresses at which NBD clients reach the host. Only a server gets them,
     * because stock clients accept any certificate with the right address from a server. */
    const char *host[PKI_HOSTS_MAX];
    unsigned n_hosts;
    /* The sum is the life. Tests use a negative value to get an expired certificate. */
    int days;
    int64_t seconds;
    int64_t earliest_expiry_s; /* Since the epoch. It extends a life that would end sooner. */
};

struct pki_digest {
    uint8_t bytes[32]; /* SHA-256 */
};
#define PKI_DIGEST_TEXT_BYTES 65

struct pki_authority {
    char *key, *certificate;
};

struct pki_certificate {
    char name[NAME_MAX_BYTES], unit[NAME_MAX_BYTES];
    struct pki_digest key;
    int64_t expires_s; /* Since the epoch. */
};

/* ---- in memory (pki.c); these functions do not block ---- */

void pki_text_free(char *text); /* Erases the text first. Accepts NULL. */
struct pki_digest pki_digest(const void *data, size_t len);
const char *pki_digest_text(const struct pki_digest *d, char text[PKI_DIGEST_TEXT_BYTES]);
MUST_USE bool pki_digest_parse(const char *text, struct pki_digest *ret);
/* Returns the digest of the public key of an OpenSSL certificate, or zeros. */
struct x509_st;
struct pki_digest pki_key_digest(const struct x509_st *x);

char *pki_new_key(struct why *why);
char *pki_new_csr(const char *key, struct why *why);
/* Verifies an untrusted CSR, and gets the digest of its public key. */
MUST_USE int pki_check_csr(const char *csr, struct pki_digest *ret, struct why *why);
MUST_USE int pki_authority_new(int days, struct pki_authority *ret, struct why *why);
void pki_authority_free(struct pki_authority *a);
/* Returns a certificate for the key of an untrusted CSR. It uses no other part of the CSR. */
char *pki_sign(const struct pki_authority *a, const char *csr, const struct pki_request *r,
               struct why *why);
/* Describes a certificate without verifying it. */
MUST_USE int pki_describe(const char *certificate, struct pki_certificate *ret, struct why *why);
/* Verifies a certificate as a peer would that has this host's clock and trusts these CAs. */
MUST_USE int pki_verify(const char *certificate, const char *trusted, struct why *why);
/* Returns true if the certificate is valid for this host name or IP address. */
bool pki_covers(const char *certificate, const char *host);

/* ---- in files (pki_dir.c) ---- */

/* These functions read and replace DIR/NAME.pem. Only its owner may read a key, whose NAME ends
 * with "-key". A missing DIR is created. */
char *pki_read(const char *dir, const char *name, struct why *why);
MUST_USE int pki_write(const char *dir, const char *name, const char *text, struct why *why);

MUST_USE int pki_authority_load(const char *dir, struct pki_authority *ret, struct why *why);
MUST_USE int pki_authority_save(const char *dir, const struct pki_authority *a, struct why *why);
/* Writes credentials under the file names that qemu, libnbd and nbdkit use. */
MUST_USE int pki_credentials_save(const char *dir, const char *ca_certificate, const char *key,
                                  const char *certificate, struct why *why);

/* Creates `dir` with a new CA that is valid for `days`. Fails if a CA exists there. */
MUST_USE int pki_init(const char *dir, int days, struct why *why);
/* Writes a new key and its certificate to the directory `to`, replacing any existing ones. */
MUST_USE int pki_issue_to(const char *dir, const char *to, const struct pki_request *r,
                          struct why *why);
/* Does the same for the directory dir/NAME. */
MUST_USE int pki_issue(const char *dir, const struct pki_request *r, struct why *why);

#endif
