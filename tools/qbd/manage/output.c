/* SPDX-License-Identifier: Apache-2.0 */
/* Prints the replies of the API: see output.h. */
#include "tools/qbd/manage/output.h"

#include <stdarg.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "tools/lib/common/removal.h"

#define FIELD_INDENT 14

void output_json(json_t *value)
{
    json_dumpf(value, stdout, JSON_INDENT(2) | JSON_ENCODE_ANY);
    putchar('\n');
}

/* Prints a number in the unit that its key names. In a table, `as_word` joins the number and its
 * unit, so that awk finds the columns. */
static void print_number(FILE *f, json_t *o, const char *key, bool as_word)
{
    const char *space = as_word ? "" : " ";
    long long n = json_number_or(o, key, 0);

    if (strstr(key, "_bytes")) {
        struct unit_text size = output_size(o, key);
        const char *unit = strchr(size.s, ' ') + 1;
        fprintf(f, "%.*s%s%s", (int)(unit - 1 - size.s), size.s, space,
                as_word && *unit == 'b' ? "B" : unit);
    } else if (strstr(key, "_latency_us")) {
        fprintf(f, "%.2f%sms", (double)n / 1000, space);
    } else if (strstr(key, "_percent")) {
        fprintf(f, "%lld%s%%", n, space);
    } else {
        fprintf(f, "%lld", n);
    }
}

/* Returns the member as a text, which the caller frees. An absent or empty value becomes "-". */
static char *format_cell(json_t *o, const char *key, bool as_word)
{
    json_t *value = json_object_get(o, key), *item;
    char *text;
    size_t i, length;
    FILE *f = open_memstream(&text, &length);
    if (!f)
        must_fail();

    if (json_is_boolean(value))
        fputs(json_is_true(value) ? "yes" : "no", f);
    else if (json_is_integer(value))
        print_number(f, o, key, as_word);
    else
        fputs(output_text(o, key), f);
    json_array_foreach(value, i, item)
        if (json_is_string(item))
            fprintf(f, "%s%s", i ? "," : "", json_string_value(item));

    if (ftell(f) == 0)
        fputc('-', f);
    if (fclose(f) != 0)
        must_fail();
    return text;
}

void output_table(json_t *rows, const struct column *columns)
{
    struct text_table t = text_table_new(columns);
    for (size_t i = 0; i < json_array_size(rows); i++)
        for (const struct column *c = columns; c->key; c++) {
            char *text = format_cell(json_array_get(rows, i), c->key, true);
            text_table_add(&t, "%s", text);
            free(text);
        }

    text_table_print(&t);
}

void output_fields(json_t *o, const struct output_field *fields)
{
    for (const struct output_field *f = fields; f->key; f++) {
        char *text = format_cell(o, f->key, false);
        if (strcmp(text, "-") != 0)
            terminal_wrap(stdout, 0, FIELD_INDENT, "%-*s %s\n", FIELD_INDENT - 1, f->heading, text);
        free(text);
    }
}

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

void output_warnings(const struct invocation *in, json_t *reply)
{
    size_t i;
    json_t *warning;
    json_array_foreach(json_object_get(reply, "warnings"), i, warning)
        if (json_is_string(warning))
            fprintf(stderr, "%s: warning: %s\n", in->name, json_string_value(warning));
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
