/* SPDX-License-Identifier: Apache-2.0 */
/* cluster/import_sources has the disks that real programs have made. */
#include <endian.h>

#include "tests/lib/test.h"
#include "tools/lib/image/contents.h"

static uint8_t head[CONTENTS_HEAD_BYTES];

static struct contents examine(void)
{
    struct contents c;
    struct why why;
    assert_int_equal(contents_of_disk(head, &c, &why), 0);
    return c;
}

static void put_mbr(uint8_t type, uint32_t first, uint32_t n_sectors)
{
    uint32_t range[] = {htole32(first), htole32(n_sectors)};
    head[446 + 4] = type;
    memcpy(head + 446 + 8, range, sizeof range);
    head[510] = 0x55;
    head[511] = 0xaa;
}

static void put_gpt(uint32_t sector_bytes, uint64_t last_sector)
{
    memset(head, 0, sizeof head);
    put_mbr(0xee, 1, UINT32_MAX);
    memcpy(head + sector_bytes, "EFI PART", sizeof "EFI PART");
    memcpy(head + sector_bytes + 32, &(uint64_t){htole64(last_sector)}, sizeof last_sector);
}

TEST(a_gpt_gives_the_size_and_the_sector)
{
    put_gpt(BLOCK_SIZE, 999);
    assert_int_equal(examine().min_bytes, 1000 * BLOCK_SIZE);
    assert_int_equal(examine().sector_bytes, BLOCK_SIZE);
}

TEST(a_huge_size_does_not_wrap_around)
{
    put_gpt(SMALL_SECTOR_BYTES, UINT64_C(1) << 55);
    assert_true(examine().min_bytes == UINT64_MAX);
}

TEST(an_mbr_counts_more_than_an_old_gpt)
{
    put_gpt(SMALL_SECTOR_BYTES, UINT64_C(1) << 40);
    put_mbr(0x83, 2048, 1u << 30);
    assert_int_equal(examine().min_bytes, (UINT64_C(2048) + (1u << 30)) * SMALL_SECTOR_BYTES);
}

/* mdadm can create a member only with the kernel's driver. The words are those of version 1.2. */
TEST(a_raid_member_reaches_to_the_end_of_its_data)
{
    enum { MAGIC, MAJOR, DATA_OFFSET = 32, DATA_SIZE = 34, OWN_OFFSET = 36, CHECKSUM = 54 };
    uint32_t words[64] = {[MAGIC] = 0xa92b4efc,
                          [MAJOR] = 1,
                          [DATA_OFFSET] = 2048,
                          [DATA_SIZE] = 100000,
                          [OWN_OFFSET] = 8};
    words[CHECKSUM] = words[MAGIC] + 1 + 2048 + 100000 + 8;

    memset(head, 0, sizeof head);
    memcpy(head + BLOCK_SIZE, words, sizeof words);
    assert_int_equal(examine().min_bytes, 102048 * SMALL_SECTOR_BYTES);
}

/* libmagic has a name for each of these, but an encrypted disk can begin with them too. */
TEST(a_short_signature_proves_no_type)
{
    static const char *const starts[] = {"\xe9\x10\x01", "\x78\x9c\x55", "\xff\xfb\x90", "aaa"};
    struct contents_type type;
    struct why why;

    memset(head, 'a', sizeof head);
    for (size_t i = 0; i < ARRAY_LEN(starts); i++) {
        memcpy(head, starts[i], 3);
        assert_int_equal(contents_of_file(head, BLOCK_SIZE, &type, &why), 0);
        assert_false(type.is_certain);
    }

    memcpy(head, "7z\xbc\xaf\x27\x1c", sizeof "7z\xbc\xaf\x27\x1c");
    assert_int_equal(contents_of_file(head, BLOCK_SIZE, &type, &why), 0);
    assert_true(type.is_certain);
}
