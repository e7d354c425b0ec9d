/* SPDX-License-Identifier: Apache-2.0 */
/* See attachment_id.h. */
#include "base/api/attachment_id.h"

#include <inttypes.h>
#include <openssl/sha.h>
#include <stdio.h>

struct attachment_id attachment_id_of_token(uint64_t token)
{
    char digits[17];
    unsigned char hash[SHA256_DIGEST_LENGTH];
    snprintf(digits, sizeof digits, "%016" PRIx64, token);
    SHA256((const unsigned char *)digits, sizeof digits - 1, hash);

    struct attachment_id id;
    for (size_t i = 0; i < sizeof id.text / 2; i++)
        snprintf(id.text + 2 * i, 3, "%02x", hash[i]);
    return id;
}
