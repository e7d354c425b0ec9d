/* SPDX-License-Identifier: Apache-2.0 */
/* Named locks that the commands of one host share, whichever user or container runs them.
 *
 * A lock is one byte of the directory with the host's credentials. Only users who may act for this
 * host can open that directory, so no other user can block a command. A lock needs no writable
 * disk, and leaves no file behind. */
#ifndef QBD_TOOLS_LIB_TRANSFER_HOST_LOCK_H
#define QBD_TOOLS_LIB_TRANSFER_HOST_LOCK_H

#include "base/util/types.h"

/* Returns a descriptor, or -1 with errno, which is EWOULDBLOCK if the lock is taken. The lock ends
 * when the last copy of the descriptor is closed. */
MUST_USE int host_lock_take(const char *tls_dir, const char *name_format, ...) PRINTF_LIKE(2, 3);

#endif
