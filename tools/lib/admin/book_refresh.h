/* SPDX-License-Identifier: Apache-2.0 */
/* Updates the address book of a command or of a client host from the managers.
 *
 * The book may lack the removal of a manager's host, so no single manager is believed. All are
 * asked, and their answers count only together, so that a manager which another one reports as
 * removed is ignored (docs/internals/trust.md, R4). */
#ifndef QBD_TOOLS_LIB_ADMIN_BOOK_REFRESH_H
#define QBD_TOOLS_LIB_ADMIN_BOOK_REFRESH_H

#include "base/rpc/book.h"

/* Changes the book only in memory. The managers' addresses in `hints`, which may be NULL, are tried
 * besides the saved ones. Returns 0 or -1. The book may have changed after a failure too. */
int book_refresh(struct book *book, const struct book *hints, const char *tls_dir, struct why *why);
/* The same on a storage host, but it asks the daemons of all storage hosts, with the credentials of
 * stream.h. It needs no manager. book_poll_decide() explains `waives_half`. */
int book_refresh_from_hosts(struct book *book, const char *own_host, bool waives_half,
                            struct why *why);
/* The same as book_refresh(). If that fails, it asks the front ends of all storage hosts who the
 * managers are, and tries again. */
int book_refresh_as_client(struct book *book, const struct book *hints, const char *tls_dir,
                           struct why *why);

#endif
