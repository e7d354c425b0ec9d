/* SPDX-License-Identifier: Apache-2.0 */
/* The files that are part of the program, and the address at which a local cluster serves them. */
#ifndef QBD_MANAGER_HTTP_PAGE_H
#define QBD_MANAGER_HTTP_PAGE_H

#include "base/util/types.h"
#include "base/util/why.h"

#define PAGE_URL_BYTES (ADDRESS_MAX_BYTES + sizeof "https:///")

struct page_file {
    const char *path; /* As in a request. */
    const char *type; /* The value of Content-Type. */
    const char *start, *end;
};

/* Returns the file with this path, or NULL. */
const struct page_file *page_find(const char *path);

/* Browsers do not trust the CA of a local cluster, so its managers also listen on a loopback port.
 * It notes the port in its state directory, and keeps that port for as long as it is free. */

/* Returns the listening socket, or -1. */
MUST_USE int page_listen(const char *state_dir, char ret_url[PAGE_URL_BYTES], struct why *why);

#endif
