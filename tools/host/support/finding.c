/* SPDX-License-Identifier: Apache-2.0 */
/* The helpers that the checks share: see checks.h. */
#include <stdarg.h>
#include <stdio.h>

#include "base/util/json.h"
#include "base/util/text.h"
#include "tools/host/support/checks.h"

/* The text may come from another host, and is shown on a terminal. */
static json_t *printable(const char *text)
{
    char line[WHY_MAX];
    TEXT_SET(line, text);
    return json_lossy_string(line);
}

json_t *finding_new(struct topic t, enum severity level, const char *advice, const char *message)
{
    static const char *const names[] = {"ok", "warning", "error"};
    return json_pack("{s:s, s:o, s:s, s:o, s:o}", "check", t.check, "subject", printable(t.subject),
                     "level", names[level], "message", printable(message), "advice",
                     printable(advice));
}

void finding_print(json_t *finding)
{
    json_dumpf(finding, stdout, JSON_COMPACT);
    putchar('\n');
    fflush(stdout);
    json_decref(finding);
}

static void print_formatted(struct topic t, enum severity level, const char *advice,
                            const char *format, va_list ap)
{
    char message[WHY_MAX];
    vsnprintf(message, sizeof message, format, ap);
    finding_print(finding_new(t, level, advice, message));
}

void finding_ok(struct topic t, const char *format, ...)
{
    va_list ap;
    va_start(ap, format);
    print_formatted(t, SEVERITY_OK, "", format, ap);
    va_end(ap);
}

void finding_add(struct topic t, enum severity level, const char *advice, const char *format, ...)
{
    va_list ap;
    va_start(ap, format);
    print_formatted(t, level, advice, format, ap);
    va_end(ap);
}
