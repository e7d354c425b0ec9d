/* SPDX-License-Identifier: Apache-2.0 */
/* How long a reactor polls before it sleeps. Waking a thread costs tens of microseconds where its
 * processor has halted, polling costs the processor: so it polls as long as recent waits were
 * short, and not at all when they are long. The idea is that of Linux's guest halt polling
 * (Documentation/virt/guest-halt-polling.rst). This is the policy alone: times are inputs. */
#ifndef QBD_BASE_IO_SPIN_H
#define QBD_BASE_IO_SPIN_H

#include "base/util/types.h"

#define SPIN_US_MAX \
    10000u /* less than between an idle daemon's ticks, or it would poll for those */

/* Begins as {.max_ns = ...}; with 0 it never polls. */
struct spin {
    uint64_t max_ns;
    uint64_t window_ns;
    uint64_t rest_until_ns;
};

/* For so long to poll in a wait that begins now. */
uint64_t spin_window_ns(const struct spin *s, uint64_t now);
/* A wait has ended after so long, polling and sleep together. */
void spin_waited(struct spin *s, uint64_t waited_ns);
/* A poller lets others run, and has its processor back after so long. Beside somebody who computes
 * that is a whole time slice, where a sleeper would have been woken at once: then it does not poll
 * for a while. */
void spin_yielded(struct spin *s, uint64_t now, uint64_t away_ns);

#endif
