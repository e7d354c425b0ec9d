/* SPDX-License-Identifier: Apache-2.0 */
/* Masks secrets in a text. qbd writes no secret to its logs, but a message may quote the input of a
 * user or the reply of a server. */
#ifndef QBD_TOOLS_HOST_SUPPORT_REDACT_H
#define QBD_TOOLS_HOST_SUPPORT_REDACT_H

#include <stddef.h>

/* Overwrites everything that has the form of a secret with asterisks. `text` has n bytes and a
 * final NUL. Valid JSON stays valid. */
void redact_patterns(char *text, size_t n);
/* Overwrites each occurrence of a known secret. */
void redact_value(char *text, size_t n, const char *secret);

#endif
