/* SPDX-License-Identifier: Apache-2.0 */
/* libnbd opens the credentials in a directory by their names, and would follow links. For a foreign
 * directory (base/util/file.h), it gets a temporary one whose entries lead to pinned files. */
#ifndef QBD_TOOLS_LIB_ADMIN_PINNED_TLS_H
#define QBD_TOOLS_LIB_ADMIN_PINNED_TLS_H

#include "base/util/file.h"
#include "base/util/why.h"

struct pinned_tls {
    char temporary[32];
    struct file_pin pin[4];
    unsigned n_pins;
};

/* Returns the directory for libnbd, which can be `dir` itself, or NULL. The caller closes `p` after
 * a failure too. libnbd cannot check a recorded key, so the certificate `server` replaces the CA
 * unless it is NULL. */
const char *pinned_tls_open(struct pinned_tls *p, const char *dir, const char *server,
                            struct why *why);
void pinned_tls_close(struct pinned_tls *p);

#endif
