/* SPDX-License-Identifier: Apache-2.0 */
/* See table.h. */
#include "tools/qbd/common/table.h"

#include <libsmartcols.h>
#include <stdlib.h>

void print_table(const char *const *headings, unsigned n_columns, char *const *cells,
                 unsigned n_rows)
{
    struct libscols_table *t = scols_new_table();
    for (unsigned c = 0; t && c < n_columns; c++)
        if (!scols_table_new_column(t, headings[c], 0, 0))
            abort();
    for (unsigned r = 0; t && r < n_rows; r++) {
        struct libscols_line *line = scols_table_new_line(t, NULL);
        for (unsigned c = 0; c < n_columns; c++)
            if (!line || scols_line_set_data(line, c, cells[r * n_columns + c]) < 0)
                abort();
    }
    if (!t)
        abort(); /* Out of memory. This tool has no state to lose. */
    scols_print_table(t);
    scols_unref_table(t);
}
