/* SPDX-License-Identifier: Apache-2.0 */
/* The keys that seal the secrets in the catalog (base/tls/keyring.h). */
#include "base/tls/keyring.h"
#include "tests/lib/test.h"

/* The derivation does not interpret a key, so these words stand for the keys of CAs. */
#define PEM(base64, end) \
    "-----BEGIN PRIVATE KEY-----" end base64 end "-----END PRIVATE KEY-----" end
#define ONE "b25l"
#define TWO "dHdv"

static const uint8_t nonce[KEYRING_NONCE_BYTES], secret[KEYRING_SECRET_BYTES] = "a secret text";

static bool opens(const struct keyring *k, const char *sealed, const char *purpose)
{
    uint8_t opened[KEYRING_SECRET_BYTES];
    if (!keyring_open(k, sealed, purpose, opened))
        return false;
    assert_memory_equal(opened, secret, sizeof secret);
    return true;
}

/* Another implementation has computed this text from docs/internals/formats.md. */
TEST(the_stored_format_stays_the_same)
{
    static const char stored[] =
        "000000000000000000000000C8D186863B83680879C096CF79AD0736575B48F84A5EBF026977ACEF69AFE31B";
    struct keyring k = {0};
    assert_true(keyring_derive(&k, PEM(ONE, "\n")));
    assert_true(keyring_derive(&k, PEM(ONE, "\r\n")));
    assert_int_equal(k.n, 1);
    assert_string_equal(keyring_seal(&k, nonce, "site", secret).s, stored);
    assert_true(opens(&k, stored, "site"));
}

TEST(a_changed_secret_does_not_open)
{
    struct keyring k = {0};
    assert_false(keyring_derive(&k, "no key"));
    assert_true(keyring_derive(&k, PEM(ONE, "\n")));
    struct keyring_sealed sealed = keyring_seal(&k, nonce, "site", secret);
    assert_false(opens(&k, sealed.s, "other site"));

    for (size_t i = 0; sealed.s[i]; i++) {
        const char others[] = {sealed.s[i] == '0' ? '1' : '0', 'x', '\0'};
        for (size_t n = 0; n < sizeof others; n++) {
            struct keyring_sealed changed = sealed;
            changed.s[i] = others[n];
            assert_false(opens(&k, changed.s, "site"));
        }
    }
}

TEST(a_new_authority_keeps_the_old_secrets_and_locks_the_old_key_out)
{
    struct keyring old = {0}, present = {0};
    assert_true(keyring_derive(&old, PEM(ONE, "\n")));
    keyring_merge(&present, "a damaged line\n");
    keyring_merge(&present, keyring_format(&old).s);
    assert_true(keyring_derive(&present, PEM(TWO, "\n")));

    assert_true(opens(&present, keyring_seal(&old, nonce, "site", secret).s, "site"));
    assert_false(opens(&old, keyring_seal(&present, nonce, "site", secret).s, "site"));
}

TEST(a_full_keyring_drops_its_oldest_key)
{
    struct keyring k = {.n = KEYRING_KEYS_MAX}, copy = {0};
    for (unsigned i = 0; i < k.n; i++)
        k.key[i][0] = (uint8_t)i;

    keyring_merge(&copy, keyring_format(&k).s);
    assert_true(keyring_derive(&copy, PEM(ONE, "\n")));
    assert_int_equal(copy.n, KEYRING_KEYS_MAX);
    assert_memory_equal(copy.key, k.key + 1, (KEYRING_KEYS_MAX - 1) * sizeof *k.key);
}
