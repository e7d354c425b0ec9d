/* SPDX-License-Identifier: Apache-2.0 */
/* Any text, such as a log. Masking may only turn bytes into asterisks, and must keep a JSON string
 * with that text valid. */
#include <stdlib.h>

#include "base/redact/redact.h"
#include "base/util/json.h"
#include "tests/fuzz/fuzz.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char *text = calloc(size + 1, 1);
    MUST(text);
    if (size > 0)
        memcpy(text, data, size);
    json_t *array = json_pack("[o, i]", json_lossy_string(text), 1);
    char *encoded = json_dumps(array, 0);
    redact_patterns(text, size);
    redact_value(text, size, "secret");
    MUST(!memmem(text, size, "secret", 6) && !text[size]);
    for (size_t i = 0; i < size; i++)
        MUST(text[i] == (char)data[i] || text[i] == '*');

    redact_patterns(encoded, strlen(encoded));
    json_t *decoded = json_loads(encoded, 0, NULL);
    MUST(json_array_size(decoded) == 2);
    json_decref(decoded);
    json_decref(array);
    free(encoded);
    free(text);
    return 0;
}
