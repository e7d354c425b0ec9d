/* SPDX-License-Identifier: Apache-2.0 */
/* Builds the commands that a message suggests. An operator pastes them into a shell, often as root,
 * so a path or a name must stay one word and must never run. tests/lint/check_commands requires
 * that each command with a variable text comes from here. */
#ifndef QBD_BASE_UTIL_SHELL_H
#define QBD_BASE_UTIL_SHELL_H

#include <stdarg.h>

#include "base/util/types.h"

#define SHELL_COMMAND_BYTES 2048

struct shell_command {
    char s[SHELL_COMMAND_BYTES];
};

/* Formats a command, and quotes the text of each %s if a shell would change it. The only other
 * conversion is PRIu64. A text that does not fit becomes "...", because a cut path would name
 * another file. Use the result within one expression:
 *
 *     why_set(why, "run %s first", shell_command("swapoff %s", path).s) */
struct shell_command shell_command(const char *format, ...) PRINTF_LIKE(1, 2);
/* These add further words in the same way. The format begins with a space. */
void shell_append(struct shell_command *command, const char *format, ...) PRINTF_LIKE(2, 3);
void shell_append_list(struct shell_command *command, const char *format, va_list arguments);

#endif
