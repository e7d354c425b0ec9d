/* SPDX-License-Identifier: Apache-2.0 */
/* Encodes and decodes the blocks of the catalog. */
#include "manager/catalog/record.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/units.h"
#include "base/util/uuid.h"

int catalog_record_encode(const json_t *record, uint8_t block[BLOCK_SIZE])
{
    size_t len = json_dumpb(record, (char *)block, BLOCK_SIZE, JSON_COMPACT);
    if (len == 0 || len > BLOCK_SIZE)
        return -EMSGSIZE;
    memset(block + len, 0, BLOCK_SIZE - len);
    return 0;
}

int catalog_record_decode(const uint8_t block[BLOCK_SIZE], json_t **ret)
{
    size_t len = strnlen((const char *)block, BLOCK_SIZE);
    if (len == 0)
        return -ENOENT;

    json_t *record = json_loadb((const char *)block, len, JSON_REJECT_DUPLICATES, NULL);
    if (!*json_text(record, "kind") || !*json_text(record, "key")) {
        json_decref(record);
        return -EINVAL;
    }

    *ret = record;
    return 0;
}

json_t *record_encode_id(const struct uuid *identity)
{
    char text[37];
    return json_string(uuid_format(identity, text));
}

struct uuid record_decode_id(const json_t *value)
{
    struct uuid identity;
    if (!json_is_string(value) || uuid_parse(json_string_value(value), &identity) < 0)
        return (struct uuid){0};
    return identity;
}

struct group_key group_key(uint64_t id)
{
    struct group_key key;
    snprintf(key.text, sizeof key.text, "%" PRIu64, id);
    return key;
}

uint64_t group_key_parse(const char *text)
{
    uint64_t id = strtoull(text, NULL, 10);
    return strcmp(group_key(id).text, text) == 0 ? id : 0;
}

json_t *record_show_time(uint64_t at_s)
{
    return at_s ? json_string(units_time(at_s).s) : json_null();
}

json_t *catalog_stamp_encode(const struct stamp *s)
{
    return json_sprintf("%" PRIx64 ":%" PRIx64 ":%" PRIx64, s->incarnation, s->nonce, s->batch);
}

struct stamp catalog_stamp_decode(const json_t *value)
{
    const char *text = json_string_value(value);
    uint64_t part[3];

    for (unsigned i = 0; i < ARRAY_LEN(part); i++) {
        size_t digits = text ? strspn(text, "0123456789abcdef") : 0;
        if (digits == 0 || digits > 16 || text[digits] != (i < 2 ? ':' : '\0'))
            return (struct stamp){0};

        part[i] = strtoull(text, NULL, 16);
        text += digits + 1;
    }

    return (struct stamp){.incarnation = part[0], .nonce = part[1], .batch = part[2]};
}
