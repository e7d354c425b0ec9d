/* SPDX-License-Identifier: Apache-2.0 */
/* Logging to stderr, in the format "2026-01-31T12:00:00.123Z name level: text". If JOURNAL_STREAM
 * is set, lines have the <N> level prefix of systemd's journal instead. Only daemons and tools log.
 * Library code returns the information for them to log. */
#ifndef QBD_BASE_LOG_LOG_H
#define QBD_BASE_LOG_LOG_H

#include "base/util/types.h"

enum log_level { LOG_ERROR = 3, LOG_WARNING = 4, LOG_INFO = 6, LOG_DEBUG = 7 };

/* Sets the name in each line, which it copies, and the most detailed level that is logged. */
void log_open(const char *name, enum log_level max);
void log_write(enum log_level level, const char *fmt, ...) PRINTF_LIKE(2, 3);
/* Sends lines to `sink` instead of stderr, for tests and the simulator. NULL restores stderr. */
void log_set_sink(void (*sink)(void *user, enum log_level level, const char *text), void *user);

/* For daemons: from now on no thread waits for stderr. Log lines, and all output to stdio's
 * `stderr` such as a failed assertion's message, go through a bounded queue to a writer thread.
 * When the queue is full, its oldest lines are dropped and counted. exit() and the signals of a
 * crash call log_flush(). Call this once, before other threads exist and after the last fork().
 * Returns 0, or -errno after logging it. */
MUST_USE int log_start_writer(void);
#define LOG_FLUSH_MS 2000u
/* Waits until the queue is written, for about LOG_FLUSH_MS at most. Call it before _exit(). It is
 * async-signal-safe. */
void log_flush(void);
/* The number of lines that were dropped from the queue, or whose write failed, since the process
 * started. */
uint64_t log_dropped_lines(void);

#define log_error(...) log_write(LOG_ERROR, __VA_ARGS__)
#define log_warning(...) log_write(LOG_WARNING, __VA_ARGS__)
#define log_info(...) log_write(LOG_INFO, __VA_ARGS__)
#define log_debug(...) log_write(LOG_DEBUG, __VA_ARGS__)

#endif
