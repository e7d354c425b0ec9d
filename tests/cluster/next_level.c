/* SPDX-License-Identifier: Apache-2.0 */
/* Turns a program into that of a later release, for test_upgrade.py. */
#include "base/util/version.h"

const uint16_t version_level_max = 5;
