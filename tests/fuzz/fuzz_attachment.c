/* SPDX-License-Identifier: Apache-2.0 */
/* The file in which a host keeps an attachment. A valid file names a volume. */
#include "tests/fuzz/fuzz.h"
#include "tools/device/attachment.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct attachment a;
    json_t *json = json_loadb((const char *)data, size, 0, NULL);
    if (attachment_from_json(json, &a))
        MUST(attachment_name_is_valid(a.volume) && a.id != 0);
    json_decref(json);
    return 0;
}
