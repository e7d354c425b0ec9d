/* See tls_record.h. What always holds: a sequence number is used once under a key; nothing of a record is looked at, but for its header,
 * before its tag was found good. */
#include "base/tls_record.h"

#include <openssl/hmac.h>
#include <openssl/ssl.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/error.h"

/* ---- keys ---- */

static const EVP_MD *hash_of(const struct tls_keys *k)
{
    return k->cipher == AEAD_AES_256_GCM ? EVP_sha384() : EVP_sha256();
}

static size_t secret_bytes(const struct tls_keys *k)
{
    return (size_t)EVP_MD_get_size(hash_of(k));
}

/* HKDF-Expand-Label without a context (section 7.1). One block of the hash is enough. */
static void expand(const struct tls_keys *k, const char *label, uint8_t *to, size_t len)
{
    uint8_t block[EVP_MAX_MD_SIZE], info[32] = {0, (uint8_t)len};
    int n = snprintf((char *)info + 3, sizeof info - 5, "tls13 %s", label);
    info[2] = (uint8_t)n;
    info[3 + n + 1] = 1; /* the block's number; the context's length, 0, stands before it */
    if (!HMAC(hash_of(k), k->secret, (int)secret_bytes(k), info, 3 + (size_t)n + 2, block, NULL))
        error_out_of_memory();
    memcpy(to, block, len);
    OPENSSL_cleanse(block, sizeof block);
}

static void derive(struct tls_keys *k)
{
    expand(k, "key", k->key, aead_key_bytes(k->cipher));
    expand(k, "iv", k->iv, sizeof k->iv);
    k->sequence = 0;
    aead_free(k->aead);
    k->aead = aead_new(k->cipher, k->key, k->seals);
}

static void take(SSL *ssl, const struct tls_secret *secret, bool seals, struct tls_keys *ret)
{
    int nid = SSL_CIPHER_get_cipher_nid(SSL_get_current_cipher(ssl));
    assert(nid == NID_aes_128_gcm || nid == NID_aes_256_gcm || nid == NID_chacha20_poly1305); /* no other is offered */
    *ret = (struct tls_keys){.seals = seals};
    ret->cipher = nid == NID_aes_128_gcm ? AEAD_AES_128_GCM : nid == NID_aes_256_gcm ? AEAD_AES_256_GCM : AEAD_CHACHA20_POLY1305;
    assert(secret->len == secret_bytes(ret));
    memcpy(ret->secret, secret->bytes, secret->len);
    derive(ret);
}

bool tls_keys_take(SSL *ssl, struct tls_secrets *secrets, struct tls_keys *ret_sealing, struct tls_keys *ret_opening)
{
    if (SSL_version(ssl) != TLS1_3_VERSION)
        return false;
    /* A ticket would have been the first record under these keys; what was read ahead would be lost. */
    assert(SSL_is_init_finished(ssl) && SSL_get_num_tickets(ssl) == 0 && !SSL_get_read_ahead(ssl));
    bool server = SSL_is_server(ssl);
    take(ssl, server ? &secrets->server : &secrets->client, true, ret_sealing);
    take(ssl, server ? &secrets->client : &secrets->server, false, ret_opening);
    OPENSSL_cleanse(secrets, sizeof *secrets);
    return true;
}

void tls_keys_update(struct tls_keys *k)
{
    expand(k, "traffic upd", k->secret, secret_bytes(k));
    derive(k);
}

void tls_keys_wipe(struct tls_keys *k)
{
    aead_free(k->aead);
    OPENSSL_cleanse(k, sizeof *k);
}

/* ---- records ---- */

/* The nonce is the sequence number over the end of the iv (section 5.3). */
static void begin(struct tls_keys *k, const uint8_t *header)
{
    uint8_t nonce[AEAD_NONCE_BYTES];
    memcpy(nonce, k->iv, sizeof nonce);
    for (unsigned i = 0; i < sizeof k->sequence; i++)
        nonce[sizeof nonce - 1 - i] ^= (uint8_t)(k->sequence >> 8 * i);
    k->sequence++;
    aead_begin(k->aead, nonce, header, TLS_HEADER_BYTES);
}

void tls_record_seal(struct tls_keys *k, uint8_t *record, enum tls_content type, const struct iovec *iov, size_t skip, size_t len)
{
    assert(k->seals && len <= TLS_CONTENT_MAX);
    size_t body = len + TLS_RECORD_OVERHEAD - TLS_HEADER_BYTES;
    const uint8_t header[TLS_HEADER_BYTES] = {TLS_CONTENT_DATA, 3, 3, (uint8_t)(body >> 8), (uint8_t)body};
    uint8_t *to = mempcpy(record, header, sizeof header);
    begin(k, record);
    for (; len > 0; iov++, skip = 0) {
        size_t n = iov->iov_len - skip < len ? iov->iov_len - skip : len;
        aead_part(k->aead, to, (const uint8_t *)iov->iov_base + skip, n);
        to += n;
        len -= n;
    }
    *to = (uint8_t)type;
    aead_part(k->aead, to, to, 1);
    aead_make_tag(k->aead, to + 1);
}

int tls_record_bytes(const uint8_t header[TLS_HEADER_BYTES])
{
    unsigned bytes = TLS_HEADER_BYTES + ((unsigned)header[3] << 8 | header[4]);
    if (header[0] != TLS_CONTENT_DATA)
        return -TLS_UNEXPECTED_MESSAGE;
    if (bytes < TLS_RECORD_OVERHEAD)
        return -TLS_BAD_RECORD_MAC;
    return bytes > TLS_CONTENT_MAX + TLS_RECORD_OVERHEAD ? -TLS_RECORD_OVERFLOW : (int)bytes; /* padding counts (section 5.4) */
}

int tls_record_open(struct tls_keys *k, const uint8_t *record, uint8_t *to, uint8_t *ret_type)
{
    int bytes = tls_record_bytes(record);
    assert(!k->seals && bytes > 0);
    const uint8_t *from = record + TLS_HEADER_BYTES;
    size_t len = (size_t)bytes - TLS_RECORD_OVERHEAD;
    uint8_t type;
    begin(k, record);
    aead_part(k->aead, to, from, len);
    aead_part(k->aead, &type, from + len, 1);
    if (!aead_check_tag(k->aead, from + len + 1))
        return -TLS_BAD_RECORD_MAC;
    while (type == 0 && len > 0) /* padding */
        type = to[--len];
    *ret_type = type;
    return (int)len;
}
