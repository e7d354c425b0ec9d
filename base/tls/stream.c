/* SPDX-License-Identifier: Apache-2.0 */
/* The TLS state of one connection. See base/tls/stream.h.
 *
 * OpenSSL does the handshake and frames all records. Two custom BIOs connect it to the stream's
 * buffers. Memory BIOs would cost one more copy in each direction and have no size limit. */
#include "base/tls/stream.h"

#include <errno.h>
#include <openssl/bio.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"

/* The output space that one SSL_write() may need: the data, the overhead of 32 records (a client
 * may ask for records of 512 bytes), a KeyUpdate and an alert. */
#define WRITE_ROOM (TLS_CONTENT_MAX + 2048u)
/* SSL_read() continues until it finds application data. Limit the records that it may process on
 * the way, so that a flood of KeyUpdates cannot occupy the reactor. */
#define IDLE_RECORDS_MAX 32u
/* OpenSSL reads the header and the body of a record separately. */
#define BIO_READS_MAX (2 * (IDLE_RECORDS_MAX + 1))

/* ---- the BIOs ---- */

static BIO_METHOD *source, *sink;
static pthread_once_t methods_once = PTHREAD_ONCE_INIT;

static int source_read(BIO *b, char *to, int len)
{
    struct tls_stream *t = BIO_get_data(b);
    size_t n = t->in_end - t->in_at;

    BIO_clear_retry_flags(b);
    if (n == 0) {
        BIO_set_retry_read(b);
        return -1;
    }

    /* This ends a flood of records without data. See IDLE_RECORDS_MAX. */
    if (t->ready && ++t->bio_reads > BIO_READS_MAX)
        return -1;

    if (n > (size_t)len)
        n = (size_t)len;
    memcpy(to, t->in + t->in_at, n);
    t->in_at += (uint32_t)n;
    return (int)n;
}

static long source_control(BIO *b, int what, long n, void *p)
{
    return 0;
}

static int sink_write(BIO *b, const char *from, int len)
{
    struct tls_stream *t = BIO_get_data(b);
    BIO_clear_retry_flags(b);

    if (t->out_at == t->out_end)
        t->out_at = t->out_end = 0;
    if ((size_t)len > sizeof t->out - t->out_end)
        return -1; /* data always fits (WRITE_ROOM), and no valid handshake is this long */

    memcpy(t->out + t->out_end, from, (size_t)len);
    t->out_end += (uint32_t)len;
    return len;
}

/* A flush succeeds at once, because the reactor sends the output later. */
static long sink_control(BIO *b, int what, long n, void *p)
{
    return what == BIO_CTRL_FLUSH;
}

static int bio_created(BIO *b)
{
    BIO_set_init(b, 1);
    return 1;
}

static void make_methods(void)
{
    source = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "qbd TLS input");
    sink = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "qbd TLS output");
    if (!source || !sink)
        must_fail();

    BIO_meth_set_create(source, bio_created);
    BIO_meth_set_read(source, source_read);
    BIO_meth_set_ctrl(source, source_control);

    BIO_meth_set_create(sink, bio_created);
    BIO_meth_set_write(sink, sink_write);
    BIO_meth_set_ctrl(sink, sink_control);
}

/* ---- life cycle ---- */

struct tls_stream *tls_stream_new(struct tls *tls, bool server)
{
    pthread_once(&methods_once, make_methods);

    /* Only the fields are zeroed, because the buffers need no initialization. */
    struct tls_stream *t = aligned_alloc(_Alignof(struct tls_stream), sizeof *t);
    if (!t)
        return NULL;

    memset(t, 0, offsetof(struct tls_stream, in));
    t->records_left = TLS_RECORDS_MAX;
    t->server = server;

    t->ssl = tls_session(tls, server);
    if (!t->ssl) {
        tls_stream_free(t);
        return NULL;
    }
    return t;
}

int tls_stream_open(struct tls_stream *t)
{
    BIO *in = BIO_new(source), *out = BIO_new(sink);
    if (!in || !out) {
        BIO_free(in);
        BIO_free(out);
        return -ENOMEM;
    }

    BIO_set_data(in, t);
    BIO_set_data(out, t);
    SSL_set0_rbio(t->ssl, in);
    SSL_set0_wbio(t->ssl, out);
    t->open = true;
    return 0;
}

void tls_stream_free(struct tls_stream *t)
{
    if (!t)
        return;
    SSL_free(t->ssl);
    free(t);
}

/* SSL_get_error() needs an empty error queue. Clearing the queue costs far more than checking
 * it. */
static void forget_errors(void)
{
    if (ERR_peek_error())
        ERR_clear_error();
}

/* Records why the last OpenSSL call failed. */
static void fail(struct tls_stream *t)
{
    unsigned long e = ERR_peek_error();
    int alert = ERR_GET_LIB(e) == ERR_LIB_SSL ? ERR_GET_REASON(e) - SSL_AD_REASON_OFFSET : -1;
    const char *reason = ERR_reason_error_string(e);

    t->failed = true;
    if (!t->ready) {
        tls_session_why(t->ssl, t->why, sizeof t->why);
    } else if (alert >= 0) {
        /* In TLS 1.3 a client completes its handshake before the server checks its certificate. */
        bool refused = !t->server && !t->received_data;
        snprintf(t->why, sizeof t->why, "%s: %s%s",
                 refused ? "it refused the TLS handshake" : "it ended the TLS session",
                 SSL_alert_desc_string_long(alert),
                 alert == SSL_AD_CERTIFICATE_EXPIRED ? " (check the clocks)" : "");
    } else if (t->bio_reads > BIO_READS_MAX) {
        snprintf(t->why, sizeof t->why,
                 "TLS failed: it sent more than %u records in a row without data",
                 IDLE_RECORDS_MAX);
    } else if (SSL_want_read(t->ssl) && !reason) {
        /* SSL_write() cannot proceed in the middle of a handshake message from the peer. */
        snprintf(t->why, sizeof t->why, "TLS failed: it sent an incomplete handshake message");
    } else {
        snprintf(t->why, sizeof t->why, "TLS failed: %s",
                 reason ? reason : "the output buffer is full");
    }

    ERR_clear_error();
}

/* ---- input ---- */

uint8_t *tls_stream_space(struct tls_stream *t, size_t *ret_len)
{
    assert(t->in_end - t->in_at < sizeof t->in);
    t->in_end -= t->in_at;
    memmove(t->in, t->in + t->in_at, t->in_end);
    t->in_at = 0;
    *ret_len = sizeof t->in - t->in_end;
    return t->in + t->in_end;
}

void tls_stream_came(struct tls_stream *t, size_t n)
{
    assert(n <= sizeof t->in - t->in_end);
    t->in_end += (uint32_t)n;
}

bool tls_stream_feed(struct tls_stream *t, const void *p, size_t n)
{
    if (n > sizeof t->in - t->in_end)
        return false;
    memcpy(t->in + t->in_end, p, n);
    t->in_end += (uint32_t)n;
    return true;
}

static void continue_handshake(struct tls_stream *t)
{
    ERR_clear_error();
    int r = SSL_do_handshake(t->ssl);
    if (r == 1) {
        t->ready = true;
        tls_session_identity(t->ssl, &t->identity);
    } else if (SSL_get_error(t->ssl, r) != SSL_ERROR_WANT_READ) {
        fail(t);
    }
}

size_t tls_stream_read(struct tls_stream *t, void *to, size_t len)
{
    if (!t->ready && !t->failed)
        continue_handshake(t);

    if (!t->ready || t->failed || t->ended || len == 0)
        return 0;

    size_t n;
    t->bio_reads = 0;
    forget_errors();
    if (SSL_read_ex(t->ssl, to, len, &n)) {
        t->received_data = true;
        return n;
    }

    int error = SSL_get_error(t->ssl, 0);
    if (error == SSL_ERROR_ZERO_RETURN)
        t->ended = true;
    else if (error != SSL_ERROR_WANT_READ)
        fail(t);
    return 0;
}

/* ---- output ---- */

static bool has_room(struct tls_stream *t)
{
    if (t->out_at == t->out_end)
        t->out_at = t->out_end = 0;
    return sizeof t->out - t->out_end >= WRITE_ROOM;
}

/* TLS 1.2 has no KeyUpdate. ChaCha20 needs none. */
static bool needs_key_updates(const SSL *ssl)
{
    return SSL_version(ssl) >= TLS1_3_VERSION &&
           SSL_CIPHER_get_cipher_nid(SSL_get_current_cipher(ssl)) != NID_chacha20_poly1305;
}

/* Encrypts one record. It first replaces the key if that has been used for TLS_RECORDS_MAX
 * records. */
static void write_record(struct tls_stream *t, const uint8_t *data, size_t len)
{
    bool ok = true;
    forget_errors();

    if (t->records_left == 0) {
        t->records_left = TLS_RECORDS_MAX;
        ok = !needs_key_updates(t->ssl) || SSL_key_update(t->ssl, SSL_KEY_UPDATE_NOT_REQUESTED);
    }

    t->records_left--;
    if (!ok || SSL_write(t->ssl, data, (int)len) != (int)len)
        fail(t);
}

/* Returns `len` contiguous bytes of `iov`, starting `skip` bytes into its first segment. They are
 * copied into `scratch` only if they span several segments. */
static const uint8_t *contiguous(const struct iovec *iov, size_t skip, size_t len, uint8_t *scratch)
{
    if (iov->iov_len - skip >= len)
        return (const uint8_t *)iov->iov_base + skip;
    for (size_t at = 0, n; at < len; at += n, iov++, skip = 0) {
        n = iov->iov_len - skip < len - at ? iov->iov_len - skip : len - at;
        memcpy(scratch + at, (const uint8_t *)iov->iov_base + skip, n);
    }
    return scratch;
}

/* Every record but the last is full, so small segments share a record. */
size_t tls_stream_write(struct tls_stream *t, const struct iovec *iov, unsigned n)
{
    uint8_t scratch[TLS_CONTENT_MAX];
    size_t total = 0, done = 0, skip = 0;

    for (unsigned i = 0; i < n; i++)
        total += iov[i].iov_len;

    while (done < total && t->ready && !t->failed && has_room(t)) {
        size_t len = total - done < TLS_CONTENT_MAX ? total - done : TLS_CONTENT_MAX;
        /* `skip` is the offset of the next byte from the start of *iov. */
        for (; skip >= iov->iov_len; iov++)
            skip -= iov->iov_len;
        write_record(t, contiguous(iov, skip, len, scratch), len);
        done += len;
        skip += len;
    }
    return done;
}

void tls_stream_end(struct tls_stream *t)
{
    if (!t->ready || t->failed || t->said_end)
        return;
    t->said_end = true;
    SSL_shutdown(t->ssl);
    ERR_clear_error();
}

void tls_stream_sent(struct tls_stream *t, size_t n)
{
    assert(n <= tls_stream_unsent(t));
    t->out_at += (uint32_t)n;
}
