/* SPDX-License-Identifier: Apache-2.0 */
/* Export names. A name that parses must mean the same after a standby has formatted it again. */
#include "nbdserver/volume/common/name.h"
#include "tests/fuzz/fuzz.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct export_name name, again;
    char text[EXPORT_NAME_MAX_BYTES];
    if (size == 0 || export_name_parse(data, size, &name))
        return 0;
    export_name_format(&name, text);
    MUST(!export_name_parse((const uint8_t *)text, strlen(text), &again));
    /* The parser zeroes the padding. */
    MUST(memcmp((const uint8_t *)&name, (const uint8_t *)&again, sizeof name) == 0);
    MUST(name.relay || !(name.is_bound || name.watcher));
    MUST(name.standby || !name.client.is_operator);
    return 0;
}
