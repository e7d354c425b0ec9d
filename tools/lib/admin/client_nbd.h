/* SPDX-License-Identifier: Apache-2.0 */
/* A blocking client for the handshake of NBD. It does the least that proves that a volume is being
 * served. A function that takes `why` stores the reason for a failure there. */
#ifndef QBD_TOOLS_LIB_ADMIN_CLIENT_NBD_H
#define QBD_TOOLS_LIB_ADMIN_CLIENT_NBD_H

#include "base/proto/msg.h"
#include "base/rpc/book.h"
#include "tools/lib/admin/stream.h"

#define NBD_EXPORT_BYTES 256u /* The limit for a volume's name with its options. */

struct nbd_export {
    uint64_t size_bytes;
    uint16_t flags; /* NBD's transmission flags */
    uint32_t sector_bytes;
    struct rate_limit limit;       /* All zero if the volume has none. */
    char name[2 * NAME_MAX_BYTES]; /* Its present name, or "" if the server has sent none. */
};

/*
 * Connects to the socket of an attachment and completes the NBD handshake with NBD_OPT_GO, within
 * timeout_ms in total. Returns a blocking socket without timeouts that is ready for requests. The
 * caller owns it. Returns -1 on failure, with the server's error message if there is one.
 * `mark` is that of a device of nbd-client, or 0 for the attachment's own device.
 */
MUST_USE int client_nbd_open(const char *address, uint64_t mark, unsigned timeout_ms,
                             struct nbd_export *ret, struct why *why);
/*
 * Asks that socket about its volume with NBD_OPT_INFO. It connects if s->fd is -1, and keeps the
 * connection for the next call. Returns 0, or -1 after closing the connection.
 */
MUST_USE int client_nbd_ask(struct stream *s, const char *address, unsigned timeout_ms,
                            struct nbd_export *ret, struct why *why);
/* Asks that socket once, for the volume's name in place of its limit. Returns 0 or -1. */
MUST_USE int client_nbd_ask_name(const char *address, unsigned timeout_ms, struct nbd_export *ret,
                                 struct why *why);
/* Sends NBD_CMD_DISC and closes the socket. */
void client_nbd_leave(int fd);
/*
 * Tests whether the holder of the volume accepts an NBD connection at `address`. Uses TLS.
 * Returns 0 or -1.
 */
MUST_USE int client_nbd_probe(const char *address, const char *volume, unsigned timeout_ms,
                              struct why *why);
/* Returns the certificate of the NBD server on a new stream, for pki_text_free(). Returns NULL
 * unless the book records its key as that of a storage host. */
char *client_nbd_fetch_certificate(struct stream *s, const struct book *book, uint64_t until_ms,
                                   struct why *why);
/* Asks the front end on a new stream for the entries of the managers and of their hosts' keys, and
 * merges them into `to`. `keys` has the server's key. Returns 0, or -1 after it has merged some.
 */
MUST_USE int client_nbd_fetch_managers(struct stream *s, const struct book *keys, uint64_t until_ms,
                                       struct book *to, struct why *why);
/* Tests whether an NBD server receives PROBE_BYTES over a new stream. It opens no volume, and ends
 * the handshake. Returns 0 or -1. */
MUST_USE int client_nbd_send_padding(struct stream *s, uint64_t until_ms, struct why *why);
/*
 * Writes the NBD URI of an export to `buf`. `address` has the syntax of --listen. `certificates` is
 * the directory of the client's TLS certificates, or NULL for no TLS.
 */
void client_nbd_uri(const char *address, const char *export, const char *certificates, char *buf,
                    size_t cap);

#endif
