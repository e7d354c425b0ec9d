/* SPDX-License-Identifier: Apache-2.0 */
/* Reads keys, passwords, tokens and credentials.
 *
 * Editors, password managers and Windows add invisible characters to a text: a byte order mark, a
 * space or a carriage return. The reader removes them where they cannot be a part of the secret.
 * Elsewhere they stay, because stored data depends on them, and secret_flaw() names them. */
#ifndef QBD_BASE_INPUT_SECRET_H
#define QBD_BASE_INPUT_SECRET_H

#include "base/util/why.h"

enum secret_kind {
    SECRET_EXACT,    /* Every byte counts, as in the key file of cryptsetup. */
    SECRET_KEY,      /* Every byte counts, except for the line ends after the last one. */
    SECRET_PASSWORD, /* A text without its byte order mark and its line ends. Spaces count. */
    SECRET_WORD,     /* A text without any invisible character at its ends, such as a token. */
};

/* A zeroed struct holds no secret. */
struct secret {
    char *text; /* It has `len` bytes and a final NUL. Only a key can contain further NULs. */
    size_t len;
    size_t source_bytes; /* The length before anything was removed. */
};

/* Erases and frees the secret. */
void secret_clear(struct secret *s);
#define SECRET __attribute__((cleanup(secret_clear))) struct secret

/* These functions return 0, or -1 with the reason in `why`. A secret is never empty. */

/* Reads a whole file, which may be a pipe. */
MUST_USE int secret_read_file(const char *path, enum secret_kind kind, size_t max_bytes,
                              struct secret *ret, struct why *why);
/* Reads the first line of standard input that is not blank. `name` is for the messages, as in "the
 * token". */
MUST_USE int secret_read_input(const char *name, enum secret_kind kind, struct secret *ret,
                               struct why *why);
/* Copies a text, such as the value of a variable. */
MUST_USE int secret_take(const char *name, const char *text, enum secret_kind kind,
                         struct secret *ret, struct why *why);
/* Takes a SECRET_WORD from the command line, or from standard input if the argument is "-". It
 * overwrites the argument, because other users can read the command line of a process. */
MUST_USE int secret_take_argument(const char *name, const char *argument, struct secret *ret,
                                  struct why *why);

/* Returns NULL, or a phrase such as "a byte order mark" for an invisible part of a text. One final
 * newline is no flaw, and random bytes have none. */
const char *secret_flaw(const void *bytes, size_t len);
/* Removes the invisible characters at both ends of a text, in place. Returns the text. */
char *secret_trim(char *text);

#endif
