#include "replica/problem.h"

#include <stdarg.h>

void problem_add(json_t *problems, const char *code, const char *advice, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    json_t *message = json_vsprintf(fmt, ap);
    va_end(ap);
    /* A path or a peer's text may not be valid UTF-8. The problem must still be reported. */
    json_array_append_new(problems, json_pack("{s:s, s:o, s:s}", "code", code, "message", message ? message : json_string(code), "advice", advice));
}
