/* SPDX-License-Identifier: Apache-2.0 */
/* See book_review.h. */
#include "base/rpc/book_review.h"

#include "base/rpc/principal.h"

static bool next_storage_host(const struct book *b, uint32_t *cursor, struct node *ret)
{
    while (principal_next(b, cursor, ret))
        if (ret->host[0] && ret->principal.role >= PRINCIPAL_STORAGE)
            return true;
    return false;
}

unsigned book_review_count_hosts(const struct book *own, const char *own_host)
{
    unsigned count = 0;
    struct node n;
    for (uint32_t cursor = 0; count < BOOK_REVIEW_HOSTS && next_storage_host(own, &cursor, &n);)
        count += strcmp(n.host, own_host) != 0;
    return count;
}

void book_review_add(struct book_review *r, const struct book *own, const char *host,
                     struct book *sent)
{
    struct node n = {0};
    bool counts = false;
    for (uint32_t cursor = 0; !counts && next_storage_host(own, &cursor, &n);)
        counts = strcmp(n.host, host) == 0;
    for (unsigned i = 0; i < r->n; i++)
        counts &= !uuid_equal(&r->answer[i].host, &n.identity);
    if (!counts || r->n == BOOK_REVIEW_HOSTS) {
        book_free(sent);
        return;
    }
    r->answer[r->n].host = n.identity;
    r->answer[r->n++].book = sent;
}

static bool lists_as_removed(const struct book *b, const struct uuid *host)
{
    struct node n;
    return book_find(b, host, &n) && (n.flags & NODE_REMOVED);
}

static void merge_book(struct book *own, const struct book *other)
{
    struct cluster_settings settings = book_settings(other);
    struct node n;
    book_merge_settings(own, &settings);
    for (uint32_t i = 0; book_get(other, i, &n); i++)
        book_merge(own, &n);
}

bool book_review_finish(struct book_review *r, struct book *own)
{
    unsigned against[BOOK_REVIEW_HOSTS] = {0}, most = 1;
    bool is_settled = r->n > 0;
    for (unsigned i = 0; i < r->n; i++) {
        for (unsigned k = 0; k < r->n; k++)
            against[i] += lists_as_removed(r->answer[k].book, &r->answer[i].host);
        most = (unsigned)max_u64(most, against[i]);
    }
    for (unsigned count = 0; count < most; count++)
        for (unsigned i = 0; i < r->n; i++)
            if (against[i] == count && !lists_as_removed(own, &r->answer[i].host))
                merge_book(own, r->answer[i].book);
    for (unsigned i = 0; i < r->n; i++)
        is_settled &= against[i] < most || lists_as_removed(own, &r->answer[i].host);
    book_review_clear(r);
    return is_settled;
}

void book_review_clear(struct book_review *r)
{
    while (r->n > 0)
        book_free(r->answer[--r->n].book);
}
