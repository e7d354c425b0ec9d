/* SPDX-License-Identifier: Apache-2.0 */
/* What this build is, and what two builds must have in common to work together: all programs print
 * it (--version). */
#ifndef QBD_BASE_UTIL_VERSION_H
#define QBD_BASE_UTIL_VERSION_H

#define WIRE_VERSION 4 /* of what daemons and tools say to each other (base/proto/wire.h) */
#define DISK_VERSION 3 /* of what a replica's disk holds (replica/store/disk/format.h) */

#define VERSION_TEXT_OF(protocol, disk) \
    "qbd " QBD_VERSION ", protocol " #protocol ", disk format " #disk
#define VERSION_TEXT_WITH(protocol, disk) \
    VERSION_TEXT_OF(protocol, disk) /* numbers, not their names */
#define VERSION_TEXT VERSION_TEXT_WITH(WIRE_VERSION, DISK_VERSION)

#endif
