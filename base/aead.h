/* The ciphers of TLS 1.3 (authenticated encryption, RFC 5116), each by the library that does it best.
 *
 * AES-GCM is libipsec-mb's where that is there: OpenSSL 3.0 does not know vector AES. All else is OpenSSL's, and so is everything on a
 * machine that has its FIPS provider. A library that fails (it has no reason but memory) ends the process. */
#ifndef QBD_BASE_AEAD_H
#define QBD_BASE_AEAD_H

#include "base/types.h"

#define AEAD_KEY_MAX 32u
#define AEAD_NONCE_BYTES 12u
#define AEAD_TAG_BYTES 16u

enum aead_cipher { AEAD_AES_128_GCM, AEAD_AES_256_GCM, AEAD_CHACHA20_POLY1305 };

static inline size_t aead_key_bytes(enum aead_cipher cipher)
{
    return cipher == AEAD_AES_128_GCM ? 16 : 32;
}

/* One key, which either seals or opens. */
struct aead *aead_new(enum aead_cipher cipher, const uint8_t *key, bool seals);
void aead_free(struct aead *a); /* NULL is fine */

/* A message: begin, any number of parts (to == from, or apart), and its tag. A nonce seals once under a key. */
void aead_begin(struct aead *a, const uint8_t nonce[AEAD_NONCE_BYTES], const uint8_t *header, size_t header_len);
void aead_part(struct aead *a, uint8_t *to, const uint8_t *from, size_t len);
void aead_make_tag(struct aead *a, uint8_t ret[AEAD_TAG_BYTES]);
/* False: what the parts gave is not what was sealed, and must not be used. */
MUST_USE bool aead_check_tag(struct aead *a, const uint8_t tag[AEAD_TAG_BYTES]);

#endif
