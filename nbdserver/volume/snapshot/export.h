/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot as a read-only export. It turns each request into reads of a snapshot reader. */
#ifndef QBD_NBDSERVER_VOLUME_SNAPSHOT_EXPORT_H
#define QBD_NBDSERVER_VOLUME_SNAPSHOT_EXPORT_H

#include "nbdserver/volume/common/export.h"
#include "nbdserver/volume/snapshot/reader.h"

struct snapshot_export {
    struct export export;
    struct snapshot_reader *reader; /* NULL after snapshot_export_close(). */
    /* The remaining fields are private. */
    char name[2 * NAME_MAX_BYTES];
    char description[4 + 37 + 2 * NAME_MAX_BYTES];
    struct list requests;
};

/* `membership` is a committed membership of the group, whose table has the row. */
void snapshot_export_open(struct snapshot_export *x, const struct snapshot_reader_options *o,
                          uint64_t group, const struct membership *membership,
                          const struct snapshot_row *row);
/* Ends the requests whose clients are gone, because they might wait forever. */
void snapshot_export_drop_abandoned(struct snapshot_export *x);
/* Fails all present and later requests with ESHUTDOWN. It may be repeated. */
void snapshot_export_close(struct snapshot_export *x);

#endif
