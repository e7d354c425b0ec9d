/* One connection's TLS: records from the socket on one side, the handler's bytes on the other, and a buffer between them and the kernel
 * each way. It waits for nothing and knows no ring; the reactor's connections (uring_recv.c, uring_send.c) move the bytes.
 *
 * What always holds: nothing is sealed or opened before the handshake is over; the buffers never grow. */
#ifndef QBD_BASE_TLS_STREAM_H
#define QBD_BASE_TLS_STREAM_H

#include <sys/types.h>
#include <sys/uio.h>

#include "base/tls_record.h"

#define TLS_BUFFER_BYTES (128u << 10)
/* One key seals that many records (RFC 8446 section 5.5 wants another after 24 million: 256 GiB are little to a disk). */
#define TLS_RECORDS_MAX (1u << 24)

struct tls_stream {
    struct tls_identity identity; /* when ready */
    char why[160];                /* after a failure: what is wrong with the peer */
    bool server;
    bool ready; /* the handshake is over */
    bool failed;
    bool ended;            /* the peer said that nothing more comes */
    bool said_end;         /* we did */
    uint32_t content_max;  /* of a record that we send */
    uint32_t records_left; /* for the key that seals */
    bool open;             /* tls_stream_open() was called */
    struct ssl_st *ssl;    /* of the handshake, and of all of TLS 1.2; NULL behind a handshake of TLS 1.3: */
    struct tls_secrets secrets;
    struct tls_keys sealing, opening;
    uint32_t opened, behind; /* at in_at: data that was not taken yet, then the rest of its record */
    uint32_t update_bytes;   /* that have come of a KeyUpdate */
    uint32_t idle_records;   /* since the last one with data, of those that came together */
    bool update_due;         /* ours goes before more data */
    int kernel_fd;           /* the socket, when the kernel seals; else -1 */
    bool kernel_asked;
    enum tls_content out_type; /* then `out` holds the content of one record that is no data, of this type */
    uint32_t in_at, in_end, out_at, out_end;
    _Alignas(BLOCK_SIZE) uint8_t in[TLS_BUFFER_BYTES];
    uint8_t out[TLS_BUFFER_BYTES];
};

/* NULL: out of memory, or the credentials have nothing for that end. */
struct tls_stream *tls_stream_new(struct tls *t, bool server);
/* The socket stands: records may come and go. */
MUST_USE int tls_stream_open(struct tls_stream *t);
void tls_stream_free(struct tls_stream *t);

/* Records that have come: into the space (when all before were read), or copied; false: there are too many. */
uint8_t *tls_stream_space(struct tls_stream *t, size_t *ret_len);
void tls_stream_came(struct tls_stream *t, size_t n);
MUST_USE bool tls_stream_feed(struct tls_stream *t, const void *p, size_t n);
/* Opens records, and goes on with the handshake. How many bytes it put there; 0: more must come first, or failed, or ended.
 * What is behind them there may have been written over. */
size_t tls_stream_read(struct tls_stream *t, void *to, size_t len);

/* While no records are to be sent: the kernel seals from now on, if it is time for that and it can. */
void tls_stream_offload(struct tls_stream *t, int fd);
static inline bool tls_stream_is_offloaded(const struct tls_stream *t)
{
    return t->kernel_fd >= 0;
}
/* Of one that is: whether data may be given to the socket now (else there are records to be sent first, or it has failed), and that it took some. */
bool tls_stream_may_pass(struct tls_stream *t);
void tls_stream_passed(struct tls_stream *t, size_t n);

/* Of all others: seals as much as there is room for, and returns how many bytes that was. */
size_t tls_stream_write(struct tls_stream *t, const struct iovec *iov, unsigned n);
/* Says that nothing more comes, once. */
void tls_stream_end(struct tls_stream *t);
/* Records to be sent, and that the kernel took some. */
static inline size_t tls_stream_unsent(const struct tls_stream *t)
{
    return t->out_end - t->out_at;
}
void tls_stream_sent(struct tls_stream *t, size_t n);

#endif
