/* SPDX-License-Identifier: Apache-2.0 */
/* See table_pages.h. */
#include "replica/store/map/table_pages.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "base/util/must.h"

#define READ_TRIES 2u /* For each copy, because an error may be transient. */

void table_pages_encode(struct table_pages *p, struct table_page *ret)
{
    memset(p->first, 0, sizeof p->first);

    /* The last page comes first, because each page holds the checksum of its successor. */
    for (uint32_t i = p->n; i-- > 0;) {
        size_t at = i * TABLE_PAGE_BYTES;
        memcpy(ret[i].next, p->first, sizeof p->first);
        memcpy(ret[i].bytes, (const uint8_t *)p->next + at,
               min_u64(TABLE_PAGE_BYTES, table_bytes(p->next) - at));

        uint32_t crc = crc32c(&ret[i], BLOCK_SIZE);
        for (unsigned k = 0; k < TABLE_COPIES; k++)
            p->first[k] =
                (struct pointer){.place = p->place[i][k], .state = POINTER_DATA, .crc = crc};
    }
}

/* Joins the pages that were read, and validates the table. Returns 0 or -EBADMSG. */
static int decode(struct table_reader *r)
{
    uint32_t n = r->pages->n;
    uint8_t *bytes = must_calloc(n, TABLE_PAGE_BYTES);
    for (uint32_t i = 0; i < n; i++)
        memcpy(bytes + i * TABLE_PAGE_BYTES, r->page[i].bytes, TABLE_PAGE_BYTES);

    const struct group_table *t = (const void *)bytes;
    bool valid = table_pages_count(t) == n && table_is_valid(t, table_bytes(t));
    r->table = valid ? table_copy(t) : NULL;
    free(bytes);
    return valid ? 0 : -EBADMSG;
}

/* Returns the pointer to the copy that is being read. */
static const struct pointer *current(const struct table_reader *r)
{
    return &(r->pages->n ? r->page[r->pages->n - 1].next : r->pages->first)[r->copy];
}

static void read_copy(struct table_reader *r)
{
    const struct pointer *p = current(r);
    if (p->state != POINTER_DATA || r->pages->n == TABLE_PAGES_MAX ||
        !allocator_is_mapped(r->extents->allocator, p->place)) {
        r->fn(r, -EBADMSG);
        return;
    }

    r->pages->place[r->pages->n][r->copy] = p->place;
    dev_read(extents_dev(r->extents, p->place), &r->iov, 1, extents_offset(r->extents, p->place),
             &r->op);
}

/* Called when all copies of a page were tried. One good copy is enough to follow the chain. */
static void end_page(struct table_reader *r)
{
    if (r->n_good == 0) {
        r->fn(r, r->err);
        return;
    }

    MARK_IF(r->n_good < TABLE_COPIES, "table: one copy of a page is rotten");
    r->damaged |= r->n_good < TABLE_COPIES;

    r->pages->n++;
    r->copy = r->n_good = 0;

    if (current(r)->state == POINTER_NEVER)
        r->fn(r, decode(r));
    else
        read_copy(r);
}

static void on_read(struct io_op *op)
{
    struct table_reader *r = container_of(op, struct table_reader, op);
    bool good = op->result >= 0 && crc32c(r->iov.iov_base, BLOCK_SIZE) == current(r)->crc;
    r->err = op->result < 0 ? (int)op->result : -EBADMSG;

    if (good) {
        memcpy(&r->page[r->pages->n], r->iov.iov_base, BLOCK_SIZE);
        r->n_good++;
    }

    /* The other copy is read even after a good one, so that its damage is noticed. */
    if (good || ++r->n_tries == READ_TRIES) {
        r->n_tries = 0;
        r->copy++;
    }

    if (r->copy < TABLE_COPIES)
        read_copy(r);
    else
        end_page(r);
}

void table_reader_start(struct table_reader *r, struct table_pages *pages)
{
    if (!r->page)
        r->page = store_alloc_pages(TABLE_PAGES_MAX + 1);
    free(r->table);
    *r = (struct table_reader){.extents = r->extents,
                               .fn = r->fn,
                               .pages = pages,
                               .page = r->page,
                               .iov = {&r->page[TABLE_PAGES_MAX], BLOCK_SIZE},
                               .op.fn = on_read};
    read_copy(r);
}

void table_reader_free(struct table_reader *r)
{
    free(r->table);
    free(r->page);
}
