/* SPDX-License-Identifier: Apache-2.0 */
/* Hands a TLS connection over to the kernel (Documentation/networking/tls.rst in Linux).
 *
 * `qbd attach` needs this, because the kernel's nbd driver reads and writes plain text on the
 * socket that it is given. The daemons do not use kernel TLS. */
#ifndef QBD_BASE_TLS_KTLS_H
#define QBD_BASE_TLS_KTLS_H

#include "base/tls/tls.h"

/* The only cipher suite that can be handed over. ChaCha20 keys have no usage limit (RFC 8446
 * section 5.5), so the server never sends a KeyUpdate. The nbd driver could not handle that
 * message and would drop the connection. */
#define TLS_KERNEL_SUITE "TLS_CHACHA20_POLY1305_SHA256"

/* Makes the kernel encrypt and decrypt all further traffic on the client's TCP socket `fd`.
 * Call it directly after a TLS 1.3 handshake with TLS_KERNEL_SUITE, before any other record is
 * sent or received. Returns 0 or -errno; -ENOENT means that the module `tls` is not loaded.
 * After a failure the caller must close the socket. */
MUST_USE int tls_kernel_give(int fd, const struct tls_secrets *secrets);

#endif
