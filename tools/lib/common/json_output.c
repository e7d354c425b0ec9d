/* SPDX-License-Identifier: Apache-2.0 */
/* See json_output.h. */
#include "tools/lib/common/json_output.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "tools/lib/common/terminal.h"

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

void output_warnings(const char *command, json_t *reply)
{
    size_t i;
    json_t *warning;
    json_array_foreach(json_object_get(reply, "warnings"), i, warning)
        if (json_is_string(warning))
            fprintf(stderr, "%s: warning: %s\n", command, json_string_value(warning));
}
