/* SPDX-License-Identifier: Apache-2.0 */
/* Stores and reads the token that another site has issued (docs/internals/mirror.md).
 *
 * From SEALED_TOKEN_LEVEL on, a record has the token without its secret, and the sealed secret
 * beside it. The addresses and keys of the other site therefore stay readable, also for a manager
 * that lacks the sealing key. */
#ifndef QBD_MANAGER_MIRROR_SITE_TOKEN_H
#define QBD_MANAGER_MIRROR_SITE_TOKEN_H

#include "base/api/join_token.h"
#include "manager/control/mirror.h"

#define SEALED_TOKEN_LEVEL 4u

/* Saves the record with this token. Fails like site_record_save(), or with -ENOKEY if the token
 * must be sealed and this manager has no key. */
MUST_USE int site_token_save(struct manager *m, const char *name, struct site_record site,
                             struct join_token token);
/* Gets the whole token. Returns false if the site does not exist, or if no key opens its secret. */
MUST_USE bool site_token_read(const struct manager *m, const struct site_record *site,
                              struct join_token *ret);
bool site_token_is_usable(const struct manager *m, const char *name);
/* Returns the names of the sites whose tokens this manager cannot read, followed by NULL. The
 * caller frees the array. The names are valid until the catalog changes. */
const char **site_token_list_unreadable(const struct manager *m);
/* Seals the tokens that were stored at a lower level. Call it while the manager leads. */
void site_token_tick(struct manager *m);

#endif
