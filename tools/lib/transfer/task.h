/* SPDX-License-Identifier: Apache-2.0 */
/* The threads, the rate limit, the progress and the interruption of a backup command. A process
 * runs one such command, so this state is global. */
#ifndef QBD_TOOLS_LIB_TRANSFER_TASK_H
#define QBD_TOOLS_LIB_TRANSFER_TASK_H

#include "tools/lib/common/command.h"

#define TASK_THREADS 8u

enum progress_style { PROGRESS_NONE, PROGRESS_TEXT, PROGRESS_JSON };

/* From now on, the first SIGINT, SIGTERM or SIGHUP only makes task_check() fail, so that the
 * command can clean up. A second one ends the process. A rate of 0 means no limit. */
void task_begin(enum progress_style style, uint64_t rate_bytes_per_s);
/* Ends the process with the signal that has interrupted it, if there is one. */
void task_end(void);

/* Returns -1 after a signal, or if another thread of task_run() has failed. Every long wait must
 * call it several times a second. */
MUST_USE int task_check(struct why *why);
/* While this is on, a cleanup can run although a signal has arrived before. */
void task_ignore_signal(bool on);
/* Turns that on for a cleanup that need not succeed. After this time, the signal counts again. */
void task_ignore_signal_for(uint64_t ms);
MUST_USE int task_sleep(uint64_t ms, struct why *why);
/* Sleeps before another attempt. It tells the user the reason now and then, once the attempts have
 * failed for some seconds since began_ms. */
MUST_USE int task_retry_after(uint64_t ms, uint64_t began_ms, const char *reason, struct why *why);
/* Waits until the rate limit allows these bytes. */
MUST_USE int task_pace(uint64_t bytes, struct why *why);

/* `thread` is below TASK_THREADS. No two calls with the same value run at the same time. */
typedef int task_step(void *user, uint64_t i, unsigned thread, struct why *why);
/* Calls `step` for each i below n, on several threads. Returns 0, or -1 with the first failure. */
MUST_USE int task_run(uint64_t n, task_step *step, void *user, struct why *why);

/* Makes task_run() show its progress on stderr until these bytes are done. `verb` is a word such as
 * "restored". UINT64_MAX stands for an unknown total. */
void task_expect(const char *verb, uint64_t total_bytes);
/* Reports progress, which may be 0 bytes. With PROGRESS_JSON, only this call prints a line, so that
 * the reader can tell a slow command from one that is stuck. */
void task_advance(uint64_t bytes);

#endif
