/* SPDX-License-Identifier: Apache-2.0 */
/* The TLS state of one connection: an OpenSSL session between two buffers of encrypted bytes.
 *
 * This module does no I/O and never waits. The reactor (base/uring/recv.c, base/uring/send.c)
 * receives into the input buffer and sends from the output buffer. A stream may move to another
 * thread between calls.
 *
 * Invariants: no application data is read or written before the handshake is complete, and the
 * buffers never grow. */
#ifndef QBD_BASE_TLS_STREAM_H
#define QBD_BASE_TLS_STREAM_H

#include <sys/types.h>
#include <sys/uio.h>

#include "base/tls/tls.h"

#define TLS_BUFFER_BYTES (128u << 10)
/* The most application data that one record holds. */
#define TLS_CONTENT_MAX 16384u
/* An AES key is replaced after this many records (256 GiB). RFC 8446 section 5.5 allows about
 * 24 million, and OpenSSL 3.0 does not enforce that limit. */
#define TLS_RECORDS_MAX (1u << 24)

struct tls_stream {
    struct ssl_st *ssl;
    struct tls_identity identity; /* valid once `ready` is set */
    char why[160];                /* the cause of the failure, once `failed` is set */
    bool server;
    bool open;                /* tls_stream_open() was called */
    bool ready;               /* the handshake is complete */
    bool failed;              /* final; the output buffer may still hold an alert for the peer */
    bool ended;               /* the peer sent close_notify */
    bool said_end;            /* we sent close_notify */
    bool received_data;       /* the peer has sent application data */
    uint32_t records_left;    /* until the sending key is replaced */
    uint32_t bio_reads;       /* by OpenSSL, in the current call of tls_stream_read() */
    uint32_t in_at, in_end;   /* the bytes of `in` that OpenSSL has not read yet */
    uint32_t out_at, out_end; /* the bytes of `out` that are not sent yet */
    /* An alignment to a page would cost each idle connection two more pages. */
    _Alignas(64) uint8_t in[TLS_BUFFER_BYTES];
    uint8_t out[TLS_BUFFER_BYTES];
};

/* Returns NULL if memory is short or if `t` has no credentials for that role. */
struct tls_stream *tls_stream_new(struct tls *t, bool server);
/* Call this once the socket is connected, before reading or writing. Returns 0 or -ENOMEM. */
MUST_USE int tls_stream_open(struct tls_stream *t);
/* Accepts NULL. */
void tls_stream_free(struct tls_stream *t);

/* Returns the free part of the input buffer. Call it only after tls_stream_read() has consumed
 * the earlier input, then report the number of received bytes with tls_stream_came(). */
uint8_t *tls_stream_space(struct tls_stream *t, size_t *ret_len);
void tls_stream_came(struct tls_stream *t, size_t n);
/* Copies received bytes into the input buffer. Returns false if they do not fit. */
MUST_USE bool tls_stream_feed(struct tls_stream *t, const void *p, size_t n);
/* Continues the handshake, then decrypts up to `len` bytes and returns their number. A result of
 * 0 means that more input is needed, unless `failed` or `ended` is set. May produce output. */
size_t tls_stream_read(struct tls_stream *t, void *to, size_t len);

/* Encrypts as much of `iov` as fits into the output buffer. Returns the number of bytes consumed,
 * which is 0 until the handshake is complete. Check `failed` afterwards. */
size_t tls_stream_write(struct tls_stream *t, const struct iovec *iov, unsigned n);
/* Appends close_notify to the output. Further calls do nothing. */
void tls_stream_end(struct tls_stream *t);
/* The number of encrypted bytes that wait at `out + out_at`. */
static inline size_t tls_stream_unsent(const struct tls_stream *t)
{
    return t->out_end - t->out_at;
}
/* Reports that the socket accepted the first `n` of those bytes. */
void tls_stream_sent(struct tls_stream *t, size_t n);

#endif
