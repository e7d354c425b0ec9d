/* SPDX-License-Identifier: Apache-2.0 */
/* Finds out whether a directory can take a new file. */
#ifndef QBD_BASE_DAEMON_WRITE_CHECK_H
#define QBD_BASE_DAEMON_WRITE_CHECK_H

#include "base/util/why.h"

#define WRITE_CHECK_ADVICE                                                                      \
    "Free space on that file system, make it writable again, or correct the directory's owner " \
    "and mode."

/* Writes and syncs a file without a name, so even a crash leaves nothing behind. It blocks. Returns
 * 0, or -errno with a sentence in `why`. */
MUST_USE int write_check(const char *dir, struct why *why);

#endif
