/* SPDX-License-Identifier: Apache-2.0 */
/* The parser of join tokens. An input is tried as text, and as the bytes behind a valid checksum. A
 * token that is accepted must keep its meaning when it is formatted and parsed again. */
#include <openssl/evp.h>

#include "base/api/join_token.h"
#include "base/util/crc32c.h"
#include "tests/fuzz/fuzz.h"

#define INPUT_MAX 1000u

static void try_text(const char *text)
{
    struct join_token t, again;
    char formatted[JOIN_TOKEN_TEXT_MAX];
    if (join_token_parse(text, &t))
        return;
    MUST(t.n_managers >= 1 && t.n_managers <= JOIN_MANAGERS_MAX);
    join_token_format(&t, formatted);
    MUST(!join_token_parse(formatted, &again));
    MUST(uuid_equal(&t.cluster, &again.cluster) && t.storage == again.storage);
    MUST(memcmp(&t.authority, &again.authority, sizeof t.authority) == 0);
    MUST(memcmp(t.secret, again.secret, sizeof t.secret) == 0);
    MUST(t.n_keys == again.n_keys && memcmp(t.key, again.key, sizeof t.key) == 0);
    MUST(memcmp(t.manager, again.manager, sizeof t.manager) == 0);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char text[2 * INPUT_MAX];
    uint8_t bytes[INPUT_MAX + 8] = {0};
    uint32_t crc;
    input_take(&(struct input){data, size}, bytes + sizeof crc, INPUT_MAX);
    try_text((const char *)bytes + sizeof crc);

    size_t len = (sizeof crc + (size < INPUT_MAX ? size : INPUT_MAX) + 2) / 3 * 3;
    crc = crc32c(bytes + sizeof crc, len - sizeof crc);
    memcpy(bytes, &crc, sizeof crc);
    EVP_EncodeBlock((uint8_t *)stpcpy(text, "qbd1-"), bytes, (int)len);
    for (char *c = text; (c = strpbrk(c, "+/"));)
        *c = *c == '+' ? '-' : '_';
    try_text(text);
    return 0;
}
