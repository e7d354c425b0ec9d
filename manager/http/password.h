/* SPDX-License-Identifier: Apache-2.0 */
/* Hashes passwords with libcrypt's yescrypt. */
#ifndef QBD_MANAGER_HTTP_PASSWORD_H
#define QBD_MANAGER_HTTP_PASSWORD_H

#include "manager/api/request.h"

/* Sets p->hash. It blocks for tens of milliseconds, so the reactor must not call it. Returns 0 or
 * -errno. */
MUST_USE int password_hash(struct api_password *p);

#endif
