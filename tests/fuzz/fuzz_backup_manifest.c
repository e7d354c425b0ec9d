/* SPDX-License-Identifier: Apache-2.0 */
/* The manifest of a backup. An accepted one is equal after it is written and read again. */
#include "tests/fuzz/fuzz.h"
#include "tools/backup/manifest.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct manifest m, again;
    if (!manifest_decode(&(struct blob){(uint8_t *)data, size}, &m))
        return 0;
    for (size_t i = 0; i < m.n_regions; i++)
        MUST(manifest_find(&m, m.region[i].index) == &m.region[i].map &&
             manifest_region_blocks(&m, m.region[i].index) > 0);
    struct blob text = manifest_encode(&m);
    MUST(manifest_decode(&text, &again));
    MUST(memcmp(&m, &again, offsetof(struct manifest, region)) == 0);
    MUST(m.n_regions == again.n_regions &&
         memcmp(m.region, again.region, m.n_regions * sizeof *m.region) == 0);
    MUST(m.n_older == again.n_older && ranges_bytes(&m.lost) == ranges_bytes(&again.lost));
    free(text.p);
    manifest_clear(&again);
    manifest_clear(&m);
    return 0;
}
