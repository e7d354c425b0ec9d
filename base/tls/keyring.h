/* SPDX-License-Identifier: Apache-2.0 */
/* The keys with which the managers seal a secret before they store it in the catalog, whose
 * replicas are on the drives of other hosts too (docs/reference/tls.md#the-sealing-keys).
 *
 * Each key is derived from the private key of one CA. All managers therefore have the same newest
 * key, and need no protocol to agree on it. A manager keeps the keys of earlier CAs, so that it can
 * still open the older secrets. All cryptography is OpenSSL's: HKDF with SHA-256, and AES-256-GCM.
 */
#ifndef QBD_BASE_TLS_KEYRING_H
#define QBD_BASE_TLS_KEYRING_H

#include "base/util/why.h"

#define KEYRING_KEYS_MAX 32u /* A further key displaces the oldest one. */
#define KEYRING_KEY_BYTES 32u
#define KEYRING_NONCE_BYTES 12u
#define KEYRING_TAG_BYTES 16u
#define KEYRING_SECRET_BYTES 16u
#define KEYRING_FILE "sealing-key" /* For pki_read() and pki_write(). */

/* A zeroed struct has no key. */
struct keyring {
    unsigned n;
    uint8_t key[KEYRING_KEYS_MAX][KEYRING_KEY_BYTES]; /* The last one seals. */
};

/* Adds the key that belongs to a CA, or makes it the newest one. Returns false if the text is not
 * in the PEM format. */
MUST_USE bool keyring_derive(struct keyring *k, const char *authority_key);

/* One line of hexadecimal digits for each key. */
struct keyring_text {
    char s[KEYRING_KEYS_MAX * (2 * KEYRING_KEY_BYTES + 1) + 1];
};
struct keyring_text keyring_format(const struct keyring *k);
/* Adds the keys of such a text. It skips damaged lines. */
void keyring_merge(struct keyring *k, const char *text);

/* Collects a manager's keys: those that its host has received in `authority_dir`, those that it has
 * saved in `state_dir`, and that of the present CA, which may be NULL. It saves them in
 * `state_dir`. Returns 0, or -1 if that fails. *ret is usable in both cases. */
MUST_USE int keyring_load(const char *authority_dir, const char *state_dir,
                          const char *authority_key, struct keyring *ret, struct why *why);

/* The nonce, the encrypted secret and the tag, in hexadecimal digits. */
struct keyring_sealed {
    char s[2 * (KEYRING_NONCE_BYTES + KEYRING_SECRET_BYTES + KEYRING_TAG_BYTES) + 1];
};
/* The keyring must have a key, and the nonce must be random. The result opens only with the same
 * `purpose`. */
struct keyring_sealed keyring_seal(const struct keyring *k,
                                   const uint8_t nonce[KEYRING_NONCE_BYTES], const char *purpose,
                                   const uint8_t secret[KEYRING_SECRET_BYTES]);
/* Returns false if no key opens the untrusted text. */
MUST_USE bool keyring_open(const struct keyring *k, const char *sealed, const char *purpose,
                           uint8_t ret[KEYRING_SECRET_BYTES]);

#endif
