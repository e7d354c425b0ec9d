/* SPDX-License-Identifier: Apache-2.0 */
#include "base/io/spin.h"

#define WINDOW_MIN_NS 1000u
/* A thread that keeps the processor this long is doing more than answering a request. */
#define SLICE_NS NS_PER_MS
#define REST_FACTOR 16u /* Polling pauses for this multiple of the lost time. */
/* The longest pause. A limit is needed because a SIGSTOP may have caused the lost time. */
#define REST_MAX_NS NS_PER_S

uint64_t spin_window_ns(const struct spin *s, uint64_t now)
{
    return now < s->rest_until_ns ? 0 : s->window_ns;
}

void spin_waited(struct spin *s, uint64_t waited_ns)
{
    if (waited_ns > s->max_ns)
        s->window_ns = s->window_ns / 2 < WINDOW_MIN_NS ? 0 : s->window_ns / 2;
    else if (waited_ns > s->window_ns)
        s->window_ns = 2 * waited_ns < s->max_ns ? 2 * waited_ns : s->max_ns;
}

void spin_yielded(struct spin *s, uint64_t now, uint64_t away_ns)
{
    if (away_ns >= SLICE_NS)
        s->rest_until_ns =
            now + (away_ns < REST_MAX_NS / REST_FACTOR ? away_ns * REST_FACTOR : REST_MAX_NS);
}
