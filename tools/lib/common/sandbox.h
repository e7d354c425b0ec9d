/* SPDX-License-Identifier: Apache-2.0 */
/* Runs a program that parses an untrusted file (docs/internals/hardening.md#disk-images).
 *
 * The program can open only that file and the system's libraries. It has no capabilities and no
 * environment, and can reach neither the network nor another process. Any user may start it. */
#ifndef QBD_TOOLS_LIB_COMMON_SANDBOX_H
#define QBD_TOOLS_LIB_COMMON_SANDBOX_H

#include <sys/types.h>

#include "base/process/child.h"
#include "base/util/why.h"

#define SANDBOX_FILE "/proc/self/fd/4" /* The program's path for the file. */
/* The exit status if the program could not be started. */
#define SANDBOX_FAILED CHILD_NOT_STARTED

/* Unless the program may write, its output to a file is cut at this length. */
#define SANDBOX_OUTPUT_MAX_BYTES (4u << 20)

/* The caller keeps its descriptors. */
struct sandbox {
    int file;
    bool writes;     /* The program may change the file. */
    bool reads_all;  /* It may also read every file that the caller may read. */
    const char *dir; /* Its working directory, or NULL. */
    int output, errors;
    int listener; /* A socket that it gets as from systemd's socket activation, or 0. */
    /* Its limits, or 0 for none. An allocation beyond the first fails, and the second ends the
     * program with SIGXCPU. A lower limit of the caller stays. */
    uint64_t memory_bytes, cpu_s;
};

/* Returns false if the kernel has no Landlock. The program can then open all files of its user. */
bool sandbox_limits_files(void);
/* Starts a program from PATH. Returns its process id, for which the caller waits, or -1. */
MUST_USE pid_t sandbox_start(const struct sandbox *s, const char *const argv[], struct why *why);

#endif
