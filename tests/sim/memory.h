/* SPDX-License-Identifier: Apache-2.0 */
/* All memory that is allocated after memory_begin() is freed by memory_end(), including the
 * memory of crashed processes. */
#ifndef QBD_TESTS_SIM_MEMORY_H
#define QBD_TESTS_SIM_MEMORY_H

#include <stdbool.h>

/* False in sanitizer builds, which need their own allocator: each run then needs a process of its
 * own. */
bool memory_is_ours(void);
void memory_begin(void);
void memory_end(void);

#endif
