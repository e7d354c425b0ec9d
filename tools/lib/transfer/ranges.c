/* SPDX-License-Identifier: Apache-2.0 */
/* See ranges.h. */
#include "tools/lib/transfer/ranges.h"

#include <stdlib.h>

#include "base/util/must.h"

#define GROWTH 256u

void ranges_add(struct ranges *r, uint64_t offset, uint64_t length)
{
    if (r->n > 0 && r->range[r->n - 1].offset + r->range[r->n - 1].length == offset) {
        r->range[r->n - 1].length += length;
        return;
    }

    if (r->n % GROWTH == 0)
        r->range = must_realloc(r->range, (r->n + GROWTH) * sizeof *r->range);
    r->range[r->n++] = (struct byte_range){offset, length};
}

static int compare_offsets(const void *a, const void *b)
{
    const struct byte_range *x = a, *y = b;
    return (x->offset > y->offset) - (x->offset < y->offset);
}

void ranges_merge(struct ranges *r)
{
    if (r->n == 0)
        return;

    qsort(r->range, r->n, sizeof *r->range, compare_offsets);

    struct byte_range *last = r->range;
    for (const struct byte_range *next = last + 1; next < r->range + r->n; next++) {
        if (next->offset <= last->offset + last->length)
            last->length = max_u64(last->length, next->offset + next->length - last->offset);
        else
            *++last = *next;
    }

    r->n = (size_t)(last - r->range) + 1;
}

const struct byte_range *ranges_find_next(const struct ranges *r, uint64_t offset)
{
    size_t low = 0, high = r->n;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (r->range[middle].offset + r->range[middle].length <= offset)
            low = middle + 1;
        else
            high = middle;
    }
    return low < r->n ? &r->range[low] : NULL;
}

uint64_t ranges_bytes(const struct ranges *r)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < r->n; i++)
        bytes += r->range[i].length;
    return bytes;
}

json_t *ranges_to_json(const struct ranges *r)
{
    json_t *all = json_array();
    for (size_t i = 0; i < r->n; i++) {
        json_t *one = json_pack("{s:I, s:I}", "offset", (json_int_t)r->range[i].offset, "length",
                                (json_int_t)r->range[i].length);
        if (json_array_append_new(all, one) < 0)
            must_fail();
    }
    return all;
}

void ranges_clear(struct ranges *r)
{
    free(r->range);
    *r = (struct ranges){0};
}
