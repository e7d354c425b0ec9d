/* SPDX-License-Identifier: Apache-2.0 */
/* The JSON form of the address book, and the parsers of names, sizes and durations. A refused book
 * changes nothing. An accepted book is equal after it is written and read again. */
#include <stdlib.h>

#include "base/rpc/book_json.h"
#include "base/util/parse.h"
#include "tests/fuzz/fuzz.h"

static void check_book(json_t *input)
{
    static const struct uuid cluster = {{1}};
    struct book *book = book_new(&cluster), *again = book_new(&cluster);
    if (!book_merge_json(book, input)) {
        json_t *output = book_to_json(book);
        MUST(output && !book_merge_json(again, output));
        json_decref(output);
    }
    MUST(book_digest(book) == book_digest(again));
    book_free(book);
    book_free(again);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char *text = strndup(size ? (const char *)data : "", size);
    uint64_t bytes, ns;
    /* Only the suffix m is a unit of both. */
    MUST(parse_size(text, &bytes) < 0 || parse_duration(text, &ns) < 0 || strchr(text, 'm'));
    MUST(!parse_is_valid_name(text) || !strpbrk(text, "/@+ "));
    json_t *input = json_loads(text, 0, NULL);
    check_book(input);
    json_decref(input);
    free(text);
    return 0;
}
