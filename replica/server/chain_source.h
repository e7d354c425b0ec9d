/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The passing voter's part of chained writes (docs/internals/chained-writes.md). It answers the
 * PULLs of chain_pull.c.
 *
 * Invariants:
 * - An entry is passed on when it arrives, so this replica's disk does not delay it.
 * - Only a voter of the group gets an entry, and only one that it has asked for.
 * - A PULL that cannot be served gets no reply. Its sender's time limit covers that case too.
 */
#ifndef QBD_REPLICA_SERVER_CHAIN_SOURCE_H
#define QBD_REPLICA_SERVER_CHAIN_SOURCE_H

#include "replica/group/group.h"

/* Answers a PULL now, or when its entry arrives. */
void chain_source_serve(struct caller *c, const struct msg *m);
/* Call it for the entry of each ACCEPT when it arrives. The caller keeps its reference. */
void chain_source_offer(struct replica_group *g, struct entry *e);

#endif
