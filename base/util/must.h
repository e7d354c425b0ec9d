/* SPDX-License-Identifier: Apache-2.0 */
/* Allocations that the program cannot continue without. The caller releases them with free(). */
#ifndef QBD_BASE_UTIL_MUST_H
#define QBD_BASE_UTIL_MUST_H

#include "base/util/types.h"

/* Says on stderr that an allocation has failed, and aborts. */
#define must_fail() must_fail_in(__func__)
_Noreturn void must_fail_in(const char *function);

/* Like realloc(), but calls must_fail() instead of failing. With 0 bytes, it frees p and
 * returns NULL. */
void *must_realloc(void *p, size_t bytes);
/* Returns n zeroed elements, or calls must_fail(). It never returns NULL. */
void *must_calloc(size_t n, size_t size);

#endif
