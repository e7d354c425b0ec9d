/* SPDX-License-Identifier: Apache-2.0 */
/* Blocking operations on the files of a host's configuration. They return 0 or -errno. */
#ifndef QBD_BASE_UTIL_FILE_H
#define QBD_BASE_UTIL_FILE_H

#include <sys/types.h>

#include "base/util/types.h"

/* Replaces dir/name atomically and durably. The file never has wider permissions than `mode`. Root
 * gives a private file to the owner of the directory, because a daemon's user must be able to read
 * it. */
MUST_USE int file_replace(const char *dir, const char *name, mode_t mode, const char *format, ...)
    PRINTF_LIKE(4, 5);
/* Makes the creation and the renaming of a directory's entries durable. */
MUST_USE int file_sync_dir(const char *path);

#endif
