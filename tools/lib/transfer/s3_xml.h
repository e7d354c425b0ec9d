/* SPDX-License-Identifier: Apache-2.0 */
/* Parses the XML replies of S3: a page of ListObjectsV2, and an error. */
#ifndef QBD_TOOLS_LIB_TRANSFER_S3_XML_H
#define QBD_TOOLS_LIB_TRANSFER_S3_XML_H

#include "tools/lib/transfer/target.h"

#define S3_TEXT_BYTES 2048u

struct s3_error {
    char code[64], message[256]; /* Empty if the reply does not have them. */
};
struct s3_error s3_xml_error(const struct blob *xml);

/* Visits the files whose keys are `prefix` followed by a name without a slash. Stores the token of
 * the next page, or "" after the last page. Returns false if the page is not valid; it may have
 * visited some files by then. */
MUST_USE bool s3_xml_page(const struct blob *xml, const char *prefix, target_visit *visit,
                          void *user, char ret_token[S3_TEXT_BYTES]);

#endif
