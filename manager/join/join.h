/* SPDX-License-Identifier: Apache-2.0 */
/* The routes of the API that admit hosts, NBD clients and viewers (docs/guide/security.md).
 *
 * The catalog stores only the hash of a secret. The record of a host has the hash of its public
 * key, so that a host can repeat its own join, but cannot take the name of another host. */
#ifndef QBD_MANAGER_JOIN_JOIN_H
#define QBD_MANAGER_JOIN_JOIN_H

#include "base/tls/pki.h"
#include "manager/routes/router.h"

#define JOIN_TOKEN_CHECK_PATH "/v1/token-check"
#define JOIN_RENEWAL_PATH "/v1/certificate"

#endif
