/* SPDX-License-Identifier: Apache-2.0 */
/* The highest format level of this build. It has its own object file, because the test of rolling
 * upgrades links copies of the daemons with another value. */
#include "base/util/version.h"

const uint16_t version_level_max = 4;
