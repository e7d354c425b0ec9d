/* SPDX-License-Identifier: Apache-2.0 */
/* See machine_name.h. */
#include "tools/csi/machine_name.h"

#include <openssl/hmac.h>
#include <stdio.h>

#include "base/util/must.h"
#include "tools/lib/transfer/digest.h"

#define PREFIX "qbd-"

struct machine_name machine_name_derive(const char *key, const char *subject)
{
    struct digest mac;
    if (!HMAC(EVP_sha256(), key, (int)strlen(key), (const uint8_t *)subject, strlen(subject), mac.b,
              NULL))
        must_fail();

    struct machine_name name;
    struct hex_text digits = HEX(mac);
    snprintf(name.s, sizeof name.s, PREFIX "%.16s-%.32s", digits.s, digits.s + 16);
    return name;
}

bool machine_name_is_valid(const char *text, size_t len)
{
    if (len != MACHINE_NAME_LEN || memcmp(text, PREFIX, strlen(PREFIX)) != 0)
        return false;

    for (size_t i = strlen(PREFIX); i < len; i++) {
        const char *allowed = i == MACHINE_NAME_SECRET_OFFSET - 1 ? "-" : "0123456789abcdef";
        if (!text[i] || !strchr(allowed, text[i]))
            return false;
    }
    return true;
}
