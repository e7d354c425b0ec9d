/* SPDX-License-Identifier: Apache-2.0 */
/* The file qbd-backup.json of a target. An accepted one is small, and says what its text says about
 * the encryption, so that no damage makes an encrypted target look like a plain one. */
#include "base/util/json.h"
#include "tests/fuzz/fuzz.h"
#include "tools/backup/repo.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct repo_config config;
    if (!repo_decode_config(&(struct blob){(uint8_t *)data, size}, &config))
        return 0;

    MUST(size <= 4096 && config.format > 0);
    if (config.format != REPO_FORMAT)
        return 0;

    json_auto_t *json = json_loadb((const char *)data, size, 0, NULL);
    const char *check = json_text_or(json, "key_check", NULL);
    MUST(check && strcmp(check, config.is_encrypted ? HEX(config.key_check).s : "") == 0);
    return 0;
}
