/* SPDX-License-Identifier: Apache-2.0 */
/* See version.h. */
#include "base/util/version.h"

#include <stdio.h>

const char *version_text(void)
{
    static char text[128];
    snprintf(text, sizeof text, "qbd %s, protocol %d, disk format %d, levels %d to %d", QBD_VERSION,
             WIRE_VERSION, DISK_VERSION, LEVEL_MIN, LEVEL_MAX);
    return text;
}
