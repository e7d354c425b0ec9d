/* SPDX-License-Identifier: Apache-2.0 */
/* The reason for a failure, as a single line of text for a user. */
#ifndef QBD_BASE_UTIL_WHY_H
#define QBD_BASE_UTIL_WHY_H

#include "base/util/types.h"

#define WHY_MAX 1024

struct why {
    char text[WHY_MAX];
};

/* Sets the text, with newlines replaced by spaces. Returns -1, so that a caller can write "return
 * why_set(why, ...)". */
int why_set(struct why *why, const char *fmt, ...) PRINTF_LIKE(2, 3);
/* Adds "; " and a clause to the text that a failed call has set. Returns -1. */
int why_append(struct why *why, const char *fmt, ...) PRINTF_LIKE(2, 3);

#endif
