/* SPDX-License-Identifier: Apache-2.0 */
/* The files of a host that has an operator key (docs/reference/tls.md#credentials). */
#ifndef QBD_BASE_TLS_PKI_DIR_H
#define QBD_BASE_TLS_PKI_DIR_H

#include <limits.h>
#include <sys/types.h>

/* These names are relative to the directory with the host's credentials. */
#define PKI_OPERATOR_CERT "operator-cert"
#define PKI_OPERATOR_KEY "../operator/operator-key"
/* Root's copy of the operator key, and the same before the key is in use. With the dot, pki_path()
 * does not select the daemons' file. */
#define PKI_KEY_COPY "./client-key"
#define PKI_NEXT_KEY_COPY "next-client-key"
#define PKI_KEY_COPY_MODE 0600

struct pki_path {
    /* A path that is too long is still too long after truncation, so the kernel refuses it. */
    char s[PATH_MAX + 48];
};

/* Returns DIR/NAME.pem, which pki_read() and pki_write() use too. Beside PKI_OPERATOR_CERT, the
 * files client-* are copies for root's other programs, and these names select the files daemon-*
 * instead. */
struct pki_path pki_path(const char *dir, const char *name);
/* Returns true if the file is root's private copy. */
bool pki_is_key_copy(const char *dir, const char *name);
/* Migrates root's copies that were stored with the mode 0604. Returns 0 or a negative errno. */
int pki_key_copy_make_private(const char *dir);

#endif
