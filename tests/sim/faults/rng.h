/* SPDX-License-Identifier: Apache-2.0 */
/* Random numbers for faults. */
#ifndef QBD_TESTS_SIM_FAULTS_RNG_H
#define QBD_TESTS_SIM_FAULTS_RNG_H

#include "base/util/types.h"

/* Each fault draws from a stream of its own, so that leaving one out does not change what the
 * others are. */
struct fault_rng {
    uint64_t state;
};
uint64_t fault_draw(struct fault_rng *g, uint64_t min, uint64_t max); /* both ends included */
bool fault_chance(struct fault_rng *g, uint32_t one_in);
/* Between min and max, each order of magnitude as likely as any other. */
uint64_t fault_draw_log(struct fault_rng *g, uint64_t min, uint64_t max);

#endif
