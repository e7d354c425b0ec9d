/* SPDX-License-Identifier: Apache-2.0 */
/* Gives up the drive of a disk that has left this host, and erases the disk if it was drained
 * (docs/internals/drives.md#erasing-a-disk). The disk's daemon must have stopped. The functions
 * report their result and their failures themselves, because the other disks do not depend on it.
 */
#ifndef QBD_TOOLS_HOST_SETUP_RELEASE_H
#define QBD_TOOLS_HOST_SETUP_RELEASE_H

#include "tools/host/setup/host.h"

/* If it cannot decide or finish the erasure, the drive stays mounted for the next call. */
void release_disk(const struct host *h, const struct book *book, const struct node_config *c);
/* Erases nothing, because the host can no longer ask the leader. It prints the command for that,
 * and unmounts the drive if qbd has mounted it. */
void release_disk_of_removed_host(const struct host *h, const struct book *book,
                                  const struct node_config *c);
/* Waits until the running daemons have saved the leader's address book, or says that they have not.
 */
void release_learn_removals(const struct host *h, const struct book *book);

#endif
