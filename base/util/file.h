/* SPDX-License-Identifier: Apache-2.0 */
/* Blocking operations on small files. A result of type int is 0 or -errno. */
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
/* Reads the start of a small file, such as one in /proc, without its final newline. Returns false
 * with an empty text and with errno, which is ENODATA for an empty file. */
bool file_read_text(char *text, size_t size, const char *path_format, ...) PRINTF_LIKE(3, 4);
/* Raises this process's limit of open files as far as the system allows. */
void file_raise_limit(void);

#define BOOT_ID_PATH "/proc/sys/kernel/random/boot_id"

#endif
