/* SPDX-License-Identifier: Apache-2.0 */
#include "base/io/spin.h"

#include <sys/param.h>

#define WINDOW_MIN_NS 1000u

/* Events are steady if they arrive more often than once per EVENT_NS, for at least 32 events. The
 * upper limit lets one wait of 32 ms end that state. */
#define EVENT_NS NS_PER_MS
#define ACTIVITY_STEADY_NS (32 * EVENT_NS)
#define ACTIVITY_MAX_NS (2 * ACTIVITY_STEADY_NS)

#define DEPTH_HIGH 4u  /* Polling stops at this average queue depth. */
#define DEPTH_WAITS 8u /* The average covers about this many waits. */

#define PAUSE_FACTOR 16u /* Polling pauses for at least this multiple of the lost time. */
/* The longest pause. A limit is needed because a SIGSTOP may have caused the lost time. */
#define PAUSE_MAX_NS NS_PER_S

uint64_t spin_window_ns(const struct spin *s, uint64_t now)
{
    bool steady = s->activity_ns >= ACTIVITY_STEADY_NS;
    bool deep = s->depth_sum / DEPTH_WAITS >= DEPTH_HIGH;
    return steady && !deep && now >= s->pause_ends_ns ? s->window_ns : 0;
}

void spin_waited(struct spin *s, uint64_t waited_ns, unsigned depth)
{
    uint64_t activity_ns = MIN(s->activity_ns + EVENT_NS, ACTIVITY_MAX_NS);
    s->activity_ns = activity_ns - MIN(waited_ns, activity_ns);
    s->depth_sum = s->depth_sum - s->depth_sum / DEPTH_WAITS + depth;

    /* After a wait that polling could not have covered, halve the window. Otherwise make it cover
     * twice such a wait. */
    if (waited_ns > SPIN_MAX_NS)
        s->window_ns = s->window_ns / 2 < WINDOW_MIN_NS ? 0 : s->window_ns / 2;
    else
        s->window_ns = MIN(MAX(s->window_ns, 2 * waited_ns), SPIN_MAX_NS);
}

void spin_yielded(struct spin *s, uint64_t now, uint64_t away_ns)
{
    if (away_ns < SPIN_MAX_NS)
        return;

    /* If this loss is more than a quarter of the time since the last pause, the processor is still
     * contended. Every attempt to poll delays a request, so the attempts must become rare. */
    bool again = now < s->pause_ends_ns + 4 * away_ns;
    s->pause_ns = MIN(MAX(PAUSE_FACTOR * away_ns, again ? 2 * s->pause_ns : 0), PAUSE_MAX_NS);
    s->pause_ends_ns = now + s->pause_ns;
}
