/* SPDX-License-Identifier: Apache-2.0 */
/* See keyring.h. */
#include "base/tls/keyring.h"

#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/kdf.h>
#include <openssl/pem.h>

#include "base/tls/pki.h"
#include "base/util/must.h"

/* Stored secrets depend on this text. */
#define DERIVATION_INFO "qbd catalog sealing"

struct box {
    uint8_t nonce[KEYRING_NONCE_BYTES], secret[KEYRING_SECRET_BYTES], tag[KEYRING_TAG_BYTES];
};
static_assert(2 * sizeof(struct box) + 1 == sizeof(struct keyring_sealed), "box has no padding");

/* With valid arguments, OpenSSL fails only if it lacks memory. */
static void require(bool has_worked)
{
    if (!has_worked)
        must_fail();
}

static void format_hex(char *text, const void *bytes, size_t n)
{
    require(OPENSSL_buf2hexstr_ex(text, 2 * n + 1, NULL, bytes, n, '\0'));
}

/* Returns false unless the first `len` characters of the text are the digits of n bytes. */
static bool parse_hex(const char *text, size_t len, uint8_t *bytes, size_t n)
{
    if (len != 2 * n)
        return false;

    for (size_t i = 0; i < n; i++) {
        int high = OPENSSL_hexchar2int((uint8_t)text[2 * i]);
        int low = OPENSSL_hexchar2int((uint8_t)text[2 * i + 1]);
        if (high < 0 || low < 0)
            return false;
        bytes[i] = (uint8_t)(high << 4 | low);
    }
    return true;
}

/* ---- the keys ---- */

static void add_newest(struct keyring *k, const uint8_t key[KEYRING_KEY_BYTES])
{
    unsigned leaving = 0;
    while (leaving < k->n && memcmp(k->key[leaving], key, KEYRING_KEY_BYTES) != 0)
        leaving++;
    if (leaving == KEYRING_KEYS_MAX)
        leaving = 0;

    if (leaving < k->n) {
        k->n--;
        memmove(k->key + leaving, k->key + leaving + 1, (k->n - leaving) * sizeof *k->key);
    }
    memcpy(k->key[k->n++], key, KEYRING_KEY_BYTES);
}

static void derive_key(const uint8_t *secret, int len, uint8_t key[KEYRING_KEY_BYTES])
{
    static const uint8_t info[] = DERIVATION_INFO;
    size_t key_len = KEYRING_KEY_BYTES;
    EVP_PKEY_CTX *c = EVP_PKEY_CTX_new_id(EVP_PKEY_HKDF, NULL);
    require(c && EVP_PKEY_derive_init(c) > 0 && EVP_PKEY_CTX_set_hkdf_md(c, EVP_sha256()) > 0 &&
            EVP_PKEY_CTX_set1_hkdf_key(c, secret, len) > 0 &&
            EVP_PKEY_CTX_add1_hkdf_info(c, info, sizeof info - 1) > 0 &&
            EVP_PKEY_derive(c, key, &key_len) > 0);
    EVP_PKEY_CTX_free(c);
}

bool keyring_derive(struct keyring *k, const char *authority_key)
{
    uint8_t key[KEYRING_KEY_BYTES], *der = NULL;
    long len = 0;

    /* The decoded bytes count, because a copy of the file may have other line ends. */
    BIO *in = BIO_new_mem_buf(authority_key, -1);
    require(in);
    bool is_valid = PEM_bytes_read_bio(&der, &len, NULL, PEM_STRING_EVP_PKEY, in, NULL, NULL) > 0;
    BIO_free(in);
    ERR_clear_error();
    if (!is_valid)
        return false;

    derive_key(der, (int)len, key);
    add_newest(k, key);
    OPENSSL_clear_free(der, (size_t)len);
    OPENSSL_cleanse(key, sizeof key);
    return true;
}

struct keyring_text keyring_format(const struct keyring *k)
{
    struct keyring_text text = {""};
    char *end = text.s;
    for (unsigned i = 0; i < k->n; i++) {
        format_hex(end, k->key[i], KEYRING_KEY_BYTES);
        end = stpcpy(end + strlen(end), "\n");
    }
    return text;
}

void keyring_merge(struct keyring *k, const char *text)
{
    uint8_t key[KEYRING_KEY_BYTES];
    for (size_t len; *(text += strspn(text, "\r\n")); text += len) {
        len = strcspn(text, "\r\n");
        if (parse_hex(text, len, key, sizeof key))
            add_newest(k, key);
    }
    OPENSSL_cleanse(key, sizeof key);
}

int keyring_load(const char *authority_dir, const char *state_dir, const char *authority_key,
                 struct keyring *ret, struct why *why)
{
    struct why ignored; /* The first manager has received no keys, and a new one has saved none. */
    char *received = pki_read(authority_dir, KEYRING_FILE, &ignored);
    char *saved = pki_read(state_dir, KEYRING_FILE, &ignored);

    *ret = (struct keyring){0};
    keyring_merge(ret, received ? received : "");
    keyring_merge(ret, saved ? saved : "");
    int err = 0;
    if (authority_key && !keyring_derive(ret, authority_key))
        err = why_set(why, "the key of the CA in %s is damaged", authority_dir);

    struct keyring_text text = keyring_format(ret);
    if (!err && strcmp(text.s, saved ? saved : "") != 0)
        err = pki_write(state_dir, KEYRING_FILE, text.s, why);

    OPENSSL_cleanse(&text, sizeof text);
    pki_text_free(received);
    pki_text_free(saved);
    return err;
}

/* ---- the secrets ---- */

/* Encrypts or decrypts the box in place. Returns false if its tag does not match. */
static bool run_cipher(const uint8_t *key, const char *purpose, struct box *box, bool encrypts)
{
    uint8_t rest[EVP_MAX_BLOCK_LENGTH];
    int len;
    EVP_CIPHER_CTX *c = EVP_CIPHER_CTX_new();
    require(c && EVP_CipherInit_ex(c, EVP_aes_256_gcm(), NULL, key, box->nonce, encrypts) &&
            EVP_CipherUpdate(c, NULL, &len, (const uint8_t *)purpose, (int)strlen(purpose)) &&
            EVP_CipherUpdate(c, box->secret, &len, box->secret, sizeof box->secret));

    if (!encrypts)
        require(EVP_CIPHER_CTX_ctrl(c, EVP_CTRL_AEAD_SET_TAG, sizeof box->tag, box->tag) > 0);
    bool is_authentic = EVP_CipherFinal_ex(c, rest, &len) > 0;
    if (encrypts)
        require(EVP_CIPHER_CTX_ctrl(c, EVP_CTRL_AEAD_GET_TAG, sizeof box->tag, box->tag) > 0);

    EVP_CIPHER_CTX_free(c);
    ERR_clear_error();
    return is_authentic;
}

struct keyring_sealed keyring_seal(const struct keyring *k,
                                   const uint8_t nonce[KEYRING_NONCE_BYTES], const char *purpose,
                                   const uint8_t secret[KEYRING_SECRET_BYTES])
{
    struct keyring_sealed sealed;
    struct box box = {0};
    assert(k->n > 0);

    memcpy(box.nonce, nonce, sizeof box.nonce);
    memcpy(box.secret, secret, sizeof box.secret);
    require(run_cipher(k->key[k->n - 1], purpose, &box, true));
    format_hex(sealed.s, &box, sizeof box);
    return sealed;
}

bool keyring_open(const struct keyring *k, const char *sealed, const char *purpose,
                  uint8_t ret[KEYRING_SECRET_BYTES])
{
    struct box stored;
    if (!parse_hex(sealed, strlen(sealed), (uint8_t *)&stored, sizeof stored))
        return false;

    for (unsigned i = k->n; i-- > 0;) {
        struct box box = stored;
        if (run_cipher(k->key[i], purpose, &box, false)) {
            memcpy(ret, box.secret, sizeof box.secret);
            return true;
        }
    }
    return false;
}
