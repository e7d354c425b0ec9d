/* SPDX-License-Identifier: Apache-2.0 */
/* All marks form an array in their own section. The linker defines symbols for its two ends. */
#include "base/util/mark.h"

#include <assert.h>

extern struct mark __start_qbd_marks[] __attribute__((weak));
extern struct mark __stop_qbd_marks[] __attribute__((weak));

static_assert(sizeof(struct mark) == 16, "an array of them has no gaps, as the section has none");

struct mark *mark_first(void)
{
    return __start_qbd_marks;
}

size_t mark_count(void)
{
    return (size_t)(__stop_qbd_marks - __start_qbd_marks);
}
