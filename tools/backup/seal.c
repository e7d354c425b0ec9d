/* SPDX-License-Identifier: Apache-2.0 */
/* See seal.h. */
#include "tools/backup/seal.h"

#include <openssl/cms.h>
#include <openssl/err.h>
#include <openssl/hmac.h>
#include <openssl/kdf.h>
#include <stdlib.h>
#include <zstd.h>

#include "base/input/secret.h"
#include "base/util/must.h"

#define SECRET_MAX_BYTES 4096u
#define ZSTD_LEVEL 3
#define KEY_ID "qbd"

/* With valid input, OpenSSL fails only if it lacks memory or is configured without an algorithm. */
static void must(bool ok)
{
    if (ok)
        return;
    fprintf(stderr, "qbd: OpenSSL has failed: %s\n", ERR_error_string(ERR_get_error(), NULL));
    abort();
}

/* ---- keys ---- */

static struct digest derive(const void *secret, size_t len, const char *info)
{
    struct digest key = {0};
    size_t key_len = sizeof key;
    EVP_PKEY_CTX *c = EVP_PKEY_CTX_new_id(EVP_PKEY_HKDF, NULL);
    must(c && EVP_PKEY_derive_init(c) > 0 && EVP_PKEY_CTX_set_hkdf_md(c, EVP_sha256()) > 0 &&
         EVP_PKEY_CTX_set1_hkdf_key(c, secret, (int)len) > 0 &&
         EVP_PKEY_CTX_add1_hkdf_info(c, (const uint8_t *)info, (int)strlen(info)) > 0 &&
         EVP_PKEY_derive(c, key.b, &key_len) > 0);
    EVP_PKEY_CTX_free(c);
    return key;
}

void seal_keys_derive(const void *secret, size_t len, struct seal_keys *ret)
{
    ret->is_keyed = true;
    ret->wrapping = derive(secret, len, "qbd backup wrapping");
    ret->authentication = derive(secret, len, "qbd backup authentication");
    ret->naming[SEAL_OBJECT] = derive(secret, len, "qbd backup object names");
    ret->naming[SEAL_MANIFEST] = derive(secret, len, "qbd backup manifest names");
    ret->check = derive(secret, len, "qbd backup check");
}

int seal_keys_load(const char *path, struct seal_keys *ret, struct why *why)
{
    SECRET key = {0};
    struct why cause;
    if (secret_read_file(path, SECRET_KEY, SECRET_MAX_BYTES, &key, &cause) < 0)
        return why_set(why, "cannot use the key file: %s", cause.text);
    if (key.source_bytes < SEAL_SECRET_MIN_BYTES)
        return why_set(why,
                       "the key file %s must have %u to %u random bytes; create one with "
                       "openssl rand -hex 32",
                       path, SEAL_SECRET_MIN_BYTES, SECRET_MAX_BYTES);

    seal_keys_derive(key.text, key.len, ret);
    ret->flaw = secret_flaw(key.text, key.len);
    return 0;
}

#define UNSALTED_BYTES (sizeof(struct digest) - sizeof(uint32_t))

struct digest seal_salted(struct digest name, uint32_t salt)
{
    for (size_t i = UNSALTED_BYTES; i < sizeof name; i++, salt >>= 8)
        name.b[i] ^= (uint8_t)salt;
    return name;
}

bool seal_same_content(const struct digest *a, const struct digest *b)
{
    return memcmp(a, b, UNSALTED_BYTES) == 0;
}

struct digest seal_name(const struct seal_keys *k, enum seal_kind kind, const struct blob *content)
{
    struct digest name;
    if (!k->is_keyed)
        return digest_sha256(content->p, content->len);
    must(
        HMAC(EVP_sha256(), k->naming[kind].b, sizeof name, content->p, content->len, name.b, NULL));
    return name;
}

/* ---- encryption ---- */

/* This tag follows the container, so that OpenSSL parses nothing that a target has made up. */
static struct digest tag_of(const struct seal_keys *k, const uint8_t *container, size_t len)
{
    struct digest tag;
    must(HMAC(EVP_sha256(), k->authentication.b, sizeof tag, container, len, tag.b, NULL));
    return tag;
}

static struct blob encrypt_blob(const struct seal_keys *k, const struct blob *plain)
{
    CMS_ContentInfo *cms = CMS_AuthEnvelopedData_create(EVP_aes_256_gcm());
    BIO *in = BIO_new_mem_buf(plain->p, (int)plain->len);

    /* The container takes the ownership of these two. */
    uint8_t *key = OPENSSL_memdup(k->wrapping.b, sizeof k->wrapping);
    uint8_t *id = OPENSSL_memdup(KEY_ID, strlen(KEY_ID));
    must(cms && in && key && id &&
         CMS_add0_recipient_key(cms, NID_id_aes256_wrap, key, sizeof k->wrapping, id,
                                strlen(KEY_ID), NULL, NULL, NULL) &&
         CMS_set_detached(cms, 0) && CMS_final(cms, in, NULL, CMS_BINARY));

    int len = i2d_CMS_ContentInfo(cms, NULL);
    must(len > 0);
    size_t size = (size_t)len + sizeof(struct digest);
    struct blob out = {must_realloc(NULL, size), size};
    must(i2d_CMS_ContentInfo(cms, &(uint8_t *){out.p}) == len);
    memcpy(out.p + len, tag_of(k, out.p, (size_t)len).b, sizeof(struct digest));

    BIO_free(in);
    CMS_ContentInfo_free(cms);
    return out;
}

/* Returns a memory BIO with the plain text, or NULL. */
static BIO *decrypt_blob(const struct seal_keys *k, const struct blob *stored)
{
    if (stored->len <= sizeof(struct digest))
        return NULL;
    size_t len = stored->len - sizeof(struct digest);

    /* The tag is checked before OpenSSL parses the container. */
    if (CRYPTO_memcmp(tag_of(k, stored->p, len).b, stored->p + len, sizeof(struct digest)) != 0)
        return NULL;

    struct digest key = k->wrapping;
    const uint8_t *p = stored->p;
    CMS_ContentInfo *cms = d2i_CMS_ContentInfo(NULL, &p, (long)len);
    BIO *out = BIO_new(BIO_s_mem());
    must(out);

    bool ok =
        cms && p == stored->p + len &&
        OBJ_obj2nid(CMS_get0_type(cms)) == NID_id_smime_ct_authEnvelopedData &&
        CMS_decrypt_set1_key(cms, key.b, sizeof key, (const uint8_t *)KEY_ID, strlen(KEY_ID)) > 0 &&
        CMS_decrypt(cms, NULL, NULL, NULL, out, CMS_BINARY) > 0;

    CMS_ContentInfo_free(cms);
    explicit_bzero(&key, sizeof key);
    ERR_clear_error();

    if (ok)
        return out;
    BIO_free(out);
    return NULL;
}

/* ---- the stored form ---- */

struct blob seal_wrap(const struct seal_keys *k, const struct blob *content)
{
    size_t room = ZSTD_compressBound(content->len);
    struct blob packed = {.p = must_realloc(NULL, room)};
    packed.len = ZSTD_compress(packed.p, room, content->p, content->len, ZSTD_LEVEL);
    if (ZSTD_isError(packed.len))
        must_fail();

    if (!k->is_keyed)
        return packed;
    struct blob encrypted = encrypt_blob(k, &packed);
    free(packed.p);
    return encrypted;
}

static bool decompress(const void *packed, size_t len, size_t max_bytes, struct blob *ret)
{
    unsigned long long size = ZSTD_getFrameContentSize(packed, len);
    if (size > max_bytes) /* This includes the values for errors. */
        return false;
    *ret = (struct blob){must_realloc(NULL, size + 1), size};
    return ZSTD_decompress(ret->p, size, packed, len) == size;
}

const char *seal_unwrap(const struct seal_keys *k, enum seal_kind kind, const struct digest *name,
                        const struct blob *stored, size_t max_bytes, struct blob *ret)
{
    struct blob packed = *stored, content = {0};
    const char *problem = NULL;

    BIO *plain = k->is_keyed ? decrypt_blob(k, stored) : NULL;
    if (k->is_keyed && !plain)
        return "it cannot be decrypted";
    if (plain)
        packed.len = (size_t)BIO_get_mem_data(plain, &packed.p);

    if (decompress(packed.p, packed.len, max_bytes, &content)) {
        struct digest actual = seal_name(k, kind, &content);

        /* The name of an object has a salt, which the comparison leaves out. */
        bool matches =
            kind == SEAL_OBJECT ? seal_same_content(&actual, name) : digest_equal(&actual, name);
        problem = matches ? NULL : "its content does not match its name";
    } else {
        problem = "it cannot be decompressed";
    }

    BIO_free(plain);
    if (problem)
        free(content.p);
    else
        *ret = content;
    return problem;
}
