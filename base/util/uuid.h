/* SPDX-License-Identifier: Apache-2.0 */
/* The text form of a UUID (RFC 9562, section 4). */
#ifndef QBD_BASE_UTIL_UUID_H
#define QBD_BASE_UTIL_UUID_H

#include "base/util/types.h"

/* Formats a UUID as 8-4-4-4-12 lower-case hex digits with a final NUL. Returns buf. */
char *uuid_format(const struct uuid *u, char buf[37]);
/* Parses the format of uuid_format(), in upper or lower case. Returns 0 or -EINVAL. */
MUST_USE int uuid_parse(const char *s, struct uuid *ret);

#endif
