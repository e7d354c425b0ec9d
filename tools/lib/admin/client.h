/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The client that tools use to talk to daemons. It blocks, sends one request at a time and has a
 * time limit. base/wire/wire.h defines the frames. The NBD handshake is the smallest that proves
 * that a volume is being served.
 *
 * A function that takes `why` stores the reason for a failure there.
 */
#ifndef QBD_TOOLS_LIB_ADMIN_CLIENT_H
#define QBD_TOOLS_LIB_ADMIN_CLIENT_H

#include "base/proto/msg.h"
#include "base/rpc/book.h"
#include "base/rpc/refusal.h"
#include "tools/lib/admin/stream.h"

#include <jansson.h>

struct client {
    struct stream stream;
    struct arena *arena;
    /* The body of the last reply. The pointers in the decoded reply point into this buffer. */
    uint8_t *body;
    struct uuid target;
    unsigned timeout_ms;
    /*
     * The deadline of the current operation, on the clock of clock_now_ms(). A daemon cannot extend
     * it by sending its reply slowly.
     */
    uint64_t until_ms;
    enum refusal_code refusal; /* Of the last REFUSED. It stays valid after client_close(). */
};

/*
 * Connects to a daemon and exchanges HELLO messages, within timeout_ms in total. `target` is the
 * replica's identity, or zero for a front end. Returns 0 or -1. After success, the caller must call
 * client_close.
 */
MUST_USE int client_open(struct client *c, const char *address, const struct book *book,
                         const struct uuid *target, unsigned timeout_ms, struct why *why);
/*
 * Sends `m` and waits for the reply that has the type `answer` and the same cookie, within the
 * client's timeout_ms in total. Pointers in *ret are valid until the next call. Returns 0 or -1.
 */
MUST_USE int client_call(struct client *c, const struct msg *m, enum msg_type answer,
                         struct msg *ret, struct why *why);
void client_close(struct client *c);

/* The single steps, for a caller that opens c->stream and sets c->target and c->until_ms itself.
 * All steps share that deadline. client_greet() closes the stream if it fails. */
MUST_USE int client_greet(struct client *c, const char *address, const struct book *book,
                          struct why *why);
MUST_USE int client_continue(struct client *c, const struct msg *m, enum msg_type answer,
                             struct msg *ret, struct why *why);
json_t *client_ask_status(struct client *c, uint64_t group, struct why *why);

/*
 * Returns the STATUS of the daemon at `address` as a JSON object, or NULL. The caller owns the
 * reference. Takes at most timeout_ms in total, plus the time to resolve a host name. If `group`
 * is not 0, a replica lists only that group.
 */
json_t *client_status(const char *address, const struct book *book, const struct uuid *target,
                      uint64_t group, unsigned timeout_ms, struct why *why);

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
