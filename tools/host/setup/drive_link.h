/* SPDX-License-Identifier: Apache-2.0 */
/* Tells a drive from its copies, which have the same file system (docs/internals/drives.md#copies).
 * A udev rule gives a link to the device that has both the file system and the stable name, the WWN
 * or the serial number of the original. `uuid` is that of the file system. */
#ifndef QBD_TOOLS_HOST_SETUP_DRIVE_LINK_H
#define QBD_TOOLS_HOST_SETUP_DRIVE_LINK_H

#include <sys/types.h>

#include "base/util/types.h"
#include "base/util/why.h"

#define DRIVE_LINK_DIR "disk/by-qbd" /* In /dev. The name of a link is the UUID. */

struct drive_rule {
    char s[8192];
};
/* Returns the rule for a device, or "" if udev knows no stable name of it. */
struct drive_rule drive_link_rule(const char *uuid, dev_t device);

/* Gets up to two devices that have the file system, or only those that also have the link. Returns
 * their number, or -1 without udev. It needs no privilege, and does no I/O to a drive. */
int drive_link_find(const char *uuid, bool needs_link, dev_t ret[2]);

/* These functions need root, and may be repeated. */

/* Writes the rule for the device at `node`, and applies it. Returns 1, or 0 if the device has no
 * stable name, or -1. */
MUST_USE int drive_link_add(const char *uuid, const char *node, struct why *why);
/* Adds the WWN and the serial number to a rule that has only a name. It
 * takes them from the device that has the link. Returns 0, also if it has nothing to add, or -1. */
MUST_USE int drive_link_complete(const char *uuid, struct why *why);
void drive_link_remove(const char *uuid);

#endif
