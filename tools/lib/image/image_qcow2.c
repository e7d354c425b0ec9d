/* SPDX-License-Identifier: Apache-2.0 */
/* Finds where the tables and the compressed clusters of a qcow2 file end.
 *
 * qemu-img check accepts a file whose last cluster is cut, and qemu-img map has no offset for these
 * two kinds. qemu would read a cut table as holes, and unpack a cut cluster to wrong data. The
 * layout is that of docs/interop/qcow2.txt in qemu's source. */
#include <endian.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/util/must.h"
#include "tools/lib/image/image_internal.h"

#define CLUSTER_BITS_MIN 9
#define CLUSTER_BITS_MAX 21
#define L1_ENTRIES_MAX (4u << 20)
#define OFFSET_MASK UINT64_C(0x00fffffffffffe00)
#define ENTRY_COMPRESSED (UINT64_C(1) << 62)
#define FEATURE_EXTENDED_L2 16u

struct qcow2_header {
    uint8_t unused_1[4];
    uint32_t version;
    uint8_t unused_2[12];
    uint32_t cluster_bits;
    uint8_t unused_3[12];
    uint32_t l1_entries;
    uint64_t l1_offset;
    uint8_t unused_4[24];
    uint64_t incompatible_features; /* Since version 3. */
};
static_assert(offsetof(struct qcow2_header, l1_offset) == 40 && sizeof(struct qcow2_header) == 80,
              "the layout of qcow2");

/* An entry has the offset of the data, and above it the number of its further sectors. */
static uint64_t end_of_compressed(uint64_t entry, unsigned cluster_bits)
{
    unsigned offset_bits = 70 - cluster_bits;
    uint64_t offset = entry & ((UINT64_C(1) << offset_bits) - 1);
    uint64_t further = (entry & (ENTRY_COMPRESSED - 1)) >> offset_bits;
    return (offset / SMALL_SECTOR_BYTES + further + 1) * SMALL_SECTOR_BYTES;
}

static bool read_table(int fd, uint64_t *table, size_t bytes, uint64_t offset)
{
    return pread(fd, table, bytes, (off_t)offset) == (ssize_t)bytes;
}

uint64_t image_qcow2_min_bytes(int fd)
{
    struct qcow2_header h;
    if (pread(fd, &h, sizeof h, 0) != sizeof h)
        return UINT64_MAX;

    uint32_t cluster_bits = be32toh(h.cluster_bits), l1_entries = be32toh(h.l1_entries);
    if (cluster_bits < CLUSTER_BITS_MIN || cluster_bits > CLUSTER_BITS_MAX ||
        l1_entries > L1_ENTRIES_MAX)
        return UINT64_MAX;

    bool is_extended =
        be32toh(h.version) >= 3 && (be64toh(h.incompatible_features) & FEATURE_EXTENDED_L2);
    size_t l2_words = ((size_t)1 << cluster_bits) / sizeof(uint64_t);
    uint64_t *l2 = must_realloc(NULL, (l2_words + l1_entries) * sizeof *l2), *l1 = l2 + l2_words;
    uint64_t end = 0;

    bool is_whole = read_table(fd, l1, l1_entries * sizeof *l1, be64toh(h.l1_offset));
    for (uint32_t i = 0; is_whole && i < l1_entries; i++) {
        uint64_t offset = be64toh(l1[i]) & OFFSET_MASK;
        if (offset == 0)
            continue;

        is_whole = read_table(fd, l2, l2_words * sizeof *l2, offset);
        for (size_t k = 0; is_whole && k < l2_words; k += is_extended ? 2 : 1)
            if (be64toh(l2[k]) & ENTRY_COMPRESSED)
                end = max_u64(end, end_of_compressed(be64toh(l2[k]), cluster_bits));
    }

    free(l2);
    return is_whole ? end : UINT64_MAX;
}
