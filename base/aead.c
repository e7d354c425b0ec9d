/* See aead.h: two libraries behind the same few calls. */
#include "base/aead.h"

#include <openssl/crypto.h>
#include <openssl/evp.h>
#include <openssl/provider.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

struct library {
    void (*begin)(struct aead *a, const uint8_t *nonce, const uint8_t *header, size_t header_len);
    void (*part)(struct aead *a, uint8_t *to, const uint8_t *from, size_t len);
    void (*make_tag)(struct aead *a, uint8_t *ret);
    bool (*check_tag)(struct aead *a, const uint8_t *tag);
    void (*free)(struct aead *a);
};

struct aead {
    const struct library *library;
};

static void must(bool done)
{
    if (!done) {
        fprintf(stderr, "a cipher of TLS fails: out of memory?\n");
        abort();
    }
}

/* ---- OpenSSL ---- */

struct evp {
    struct aead aead;
    EVP_CIPHER_CTX *ctx;
};

static EVP_CIPHER_CTX *ctx_of(struct aead *a)
{
    return container_of(a, struct evp, aead)->ctx;
}

static void evp_part(struct aead *a, uint8_t *to, const uint8_t *from, size_t len)
{
    int n;
    must(EVP_CipherUpdate(ctx_of(a), to, &n, from, (int)len) == 1);
}

static void evp_begin(struct aead *a, const uint8_t *nonce, const uint8_t *header, size_t header_len)
{
    must(EVP_CipherInit_ex(ctx_of(a), NULL, NULL, NULL, nonce, -1) == 1);
    evp_part(a, NULL, header, header_len);
}

static void evp_make_tag(struct aead *a, uint8_t *ret)
{
    int n;
    must(EVP_CipherFinal_ex(ctx_of(a), ret, &n) == 1 && EVP_CIPHER_CTX_ctrl(ctx_of(a), EVP_CTRL_AEAD_GET_TAG, AEAD_TAG_BYTES, ret) == 1);
}

static bool evp_check_tag(struct aead *a, const uint8_t *tag)
{
    uint8_t copy[AEAD_TAG_BYTES];
    int n;
    memcpy(copy, tag, sizeof copy);
    must(EVP_CIPHER_CTX_ctrl(ctx_of(a), EVP_CTRL_AEAD_SET_TAG, sizeof copy, copy) == 1);
    return EVP_CipherFinal_ex(ctx_of(a), copy, &n) == 1;
}

static void evp_free(struct aead *a)
{
    EVP_CIPHER_CTX_free(ctx_of(a));
    free(a);
}

static struct aead *evp_new(enum aead_cipher cipher, const uint8_t *key, bool seals)
{
    static const struct library library = {evp_begin, evp_part, evp_make_tag, evp_check_tag, evp_free};
    const EVP_CIPHER *which = cipher == AEAD_AES_128_GCM ? EVP_aes_128_gcm() : cipher == AEAD_AES_256_GCM ? EVP_aes_256_gcm() : EVP_chacha20_poly1305();
    struct evp *e = malloc(sizeof *e);
    must(e);
    *e = (struct evp){{&library}, EVP_CIPHER_CTX_new()};
    must(e->ctx && EVP_CipherInit_ex(e->ctx, which, NULL, key, NULL, seals) == 1);
    return &e->aead;
}

/* ---- libipsec-mb ---- */

#if QBD_IPSEC_MB
#include <intel-ipsec-mb.h>

struct mb {
    struct aead aead;
    aes_gcm_init_t begin;
    aes_gcm_enc_dec_update_t part;
    aes_gcm_enc_dec_finalize_t tag;
    struct gcm_context_data state;
    _Alignas(64) struct gcm_key_data key;
};

static IMB_MGR *functions; /* those for this processor; stays. NULL: none that are worth it */

static void find_functions(void)
{
    const uint64_t needed = IMB_FEATURE_AESNI | IMB_FEATURE_PCLMULQDQ | IMB_FEATURE_AVX2;
    IMB_MGR *m = OSSL_PROVIDER_available(NULL, "fips") ? NULL : alloc_mb_mgr(0);
    if (!m)
        return;
    if ((m->features & needed) == needed)
        init_mb_mgr_auto(m, NULL);
    if (m->features & IMB_FEATURE_SELF_TEST_PASS)
        functions = m;
    else
        free_mb_mgr(m);
}

static void mb_begin(struct aead *a, const uint8_t *nonce, const uint8_t *header, size_t header_len)
{
    struct mb *m = container_of(a, struct mb, aead);
    m->begin(&m->key, &m->state, nonce, header, header_len);
}

static void mb_part(struct aead *a, uint8_t *to, const uint8_t *from, size_t len)
{
    struct mb *m = container_of(a, struct mb, aead);
    m->part(&m->key, &m->state, to, from, len);
}

static void mb_make_tag(struct aead *a, uint8_t *ret)
{
    struct mb *m = container_of(a, struct mb, aead);
    m->tag(&m->key, &m->state, ret, AEAD_TAG_BYTES);
}

static bool mb_check_tag(struct aead *a, const uint8_t *tag)
{
    uint8_t own[AEAD_TAG_BYTES];
    mb_make_tag(a, own);
    return CRYPTO_memcmp(own, tag, sizeof own) == 0;
}

static void mb_free(struct aead *a)
{
    OPENSSL_cleanse(a, sizeof(struct mb));
    free(a);
}

static struct aead *mb_new(enum aead_cipher cipher, const uint8_t *key, bool seals)
{
    static const struct library library = {mb_begin, mb_part, mb_make_tag, mb_check_tag, mb_free};
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, find_functions);
    const IMB_MGR *f = functions;
    if (!f || cipher == AEAD_CHACHA20_POLY1305)
        return NULL;
    struct mb *m = aligned_alloc(_Alignof(struct mb), sizeof *m);
    must(m);
    if (cipher == AEAD_AES_128_GCM) {
        *m = (struct mb){.begin = f->gcm128_init, .part = seals ? f->gcm128_enc_update : f->gcm128_dec_update, .tag = f->gcm128_enc_finalize};
        f->gcm128_pre(key, &m->key);
    } else {
        *m = (struct mb){.begin = f->gcm256_init, .part = seals ? f->gcm256_enc_update : f->gcm256_dec_update, .tag = f->gcm256_enc_finalize};
        f->gcm256_pre(key, &m->key);
    }
    m->aead.library = &library;
    return &m->aead;
}
#else
static struct aead *mb_new(enum aead_cipher cipher, const uint8_t *key, bool seals)
{
    return NULL;
}
#endif

/* ---- either ---- */

struct aead *aead_new(enum aead_cipher cipher, const uint8_t *key, bool seals)
{
    struct aead *a = mb_new(cipher, key, seals);
    return a ? a : evp_new(cipher, key, seals);
}

void aead_free(struct aead *a)
{
    if (a)
        a->library->free(a);
}

void aead_begin(struct aead *a, const uint8_t nonce[AEAD_NONCE_BYTES], const uint8_t *header, size_t header_len)
{
    a->library->begin(a, nonce, header, header_len);
}

void aead_part(struct aead *a, uint8_t *to, const uint8_t *from, size_t len)
{
    if (len > 0)
        a->library->part(a, to, from, len);
}

void aead_make_tag(struct aead *a, uint8_t ret[AEAD_TAG_BYTES])
{
    a->library->make_tag(a, ret);
}

bool aead_check_tag(struct aead *a, const uint8_t tag[AEAD_TAG_BYTES])
{
    return a->library->check_tag(a, tag);
}
