/* SPDX-License-Identifier: Apache-2.0 */
/* The format of a catalog's block: a JSON object, padded with NULs. A free block is all zero. */
#ifndef QBD_MANAGER_CATALOG_RECORD_H
#define QBD_MANAGER_CATALOG_RECORD_H

#include <time.h>

#include "base/proto/membership.h"
#include "base/io/io.h"
#include "base/status/fields.h"
#include "base/util/json.h"

/* Returns 0, or -EMSGSIZE if the record does not fit. */
MUST_USE int catalog_record_encode(const json_t *record, uint8_t block[BLOCK_SIZE]);
/* Returns 0 with a record that has a kind and a key, -ENOENT for a free block, or -EINVAL. */
MUST_USE int catalog_record_decode(const uint8_t block[BLOCK_SIZE], json_t **ret);

/* Returns the zero identity unless the value is a UUID's text. */
struct uuid record_decode_id(const json_t *value);
json_t *record_encode_id(const struct uuid *identity);

/* A group's id as the key of its record: a decimal number without leading zeroes. */
struct group_key {
    char text[21];
};
struct group_key group_key(uint64_t id);
/* Returns 0 if the text is not such a key. */
uint64_t group_key_parse(const char *text);

/* The party that has created or changed a record (manager/control/revocation.h). */
struct record_author {
    const char *name; /* "host NAME" or "user NAME". */
    const char *key;  /* The digest of a host's key. It is "" for a user, or if none is stored. */
};

/* Records store times as seconds since 1970, because they must outlast a leader. */
static inline uint64_t record_now_s(struct reactor *r)
{
    return io_wall_clock(r) / NS_PER_S;
}

/* Returns a time in the format of RFC 3339, or null for 0. */
json_t *record_show_time(uint64_t at_s);

/* A stamp is stored as a string, because JSON numbers have fewer than 64 bits. */
json_t *catalog_stamp_encode(const struct stamp *s);
/* Returns the zero stamp if the value is malformed. */
struct stamp catalog_stamp_decode(const json_t *value);

#endif
