/* SPDX-License-Identifier: Apache-2.0 */
/* Prints human-readable tables. */
#ifndef QBD_TOOLS_QBD_COMMON_TABLE_H
#define QBD_TOOLS_QBD_COMMON_TABLE_H

/* Prints aligned columns to stdout. `cells` has n_rows rows of n_columns strings each. */
void print_table(const char *const *headings, unsigned n_columns, char *const *cells,
                 unsigned n_rows);

#endif
