/* SPDX-License-Identifier: Apache-2.0 */
/* Tables for people. */
#ifndef QBD_TOOLS_COMMON_TABLE_H
#define QBD_TOOLS_COMMON_TABLE_H

/* Plain aligned columns; rows are n_columns cells each. */
void print_table(const char *const *headings, unsigned n_columns, char *const *cells,
                 unsigned n_rows);

#endif
