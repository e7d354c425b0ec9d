/* SPDX-License-Identifier: Apache-2.0 */
/* Records the messages of a simulated world as inputs for the fuzzers (docs/internals/testing.md
 * "Fuzzers"). If QBD_RECORD names a directory, each world writes one file there. */
#ifndef QBD_TESTS_LIB_BASE_RECORD_H
#define QBD_TESTS_LIB_BASE_RECORD_H

#include "tests/sim/world/simio.h"

/* Selects the frames that one side sends on the connections to an address. */
struct record_rule {
    const char *address;
    bool answers;
    unsigned link, n_links; /* the input's connections that receive them, round-robin */
};

/* Starts to record into a file whose name begins with `fuzzer`, if QBD_RECORD is set. `rules` must
 * live as long as the world. */
void record_frames(struct sim_world *w, const char *fuzzer, const struct record_rule *rules,
                   unsigned n_rules);

/* Writes one input with this name. */
void record_input(const char *fuzzer, const char *name, const void *p, size_t len);

#endif
