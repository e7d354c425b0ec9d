/* SPDX-License-Identifier: Apache-2.0 */
/* A group's table of snapshots as a chain of pages in the extents (struct table_page). */
#ifndef QBD_REPLICA_STORE_MAP_TABLE_PAGES_H
#define QBD_REPLICA_STORE_MAP_TABLE_PAGES_H

#include "replica/store/space/extents.h"

struct table_pages {
    struct pointer first[TABLE_COPIES];
    uint32_t n; /* The length of the chain. */
    uint64_t place[TABLE_PAGES_MAX][TABLE_COPIES];
    /* The table that the running checkpoint stores, which may be NULL. Write-back frees it. */
    struct group_table *next;
    struct list link; /* In write_back.tables. */
};

/* Returns the length of the table's chain. */
static inline uint32_t table_pages_count(const struct group_table *t)
{
    return table_n_rows(t) ? (uint32_t)((table_bytes(t) - 1) / TABLE_PAGE_BYTES + 1) : 0;
}

/* Encodes p->next into p->n zeroed pages for the places that `p` has, and sets p->first. */
void table_pages_encode(struct table_pages *p, struct table_page *ret);

/* Reads a chain at startup. */
struct table_reader {
    /* Set by the caller. The other fields start at zero. */
    const struct extents *extents;
    /* err is 0, -EBADMSG if both copies of a page are damaged, or the error of a read. */
    void (*fn)(struct table_reader *r, int err);
    /* The results. The caller takes the table, or leaves it to the next read. */
    struct group_table *table;
    bool damaged; /* One copy of a page is damaged. */
    /* Private. */
    struct table_pages *pages;
    struct table_page *page; /* The chain, and one page to read into. */
    unsigned copy, n_good, n_tries;
    int err;
    struct iovec iov;
    struct io_op op;
};

/* Follows pages->first, which must not be zero, and fills in the other fields of `pages`. */
void table_reader_start(struct table_reader *r, struct table_pages *pages);
void table_reader_free(struct table_reader *r);

#endif
