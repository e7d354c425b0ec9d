/* SPDX-License-Identifier: Apache-2.0 */
/* The address book: the daemons of the cluster, its principals, and the shared settings.
 *
 * Each process has one book, and all its threads may use it. Lookups therefore copy an entry.
 * Entries are never deleted, so an index stays valid. An address is only a hint: a peer proves its
 * identity in HELLO, and the log of a group decides who its members are. */
#ifndef QBD_BASE_RPC_BOOK_H
#define QBD_BASE_RPC_BOOK_H

#include "base/proto/cluster.h"

#define LEASE_DEFAULT_MS 2000u
#define BOOK_NODES_MAX 65536u

struct book;

/* Returns an empty book with default settings. It aborts if there is no memory. */
struct book *book_new(const struct uuid *cluster);
void book_free(struct book *b); /* Accepts NULL. */
const struct uuid *book_cluster(const struct book *b);
/* Returns a hash of the contents. It takes no lock, so a timer may poll it to notice changes. */
uint64_t book_digest(const struct book *b);

/* Adds a node, or replaces an entry with a lower version. A removal replaces any entry and is
 * final. Returns true if the book has changed. */
bool book_merge(struct book *b, const struct node *n);
/* Adds or replaces the entry of this process's own daemon, and chooses its version. Returns true
 * if the book has changed. */
bool book_publish(struct book *b, const struct node *self);
/* Marks a node as removed, if the book has it. */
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

/* Discovery marks the book while it may lack the removal of a host (book_review.h). */
void book_set_outdated(struct book *b, bool outdated);
bool book_is_outdated(const struct book *b);

struct cluster_settings book_settings(const struct book *b);
/* Takes the settings if they are newer. The level never falls. */
void book_merge_settings(struct book *b, const struct cluster_settings *s);
/* Merges the settings and the nodes of a BOOK_REPLY. */
void book_merge_reply(struct book *b, const struct book_reply *reply, bool is_trusted);
/* Only managers record keys and remove nodes. Neither can be undone. */
bool book_entry_needs_manager(const struct node *n);

#endif
