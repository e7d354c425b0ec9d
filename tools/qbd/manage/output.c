/* SPDX-License-Identifier: Apache-2.0 */
/* Prints the replies of the API: see output.h. */
#include "tools/qbd/manage/output.h"

#include <stdarg.h>

#include "tools/lib/common/removal.h"

/* Returns the element of `problems` that `problem` names as its cause, or NULL. */
static json_t *find_cause(json_t *problems, json_t *problem)
{
    json_t *cause = json_object_get(problem, "cause"), *other;
    size_t i;
    json_array_foreach(cause ? problems : NULL, i, other)
        if (json_text_is(other, "code", json_text(cause, "code")) &&
            json_text_is(other, "subject", json_text(cause, "subject")))
            return other;
    return NULL;
}

json_t *output_fold_problems(json_t *problems)
{
    json_auto_t *all = json_deep_copy(problems);
    json_t *folded = json_array(), *problem;
    size_t i;

    json_array_foreach(all, i, problem) {
        json_t *cause = find_cause(all, problem);
        if (cause && !json_object_get(cause, "effects"))
            json_object_set_new(cause, "effects", json_array());

        /* A cause is as severe as its worst effect. */
        if (cause && json_text_is(problem, "level", "error"))
            json_put_text(cause, "level", "error");
        json_array_append(cause ? json_object_get(cause, "effects") : folded, problem);
    }
    return folded;
}

void output_problems(FILE *f, json_t *problems)
{
    size_t i, k;
    json_t *p, *effect;

    json_array_foreach(problems, i, p) {
        const char *level = output_text(p, "level");
        terminal_wrap(f, 0, strlen(level) + 2, "%s%s: %s\n", i ? "" : "\n", level,
                      output_text(p, "message"));
        json_array_foreach(json_object_get(p, "effects"), k, effect)
            terminal_wrap(f, 0, 4, "  - %s\n", output_text(effect, "message"));
        terminal_wrap(f, 0, 2, "  %s\n", output_text(p, "advice"));
    }
}

int output_details(const struct invocation *in, json_t *o, const struct output_field *fields,
                   json_t *rows, const struct column *columns)
{
    if (rows && in->option[VERB_JSON]) {
        output_json(o);
    } else if (rows) {
        output_fields(o, fields);
        putchar('\n');
        output_table(rows, columns);
    }
    return rows ? 0 : -1;
}

int output_rows(const struct invocation *in, json_t *rows, const struct column *columns)
{
    if (rows && in->option[VERB_JSON])
        output_json(rows);
    else if (rows)
        output_table(rows, columns);
    return rows ? 0 : -1;
}

int output_list(struct invocation *in, const char *path, const struct column *columns)
{
    return output_rows(in, verb_call(in, "GET", NULL, "%s", path), columns);
}

int output_result(const struct invocation *in, json_t *reply, const char *fmt, ...)
{
    va_list ap;
    if (!reply)
        return -1;
    if (in->option[VERB_JSON]) {
        /* For a list of volumes, in->results collects the output. Otherwise it is NULL, so
         * appending fails. */
        if (json_array_append(in->results, reply) < 0)
            output_json(reply);
        return 0;
    }

    va_start(ap, fmt);
    vprintf(fmt, ap);
    va_end(ap);
    putchar('\n');
    return 0;
}

struct unit_text output_duration(uint64_t ns)
{
    static const struct {
        uint64_t seconds;
        const char *name;
    } units[] = {{86400, "day"}, {3600, "hour"}, {60, "minute"}, {1, "second"}};
    uint64_t seconds = ns / NS_PER_S;
    size_t u = 0;

    /* Choose the largest unit that divides the duration. */
    while (seconds % units[u].seconds != 0)
        u++;

    struct unit_text text;
    unsigned n = (unsigned)(seconds / units[u].seconds);
    if (n == 1)
        snprintf(text.s, sizeof text.s, "one %s", units[u].name);
    else
        snprintf(text.s, sizeof text.s, "%u %ss", n, units[u].name);
    return text;
}

int64_t output_count_snapshots(json_t *o)
{
    return json_number_or(o, "snapshots", 0) - json_number_or(o, "hidden_snapshots", 0);
}

void output_removal(const struct invocation *in, json_t *reply)
{
    if (!in->option[VERB_JSON])
        removal_print(reply);
}
