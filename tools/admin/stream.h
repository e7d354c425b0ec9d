/* SPDX-License-Identifier: Apache-2.0 */
/* A blocking connection with a time limit, plain or over TLS: what client.c says its protocols on.
 */
#ifndef QBD_TOOLS_ADMIN_STREAM_H
#define QBD_TOOLS_ADMIN_STREAM_H

#include "tools/common/cli.h"

struct tls_identity;

struct stream {
    int fd;
    struct ssl_st *ssl; /* NULL: plain text */
};

/* Whose credentials the command uses from now on: DIR/qbd of a configuration's `tls`, or none ("").
 * Read when they are needed first. */
void stream_use_tls(const char *dir);
bool stream_has_tls(void);
/* Reads them now, for whoever may have no disk to read from later. 0 or -1. */
MUST_USE int stream_load_tls(struct why *why);
/* Reads them again; those from before stay when that fails. */
MUST_USE int stream_renew_tls(struct why *why);

/* The text for a result of getaddrinfo. Call it at once: it may need errno. */
const char *stream_resolve_error(int gai_error);

/* All of these: 0 or -1, within until_ms (now_ms()'s clock). */
MUST_USE int stream_open(struct stream *s, const char *address, uint64_t until_ms, struct why *why);
/* TLS from here on; who (or NULL) is filled in with whom it reached. */
MUST_USE int stream_secure(struct stream *s, uint64_t until_ms, struct tls_identity *who,
                           struct why *why);
/* The same, but it is the kernel that speaks TLS on s->fd from then on, whoever uses that. Over TCP
 * alone. */
MUST_USE int stream_secure_in_kernel(struct stream *s, uint64_t until_ms, struct why *why);
MUST_USE int stream_send(struct stream *s, const void *p, size_t n, uint64_t until_ms,
                         struct why *why);
MUST_USE int stream_recv(struct stream *s, void *p, size_t n, uint64_t until_ms, struct why *why);
void stream_close(struct stream *s);
/* For a signal handler: what any of them waits for has no time left from now on. */
void stream_give_up(void);

#endif
