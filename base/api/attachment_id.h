/* SPDX-License-Identifier: Apache-2.0 */
/* The public name of one attachment. It is a hash of the attachment's token, and like the token it
 * is never used again (docs/internals/fencing.md). Unlike the token, it gives no access to the
 * volume. */
#ifndef QBD_BASE_API_ATTACHMENT_ID_H
#define QBD_BASE_API_ATTACHMENT_ID_H

#include <stdint.h>

struct attachment_id {
    char text[17]; /* 16 hexadecimal digits. */
};

/* Other programs store the result, so it must stay the same in all versions. */
struct attachment_id attachment_id_of_token(uint64_t token);

#endif
