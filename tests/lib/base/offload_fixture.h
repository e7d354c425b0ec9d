/* SPDX-License-Identifier: Apache-2.0 */
/* Makes the use of I/O threads independent of the machine's speed. Include it before qbd's other
 * headers. */
#ifndef QBD_TESTS_LIB_BASE_OFFLOAD_FIXTURE_H
#define QBD_TESTS_LIB_BASE_OFFLOAD_FIXTURE_H

#include "base/uring/uring_internal.h"

/* The reactor stops measuring its load, and offloads even the smallest transfers. */
static inline void offload_always(struct reactor *r)
{
    struct offload *o = &uring_of(r)->offload;
    o->threads_max = 2;
    o->next_measure_ns = UINT64_MAX;
    offload_adapt(o, 100);
    assert(o->min_bytes == OFFLOAD_MIN_BYTES);
    o->min_bytes = 1;
}

#endif
