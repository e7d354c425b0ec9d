/* SPDX-License-Identifier: Apache-2.0 */
/* Reads an untrusted JSON object whose lists may be very long.
 *
 * A parsed value takes up to 50 times the memory of its text. The long lists are therefore parsed
 * one item at a time, and the rest of the object has a limit. jansson parses every value. This file
 * only reads the punctuation between them. */
#ifndef QBD_BASE_INPUT_JSON_STREAM_H
#define QBD_BASE_INPUT_JSON_STREAM_H

#include <jansson.h>

#include "base/util/types.h"

#define JSON_STREAM_ITEM_MAX_BYTES 4096u

/* A member that must be present, and must be an array. */
struct json_stream_list {
    const char *name;
    /* It borrows each item in turn, and returns false for one that is not valid. */
    bool (*take)(void *user, json_t *item);
};

/* Returns the object, in which the lists are empty. The other members may have max_bytes of text
 * together. `lists` ends with {0}. Returns NULL for a text that is not valid or exceeds a limit. */
json_t *json_stream_load(const char *text, size_t len, size_t max_bytes,
                         const struct json_stream_list *lists, void *user);

#endif
