/* SPDX-License-Identifier: Apache-2.0 */
/* A block of the catalog, and the values in its record. An accepted value is equal after it is
 * written and read again. */
#include "base/rpc/book_json.h"
#include "manager/catalog/record.h"
#include "tests/fuzz/fuzz.h"

static void check_values(json_t *record)
{
    const char *key = json_text(record, "key");
    uint64_t id = group_key_parse(key);
    MUST(id == 0 || strcmp(group_key(id).text, key) == 0);

    struct node node;
    MUST(book_node_from_json(json_object_get(record, "node"), &node) || node_is_valid(&node));

    struct stamp stamp = catalog_stamp_decode(json_array_get(json_object_get(record, "stamps"), 0));
    json_t *text = catalog_stamp_encode(&stamp);
    struct stamp same_stamp = catalog_stamp_decode(text);
    MUST(memcmp(&stamp, &same_stamp, sizeof stamp) == 0);
    json_decref(text);

    struct uuid member = record_decode_id(json_array_get(json_object_get(record, "members"), 0));
    text = record_encode_id(&member);
    struct uuid same_member = record_decode_id(text);
    MUST(uuid_equal(&member, &same_member));
    json_decref(text);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    uint8_t block[BLOCK_SIZE] = {0};
    json_t *record, *again = NULL;
    if (size)
        memcpy(block, data, min_u64(size, sizeof block));
    if (catalog_record_decode(block, &record) < 0)
        return 0;
    check_values(record);
    if (catalog_record_encode(record, block) == 0)
        MUST(catalog_record_decode(block, &again) == 0 && json_equal(record, again));
    json_decref(again);
    json_decref(record);
    return 0;
}
