/* SPDX-License-Identifier: Apache-2.0 */
/* Fits text for people into the width of a terminal. A file or a pipe has no width, so programs
 * always get every column, and each row or message on one line. */
#ifndef QBD_TOOLS_LIB_COMMON_TERMINAL_H
#define QBD_TOOLS_LIB_COMMON_TERMINAL_H

#include <stdio.h>

#include "base/util/types.h"

/* If it is set, a terminal is treated like a pipe. */
extern bool terminal_is_wide;

/* The members of the option_row for --wide. Each command that prints a table has it. */
#define TERMINAL_WIDE_OPTION                                                 \
    "wide", NULL, "Do not fit the output to the terminal: show all columns", \
        .flag = &terminal_is_wide

/* Returns the number of characters in a line of `f`, or SIZE_MAX if there is no limit. */
size_t terminal_width(FILE *f);
/* Prints a text, and breaks its long lines at spaces. The cursor is in column `at`, and a broken
 * line continues in column `indent`. A word or a `quoted command` is never broken, so that the user
 * can copy it. */
void terminal_wrap(FILE *f, size_t at, size_t indent, const char *fmt, ...) PRINTF_LIKE(4, 5);

#endif
