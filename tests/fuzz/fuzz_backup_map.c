/* SPDX-License-Identifier: Apache-2.0 */
/* The map of a region in a backup. An accepted one stays inside the region, and is equal after it
 * is written and read again. */
#include "tests/fuzz/fuzz.h"
#include "tools/lib/transfer/region.h"

#define N_BLOCKS 50000u

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct region_map m, again;
    if (!region_map_decode(&(struct blob){(uint8_t *)data, size}, N_BLOCKS, &m))
        return 0;
    struct blob bytes = region_map_encode(&m);
    MUST(region_map_decode(&bytes, N_BLOCKS, &again) && again.n_packs == m.n_packs);
    for (uint32_t k = 0; k < m.n_packs; k++) {
        const struct pack *p = &m.pack[k];
        MUST(memcmp(p, &again.pack[k], sizeof *p) == 0);
        for (uint32_t i = 0; i < PACK_BLOCKS; i++)
            MUST(p->place[i] == PLACE_NONE || (i < p->n_blocks && p->place[i] < N_BLOCKS));
    }
    free(bytes.p);
    region_map_clear(&again);
    region_map_clear(&m);
    return 0;
}
