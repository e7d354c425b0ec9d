/* SPDX-License-Identifier: Apache-2.0 */
/* The bounded queue between the threads that log and the one thread that writes to stderr. Only
 * log.c uses it. */
#ifndef QBD_BASE_LOG_LOG_QUEUE_H
#define QBD_BASE_LOG_LOG_QUEUE_H

#include "base/util/types.h"

#define LOG_LINE_MAX_BYTES 2048u
#define LOG_QUEUE_BYTES (256u << 10)

/* Formats the line that reports `count` dropped lines, with its newline. Returns its length. */
typedef size_t log_notice_fn(char line[LOG_LINE_MAX_BYTES], uint64_t count);

/* Starts the writer thread. Returns 0 or -errno. */
MUST_USE int log_queue_start(log_notice_fn *format_notice);
/* Writes len <= LOG_LINE_MAX_BYTES bytes with one write(2): through the queue after
 * log_queue_start(), directly before it. */
void log_queue_put(const char *line, size_t len);

#endif
