/* SPDX-License-Identifier: Apache-2.0 */
/* See shell.h. */
#include "base/process/shell.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/util/text.h"

#define PLAIN "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789/._-+:,@"
#define NUMBER "%" PRIu64

/* Appends all of the bytes, or none. */
static bool put(struct shell_command *command, const char *bytes, size_t len)
{
    size_t used = strlen(command->s);
    if (len >= sizeof command->s - used)
        return false;

    memcpy(command->s + used, bytes, len);
    command->s[used + len] = '\0';
    return true;
}

/* Appends one character between single quotes. A message has no control characters, and a backquote
 * ends a command in it, so these need an escape. */
static bool put_quoted(struct shell_command *command, char c)
{
    char text[16] = {c};
    if (c == '\'')
        snprintf(text, sizeof text, "'\\''");
    else if (text_is_control(c) || c == '`')
        snprintf(text, sizeof text, "'$'\\%03o''", (unsigned)(uint8_t)c);
    return put(command, text, strlen(text));
}

static bool put_word(struct shell_command *command, const char *text)
{
    if (*text && !text[strspn(text, PLAIN)])
        return put(command, text, strlen(text));

    bool fits = put(command, "'", 1);
    for (; fits && *text; text++)
        fits = put_quoted(command, *text);
    return fits && put(command, "'", 1);
}

static void put_word_or_dots(struct shell_command *command, const char *text)
{
    size_t start = strlen(command->s);
    if (put_word(command, text))
        return;

    command->s[start] = '\0';
    put(command, "...", 3);
}

void shell_append_list(struct shell_command *command, const char *format, va_list arguments)
{
    while (*format) {
        size_t len = strcspn(format, "%");
        if (len > 0) {
            put(command, format, len);
            format += len;
        } else if (format[1] == 's') {
            put_word_or_dots(command, va_arg(arguments, const char *));
            format += strlen("%s");
        } else {
            char number[24];
            assert(strncmp(format, NUMBER, strlen(NUMBER)) == 0);
            snprintf(number, sizeof number, NUMBER, va_arg(arguments, uint64_t));
            put_word_or_dots(command, number);
            format += strlen(NUMBER);
        }
    }
}

void shell_append(struct shell_command *command, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    shell_append_list(command, format, arguments);
    va_end(arguments);
}

struct shell_command shell_command(const char *format, ...)
{
    struct shell_command command = {""};
    va_list arguments;
    va_start(arguments, format);
    shell_append_list(&command, format, arguments);
    va_end(arguments);
    return command;
}
