/* SPDX-License-Identifier: Apache-2.0 */
/* The reason for a failure. See why.h. */
#include "base/util/why.h"

#include <stdarg.h>
#include <stdio.h>

#include "base/redact/redact.h"
#include "base/util/utf8.h"

int why_set(struct why *why, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(why->text, sizeof why->text, fmt, ap);
    va_end(ap);
    utf8_blank_controls(why->text, 0); /* The text may quote a peer, and must be a single line. */

    /* A struct why is only for messages, and cannot carry a token. */
    redact_message(why->text);
    return -1;
}

int why_append(struct why *why, const char *fmt, ...)
{
    struct why cause = *why, clause;
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(clause.text, sizeof clause.text, fmt, ap);
    va_end(ap);
    return why_set(why, "%s; %s", cause.text, clause.text);
}
