/* SPDX-License-Identifier: Apache-2.0 */
/* The clock of io_now(): CLOCK_BOOTTIME, and optionally the pauses that this clock has missed.
 *
 * kvm-clock stops while a hypervisor pauses the machine, but the processor's counter goes on. A
 * holder would wake up with a lease that has long ended for the replicas. So when the counter runs
 * ahead of the system's clock, the difference is added to this clock.
 *
 * Invariant: a wrong counter can only make this clock fast. That shortens a holder's lease, which
 * is safe. It would not be safe for a replica, which therefore never counts pauses. */
#ifndef QBD_BASE_URING_CLOCK_H
#define QBD_BASE_URING_CLOCK_H

#include <pthread.h>
#include <stdatomic.h>

#include "base/util/types.h"

/* A smaller difference is added only when it has grown to this size. */
#define PAUSE_MIN_NS (5 * NS_PER_MS)

/* All threads of a process share it, so that their times stay comparable. */
struct pause_clock {
    uint64_t (*system_ns)(void);
    uint64_t (*counter)(void);
    /* The remaining fields are private. */
    double ns_per_tick;
    _Atomic int64_t lead_ns; /* The counter minus the system's clock, at the last adjustment. */
    _Atomic uint64_t paused_ns;
    atomic_bool trusts_counter;
    pthread_mutex_t lock; /* For an adjustment, and for the two fields below. */
    uint64_t adjusted_at_tick;
    unsigned n_steps_back;
};

/* Measures the counter's rate, which takes a few milliseconds. Set the two functions first. */
void clock_calibrate(struct pause_clock *c);
uint64_t clock_read(struct pause_clock *c);

/* Makes clock_process_ns() count pauses, if this is a virtual x86 machine. A process that holds
 * leases calls it before it starts a thread. */
void clock_count_pauses(void);
uint64_t clock_process_ns(void);

#endif
