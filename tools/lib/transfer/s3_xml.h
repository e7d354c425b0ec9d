/* SPDX-License-Identifier: Apache-2.0 */
/* Parses the XML replies of S3: a page of a listing, and an error. */
#ifndef QBD_TOOLS_LIB_TRANSFER_S3_XML_H
#define QBD_TOOLS_LIB_TRANSFER_S3_XML_H

#include "tools/lib/transfer/target.h"

#define S3_TEXT_BYTES 2048u

struct s3_error {
    char code[64], message[256]; /* Empty if the reply does not have them. */
};
struct s3_error s3_xml_error(const struct blob *xml);

struct s3_page {
    bool is_last;
    size_t n_keys;
    /* The next page begins after this key, or with this token. Each may be empty. */
    char last_key[S3_TEXT_BYTES], token[S3_TEXT_BYTES];
};

/* Visits the files whose keys are `prefix` followed by a name without a slash, which may be empty.
 * Returns false if the page is not valid; it may have visited some files by then. */
MUST_USE bool s3_xml_page(const struct blob *xml, const char *prefix, target_visit *visit,
                          void *user, struct s3_page *ret);

#endif
