/* SPDX-License-Identifier: Apache-2.0 */
#include "replica/shard/problem.h"

#include <jansson.h>
#include <stdarg.h>
#include <stdio.h>

#include "base/status/status.h"

#define TEXT_MAX_BYTES 1024

void problem_add(json_t *problems, const char *code, const char *advice, const char *fmt, ...)
{
    char message[TEXT_MAX_BYTES];
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(message, sizeof message, fmt, ap);
    va_end(ap);

    struct remedy_text commands = remedy_long_commands(advice), actions = remedy_for_json(advice);
    bool has_actions = strchr(advice, *REMEDY_BEGIN);
    struct reported_problem problem = {code, message, commands.s, has_actions ? actions.s : NULL};
    json_array_append_new(problems, fields_encode(status_problem_fields, &problem));
}
