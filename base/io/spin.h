/* SPDX-License-Identifier: Apache-2.0 */
/* Decides how long a reactor polls before it sleeps.
 *
 * Waking a thread on a halted processor takes tens of microseconds, but polling costs CPU time. So
 * the reactor polls only while all of these conditions hold:
 * - Events arrive steadily. A heartbeat and its replies are not enough.
 * - Few requests are in progress. At a high queue depth, a sleep collects events into a batch, and
 *   other threads can use the processor meanwhile.
 * - No other thread has recently needed the processor for long.
 * - Recent waits were short enough to end during the polling.
 *
 * The last rule comes from Linux's guest halt polling (Documentation/virt/guest-halt-polling.rst).
 * This module reads no clock: the caller supplies all times, in nanoseconds. */
#ifndef QBD_BASE_IO_SPIN_H
#define QBD_BASE_IO_SPIN_H

#include "base/util/types.h"

/* The longest polling time in one wait. It covers a round trip on a local network plus a read from
 * an SSD. A wake-up adds little to a longer wait. */
#define SPIN_MAX_NS UINT64_C(300000)

/* Initialize this with zeroes. */
struct spin {
    uint64_t window_ns;     /* the polling time that suits the recent waits */
    uint64_t activity_ns;   /* grows with each event, and shrinks by the time spent waiting */
    uint64_t depth_sum;     /* a multiple of the moving average of the queue depth */
    uint64_t pause_ns;      /* the length of the latest pause */
    uint64_t pause_ends_ns; /* the reactor does not poll before this time */
};

/* Returns how long to poll in a wait that begins now. The result is at most SPIN_MAX_NS. */
uint64_t spin_window_ns(const struct spin *s, uint64_t now);
/* Records that a wait ended after waited_ns, counting both polling and sleep. `depth` is the number
 * of requests that were in progress during the wait. */
void spin_waited(struct spin *s, uint64_t waited_ns, unsigned depth);
/* Records that the polling thread yielded the processor and got it back after away_ns. Next to a
 * busy thread this takes up to a whole time slice, whereas a sleeping thread would have been woken
 * at once. In that case, polling pauses for up to a second. */
void spin_yielded(struct spin *s, uint64_t now, uint64_t away_ns);

#endif
