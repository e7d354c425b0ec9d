/* SPDX-License-Identifier: Apache-2.0 */
/* Prints aligned columns to stdout. On a terminal, it leaves out the least important columns until
 * the table fits, and says so. It never shortens a cell. The process aborts if it has no memory. */
#ifndef QBD_TOOLS_LIB_COMMON_TEXT_TABLE_H
#define QBD_TOOLS_LIB_COMMON_TEXT_TABLE_H

#include "tools/lib/common/terminal.h"

/* Columns get their room in this order, and from left to right within a priority. */
enum column_priority {
    COLUMN_ALWAYS, /* If a cell is too long, its row continues on the next line. */
    COLUMN_PROSE,  /* It is always shown, and broken into lines. It must be the last column. */
    COLUMN_HIGH,
    COLUMN_MEDIUM,
    COLUMN_LOW,
};

/* A list of columns ends with a zeroed element. */
struct column {
    const char *heading;
    const char *key; /* The member that output_table() shows, or NULL for other tables. */
    enum column_priority priority;
};

struct text_table {
    const struct column *columns;
    char **cells; /* The headings are the first row. */
    size_t n_columns, n_cells, cells_max;
};

/* `columns` must stay valid until the table is printed. */
struct text_table text_table_new(const struct column *columns);
/* Adds the next cell, from left to right and row by row. A cell without a value is "-". */
void text_table_add(struct text_table *t, const char *fmt, ...) PRINTF_LIKE(2, 3);
/* Prints and frees the table, whose last row must be complete. */
void text_table_print(struct text_table *t);

#endif
