/* SPDX-License-Identifier: Apache-2.0 */
/* Runs other programs. Any thread may call these functions. */
#ifndef QBD_TOOLS_LIB_COMMON_PROGRAM_H
#define QBD_TOOLS_LIB_COMMON_PROGRAM_H

#include <limits.h>

#include "base/util/why.h"

/*
 * Finds a qbd program in `dir`, or in the directory of the running executable if `dir` is NULL.
 * Returns 0 or -1.
 */
MUST_USE int program_find(const char *dir, const char *name, char path[PATH_MAX], struct why *why);
/* Finds a file of qbd. `name` is relative to the directory of the running executable. */
MUST_USE int program_find_file(const char *name, char path[PATH_MAX], struct why *why);

/* Runs a program from PATH, and waits for it. Returns its exit status, or -1 if it did not start or
 * was killed. `why` always has the outcome and the start of the output. */
MUST_USE int program_run(const char *const argv[], struct why *why);
/* Does the same with `input` as the program's standard input, which is in no file system. */
MUST_USE int program_feed(const char *const argv[], const void *input, size_t len, struct why *why);

/* Closes a descriptor. It also waits until no child that is just starting has a copy of it, so that
 * a device that was opened with O_EXCL is free afterwards. */
void program_close(int fd);

/* Process 1 of a container inherits all orphans. This reaps those that have ended.
 */
void program_reap_orphans(void);

#endif
