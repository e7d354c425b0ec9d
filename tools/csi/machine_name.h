/* SPDX-License-Identifier: Apache-2.0 */
/* The name with which a node proves that it may use a share
 * (docs/internals/csi.md#who-may-connect). It has the form qbd-IDENTITY-SECRET, and both parts are
 * hex digits. The kernel sends it in the credentials of each call, in place of the node's host
 * name. */
#ifndef QBD_TOOLS_CSI_MACHINE_NAME_H
#define QBD_TOOLS_CSI_MACHINE_NAME_H

#include "base/util/types.h"

#define MACHINE_NAME_SECRET_OFFSET 21u
#define MACHINE_NAME_LEN 53u

/* A server's list of nodes has a line with the SHA-256 of each name. This line also admits every
 * client without such a name, for the mounts of version 0.4. */
#define MACHINE_NAME_ANY "any"

struct machine_name {
    char s[MACHINE_NAME_LEN + 1];
};

/* The same key and subject always give the same name. */
struct machine_name machine_name_derive(const char *key, const char *subject);
/* Returns true if the text has that form. It needs no terminator. */
bool machine_name_is_valid(const char *text, size_t len);

#endif
