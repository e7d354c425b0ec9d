/* SPDX-License-Identifier: Apache-2.0 */
/* A command that changes something and does not succeed tells the operator one of three outcomes:
 * nothing was changed, the change may still take effect, or the change is in effect and a later
 * step failed. It also names a command that is safe to repeat. */
#ifndef QBD_TOOLS_LIB_COMMON_OUTCOME_H
#define QBD_TOOLS_LIB_COMMON_OUTCOME_H

#include "tools/lib/common/command.h"

/*
 * From now on, SIGINT and SIGTERM print "qbd: interrupted; TEXT" before they end the process. Call
 * it before the step that makes the text true. A later call replaces the text. Use it only in
 * commands that have one thread and no signal handlers of their own.
 */
void outcome_if_interrupted(const char *fmt, ...) PRINTF_LIKE(1, 2);

/*
 * Flushes stdout and remembers the errno of a failure for outcome_check_stdout. Returns false if
 * any write to stdout has failed.
 */
bool outcome_flush_stdout(void);
/* A handler for on_exit(3). If a write to stdout has failed, it reports that and turns exit status
 * 0 into 1. */
void outcome_check_stdout(int exit_status, void *unused);

#endif
