/* SPDX-License-Identifier: Apache-2.0 */
/* The directory FILE.partial-XXXXXX, in which an export writes FILE until it is complete.
 *
 * The export locks a file in it that names its machine. The lock ends with the process, so a later
 * export on that machine can tell that the directory is abandoned. */
#ifndef QBD_TOOLS_LIB_TRANSFER_PARTIAL_H
#define QBD_TOOLS_LIB_TRANSFER_PARTIAL_H

/* Marks a new directory, and removes the abandoned ones beside it. Returns the lock, or -1 if the
 * file system has no locks. The directory can then still be used. */
int partial_lock(const char *directory);
/* Closes the lock, and removes the directory unless it still has the image. */
void partial_release(const char *directory, int lock_fd);

#endif
