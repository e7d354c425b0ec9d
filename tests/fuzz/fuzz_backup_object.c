/* SPDX-License-Identifier: Apache-2.0 */
/* A stored object of a backup, with and without encryption. The corpus has both forms of one
 * content. No input may give any other content under its name. */
#include "tests/fuzz/fuzz.h"
#include "tools/backup/seal.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static uint8_t text[] = "the content of an object, the content of an object";
    static struct seal_keys keys[2];
    const struct blob content = {text, sizeof text - 1};
    if (!keys[1].is_keyed)
        seal_keys_derive("secret", 6, &keys[1]);
    for (size_t i = 0; i < ARRAY_LEN(keys); i++) {
        struct digest name = seal_name(&keys[i], SEAL_OBJECT, &content);
        struct blob got;
        if (seal_unwrap(&keys[i], SEAL_OBJECT, &name, &(struct blob){(uint8_t *)data, size}, 4096,
                        &got))
            continue;
        MUST(got.len == content.len && memcmp(got.p, text, got.len) == 0);
        free(got.p);
    }
    return 0;
}
