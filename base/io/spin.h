/* SPDX-License-Identifier: Apache-2.0 */
/* Decides how long a reactor polls before it sleeps.
 *
 * Waking a thread on a halted processor takes tens of microseconds, but polling costs CPU time. So
 * the reactor polls while recent waits were short, and not at all while they were long. The idea
 * comes from Linux's guest halt polling (Documentation/virt/guest-halt-polling.rst). This module
 * reads no clock: the caller supplies all times, in nanoseconds. */
#ifndef QBD_BASE_IO_SPIN_H
#define QBD_BASE_IO_SPIN_H

#include "base/util/types.h"

/* The longest polling time, in microseconds. It must be shorter than the interval between an idle
 * daemon's ticks, or the daemon would poll for them. */
#define SPIN_US_MAX 10000u

/* Initialize this as {.max_ns = ...}. A max_ns of 0 disables polling. */
struct spin {
    uint64_t max_ns;
    uint64_t window_ns;
    uint64_t rest_until_ns;
};

/* Returns how long to poll in a wait that begins now. */
uint64_t spin_window_ns(const struct spin *s, uint64_t now);
/* Records that a wait ended after waited_ns, counting both polling and sleep. */
void spin_waited(struct spin *s, uint64_t waited_ns);
/* Records that the polling thread yielded the processor and got it back after away_ns. Next to a
 * CPU-bound thread this takes a whole time slice, whereas a sleeping thread would have been woken
 * at once. In that case, polling pauses for a while. */
void spin_yielded(struct spin *s, uint64_t now, uint64_t away_ns);

#endif
