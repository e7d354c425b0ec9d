/* SPDX-License-Identifier: Apache-2.0 */
/* Names, compresses and encrypts the contents of a target (docs/internals/backup-format.md). All
 * cryptography is OpenSSL's. Several threads may use the same keys. */
#ifndef QBD_TOOLS_BACKUP_SEAL_H
#define QBD_TOOLS_BACKUP_SEAL_H

#include "tools/lib/transfer/digest.h"
#include "tools/lib/transfer/target.h"

#define SEAL_SECRET_MIN_BYTES 32u

/* The two kinds have different keys, so the data of a volume can never pass for a manifest. */
enum seal_kind { SEAL_OBJECT, SEAL_MANIFEST, SEAL_KINDS };

/* A zeroed struct stands for a target without encryption. */
struct seal_keys {
    bool is_keyed;
    struct digest wrapping, authentication, naming[SEAL_KINDS];
    struct digest check; /* It is public, and tells a wrong key from damage. */
    const char *flaw;    /* NULL, or the secret_flaw() of the key file. */
};

void seal_keys_derive(const void *secret, size_t len, struct seal_keys *ret);
/* Derives them from a key file. Returns 0, or a negative value with the reason in `why`. */
MUST_USE int seal_keys_load(const char *path, struct seal_keys *ret, struct why *why);

struct digest seal_name(const struct seal_keys *k, enum seal_kind kind, const struct blob *content);
/* The last four bytes of an object's name depend on a salt (lock.h), and not only on the content.
 */
struct digest seal_salted(struct digest name, uint32_t salt);
bool seal_same_content(const struct digest *a, const struct digest *b);
/* Returns the bytes to store, which the caller frees. */
struct blob seal_wrap(const struct seal_keys *k, const struct blob *content);
/* Reverses seal_wrap(), and checks that the content has this name and at most max_bytes. Returns
 * NULL, or a static text that says what is wrong. The caller frees ret->p. */
const char *seal_unwrap(const struct seal_keys *k, enum seal_kind kind, const struct digest *name,
                        const struct blob *stored, size_t max_bytes, struct blob *ret);

#endif
