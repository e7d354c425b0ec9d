/* SPDX-License-Identifier: Apache-2.0 */
/* See redact.h. */
#include "base/redact/redact.h"

#include <string.h>

#define DIGITS "0123456789"
#define LOWER_HEX DIGITS "abcdef"
#define UPPER "ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
#define WORD UPPER "abcdefghijklmnopqrstuvwxyz"
/* These sets have no quote and no backslash. */
#define VALUE WORD "!#$%&()*+,-./:;<=>?@[]^_`{|}~"
#define URL_ENDS " \t\r\n\"\\"

/* A viewer's token looks like the id of a snapshot. The digits that stay tell ids apart, and leave
 * 104 bits of a token unknown. In JSON, they also cover the rest of an escape sequence. */
#define HEX_SECRET_DIGITS 32u
#define HEX_SHOWN_DIGITS 6u
#define SHORTEST_VALUE 6u /* A shorter value would also match ordinary words. */

/* The secret is the run of `alphabet` that follows the marker. */
struct pattern {
    const char *marker, *alphabet;
    size_t shortest;
};

/* A token is longer than any name. Its secret begins after this many characters. */
static const struct pattern join_token = {"qbd1-", WORD "-_", 64};

static const struct pattern patterns[] = {
    {"token=", VALUE, 1}, /* An export name with the token of an attachment. */
    {"password=", VALUE, 1},
    {"Bearer ", VALUE, 16},
    {"$y$", WORD "./$", 16}, /* These are hashes of passwords. */
    {"$6$", WORD "./$=", 16},
    {"$2b$", WORD "./$", 16},
    {"AKIA", UPPER, 16}, /* These are ids of access keys for S3. */
    {"ASIA", UPPER, 16},
    {"AWS_ACCESS_KEY_ID=", VALUE, 1},
    {"AWS_SECRET_ACCESS_KEY=", VALUE, 1},
    {"AWS_SESSION_TOKEN=", VALUE, 1},
};

/* Returns the end of the next occurrence, or NULL. */
static char *after(char *from, const char *end, const char *marker)
{
    char *found = memmem(from, (size_t)(end - from), marker, strlen(marker));
    return found ? found + strlen(marker) : NULL;
}

static void mask_pattern(char *text, const char *end, const struct pattern *p)
{
    for (size_t n; (text = after(text, end, p->marker)); text += n) {
        n = strspn(text, p->alphabet);
        if (n >= p->shortest)
            memset(text, '*', n);
    }
}

/* Returns true if the first part of a URL, which has n characters, can be HOST or HOST:PORT. */
static bool is_server(const char *part, size_t n)
{
    if (memchr(part, '@', n))
        return false;

    const char *bracket = part[0] == '[' ? memchr(part, ']', n) : NULL;
    const char *from = bracket ? bracket : part;
    const char *colon = memchr(from, ':', (size_t)(part + n - from));
    return !colon || (colon + 1 < part + n && colon + 1 + strspn(colon + 1, DIGITS) == part + n);
}

/* People paste passwords into a URL without encoding them, and the secret keys of S3 often have a
 * slash. The credentials therefore end at the last '@'. A server's name before the first slash
 * shows that this '@' belongs to the path, as in nbd://host:10809/db@monday. */
static void mask_credentials(char *text, const char *end)
{
    for (size_t n; (text = after(text, end, "://")); text += n) {
        size_t url_len = strcspn(text, URL_ENDS);
        const char *slash = memchr(text, '/', url_len), *at = memrchr(text, '@', url_len);
        n = slash ? (size_t)(slash - text) : url_len;

        if (at && !is_server(text, n))
            memset(text, '*', (size_t)(at - text));
        else if (n > 0 && text[n - 1] == ':')
            n--; /* This may be the scheme of the next URL in a list. */
    }
}

/* No valid target has a query, but other programs take their credentials there. */
static void mask_s3_queries(char *text, const char *end)
{
    for (size_t n; (text = after(text, end, "s3://")); text += n) {
        n = strcspn(text, URL_ENDS);
        size_t shown = strcspn(text, "?#" URL_ENDS) + 1;
        if (shown < n)
            memset(text + shown, '*', n - shown);
    }
}

static void mask_long_hex(char *text, const char *end)
{
    for (size_t n; text < end; text += n + 1) {
        n = strspn(text, LOWER_HEX);
        if (n >= HEX_SECRET_DIGITS)
            memset(text + HEX_SHOWN_DIGITS, '*', n - HEX_SHOWN_DIGITS);
    }
}

/* Masks the text between the two markers of a private key. Its lines may be separated by prefixes
 * of the log, or by \n in a JSON string. */
static void mask_keys(char *text, const char *end)
{
    while ((text = after(text, end, "PRIVATE KEY-----"))) {
        char *stop = after(text, end, "PRIVATE KEY-----");
        for (; text < (stop ? stop : end) && *text != '"'; text++) {
            /* Escape sequences and line ends stay, so that JSON remains valid. */
            if (*text == '\\' && text + 1 < end)
                text += text[1] == 'u' ? strnlen(text + 1, 5) : 1;
            else if (*text != '\n')
                *text = '*';
        }
    }
}

static void mask_unmistakable(char *text, const char *end)
{
    mask_pattern(text, end, &join_token);
    mask_credentials(text, end);
    mask_s3_queries(text, end);
}

void redact_message(char *text)
{
    mask_unmistakable(text, text + strlen(text));
}

void redact_patterns(char *text, size_t n)
{
    mask_keys(text, text + n);
    mask_unmistakable(text, text + n);
    for (size_t i = 0; i < sizeof patterns / sizeof *patterns; i++)
        mask_pattern(text, text + n, &patterns[i]);
    mask_long_hex(text, text + n);
}

void redact_value(char *text, size_t n, const char *secret)
{
    size_t len = strlen(secret);
    for (char *at = text; len >= SHORTEST_VALUE && (at = after(at, text + n, secret));)
        memset(at - len, '*', len);
}

bool redact_has_token(const char *text)
{
    const char *at = strstr(text, join_token.marker);
    return at && strspn(at + strlen(join_token.marker), join_token.alphabet) >= join_token.shortest;
}
