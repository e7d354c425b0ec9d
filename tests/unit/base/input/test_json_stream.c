/* SPDX-License-Identifier: Apache-2.0 */
/* The reader of objects with long lists, compared with jansson's own. */
#include <string.h>

#include "base/input/json_stream.h"
#include "tests/lib/test.h"

static bool collect(void *user, json_t *item)
{
    return json_array_append(user, item) == 0;
}

/* Returns the object with the items of its list put back. */
static json_t *load(const char *text, size_t len, size_t max_bytes)
{
    static const struct json_stream_list lists[] = {{"list", collect}, {0}};
    json_auto_t *items = json_array();
    json_t *object = json_stream_load(text, len, max_bytes, lists, items);
    json_object_set(object, "list", items);
    return object;
}

TEST(it_agrees_with_jansson_after_each_change_of_one_character)
{
    static const char valid[] = " {\"n\":12, \"list\" : [1,2.5 "
                                ",[\"\xc3\xa4\"],{\"a\":null},true,-7],\"lisp\":[],\"z\":3}\n";
    static const char replacements[] = " ,:[]{}\"\\t1\xc3";
    char text[sizeof valid];

    for (size_t at = 0; at < strlen(valid); at++) {
        for (size_t i = 0; i < strlen(replacements); i++) {
            memcpy(text, valid, sizeof valid);
            text[at] = replacements[i];

            json_auto_t *expected = json_loads(text, JSON_REJECT_DUPLICATES, NULL);
            json_auto_t *actual = load(text, strlen(text), sizeof text);
            bool has_list = json_is_array(json_object_get(expected, "list"));
            if (has_list ? !json_equal(actual, expected) : actual != NULL)
                fail_msg("the results differ for %s", text);
        }

        json_auto_t *cut = load(valid, at, sizeof valid);
        assert_int_equal(cut != NULL, at == strlen(valid) - 1);
    }
}

TEST(the_limit_counts_everything_but_the_items)
{
    static const char text[] = "{\"list\":[100000,100000,100000],\"n\":1234}";
    size_t needed = strlen("\"list\"\"n\"1234");

    for (size_t max_bytes = 0; max_bytes <= needed; max_bytes++) {
        json_auto_t *object = load(text, strlen(text), max_bytes);
        assert_int_equal(object != NULL, max_bytes == needed);
    }
}
