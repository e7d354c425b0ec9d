/* SPDX-License-Identifier: Apache-2.0 */
/* A reply of an S3 server, read as a page of a listing and as an error. */
#include "base/util/text.h"
#include "tests/fuzz/fuzz.h"
#include "tools/lib/transfer/s3_xml.h"

static void visit(void *user, const struct target_entry *e)
{
    MUST(!strchr(e->name, '/'));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct blob xml = {(uint8_t *)data, size};
    struct s3_page page;
    if (s3_xml_page(&xml, "p/objects/", visit, NULL, &page)) {
        MUST(text_is_canonical(page.token, sizeof page.token));
        MUST(text_is_canonical(page.last_key, sizeof page.last_key));
        MUST(page.is_last || page.token[0] || page.last_key[0]);
    }
    struct s3_error e = s3_xml_error(&xml);
    MUST(text_is_canonical(e.code, sizeof e.code) &&
         text_is_canonical(e.message, sizeof e.message));
    return 0;
}
