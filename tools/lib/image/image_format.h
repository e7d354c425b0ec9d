/* SPDX-License-Identifier: Apache-2.0 */
/* The formats of disk images that qbd reads and writes. A format is a name of qemu's. */
#ifndef QBD_TOOLS_LIB_IMAGE_IMAGE_FORMAT_H
#define QBD_TOOLS_LIB_IMAGE_IMAGE_FORMAT_H

#include "base/util/why.h"

#define IMAGE_FORMATS "raw|qcow2|vmdk|vhdx|vpc|vdi|qed|parallels"

bool image_format_is_known(const char *format);
/* Returns the format that the suffix of a path names, or NULL. */
const char *image_format_of_name(const char *path);
/* Returns the format whose signature is in the first sector, or "raw". */
const char *image_format_of_data(const uint8_t *sector);
/* Returns the format of a new file, or NULL if its name promises another one. `requested` may be
 * NULL. */
const char *image_format_of_export(const char *path, const char *requested, struct why *why);

/* Returns true if the name has the suffix of an archive, or of a format that qbd does not know. */
bool image_format_is_foreign(const char *path);

#endif
