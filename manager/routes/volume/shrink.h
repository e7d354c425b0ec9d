/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether a request's shrink gets the snapshot that can undo it (S8 in
 * docs/internals/resize.md), and tells the caller. */
#ifndef QBD_MANAGER_ROUTES_VOLUME_SHRINK_H
#define QBD_MANAGER_ROUTES_VOLUME_SHRINK_H

#include "manager/routes/routes.h"

/* A zeroed struct takes no snapshot. */
struct shrink {
    struct table_change snapshot; /* Its verb is TABLE_KEEP if there is none. */
    uint32_t keep_s;
    struct why obstacle;        /* Why the shrink is final, or "". */
    bool is_ordered;            /* A command of this request has the smaller size. */
    uint64_t grown_from_blocks; /* The size before a growth by this request, or 0. */
};

/* Decides once for all attempts, so that the caller's consent covers them. The disks of the volume
 * must have just reported. */
void shrink_plan(struct shrink *s, const struct managed_volume *v);
/* Completes an edit that may have made `wanted` smaller than `committed`. */
void shrink_edit(struct shrink *s, struct change *c, const struct membership *committed,
                 struct membership *wanted);

/* These functions add the outcome to the note of an event, and to a Volume (openapi.json). */
void shrink_note(const struct shrink *s, struct why *note);
void shrink_describe(const struct shrink *s, const struct operation *op, json_t *volume);

#endif
