/* SPDX-License-Identifier: Apache-2.0 */
/* The consequences of removing a key or a user
 * (docs/guide/security.md#lock-out-a-host-or-a-client).
 *
 * A record names its creator in created_by, as "host NAME" or "user NAME". For a host, it also has
 * created_by_key, which a stored record may lack. password_by works in the same way. */
#ifndef QBD_MANAGER_CONTROL_REVOCATION_H
#define QBD_MANAGER_CONTROL_REVOCATION_H

#include "base/rpc/book.h"
#include "manager/catalog/token_record.h"

struct manager;

/* Returns an empty Removal (openapi.json), to which the next two functions add. */
json_t *revocation_new(const char *name);
/* Revokes a key in the book, together with its operator keys. It deletes their tokens, and lists
 * their users and the parties that they have admitted, also in an event. The leader must then
 * register the book. */
void revocation_of_key(struct manager *m, const struct node *key, json_t *removal);
/* Does the same for a user, but leaves the user's record to the caller. */
void revocation_of_user(struct manager *m, const char *name, json_t *removal);
/* Returns true if the book has revoked a key on which the token depends. The book may have spread a
 * revocation whose changes of the catalog were lost in a crash. */
bool revocation_ends_token(const struct book *book, const struct token_record *token);

#endif
