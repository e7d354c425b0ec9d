/* SPDX-License-Identifier: Apache-2.0 */
/* The contents of the volumes. Each MiB has data, so that every part of a wide volume has some.
 *
 * Its first block was overwritten after the snapshot. Its second block is shared with the snapshot,
 * or lies in the base of a clone. The checks write to its third block. */
#include <stdio.h>

#include "base/proto/nbd.h"
#include "tests/failures/table.h"

#define PATIENCE_S 20u

enum { OVERWRITTEN, SHARED, SCRATCH, BULK };

static void fill(char block[BLOCK_SIZE], const char *age, unsigned mib, unsigned index)
{
    memset(block, 0, BLOCK_SIZE);
    if (age)
        snprintf(block, BLOCK_SIZE, "table: %s block %u of MiB %u", age, index, mib);
}

/* Returns true for the parity of the first stripe of a MiB. The damage is in the last byte. */
static bool is_parity(const uint8_t *block)
{
    static char parity[2 * DB_MIB][BLOCK_SIZE], shared[BLOCK_SIZE];
    bool is_known = shared[0], found = false;
    for (unsigned i = 0; i < ARRAY_LEN(parity); i++) {
        if (!is_known) {
            fill(parity[i], i < DB_MIB ? "old" : "present", i % DB_MIB, OVERWRITTEN);
            fill(shared, "old", i % DB_MIB, SHARED);
            for (unsigned k = 0; k < BLOCK_SIZE; k++)
                parity[i][k] ^= shared[k];
        }
        found |= memcmp(block, parity[i], BLOCK_SIZE - 1) == 0;
    }
    return found;
}

/* A single copy loses only one block, so that the others can be checked. */
bool data_is_victim(const uint8_t *block)
{
    const char *start = cell.layout->n_copies > 1 ? "table: " : "table: present block 0 of MiB 0";
    return memcmp(block, start, strlen(start)) == 0 || (cell.layout->is_coded && is_parity(block));
}

static uint64_t offset_of(unsigned mib, unsigned index)
{
    return mib * SIM_MIB + (uint64_t)index * BLOCK_SIZE;
}

static void write_block(const char *age, unsigned mib, unsigned index)
{
    char block[BLOCK_SIZE];
    fill(block, age, mib, index);
    int error = transfer(NBD_CMD_WRITE, offset_of(mib, index), block, BLOCK_SIZE, PATIENCE_S);
    if (error)
        cell_fail("a write to MiB %u ends with %d", mib, error);
}

static void check_block(const char *age, unsigned mib, unsigned index)
{
    char block[BLOCK_SIZE], expected[BLOCK_SIZE];
    fill(expected, age, mib, index);
    int error = transfer(NBD_CMD_READ, offset_of(mib, index), block, BLOCK_SIZE, PATIENCE_S);
    /* EXEMPT(single_copy) */
    if (error == NBD_EIO && cell.failure->damages_d2 && cell.layout->n_copies == 1 &&
        data_is_victim((const uint8_t *)expected))
        return;
    if (error)
        cell_fail("a read of MiB %u ends with %d", mib, error);
    if (memcmp(block, expected, BLOCK_SIZE) != 0)
        cell_fail("MiB %u has '%.60s' instead of '%s'", mib, block, expected);
}

void data_write_old(const char *volume)
{
    connect_client("fe2", volume);
    for (unsigned mib = 0; mib < DB_MIB; mib++) {
        write_block("old", mib, OVERWRITTEN);
        write_block("old", mib, SHARED);
    }
}

void data_write_present(void)
{
    connect_client("fe2", "db");
    for (unsigned mib = 0; mib < DB_MIB; mib++)
        write_block("present", mib, OVERWRITTEN);
}

void data_write_bulk(const char *volume)
{
    connect_client("fe2", volume);
    for (unsigned mib = 0; mib < 2 * DB_MIB; mib++)
        assert_int_equal(write_bytes(offset_of(mib % DB_MIB, BULK), SIM_MIB * 6 / 8), 0);
}

void data_check(const char *export, enum contents contents, unsigned size_mib, enum access access)
{
    cell_tell("%s is checked", export);
    (access == ONLY_READS ? connect_reader : connect_client)(
        cell.failure->frontend ? cell.failure->frontend : "fe1", export);
    if (client_size_bytes() != size_mib * SIM_MIB)
        cell_fail("%s does not have %u MiB", export, size_mib);
    for (unsigned mib = 0; mib < size_mib; mib++) {
        const char *old = contents == CONTENTS_ZERO || mib >= DB_MIB ? NULL : "old";
        const char *scratch = access == WRITES_AGAIN ? "second" : "first";
        check_block(old && contents == CONTENTS_PRESENT ? "present" : old, mib, OVERWRITTEN);
        check_block(old, mib, SHARED);
        if (access == WRITES_AGAIN)
            check_block("first", mib, SCRATCH);
        if (access >= WRITES) {
            write_block(scratch, mib, SCRATCH);
            check_block(scratch, mib, SCRATCH);
        }
    }
}
