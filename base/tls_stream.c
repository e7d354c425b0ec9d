/* One connection's TLS: see tls_stream.h. Records come into `in` and go from `out`: those of the handshake and of TLS 1.2 by OpenSSL,
 * the others by tls_record.h. Sections are those of RFC 8446. */
#include "base/tls_stream.h"

#include <errno.h>
#include <openssl/bio.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/error.h"
#include "base/tls_kernel.h"

#define RECORD_ROOM (TLS_CONTENT_MAX + 256u) /* for a record of any cipher, with a KeyUpdate and an alert */
#define IDLE_RECORDS_MAX 32u                 /* at once: they cost time, and no limit on requests sees them */

enum { ALERT_WARNING = 1, ALERT_FATAL = 2 };
static const uint8_t key_update[] = {24, 0, 0, 1, 0}; /* type, length, and whether the peer is to do the same */

/* ---- between OpenSSL and the buffers ---- */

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
        return -1; /* no handshake is that long */
    memcpy(t->out + t->out_end, from, (size_t)len);
    t->out_end += (uint32_t)len;
    return len;
}

/* The owner sends them. */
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
    source = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "records that came");
    sink = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "records to be sent");
    if (!source || !sink)
        error_out_of_memory();
    BIO_meth_set_create(source, bio_created);
    BIO_meth_set_read(source, source_read);
    BIO_meth_set_ctrl(source, source_control);
    BIO_meth_set_create(sink, bio_created);
    BIO_meth_set_write(sink, sink_write);
    BIO_meth_set_ctrl(sink, sink_control);
}

/* ---- beginning and end ---- */

struct tls_stream *tls_stream_new(struct tls *tls, bool server)
{
    pthread_once(&methods_once, make_methods);
    struct tls_stream *t = aligned_alloc(BLOCK_SIZE, sizeof *t); /* the buffers are touched as they are used */
    if (!t)
        return NULL;
    memset(t, 0, offsetof(struct tls_stream, in));
    t->records_left = TLS_RECORDS_MAX;
    t->server = server;
    t->kernel_fd = -1;
    t->ssl = tls_session(tls, server);
    if (!t->ssl || !tls_session_want_secrets(t->ssl, &t->secrets)) {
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
    OPENSSL_cleanse(&t->secrets, sizeof t->secrets);
    tls_keys_wipe(&t->sealing);
    tls_keys_wipe(&t->opening);
    free(t);
}

static void fail(struct tls_stream *t)
{
    t->failed = true;
    tls_session_why(t->ssl, t->why, sizeof t->why);
}

/* ---- records that are no data ---- */

static void seal(struct tls_stream *t, enum tls_content type, const struct iovec *iov, size_t skip, size_t len)
{
    assert(!tls_stream_is_offloaded(t) && len + TLS_RECORD_OVERHEAD <= sizeof t->out - t->out_end);
    tls_record_seal(&t->sealing, t->out + t->out_end, type, iov, skip, len);
    t->out_end += (uint32_t)len + TLS_RECORD_OVERHEAD;
}

static void say(struct tls_stream *t, enum tls_content type, const uint8_t *content, uint32_t len)
{
    if (!tls_stream_is_offloaded(t)) {
        seal(t, type, &(struct iovec){(void *)(uintptr_t)content, len}, 0, len);
    } else if (tls_stream_unsent(t) == 0) { /* else it is an alert, and the end of the connection has to do */
        memcpy(t->out, content, len);
        t->out_at = 0;
        t->out_end = len;
        t->out_type = type;
    }
}

static void refuse(struct tls_stream *t, enum tls_alert alert)
{
    t->failed = true;
    snprintf(t->why, sizeof t->why, "TLS failed: %s", SSL_alert_desc_string_long(alert));
    if (!t->said_end)
        say(t, TLS_CONTENT_ALERT, (const uint8_t[]){ALERT_FATAL, (uint8_t)alert}, 2);
}

/* Section 6. A server's verdict on our certificate comes so, before anything else: our part of the handshake was over. */
static void on_alert(struct tls_stream *t, const uint8_t *content, size_t len)
{
    if (len != 2) {
        refuse(t, TLS_DECODE_ERROR);
    } else if (content[1] == TLS_CLOSE_NOTIFY) {
        t->ended = true;
    } else if (content[1] != TLS_USER_CANCELED) {
        bool verdict = !t->server && t->opening.sequence == 1;
        t->failed = true;
        snprintf(t->why, sizeof t->why, "%s: %s", verdict ? "it refuses us in the TLS handshake" : "it ends TLS", SSL_alert_desc_string_long(content[1]));
    }
}

/* A KeyUpdate (section 4.6.3), maybe in parts, with nothing behind it. There is no other: servers that we connect to are ours, and give no tickets. */
static void on_handshake(struct tls_stream *t, const uint8_t *content, size_t len)
{
    size_t left = sizeof key_update - t->update_bytes;
    if (len == 0 || len > left || memcmp(content, key_update + t->update_bytes, len - (len == left)) != 0) {
        refuse(t, TLS_UNEXPECTED_MESSAGE);
    } else if (len < left) {
        t->update_bytes += (uint32_t)len;
    } else if (content[len - 1] > 1) {
        refuse(t, TLS_ILLEGAL_PARAMETER);
    } else {
        t->update_bytes = 0;
        t->update_due |= content[len - 1];
        tls_keys_update(&t->opening);
    }
}

/* ---- records that come ---- */

uint8_t *tls_stream_space(struct tls_stream *t, size_t *ret_len)
{
    assert(t->in_end - t->in_at < RECORD_ROOM);
    t->in_end -= t->in_at;
    memmove(t->in, t->in + t->in_at, t->in_end); /* the beginning of a record */
    t->in_at = 0;
    *ret_len = sizeof t->in - t->in_end;
    return t->in + t->in_end;
}

void tls_stream_came(struct tls_stream *t, size_t n)
{
    assert(n <= sizeof t->in - t->in_end);
    t->idle_records = 0;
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

/* A client may have asked for small records (RFC 6066 section 4). */
static uint32_t content_max(const SSL *ssl)
{
    uint8_t asked = SSL_SESSION_get_max_fragment_length(SSL_get_session(ssl));
    return asked >= TLSEXT_max_fragment_length_512 && asked <= TLSEXT_max_fragment_length_4096 ? 256u << asked : TLS_CONTENT_MAX;
}

static void shake_hands(struct tls_stream *t)
{
    ERR_clear_error();
    int r = SSL_do_handshake(t->ssl);
    if (r == 1) {
        t->ready = true;
        t->content_max = content_max(t->ssl);
        tls_session_identity(t->ssl, &t->identity);
        if (tls_keys_take(t->ssl, &t->secrets, &t->sealing, &t->opening)) {
            SSL_free(t->ssl);
            t->ssl = NULL;
        }
    } else if (SSL_get_error(t->ssl, r) != SSL_ERROR_WANT_READ) {
        fail(t);
    }
}

static size_t read_by_openssl(struct tls_stream *t, void *to, size_t len)
{
    size_t n = 0;
    ERR_clear_error();
    if (SSL_read_ex(t->ssl, to, len, &n))
        return n;
    int why = SSL_get_error(t->ssl, 0);
    if (why == SSL_ERROR_ZERO_RETURN)
        t->ended = true;
    else if (why != SSL_ERROR_WANT_READ)
        fail(t);
    return 0;
}

/* The length of the next record when all of it is there, else 0. */
static uint32_t whole_record(struct tls_stream *t)
{
    uint32_t have = t->in_end - t->in_at;
    int bytes = have < TLS_HEADER_BYTES ? 0 : tls_record_bytes(t->in + t->in_at);
    if (bytes < 0)
        refuse(t, (enum tls_alert)(-bytes));
    return bytes > 0 && (uint32_t)bytes <= have ? (uint32_t)bytes : 0;
}

/* Returns how much data it had. */
static uint32_t open_record(struct tls_stream *t, uint8_t *to)
{
    uint8_t type;
    int len = tls_record_open(&t->opening, t->in + t->in_at, to, &type);
    if (len < 0) {
        refuse(t, (enum tls_alert)(-len));
        return 0;
    }
    t->idle_records = type == TLS_CONTENT_DATA && len > 0 ? 0 : t->idle_records + 1;
    bool may_come = t->idle_records <= IDLE_RECORDS_MAX && (t->update_bytes == 0 || type == TLS_CONTENT_HANDSHAKE);
    if (may_come && type == TLS_CONTENT_DATA)
        return (uint32_t)len;
    if (may_come && type == TLS_CONTENT_ALERT)
        on_alert(t, to, (size_t)len);
    else if (may_come && type == TLS_CONTENT_HANDSHAKE)
        on_handshake(t, to, (size_t)len);
    else
        refuse(t, TLS_UNEXPECTED_MESSAGE);
    return 0;
}

static size_t take_opened(struct tls_stream *t, uint8_t *to, size_t len)
{
    uint32_t n = len < t->opened ? (uint32_t)len : t->opened;
    memcpy(to, t->in + t->in_at, n);
    t->opened -= n;
    t->in_at += n + (t->opened ? 0 : t->behind);
    return n;
}

/* One record's data: opened at `to` when there is room for it, else where it is. */
static size_t read_record(struct tls_stream *t, uint8_t *to, size_t len)
{
    size_t n = t->opened ? take_opened(t, to, len) : 0;
    for (uint32_t bytes; n == 0 && !t->failed && !t->ended && (bytes = whole_record(t));) {
        if (bytes - TLS_RECORD_OVERHEAD <= len) {
            n = open_record(t, to);
            t->in_at += bytes;
        } else {
            t->opened = open_record(t, t->in + t->in_at + TLS_HEADER_BYTES);
            t->behind = bytes - TLS_HEADER_BYTES - t->opened;
            t->in_at += TLS_HEADER_BYTES;
            n = take_opened(t, to, len);
        }
    }
    return n;
}

size_t tls_stream_read(struct tls_stream *t, void *to, size_t len)
{
    if (!t->ready && !t->failed)
        shake_hands(t);
    if (!t->ready || t->failed || t->ended || len == 0)
        return 0;
    return t->ssl ? read_by_openssl(t, to, len) : read_record(t, to, len);
}

/* ---- records to be sent ---- */

static bool has_room(struct tls_stream *t)
{
    if (t->out_at == t->out_end)
        t->out_at = t->out_end = 0;
    return sizeof t->out - t->out_end >= RECORD_ROOM;
}

/* ChaCha20's keys don't wear out, and the kernel's nbd driver relies on that (tools/stream.c). */
static void wear(struct tls_stream *t, size_t records)
{
    t->records_left -= records < t->records_left ? (uint32_t)records : t->records_left;
    t->update_due |= t->records_left == 0 && t->sealing.cipher != AEAD_CHACHA20_POLY1305;
}

/* Before more data. The kernel gets the new key when it has sealed the news with the old one. */
static void update_key(struct tls_stream *t)
{
    say(t, TLS_CONTENT_HANDSHAKE, key_update, sizeof key_update);
    tls_keys_update(&t->sealing);
    t->records_left = TLS_RECORDS_MAX;
    t->update_due = false;
}

static void write_record(struct tls_stream *t, const struct iovec *iov, size_t skip, size_t len)
{
    if (t->update_due)
        update_key(t);
    seal(t, TLS_CONTENT_DATA, iov, skip, len);
    wear(t, 1);
}

static void write_by_openssl(struct tls_stream *t, const struct iovec *iov, size_t skip, size_t len)
{
    uint8_t gathered[TLS_CONTENT_MAX];
    const uint8_t *from = iov->iov_len - skip >= len ? (const uint8_t *)iov->iov_base + skip : gathered;
    for (size_t at = 0, n; from == gathered && at < len; at += n, iov++, skip = 0) {
        n = iov->iov_len - skip < len - at ? iov->iov_len - skip : len - at;
        memcpy(gathered + at, (const uint8_t *)iov->iov_base + skip, n);
    }
    size_t done;
    ERR_clear_error();
    if (!SSL_write_ex(t->ssl, from, len, &done) || done != len)
        fail(t);
}

/* Small segments share a record. */
size_t tls_stream_write(struct tls_stream *t, const struct iovec *iov, unsigned n)
{
    size_t total = 0, done = 0, skip = 0; /* skip: of iov[0] */
    for (unsigned i = 0; i < n; i++)
        total += iov[i].iov_len;
    while (done < total && t->ready && !t->failed && has_room(t)) {
        size_t len = total - done < t->content_max ? total - done : t->content_max;
        for (; skip >= iov->iov_len; iov++)
            skip -= iov->iov_len;
        (t->ssl ? write_by_openssl : write_record)(t, iov, skip, len);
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
    if (t->ssl) {
        SSL_shutdown(t->ssl);
        ERR_clear_error();
    } else {
        say(t, TLS_CONTENT_ALERT, (const uint8_t[]){ALERT_WARNING, TLS_CLOSE_NOTIFY}, 2);
    }
}

void tls_stream_sent(struct tls_stream *t, size_t n)
{
    assert(n <= tls_stream_unsent(t));
    t->out_at += (uint32_t)n;
    if (t->out_type != TLS_CONTENT_HANDSHAKE || tls_stream_unsent(t) > 0)
        return;
    t->out_type = TLS_CONTENT_DATA;
    int err = tls_kernel_give(t->kernel_fd, &t->sealing);
    if (err < 0) {
        t->failed = true;
        snprintf(t->why, sizeof t->why, "TLS failed: the kernel takes no new key: %s", strerror(-err));
    }
}

/* ---- sealed by the kernel ---- */

void tls_stream_offload(struct tls_stream *t, int fd)
{
    assert(tls_stream_unsent(t) == 0);
    if (t->kernel_asked || t->ssl)
        return;
    t->kernel_asked = true;
    if (t->content_max == TLS_CONTENT_MAX && tls_kernel_updates_keys() && tls_kernel_give(fd, &t->sealing) == 0)
        t->kernel_fd = fd;
}

bool tls_stream_may_pass(struct tls_stream *t)
{
    if (t->update_due && !t->failed && tls_stream_unsent(t) == 0)
        update_key(t);
    return !t->failed && tls_stream_unsent(t) == 0;
}

void tls_stream_passed(struct tls_stream *t, size_t n)
{
    wear(t, (n + TLS_CONTENT_MAX - 1) / TLS_CONTENT_MAX);
}
