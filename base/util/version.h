/* SPDX-License-Identifier: Apache-2.0 */
/* The version of this build, and the format versions that two builds must share to work together.
 * Every program prints them for --version. */
#ifndef QBD_BASE_UTIL_VERSION_H
#define QBD_BASE_UTIL_VERSION_H

#include <stdint.h>

#define WIRE_VERSION 12 /* the protocol between daemons and tools (base/wire/wire.h) */
#define DISK_VERSION 10 /* a replica's disk format (replica/store/disk/format.h) */

/* The format levels that this build supports. A daemon uses nothing above the cluster's level, so
 * daemons can be upgraded one by one (docs/guide/upgrade.md).
 *
 * Stored data may name level 1. Level 2 only adds formats, so the migration converts nothing: an
 * address book starts at LEVEL_MIN (book_new()), and a disk notes it when it opens
 * (opening_begin()). */
#define LEVEL_MIN 2
#define LEVEL_MAX version_level_max
extern const uint16_t version_level_max;

/* Ends a message about a program that is too old to work with this build. */
#define LEVEL_UPGRADE_ADVICE                                                                  \
    "upgrade all hosts to 0.4 first, or detach all volumes, stop all hosts, install the new " \
    "version and start them"

/* Returns the text for --version in a static buffer. Call it before other threads start. */
const char *version_text(void);

#endif
