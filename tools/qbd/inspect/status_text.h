/* SPDX-License-Identifier: Apache-2.0 */
/* Prints the result of health_status() for people. */
#ifndef QBD_TOOLS_QBD_INSPECT_STATUS_TEXT_H
#define QBD_TOOLS_QBD_INSPECT_STATUS_TEXT_H

#include <jansson.h>
#include <stdbool.h>
#include <stdio.h>

/* Unless `all` is set, it leaves out problems so that the text fits on one screen. */
void status_print(FILE *f, json_t *status, bool all);
/* Prints a single line for a monitoring system. */
void status_print_line(FILE *f, json_t *status);

#endif
