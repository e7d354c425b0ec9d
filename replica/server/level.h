/* SPDX-License-Identifier: Apache-2.0 */
/* A replica's part in format levels (docs/guide/upgrade.md). The disk notes the cluster's level in
 * its superblock, so that an older build refuses the disk even without a manager. */
#ifndef QBD_REPLICA_SERVER_LEVEL_H
#define QBD_REPLICA_SERVER_LEVEL_H

#include "replica/group/group.h"

void level_init(struct replica *r);
void level_free(struct replica *r);

/* Returns true if the superblock durably has this level. Otherwise it starts to write the level,
 * if this build supports it. Data of a level may be stored only after this has returned true. */
bool level_note(struct replica *r, unsigned level);
/* Returns false if the member's label, or a label in the message, is above this build's level. */
bool level_admits(const struct replica_group *g, const struct msg *m);

#endif
