/* SPDX-License-Identifier: Apache-2.0 */
/* The timer heap that the io_uring reactor and the simulator share.
 *
 * Timers fire in time order. Timers with equal times fire in the order in which they were set. */
#ifndef QBD_BASE_IO_TIMER_H
#define QBD_BASE_IO_TIMER_H

#include "base/io/io.h"

struct timer_slot {
    struct timer *timer;
    uint64_t seq;
};

struct timer_heap {
    /* slots[1] fires first. slots[0] is unused, so that index 0 means "not set". */
    struct timer_slot *slots;
    uint32_t n, cap;
    uint64_t seq;
    /* While timers fire, earlier times are raised to this value to defer them to the next
     * iteration. */
    uint64_t floor_ns;
};

void timer_heap_init(struct timer_heap *h);
void timer_heap_free(struct timer_heap *h);
/* Sets or resets t. Aborts the process with a message if the system is out of memory. */
void timer_heap_set(struct timer_heap *h, struct timer *t, uint64_t at_ns);
/* Cancels t. Does nothing if t is not set. */
void timer_heap_cancel(struct timer_heap *h, struct timer *t);
/* Returns the time of the next timer, or UINT64_MAX if no timer is set. */
uint64_t timer_heap_next(const struct timer_heap *h);
/* Fires all timers that are due at now_ns. Their callbacks may set and cancel any timer. A timer
 * that a callback sets fires in a later call. */
void timer_heap_run(struct timer_heap *h, uint64_t now_ns);

#endif
