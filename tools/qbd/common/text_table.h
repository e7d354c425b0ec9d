/* SPDX-License-Identifier: Apache-2.0 */
/* Prints aligned columns to stdout. The process aborts if it has no memory. */
#ifndef QBD_TOOLS_QBD_COMMON_TEXT_TABLE_H
#define QBD_TOOLS_QBD_COMMON_TEXT_TABLE_H

#include "base/util/types.h"

struct text_table {
    struct libscols_table *table;
    struct libscols_line *row;
    size_t n_cells;
};

/* `headings` ends with NULL. */
struct text_table text_table_new(const char *const *headings);
/* Adds the next cell, from left to right and row by row. */
void text_table_add(struct text_table *t, const char *fmt, ...) PRINTF_LIKE(2, 3);
/* Prints and frees the table, whose last row must be complete. Without rows it prints nothing. */
void text_table_print(struct text_table *t);

#endif
