/* SPDX-License-Identifier: Apache-2.0 */
/* The files of a host that has an operator key (docs/reference/tls.md#credentials). */
#ifndef QBD_BASE_TLS_PKI_DIR_H
#define QBD_BASE_TLS_PKI_DIR_H

#include <limits.h>

/* These names are relative to the directory with the host's credentials. */
#define PKI_OPERATOR_CERT "operator-cert"
#define PKI_OPERATOR_KEY "../operator/operator-key"

struct pki_path {
    /* A path that is too long is still too long after truncation, so the kernel refuses it. */
    char s[PATH_MAX + 48];
};

/* Returns DIR/NAME.pem, which pki_read() and pki_write() use too. Beside PKI_OPERATOR_CERT, the
 * files client-* are copies for root's other programs, and these names select the files daemon-*
 * instead. */
struct pki_path pki_path(const char *dir, const char *name);

#endif
