/* SPDX-License-Identifier: Apache-2.0 */
/* Checks of the host that the daemons make for their logs, and that qbd doctor makes on request. */
#ifndef QBD_BASE_DAEMON_CHECKS_H
#define QBD_BASE_DAEMON_CHECKS_H

#include "base/proto/cluster.h"
#include "base/tls/tls.h"

/* Returns NULL, or a warning that the directory's file system does not keep its data, as tmpfs does
 * not across a reboot. The text continues a sentence that begins with the path. */
const char *check_volatile_dir(const char *path);

struct expiry {
    const char *name, *remedy; /* Static texts. */
    int64_t days;              /* As tls_days_left() returns them. */
    bool is_near;              /* The operator should act now. It is also set after the expiry. */
};
struct expiry check_expiry(struct tls *t, enum tls_part part);

/* Describes the drive that holds a directory. An empty `disk_class` is detected. */
struct drive check_drive(const char *path, const char *disk_class);

#endif
