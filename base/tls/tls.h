/* SPDX-License-Identifier: Apache-2.0 */
/* TLS credentials: the certificates and keys that this process presents, and the peers that it
 * trusts (docs/reference/tls.md#credentials).
 *
 * All connections and threads of a process share a struct tls. Reloading it does not disturb
 * them. */
#ifndef QBD_BASE_TLS_TLS_H
#define QBD_BASE_TLS_TLS_H

#include "base/tls/pki.h"

#define TLS_SUBJECT_MAX 256
#define TLS_PSK_NAME_MAX 128

struct tls;

struct tls_options {
    const char *certificates; /* a directory, or NULL to use only pre-shared keys */
    const char *psk_file;     /* the file of pre-shared keys, or NULL */
    /* Allow only TLS 1.3, and require a certificate from both the server and the client. */
    bool cluster;
    bool any_client; /* Also accept clients that have neither a certificate nor a key. */
    /* With `cluster`: the process accepts no connections, so it needs no server certificate. */
    bool connects_alone;
};

/* The peer's identity, as the handshake proved it. The names are all empty for an anonymous
 * peer. */
struct tls_identity {
    /* The certificate's subject in RFC 4514 form, such as "CN=app-1,OU=client". */
    char subject[TLS_SUBJECT_MAX];
    /* The subject's CN and OU. Each is empty unless the subject has exactly one such value. */
    char name[NAME_MAX_BYTES];
    char unit[NAME_MAX_BYTES];
    struct pki_digest key;      /* of the certificate's public key */
    char psk[TLS_PSK_NAME_MAX]; /* the name of the pre-shared key */
    /* The version and cipher for the log, such as "TLSv1.3, TLS_AES_128_GCM_SHA256". */
    char how[128];
};

/* Returns true for the certificate of a host that runs daemons of the cluster. */
static inline bool tls_is_cluster_host(const struct tls_identity *who)
{
    return strcmp(who->unit, "manager") == 0 || strcmp(who->unit, "storage") == 0;
}

/* Reads the credential files. Returns 0, or -errno with the file and its problem in `why`. The
 * caller frees *ret with tls_free(). */
MUST_USE int tls_new(const struct tls_options *o, struct tls **ret, struct why *why);
/* Reads the files again, for connections that begin from now on. Fails like tls_new(), and keeps
 * the old credentials in that case. */
MUST_USE int tls_reload(struct tls *t, struct why *why);
void tls_free(struct tls *t); /* Accepts NULL. Connections that use the credentials keep working. */
enum tls_part { TLS_CERTIFICATE, TLS_AUTHORITY, TLS_PARTS };
/* Returns the days until the first loaded item of that kind expires. The result is negative if
 * it has expired, and INT64_MAX if there is no such item. */
int64_t tls_days_left(struct tls *t, enum tls_part part);

/* Describes the identity for a message. The result points into `who` or `buf`. */
const char *tls_identity_text(const struct tls_identity *who, char buf[TLS_SUBJECT_MAX]);

/* Returns a new OpenSSL session with these credentials. The caller (base/tls/stream.c or a tool)
 * does its I/O and frees it. Returns NULL if memory is short or there are no credentials for
 * that role. */
struct ssl_st *tls_session(struct tls *t, bool server);
/* Stores the peer's proven identity in *ret. Call it after the handshake. */
void tls_session_identity(struct ssl_st *ssl, struct tls_identity *ret);
/* Writes the reason for the session's last failure to `why`, as a sentence about the peer. */
void tls_session_why(struct ssl_st *ssl, char *why, size_t cap);

#endif
