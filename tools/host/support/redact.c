/* SPDX-License-Identifier: Apache-2.0 */
/* See redact.h. */
#include "tools/host/support/redact.h"

#include "base/util/types.h"

#define LOWER_HEX "0123456789abcdef"
#define UPPER "ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
#define WORD UPPER "abcdefghijklmnopqrstuvwxyz"
/* These sets have no quote and no backslash. */
#define VALUE WORD "!#$%&()*+,-./:;<=>?@[]^_`{|}~"
#define USER_INFO WORD "!$%&()*+,-.:;=_~"

/* A viewer's token looks like the id of a snapshot. The digits that stay tell ids apart, and leave
 * 104 bits of a token unknown. In JSON, they also cover the rest of an escape sequence. */
#define HEX_SECRET_DIGITS 32u
#define HEX_SHOWN_DIGITS 6u
#define SHORTEST_VALUE 6u /* A shorter value would also match ordinary words. */

/* The secret is the run of `alphabet` that follows the marker. */
static const struct pattern {
    const char *marker, *alphabet;
    size_t shortest;
    char terminator; /* The run must end with this character, unless it is 0. */
} patterns[] = {
    {"qbd1-", WORD "-_", NAME_MAX_BYTES, 0}, /* A join token is longer than any name. */
    {"token=", VALUE, 1, 0},                 /* An export name with the token of an attachment. */
    {"password=", VALUE, 1, 0},
    {"Bearer ", VALUE, 16, 0},
    {"$y$", WORD "./$", 16, 0}, /* These are hashes of passwords. */
    {"$6$", WORD "./$=", 16, 0},
    {"$2b$", WORD "./$", 16, 0},
    {"://", USER_INFO, 1, '@'},
    {"AKIA", UPPER, 16, 0}, /* These are ids of access keys for S3. */
    {"ASIA", UPPER, 16, 0},
    {"AWS_ACCESS_KEY_ID=", VALUE, 1, 0},
    {"AWS_SECRET_ACCESS_KEY=", VALUE, 1, 0},
    {"AWS_SESSION_TOKEN=", VALUE, 1, 0},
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
        if (n >= p->shortest && (!p->terminator || text[n] == p->terminator))
            memset(text, '*', n);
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
                text += text[1] == 'u' ? min_u64(5, (size_t)(end - text - 1)) : 1;
            else if (*text != '\n')
                *text = '*';
        }
    }
}

void redact_patterns(char *text, size_t n)
{
    mask_keys(text, text + n);
    for (size_t i = 0; i < ARRAY_LEN(patterns); i++)
        mask_pattern(text, text + n, &patterns[i]);
    mask_long_hex(text, text + n);
}

void redact_value(char *text, size_t n, const char *secret)
{
    size_t len = strlen(secret);
    for (char *at = text; len >= SHORTEST_VALUE && (at = after(at, text + n, secret));)
        memset(at - len, '*', len);
}
