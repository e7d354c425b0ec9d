/* SPDX-License-Identifier: Apache-2.0 */
/* Checks of the host that the daemons make for their logs, and that qbd doctor makes on request. */
#ifndef QBD_BASE_DAEMON_CHECKS_H
#define QBD_BASE_DAEMON_CHECKS_H

#include <limits.h>

#include "base/proto/cluster.h"
#include "base/tls/tls.h"
#include "base/util/why.h"

struct mount_facts {
    char point[PATH_MAX], source[PATH_MAX], type[64]; /* They are empty if they are unknown. */
    bool skips_flushes;
};
/* Describes the mount that holds a resolved, absolute path. */
void check_mount(const char *path, struct mount_facts *ret);

/* Returns NULL, or the reason why a drive or a directory can lose data that it has reported as
 * durable. The static text continues a sentence that begins with the path. A directory that does
 * not exist is judged by its nearest parent. */
const char *check_volatile(const char *path);
/* Returns true if the environment has QBD_ALLOW_VOLATILE=1. */
bool check_volatile_is_allowed(void);
/* Fails with -1 if the path is volatile, unless the caller or the environment allows that. */
MUST_USE int check_new_disk(const char *path, bool allows_volatile, struct why *why);

struct expiry {
    const char *name, *remedy; /* Static texts. */
    int64_t days;              /* As tls_days_left() returns them. */
    bool is_near;              /* The operator should act now. It is also set after the expiry. */
};
struct expiry check_expiry(struct tls *t, enum tls_part part);

/* Describes the drive that holds a directory. An empty `disk_class` is detected. */
struct drive check_drive(const char *path, const char *disk_class);

#define DRIVE_IDENTITIES_MAX 5u

/* The texts by which any kernel may name one drive. The first depends least on the kernel. An empty
 * text stands for a kernel that shows no identity of that drive. */
struct drive_identities {
    unsigned n; /* At least 1. */
    char text[DRIVE_IDENTITIES_MAX][sizeof(((struct drive *)0)->serial)];
};
/* Reads them for the drive that holds a path. Disks store their hashes, so the spelling of a text
 * must never change. */
struct drive_identities check_drive_identities(const char *path);

#endif
