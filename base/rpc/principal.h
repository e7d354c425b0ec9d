/* SPDX-License-Identifier: Apache-2.0 */
/* The recorded hosts and NBD clients of a cluster (docs/reference/tls.md#recorded-keys).
 *
 * The CA's signature alone admits no peer. The address book must also have an entry with the
 * certificate's name, role and key. Removing that entry therefore revokes the certificate. */
#ifndef QBD_BASE_RPC_PRINCIPAL_H
#define QBD_BASE_RPC_PRINCIPAL_H

#include "base/proto/writer_lock.h"
#include "base/rpc/book.h"
#include "base/tls/tls.h"

/* Returns the role whose certificates have this organizational unit (OU), or PRINCIPAL_NONE. */
enum principal_role principal_role_of(const char *unit);
const char *principal_role_name(enum principal_role role); /* That OU, or "". */

/* Returns an entry without a host and without dates. The key determines its identity. */
struct node principal_make(const char *name, enum principal_role role,
                           const struct pki_digest *key);
/* Finds the entry of a key, even a removed one. An operator key is removed with its host's key. */
bool principal_find(const struct book *b, const struct pki_digest *key, struct node *ret);
/* Iterates over the entries that are not removed, without the operator keys. Start with *cursor =
 * 0. */
bool principal_next(const struct book *b, uint32_t *cursor, struct node *ret);
/* Finds the present key of the host with this name. */
bool principal_find_host(const struct book *b, const char *name, struct node *ret);
/* Like writer_whole_name(), but it also finds a client that the list admits only with `all`. */
struct writer_name principal_writer_name(const struct book *b, const struct label *label,
                                         const struct writer *writer);
/* Returns the whole name of the writer whose lock is in force, or "". */
struct writer_name principal_locked_writer(const struct book *b, const struct label *label);
/* Returns true if the host runs a manager, or is about to start its first. A demoted host keeps the
 * role of its entry. */
bool principal_runs_manager(const struct book *b, const struct node *host);
/* Returns true for the daemons that end with the host's key. Its disks outlive it. */
bool principal_owns_daemon(const struct node *host, const struct node *n);
/* Returns true if a volume's client list also limits which storage hosts may write. The writers of
 * a shared volume have no token of their own, so only the list can fence one of them. */
bool principal_list_limits_storage(const struct book *b, const char *list);

/* An operator key is a second key of a storage host, which only root and the manager can read
 * (docs/internals/hardening.md#the-operator-key). Its entry has the role storage. In place of a
 * rack, it has the identity of the host's key. It has no expiry until the host has installed it. */
struct node principal_make_operator(const struct node *host, const struct pki_digest *key);
bool principal_is_operator(const struct node *n);
bool principal_is_operator_of(const struct node *n, const struct node *host);
/* Iterates over the operator keys of a host's key, including the removed ones. */
bool principal_next_operator(const struct book *b, const struct node *host, uint32_t *cursor,
                             struct node *ret);
/* Returns true if the key has the role operator in the API. The key of a storage host loses that
 * role for good when the host installs an operator key. */
bool principal_may_operate(const struct book *b, const struct pki_digest *key);

/* Returns NULL if the book admits the certificate, and otherwise a static phrase about its holder.
 * It does not look at dates. `who` is NULL in the simulator, which has no TLS. */
MUST_USE const char *principal_check(const struct book *b, const struct tls_identity *who);
/* The same for an open connection. It is cheap enough for every message, because *digest remembers
 * the last book that has admitted the certificate. */
MUST_USE const char *principal_recheck(const struct book *b, const struct tls_identity *who,
                                       uint64_t *digest);

#endif
