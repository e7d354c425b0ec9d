/* SPDX-License-Identifier: Apache-2.0 */
/* An NBD server for the fuzzers: that of the unit tests, with exports so small that no request
 * takes long. */
#ifndef QBD_TESTS_FUZZ_COMMON_NBD_H
#define QBD_TESTS_FUZZ_COMMON_NBD_H

#include "tests/fuzz/fuzz.h"
#include "tests/lib/nbdserver/nbd_harness.h"

#define SMALL_BYTES ((64u << 10) + 123)

static inline void nbd_fuzz_open(struct harness *h, uint32_t chunk)
{
    struct reactor *r;
    harness_open(h, 1, chunk, 0);
    r = sim_reactor_io(h->server_host);
    memory_export_free(&h->disk);
    memory_export_init(&h->disk, r, "disk", SMALL_BYTES);
    memory_export_free(&h->big);
    memory_export_init(&h->big, r, "memory", SMALL_BYTES); /* what the recorded clients ask for */
}

#endif
