/* SPDX-License-Identifier: Apache-2.0 */
/* Finds out whether a directory can take a new file. */
#ifndef QBD_BASE_DAEMON_WRITE_CHECK_H
#define QBD_BASE_DAEMON_WRITE_CHECK_H

#include "base/util/why.h"

#define WRITE_CHECK_ADVICE                                                               \
    "Free space on that file system, repair its disk, make it writable, or correct the " \
    "directory's owner "                                                                 \
    "and mode."

#define WRITE_CHECK_LIMIT_S 20

/* Writes and syncs a file without a name, so even a crash leaves nothing behind. It blocks for up
 * to WRITE_CHECK_LIMIT_S. While an earlier write of this process hangs, it fails at once. Returns
 * 0, or -errno with a sentence in `why`. */
MUST_USE int write_check(const char *dir, struct why *why);
/* Returns the sentence for a directory whose disk has exceeded the limit. */
struct why write_check_describe_hang(const char *dir);

#endif
