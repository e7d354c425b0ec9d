/* The records of TLS 1.3 behind the handshake (RFC 8446 section 5) and their keys (section 7): what the kernel's TLS takes over from
 * OpenSSL, done in the process, from where a payload lies to where it stays (docs/tls.md "Records"). */
#ifndef QBD_BASE_TLS_RECORD_H
#define QBD_BASE_TLS_RECORD_H

#include <sys/uio.h>

#include "base/aead.h"
#include "base/tls.h"

#define TLS_HEADER_BYTES 5u
#define TLS_CONTENT_MAX 16384u
#define TLS_RECORD_OVERHEAD (TLS_HEADER_BYTES + 1 + AEAD_TAG_BYTES) /* the 1 is the content's type */

enum tls_content { TLS_CONTENT_ALERT = 21, TLS_CONTENT_HANDSHAKE = 22, TLS_CONTENT_DATA = 23 };

enum tls_alert {
    TLS_CLOSE_NOTIFY = 0,
    TLS_UNEXPECTED_MESSAGE = 10,
    TLS_BAD_RECORD_MAC = 20,
    TLS_RECORD_OVERFLOW = 22,
    TLS_ILLEGAL_PARAMETER = 47,
    TLS_DECODE_ERROR = 50,
    TLS_USER_CANCELED = 90,
};

/* Of one direction. */
struct tls_keys {
    enum aead_cipher cipher;
    bool seals;
    uint8_t secret[TLS_SECRET_MAX], key[AEAD_KEY_MAX], iv[AEAD_NONCE_BYTES];
    uint64_t sequence; /* of the next record */
    struct aead *aead;
};

/* Right behind the handshake; the secrets are wiped, and the session must not seal or open anything any more. False: it is not TLS 1.3. */
MUST_USE bool tls_keys_take(struct ssl_st *ssl, struct tls_secrets *secrets, struct tls_keys *ret_sealing, struct tls_keys *ret_opening);
void tls_keys_update(struct tls_keys *k); /* behind a KeyUpdate */
void tls_keys_wipe(struct tls_keys *k);   /* all zero is fine */

/* The next record, of len + TLS_RECORD_OVERHEAD bytes: of iov's bytes the len behind the first skip. */
void tls_record_seal(struct tls_keys *k, uint8_t *record, enum tls_content type, const struct iovec *iov, size_t skip, size_t len);
/* How long the record is that begins so, or -(enum tls_alert). */
MUST_USE int tls_record_bytes(const uint8_t header[TLS_HEADER_BYTES]);
/* The length of its content, or -(enum tls_alert). All of its bytes but TLS_RECORD_OVERHEAD are written at `to`, whatever comes of it;
 * that may be right behind its own header. */
MUST_USE int tls_record_open(struct tls_keys *k, const uint8_t *record, uint8_t *to, uint8_t *ret_type);

#endif
