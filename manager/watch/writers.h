/* SPDX-License-Identifier: Apache-2.0 */
/* The machines that write to a volume, and what a change of its access would do to them.
 *
 * A writer is a host with a token, the machine with the writer's lock, or a client that a front end
 * reports with a writable connection. The reports are those of the last poll. */
#ifndef QBD_MANAGER_WATCH_WRITERS_H
#define QBD_MANAGER_WATCH_WRITERS_H

#include "manager/control/control.h"

/* The operator's choices that decide who may write. */
struct write_access {
    const char *clients; /* See base/proto/client_list.h. */
    bool is_read_only;
    bool requires_tls;
    /* NULL, or the elements that a request removes. The fence of a writer whose own name or exact
     * address is among them is intended, and does not count. */
    const json_t *removed;
};

/* Returns true if this list of clients lets the host write. */
bool writers_list_admits(const struct book *book, const char *list, const char *host);

/* The result lives as long as the label. */
struct write_access writers_access_of(const struct manager *m, const struct label *label);

/* Returns the member `writers` of a subject (base/api/protection.h), which the caller owns. It has
 * the writers that the volume has under the label `present`, and their rights under `wanted`. */
json_t *writers_describe(const struct managed_volume *v, const struct label *present,
                         struct write_access wanted);

/* The names of the writers that a change cuts off, as in "a, b and c". Each text may be "". */
struct writers_cut_off {
    struct why fenced, stopped;
};
struct writers_cut_off writers_compare(const struct managed_volume *v, const struct label *present,
                                       struct write_access wanted);

#endif
