/* SPDX-License-Identifier: Apache-2.0 */
/* TLS credentials (docs/guide/tls.md): what this process shows of itself, and whom it lets in or
 * believes.
 *
 * A struct tls is shared by all connections and threads of a process, and is read again without
 * disturbing any of them. */
#ifndef QBD_BASE_TLS_TLS_H
#define QBD_BASE_TLS_TLS_H

#include "base/util/types.h"

#define TLS_SUBJECT_MAX 256
#define TLS_PSK_NAME_MAX 128
#define TLS_WHY_MAX 1024
#define TLS_SECRET_MAX 48

struct tls;

struct tls_options {
    const char *certificates; /* a directory; NULL: pre-shared keys alone */
    const char *psk_file;     /* or NULL */
    bool cluster; /* TLS 1.3 alone, and nobody without a certificate; who connects needs one, too */
    bool any_client;     /* also clients that show neither certificate nor key */
    bool connects_alone; /* of a cluster: nobody connects to it, so it needs no server's certificate
                          */
};

/* Who is at the other end, as the handshake proved it. All of it empty: somebody. */
struct tls_identity {
    char subject[TLS_SUBJECT_MAX]; /* of the certificate, by RFC 4514: "CN=app-1,OU=client" */
    char name[NAME_MAX_BYTES];     /* the subject's CN and OU, when it has one of each */
    char unit[NAME_MAX_BYTES];
    char psk[TLS_PSK_NAME_MAX]; /* the key's name */
    char how[128];              /* "TLSv1.3, TLS_AES_128_GCM_SHA256": for the log */
};

/* What each end's keys are made of behind a handshake of TLS 1.3 (RFC 8446 section 7.1,
 * application_traffic_secret_0). */
struct tls_secrets {
    struct tls_secret {
        uint8_t bytes[TLS_SECRET_MAX];
        size_t len;
    } client, server;
};

/* Reads the files. -errno, with what is wrong with which file. */
MUST_USE int tls_new(const struct tls_options *o, struct tls **ret, char why[TLS_WHY_MAX]);
/* Reads them again, for connections that begin from now on. When that fails, all stays as it was.
 */
MUST_USE int tls_reload(struct tls *t, char why[TLS_WHY_MAX]);
void tls_free(struct tls *t); /* connections that have it go on */
enum tls_part { TLS_CERTIFICATE, TLS_AUTHORITY, TLS_REVOCATIONS, TLS_PARTS };
/* How long the first of that kind that is in use is still good; negative: it has ended; INT64_MAX:
 * there is none. */
int64_t tls_days_left(struct tls *t, enum tls_part part);

/* The text of who it is, for people. */
const char *tls_identity_text(const struct tls_identity *who, char buf[TLS_SUBJECT_MAX]);

/* An OpenSSL session of these credentials, for whoever moves the bytes (base/tls/stream.c, tools).
 * NULL: out of memory, or they have nothing for that end. */
struct ssl_st *tls_session(struct tls *t, bool server);
/* Before the handshake, which fills them in. False: out of memory. */
MUST_USE bool tls_session_want_secrets(struct ssl_st *ssl, struct tls_secrets *ret);
/* What the peer of a session has proved, when the handshake is over. */
void tls_session_identity(struct ssl_st *ssl, struct tls_identity *ret);
/* Why the last call on the session failed, as a sentence about the peer. */
void tls_session_why(struct ssl_st *ssl, char *why, size_t cap);

#endif
