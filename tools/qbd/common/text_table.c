/* SPDX-License-Identifier: Apache-2.0 */
/* See text_table.h. */
#include "tools/qbd/common/text_table.h"

#include <libsmartcols.h>
#include <stdarg.h>

#include "base/util/must.h"

struct text_table text_table_new(const char *const *headings)
{
    struct text_table t = {.table = scols_new_table()};
    for (; *headings; headings++)
        if (!t.table || !scols_table_new_column(t.table, *headings, 0, 0))
            must_fail();
    return t;
}

void text_table_add(struct text_table *t, const char *fmt, ...)
{
    size_t column = t->n_cells++ % scols_table_get_ncols(t->table);
    char *text;
    va_list ap;
    if (column == 0)
        t->row = scols_table_new_line(t->table, NULL);
    va_start(ap, fmt);
    if (!t->row || vasprintf(&text, fmt, ap) < 0 || scols_line_refer_data(t->row, column, text) < 0)
        must_fail();
    va_end(ap);
}

void text_table_print(struct text_table *t)
{
    assert(t->n_cells % scols_table_get_ncols(t->table) == 0);
    scols_print_table(t->table);
    scols_unref_table(t->table);
}
