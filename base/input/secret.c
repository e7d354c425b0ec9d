/* SPDX-License-Identifier: Apache-2.0 */
/* See secret.h. The reads use no stream, whose buffer would keep a copy of the secret. */
#include "base/input/secret.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/util/file.h"
#include "base/util/must.h"
#include "base/util/utf8.h"

#define INPUT_MAX_BYTES 16384u

/* ---- invisible characters ---- */

enum invisible_class { MARK = 1, LINE_END = 2, SPACE = 4, ANY = MARK | LINE_END | SPACE };

static const struct invisible {
    const char *utf8;
    enum invisible_class class;
    const char *name;
} invisibles[] = {
    {"\xef\xbb\xbf", MARK, "a byte order mark"},
    {"\r", LINE_END, "a carriage return"},
    {"\n", LINE_END, "an empty line"},
    {" ", SPACE, "a space at its start or end"},
    {"\t", SPACE, "a tab at its start or end"},
    {"\xc2\xa0", SPACE, "a no-break space at its start or end"},
    {"\xe2\x80\x8b", SPACE, "a zero-width space at its start or end"},
};

enum side { START, END };

static const struct invisible *find_invisible(const char *text, size_t len, enum side side,
                                              unsigned classes)
{
    for (const struct invisible *i = invisibles; i < invisibles + ARRAY_LEN(invisibles); i++) {
        size_t n = strlen(i->utf8);
        if ((i->class & classes) && n <= len &&
            memcmp(side == START ? text : text + len - n, i->utf8, n) == 0)
            return i;
    }
    return NULL;
}

/* Returns the new length. */
static size_t trim(char *text, size_t len, unsigned at_start, unsigned at_end)
{
    size_t start = 0;
    for (const struct invisible *i; (i = find_invisible(text, len, END, at_end));)
        len -= strlen(i->utf8);
    for (const struct invisible *i;
         (i = find_invisible(text + start, len - start, START, at_start));)
        start += strlen(i->utf8);

    memmove(text, text + start, len - start);
    text[len - start] = '\0';
    return len - start;
}

char *secret_trim(char *text)
{
    trim(text, strlen(text), ANY, ANY);
    return text;
}

/* Windows PowerShell writes UTF-16 for `>`. The zeroes tell such a text from a random key. */
static bool is_utf16(const uint8_t *p, size_t len)
{
    if (len < 8)
        return false;

    bool has_mark_or_letter = (p[0] == 0xff && p[1] == 0xfe) || (p[0] && p[1] == 0);
    bool is_little_endian = has_mark_or_letter && (p[3] | p[5] | p[7]) == 0 && p[2] && p[4];
    bool is_big_endian = p[0] == 0xfe && p[1] == 0xff && (p[2] | p[4] | p[6]) == 0;
    return is_little_endian || is_big_endian;
}

static bool is_text(const uint8_t *p, size_t len)
{
    for (size_t at = 0, n; at < len; at += n) {
        n = utf8_sequence(p + at, len - at);
        bool is_control = p[at] < ' ' && p[at] != '\t' && p[at] != '\r' && p[at] != '\n';
        if (n == 0 || is_control)
            return false;
    }
    return true;
}

const char *secret_flaw(const void *bytes, size_t len)
{
    const char *text = bytes;
    if (is_utf16(bytes, len))
        return "the encoding UTF-16";
    if (len == 0 || !is_text(bytes, len))
        return NULL;

    len -= text[len - 1] == '\n';
    const struct invisible *found = find_invisible(text, len, START, ANY);
    if (!found)
        found = find_invisible(text, len, END, ANY);
    return found ? found->name : NULL;
}

/* ---- reading ---- */

void secret_clear(struct secret *s)
{
    if (s->text)
        explicit_bzero(s->text, s->source_bytes);
    free(s->text);
    *s = (struct secret){0};
}

/* Removes what does not count for this kind, and moves the secret from `raw` to `ret`. */
static int finish(struct secret *raw, const char *name, enum secret_kind kind, struct secret *ret,
                  struct why *why)
{
    static const struct {
        unsigned at_start, at_end;
    } removed[] = {[SECRET_EXACT] = {0, 0},
                   [SECRET_KEY] = {0, LINE_END},
                   [SECRET_PASSWORD] = {MARK | LINE_END, LINE_END},
                   [SECRET_WORD] = {ANY, ANY}};

    bool must_be_text = kind == SECRET_PASSWORD || kind == SECRET_WORD;
    if (must_be_text && is_utf16((uint8_t *)raw->text, raw->source_bytes))
        return why_set(why, "%s has the encoding UTF-16; save it as UTF-8", name);

    /* Some programs end a text with a NUL. */
    size_t len = raw->source_bytes;
    while (must_be_text && len > 0 && raw->text[len - 1] == '\0')
        len--;

    raw->len = trim(raw->text, len, removed[kind].at_start, removed[kind].at_end);
    if (raw->len == 0)
        return why_set(why, "%s is empty", name);
    if (must_be_text && strlen(raw->text) != raw->len)
        return why_set(why, "%s contains a NUL character; save it as UTF-8 text", name);

    *ret = *raw;
    *raw = (struct secret){0};
    return 0;
}

int secret_read_file(const char *path, enum secret_kind kind, size_t max_bytes, struct secret *ret,
                     struct why *why)
{
    FILE_FD fd = open(path, O_RDONLY | O_CLOEXEC);
    SECRET raw = {.text = must_calloc(max_bytes + 2, 1)};
    ssize_t n = fd < 0 ? -1 : 1;
    while (n > 0 && raw.source_bytes <= max_bytes) {
        n = TEMP_FAILURE_RETRY(
            read(fd, raw.text + raw.source_bytes, max_bytes + 1 - raw.source_bytes));
        raw.source_bytes += n > 0 ? (size_t)n : 0;
    }

    if (n < 0)
        return why_set(why, "cannot read %s: %s", path, strerror(errno));
    if (raw.source_bytes > max_bytes)
        return why_set(why, "%s has more than %zu bytes", path, max_bytes);
    return finish(&raw, path, kind, ret, why);
}

static bool is_blank(const char *text, size_t len)
{
    for (const struct invisible *i; (i = find_invisible(text, len, END, ANY));)
        len -= strlen(i->utf8);
    return len == 0;
}

int secret_read_input(const char *name, enum secret_kind kind, struct secret *ret, struct why *why)
{
    SECRET raw = {.text = must_calloc(INPUT_MAX_BYTES + 1, 1)};

    /* The rest of the input may be for another program, so each read takes one byte. */
    for (bool has_line = false; !has_line;) {
        if (raw.source_bytes == INPUT_MAX_BYTES)
            return why_set(why, "%s has more than %u bytes", name, INPUT_MAX_BYTES - 1);

        char *next = raw.text + raw.source_bytes;
        ssize_t n = TEMP_FAILURE_RETRY(read(STDIN_FILENO, next, 1));
        if (n < 0)
            return why_set(why, "cannot read %s: %s", name, strerror(errno));

        raw.source_bytes += (size_t)n;
        has_line = n == 0 || (*next == '\n' && !is_blank(raw.text, raw.source_bytes));
    }
    return finish(&raw, name, kind, ret, why);
}

int secret_take(const char *name, const char *text, enum secret_kind kind, struct secret *ret,
                struct why *why)
{
    SECRET raw = {.text = strdup(text), .source_bytes = strlen(text)};
    if (!raw.text)
        must_fail();
    return finish(&raw, name, kind, ret, why);
}

int secret_take_argument(const char *name, const char *argument, struct secret *ret,
                         struct why *why)
{
    if (strcmp(argument, "-") == 0)
        return secret_read_input(name, SECRET_WORD, ret, why);

    int err = secret_take(name, argument, SECRET_WORD, ret, why);
    memset((char *)argument, 'x', strlen(argument));
    return err;
}
