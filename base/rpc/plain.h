/* SPDX-License-Identifier: Apache-2.0 */
/* Decides which connections leave TLS after HELLO, and what they may carry
 * (docs/internals/tls.md#plain-connections).
 *
 * Only a data connection can become plain. That is a connection to a replica for the logs and the
 * blocks of volumes. Its HELLO has an offer in place of a group. The replica agrees by repeating
 * the offer in its own HELLO. */
#ifndef QBD_BASE_RPC_PLAIN_H
#define QBD_BASE_RPC_PLAIN_H

#include "base/rpc/hello.h"

/* Any other offer is the conn.local_id of a local socket. */
#define PLAIN_OFFER_NONE 0u
#define PLAIN_OFFER_NETWORK 1u

#define PLAIN_SETTING_CHANGED "the setting encrypt-data has changed, so a new connection follows"
#define PLAIN_FORBIDDEN "it sent a message that needs TLS on an unencrypted connection"

/* Returns the offer that this end would make or accept now. It is cheap enough for each message. */
static inline uint64_t plain_offer(const struct book *book, const struct conn *c)
{
    if (c->is_local)
        return c->local_id;
    return book_encrypts_data(book) ? PLAIN_OFFER_NONE : PLAIN_OFFER_NETWORK;
}

/* Returns true if a plain connection may deliver this message. The receiver must also refuse it if
 * its group is a catalog. */
bool plain_may_carry(const struct msg *m);

/* Writes the address of the local socket of the disk that listens on `address`. */
void plain_local_address(const struct uuid *disk, const char *address, char ret[ADDRESS_MAX_BYTES]);

#endif
