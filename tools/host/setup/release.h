/* SPDX-License-Identifier: Apache-2.0 */
/* Gives up the drive of a disk that has left this host, and erases the disk if it was drained
 * (docs/internals/drives.md#erasing-a-disk). The disk's daemon must have stopped. Both functions
 * report their result and their failures themselves, because the other disks do not depend on it.
 */
#ifndef QBD_TOOLS_HOST_SETUP_RELEASE_H
#define QBD_TOOLS_HOST_SETUP_RELEASE_H

#include "tools/host/setup/host.h"

/* If it cannot decide or finish the erasure, the drive stays mounted for the next call. */
void release_disk(const struct host *h, const struct book *book, const struct node_config *c);
/* Only unmounts the drive, if qbd has mounted it. */
void release_drive(const struct node_config *c);

#endif
