/* SPDX-License-Identifier: Apache-2.0 */
/* The bounds of a resync's rate to one disk while their settings are "default". The web page names
 * the same values in manager/web/settings.js. */
#ifndef QBD_BASE_API_RESYNC_RATE_H
#define QBD_BASE_API_RESYNC_RATE_H

#include <stdint.h>

#define RESYNC_FLOOR_DEFAULT_BYTES_PER_S (UINT64_C(4) << 20)
#define RESYNC_CEILING_DEFAULT_BYTES_PER_S (UINT64_C(1) << 30)

/* The lowest value of either setting. */
#define RESYNC_RATE_MIN_BYTES_PER_S (UINT64_C(64) << 10)

#endif
