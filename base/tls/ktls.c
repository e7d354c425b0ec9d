/* SPDX-License-Identifier: Apache-2.0 */
/* Derives the keys of a TLS 1.3 connection and gives them to the kernel. See base/tls/ktls.h. */
#include "base/tls/ktls.h"

#include <errno.h>
#include <linux/tls.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <openssl/core_names.h>
#include <openssl/kdf.h>
#include <openssl/params.h>

/* HKDF-Expand-Label with an empty context (RFC 8446 section 7.1). */
static bool expand_label(struct tls_secret *secret, char *label, uint8_t *to, size_t len)
{
    char digest[] = "SHA256", mode[] = "EXPAND_ONLY", prefix[] = "tls13 ";
    const OSSL_PARAM params[] = {
        OSSL_PARAM_construct_utf8_string(OSSL_KDF_PARAM_DIGEST, digest, 0),
        OSSL_PARAM_construct_utf8_string(OSSL_KDF_PARAM_MODE, mode, 0),
        OSSL_PARAM_construct_octet_string(OSSL_KDF_PARAM_KEY, secret->bytes, secret->len),
        OSSL_PARAM_construct_octet_string(OSSL_KDF_PARAM_PREFIX, prefix, strlen(prefix)),
        OSSL_PARAM_construct_octet_string(OSSL_KDF_PARAM_LABEL, label, strlen(label)),
        OSSL_PARAM_construct_end(),
    };
    EVP_KDF *kdf = EVP_KDF_fetch(NULL, OSSL_KDF_NAME_TLS1_3_KDF, NULL);
    EVP_KDF_CTX *ctx = EVP_KDF_CTX_new(kdf);
    bool ok = ctx && EVP_KDF_derive(ctx, to, len, params) == 1;
    EVP_KDF_CTX_free(ctx);
    EVP_KDF_free(kdf);
    return ok;
}

/* `direction` is TLS_TX or TLS_RX. The record sequence number starts at 0. */
static int give_key(int fd, int direction, struct tls_secret secret)
{
    struct tls12_crypto_info_chacha20_poly1305 c = {
        .info = {TLS_1_3_VERSION, TLS_CIPHER_CHACHA20_POLY1305}};
    char key[] = "key", iv[] = "iv";
    int err = -EINVAL;
    if (secret.len > 0 && expand_label(&secret, key, c.key, sizeof c.key) &&
        expand_label(&secret, iv, c.iv, sizeof c.iv))
        err = setsockopt(fd, SOL_TLS, direction, &c, sizeof c) < 0 ? -errno : 0;
    explicit_bzero(&c, sizeof c);
    explicit_bzero(&secret, sizeof secret);
    return err;
}

int tls_kernel_give(int fd, const struct tls_secrets *secrets)
{
    if (setsockopt(fd, IPPROTO_TCP, TCP_ULP, "tls", sizeof "tls") < 0)
        return -errno;
    int err = give_key(fd, TLS_TX, secrets->client);
    return err ? err : give_key(fd, TLS_RX, secrets->server);
}
