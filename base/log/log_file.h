/* SPDX-License-Identifier: Apache-2.0 */
/* Limits the size of a log file. A daemon may lack the right to open or rename its log, so it drops
 * the oldest lines in place, through its own descriptor. */
#ifndef QBD_BASE_LOG_LOG_FILE_H
#define QBD_BASE_LOG_LOG_FILE_H

#include <fcntl.h>

#define LOG_FILE_MAX_BYTES (32 << 20)
#define LOG_FILE_KEPT_BYTES (8 << 20)

/* qbd opens its own logs with these flags. A shell opens a file only for writing, so a file to
 * which a user has redirected the output stays whole. */
#define LOG_FILE_FLAGS (O_RDWR | O_APPEND)

/* If the descriptor has LOG_FILE_FLAGS and its file is above the limit, this drops all but the
 * newest whole lines. It also loses the lines that other processes append meanwhile. */
void log_file_trim(int fd);

#endif
