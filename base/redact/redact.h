/* SPDX-License-Identifier: Apache-2.0 */
/* Masks secrets in a text. qbd writes no secret to its logs, but a message may quote the input of a
 * user or the reply of a server. */
#ifndef QBD_BASE_REDACT_REDACT_H
#define QBD_BASE_REDACT_REDACT_H

#include <stdbool.h>
#include <stddef.h>

/* Overwrites the secrets that nothing else can be taken for: tokens of hosts and sites, the
 * credentials in a URL, and the query of a target in S3. Every message and every line of a log
 * passes through this function. */
void redact_message(char *text);
/* Also overwrites everything else that has the form of a secret with asterisks. `text` has n bytes
 * and a final NUL. Valid JSON stays valid. */
void redact_patterns(char *text, size_t n);
/* Overwrites each occurrence of a known secret in n bytes, which need no final NUL. */
void redact_value(char *text, size_t n, const char *secret);
/* Returns true if the text has the token of a host or a site. */
bool redact_has_token(const char *text);

#endif
