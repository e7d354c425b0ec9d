/* SPDX-License-Identifier: Apache-2.0 */
/* See meter.h. */
#include "tools/lib/common/meter.h"

#include <stdarg.h>
#include <unistd.h>

#include "base/util/units.h"
#include "tools/lib/common/outcome.h"

#define ERASE_LINE "\r\033[K"

void meter_show(struct meter *m, const char *fmt, ...)
{
    char text[256];
    va_list ap;
    m->is_drawn = isatty(fileno(m->stream));
    if (!m->is_drawn && clock_now_ms() < m->next_line_ms)
        return;
    m->next_line_ms = clock_now_ms() + m->interval_ms;

    va_start(ap, fmt);
    vsnprintf(text, sizeof text, fmt, ap);
    va_end(ap);

    fprintf(m->stream, m->is_drawn ? ERASE_LINE "%s" : "%s\n", text);
    outcome_flush_stdout();
}

void meter_erase(struct meter *m)
{
    if (m->is_drawn)
        fputs(ERASE_LINE, m->stream);
    m->is_drawn = false;
}

struct meter_text meter_text(uint64_t done_bytes, uint64_t total_bytes, uint64_t began_ms)
{
    struct meter_text text;
    char total[48] = "", left[48] = "";
    uint64_t done = min_u64(done_bytes, total_bytes),
             rate = done / max_u64(clock_now_ms() - began_ms, 1) * 1000;

    if (total_bytes != UINT64_MAX)
        snprintf(total, sizeof total, " of %s", units_size(total_bytes).s);
    if (total_bytes != UINT64_MAX && rate > 0)
        snprintf(left, sizeof left, ", %s left",
                 units_duration(min_u64((total_bytes - done) / rate, UINT32_MAX) * NS_PER_S).s);

    snprintf(text.s, sizeof text.s, "%s%s, %s/s%s", units_size(done).s, total, units_size(rate).s,
             left);
    return text;
}
