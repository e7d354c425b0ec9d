/* SPDX-License-Identifier: Apache-2.0 */
/* The version of this build, and the format versions that two builds must share to work together.
 * Every program prints them for --version. */
#ifndef QBD_BASE_UTIL_VERSION_H
#define QBD_BASE_UTIL_VERSION_H

#define WIRE_VERSION 5 /* the protocol between daemons and tools (base/proto/wire.h) */
#define DISK_VERSION 4 /* a replica's disk format (replica/store/disk/format.h) */

/* This extra level expands the macros, so that the text has their values instead of their names. */
#define VERSION_TEXT_OF(protocol, disk) \
    "qbd " QBD_VERSION ", protocol " #protocol ", disk format " #disk
#define VERSION_TEXT_WITH(protocol, disk) VERSION_TEXT_OF(protocol, disk)
#define VERSION_TEXT VERSION_TEXT_WITH(WIRE_VERSION, DISK_VERSION)

#endif
