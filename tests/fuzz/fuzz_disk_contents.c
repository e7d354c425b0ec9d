/* SPDX-License-Identifier: Apache-2.0 */
/* The start of an imported disk: its partition table, or the header of a file system, LVM or LUKS.
 * A disk that has the stated length is accepted, and a shorter one is not. */
#include "tests/fuzz/fuzz.h"
#include "tools/lib/image/contents.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static uint8_t head[CONTENTS_HEAD_BYTES];
    struct contents c;
    struct why why;

    input_take(&(struct input){data, size}, head, sizeof head);
    MUST(contents_of_disk(head, &c, &why) == 0);
    MUST(c.sector_bytes == SMALL_SECTOR_BYTES || c.sector_bytes == BLOCK_SIZE);
    MUST(c.name[0] || (c.min_bytes == 0 && !c.states_end));

    MUST(contents_check_length(&c, "the disk", c.min_bytes, &why) == 0);
    MUST(c.min_bytes == 0 || contents_check_length(&c, "the disk", c.min_bytes - 1, &why) < 0);
    return 0;
}
