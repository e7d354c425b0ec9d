/* SPDX-License-Identifier: Apache-2.0 */
/* See must.h. */
#include "base/util/must.h"

#include <stdio.h>
#include <stdlib.h>

void must_fail_in(const char *function)
{
    fprintf(stderr,
            "out of memory in %s(); exiting. Check ulimit -v and -d (LimitAS= and LimitDATA= in "
            "the unit) and sysctl vm.overcommit_memory\n",
            function);
    abort();
}

void *must_realloc(void *p, size_t bytes)
{
    if (bytes == 0) {
        free(p);
        return NULL;
    }
    p = realloc(p, bytes);
    if (!p)
        must_fail();
    return p;
}

void *must_calloc(size_t n, size_t size)
{
    void *p = calloc(n ? n : 1, size ? size : 1);
    if (!p)
        must_fail();
    return p;
}
