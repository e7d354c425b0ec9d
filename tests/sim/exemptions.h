/* SPDX-License-Identifier: Apache-2.0 */
/* Marks a place where the simulator skips a check or avoids a combination of faults. */
#ifndef QBD_TESTS_SIM_EXEMPTIONS_H
#define QBD_TESTS_SIM_EXEMPTIONS_H

#include "base/util/mark.h"

/* Evaluates to `condition`. tests/exemptions.md must explain `name`, and `qbd-sim --stats` shows
 * how often the exemption has applied. */
#define EXEMPT(name, condition)                       \
    ({                                                \
        bool applies_##name = (condition);            \
        MARK_IF(applies_##name, "exemption: " #name); \
        applies_##name;                               \
    })

#endif
