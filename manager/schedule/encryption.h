/* SPDX-License-Identifier: Apache-2.0 */
/* A schedule or a template with a new target in S3 needs a key file, or the member no_encryption.
 *
 * The choice is checked when the operator makes the request, and is not stored. A record without a
 * key file means no encryption, whichever version has written it. Managers of version 0.4 could
 * not read a template that has the member. */
#ifndef QBD_MANAGER_SCHEDULE_ENCRYPTION_H
#define QBD_MANAGER_SCHEDULE_ENCRYPTION_H

#include "base/util/why.h"
#include "manager/catalog/catalog.h"

enum encryption_choice { ENCRYPTION_CHOSEN, ENCRYPTION_NOT_CHOSEN, ENCRYPTION_INVALID };

/* Removes no_encryption from an untrusted SCHEDULE_REQUEST (openapi.json). `has_backups` says that
 * the request's target is known to exist. Sets `why` unless the result is ENCRYPTION_CHOSEN. */
MUST_USE enum encryption_choice encryption_take_choice(const struct catalog *c, json_t *request,
                                                       bool has_backups, struct why *why);

#endif
