/* SPDX-License-Identifier: Apache-2.0 */
/* The TLS side of the HTTP server. It uses GnuTLS, because libmicrohttpd does. */
#ifndef QBD_MANAGER_HTTP_HTTPS_H
#define QBD_MANAGER_HTTP_HTTPS_H

#include <gnutls/gnutls.h>

#include "base/tls/tls.h"
#include "base/util/why.h"

/* The administrator's certificate for the web page. */
struct https_web {
    const char *certificate, *key; /* Paths of PEM files. */
    _Atomic int error;             /* The last result, so that a problem is logged only once. */
};

/* Returns credentials with that certificate and the CA in `dir`. Returns NULL if the files are not
 * usable, or do not cover the host name or address `name`. With NULL as `name`, it only logs. */
gnutls_certificate_credentials_t https_load_web(struct https_web *web, const char *dir,
                                                const char *name);
/* Reads the host's credentials. Returns 0 or a GnuTLS error. */
MUST_USE int https_load(const char *dir, gnutls_certificate_credentials_t *ret);
/* Verifies the client's certificate except for its dates, and describes it. The name is empty if
 * the client has sent no certificate. Returns 0, or -1 if the certificate is not accepted. */
MUST_USE int https_identify(gnutls_session_t session, struct pki_certificate *ret, struct why *why);

/* Receives for GnuTLS, on a thread that has only this connection. It answers plain HTTP itself. */
ssize_t https_pull(gnutls_transport_ptr_t fd, void *data, size_t size);

#endif
