/* SPDX-License-Identifier: Apache-2.0 */
/* See terminal.h. */
#include "tools/lib/common/terminal.h"

#include <stdarg.h>
#include <stdlib.h>
#include <sys/ioctl.h>

#include "base/util/must.h"

#define DEFAULT_WIDTH 80u /* A serial console does not know its size. */

bool terminal_is_wide;

size_t terminal_width(FILE *f)
{
    struct winsize size;
    if (terminal_is_wide || ioctl(fileno(f), TIOCGWINSZ, &size) < 0)
        return SIZE_MAX;
    return size.ws_col ? size.ws_col : DEFAULT_WIDTH;
}

static size_t word_length(const char *text)
{
    size_t n = 0;
    for (bool is_quoted = false; text[n] && text[n] != '\n' && (is_quoted || text[n] != ' '); n++)
        is_quoted ^= text[n] == '`';
    return n;
}

void terminal_wrap(FILE *f, size_t at, size_t indent, const char *fmt, ...)
{
    size_t width = terminal_width(f);
    char *text;
    va_list ap;
    va_start(ap, fmt);
    if (vasprintf(&text, fmt, ap) < 0)
        must_fail();
    va_end(ap);

    for (const char *p = text; *p;) {
        size_t gap = strspn(p, " "), length = word_length(p + gap);
        /* A long word gets less indentation. */
        size_t start = min_u64(indent, width - min_u64(length, width));
        p += gap;

        if (at + gap + length > width && at + gap > start) {
            fputc('\n', f);
            at = 0;
            gap = start;
        }

        fprintf(f, "%*s%.*s", (int)gap, "", (int)length, p);
        at += gap + length;
        for (p += length; *p == '\n'; p++, at = 0)
            fputc('\n', f);
    }

    free(text);
}
