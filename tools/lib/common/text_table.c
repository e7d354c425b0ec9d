/* SPDX-License-Identifier: Apache-2.0 */
/* See text_table.h. */
#include "tools/lib/common/text_table.h"

#include <stdarg.h>
#include <stdlib.h>

#include "base/util/must.h"

#define COLUMNS_MAX 16u
#define PROSE_WIDTH_MIN 36u

struct text_table text_table_new(const struct column *columns)
{
    struct text_table t = {.columns = columns};
    for (; columns[t.n_columns].heading; t.n_columns++)
        text_table_add(&t, "%s", columns[t.n_columns].heading);
    assert(t.n_columns > 0 && t.n_columns <= COLUMNS_MAX);
    return t;
}

/* A cell may come from another host, and must not control the terminal. */
static char *escape(const char *text)
{
    char *safe = must_calloc(strlen(text) + 1, strlen("\\xff")), *end = safe;
    for (const uint8_t *p = (const uint8_t *)text; *p; p++)
        end += sprintf(end, *p < ' ' || *p > '~' ? "\\x%02x" : "%c", *p);
    return safe;
}

void text_table_add(struct text_table *t, const char *fmt, ...)
{
    char *text;
    va_list ap;
    if (t->n_cells == t->cells_max) {
        t->cells_max = 2 * t->cells_max + COLUMNS_MAX;
        t->cells = reallocarray(t->cells, t->cells_max, sizeof *t->cells);
    }

    va_start(ap, fmt);
    if (!t->cells || vasprintf(&text, fmt, ap) < 0)
        must_fail();
    va_end(ap);

    t->cells[t->n_cells++] = escape(text);
    free(text);
}

/* ---- the widths of the columns, which are 0 for those that are left out ---- */

/* Returns the width for the heading and for the cells that are shorter than `limit`. */
static size_t width_below(const struct text_table *t, size_t column, size_t limit)
{
    size_t width = max_u64(1, strlen(t->cells[column]));
    for (size_t i = column; i < t->n_cells; i += t->n_columns)
        if (strlen(t->cells[i]) < limit)
            width = max_u64(width, strlen(t->cells[i]));
    return width;
}

static bool is_empty(const struct text_table *t, size_t column)
{
    for (size_t i = t->n_columns + column; i < t->n_cells; i += t->n_columns)
        if (strcmp(t->cells[i], "-") != 0)
            return false;
    return t->n_cells > t->n_columns;
}

static bool fits(const size_t widths[COLUMNS_MAX], size_t room)
{
    size_t sum = 0;
    for (size_t i = 0; i < COLUMNS_MAX; i++)
        sum += widths[i] + (widths[i] && sum);
    return sum <= room;
}

/* Lets the longest cells overflow their column. Returns false if only the headings are left. */
static bool narrow_widest(const struct text_table *t, size_t widths[COLUMNS_MAX])
{
    size_t column = 0, widest = 0;
    for (size_t i = 0; i < t->n_columns; i++) {
        if (widths[i] > widest && widths[i] > width_below(t, i, 0)) {
            column = i;
            widest = widths[i];
        }
    }

    if (widest)
        widths[column] = width_below(t, column, widest);
    return widest > 0;
}

static void choose_widths(const struct text_table *t, size_t room, size_t widths[COLUMNS_MAX])
{
    for (size_t i = 0; i < t->n_columns; i++) {
        widths[i] = width_below(t, i, SIZE_MAX);
        if (t->columns[i].priority == COLUMN_PROSE)
            widths[i] = min_u64(widths[i], PROSE_WIDTH_MIN);
    }

    if (fits(widths, room))
        return;

    /* The table is too wide. It first gets only the required columns, and these are narrowed if
     * needed. */
    for (size_t i = 0; i < t->n_columns; i++)
        if (t->columns[i].priority >= COLUMN_HIGH || is_empty(t, i))
            widths[i] = 0;
    while (!fits(widths, room) && narrow_widest(t, widths))
        continue;

    /* The optional columns return in the order of their priority, as far as they fit. */
    for (unsigned priority = COLUMN_HIGH; priority <= COLUMN_LOW; priority++) {
        for (size_t i = 0; i < t->n_columns; i++) {
            if (t->columns[i].priority != priority || is_empty(t, i))
                continue;
            widths[i] = width_below(t, i, SIZE_MAX);
            if (!fits(widths, room))
                widths[i] = 0;
        }
    }
}

/* ---- printing ---- */

static void print_row(const struct text_table *t, char *const *cells, const size_t *widths,
                      size_t room)
{
    size_t at = 0, next = 0;
    for (size_t i = 0; i < t->n_columns; i++) {
        if (!widths[i])
            continue;

        bool is_prose = t->columns[i].priority == COLUMN_PROSE;
        size_t length = strlen(cells[i]);
        size_t start = is_prose ? next : min_u64(next, room - min_u64(length, room));

        /* If the previous cell has overflowed, the row continues on the next line. */
        if (at > 0 && at >= start) {
            putchar('\n');
            at = 0;
        }

        printf("%*s", (int)(start - at), "");
        if (is_prose)
            terminal_wrap(stdout, start, start, "%s", cells[i]);
        else
            fputs(cells[i], stdout);
        at = start + length;
        next += widths[i] + 1;
    }
    putchar('\n');
}

void text_table_print(struct text_table *t)
{
    size_t room = terminal_width(stdout), widths[COLUMNS_MAX] = {0}, n_hidden = 0;
    assert(t->n_columns > 0 && t->n_cells % t->n_columns == 0);

    choose_widths(t, room, widths);
    for (size_t i = 0; i < t->n_cells; i += t->n_columns)
        print_row(t, t->cells + i, widths, room);

    for (size_t i = 0; i < t->n_columns; i++)
        n_hidden += !widths[i];
    if (n_hidden > 0 && t->n_cells > t->n_columns)
        printf("(--wide shows %zu more column%s)\n", n_hidden, n_hidden == 1 ? "" : "s");

    for (size_t i = 0; i < t->n_cells; i++)
        free(t->cells[i]);
    free(t->cells);
}
