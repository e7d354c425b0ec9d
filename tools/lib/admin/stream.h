/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A blocking connection with a deadline, in plain text or over TLS. client.c runs its protocols on
 * it.
 */
#ifndef QBD_TOOLS_LIB_ADMIN_STREAM_H
#define QBD_TOOLS_LIB_ADMIN_STREAM_H

#include "tools/lib/common/command.h"

struct tls_identity;

struct stream {
    int fd;
    struct ssl_st *ssl;            /* NULL for plain text */
    int (*check)(struct why *why); /* If it is set, a wait calls it often, and fails with it. */
};

/* Selects the directory with the command's credentials. The files are read on first use. */
void stream_use_tls(const char *dir);
/* Reads the credentials now. Returns 0 or -1. */
MUST_USE int stream_load_tls(struct why *why);

/*
 * Connects to `address`, which is unix:PATH or HOST:PORT. This function and the next four return 0,
 * or -1 with the reason in `why`. They return by the deadline until_ms, on the clock of
 * clock_now_ms().
 */
MUST_USE int stream_open(struct stream *s, const char *address, uint64_t until_ms, struct why *why);
/* Does the same, but neither side sends IP packets of more than `mtu` bytes. 0 sets no limit. */
MUST_USE int stream_open_with_mtu(struct stream *s, const char *address, unsigned mtu,
                                  uint64_t until_ms, struct why *why);
/* Starts TLS on the stream. Stores the peer's identity in *who, unless `who` is NULL. */
MUST_USE int stream_secure(struct stream *s, uint64_t until_ms, struct tls_identity *who,
                           struct why *why);
MUST_USE int stream_send(struct stream *s, const void *p, size_t n, uint64_t until_ms,
                         struct why *why);
MUST_USE int stream_recv(struct stream *s, void *p, size_t n, uint64_t until_ms, struct why *why);
/* Returns the certificate of a secured peer, for pki_text_free(), or NULL. */
char *stream_peer_certificate(const struct stream *s);
void stream_close(struct stream *s);
/* Makes all current and future waits of streams fail at once. Safe in a signal handler. */
void stream_cancel_all(void);

#endif
