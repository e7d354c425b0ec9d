/* SPDX-License-Identifier: Apache-2.0 */
/* A reply of an S3 server, read as a page of a listing and as an error. */
#include "base/util/text.h"
#include "tests/fuzz/fuzz.h"
#include "tools/lib/transfer/s3_xml.h"

static void visit(void *user, const struct target_entry *e)
{
    MUST(e->name[0] && !strchr(e->name, '/'));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct blob xml = {(uint8_t *)data, size};
    char token[S3_TEXT_BYTES];
    if (s3_xml_page(&xml, "p/objects/", visit, NULL, token))
        MUST(text_is_canonical(token, sizeof token));
    struct s3_error e = s3_xml_error(&xml);
    MUST(text_is_canonical(e.code, sizeof e.code) &&
         text_is_canonical(e.message, sizeof e.message));
    return 0;
}
