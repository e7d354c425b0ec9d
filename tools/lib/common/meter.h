/* SPDX-License-Identifier: Apache-2.0 */
/* Shows the progress of a long command. On a terminal, each line replaces the previous one. A file
 * or a pipe gets a line now and then. Times are on the clock of clock_now_ms(). */
#ifndef QBD_TOOLS_LIB_COMMON_METER_H
#define QBD_TOOLS_LIB_COMMON_METER_H

#include <stdio.h>

#include "base/util/types.h"

#define METER_LINE_MS 5000u /* The usual interval. */

/* The caller sets the first two fields. Use a meter from one thread. */
struct meter {
    FILE *stream;
    unsigned interval_ms; /* Between two lines in a file or a pipe. */
    uint64_t next_line_ms;
    bool is_drawn;
};

void meter_show(struct meter *m, const char *fmt, ...) PRINTF_LIKE(2, 3);
/* Removes the line from a terminal. */
void meter_erase(struct meter *m);

struct meter_text {
    char s[192];
};
/* Returns a text such as "1 GiB of 4 GiB, 100 MiB/s, 30 s left". UINT64_MAX is an unknown total. */
struct meter_text meter_text(uint64_t done_bytes, uint64_t total_bytes, uint64_t began_ms);

#endif
