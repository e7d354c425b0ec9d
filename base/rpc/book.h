/* SPDX-License-Identifier: Apache-2.0 */
/* The address book: the daemons of the cluster, its principals, and the shared settings.
 *
 * Each process has one book, and all its threads may use it. Lookups therefore copy an entry.
 * Entries are never deleted, so an index stays valid. An address proves nothing: a peer proves its
 * identity in HELLO, and the log of a group decides who its members are.
 *
 * Keys, removals and settings are records. They cannot be taken back, so the book refuses them
 * while its gate is not open (docs/internals/trust.md, R4). */
#ifndef QBD_BASE_RPC_BOOK_H
#define QBD_BASE_RPC_BOOK_H

#include "base/proto/cluster.h"
#include "base/rpc/book_gate.h"

#define LEASE_DEFAULT_MS 2000u
#define BOOK_NODES_MAX 65536u

struct book;

/* Returns an empty book with default settings. It aborts if there is no memory. */
struct book *book_new(const struct uuid *cluster);
void book_free(struct book *b); /* Accepts NULL. */
const struct uuid *book_cluster(const struct book *b);
/* Returns a hash of the contents. It takes no lock, so a timer may poll it to notice changes. */
uint64_t book_digest(const struct book *b);
/* The digest is the sum of this hash over the settings and all nodes. */
uint64_t book_hash(const void *p, size_t len);
struct book_gate *book_gate(const struct book *b); /* It lives as long as the book. */

/* Returns a hash of the set of removed keys, or 0 if there are none. */
uint32_t book_removals(const struct book *b);
/* The same for the book's file. A book without a call of book_note_saved() counts as saved. */
uint32_t book_saved_removals(const struct book *b);
void book_note_saved(struct book *b, uint32_t removals);

/* The origin of an entry. Without the first two flags, the higher version of an address wins. */
enum book_flag {
    BOOK_HEARSAY = 1,  /* Another address of a known daemon becomes only a hint (R5). */
    BOOK_OWN_WORD = 2, /* The daemon itself has sent the entry, so its version does not matter. */
    BOOK_VERIFIED = 4, /* It comes from a book poll or from this host, and passes any gate. */
};

/* Adds or replaces an entry. A removal replaces any entry and is final. Returns true if the book
 * has changed. */
bool book_take(struct book *b, const struct node *n, unsigned flags);
/* Takes the settings and all entries of another book. */
void book_take_all(struct book *b, const struct book *from, unsigned flags);
/* The same as book_take() without flags. */
bool book_merge(struct book *b, const struct node *n);
/* Adds or replaces the entry of this process's own daemon, and chooses its version. Returns true
 * if the book has changed. */
bool book_publish(struct book *b, const struct node *self);
/* Marks a node as removed, if the book has it. The caller has checked the gate. */
void book_remove(struct book *b, const struct uuid *identity);

/* These functions return false if there is no such node. */

/* Finds a node by its identity, or a disk by the identity of one of its members. */
bool book_find(const struct book *b, const struct uuid *identity, struct node *ret);
/* Finds the daemon with this name and the highest version that is not removed. */
bool book_find_name(const struct book *b, const char *name, struct node *ret);
/* Iterates over the nodes with this role that are not removed. Start with *cursor = 0. */
bool book_next(const struct book *b, enum node_role role, uint32_t *cursor, struct node *ret);
/* Gets any node, even a removed one. */
bool book_get(const struct book *b, uint32_t index, struct node *ret);
uint32_t book_size(const struct book *b);
/* Returns true if the host has nodes, and all of them are removed. */
bool book_host_is_removed(const struct book *b, const char *host);
/* Returns true if the book lists this identity as removed. An unknown one is not removed. */
bool book_is_removed(const struct book *b, const struct uuid *identity);

struct cluster_settings book_settings(const struct book *b);
/* Returns true if NBD clients must use TLS. It takes no lock. */
bool book_requires_tls(const struct book *b);
/* Returns true if data connections between hosts keep TLS after HELLO. It takes no lock. */
bool book_encrypts_data(const struct book *b);
/* Takes the settings if they are newer. The level never falls. */
void book_merge_settings(struct book *b, const struct cluster_settings *s);

#endif
