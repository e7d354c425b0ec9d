/* SPDX-License-Identifier: Apache-2.0 */
/* Frames carry messages over connections (docs/internals/formats.md#wire).
 *
 * A frame consists of a fixed header, a body of header.body_len bytes and a payload of
 * header.payload_len bytes. The header and the body each have a CRC32C. The payload consists of
 * whole blocks whose CRCs are in the body; the front end computes those once. A received frame is
 * untrusted until the functions here have validated it. */
#ifndef QBD_BASE_WIRE_WIRE_H
#define QBD_BASE_WIRE_WIRE_H

#include "base/io/shared_pool.h"
#include "base/proto/msg.h"
#include "base/util/version.h"

#define WIRE_MAGIC 0x31444251u        /* "QBD1" */
#define WIRE_MAGIC_PACKED 0x50444251u /* "QBDP" */
#define WIRE_PAYLOAD_MAX ENTRY_MAX_BYTES
#define WIRE_LINKS_MAX 16384u /* on one connection */

struct wire_header {
    uint32_t magic;
    uint32_t header_crc; /* computed over this header with header_crc = 0 */
    uint16_t type;
    /* The number of a link, or 0 for the connection itself. A link is a virtual connection for one
     * group (docs/internals/load.md). */
    uint16_t link;
    uint32_t body_len;
    uint32_t payload_len;
    uint32_t body_crc;
    uint64_t cookie;
    uint64_t group;
    uint8_t target[16];
    uint64_t ballot_round; /* the ballot's counter */
    uint8_t ballot_proposer[16];
};
static_assert(sizeof(struct wire_header) == 80, "wire_header has no padding");
static_assert(sizeof(struct wire_header) + WIRE_BODY_MAX <= CONN_WINDOW,
              "header and body are seen whole in the window");

/* Queues a message on c. The payload is that of the message's entry if it has one, and otherwise
 * data_payload. It is shared by reference, not copied. */
void wire_send(struct conn *c, const struct msg *m, const struct segment *data_payload,
               unsigned n_data_payload);

/* A connection that carries frames. It installs its own conn_handler, and is embedded in its
 * owner's struct. */
struct wire_peer;

struct wire_handler {
    /* Called when an outgoing connection is established. It should send HELLO. */
    void (*on_open)(struct wire_peer *p);
    /* Called when a frame's header has arrived; the rest of the frame may still be missing. May be
     * NULL. Returns true to continue, or false after calling one of these functions:
     * - wire_peer_move(): the new reactor reads the whole frame.
     * - wire_peer_pause(): the frame starts again after the pause.
     * - wire_peer_close(). */
    bool (*on_header)(struct wire_peer *p, const struct wire_header *h);
    /* Called for each validated message. To keep the entry of an ACCEPT, VALUE or CATCHUP_ENTRY,
     * call entry_ref(). If verify_payload is set, the entry's payload has been verified against its
     * CRCs. `payload` has the blocks of a DATA or BLOCKS_REPLY, and is NULL otherwise. To keep it,
     * call buf_ref(). On a link, a REFUSED takes the place of a message with a damaged payload. */
    void (*on_msg)(struct wire_peer *p, const struct msg *m, struct buf *payload);
    /* Supplies the buffer for the len payload bytes of a DATA or BLOCKS_REPLY. Returns a buffer
     * with cap >= len and hands over one reference, or returns NULL to have a buffer allocated. May
     * be NULL. */
    struct buf *(*payload_buf)(struct wire_peer *p, const struct msg *m, uint32_t len);
    /* Called when wire_peer_has_room() has become true. May be NULL. */
    void (*on_room)(struct wire_peer *p);
    /* Called when the connection has closed. If the peer violated the protocol, `reason` describes
     * the violation. Otherwise `reason` is conn.why, usually NULL, and err is as in conn_handler.
     * p->conn is NULL from now on. */
    void (*on_closed)(struct wire_peer *p, int err, const char *reason);
};

struct wire_peer {
    struct conn *conn;
    const struct wire_handler *handler;
    void *user;
    bool verify_payload; /* the owner may set this at any time */
    /* While the owner has this set, a frame that needs a memory allocation is a violation. */
    bool pending_conn;
    /* The remaining fields are private to wire.c. */
    bool paused, closing, refusing;
    struct wire_header header;
    bool have_header;
    struct buf *body;
    struct buf *payload;
    struct shared_pool *shared;
    const char *violation;
    struct msg msg;
    void (*moved)(struct wire_peer *p);
};

/* Takes over an accepted connection. `p` and `h` must stay valid until on_closed. */
void wire_peer_accept(struct wire_peer *p, struct conn *c, const struct wire_handler *h,
                      void *user);
/* Does the same for a new outgoing connection. Returns 0, or an error of io_connect(), after which
 * no callback follows. */
MUST_USE int wire_peer_connect(struct wire_peer *p, struct reactor *r, const char *address,
                               const struct wire_handler *h, void *user);
/* Queues a message. Does nothing if the connection is closed. */
void wire_peer_send(struct wire_peer *p, const struct msg *m);
/* Returns true if few bytes are unsent. Queued bytes cannot be overtaken, so a sender of blocks
 * should otherwise wait for on_room. */
bool wire_peer_has_room(struct wire_peer *p);
/* Lets the peer send blocks in shared memory, if the connection has that. It must be plain. */
void wire_peer_receive_shared(struct wire_peer *p);
/* Returns a buffer whose contents can reach the peer without a copy, or NULL. */
MUST_USE struct buf *wire_peer_alloc_shared(struct wire_peer *p, uint32_t len);
/* Hands such a buffer to the peer, and returns the shared_slot of the DATA that must follow. The
 * caller must not touch the contents afterwards. Returns 0 for any other buffer. */
uint16_t wire_peer_share(struct wire_peer *p, const struct buf *b);
/* Moves the connection and p to another reactor, as conn_move() does. Call it from on_header. p
 * must not be used until fn(p) is called, once, in the loop of `to`. */
void wire_peer_move(struct wire_peer *p, struct reactor *to, void (*fn)(struct wire_peer *p));
/* Closes the connection. The only further callback is on_closed, in a later iteration. Does nothing
 * if the connection is already closed. */
void wire_peer_close(struct wire_peer *p);
/* Like conn_recv_pause(), but takes effect at once: after a call from on_msg, no further message is
 * delivered. */
void wire_peer_pause(struct wire_peer *p, bool on);
/* Returns true if the next message has its payload buffer and waits only for the peer's bytes. */
static inline bool wire_peer_awaits_payload(const struct wire_peer *p)
{
    return p->payload && !p->paused;
}
/* Returns the header of a frame that has arrived only in part, or NULL. */
static inline const struct wire_header *wire_peer_partial_frame(const struct wire_peer *p)
{
    return p->have_header ? &p->header : NULL;
}
/* Sends REFUSED with the formatted reason, then closes the connection. If the peer does not read,
 * wire_peer_close() ends the wait. */
void wire_peer_refuse(struct wire_peer *p, const char *fmt, ...) PRINTF_LIKE(2, 3);
/* Does the same with a code of base/rpc/refusal.h. */
void wire_peer_refuse_with(struct wire_peer *p, uint64_t code, const char *reason);

/* Checks a peer's HELLO against its certificate. A manager's host may have any role, a storage host
 * any but ROLE_MANAGER, and a client host none. Returns NULL if they match or if there is no TLS
 * (who is NULL), and otherwise a sentence about the mismatch. */
const char *wire_check_identity(const struct tls_identity *who, const struct msg *hello);

/* The following functions work without a connection, for tests and fuzzers.
 *
 * wire_encode() writes the header and the body, but not the payload, and returns their length in
 * bytes. `to` must be aligned to 8 bytes, and have room for wire_frame_bound() bytes. */
size_t wire_encode(const struct msg *m, uint32_t payload_len, uint8_t *to);
/* Returns an upper bound in bytes for m's header and body. */
size_t wire_frame_bound(const struct msg *m);
/* Checks the magic number, the CRC and the bounds. Returns NULL or a description of the error. */
const char *wire_check_header(const struct wire_header *h);
/* Returns true for the types whose bodies are mostly zeroes, and are sent in packed frames. */
static inline bool wire_may_pack(uint16_t type)
{
    return type == MSG_INVENTORY_REPLY;
}
/* Copies a result of wire_encode() to `to`, and packs it unless that would make it longer. Returns
 * the new length in bytes. */
size_t wire_pack(const uint8_t *frame, uint8_t *to);
/* Restores and checks the header of a frame with WIRE_MAGIC_PACKED, and writes its original body to
 * `to`, which has WIRE_BODY_MAX bytes. Returns NULL or a description of the error. */
const char *wire_unpack(struct wire_header *h, const uint8_t *body, uint8_t *to);
/* Checks the body's CRC and decodes the body. h must have passed wire_check_header(). `body` must
 * be aligned to 8 bytes, and *ret points into it afterwards. Returns NULL or a description of the
 * error.
 *
 * If the message has an entry (wire_msg_entry), the entry is allocated in the arena regardless of
 * its limit. It has no payload yet, and the caller owns its only reference. */
const char *wire_decode(struct arena *a, const struct wire_header *h, const uint8_t *body,
                        struct msg *ret);
/* Returns the shared_slot of a DATA, and 0 for any other message. */
static inline uint16_t wire_shared_slot(const struct msg *m)
{
    return m->type == MSG_DATA ? m->u.data.shared_slot : 0;
}
/* Returns the entry that a VALUE, ACCEPT, CHAINED, CATCHUP_ENTRY or PULLED carries, or NULL. */
struct entry *wire_msg_entry(const struct msg *m);
/* The same, but only if the message also carries the entry's payload. */
const struct entry *wire_payload_entry(const struct msg *m);
/* Returns a received message as if it named this group or key. The result is m or `copy`. It also
 * changes the message's entry, which must have no other user yet. */
const struct msg *wire_msg_with_group(const struct msg *m, uint64_t group, struct msg *copy);
/* Returns the name of a message type, such as "ACCEPT", or NULL if the type does not exist. */
const char *wire_type_name(uint16_t type);

#endif
