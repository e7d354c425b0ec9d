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

/* Finds a program of the system in PATH, or else in the sbin directories. A name with a slash is
 * taken as it is. Returns 0, or -1 with the command that installs the program in `why`. */
MUST_USE int program_search(const char *name, char path[PATH_MAX], struct why *why);

/* Runs a program that program_search() finds, and waits for it. Returns its exit status, or -1 if
 * it did not start or was killed. `why` always has the outcome and the start of the output. */
MUST_USE int program_run(const char *const argv[], struct why *why);
/* Does the same with `input` as the program's standard input, which is in no file system. */
MUST_USE int program_feed(const char *const argv[], const void *input, size_t len, struct why *why);
/* Runs a program in the same way, and returns true if its status is 0. `output` then has as much of
 * its output and its errors as fits into `cap` bytes, without the final newline. */
MUST_USE bool program_read(const char *const argv[], char *output, size_t cap);

/* Closes a descriptor. It also waits until no child that is just starting has a copy of it, so that
 * a device that was opened with O_EXCL is free afterwards. */
void program_close(int fd);

/* Process 1 of a container inherits each process whose parent has ended. This reaps the dead ones.
 */
void program_reap_inherited(void);

#endif
