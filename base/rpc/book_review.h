/* SPDX-License-Identifier: Apache-2.0 */
/* Brings an outdated address book up to date, without believing a host that was removed meanwhile.
 *
 * Such a host still has a key that the outdated book accepts. It could invent principals, removals
 * and settings. So the books of several hosts are collected first, and the host that most of them
 * list as removed is not believed. This needs an answer from a host that knows of the removal. */
#ifndef QBD_BASE_RPC_BOOK_REVIEW_H
#define QBD_BASE_RPC_BOOK_REVIEW_H

#include "base/rpc/book.h"

#define BOOK_REVIEW_HOSTS 5u

/* All zero is an empty review. */
struct book_review {
    unsigned n;
    struct {
        struct uuid host; /* The identity of its principal. */
        struct book *book;
    } answer[BOOK_REVIEW_HOSTS];
};

/* Counts the storage hosts other than `own_host`, up to BOOK_REVIEW_HOSTS. */
unsigned book_review_count_hosts(const struct book *own, const char *own_host);
/* Takes ownership of the book that a daemon of this host has sent. Each host counts once. */
void book_review_add(struct book_review *r, const struct book *own, const char *host,
                     struct book *sent);
/* Merges the believable books into `own`, and empties the review. Returns false if it had no
 * answer, or if hosts contradict each other with equal support. */
bool book_review_finish(struct book_review *r, struct book *own);
void book_review_clear(struct book_review *r);

#endif
