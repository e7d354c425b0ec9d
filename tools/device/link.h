/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The link /dev/qbd/NAME to the device of an attachment. The udev rule makes the same link, and
 * tells systemd about it. These functions make it exist as soon as qbd attach returns, and on hosts
 * without udev. Those that take `why` return 0 or -1.
 */
#ifndef QBD_TOOLS_DEVICE_LINK_H
#define QBD_TOOLS_DEVICE_LINK_H

#include "tools/device/attachment.h"

#define LINK_DIR "/dev/qbd"

/* Fails if a device of another cluster has the name. */
MUST_USE int link_check(const struct cluster_handle *c, const struct attachment *a,
                        struct why *why);
/* Call it just before the device is connected. It removes the links that the number's previous user
 * has left. It marks the disk of a guest or a pod with a hidden link, so that udev ignores its
 * contents from the first event on. */
MUST_USE int link_prepare(const struct cluster_handle *c, const struct attachment *a,
                          struct why *why);
MUST_USE int link_create(const struct attachment *a, struct why *why);
/* The kernel reports a failed write-back only once. A hidden link records that for a device. */
void link_note_lost_writes(uint32_t index);
bool link_has_lost_writes(uint32_t index);
/* Removes the links to /dev/nbd<index>. */
void link_remove(uint32_t index);
/* Returns true if the link leads to a device that some cluster has attached under this name. */
bool link_is_current(const char *volume);

#endif
