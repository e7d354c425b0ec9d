/* SPDX-License-Identifier: Apache-2.0 */
/* Prints the replies of the API: see output.h. */
#include "tools/qbd/manage/output.h"

#include <stdarg.h>

#include "tools/qbd/common/removal.h"
#include "tools/qbd/common/text_table.h"

#define COLUMNS_MAX 12u
#define CELL_BYTES 512u

void output_json(json_t *value)
{
    json_dumpf(value, stdout, JSON_INDENT(2) | JSON_ENCODE_ANY);
    putchar('\n');
}

static const char *format_cell(json_t *o, const char *key, char text[CELL_BYTES])
{
    json_t *value = json_object_get(o, key), *item;
    size_t i, used = 0;
    if (json_is_boolean(value))
        return json_is_true(value) ? "yes" : "no";
    if (json_is_integer(value) && strstr(key, "_bytes"))
        snprintf(text, CELL_BYTES, "%s", output_size(o, key).s);
    else if (json_is_integer(value) && strstr(key, "_latency_us"))
        snprintf(text, CELL_BYTES, "%.2f ms", json_number_value(value) / 1000);
    else if (json_is_integer(value))
        snprintf(text, CELL_BYTES, "%lld%s", json_integer_value(value),
                 strstr(key, "_percent") ? " %" : "");
    else
        snprintf(text, CELL_BYTES, "%s", json_text_or(o, key, ""));
    json_array_foreach(value, i, item)
        if (json_is_string(item) && used < CELL_BYTES)
            used += (size_t)snprintf(text + used, CELL_BYTES - used, "%s%s", i ? "," : "",
                                     json_string_value(item));
    return *text ? text : "-";
}

/* A number and its unit are one word in a table, so that awk finds the columns. */
static const char *format_word(json_t *o, const char *key, char text[CELL_BYTES])
{
    const char *cell = format_cell(o, key, text);
    char *space = json_is_integer(json_object_get(o, key)) ? strchr(text, ' ') : NULL;
    if (space && strcmp(space, " bytes") == 0)
        strcpy(space, "B");
    else if (space)
        memmove(space, space + 1, strlen(space));
    return cell;
}

void output_table(json_t *rows, const struct column *columns)
{
    const char *headings[COLUMNS_MAX + 1] = {0};
    char text[CELL_BYTES];
    unsigned n = 0;
    for (; columns[n].key; n++) {
        assert(n < COLUMNS_MAX);
        headings[n] = columns[n].heading;
    }
    size_t n_cells = json_array_size(rows) * n;
    struct text_table t = text_table_new(headings);
    for (size_t i = 0; i < n_cells; i++)
        text_table_add(&t, "%s",
                       format_word(json_array_get(rows, i / n), columns[i % n].key, text));
    text_table_print(&t);
    /* A table without rows prints nothing, which would look like a failure. */
    for (unsigned i = 0; n_cells == 0 && i < n; i++)
        printf("%s%c", headings[i], i + 1 < n ? ' ' : '\n');
}

void output_fields(json_t *o, const struct column *columns)
{
    char text[CELL_BYTES];
    for (const struct column *c = columns; c->key; c++)
        printf("%-13s %s\n", c->heading, format_cell(o, c->key, text));
}

int output_details(const struct invocation *in, json_t *o, const struct column *fields,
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

void output_removal(const struct invocation *in, json_t *reply)
{
    if (!in->option[VERB_JSON])
        removal_print(reply);
}
