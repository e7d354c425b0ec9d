/* SPDX-License-Identifier: Apache-2.0 */
/* The names of the classes of disks (docs/guide/volumes.md#keep-a-volume-on-fast-disks). */
#ifndef QBD_BASE_PROTO_DISK_CLASS_H
#define QBD_BASE_PROTO_DISK_CLASS_H

#include "base/proto/membership.h"
#include "base/util/parse.h"

#define CLASS_ANY "any" /* Users write this word for the empty class of a volume. */
/* A disk of this class takes only witnesses and the catalog. No volume has this class. */
#define DISK_CLASS_WITNESS "witness"
#define CLASS_RULE "a class has up to 15 letters, digits, '-', '_' and '.', and is not named any"

static inline bool class_is_valid(const char *text)
{
    return !*text || (parse_is_valid_name(text) && strlen(text) < DISK_CLASS_BYTES &&
                      strcmp(text, CLASS_ANY) != 0);
}

static inline bool class_is_witness(const char *text)
{
    return text && strcmp(text, DISK_CLASS_WITNESS) == 0;
}

static inline const char *class_of_volume(const char *text)
{
    return strcmp(text, CLASS_ANY) == 0 ? "" : text;
}

#endif
